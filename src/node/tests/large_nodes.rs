//! The shortcuts of nodes with much data: saved and late trees, drops by ranges, parts of leaves, and whole files.

mod damage;
mod restarts;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::topology::{assert_converged, join, write_all};
use super::world::{World, address, assert_finds, id, keys, path};
use crate::PlantedBug;
use crate::layout::Place;
use crate::operation::{BucketChange, Service};
use crate::replica::Disposal;
use crate::replica::bulk::Bulk;
use crate::replica::tree_entry::{TreeEntry, TreeEntryChange, leaf_of};
use starling_peer::loopback::Happening;
use starling_peer::messages::{Answer, Carried, Envelope, Request, decode};
use starling_storage::schema::vnode_range;
use starling_storage::{Batch, CommitFault, Doubtful, Space, Store, Syncing};
use starling_types::{Bucket, KeyPath, Level, PartitionCount, Release, Separator, VnodeId};

fn bucket() -> Bucket {
    Bucket::new("b").unwrap()
}

/// Three nodes that keep no hints.
fn with_partitions(partitions: u32) -> World {
    World::new(3).configure(|settings| {
        settings.hints.max_bytes = 0;
        settings.partitions = PartitionCount::new(partitions).unwrap();
    })
}

/// Starts nodes that treat 100 keys as a lot.
async fn large(mut world: World, bug: Option<PlantedBug>) -> World {
    world.bug = bug;
    world.acts_large = true;
    let world = world.started().await;
    world.settle().await;
    write_all(&world, 1, &keys(100), "old").await;
    world.settle().await;
    world
}

fn vnodes(world: &World, i: usize) -> Vec<VnodeId> {
    world.member(i).node.layout.get().unwrap().own_vnodes()
}

/// Records the requests between nodes from now on, with their times.
fn requests(world: &World) -> Arc<Mutex<Vec<(Instant, Envelope)>>> {
    let all = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&all);
    world.network.set_witness(Arc::new(move |_, _, happening, message| {
        if happening == Happening::Sent {
            let sent = decode::<Envelope>(message, Release::THIS.messages);
            seen.lock().extend(sent.map(|sent| (Instant::now(), sent)));
        }
    }));
    all
}

fn known_roots(world: &World, i: usize) -> usize {
    let trees = &world.member(i).node.replica.trees;
    vnodes(world, i).into_iter().filter_map(|vnode| trees.known_root(vnode)).count()
}

async fn are_trees_right(world: &World, i: usize) -> bool {
    world.within(60, "all trees are ready", |it| known_roots(it, i) == vnodes(it, i).len()).await;
    world.member(i).node.wrong_trees().await.is_empty()
}

#[tokio::test(start_paused = true)]
async fn only_a_clean_stop_spares_the_next_start_the_digests() {
    for (is_clean, known) in [(true, 16), (false, 0)] {
        let mut world = large(with_partitions(16), None).await;
        world.delete(1, &keys(1)[0]).level(Level::All).ok().await;
        if is_clean {
            world.stop(1).await
        } else {
            world.crash(1)
        }
        world.start(&[1]).await;
        assert_eq!(known_roots(&world, 1), known);
        assert_eq!(world.values(1, &keys(2)[1]).await, ["old"]);
        assert!(are_trees_right(&world, 1).await);
        assert_eq!(world.member(1).node.replica.trees.deleted().tombstones, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stop_saves_the_trees_that_are_read_so_far() {
    let mut world = large(with_partitions(64), None).await;
    world.crash(1);
    world.start(&[1]).await;
    world.within(5, "some trees are read", |it| known_roots(it, 1) > 0).await;
    world.stop(1).await;
    world.start(&[1]).await;
    assert!((1..64).contains(&known_roots(&world, 1)));
    assert!(are_trees_right(&world, 1).await);
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_of_a_running_node_does_not_use_the_trees_of_an_earlier_stop() {
    assert_finds(&[PlantedBug::OldSavedTreesUsed], async |bug| {
        let mut world = large(with_partitions(16), bug).await;
        world.stop(1).await;
        world.start(&[1]).await;
        write_all(&world, 1, &keys(10), "new").await;
        world.crash(1);
        world.start(&[1]).await;
        are_trees_right(&world, 1).await
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn writes_during_the_reading_of_a_tree_are_in_that_tree() {
    assert_finds(&[PlantedBug::ChangesDuringReadLost], async |bug| {
        let mut world = large(with_partitions(16), bug).await;
        world.crash(1);
        world.start(&[1]).await;
        for key in keys(50) {
            world.put(1, &key, "new").ok().await;
            sleep(Duration::from_millis(2)).await;
        }
        are_trees_right(&world, 1).await
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_vnode_that_is_dropped_while_its_tree_is_read_stays_empty() {
    let mut world = large(World::new(1), None).await;
    world.crash(1);
    world.start(&[1]).await;
    sleep(Duration::from_millis(15)).await;
    let replica = &world.member(1).node.replica;
    let last = vnodes(&world, 1)[15];
    Disposal::new(replica).drop_vnodes(&[last]).await.unwrap();
    assert!(are_trees_right(&world, 1).await);
    assert_eq!(replica.trees.known_root(last), Some(0));
}

#[tokio::test(start_paused = true)]
async fn an_unread_tree_does_not_equal_an_empty_one() {
    assert_finds(&[PlantedBug::UnreadTreeCompared], async |bug| {
        let mut world = large(with_partitions(16), bug).await;
        world.crash(3);
        world.start(&[3]).await;
        let node = &world.member(3).node;
        let empty = Request::Roots(vec![0; 16 * 8].into());
        let at = node.layout.get().unwrap().stamp;
        let deadline = Instant::now();
        let answer = node.repair.answer_exchange(&at, empty, &id(2), deadline).await;
        matches!(answer, Ok(Answer::Differing(places)) if places[0].len() == 16)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn damaged_digests_are_rebuilt_only_in_their_vnodes() {
    let mut world = large(with_partitions(16), None).await;
    let range = vnode_range(vnodes(&world, 1)[3]);
    world.stop(1).await;
    let disk = world.take_disk(1);
    let mut batch = Batch::default();
    batch.delete_prefix(Space::Trees, range.start.clone());
    disk.commit(batch, Syncing::Always).await.unwrap();
    let before = disk.last_sequence();
    world.put_disk(1, disk);
    let first = range.start.clone();
    let last = range.start;
    world.doubts.insert(1, vec![Doubtful { space: Space::Trees, first, last }]);
    world.start(&[1]).await;
    assert!(world.member(1).store.last_sequence() - before < 100, "100 keys have digests");
    assert!(are_trees_right(&world, 1).await);
}

/// Drops the bucket. The sweep of its digests takes a second more.
async fn dropped_by_ranges(bug: Option<PlantedBug>) -> World {
    let world = large(with_partitions(1_024), bug).await;
    for key in &keys(140)[100..] {
        let mut put = world.put(1, key, "old").level(Level::All);
        put.write.lifespan = "1h".parse().unwrap();
        put.ok().await;
    }
    world.delete(1, &keys(1)[0]).level(Level::All).ok().await;
    world.put(1, &path("b2", "k"), "other").level(Level::All).ok().await;
    world.member(1).node.drop_bucket(bucket()).await.unwrap();
    assert_eq!(world.count(1, Space::Records), 1);
    assert!(world.count(1, Space::Trees) > 20, "the drop has not waited for the sweep");
    world
}

#[tokio::test(start_paused = true)]
async fn a_bucket_can_be_filled_again_before_its_old_digests_are_gone() {
    assert_finds(&[PlantedBug::NewDigestsSwept], async |bug| {
        let world = dropped_by_ranges(bug).await;
        let keys = &keys(140)[70..];
        write_all(&world, 2, keys, "new").await;
        let are_right = are_trees_right(&world, 1).await;
        assert_converged(&world, keys, 3);
        assert_eq!(world.member(1).node.runtime.metrics.alarms("wrong-tree"), 0);
        are_right
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_sweep_goes_on_after_a_crash() {
    assert_finds(&[PlantedBug::SweepForgottenAtRestart], async |bug| {
        let mut world = dropped_by_ranges(bug).await;
        world.crash(1);
        world.start(&[1]).await;
        are_trees_right(&world, 1).await && world.count(1, Space::Deletes) == 0
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_context_from_before_a_drop_by_ranges_replaces_no_new_value() {
    assert_finds(&[PlantedBug::ActorKeptAfterRangeDrop], async |bug| {
        let world = large(with_partitions(16), bug).await;
        let mut olds = Vec::new();
        for key in keys(100) {
            olds.push((world.put(1, &key, "old").ok().await, key));
        }
        world.member(1).node.drop_bucket(bucket()).await.unwrap();
        let mut are_kept = true;
        for (old, key) in olds {
            world.put(1, &key, "new").ok().await;
            world.put(1, &key, "unaware").context(&old.context).ok().await;
            are_kept &= world.values(2, &key).await == ["new", "unaware"];
        }
        are_kept
    })
    .await;
}

/// Groups the bucket's keys, and returns some long ones that share a leaf.
async fn keys_of_one_leaf(world: &World, count: usize) -> Vec<KeyPath> {
    let group_by = Some(Some(Separator::new("/").unwrap()));
    let change = BucketChange { group_by, ..BucketChange::default() };
    world.member(1).node.change_bucket(bucket(), Some(change)).await.unwrap();
    let shape = world.member(1).node.layout.shape();
    let all = (0..).map(|i| path("b", &format!("g/{i:0>1000}")));
    all.filter(|it| leaf_of(shape, it).0 == 0).take(count).collect()
}

#[tokio::test(start_paused = true)]
async fn a_comparison_lists_only_the_differing_parts_of_a_large_leaf() {
    assert_finds(&[PlantedBug::FirstPartOnly], async |bug| {
        let mut world = with_partitions(1_024);
        world.bug = bug;
        let world = world.started().await;
        let keys = keys_of_one_leaf(&world, 400).await;
        write_all(&world, 1, &keys, "old").await;
        world.network.isolate(&address(3));
        world.settle().await;
        write_all(&world, 1, &keys[..12], "new").await;
        let moved =
            || (1..=3).map(|i| world.metric(i, "starling_repair_moved_bytes_total")).sum::<f64>();
        let before = moved();
        world.network.heal_all();
        sleep(Duration::from_secs(15)).await;
        assert!((1.0..300_000.0).contains(&(moved() - before)), "the leaf's list has 400 kB");
        keys.iter().all(|key| world.is_everywhere(key))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_leaf_that_exceeds_a_message_is_repaired_in_pages() {
    assert_finds(&[PlantedBug::FirstPageOnly], async |bug| {
        let mut world = with_partitions(1_024);
        world.bug = bug;
        world.acts_large = true;
        let world = world.started().await;
        let keys = keys_of_one_leaf(&world, 300).await;
        write_all(&world, 1, &keys[..100], "old").await;
        world.network.isolate(&address(3));
        world.settle().await;
        // Each side lacks a long run of keys, and has a few outdated ones.
        for (i, key) in keys.iter().enumerate().filter(|(i, _)| *i >= 100 || i % 30 == 0) {
            let through = if i < 200 && i != 60 { 1 } else { 3 };
            world.put(through, key, "new").level(Level::One).ok().await;
        }
        let longest = Arc::new(AtomicUsize::new(0));
        let seen = Arc::clone(&longest);
        world.network.set_witness(Arc::new(move |_, _, _, message| {
            seen.fetch_max(message.len(), Ordering::Relaxed);
        }));
        world.network.heal_all();
        sleep(Duration::from_secs(15)).await;
        assert!(longest.load(Ordering::Relaxed) < 80_000, "the leaf's list has 200 kB");
        keys.iter().all(|key| world.is_everywhere(key))
    })
    .await;
}

/// The details of all tasks with this name, on all three nodes.
fn details(world: &World, name: &str) -> Vec<String> {
    let tasks = (1..=3).flat_map(|i| world.member(i).node.runtime.reports.view());
    tasks.filter(|it| it.name == name).filter_map(|it| it.detail).collect()
}

#[tokio::test(start_paused = true)]
async fn the_repair_of_one_large_vnode_shows_its_progress() {
    let mut world = with_partitions(16);
    world.acts_large = true;
    let world = world.started().await;
    keys_of_one_leaf(&world, 0).await;
    world.network.isolate(&address(3));
    world.settle().await;
    write_all(&world, 1, &Vec::from_iter((0..600).map(|i| path("b", &format!("g/{i}")))), "v")
        .await;
    world.network.heal_all();
    let slow = Duration::from_millis(200);
    for (from, to) in [(1, 3), (2, 3), (3, 1), (3, 2)] {
        world.network.delay(&address(from), &address(to), slow..=slow);
    }
    let has_estimate =
        |it: &World| details(it, "anti-entropy").iter().any(|it| it.ends_with("to go"));
    world.within(120, "half is repaired", |it| it.count(3, Space::Records) > 300).await;
    world.within(5, "it shows a remaining time", has_estimate).await;
    assert!(world.count(3, Space::Records) < 600);
    assert!((1..=3).any(|i| world.metric(i, "starling_repair_moved_bytes_total") > 5_000.0));
}

#[tokio::test(start_paused = true)]
async fn a_node_with_little_memory_or_a_low_speed_limit_repairs_one_parcel_at_a_time() {
    for (in_flight_bytes, limit, together) in
        [(1 << 20, 0, 1), (1 << 30, 1 << 20, 1), (1 << 30, 0, 4)]
    {
        let world = with_partitions(64).configure(|it| {
            it.max_in_flight_bytes = in_flight_bytes;
            it.repair.max_bytes_per_second = limit;
        });
        let world = world.started().await;
        world.network.isolate(&address(3));
        world.settle().await;
        write_all(&world, 1, &keys(200), "v").await;
        world.settle().await;
        let sent = requests(&world);
        let slow = Duration::from_millis(50);
        world.network.heal_all();
        for (from, to) in [(1, 3), (2, 3), (3, 1), (3, 2)] {
            world.network.delay(&address(from), &address(to), slow..=slow);
        }
        world.within(60, "it is repaired", |it| it.count(3, Space::Records) == 200).await;
        let mut lists = sent.lock();
        lists.retain(|(_, sent)| matches!(sent.request, Request::Keys(_)));
        let at_once = lists.chunk_by(|one, other| (one.0, &one.1.from) == (other.0, &other.1.from));
        assert_eq!(at_once.map(<[_]>::len).max(), Some(together));
    }
}

#[tokio::test(start_paused = true)]
async fn an_old_replica_lists_the_leaves_that_the_new_one_lacks_or_has_otherwise() {
    assert_finds(&[PlantedBug::FilledLeavesSkipped], async |bug| {
        let world = large(with_partitions(16), bug).await;
        let node = &world.member(1).node;
        let vnode = vnodes(&world, 1)[0];
        let mut leaves = node.replica.trees.known_leaves(vnode).unwrap();
        let missing = leaves.remove(0).0;
        leaves[0].1 ^= 1;
        let expected = [missing, leaves[0].0];
        let request = Request::DigestsOfOtherLeaves { vnode, after: None, leaves };
        let answer = node.transfer.source.answer_receiver(request).await;
        let Ok(Answer::Digests(page)) = answer else { panic!("{answer:?}") };
        page.entries.iter().map(|(path, _)| leaf_of(node.layout.shape(), path)).eq(expected)
    })
    .await;
}

/// Starts a node behind a slow network, and lets it join.
async fn join_slowly(world: &mut World) {
    world.start_candidate(4, false).await;
    world.settle().await;
    let slow = Duration::from_millis(50);
    (1..=3).for_each(|i| world.network.delay(&address(4), &address(i), slow..=slow));
    world.change(1, join(4)).await.unwrap();
}

/// A joining node that reaches no old replica, and the records that node 1 has of one of its vnodes.
async fn about_to_copy(bug: Option<PlantedBug>) -> (World, Bulk, Vec<(KeyPath, Carried)>) {
    let mut world = large(with_partitions(16), bug).await;
    join_slowly(&mut world).await;
    world.within(30, "it joins", |world| world.serves(4)).await;
    world.network.isolate(&address(4));
    sleep(Duration::from_secs(1)).await;
    let layout = world.member(4).node.layout.get().unwrap();
    let source = &world.member(1).node;
    let vnode = layout.next_vnodes().pop().unwrap();
    let request = Request::Page { vnode, after: None, max_bytes: 1 << 20, to: None };
    let answer = source.transfer.source.answer_receiver(request).await;
    let Ok(Answer::Page(page)) = answer else { panic!("{answer:?}") };
    let mut bulk = Bulk::begin(&layout, vnode).unwrap();
    let records = page.carried().0;
    let others = world.member(4).node.replica.gather(&mut bulk, &layout, records.clone(), &id(1));
    assert!(others.is_empty() && records.len() > 1);
    (world, bulk, records)
}

#[tokio::test(start_paused = true)]
async fn a_file_replaces_no_record_that_arrives_while_it_is_written() {
    assert_finds(&[PlantedBug::BulkOverwrites], async |bug| {
        let (world, mut bulk, records) = about_to_copy(bug).await;
        let node = &world.member(4).node;
        let key = &records[0].0;
        let layout = node.layout.get().unwrap();
        let place = Place::new(layout.state.vnode_of(key), key.clone());
        world.put(1, key, "new").ok().await;
        let newer = world.member(1).node.replica.carried(&place).await.unwrap().unwrap();
        // The merge gets the gate first, and the file is written before the merge ends.
        let gate = node.replica.locks.close_gate().await;
        let from = id(1);
        let deadline = Instant::now() + Duration::from_secs(5);
        let (merged, ..) = tokio::join!(
            biased;
            node.replica.merge(&layout.stamp, &place, newer, &from, deadline),
            node.replica.store_bulk(&mut bulk, &layout),
            async {
                sleep(Duration::from_millis(1)).await;
                drop(gate);
            }
        );
        merged.unwrap();
        world.stored(4, key) == world.stored(1, key)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn records_from_before_a_purge_are_not_added_as_a_file() {
    assert_finds(&[PlantedBug::BulkIgnoresPurge], async |bug| {
        let (world, mut bulk, records) = about_to_copy(bug).await;
        let node = &world.member(4).node;
        let (key, carried) = &records[0];
        let layout = node.layout.get().unwrap();
        node.replica
            .vnodes
            .enter_purge(layout.state.vnode_of(key), carried.purge.next())
            .await
            .unwrap();
        node.replica.store_bulk(&mut bulk, &layout).await;
        world.stored(4, key).is_none()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_power_cut_at_each_step_of_adding_a_file_leaves_no_digest_without_its_record() {
    assert_finds(&[PlantedBug::SweepForgottenAtRestart], async |bug| {
        let mut are_right = true;
        for commits in 0..4 {
            let (mut world, _, records) = about_to_copy(bug).await;
            let node = &world.member(4).node;
            let layout = node.layout.get().unwrap();
            let store = &node.disk.store;
            let place = Place::new(layout.state.vnode_of(&records[0].0), records[0].0.clone());
            let after = world.member(1).node.replica.tree_entry(&place).await.unwrap();
            let mut entries = Batch::default();
            let change = TreeEntryChange { before: TreeEntry::Absent, after };
            node.replica.trees.add_change(&mut entries, &place, node.layout.shape(), change);
            entries.put(Space::Records, place.key().clone(), records[0].1.record.clone());
            let adding = async {
                for entry in entries.into_changes().into_iter().take(commits) {
                    let mut batch = Batch::default();
                    batch.push(entry);
                    store.commit(batch, Syncing::Always).await?;
                }
                if commits < 3 { std::future::pending().await } else { Ok(()) }
            };
            let trees = &node.replica.trees;
            let added =
                trees.add_ahead_of_records(place.vnode, [bucket()].into(), <_>::default(), adding);
            assert_eq!(added.now_or_never().is_some(), commits == 3);
            world.crash(4);
            world.launch(4).await;
            sleep(Duration::from_secs(30)).await;
            are_right &= world.member(4).node.wrong_trees().await.is_empty();
        }
        are_right
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_node_with_a_full_disk_sweeps_so_that_its_data_can_move() {
    let mut world = large(with_partitions(16), None).await;
    world.member(1).store.leave_free(Some(1));
    world.settle().await;
    world.member(1).node.drop_bucket(bucket()).await.unwrap();
    join_slowly(&mut world).await;
    world.settled(60).await;
}

#[tokio::test(start_paused = true)]
async fn a_tree_that_cannot_be_read_holds_up_no_other_and_counts_as_compared_nowhere() {
    let mut world = large(with_partitions(16), None).await;
    let unreadable = vnodes(&world, 1)[0];
    world.crash(1);
    world.start(&[1]).await;
    world.member(1).store.make_unreadable(Some((Space::Trees, vnode_range(unreadable))));
    // An empty replica has the root of an unread tree.
    Disposal::new(&world.member(2).node.replica).drop_vnodes(&[unreadable]).await.unwrap();
    world.crash(3);
    sleep(Duration::from_secs(130)).await;
    assert_eq!(known_roots(&world, 1), 15);
    let node = &world.member(2).node;
    let pairs = node.repair.proofs.pairs(&node.layout.get().unwrap());
    assert!(pairs.iter().all(|pair| pair.oldest_proof_seconds >= 130.0), "{pairs:?}");
}

#[tokio::test(start_paused = true)]
async fn a_stop_after_a_failed_batch_saves_no_trees() {
    let mut world = large(with_partitions(16), None).await;
    world.member(1).store.fail_next_commit(CommitFault::UnknownAndLost);
    world.member(1).node.disk.commit(Batch::default(), Syncing::Always).await.unwrap_err();
    world.settle().await;
    world.stop(1).await;
    world.start(&[1]).await;
    assert_eq!(known_roots(&world, 1), 0);
}

#[tokio::test(start_paused = true)]
async fn a_transition_names_the_node_whose_disk_is_full() {
    let mut world = large(with_partitions(16), None).await;
    write_all(&world, 1, &keys(1_000), "v").await;
    join_slowly(&mut world).await;
    world.within(30, "it joins", |world| world.serves(4)).await;
    world.member(4).store.leave_free(Some(1));
    sleep(Duration::from_secs(60)).await;
    let failures = world.member(4).node.transfer.incoming.failures();
    assert!(!failures.is_empty(), "it can't receive");
    assert!(failures.iter().all(|it| it.starts_with("node-4")), "{failures:?}");
}
