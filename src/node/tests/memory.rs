//! How much memory large values take while they are read and written.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::lists::{all_of, listed};
use super::world::{World, address, keys, path, values_of};
use crate::memory::PATIENCE;
use crate::operation::{List, Service};
use starling_protocol::causality::{Content, Intent};
use starling_protocol::operation::OperationError;
use starling_types::Level;

const LARGE: usize = 200 << 10;

fn large(letter: &str) -> String {
    // Leave room for the description of the version.
    letter.repeat(LARGE - 512)
}

fn held(world: &World, node: usize) -> usize {
    world.member(node).node.memory().held_bytes()
}

/// Three nodes. The clients of each may hold this many large values at once.
async fn world_for(values: usize) -> World {
    let bytes = 2 * values * LARGE;
    World::new(3).configure(|s| s.max_in_flight_bytes = bytes).started().await
}

#[tokio::test(start_paused = true)]
async fn a_response_holds_its_memory_and_other_requests_wait() {
    let world = world_for(2).await;
    let key = path("b", "k");
    let small = path("b", "small");
    world.put(1, &key, &large("x")).ok().await;
    world.put(1, &small, "v").ok().await;
    world.settle().await;
    assert_eq!(held(&world, 1), 0);
    let answers = [world.get(1, &key).await, world.get(1, &key).await];
    assert!(held(&world, 1) >= 2 * LARGE);
    let asked = Instant::now();
    let refused = world.get_at(1, &key, Level::Quorum).await;
    assert!(matches!(refused, Err(OperationError::Overloaded)), "{refused:?}");
    assert_eq!(asked.elapsed().as_secs(), PATIENCE.as_secs());
    assert_eq!(world.values(1, &small).await, ["v"]);
    let waiting = world.get(1, &key);
    let dropping = async {
        tokio::time::sleep(PATIENCE / 2).await;
        drop(answers);
    };
    let (answer, ()) = tokio::join!(waiting, dropping);
    assert_eq!(values_of(&answer), [large("x")]);
    drop(answer);
    assert_eq!(held(&world, 1), 0);
}

#[tokio::test(start_paused = true)]
async fn reads_of_siblings_larger_than_the_memory_budget_succeed() {
    let world = world_for(2).await;
    let key = path("b", "k");
    let values = ["a", "b", "c", "d"].map(large);
    for value in &values {
        world.put(1, &key, value).seen_nothing().ok().await;
    }
    let read = join_all((0..5).map(|_| async { values_of(&world.get(1, &key).await) })).await;
    assert!(read.iter().all(|read| *read == values));
}

#[tokio::test(start_paused = true)]
async fn large_writes_wait_for_one_another_and_none_is_lost() {
    let world = world_for(3).await;
    let keys = keys(20);
    let writing = keys.iter().enumerate().map(|(i, key)| {
        let world = &world;
        let value = large("x");
        async move { world.put(i % 3 + 1, key, &value).send().await }
    });
    let written = join_all(writing).await;
    assert!(written.iter().all(Result::is_ok), "{written:?}");
    world.settle().await;
    for key in &keys {
        assert_eq!(world.get(2, key).await.siblings, 1);
    }
    for node in 1..=3 {
        assert_eq!(held(&world, node), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_beyond_the_sibling_size_limit_is_refused_and_a_resolving_one_is_not() {
    let world = World::new(3).configure(|s| s.max_value_bytes = 100).started().await;
    let key = path("b", "k");
    let value = |i: usize| format!("{i:0100}");
    for i in 0..8 {
        world.put(1, &key, &value(i)).seen_nothing().ok().await;
    }
    let refused = world.put(2, &key, "v").seen_nothing().send().await;
    let Err(OperationError::TooManySiblings { count: 8, context, .. }) = refused else {
        panic!("{refused:?}")
    };
    assert_eq!(world.values(3, &key).await.len(), 8, "what is there stays readable");
    world.put(2, &key, &value(9)).context(&context).ok().await;
    assert_eq!(world.values(3, &key).await, [value(9)]);
}

/// After a network partition, the merged siblings may exceed the limit that applies to a PUT.
#[tokio::test(start_paused = true)]
async fn a_merge_ignores_the_sibling_limit() {
    let world = World::new(3).configure(|s| s.max_value_bytes = 100).started().await;
    world.settle().await;
    let key = path("b", "k");
    let value = |node: usize, i: usize| format!("{node}{i:099}");
    for node in 1..=3 {
        world.network.isolate(&address(node));
    }
    for i in 0..6 {
        for node in 1..=3 {
            world.put(node, &key, &value(node, i)).seen_nothing().level(Level::One).ok().await;
        }
    }
    world.network.heal_all();
    tokio::time::sleep(Duration::from_secs(120)).await;
    for node in 1..=3 {
        assert_eq!(world.values(node, &key).await.len(), 18);
    }
}

/// The request's body already uses the whole memory budget, so a second reservation for it would fail.
#[tokio::test(start_paused = true)]
async fn a_repeated_write_needs_memory_for_its_value_only_once() {
    let world = world_for(1).await;
    let key = path("b", "k");
    for is_replay in [false, true] {
        let mut put = world.put(1, &key, &large("x"));
        put.write.intent = Some(Intent { key: 1, request: 1 });
        let Content::Value(value) = &mut put.write.mutation.content else { unreachable!() };
        let clients = &world.member(1).node.memory().clients;
        let share = clients.take(LARGE, Instant::now()).await.expect("nothing else holds any");
        value.body = Arc::new(share).hold(value.body.clone());
        assert_eq!(put.ok().await.is_replay, is_replay);
        world.settle().await;
    }
}

/// The largest value just fits into the clients' memory budget.
#[tokio::test(start_paused = true)]
async fn a_list_gets_past_any_value_that_a_get_can_read() {
    const MAX: usize = 4 << 20;
    let world = World::new(3)
        .configure(|settings| {
            settings.max_value_bytes = MAX;
            settings.max_in_flight_bytes = 2 * MAX;
        })
        .started()
        .await;
    let value = "x".repeat(3 << 20);
    for key in ["a", "b", "c"] {
        world.put(1, &path("b", key), &value).ok().await;
    }
    world.settle().await;
    assert_eq!(world.values(1, &path("b", "a")).await.len(), 1);
    let list = List { with_values: true, ..all_of("b", 100) };
    assert_eq!(listed(&world, &[1, 2], list).await.len(), 3);
}
