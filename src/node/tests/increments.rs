//! The minter increments a number in a value of an `lww` bucket.

use std::collections::BTreeSet;

use futures_util::future::join_all;

use super::rounds::{commits, hot_key, named_write, started};
use super::world::{World, address};
use crate::operation::{Service, Write, WriteKind};
use starling_protocol::causality::{Content, Value};
use starling_protocol::document::DocumentError;
use starling_protocol::operation::{OperationError, WriteAnswer};
use starling_types::{KeyPath, Level, Lifespan};

/// Adds 1. Writes with the same `number` have the same `Idempotency-Key`.
fn increment(key: &KeyPath, number: u128) -> Write {
    let mut write = named_write(key, number);
    let body = r#"{"increment": {"/n": 1}}"#.into();
    write.mutation.content = Content::Value(Value { body, ..Value::default() });
    Write { kind: WriteKind::Increment, lifespan: Lifespan::Kept, ..write }
}

async fn send(world: &World, through: usize, write: Write) -> Result<WriteAnswer, OperationError> {
    world.member(through).node.write(write).await
}

/// Returns a key of an `lww` bucket that holds 0, and its replicas in their order.
async fn counter(world: &World) -> (KeyPath, Vec<usize>) {
    let (key, replicas) = hot_key(world);
    let lww = serde_json::from_str(r#"{"resolve": "lww"}"#).unwrap();
    world.member(1).node.patch_bucket(key.bucket.clone(), lww).await.unwrap();
    world.put(1, &key, r#"{"n":0}"#).level(Level::All).ok().await;
    (key, replicas)
}

#[tokio::test(start_paused = true)]
async fn simultaneous_increments_each_get_their_own_number_in_a_few_commits() {
    let world = started(World::new(4), 4).await;
    let (key, replicas) = counter(&world).await;
    let before = commits(&world, replicas[0]);
    let written =
        join_all((0..60).map(|i| send(&world, i % 4 + 1, increment(&key, i as u128)))).await;
    let numbers: BTreeSet<i64> = written.into_iter().map(|it| it.unwrap().counters["/n"]).collect();
    assert_eq!(numbers, (1..=60).collect());
    assert_eq!(world.values(1, &key).await, [r#"{"n":60}"#]);
    let commits = commits(&world, replicas[0]) - before;
    assert!(commits <= 12, "{commits}");
}

#[tokio::test(start_paused = true)]
async fn a_stale_minter_fetches_the_newer_value_before_it_increments() {
    for writers in [1, 20] {
        let world = started(World::new(3), 3).await;
        let (key, replicas) = counter(&world).await;
        world.network.refuse(&address(replicas[2]), &address(replicas[0]));
        world.put(replicas[2], &key, r#"{"n":100}"#).ok().await;
        let writes = (0..writers).map(|i| send(&world, replicas[0], increment(&key, i)));
        let written = join_all(writes).await;
        assert!(written.iter().all(Result::is_ok), "{written:?}");
        let expected = format!(r#"{{"n":{}}}"#, 100 + writers);
        assert_eq!(world.values(replicas[1], &key).await, [expected]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stale_minter_does_not_bring_a_deleted_counter_back() {
    let world = started(World::new(3), 3).await;
    let (key, replicas) = counter(&world).await;
    world.network.refuse(&address(replicas[2]), &address(replicas[0]));
    world.delete(replicas[2], &key).ok().await;
    let written = send(&world, replicas[0], increment(&key, 1)).await;
    assert!(matches!(written, Err(OperationError::PreconditionFailed { .. })), "{written:?}");
    assert!(world.values(replicas[1], &key).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_retry_counts_once_and_has_its_number_until_the_next_write() {
    let world = started(World::new(4), 4).await;
    let (key, _) = counter(&world).await;
    for through in 1..=4 {
        let written = send(&world, through, increment(&key, 1)).await.unwrap();
        assert_eq!((written.counters["/n"], written.is_replay), (1, through > 1));
    }
    send(&world, 1, increment(&key, 2)).await.unwrap();
    let late = send(&world, 2, increment(&key, 1)).await.unwrap();
    assert!(late.is_replay && late.counters.is_empty(), "{late:?}");
    assert_eq!(world.values(1, &key).await, [r#"{"n":2}"#]);
}

#[tokio::test(start_paused = true)]
async fn an_increment_keeps_the_expiry() {
    let world = started(World::new(3), 3).await;
    let (key, _) = counter(&world).await;
    let expires_ms = send(&world, 1, super::touches::touch(&key)).await.unwrap().expires_ms;
    assert!(expires_ms.is_some());
    assert_eq!(send(&world, 2, increment(&key, 1)).await.unwrap().expires_ms, expires_ms);
}

#[tokio::test(start_paused = true)]
async fn a_value_that_is_no_small_object_with_an_integer_stays_as_it_is() {
    let world = started(World::new(3), 3).await;
    let (key, _) = counter(&world).await;
    let large = format!(r#"{{"n":1,"text":"{}"}}"#, "x".repeat(5_000));
    for value in ["text", r#"{"n":1.5}"#, r#"{"n":9223372036854775807}"#, &large] {
        world.put(1, &key, value).ok().await;
        let written = send(&world, 2, increment(&key, 1)).await;
        assert!(matches!(written, Err(OperationError::Document(_))), "{written:?}");
        assert_eq!(world.values(1, &key).await, [value]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_bucket_with_siblings_and_the_level_any_take_no_increment() {
    let world = started(World::new(3), 3).await;
    let written = send(&world, 1, increment(&hot_key(&world).0, 1)).await;
    assert!(matches!(written, Err(OperationError::Document(DocumentError::Off(_)))), "{written:?}");
    let mut write = increment(&counter(&world).await.0, 1);
    write.terms.level = Some(Level::Any);
    assert!(matches!(send(&world, 1, write).await, Err(OperationError::Level(_))));
}
