//! The work of feeds, quotas and indexes follows what has changed, not the number of buckets.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::topology::join;
use super::world::{World, address, path};
use crate::changes::lists::KnownHolders;
use crate::operation::{ChangesPage, Follow, Patience, Service, Since};
use starling_storage::Space;
use starling_storage::schema::FeedRows;
use starling_types::{KeyPath, RequestId};

const BUCKETS: usize = 30;

fn key(bucket: usize, number: usize) -> KeyPath {
    path(&format!("b{bucket}"), &format!("k{number}"))
}

/// Three nodes. Every other bucket has a feed, a quota and an index, and all have four keys of 10 bytes.
async fn filled() -> World {
    let world = World::new(3).started().await;
    world.settle().await;
    let indexes = json!({"i": {"fields": ["/t"]}});
    let patch = json!({"changes": true, "limits": {"stored_bytes": 1_000}, "indexes": indexes});
    for bucket in 0..BUCKETS {
        for number in 0..4 {
            world.put(1, &key(bucket, number), r#"{"t":10}"#).ok().await;
        }
        if bucket % 2 == 0 {
            let patch = serde_json::from_value(patch.clone()).unwrap();
            world.member(1).node.patch_bucket(key(bucket, 0).bucket, patch).await.unwrap();
        }
    }
    world
}

async fn page(world: &World, through: usize, bucket: usize, since: Since) -> ChangesPage {
    let follow = Follow {
        bucket: key(bucket, 0).bucket,
        prefix: Bytes::new(),
        since,
        limit: 100,
        with_values: false,
        timeout: Duration::from_secs(5),
        request_id: RequestId::from_random(1),
    };
    let patience = Patience { until: Instant::now(), stop: CancellationToken::new() };
    world.member(through).node.follow(follow).unwrap().next(&patience).await.unwrap()
}

/// The feeds that have a row with this letter on a node's disk.
fn feeds_with(world: &World, i: usize, letter: u8) -> BTreeSet<[u8; 8]> {
    let rows = world
        .member(i)
        .store
        .entries(Space::Changes)
        .into_iter()
        .filter(|(row, _)| row[8] == letter);
    rows.map(|(row, _)| FeedRows::of_row(&row).unwrap().0.0).collect()
}

#[tokio::test(start_paused = true)]
async fn a_new_node_stores_its_limits_once_for_all_feeds() {
    let mut world = filled().await;
    let position = page(&world, 1, 2, Since::Now).await.next;
    world.start_candidate(4, false).await;
    world.settle().await;
    world.change(1, join(4)).await.unwrap();
    world.settled(60).await;
    world.stop(4).await;
    world.start(&[4]).await;
    sleep(Duration::from_secs(20)).await;
    assert_eq!(feeds_with(&world, 4, b'l').len(), 1);
    assert!(feeds_with(&world, 4, b'l').contains(&FeedRows::COMMON.0.0));
    assert!(feeds_with(&world, 4, b's').is_empty(), "all its vnodes are listed");
    world.put(1, &key(2, 9), "v").ok().await;
    let after = page(&world, 4, 2, Since::Position(position)).await;
    assert!(!after.reset && after.changes.iter().any(|change| *change.key() == key(2, 9).key));
    for bucket in (0..BUCKETS).step_by(2).filter(|bucket| *bucket != 2) {
        assert_eq!(world.member(4).node.used_bytes(&key(bucket, 0).bucket), Some(40), "{bucket}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_feed_rows_of_vnodes_that_have_left_are_removed() {
    let mut world = filled().await;
    let all: Vec<KeyPath> =
        (0..BUCKETS).step_by(2).flat_map(|it| (0..4).map(move |n| key(it, n))).collect();
    for key in &all {
        world.put(1, key, "v").ok().await;
    }
    world.start_candidate(4, false).await;
    world.settle().await;
    world.change(1, join(4)).await.unwrap();
    world.settled(60).await;
    world.settle().await;
    for i in 1..=4 {
        let rows = world.member(i).store.entries(Space::Changes);
        let held = all.iter().filter(|key| world.stored(i, key).is_some()).count();
        assert_eq!(rows.iter().filter(|(row, _)| row[8] == b'k').count(), held, "node-{i}");
        assert_eq!(world.member(i).node.wrong_index_rows().await, Vec::<String>::new());
    }
}

#[tokio::test(start_paused = true)]
async fn a_status_names_no_bucket_whose_indexes_are_built() {
    let world = filled().await;
    world.settle().await;
    let node = &world.member(2).node;
    assert_eq!(node.buckets.own_builds(&node.layout.get().unwrap()), []);
    let bucket = key(0, 0).bucket;
    let mut view = node.bucket(&key(0, 0).bucket).unwrap();
    node.add_index_states(vec![(&bucket, &mut view)]).await;
    assert!(view.index_states.values().eq([&starling_api::indexes::IndexState::Ready]));
}

#[tokio::test(start_paused = true)]
async fn a_new_node_has_no_index_to_build() {
    let mut world = filled().await;
    world.start_candidate(4, false).await;
    world.settle().await;
    let slow = Duration::from_millis(100);
    (1..=3).for_each(|i| world.network.delay(&address(4), &address(i), slow..=slow));
    let node = &world.member(4).node;
    let first_builds = async {
        node.layout.present.wait_for(Option::is_some).await;
        node.buckets.own_builds(&node.layout.get().unwrap())
    };
    let (builds, begun) = tokio::join!(biased; first_builds, world.change(1, join(4)));
    begun.unwrap();
    assert_eq!(builds, []);
    world.settled(120).await;
    assert_eq!(node.wrong_index_rows().await, Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn followed_buckets_share_their_replica_sets_until_the_ring_changes() {
    let mut world = filled().await;
    let mut known = KnownHolders::default();
    let mut holders = |world: &World, bucket| {
        known.of(&world.member(1).node.layout.get().unwrap(), &key(bucket, 0).bucket)
    };
    let first = holders(&world, 0);
    let patch = serde_json::from_value(json!({"changes": true})).unwrap();
    world.member(1).node.patch_bucket(key(1, 0).bucket, patch).await.unwrap();
    assert!(Arc::ptr_eq(&first, &holders(&world, 1)));
    world.start_candidate(4, true).await;
    world.within(60, "it serves", |world| world.serves(4)).await;
    world.settled(60).await;
    let after = holders(&world, 0);
    let disks = after.iter().flat_map(|it| it.places.iter().map(|(disk, _)| *disk));
    assert_eq!(disks.collect::<BTreeSet<_>>().len(), 4);
}
