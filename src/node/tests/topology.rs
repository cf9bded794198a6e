//! Ring transitions: joining, leaving, replacing, buckets with their own n, lost majorities.

use std::time::Duration;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::world::{World, address, id, keys, path};
use crate::Phase;
use crate::layout::Place;
use crate::operation::{BucketChange, ChangeRequest, JoinRequest, Service, TopologyError};
use crate::replica::tree_entry::encode_digest;
use starling_peer::messages::{Answer, Carried, Recovery, Refusal};
use starling_protocol::cluster::{Change, ClusterState, StampedState, TransitionPhase};
use starling_storage::schema::{parse_tree_key, record_key};
use starling_storage::{Cached, Space, Store, Syncing};
use starling_types::{Bucket, KeyPath, Level, PurgeNumber, ReplicationFactor, Weight};

pub(super) fn join(i: usize) -> ChangeRequest {
    let peer = Some(address(i).to_string());
    let join = vec![JoinRequest { id: id(i), peer, zone: None, weight: None }];
    ChangeRequest { join, ..ChangeRequest::default() }
}

/// Three nodes with the same value under each key, and a fourth that can join.
pub(super) async fn three_and_a_candidate(keys: &[KeyPath]) -> World {
    let mut world = World::new(3).started().await;
    world.settle().await;
    write_all(&world, 1, keys, "v").await;
    world.start_candidate(4, false).await;
    world.settle().await;
    world
}

pub(super) async fn write_all(world: &World, through: usize, keys: &[KeyPath], value: &str) {
    for key in keys {
        world.put(through, key, value).ok().await;
    }
}

/// Each node reads each key, at quorum.
pub(super) async fn assert_read_everywhere(
    world: &World,
    nodes: &[usize],
    keys: &[KeyPath],
    value: &str,
) {
    for through in nodes {
        for key in keys {
            assert_eq!(world.values(*through, key).await, [value], "{key:?} through {through}");
        }
    }
}

/// Asserts that all replicas of each key hold the same record.
pub(super) fn assert_converged(world: &World, keys: &[KeyPath], n: usize) {
    for key in keys {
        let (vnode, replicas) = world.member(1).node.place_of(key).expect("it serves");
        assert_eq!((replicas.len(), vnode.table.get() as usize >= n), (n, true), "{key:?}");
        let holders =
            replicas.iter().map(|id| id.as_str()["node-".len()..].parse().expect("named"));
        let held: Vec<_> = holders.map(|i: usize| world.stored(i, key)).collect();
        assert!(held[0].is_some() && held.iter().all(|other| *other == held[0]), "{key:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_received_record_is_fsynced_before_a_no_op_merge_is_acknowledged() {
    let record = written(&keys(1)[0]).await;
    let world = three_and_a_candidate(&[]).await;
    world.change(1, join(4)).await.expect("it fits");
    // Once node 4 has prepared, it has no other reason to fsync until the next phase.
    let has_prepared = |world: &World| {
        let taken: Vec<_> = world.member(4).node.transfer.incoming.all().collect();
        world.serves(4) && !taken.is_empty() && taken.iter().all(|(_, taken)| taken.has_bulk)
    };
    world.within(5, "it has prepared", has_prepared).await;
    let member = world.member(4);
    let layout = member.node.layout.get().expect("it serves");
    let transition = layout.state.transition.as_ref().expect("it has not ended");
    assert_eq!(transition.phase, TransitionPhase::Prepare);
    let comes = |key: &KeyPath| layout.is_incoming(layout.state.next_vnode_of(key));
    let key = keys(100).into_iter().find(comes).expect("three quarters of the keys move");
    let place = Place::new(layout.state.next_vnode_of(&key), key.clone());
    let carried = Carried { record, purge: PurgeNumber::default() };
    // Merge the record without an fsync, as a transition's bulk copy does.
    let deadline = tokio::time::Instant::now() + Duration::from_secs(5);
    let from = (&id(1), Syncing::Later);
    let page = vec![(key.clone(), carried.clone())];
    let taken =
        member.node.replica.merge_all(&layout.stamp, place.vnode, page, from, deadline).await;
    assert_eq!(taken, [(key, Ok(None))]);
    let after_a_power_cut = || {
        let found = member.store.crash().get_cached(Space::Records, place.key());
        matches!(found, Ok(Cached::Hit(Some(_))))
    };
    assert!(!after_a_power_cut());
    let merged = member.node.replica.merge(&layout.stamp, &place, carried, &id(1), deadline).await;
    assert_eq!(merged, Ok(()), "nothing to do");
    assert!(after_a_power_cut());
}

/// A stored record of the key from a separate cluster, so that the tested cluster has never seen it.
async fn written(key: &KeyPath) -> Bytes {
    let other = World::new(1).started().await;
    other.put(1, key, "v").ok().await;
    other.stored(1, key).expect("it was written").to_stored_bytes()
}

/// A state that could be decided after this one.
fn next_after(present: &ClusterState) -> ClusterState {
    let half = Weight::new(0.5).expect("valid");
    let change = Change { weight: [(id(2), half)].into(), ..Change::default() };
    change.begin(present).expect("it fits")
}

/// Storing the state first lets all nodes adopt it at almost the same time, and keeps them from reverting.
#[tokio::test(start_paused = true)]
async fn a_decided_state_is_stored_before_it_is_adopted() {
    let mut world = World::new(3).started().await;
    let present = world.state(1);
    let decided = next_after(&present);
    let kept =
        world.member(1).node.cluster.epochs.answer_keep(&StampedState::new(decided.clone())).await;
    assert!(matches!(kept, Ok(Answer::Learnt)));
    assert_eq!(world.state(1).epoch, present.epoch);
    let again = world.member(1).node.cluster.epochs.answer_keep(&StampedState::new(present)).await;
    assert!(again.is_err(), "only a later one");
    world.crash(1);
    world.start(&[1]).await;
    assert!(world.state(1).epoch >= decided.epoch);
    world.settled(60).await;
}

/// A state that was decided before the majority was lost, and arrives late, must not undo the recovery.
#[tokio::test(start_paused = true)]
async fn a_stored_recovery_is_not_undone_by_an_earlier_state() {
    let mut world = World::new(3).started().await;
    let present = world.state(1);
    let late = StampedState::new(next_after(&present));
    world.crash(2);
    world.crash(3);
    let recovery =
        Recovery { state: present.recovered(&[id(2)].into()), survivors: [id(1), id(3)].into() };
    let node = &world.member(1).node;
    // The other survivor does not answer, so the recovery stays unconfirmed.
    assert!(matches!(
        node.cluster.recovery.answer_recover(recovery).await,
        Ok(Answer::Recovering(Ok(())))
    ));
    assert_eq!(node.cluster.epochs.answer_keep(&late).await.err(), Some(Refusal::NotServing));
    assert_eq!(node.cluster.epochs.answer_learn(late).await.err(), Some(Refusal::NotServing));
    assert_eq!(world.state(1).epoch, present.epoch);
}

/// Deleted keys are counted per vnode, so dropping a vnode needs no recount of the others.
#[tokio::test(start_paused = true)]
async fn counts_of_deleted_keys_follow_their_vnodes_in_a_transition() {
    let keys = keys(60);
    let world = three_and_a_candidate(&keys).await;
    for key in &keys[..40] {
        world.delete(1, key).ok().await;
    }
    for step in 0..2 {
        if step == 0 {
            world.change(2, join(4)).await.expect("it is applied");
        } else {
            let narrower = BucketChange { n: Some(1), ..BucketChange::default() };
            let bucket = Bucket::new("b").expect("valid");
            world.member(2).node.change_bucket(bucket, Some(narrower)).await.expect("it fits");
        }
        world.settled(60).await;
        let mut all = 0;
        for i in 1..=4 {
            let member = world.member(i);
            let counted = member.node.replica.trees.deleted();
            let there = member.store.entries(Space::Deletes).len();
            assert_eq!(counted.tombstones + counted.husks, there as i64, "node-{i}");
            all += there;
        }
        assert!(all >= 40, "they are not purged yet");
    }
}

#[tokio::test(start_paused = true)]
async fn a_fourth_node_joins_under_load_and_leaves_again() {
    let keys = keys(200);
    let world = three_and_a_candidate(&keys).await;
    assert!(!world.serves(4), "a candidate until applied");
    let shown = world.member(2).node.cluster.topology.cluster_view().expect("it serves");
    let roles: Vec<_> = shown.nodes.iter().map(|node| (node.id.clone(), node.role)).collect();
    assert_eq!(roles[3], (id(4), crate::view::NodeRole::Candidate), "{roles:?}");
    world.change(1, join(4)).await.expect("it fits");
    let mut round = 0;
    while world.state(1).layout_version.get() == 1 {
        round += 1;
        tokio::time::sleep(Duration::from_millis(50)).await;
        let waits =
            || world.member(1).node.cluster.topology.cluster_view().expect("it serves").transition;
        assert!(round < 200, "it ends: {:?}", waits());
        for (i, key) in keys.iter().enumerate().skip(round % 7).step_by(7) {
            let value = format!("during-{round}");
            world.put(1 + (i + round) % 3, key, &value).ok().await;
            assert_eq!(world.values(1 + i % 3, key).await, [value], "{key:?} in round {round}");
        }
    }
    world.settled(60).await;
    write_all(&world, 2, &keys, "after").await;
    world.settle().await;
    assert_read_everywhere(&world, &[1, 2, 3, 4], &keys, "after").await;
    assert_converged(&world, &keys, 3);
    let held: usize = (1..5).map(|i| world.count(i, Space::Records)).sum();
    assert_eq!(held, 600, "handed-over vnodes are dropped");
    let leave = ChangeRequest { leave: [id(1)].into(), ..ChangeRequest::default() };
    world.change(4, leave).await.expect("it fits");
    world.settled(60).await;
    assert_read_everywhere(&world, &[2, 3, 4], &keys, "after").await;
    let phase = world.member(1).node.phase().borrow().clone();
    assert!(matches!(phase, Phase::Refusing(_)), "a node that has left does not serve: {phase:?}");
    assert_eq!(world.count(1, Space::Records), 0);
    world.settle().await;
    let metrics = world.member(4).metrics.encode();
    let names = |i: usize| metrics.contains(&format!("starling_member_state{{node=\"{}\"", id(i)));
    assert!(names(2) && !names(1), "no gauge names the node that has left: {metrics}");
    world.assert_trees_are_right().await;
}

#[tokio::test(start_paused = true)]
async fn one_node_grows_to_three_by_automatic_joins() {
    let mut world = World::new(1).started().await;
    let keys = keys(50);
    write_all(&world, 1, &keys, "v").await;
    world.start_candidate(2, true).await;
    world.start_candidate(3, true).await;
    world.within(60, "both are in", |world| world.state(1).nodes.len() == 3).await;
    world.settled(60).await;
    assert_read_everywhere(&world, &[1, 2, 3], &keys, "v").await;
    assert_converged(&world, &keys, 3);
}

#[tokio::test(start_paused = true)]
async fn one_of_two_concurrent_transitions_is_decided_and_its_caller_is_told() {
    let world = World::new(5).started().await;
    world.settle().await;
    let weigh = |i: usize| ChangeRequest {
        weight: [(id(i), starling_types::Weight::new(2.0).expect("in range"))].into(),
        ..ChangeRequest::default()
    };
    for round in 0..60 {
        // Vary the second proposer: another node may find the first proposal accepted, and complete that instead of its
        // own.
        let through = [1, 4, 5][round as usize % 3];
        let late = async {
            tokio::time::sleep(Duration::from_micros(250 * (round % 20))).await;
            world.change(through, weigh(3)).await
        };
        let (one, other) = tokio::join!(world.change(1, weigh(2)), late);
        assert!(one.is_ok() != other.is_ok(), "{round}: {one:?}, {other:?}");
        // `settled` also checks that all nodes have the same state.
        world.settled(60).await;
        let back = ChangeRequest {
            weight: [2, 3].map(|i| (id(i), starling_types::Weight::default())).into(),
            ..ChangeRequest::default()
        };
        world.change(1, back).await.expect("nothing else runs");
        world.settled(60).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_repair_waits_for_a_replica_that_has_just_joined() {
    let mut world = World::new(3).configure(|s| s.hints.max_bytes = 0).started().await;
    world.settle().await;
    let key = path("b", "key");
    let first = world.put(1, &key, "v").level(Level::All).ok().await;
    world.start_candidate(4, false).await;
    world.settle().await;
    // Node 3 lacks this write, and only a read would bring it there soon.
    world.network.cut(&address(1), &address(3));
    world.put(1, &key, "w").context(&first.context).ok().await;
    world.network.heal(&address(1), &address(3));
    for i in 1..4 {
        let slow = Duration::from_millis(200);
        world.network.delay(&address(4), &address(i), slow..=slow);
    }
    let replace = ChangeRequest { replace: [(id(3), id(4))].into(), ..ChangeRequest::default() };
    world.change(1, replace).await.expect("it fits");
    world.crash(2);
    assert!(!world.serves(4), "it is still starting");
    // The read repair needs a majority of the new replicas (nodes 1, 2 and 4). Node 2 is down, so it waits for node 4.
    assert_eq!(world.values(1, &key).await, ["w"]);
    world.start(&[2]).await;
    world.settled(60).await;
}

#[tokio::test(start_paused = true)]
async fn an_abort_returns_to_the_old_sets() {
    let keys = keys(100);
    let world = three_and_a_candidate(&keys).await;
    world.change(1, join(4)).await.expect("it fits");
    // Node 4 can't receive anything, so the transition waits.
    for i in 1..4 {
        let slow = Duration::from_secs(30);
        world.network.delay(&address(4), &address(i), slow..=slow);
    }
    let second =
        world.change(2, ChangeRequest { leave: [id(2)].into(), ..Default::default() }).await;
    assert!(matches!(second, Err(TopologyError::Running(_))), "{second:?}");
    write_all(&world, 1, &keys, "w").await;
    let before = world.state(1).epoch;
    world.member(2).node.cluster.topology.abort().await.expect("one runs");
    assert!(matches!(
        world.member(2).node.cluster.topology.abort().await,
        Err(TopologyError::NoTransition)
    ));
    world.network.heal_all();
    world.within(30, "all know", |w| (1..4).all(|i| w.state(i).epoch > before)).await;
    assert_eq!(world.state(1).layout_version.get(), 1);
    assert_read_everywhere(&world, &[1, 2, 3], &keys, "w").await;
}

#[tokio::test(start_paused = true)]
async fn a_write_that_no_replica_took_outlives_an_abort() {
    let mut world = World::new(3).configure(|settings| {
        settings.replication_factor = ReplicationFactor::new(2).expect("valid");
    });
    world.start(&[1, 2, 3]).await;
    world.start_candidate(4, false).await;
    world.settle().await;
    // Node 4 can't reach the nodes that it has to receive from, so the transition waits.
    let cut = |a: usize, b: usize| {
        world.network.refuse(&address(a), &address(b));
        world.network.refuse(&address(b), &address(a));
    };
    let replace = ChangeRequest { replace: [(id(3), id(4))].into(), ..join(4) };
    world.change(2, replace).await.expect("it fits");
    cut(1, 4);
    cut(3, 4);
    world.within(10, "it prepares", |world| world.serves(4)).await;
    cut(1, 2);
    cut(3, 2);
    world.settle().await;
    let layout = world.member(2).node.layout.get().expect("it serves");
    let is_elsewhere = |key: &KeyPath| {
        let set = layout.replica_set(key);
        set.local.is_none() && set.peers.iter().any(|peer| peer.id == id(4))
    };
    let key = keys(100).into_iter().find(is_elsewhere).expect("a third of the keys match");
    world.put(2, &key, "kept").level(Level::Any).ok().await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(world.count(2, Space::Hints), 1, "node 4 alone is not enough");
    world.network.heal_all();
    world.settle().await;
    if world.state(1).transition.is_some() {
        world.member(1).node.cluster.topology.abort().await.expect("it has not ended");
    }
    world.settled(60).await;
    world.within(60, "the hint is delivered", |world| world.count(2, Space::Hints) == 0).await;
    assert_eq!(world.values(1, &key).await, ["kept"]);
}

#[tokio::test(start_paused = true)]
async fn a_former_holder_keeps_an_unreadable_record_until_it_can_be_read() {
    let keys = keys(200);
    let mut world = three_and_a_candidate(&keys).await;
    let holder = 3;
    // Slow the former holder's calls, so that it is still handing over its data when the test crashes it.
    for i in [1, 2, 4] {
        let slow = Duration::from_millis(100);
        world.network.delay(&address(holder), &address(i), slow..=slow);
    }
    world.change(1, join(4)).await.expect("it fits");
    while world.state(1).transition.is_some() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let state = world.state(1);
    let was_held = |key: &&KeyPath| {
        let vnode = state.vnode_of(key);
        state.former.iter().any(|former| former.node == id(holder) && former.has(vnode))
    };
    let key = keys.iter().find(was_held).expect("some vnodes have moved");
    let vnode = state.vnode_of(key);
    // The former holder has not dropped anything yet.
    world.crash(holder);
    let disk = world.take_disk(holder);
    let place = record_key(vnode, key);
    let Ok(Cached::Hit(Some(stored))) = disk.get_cached(Space::Records, &place) else {
        panic!("{key:?} is no longer held by node-{holder}");
    };
    // Change the digest, so that the record has to be handed over. Give the record a future format, so that it can't be
    // read.
    let entries = disk.entries(Space::Trees);
    let is_of_key = |(entry, _): &&(Bytes, Bytes)| {
        parse_tree_key(entry).is_ok_and(|(of, _, path)| (of, &path) == (vnode, key))
    };
    let (digest, _) = entries.iter().find(is_of_key).expect("it has a digest");
    disk.damage(Space::Trees, digest.clone(), encode_digest(digest, 1, 0));
    let whole = [&[u8::MAX], &stored[1..stored.len() - 8]].concat();
    let newer = Bytes::from([&whole[..], &xxh3_64(&whole).to_be_bytes()].concat());
    disk.damage(Space::Records, place.clone(), newer.clone());
    world.put_disk(holder, disk);
    world.start(&[holder]).await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    let store = &world.member(holder).store;
    let held = store.get_cached(Space::Records, &place);
    assert!(matches!(held, Ok(Cached::Hit(Some(held))) if held == newer), "it is not dropped");
    assert!(!world.state(1).former.is_empty());
    store.damage(Space::Records, place.clone(), stored);
    world.settled(60).await;
    assert!(matches!(store.get_cached(Space::Records, &place), Ok(Cached::Hit(None))));
    assert_read_everywhere(&world, &[1, 2, 3, 4], &keys, "v").await;
    assert_converged(&world, &keys, 3);
}

/// Neither node could be filled without the other, so a transition for one of them would never end.
#[tokio::test(start_paused = true)]
async fn two_nodes_that_lose_their_disks_together_begin_no_transition() {
    let mut world = World::new(5).started().await;
    world.settle().await;
    for i in [4, 5] {
        world.crash(i);
        world.wipe(i);
    }
    for i in [4, 5] {
        world.start_candidate(i, true).await;
    }
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert!(world.state(1).transition.is_none());
    for i in [4, 5] {
        assert!(world.why_not(i).contains("would hold up the change"), "{}", world.why_not(i));
    }
}
