//! Anti-entropy, damaged and lost disks (correctness, sections 3, 5 and 8). Modelled on the relevant tests of
//! `riak_test`: lost partition, lost tree, fewer than N writes, sibling explosion, and no work left after a repair.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::world::{World, address, id, keys, path, values_of};
use crate::Phase;
use crate::layout::Place;
use crate::operation::{BucketChange, Service};
use crate::replica::Disposal;
use crate::replica::tree_entry::{TreeEntry, TreeEntryChange};
use starling_protocol::operation::OperationError;
use starling_storage::schema::{MetaKey, parse_record_key, record_key, vnode_range};
use starling_storage::{Batch, CommitFault, Space, Store, Syncing};
use starling_types::{Bucket, KeyPath, Level, PartitionCount, VnodeId};

/// Three nodes that keep no hints.
pub(super) async fn without_hints() -> World {
    World::new(3).configure(|settings| settings.hints.max_bytes = 0).started().await
}

async fn write_all(world: &World, keys: &[KeyPath], value: &str) {
    for (i, key) in keys.iter().enumerate() {
        world.put(i % 2 + 1, key, value).ok().await;
    }
}

fn repaired(world: &World) -> f64 {
    (1..=3).map(|i| world.metric(i, "starling_repaired_records_total")).sum()
}

async fn is_quiet(world: &World) {
    // Wait for messages in flight, and for the delivery of hints for lost messages.
    world.settle().await;
    let has_hints = |world: &World| (1..=3).any(|i| world.count(i, Space::Hints) > 0);
    world.within(10, "the hints are gone", |world| !has_hints(world)).await;
    // Wait until the nodes have stored one another's latest disk positions.
    world.settle().await;
    let before =
        (repaired(world), (1..=3).map(|i| world.member(i).store.last_sequence()).sum::<u64>());
    tokio::time::sleep(Duration::from_secs(300)).await;
    let after =
        (repaired(world), (1..=3).map(|i| world.member(i).store.last_sequence()).sum::<u64>());
    assert_eq!(before, after, "nothing is left to repair");
    for i in 1..=3 {
        let view = world.member(i).node.repair_view().expect("it serves");
        assert!(view.debt_seconds < 70.0, "compared every minute: {view:?}");
    }
    world.assert_trees_are_right().await;
}

#[tokio::test(start_paused = true)]
async fn without_hints_a_node_that_was_down_has_everything_within_half_a_minute() {
    let mut world = without_hints().await;
    world.settle().await;
    world.crash(3);
    let keys = keys(200);
    write_all(&world, &keys, "v").await;
    world.start(&[3]).await;
    world
        .within(30, "it has everything", |world| keys.iter().all(|key| world.is_everywhere(key)))
        .await;
    is_quiet(&world).await;
}

#[tokio::test(start_paused = true)]
async fn a_wiped_node_takes_part_in_no_quorum_until_it_has_everything() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    let keys = keys(100);
    write_all(&world, &keys, "v").await;
    world.settle().await;
    world.crash(3);
    world.take_disk(3);
    // The data that node 3 needs arrives slowly, and from one of the two others first.
    world.network.delay(&address(2), &address(3), Duration::from_secs(1)..=Duration::from_secs(1));
    world.wipe(3);
    world.start(&[3]).await;
    assert!(world.state(3).transition.is_some(), "the node replaces itself");
    for key in &keys {
        assert_eq!(world.values(3, key).await, ["v"], "never missed through the wiped node");
    }
    world.network.heal_all();
    world.settled(60).await;
    assert!(keys.iter().all(|key| world.is_everywhere(key)));
    is_quiet(&world).await;
}

#[tokio::test(start_paused = true)]
async fn a_wiped_node_needs_a_peer_that_knows_it() {
    let mut world = World::new(3).started().await;
    world.crash(3);
    world.take_disk(3);
    world.network.isolate(&address(3));
    world.wipe(3);
    world.start_candidate(3, false).await;
    world.settle().await;
    let phase = world.member(3).node.phase().borrow().clone();
    let is_told = matches!(&phase, Phase::Starting(why) if why.contains("answers"));
    assert!(is_told, "it can't know who it was: {phase:?}");
    world.network.heal_all();
    world.within(60, "it serves", |world| world.serves(3)).await;
    world.settled(60).await;
}

#[tokio::test(start_paused = true)]
async fn a_lost_partition_is_brought_back() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    let keys = keys(100);
    write_all(&world, &keys, "v").await;
    world.settle().await;
    world.stop(3).await;
    let disk = world.take_disk(3);
    let lost: VnodeId = parse_record_key(&disk.entries(Space::Records)[0].0).expect("a record").0;
    let mut batch = Batch::default();
    let prefix = starling_storage::schema::vnode_key(lost);
    for space in [Space::Records, Space::Trees, Space::Deletes] {
        batch.delete_prefix(space, prefix.clone());
    }
    disk.commit(batch, Syncing::Always).await.expect("a store in memory");
    world.put_disk(3, disk);
    world.start(&[3]).await;
    world
        .within(30, "it has everything", |world| keys.iter().all(|key| world.is_everywhere(key)))
        .await;
    is_quiet(&world).await;
}

/// Deleting a vnode may report a failure and still take effect on disk. If the vnode is assigned to this node
/// again before the deletion is retried, the node must not trust its in-memory state of the vnode.
#[tokio::test(start_paused = true)]
async fn after_a_drop_of_unknown_outcome_in_memory_state_is_not_trusted() {
    let world = without_hints().await;
    world.settle().await;
    let keys = keys(100);
    write_all(&world, &keys, "v").await;
    // With a context, node 1 mints the write itself.
    let write_here = || async {
        let context = world.get(1, &keys[0]).await.context;
        world.put(1, &keys[0], "v").context(&context).level(Level::All).ok().await;
    };
    write_here().await;
    world.settle().await;
    for fault in [CommitFault::UnknownButApplied, CommitFault::UnknownAndLost] {
        let member = world.member(1);
        let (vnode, _) = member.node.place_of(&keys[0]).expect("it serves");
        let retired = world.retired(1);
        member.store.fail_next_commit(fault);
        Disposal::new(&member.node.replica).drop_vnodes(&[vnode]).await.expect_err("planted");
        assert_eq!(world.retired(1), retired + 1.0, "its dots may be gone from here");
        world
            .within(150, "it has everything", |world| keys.iter().all(|k| world.is_everywhere(k)))
            .await;
        write_here().await;
        is_quiet(&world).await;
    }
}

/// A record that is being dropped leaves the disk before it leaves the tree in memory.
#[tokio::test(start_paused = true)]
async fn a_tree_is_not_rebuilt_from_a_half_applied_change() {
    let world = without_hints().await;
    world.settle().await;
    let key = path("b", "k");
    world.put(1, &key, "v").level(Level::All).ok().await;
    let member = world.member(1);
    let node = Arc::clone(&member.node);
    let (vnode, _) = node.place_of(&key).expect("it serves");
    let place = Place::new(vnode, key);
    let guard = node.replica.locks.lock(place.key()).await;
    let before = node.replica.trees.tree_entry_in_indexes(&place, None).await.expect("readable");
    let change = TreeEntryChange { before, after: TreeEntry::Absent };
    let mut batch = Batch::default();
    batch.delete(Space::Records, place.key().clone());
    node.replica.trees.add_change(&mut batch, &place, node.layout.shape(), change);
    member.store.commit(batch, Syncing::Always).await.expect("a store in memory");
    node.replica.trees.doubt(vnode);
    let remaking = tokio::spawn({
        let node = Arc::clone(&node);
        async move { node.replica.read_doubted_trees().await }
    });
    tokio::time::sleep(Duration::from_millis(10)).await;
    assert_eq!(node.replica.trees.known_root(vnode), None, "the rebuild has not finished");
    node.replica.trees.change([(&place, change)]);
    drop(guard);
    remaking.await.expect("it does not panic").expect("readable");
    assert_eq!(node.wrong_trees().await, Vec::<String>::new());
    assert_eq!(node.replica.trees.known_root(vnode), Some(0));
}

#[tokio::test(start_paused = true)]
async fn lost_and_damaged_digests_are_rebuilt() {
    let mut world = World::new(3)
        .configure(|settings| settings.repair.scrub_interval = Duration::from_secs(32))
        .started()
        .await;
    world.settle().await;
    let keys = keys(100);
    write_all(&world, &keys, "v").await;
    world.settle().await;
    // All digests are missing, as after an upgrade from a release without them.
    world.crash(3);
    let disk = world.take_disk(3);
    let mut batch = Batch::default();
    for (key, _) in disk.entries(Space::Trees) {
        batch.delete(Space::Trees, key);
    }
    batch.delete(Space::Meta, MetaKey::Trees);
    disk.commit(batch, Syncing::Always).await.expect("a store in memory");
    world.put_disk(3, disk);
    world.start(&[3]).await;
    world.assert_trees_are_right().await;
    // Damage some digests while the node runs.
    let store = &world.member(3).store;
    for (key, value) in store.entries(Space::Trees).into_iter().step_by(3) {
        let mut damaged = value.to_vec();
        damaged[0] ^= 1;
        store.damage(Space::Trees, key, damaged.into());
    }
    assert!(!world.member(3).node.wrong_trees().await.is_empty());
    tokio::time::sleep(Duration::from_secs(120)).await;
    is_quiet(&world).await;
    assert!(world.metric(3, "starling_alarms_total") > 0.0, "somebody should look at that disk");
}

#[tokio::test(start_paused = true)]
async fn the_scrub_finds_the_digests_of_lost_records() {
    let interval = Duration::from_secs(8);
    let world = World::new(3).configure(|it| it.repair.scrub_interval = interval).started().await;
    world.settle().await;
    let keys = keys(100);
    write_all(&world, &keys, "v").await;
    let store = &world.member(3).store;
    let mut batch = Batch::default();
    for (key, _) in store.entries(Space::Records).into_iter().step_by(3) {
        batch.delete(Space::Records, key);
    }
    store.commit(batch, Syncing::Always).await.expect("a store in memory");
    let is_repaired = |world: &World| keys.iter().all(|key| world.is_everywhere(key));
    world.within(60, "the records are back", is_repaired).await;
    world.assert_trees_are_right().await;
}

/// At the usual rate limit, a pass over these values takes two seconds.
#[tokio::test(start_paused = true)]
async fn the_work_of_the_scrub_does_not_lengthen_its_interval() {
    for interval in [Duration::from_secs(4), Duration::from_secs(1)] {
        let world =
            World::new(1).configure(|it| it.repair.scrub_interval = interval).started().await;
        let value = "x".repeat(1 << 20);
        for key in keys(32) {
            world.put(1, &key, &value).seen_nothing().ok().await;
        }
        tokio::time::sleep(interval * 5 + interval / 4).await;
        assert!(world.metric(1, "starling_scrubbed_records_total") >= 5.0 * 32.0, "{interval:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_on_fewer_than_n_replicas_reaches_all() {
    let world = without_hints().await;
    world.settle().await;
    let keys = keys(50);
    for other in [2, 3] {
        world.network.refuse(&address(1), &address(other));
    }
    for key in &keys {
        world.put(1, key, "v").level(Level::One).ok().await;
    }
    assert!(keys.iter().all(|key| world.stored(3, key).is_none()));
    world.network.heal_all();
    world
        .within(30, "it is everywhere", |world| keys.iter().all(|key| world.is_everywhere(key)))
        .await;
    is_quiet(&world).await;
}

#[tokio::test(start_paused = true)]
async fn a_hundred_writes_from_two_stale_contexts_leave_two_siblings() {
    let world = World::new(3).started().await;
    world.settle().await;
    let key = path("b", "k");
    let mut contexts = [0, 1].map(|_| String::new());
    for (i, context) in contexts.iter_mut().enumerate() {
        let first = world.put(1, &key, &format!("chain {i}")).seen_nothing().ok().await;
        *context = first.context;
    }
    for i in 0..100 {
        let context = &mut contexts[i % 2];
        let value = format!("chain {} write {i}", i % 2);
        *context = world.put(i % 3 + 1, &key, &value).context(context).ok().await.context;
        if i == 49 {
            world.network.isolate(&address(3));
            world.put(1, &path("b", "meanwhile"), "v").ok().await;
            world.network.rejoin(&address(3));
        }
    }
    world.within(30, "it is everywhere", |world| world.is_everywhere(&key)).await;
    let expected = ["chain 0 write 98", "chain 1 write 99"];
    assert_eq!(world.values(2, &key).await, expected);
    is_quiet(&world).await;
}

/// Replaces a key's record with undecodable bytes.
fn corrupt(world: &World, i: usize, key: &KeyPath) {
    let member = world.member(i);
    let vnode = member.node.layout.get().expect("it serves").state.vnode_of(key);
    member.store.damage(Space::Records, record_key(vnode, key), Bytes::from_static(b"no record"));
}

#[tokio::test(start_paused = true)]
async fn a_vnode_whose_digests_cannot_be_read_holds_up_no_other() {
    let mut world = without_hints().await;
    world.settle().await;
    world.crash(3);
    let keys = keys(100);
    write_all(&world, &keys, "v").await;
    let state = world.state(1);
    let first = keys.iter().map(|key| state.vnode_of(key)).min().expect("there are keys");
    let others: Vec<_> = keys.iter().filter(|key| state.vnode_of(key) != first).collect();
    let unreadable = |world: &World, is_so: bool| {
        let digests = || (Space::Trees, vnode_range(first));
        for i in [1, 2] {
            world.member(i).store.make_unreadable(is_so.then(digests));
        }
    };
    unreadable(&world, true);
    world.start(&[3]).await;
    world
        .within(30, "all others are there", |world| others.iter().all(|k| world.is_everywhere(k)))
        .await;
    assert!(!keys.iter().all(|key| world.is_everywhere(key)));
    unreadable(&world, false);
    world.within(90, "so is the rest", |world| keys.iter().all(|k| world.is_everywhere(k))).await;
}

#[tokio::test(start_paused = true)]
async fn one_damaged_record_leaves_the_other_keys_of_its_vnode_alone() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    let keys = keys(50);
    write_all(&world, &keys, "v").await;
    world.settle().await;
    world.crash(3);
    world.settle().await;
    corrupt(&world, 1, &keys[0]);
    let read = world.get_at(1, &keys[0], Level::Quorum).await;
    let Err(OperationError::Damaged(reached)) = &read else { panic!("{read:?}") };
    assert_eq!((reached.acks.required, reached.acks.n), (2, 3));
    for key in &keys[1..] {
        assert_eq!(world.values(1, key).await, ["v"]);
    }
    world.start(&[3]).await;
    world.within(30, "it is everywhere", |world| world.is_everywhere(&keys[0])).await;
    world.within(30, "it counts again", |world| world.count(1, Space::Quarantine) == 0).await;
    is_quiet(&world).await;
}

#[tokio::test(start_paused = true)]
async fn requests_for_a_key_without_an_intact_copy_fail_until_the_loss_is_accepted() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    let key = path("b", "k");
    let other = path("b", "other");
    write_all(&world, &[key.clone(), other.clone()], "v").await;
    world.settle().await;
    (1..=3).for_each(|i| corrupt(&world, i, &key));
    for round in 0..2 {
        for through in 1..=3 {
            let read = world.get_at(through, &key, Level::Quorum).await;
            let Err(error @ OperationError::Damaged(_)) = read else { panic!("{read:?}") };
            assert!(error.to_string().contains("--accept-loss"), "{error}");
            let write = world.put(through, &key, "blind").send().await;
            assert!(matches!(write, Err(OperationError::Damaged(_))), "{write:?}");
        }
        assert_eq!(world.values(1, &other).await, ["v"]);
        if round == 0 {
            // A restart does not forget the damage.
            world.crash(2);
            world.start(&[2]).await;
            world.settle().await;
        }
    }
    let released = world.member(1).node.begin_repair(true).await.expect("all are up");
    assert_eq!(released, 3);
    assert!(values_of(&world.get(2, &key).await).is_empty());
    world.put(3, &key, "again").ok().await;
    assert_eq!(world.values(1, &key).await, ["again"]);
    is_quiet(&world).await;
}

#[tokio::test(start_paused = true)]
async fn no_loss_is_accepted_while_the_good_copy_is_on_a_node_that_is_down() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    let key = path("b", "k");
    write_all(&world, std::slice::from_ref(&key), "v").await;
    world.settle().await;
    world.crash(3);
    (1..=2).for_each(|i| corrupt(&world, i, &key));
    // At first, nobody knows that the node is down.
    for advice in ["once all nodes are up", "start node-3"] {
        assert!(world.get_at(1, &key, Level::Quorum).await.is_err());
        let refusal = world.member(1).node.begin_repair(true).await.expect_err("node-3 is down");
        assert!(refusal.to_string().contains(advice), "{refusal}");
        tokio::time::sleep(Duration::from_secs(20)).await;
    }
    assert!(world.get_at(1, &key, Level::Quorum).await.is_err());
    world.start(&[3]).await;
    world.within(60, "it is repaired", |world| world.is_everywhere(&key)).await;
}

#[tokio::test(start_paused = true)]
async fn a_loss_is_accepted_although_a_later_write_is_damaged_too() {
    let world = World::new(1).started().await;
    let key = path("b", "k");
    write_all(&world, std::slice::from_ref(&key), "v").await;
    corrupt(&world, 1, &key);
    let read = world.get_at(1, &key, Level::One).await;
    assert!(matches!(read, Err(OperationError::Damaged(_))), "{read:?}");
    world.settle().await;
    world.put(1, &key, "since").seen_nothing().ok().await;
    corrupt(&world, 1, &key);
    let released = world.member(1).node.begin_repair(true).await.expect("it is up");
    assert_eq!((released, world.count(1, Space::Quarantine)), (1, 0));
    assert!(values_of(&world.get(1, &key).await).is_empty());
}

/// The stored digests of both records are unchanged, so anti-entropy would not notice the damage.
#[tokio::test(start_paused = true)]
async fn records_lost_or_reverted_by_a_damaged_file_are_replaced() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    let lost = path("b", "lost");
    let old = path("b", "old");
    let place = |world: &World, key| {
        let (vnode, _) = world.member(3).node.place_of(key).expect("it serves");
        starling_storage::schema::record_key(vnode, key)
    };
    let lost_at = place(&world, &lost);
    let old_at = place(&world, &old);
    write_all(&world, &[lost.clone(), old.clone()], "before").await;
    let entries = world.member(3).store.entries(Space::Records);
    let before = entries.into_iter().find(|(key, _)| *key == old_at).expect("it is there").1;
    write_all(&world, &[lost.clone(), old.clone()], "now").await;
    world.settle().await;
    world.stop(3).await;
    let disk = world.take_disk(3);
    let mut batch = Batch::default();
    batch.delete(Space::Records, lost_at);
    batch.put(Space::Records, old_at, before);
    disk.commit(batch, Syncing::Always).await.expect("a store in memory");
    world.put_disk(3, disk);
    let first = vec![0].into();
    let last = vec![0xff].into();
    let doubt = starling_storage::Doubtful { space: Space::Records, first, last };
    world.doubts.insert(3, vec![doubt]);
    world.start(&[3]).await;
    assert!(world.member(3).node.has_settled_doubts());
    let are_back = |world: &World| world.is_everywhere(&lost) && world.is_everywhere(&old);
    world.within(30, "both records are repaired", are_back).await;
}

/// Refilling a node that has lost all its data may take hours.
#[tokio::test(start_paused = true)]
async fn a_long_repair_does_not_keep_other_replicas_from_being_compared() {
    let mut world = World::new(3).configure(|settings| {
        settings.hints.max_bytes = 0;
        settings.partitions = PartitionCount::new(256).expect("a power of two");
        settings.repair.max_bytes_per_second = 2_000;
    });
    world.start(&[1, 2, 3]).await;
    world.settle().await;
    world.crash(3);
    let value = "x".repeat(2_000);
    write_all(&world, &keys(1_000), &value).await;
    world.start(&[3]).await;
    let oldest_proof = |of: usize, with: usize| {
        let view = world.member(of).node.repair_view().expect("it serves");
        let pair = view.pairs.iter().find(|pair| pair.node == id(with)).expect("they share some");
        pair.oldest_proof_seconds
    };
    let mut longest = 0.0_f64;
    for _ in 0..100 {
        tokio::time::sleep(Duration::from_secs(10)).await;
        longest = longest.max(oldest_proof(1, 2).min(oldest_proof(2, 1)));
    }
    assert!(oldest_proof(1, 3) > 900.0, "the repair is still under way");
    assert!(longest < 300.0, "compared {longest} s ago");
}

#[tokio::test(start_paused = true)]
async fn several_peers_repair_a_node_in_turns_and_keep_its_speed_limit() {
    const LIMIT: usize = 400_000;
    const VALUE: usize = 50_000;
    let world = World::new(3).configure(|settings| {
        settings.hints.max_bytes = 0;
        settings.repair.max_bytes_per_second = LIMIT as u64;
    });
    let mut world = world.started().await;
    world.stop(3).await;
    world.settle().await;
    write_all(&world, &keys(1_500), &"x".repeat(VALUE)).await;
    world.start(&[3]).await;
    let begun = tokio::time::Instant::now();
    world.within(220, "all is repaired", |it| it.count(3, Space::Records) == 1_500).await;
    assert!(begun.elapsed().as_secs() as usize > 1_500 * VALUE / LIMIT * 3 / 4);
    let moved: f64 = (1..=3).map(|i| world.metric(i, "starling_repair_moved_bytes_total")).sum();
    // Each change of turn costs a few messages, which is much at this limit. Two peers at once would send all twice.
    assert!(moved < 1.5 * (1_500 * VALUE) as f64, "{moved} bytes");
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_is_offered_what_it_lacks_only_once_in_an_interval() {
    let world = World::new(3).configure(|settings| {
        settings.hints.max_bytes = 0;
        settings.storage.min_free_bytes = 128 << 20;
        settings.repair.interval = Duration::from_secs(60);
    });
    let world = world.started().await;
    world.member(3).store.leave_free(Some(0));
    world.settle().await;
    write_all(&world, &keys(100), "v").await;
    tokio::time::sleep(Duration::from_secs(300)).await;
    let offered: f64 = (1..=3).map(|i| world.metric(i, "starling_repaired_records_total")).sum();
    assert!((100.0..3_000.0).contains(&offered), "{offered} records");
    world.member(3).store.leave_free(None);
    world.within(90, "it is repaired", |it| it.count(3, Space::Records) == 100).await;
}

/// A replica's data is fetched only once, however long another replica is down.
#[tokio::test(start_paused = true)]
async fn a_repair_waits_for_a_replica_without_fetching_from_the_others_again() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    let key = path("b", "k");
    world.put(2, &key, "v").level(Level::All).ok().await;
    for away in [2, 3] {
        world.crash(away);
        world.settle().await;
        let node = &world.member(1).node;
        let (vnode, _) = node.place_of(&key).expect("it serves");
        node.replica.mark_incomplete(vnode).await.expect("it is kept");
        node.runtime.due.refill_now();
        tokio::time::sleep(Duration::from_secs(5)).await;
        // The live replica's data has been merged by now. Delete a record: a second fetch would bring it back.
        let mut batch = Batch::default();
        batch.delete(Space::Records, Place::new(vnode, key.clone()).key().clone());
        world.member(1).store.commit(batch, Syncing::Always).await.expect("it takes writes");
        let bucket = Bucket::new(if away == 2 { "one" } else { "two" }).expect("valid");
        let change = BucketChange { r: Some(Level::One), ..BucketChange::default() };
        node.change_bucket(bucket, Some(change)).await.expect("a majority is up");
        tokio::time::sleep(Duration::from_secs(20)).await;
        assert!(world.stored(1, &key).is_none());
        // A transition causes another fetch, because the replicas may have changed.
        let weight = [(id(1), starling_types::Weight::new(away as f64).expect("valid"))].into();
        let change = crate::operation::ChangeRequest { weight, ..Default::default() };
        world.change(1, change).await.expect("a majority is up");
        world.within(10, "it is fetched again", |world| world.stored(1, &key).is_some()).await;
        world.start(&[away]).await;
        let is_whole = |world: &World| !world.member(1).node.replica.vnodes.is_incomplete(vnode);
        world.within(30, "it is repaired", is_whole).await;
    }
}
