//! Batches: operations that share messages, but succeed or fail independently.

use bytes::Bytes;
use tokio::time::{Duration, Instant};

use super::world::{World, address, id, keys, reading, terms, values_of};
use crate::operation::{Service, Write};
use starling_protocol::causality::{Content, Intent, Value};
use starling_protocol::operation::{Condition, Mutation, OperationError, Seen, WriteAnswer};
use starling_storage::schema::record_key;
use starling_storage::{CommitFault, Space};
use starling_types::{KeyPath, Level, Lifespan, RequestId};

type Outcomes = Vec<Result<WriteAnswer, OperationError>>;

/// Writes all keys in one batch. Each write has the given conditions.
async fn write_if(
    world: &World,
    through: usize,
    keys: &[KeyPath],
    value: &'static str,
    conditions: &[Condition],
    level: Level,
) -> Outcomes {
    let write = |path: &KeyPath| {
        let mut write = plain(path, value);
        write.mutation.conditions = conditions.to_vec();
        write.terms.level = Some(level);
        write
    };
    send(world, through, keys.iter().map(write).collect()).await
}

async fn send(world: &World, through: usize, writes: Vec<Write>) -> Outcomes {
    world.member(through).node.write_all(writes).await
}

fn plain(path: &KeyPath, value: &'static str) -> Write {
    let content = Content::Value(Value { body: Bytes::from(value), ..Value::default() });
    let path = path.clone();
    let seen = Seen::OwnRead;
    let conditions = Vec::new();
    let mutation = Mutation { path, content, seen, conditions };
    let intent = None;
    let lifespan = Lifespan::default();
    Write { intent, lifespan, ..Write::new(mutation, terms(Some(Level::Quorum))) }
}

async fn write(world: &World, through: usize, keys: &[KeyPath], value: &'static str) -> Outcomes {
    write_if(world, through, keys, value, &[], Level::Quorum).await
}

/// Asserts that a batch reads this value under all keys.
async fn assert_all_have(world: &World, through: usize, keys: &[KeyPath], value: &str) {
    let gets = keys.iter().map(|key| reading(key, Level::Quorum)).collect();
    let read = world.member(through).node.get_all(gets).await;
    for (key, read) in keys.iter().zip(read) {
        assert_eq!(values_of(&read.expect("a quorum is up")), [value], "{key:?}");
    }
}

fn calls(world: &World, nodes: usize) -> f64 {
    (1..=nodes).map(|i| world.metric(i, "starling_replica_calls_total")).sum()
}

#[tokio::test(start_paused = true)]
async fn a_batch_sends_few_messages_to_each_node() {
    // With five nodes, two hold no replica of a given key and depend entirely on peers for it.
    for nodes in [3, 5] {
        let world = World::new(nodes).started().await;
        world.settle().await;
        let keys = keys(300);
        let before = calls(&world, nodes);
        let written = write(&world, 1, &keys, "v").await;
        assert!(written.iter().all(Result::is_ok), "{written:?}");
        assert_all_have(&world, 2, &keys, "v").await;
        let asked = calls(&world, nodes) - before;
        assert!(asked < 60.0, "{asked} messages for 300 writes and 300 reads, {nodes} nodes");
        tokio::time::sleep(Duration::from_secs(1)).await;
        let held = |i: usize| keys.iter().filter(|key| world.stored(i, key).is_some()).count();
        assert_eq!((1..=nodes).map(held).sum::<usize>(), 3 * keys.len());
        world.assert_trees_are_right().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_is_sent_again_has_no_second_effect() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    let keys = keys(300);
    let writes = |value: &'static str| -> Vec<Write> {
        let named = keys.iter().zip(1..).map(|(path, key)| Write {
            intent: Some(Intent { key, request: 1 }),
            ..plain(path, value)
        });
        named.collect()
    };
    let before = calls(&world, 3);
    let first = send(&world, 1, writes("v")).await;
    let asked = calls(&world, 3) - before;
    assert!(asked < 60.0, "{asked} messages for 300 writes");
    let again = send(&world, 2, writes("v")).await;
    for (first, again) in first.iter().zip(&again) {
        let first = first.as_ref().expect("written");
        let again = again.as_ref().expect("known");
        assert_eq!((first.version, false, true), (again.version, first.is_replay, again.is_replay));
    }
    // The retry is recognized even for keys whose first replica is down.
    world.crash(1);
    world.settle().await;
    let again = send(&world, 3, writes("v")).await;
    assert!(again.iter().all(|it| it.as_ref().is_ok_and(|it| it.is_replay)), "{again:?}");
}

#[tokio::test(start_paused = true)]
async fn each_operation_is_done_if_enough_of_its_own_replicas_are_up() {
    let mut world = World::new(5).started().await;
    world.settle().await;
    let dead = [4, 5];
    dead.iter().for_each(|i| world.crash(*i));
    world.settle().await;
    let keys = keys(200);
    let layout = world.member(1).node.layout.get().expect("it serves");
    let is_writable = |key: &KeyPath| {
        let replicas = layout.replica_set(key).peers;
        replicas.iter().filter(|peer| !dead.map(id).contains(&peer.id)).count() >= 2
    };
    let written = write(&world, 1, &keys, "v").await;
    let mut refused = 0;
    for (key, written) in keys.iter().zip(written) {
        match written {
            Ok(_) => assert!(is_writable(key), "{key:?}"),
            Err(OperationError::Unavailable(_)) => {
                assert!(!is_writable(key), "{key:?}");
                refused += 1;
            }
            Err(other) => panic!("{key:?}: {other}"),
        }
    }
    assert!((1..200).contains(&refused), "{refused}");
    let writable: Vec<KeyPath> = keys.into_iter().filter(is_writable).collect();
    assert_all_have(&world, 2, &writable, "v").await;
}

#[tokio::test(start_paused = true)]
async fn a_silent_replica_delays_a_batch_but_fails_no_operation() {
    let world = World::new(3).started().await;
    world.settle().await;
    let keys = keys(100);
    world.network.isolate(&address(3));
    let begun = Instant::now();
    let written = write(&world, 1, &keys, "v").await;
    assert!(written.iter().all(Result::is_ok), "{written:?}");
    assert!(begun.elapsed() < Duration::from_secs(1), "it waits for the silent one");
    let all = write_if(&world, 2, &keys, "w", &[], Level::All).await;
    assert!(all.iter().all(Result::is_err), "{all:?}");
    world.network.heal_all();
    let is_everywhere = |world: &World| keys.iter().all(|key| world.is_everywhere(key));
    world.within(120, "the silent one gets what it missed", is_everywhere).await;
}

#[tokio::test(start_paused = true)]
async fn a_failed_condition_affects_only_its_own_operation() {
    let world = World::new(3).started().await;
    let keys = keys(60);
    let (there, new) = keys.split_at(20);
    assert!(write(&world, 1, there, "old").await.iter().all(Result::is_ok));
    let condition = [Condition::NothingLive];
    let written = write_if(&world, 2, &keys, "new", &condition, Level::Quorum).await;
    for (index, written) in written.iter().enumerate() {
        let is_refused = matches!(written, Err(OperationError::PreconditionFailed { .. }));
        assert_eq!((is_refused, written.is_ok()), (index < 20, index >= 20), "{written:?}");
    }
    assert_all_have(&world, 3, there, "old").await;
    assert_all_have(&world, 3, new, "new").await;
}

#[tokio::test(start_paused = true)]
async fn a_write_of_a_batch_does_not_count_a_damaged_copy_as_read() {
    let world = World::new(3).configure(|settings| settings.hints.max_bytes = 0).started().await;
    world.settle().await;
    let all = keys(20);
    let key = |key: &&KeyPath| {
        let (_, replicas) = world.member(1).node.place_of(key).expect("it serves");
        replicas.first() == Some(&id(1))
    };
    // Choose a key whose turns node 1 grants itself, so that it reads only one other replica.
    let key = all.iter().find(key).expect("one of 20");
    let (vnode, replicas) = world.member(1).node.place_of(key).expect("it serves");
    let second = if replicas[1] == id(2) { 2 } else { 3 };
    world.member(second).store.fail_next_commit(CommitFault::NotApplied);
    world.put(1, key, "old").ok().await;
    let damaged = Bytes::from_static(b"no record");
    world.member(1).store.damage(Space::Records, record_key(vnode, key), damaged);
    let written = write(&world, 1, std::slice::from_ref(key), "new").await;
    assert!(written[0].is_ok(), "{written:?}");
    assert_eq!(world.values(5 - second, key).await, ["new"]);
}

#[tokio::test(start_paused = true)]
async fn a_batch_needs_few_messages_with_conditions_and_with_a_node_down() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    world.crash(3);
    world.settle().await;
    let keys = keys(300);
    let before = calls(&world, 2);
    let written = write_if(&world, 1, &keys, "v", &[Condition::NothingLive], Level::Quorum).await;
    assert!(written.iter().all(Result::is_ok), "{written:?}");
    let asked = calls(&world, 2) - before;
    assert!(asked < 20.0, "{asked} messages for 300 writes");
    world.start(&[3]).await;
    let is_everywhere = |world: &World| keys.iter().all(|key| world.is_everywhere(key));
    world.within(30, "the hints are delivered", is_everywhere).await;
}

#[tokio::test(start_paused = true)]
async fn a_write_that_waits_for_its_turn_holds_up_no_other() {
    let world = World::new(3).started().await;
    world.settle().await;
    let keys = keys(30);
    // On all replicas, give the turn of every third key to a writer that never finishes.
    let lost = RequestId::from_random(1);
    for (i, key) in keys.iter().step_by(3).flat_map(|key| (1..=3).map(move |i| (i, key))) {
        assert!(world.member(i).node.replica.turns.take_free([key], &lost)[0]);
    }
    let looking = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        keys.iter().map(|key| world.is_everywhere(key) && world.stored(1, key).is_some()).collect()
    };
    let (written, early): (_, Vec<bool>) = tokio::join!(write(&world, 1, &keys, "v"), looking);
    assert!(written.iter().all(Result::is_ok), "{written:?}");
    assert_eq!(early, (0..30).map(|i| i % 3 != 0).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn a_batch_reads_more_bytes_than_fit_into_one_message() {
    let world = World::new(5).started().await;
    let keys = keys(100);
    let value = "v".repeat(60_000);
    for key in &keys {
        world.put(1, key, &value).ok().await;
    }
    assert_all_have(&world, 2, &keys, &value).await;
}

#[tokio::test(start_paused = true)]
async fn a_batch_read_hides_and_repairs_a_damaged_record() {
    let world = World::new(3).started().await;
    let keys = keys(10);
    write_if(&world, 1, &keys, "v", &[], Level::All).await;
    let (vnode, _) = world.member(1).node.place_of(&keys[3]).expect("it serves");
    let store = &world.member(1).store;
    let damaged = Bytes::from_static(b"no record");
    store.damage(Space::Records, record_key(vnode, &keys[3]), damaged);
    assert_all_have(&world, 1, &keys, "v").await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!(world.is_everywhere(&keys[3]));
}
