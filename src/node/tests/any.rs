//! Writes at level `any`, which a single node may accept, whether it is a replica or not.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::handoff::key_outside_of;
use super::world::{World, address, id, keys, path, values_of};
use crate::layout::Place;
use starling_peer::messages::Carried;
use starling_protocol::causality::Intent;
use starling_storage::Space;
use starling_types::{KeyPath, Level, ReplicationFactor};

#[tokio::test(start_paused = true)]
async fn a_write_at_any_is_stored_by_the_coordinator_alone_and_reaches_the_replicas() {
    let world = World::new(4).started().await;
    world.settle().await;
    let key = key_outside_of(&world, 4).await;
    world.network.isolate(&address(4));
    // A forward with an unknown outcome is not repeated.
    let doubt =
        world.put(4, &key, "u").level(Level::Any).within(Duration::from_secs(1)).send().await;
    assert!(doubt.expect_err("in doubt").maybe_applied());
    world.settle().await;
    let written = world.put(4, &key, "v").level(Level::Any).ok().await;
    assert_eq!((written.acks.got, written.acks.required, written.acks.n), (1, 1, 3));
    // A second write, with the context of the first, replaces it.
    world.put(4, &key, "w").level(Level::Any).context(&written.context).ok().await;
    assert_eq!(world.count(4, Space::Hints), 1);
    world.network.rejoin(&address(4));
    world.within(10, "the hint is gone", |world| world.count(4, Space::Hints) == 0).await;
    // Read at `all`: only one replica has the value so far, and a quorum may miss it.
    let values = values_of(&world.get_at(1, &key, Level::All).await.expect("all are up"));
    assert!(values.contains(&"w".to_owned()) && !values.contains(&"v".to_owned()), "{values:?}");
}

#[tokio::test(start_paused = true)]
async fn a_write_is_not_kept_as_a_hint_after_its_deadline() {
    let world = World::new(4).started().await;
    world.settle().await;
    let key = key_outside_of(&world, 4).await;
    let late = world.put(4, &key, "late").level(Level::Any).within(Duration::ZERO).send().await;
    assert!(late.is_err_and(|error| !error.maybe_applied()));
    assert_eq!(world.count(4, Space::Hints), 0);
}

/// With n = 1, node 1 keeps hints for keys of nodes 2 and 3, and only one of the two returns. The hints for the node
/// that stays down must not block the others, whichever come first on disk.
#[tokio::test(start_paused = true)]
async fn hints_for_any_replica_do_not_wait_for_those_of_other_keys() {
    for (down, back) in [(2, 3), (3, 2)] {
        let mut world = World::new(3).configure(|settings| {
            settings.replication_factor = ReplicationFactor::new(1).expect("valid");
        });
        world.start(&[1, 2, 3]).await;
        world.settle().await;
        let holder = |key: &KeyPath| world.member(1).node.place_of(key).expect("it serves").1;
        let (of_1, others): (Vec<_>, Vec<_>) =
            keys(60).into_iter().partition(|key| holder(key) == [id(1)]);
        assert!(!of_1.is_empty());
        let (theirs, waiting): (Vec<_>, Vec<_>) =
            others.into_iter().partition(|key| holder(key) == [id(back)]);
        world.crash(2);
        world.crash(3);
        world.settle().await;
        for key in theirs.iter().chain(&waiting) {
            world.put(1, key, "v").level(Level::Any).seen_nothing().ok().await;
        }
        world.start(&[back]).await;
        let has_all = |world: &World| theirs.iter().all(|key| world.stored(back, key).is_some());
        world.within(10, "the node that is back has its keys", has_all).await;
        assert_eq!(world.count(1, Space::Hints), waiting.len(), "node {down} is still down");
        world.start(&[down]).await;
        world.within(10, "no hint is left", |world| world.count(1, Space::Hints) == 0).await;
    }
}

/// Node 1 keeps hints for node 3. Some of their keys now belong to node 2, which is down.
#[tokio::test(start_paused = true)]
async fn a_node_gets_its_hints_while_the_new_target_of_some_is_down() {
    let mut world = World::new(3).configure(|settings| {
        settings.replication_factor = ReplicationFactor::new(1).expect("valid");
    });
    world.start(&[1, 2, 3]).await;
    world.settle().await;
    world.crash(2);
    world.settle().await;
    let node = &world.member(1).node;
    let mut theirs = Vec::new();
    let mut moved = 0;
    for key in keys(60) {
        let (vnode, holders) = node.place_of(&key).expect("it serves");
        if holders == [id(1)] {
            world.put(1, &key, "v").ok().await;
            continue;
        }
        let record = kept_record(&world).await;
        let carried = Carried { record, purge: node.replica.vnodes.purge_number(vnode) };
        let place = Place::new(vnode, key.clone());
        let deadline = Instant::now() + Duration::from_secs(5);
        node.hint_store
            .keep(
                &node.cluster_state().expect("it has one").stamp(),
                &place,
                Some(id(3)),
                carried,
                deadline,
            )
            .await
            .expect("it has room");
        match holders == [id(3)] {
            true => theirs.push(key),
            false => moved += 1,
        }
    }
    assert!(moved > 0);
    let has_all = |world: &World| theirs.iter().all(|key| world.stored(3, key).is_some());
    world.within(90, "node 3 has its keys", has_all).await;
    assert_eq!(world.count(1, Space::Hints), moved);
    world.start(&[2]).await;
    world.within(90, "no hint is left", |world| world.count(1, Space::Hints) == 0).await;
}

/// Hints for a node that has left go to all current replicas. One replica rejects them, because its disk is full.
#[tokio::test(start_paused = true)]
async fn hints_for_a_node_that_has_left_are_not_sent_again_and_again_while_a_disk_is_full() {
    let world = World::new(3).started().await;
    let key = path("b", "k");
    world.put(1, &key, "v").level(Level::All).ok().await;
    world.settle().await;
    let node = &world.member(1).node;
    let record = world.stored(1, &key).expect("just written").to_stored_bytes();
    world.member(3).store.leave_free(Some(0));
    let hints = keys(60);
    for key in &hints {
        let (vnode, _) = node.place_of(key).expect("it serves");
        let carried =
            Carried { record: record.clone(), purge: node.replica.vnodes.purge_number(vnode) };
        let place = Place::new(vnode, key.clone());
        let deadline = Instant::now() + Duration::from_secs(5);
        node.hint_store
            .keep(
                &node.cluster_state().expect("it has one").stamp(),
                &place,
                Some(id(9)),
                carried,
                deadline,
            )
            .await
            .expect("it has room");
    }
    let calls = || world.metric(1, "starling_replica_calls_total");
    let before = calls();
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(calls() - before < 1_000.0, "{} calls", calls() - before);
    world.member(3).store.leave_free(None);
    world.within(90, "no hint is left", |world| world.count(1, Space::Hints) == 0).await;
}

/// Returns an arbitrary record in its stored encoding.
async fn kept_record(world: &World) -> Bytes {
    let node = &world.member(1).node;
    let is_own = |key: &KeyPath| node.place_of(key).expect("it serves").1 == [id(1)];
    let key = keys(60).into_iter().find(is_own).expect("node 1 holds a third of the keys");
    if world.stored(1, &key).is_none() {
        world.put(1, &key, "v").ok().await;
    }
    world.stored(1, &key).expect("just written").to_stored_bytes()
}

/// The first response may have been lost. Before the retry, the replicas return and another client replaces the value.
#[tokio::test(start_paused = true)]
async fn a_retried_write_at_any_is_recognized_by_its_idempotency_key() {
    let world = World::new(4).started().await;
    world.settle().await;
    let key = key_outside_of(&world, 4).await;
    world.network.isolate(&address(4));
    world.settle().await;
    let send = || {
        let mut put = world.put(4, &key, "v").level(Level::Any).seen_nothing();
        put.write.intent = Some(Intent { key: 1, request: 1 });
        put.ok()
    };
    assert!(!send().await.is_replay);
    world.network.rejoin(&address(4));
    world.within(10, "the hint is gone", |world| world.count(4, Space::Hints) == 0).await;
    world.get_at(1, &key, Level::All).await.expect("all are up");
    world.settle().await;
    world.put(1, &key, "w").level(Level::All).ok().await;
    assert!(send().await.is_replay);
    assert_eq!(world.values(1, &key).await, ["w"]);
}
