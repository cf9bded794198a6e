//! Expired values give up their bytes long before their receipts let them be purged.

use std::time::Duration;

use tokio::time::sleep;

use super::{GRACE, YEAR_MS, is_deleted, is_empty, three};
use crate::operation::{BucketPatch, Service};
use crate::tests::world::{World, keys, path, values_of};
use starling_protocol::causality::Liveness;
use starling_storage::Space;
use starling_types::{KeyPath, Level};

const HOUR: Duration = Duration::from_hours(1);

/// The nodes that store the bytes of a key's value.
fn holders(world: &World, nodes: usize, key: &KeyPath) -> usize {
    (1..=nodes).filter(|i| world.stored(*i, key).is_some_and(|it| it.has_live_value())).count()
}

/// Writes a value as the clients do.
async fn cache(world: &World, key: &KeyPath, ttl: &str) {
    world.put(1, key, "value").ttl(ttl).with_key(7).level(Level::All).ok().await;
}

/// A cluster with the default `gc_grace`.
async fn with_default_grace(nodes: usize) -> World {
    let world = World::new(nodes).configure(|settings| settings.gc_grace = HOUR).started().await;
    world.settle().await;
    world
}

async fn patch(world: &World, key: &KeyPath, patch: BucketPatch) {
    world.member(1).node.patch_bucket(key.bucket.clone(), patch).await.expect("it is valid");
    world.settled(120).await;
}

#[tokio::test(start_paused = true)]
async fn after_the_grace_only_the_receipt_stays_and_nothing_changes_for_clients() {
    const DAY_MS: i64 = 24 * 3_600 * 1_000;
    let world = three().await;
    let key = path("b", "k");
    cache(&world, &key, "10s").await;
    sleep(GRACE).await;
    assert_eq!(holders(&world, 3, &key), 3, "the grace counts from the expiry");
    let before = world.get(2, &key).await;
    world.within(GRACE.as_secs() / 2, "it is freed", |it| holders(it, 3, &key) == 0).await;

    let after = world.get(2, &key).await;
    assert_eq!(
        (after.shown, after.set, after.modified),
        (before.shown, before.set, before.modified)
    );
    assert!(world.put(3, &key, "value").ttl("10s").with_key(7).ok().await.is_replay);
    assert!(is_deleted(&world, 1, &key, Level::All).await);
    assert_eq!([1, 2, 3].map(|i| world.count(i, Space::Deletes)), [1; 3]);
    world.assert_trees_are_right().await;

    (1..=3).for_each(|i| world.clock(i).set_ahead(DAY_MS));
    world.within(20 * GRACE.as_secs(), "it is purged", is_empty).await;
}

#[tokio::test(start_paused = true)]
async fn an_overwritten_value_leaves_no_date_behind() {
    let world = three().await;
    let key = path("b", "k");
    for number in 0..20 {
        world.put(1, &key, "value").ttl("1h").with_key(number).level(Level::All).ok().await;
        sleep(Duration::from_secs(1)).await;
    }
    assert_eq!([1, 2, 3].map(|i| world.count(i, Space::Deletes)), [2; 3]);
    world.put(1, &key, "for ever").level(Level::All).ok().await;
    assert_eq!([1, 2, 3].map(|i| world.count(i, Space::Deletes)), [0; 3]);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_freed_while_a_replica_is_down() {
    let mut world = three().await;
    let key = path("b", "k");
    cache(&world, &key, "10s").await;
    world.crash(3);
    sleep(GRACE * 5).await;
    assert_eq!(holders(&world, 2, &key), 2);
    world.start(&[3]).await;
    world.within(2 * GRACE.as_secs(), "it is freed", |it| holders(it, 3, &key) == 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_full_replica_that_lacks_a_value_lets_the_others_free_it() {
    let world = three().await;
    let key = path("b", "k");
    world.member(3).store.leave_free(Some(0));
    world.settle().await;
    world.put(1, &key, "value").ttl("10s").with_key(7).ok().await;
    assert_eq!(holders(&world, 3, &key), 2);
    world.within(5 * GRACE.as_secs(), "it is freed", |it| holders(it, 3, &key) == 0).await;
    world.member(3).store.leave_free(None);
    sleep(GRACE).await;
    assert!(world.put(3, &key, "value").ttl("10s").with_key(7).ok().await.is_replay);
    assert!(is_deleted(&world, 3, &key, Level::All).await);
}

#[tokio::test(start_paused = true)]
async fn a_down_node_keeps_only_the_bytes_of_its_own_partitions() {
    let world = World::new(5).configure(|settings| settings.gc_grace = GRACE);
    let mut world = world.started().await;
    let keys = keys(20);
    world.settle().await;
    for key in &keys {
        world.put(1, key, "value").ttl("10s").level(Level::All).ok().await;
    }
    let counts = keys.iter().map(|key| if world.stored(5, key).is_some() { 2 } else { 0 });
    let expected: Vec<usize> = counts.collect();
    assert!(expected.contains(&0));
    world.crash(5);
    sleep(GRACE * 5).await;
    assert_eq!(Vec::from_iter(keys.iter().map(|key| holders(&world, 4, key))), expected);
}

#[tokio::test(start_paused = true)]
async fn one_wrong_clock_frees_nothing_even_on_a_full_disk() {
    let mut world = with_default_grace(3).await;
    let keys = keys(12);
    for key in &keys {
        cache(&world, key, "20h").await;
    }
    world.stop(3).await;
    world = world.without_clock_votes();
    world.clock(3).set_ahead(YEAR_MS);
    world.start(&[3]).await;
    world.member(3).store.leave_free(Some(0));
    sleep(10 * GRACE).await;
    assert!(keys.iter().all(|key| holders(&world, 3, key) == 3));
}

#[tokio::test(start_paused = true)]
async fn a_sole_replica_that_starts_with_a_wrong_clock_waits_for_the_whole_grace() {
    let mut world = with_default_grace(1).await;
    let key = path("b", "k");
    let unnamed = path("b", "unnamed");
    cache(&world, &key, "10h").await;
    world.put(1, &unnamed, "value").ttl("10h").ok().await;
    world.stop(1).await;
    world.clock(1).set_ahead(12 * HOUR.as_millis() as i64);
    world.start(&[1]).await;
    world.member(1).store.leave_free(Some(0));
    sleep(HOUR - GRACE).await;
    world.stop(1).await;
    world.clock(1).set_ahead(0);
    world.start(&[1]).await;
    for key in [&key, &unnamed] {
        assert_eq!(values_of(&world.get(1, key).await), ["value"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_sole_replica_waits_again_after_each_jump_of_its_clock() {
    let world = with_default_grace(1).await;
    let key = path("b", "k");
    cache(&world, &key, "10h").await;
    for _ in 0..3 {
        world.clock(1).set_ahead(12 * HOUR.as_millis() as i64);
        sleep(HOUR / 2).await;
        world.clock(1).set_ahead(0);
        sleep(HOUR / 2).await;
    }
    assert_eq!(holders(&world, 1, &key), 1);
}

#[tokio::test(start_paused = true)]
async fn one_disk_that_runs_full_shortens_the_grace_only_with_two_replicas_and_without_changes() {
    let world = with_default_grace(3).await;
    let [plain, unnamed] = ["k", "unnamed"].map(|key| path("b", key));
    let [sole, followed] = ["sole", "followed"].map(|bucket| path(bucket, "k"));
    patch(&world, &sole, BucketPatch { n: Some(Some(1)), ..BucketPatch::default() }).await;
    patch(&world, &followed, BucketPatch { changes: Some(Some(true)), ..BucketPatch::default() })
        .await;
    for key in [&plain, &sole, &followed] {
        cache(&world, key, "10s").await;
    }
    world.put(1, &unnamed, "value").ttl("10s").level(Level::All).ok().await;
    let counts =
        |world: &World| [&plain, &unnamed, &sole, &followed].map(|it| holders(world, 3, it));
    sleep(5 * GRACE).await;
    assert_eq!(counts(&world), [3, 3, 1, 3]);

    // At this rate, the disk would be full in ten minutes.
    let filling = (1..=3).find(|i| world.stored(*i, &sole).is_some()).expect("it is stored");
    for seconds_left in (540..600).rev() {
        world.member(filling).store.leave_free(Some(seconds_left << 30));
        sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(counts(&world), [0, 0, 1, 3]);
    world.within(HOUR.as_secs(), "all are freed", |it| counts(it) == [0; 4]).await;
}

#[tokio::test(start_paused = true)]
async fn the_census_and_the_advice_for_a_full_disk_have_the_expired_bytes() {
    let world = with_default_grace(3).await;
    let [live, expired] = ["live", "expired"].map(|key| path("b", key));
    cache(&world, &live, "1h").await;
    cache(&world, &expired, "1s").await;
    cache(&world, &path("empty", "k"), "1s").await;
    cache(&world, &path("empty", "other"), "1s").await;
    world.member(2).store.leave_free(Some(0));
    sleep(GRACE / 2).await;
    let census = world.member(1).node.census().await.expect("all are up");
    let counts = Vec::from_iter(census.values().map(|it| (it.keys, it.bytes, it.expired_bytes)));
    assert_eq!(counts, [(1, 5, 5), (0, 0, 10)]);
    let most = world.member(2).node.replica.most_expired();
    assert_eq!(most, Some((path("empty", "k").bucket, 10)));
}
