//! Keys that are not cached are read at the same time, and a cached key does not wait for them.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep};

use super::documents::named;
use super::rounds::delay_all;
use super::world::{World, address, id, keys, path, reading, terms, values_of};
use crate::operation::{IndexQuery, List, QueryParts, Selection, Service};
use starling_storage::Space;
use starling_types::{IndexName, KeyPath, Level, Order, RequestId};

const HOP: Duration = Duration::from_millis(1);

/// Short enough that no read is sent to another replica, and long enough to hide the round trips.
const DISK_READ: Duration = Duration::from_millis(40);

/// Not the first of the simultaneous requests, which goes alone.
const CACHED: usize = 10;

const VALUE: &str = r#"{"t": 1}"#;

/// Three nodes that have these keys, in a bucket with these properties.
async fn filled(world: World, properties: Json, keys: &[KeyPath]) -> World {
    let world = world.started().await;
    world.settle().await;
    let patch = serde_json::from_value(properties).expect("a patch");
    world.member(1).node.patch_bucket(keys[0].bucket.clone(), patch).await.expect("it is empty");
    world.settle().await;
    for key in keys {
        world.put(1, key, VALUE).ok().await;
    }
    world.settle().await;
    delay_all(&world, 3, HOP);
    world
}

fn evict(world: &World, nodes: &[usize]) {
    for node in nodes {
        world.member(*node).store.evict_all(DISK_READ);
    }
}

async fn disk_reads_in_a_row<T>(work: impl Future<Output = T>) -> (u128, T) {
    let begun = Instant::now();
    let result = work.await;
    (begun.elapsed().as_millis() / DISK_READ.as_millis(), result)
}

async fn write_batch(world: &World, keys: &[KeyPath]) {
    let writes = keys.iter().map(|key| world.put(1, key, VALUE).write).collect();
    for outcome in world.member(1).node.write_all(writes).await {
        outcome.expect("a quorum is up");
    }
}

#[tokio::test(start_paused = true)]
async fn batches_read_their_keys_at_the_same_time() {
    for (properties, most) in [(json!({}), 2), (json!({"changes": true}), 3)] {
        let keys = keys(60);
        let world = filled(World::new(3), properties.clone(), &keys).await;
        evict(&world, &[1, 2, 3]);
        let gets = keys.iter().map(|key| reading(key, Level::Quorum)).collect();
        let (reads, found) = disk_reads_in_a_row(world.member(1).node.get_all(gets)).await;
        assert!(found.iter().all(|it| values_of(it.as_ref().unwrap()) == [VALUE]));
        assert_eq!(reads, 1, "{properties}");
        evict(&world, &[1, 2, 3]);
        // The read before the write, and the merge of keys that a replica has not read.
        let (reads, ()) = disk_reads_in_a_row(write_batch(&world, &keys)).await;
        assert!((1..=most).contains(&reads), "{properties}: {reads}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_minter_reads_its_record_while_another_replica_reads_the_heads() {
    let keys = keys(1);
    let world = filled(World::new(3), json!({}), &keys).await;
    for through in 1..=3 {
        evict(&world, &[1, 2, 3]);
        let (reads, _) = disk_reads_in_a_row(world.put(through, &keys[0], VALUE).ok()).await;
        assert_eq!(reads, 1, "through node {through}");
        world.settle().await;
    }
}

fn whole_index(keys: &[KeyPath], is_count: bool) -> (List, IndexQuery) {
    let selection = Selection {
        bucket: keys[0].bucket.clone(),
        prefix: Bytes::new(),
        start: Bytes::new(),
        end: None,
        order: Order::Ascending,
    };
    let list = List {
        selection,
        limit: 1_000,
        with_values: !is_count,
        is_count,
        cursor: None,
        terms: terms(None),
    };
    let query = IndexQuery::new(IndexName::new("i").unwrap(), &QueryParts::default()).unwrap();
    (list, query)
}

#[tokio::test(start_paused = true)]
async fn a_count_in_an_exact_bucket_reads_expired_keys_at_the_same_time() {
    let keys = keys(200);
    let properties = json!({"exact": true, "indexes": {"i": {"fields": ["/t"]}}});
    let world = filled(World::new(3), properties, &keys[..1]).await;
    let writes = keys.iter().map(|key| {
        let mut write = world.put(1, key, VALUE).write;
        write.lifespan = "5s".parse().unwrap();
        write
    });
    for outcome in world.member(1).node.write_all(writes.collect()).await {
        outcome.expect("a quorum is up");
    }
    sleep(Duration::from_secs(5)).await;
    evict(&world, &[1, 2, 3]);
    let (list, query) = whole_index(&keys, true);
    let (reads, page) = disk_reads_in_a_row(world.member(1).node.find(list, query)).await;
    assert_eq!(page.unwrap().counted, 0);
    assert!((1..=20).contains(&reads), "{reads}");
}

#[tokio::test(start_paused = true)]
async fn a_query_of_an_index_reads_its_keys_at_the_same_time() {
    for is_exact in [false, true] {
        let keys = keys(60);
        let properties = json!({"exact": is_exact, "indexes": {"i": {"fields": ["/t"]}}});
        let world = filled(World::new(3), properties, &keys).await;
        evict(&world, &[1, 2, 3]);
        let (list, query) = whole_index(&keys, false);
        let (reads, page) = disk_reads_in_a_row(world.member(1).node.find(list, query)).await;
        assert_eq!(page.unwrap().keys.len(), keys.len());
        assert!((1..=3).contains(&reads), "exact: {is_exact}: {reads}");
    }
}

#[tokio::test(start_paused = true)]
async fn hints_are_written_and_delivered_with_overlapping_reads() {
    let keys = keys(400);
    let mut world = filled(World::new(3), json!({}), &keys).await;
    world.crash(3);
    sleep(Duration::from_secs(10)).await;
    write_batch(&world, &keys).await;
    evict(&world, &[1, 2]);
    let (reads, ()) = disk_reads_in_a_row(write_batch(&world, &keys)).await;
    assert!((1..=4).contains(&reads), "{reads}");
    assert_eq!(world.count(1, Space::Hints), keys.len());
    evict(&world, &[1]);
    world.start(&[3]).await;
    let delivered = async {
        while world.count(1, Space::Hints) == keys.len() {
            sleep(HOP).await;
        }
        disk_reads_in_a_row(async {
            while world.count(1, Space::Hints) > 0 {
                sleep(HOP).await;
            }
        })
        .await
    };
    let (reads, ()) = delivered.await;
    assert!(reads <= 16, "{reads}");
}

/// Sends a request for each of 20 keys at once, of which only [`CACHED`] is cached on the nodes `cold_on`. Returns the
/// disk reads that each has waited for.
async fn beside_cold_keys(
    world: World,
    cold_on: &[usize],
    send: impl AsyncFn(&World, usize, &KeyPath),
) -> Vec<u128> {
    let keys = keys(20);
    let world = filled(world, json!({}), &keys).await;
    world.put(2, &path("b", "draws-an-actor"), VALUE).ok().await;
    evict(&world, cold_on);
    world.get_at(1, &keys[CACHED], Level::All).await.expect("all are up");
    let requests =
        keys.iter().enumerate().map(|(i, key)| disk_reads_in_a_row(send(&world, i, key)));
    join_all(requests).await.into_iter().map(|(reads, ())| reads).collect()
}

async fn get(world: &World, _: usize, key: &KeyPath) {
    assert_eq!(world.values(1, key).await, [VALUE]);
}

#[tokio::test(start_paused = true)]
async fn a_cached_get_does_not_wait_for_simultaneous_cold_ones() {
    for cold_on in [&[1, 2, 3][..], &[1], &[2, 3]] {
        let reads = beside_cold_keys(World::new(3), cold_on, get).await;
        assert_eq!(reads[CACHED], 0, "{cold_on:?}");
        assert!(reads.iter().all(|it| *it <= 1) && reads.contains(&1), "{cold_on:?}: {reads:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_cached_put_does_not_wait_for_simultaneous_cold_ones() {
    for cold_on in [&[1, 2, 3][..], &[1], &[2, 3]] {
        let put = async |world: &World, i: usize, key: &KeyPath| {
            let mut put = named(world.put(1, key, "new"), i as u128);
            put.write.terms.request_id = RequestId::from_random(i as u128 + 100);
            assert_eq!(put.ok().await.siblings, 1);
        };
        let reads = beside_cold_keys(World::new(3), cold_on, put).await;
        assert_eq!(reads[CACHED], 0, "{cold_on:?}");
        assert!(reads.iter().all(|it| *it <= 2) && reads[1] > 0, "{cold_on:?}: {reads:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_with_a_cold_key_sees_the_write_of_the_last_turn() {
    let keys = keys(20);
    let world = filled(World::new(3), json!({}), &keys).await;
    let first_replica = |key| world.member(1).node.place_of(key).expect("it serves").1[0].clone();
    let keys: Vec<&KeyPath> = keys.iter().filter(|key| first_replica(key) == id(2)).collect();
    for other in [1, 3] {
        let long = Duration::from_secs(60);
        world.network.delay(&address(2), &address(other), long..=long);
    }
    for key in &keys {
        world.put(2, key, "only at the first replica").level(Level::One).ok().await;
    }
    delay_all(&world, 3, HOP);
    evict(&world, &[2]);
    world.get_at(2, keys[2], Level::One).await.expect("it has a copy");
    let puts = keys.iter().enumerate().map(|(i, key)| {
        let mut put = world.put(1, key, "last").level(Level::One);
        put.write.terms.request_id = RequestId::from_random(i as u128 + 100);
        put.ok()
    });
    join_all(puts).await;
    sleep(DISK_READ).await;
    for key in keys {
        assert_eq!(values_of(&world.get_at(2, key, Level::One).await.unwrap()), ["last"]);
    }
}
