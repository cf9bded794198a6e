//! Lists skip deleted keys, and nothing else.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::key_groups::{grouped, of_group};
use super::lists::{listed, page};
use super::topology::write_all;
use super::world::{World, address, path};
use starling_peer::loopback::Happening;
use starling_peer::messages::{Envelope, decode};
use starling_peer::transport::Lane;

use starling_protocol::causality::Liveness;
use starling_types::{KeyPath, Level, Order, Release};

/// Creates a key group with `count` keys that are deleted on all replicas, followed by one live key.
async fn with_deleted(count: usize) -> (World, Vec<KeyPath>) {
    let world = grouped(3).await;
    let keys: Vec<KeyPath> = (0..count).map(|i| path("log", &format!("ada/{i:04}"))).collect();
    for (at, key) in keys.iter().enumerate() {
        world.delete(1 + at % 3, key).level(Level::All).ok().await;
    }
    write_all(&world, 1, &[path("log", "ada/next")], "v").await;
    world.settle().await;
    (world, keys)
}

#[tokio::test(start_paused = true)]
async fn the_messages_for_a_list_do_not_grow_with_the_deleted_keys() {
    let (world, _) = with_deleted(1_500).await;
    let sent = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&sent);
    world.network.set_witness(Arc::new(move |_, _, happening, message| {
        let sent = decode::<Envelope>(message, Release::THIS.messages);
        let is_for_data = sent.is_ok_and(|sent| sent.request.kind().1 == Lane::Data);
        if happening == Happening::Sent && is_for_data {
            counted.fetch_add(1, Ordering::Relaxed);
        }
    }));
    for order in [Order::Ascending, Order::Descending] {
        let mut list = of_group("ada/", 10, order);
        list.selection.end = Some("ada/next".into());
        let empty = page(&world, 1, &list).await.expect("listed");
        assert_eq!((empty.keys.len(), empty.next), (0, None));
        let messages = sent.swap(0, Ordering::Relaxed);
        assert!((1..=6).contains(&messages), "{messages} messages to skip 1,500 keys, {order:?}");
    }
    assert_eq!(listed(&world, &[2], of_group("ada/", 10, Order::Ascending)).await, ["ada/next"]);
}

#[tokio::test(start_paused = true)]
async fn a_key_that_was_written_again_is_listed_by_all_nodes() {
    let (mut world, keys) = with_deleted(600).await;
    let list = |order| of_group("ada/", 10, order);
    for node in 1..=3 {
        assert_eq!(listed(&world, &[node], list(Order::Ascending)).await, ["ada/next"]);
    }
    world.crash(3);
    world.settle().await;
    write_all(&world, 1, &keys[400..401], "again").await;
    world.start(&[3]).await;
    for node in [3, 1, 2] {
        assert_eq!(listed(&world, &[node], list(Order::Ascending)).await, ["ada/0400", "ada/next"]);
        assert_eq!(
            listed(&world, &[node], list(Order::Descending)).await,
            ["ada/next", "ada/0400"]
        );
    }
    world.delete(2, &keys[400]).ok().await;
    for node in 1..=3 {
        assert_eq!(listed(&world, &[node], list(Order::Ascending)).await, ["ada/next"]);
    }
}

#[tokio::test(start_paused = true)]
async fn keys_that_a_list_skips_are_deleted_on_a_majority() {
    let (world, keys) = with_deleted(600).await;
    let again = &keys[300];
    world.put(1, again, "v").level(Level::All).ok().await;
    world.network.isolate(&address(1));
    world.delete(1, again).level(Level::One).ok().await;
    world.network.rejoin(&address(1));
    let is_deleted = |i| world.stored(i, again).is_some_and(|record| !record.has_live_value());
    assert_eq!((1..=3).filter(|i| is_deleted(*i)).count(), 1);
    let found = listed(&world, &[1], of_group("ada/", 10, Order::Ascending)).await;
    assert_eq!(found, ["ada/next"]);
    assert!((1..=3).filter(|i| is_deleted(*i)).count() >= 2, "the next list may show it again");
}
