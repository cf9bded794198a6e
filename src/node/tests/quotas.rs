//! The sizes of buckets with quotas (correctness, section 18).

use std::time::Duration;

use serde_json::{Value as Json, json};
use tokio::time::sleep;

use super::world::{World, path};
use crate::layout::Place;
use crate::operation::{Service, TopologyError};
use starling_storage::Space;
use starling_types::{KeyPath, Level};

/// A key of 4 bytes.
fn key(number: usize) -> KeyPath {
    path(
        "b",
        &format!(
            "a/{}{}",
            char::from(48 + (number / 64) as u8),
            char::from(48 + (number % 64) as u8)
        ),
    )
}

async fn patch(world: &World, patch: Json) -> Result<(), TopologyError> {
    world
        .member(1)
        .node
        .patch_bucket(key(0).bucket, serde_json::from_value(patch).unwrap())
        .await
        .map(drop)
}

fn quota() -> Json {
    json!({"limits": {"stored_bytes": 1_000}})
}

/// Starts a cluster and fills a bucket. Each key counts as 10 bytes: 4 for the key and 6 for its value.
async fn filled(properties: Json, keys: usize) -> World {
    let world = World::new(3).started().await;
    world.settle().await;
    patch(&world, properties).await.unwrap();
    for number in 0..keys {
        world.put(1, &key(number), "123456").ok().await;
    }
    world
}

async fn assert_used(world: &World, nodes: &[usize], bytes: Option<u64>) {
    sleep(Duration::from_secs(20)).await;
    for node in nodes {
        assert_eq!(world.member(*node).node.used_bytes(&key(0).bucket), bytes, "node-{node}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_size_follows_writes_deletions_restarts_and_a_drop() {
    for is_exact in [false, true] {
        let mut world = filled(json!({"exact": is_exact}), 50).await;
        patch(&world, quota()).await.unwrap();
        assert_used(&world, &[1, 2, 3], Some(500)).await;
        assert_eq!(world.metric(2, "starling_bucket_quota_ratio"), 0.5);
        world.crash(3);
        world.settle().await;
        world.delete(1, &key(0)).ok().await;
        world.put(2, &key(1), "1234567").ok().await;
        assert_used(&world, &[1, 2], Some(491)).await;
        world.start(&[3]).await;
        assert_used(&world, &[1, 2, 3], Some(491)).await;
        world.member(1).node.drop_bucket(key(0).bucket).await.unwrap();
        assert_used(&world, &[1, 2, 3], None).await;
        patch(&world, quota()).await.unwrap();
        assert_used(&world, &[1, 2, 3], Some(0)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_status_names_a_bucket_while_it_is_over_its_quota() {
    let world = filled(quota(), 101).await;
    let sentence =
        async || world.member(2).node.overview().await.unwrap().verdict.unwrap().sentence;
    assert_used(&world, &[2], Some(1_010)).await;
    assert_eq!(
        sentence().await,
        "All data is safe. Bucket b is over its quota: delete keys, or raise the quota."
    );
    world.delete(1, &key(0)).ok().await;
    assert_used(&world, &[2], Some(1_000)).await;
    assert_eq!(sentence().await, "All data is safe. Nothing to do.");
}

#[tokio::test(start_paused = true)]
async fn the_size_survives_a_join_and_a_change_of_n_and_stays_while_a_partition_is_away() {
    let mut world = filled(quota(), 50).await;
    world.start_candidate(4, true).await;
    world.within(60, "it joins", |world| world.serves(4)).await;
    world.settled(120).await;
    world.delete(1, &key(0)).ok().await;
    assert_used(&world, &[1, 2, 3, 4], Some(490)).await;
    patch(&world, json!({"n": 1})).await.unwrap();
    world.settled(120).await;
    world.delete(1, &key(1)).ok().await;
    assert_used(&world, &[1, 2, 3, 4], Some(480)).await;
    world.crash(4);
    assert_used(&world, &[1, 2, 3], Some(480)).await;
}

#[tokio::test(start_paused = true)]
async fn writes_before_in_and_after_the_page_of_a_scan_count_once() {
    let world = filled(json!({"group_by": "/"}), 600).await;
    world.settle().await;
    let place = Place::new(world.state(1).vnode_of(&key(300)), key(300));
    let mut guards = Vec::new();
    for node in 1..=3 {
        assert_eq!(world.count(node, Space::Records), 600);
        guards.push(Box::pin(world.member(node).node.replica.locks.lock(place.key())));
    }
    // Stall the size scan at its second page by locking a key there. The futures above hold no lock until they are
    // awaited. Await them after the patch, because adopting the new cluster state waits for all key locks.
    patch(&world, quota()).await.unwrap();
    let guards = futures_util::future::join_all(guards).await;
    assert_used(&world, &[1], None).await;
    for number in [0, 299, 301, 599, 600] {
        world.put(1, &key(number), "1234567").level(Level::All).ok().await;
    }
    world.delete(1, &key(302)).level(Level::All).ok().await;
    drop(guards);
    assert_used(&world, &[1, 2, 3], Some(6_005)).await;
}

#[tokio::test(start_paused = true)]
async fn a_sibling_counts_until_it_expires() {
    let world = filled(quota(), 1).await;
    let mut put = world.put(1, &key(0), "12345").seen_nothing();
    put.write.lifespan = "30s".parse().unwrap();
    put.ok().await;
    assert_used(&world, &[1], Some(15)).await;
    sleep(Duration::from_secs(10)).await;
    assert_used(&world, &[1], Some(10)).await;
}

#[tokio::test(start_paused = true)]
async fn expired_and_deleted_values_count_in_no_kind_of_bucket() {
    for kind in ["declared", "documents", "exact"] {
        let mut world = filled(json!({kind: true, "ttl": "100s"}), 0).await;
        let used = |world: &World| world.member(1).node.used_bytes(&key(0).bucket).unwrap();
        // A scan counts the first value, and a change counts the second.
        world.put(1, &key(0), "{}").ok().await;
        patch(&world, quota()).await.unwrap();
        sleep(Duration::from_secs(20)).await;
        let one = used(&world);
        assert!(one >= 6, "{kind}");
        world.put(1, &key(1), "{}").ok().await;
        world.put(1, &key(2), "{}").ok().await;
        world.delete(1, &key(2)).ok().await;
        assert_used(&world, &[1, 2, 3], Some(2 * one)).await;
        sleep(Duration::from_secs(80)).await;
        assert_used(&world, &[1, 2, 3], Some(0)).await;
        // Replacing an expired value subtracts nothing, and a scan finds the same size.
        let mut put = world.put(1, &key(0), "{}");
        put.write.lifespan = "none".parse().unwrap();
        put.ok().await;
        sleep(Duration::from_secs(20)).await;
        let lasting = used(&world);
        assert!((6..2 * one).contains(&lasting), "{kind}: {lasting}");
        for node in 1..=3 {
            world.stop(node).await;
        }
        world.start(&[1, 2, 3]).await;
        assert_used(&world, &[1, 2, 3], Some(lasting)).await;
    }
}
