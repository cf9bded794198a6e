//! Most nodes outvote a wrong clock, so that it neither removes nor misdates a value.

use std::time::Duration;

use tokio::time::sleep;

use super::{GRACE, YEAR_MS, three};
use crate::Clock;
use crate::operation::{BucketPatch, List, Service};
use crate::runtime::instruments::PlantedBug;
use crate::tests::exact::leader;
use crate::tests::lists::all_of;
use crate::tests::touches::touch;
use crate::tests::world::{World, address, keys, needs_rule, values_of};
use starling_protocol::operation::Condition;
use starling_types::KeyPath;

const VALUE: &str = r#"{"a":1}"#;
const TWO_HOURS_MS: i64 = 2 * 3_600_000;

/// Writes values that live for an hour.
async fn fill(world: &World) -> Vec<KeyPath> {
    let keys = keys(12);
    for key in &keys {
        world.put(1, key, VALUE).ttl("1h").ok().await;
    }
    keys
}

async fn make_exact(world: &World) {
    let patch = BucketPatch { exact: Some(Some(true)), ..BucketPatch::default() };
    let bucket = keys(1).remove(0).bucket;
    world.member(1).node.patch_bucket(bucket, patch).await.expect("it is empty");
    world.settle().await;
}

async fn shows_all(world: &World, through: usize, keys: &[KeyPath]) -> bool {
    let mut shown = 0;
    for key in keys {
        shown += usize::from(values_of(&world.get(through, key).await) == [VALUE]);
    }
    shown == keys.len()
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_clock_jumps_ahead_removes_nothing() {
    needs_rule(PlantedBug::ClockNotOutvoted, async |world| {
        make_exact(&world).await;
        let keys = fill(&world).await;
        let leader = leader(&world, 1).await.expect("it has a leader");
        world.clock(leader).set_ahead(TWO_HOURS_MS);
        let taken = world.put(leader, &keys[0], "new").only_if(Condition::NothingLive).send().await;
        let is_shown = shows_all(&world, leader, &keys).await;
        sleep(Duration::from_secs(5)).await;
        world.clock(leader).set_ahead(0);
        taken.is_err() && is_shown && shows_all(&world, 1, &keys).await
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_clock_is_seconds_off_keeps_a_lock_for_its_ttl() {
    for ahead_ms in [700, 4_000, -700, -4_000] {
        needs_rule(PlantedBug::SecondsOfSkewTolerated, async |world| {
            make_exact(&world).await;
            let lock = keys(1).remove(0);
            let take = || world.put(1, &lock, "me").ttl("6s").only_if(Condition::NothingLive);
            take().ok().await;
            world.clock(leader(&world, 1).await.expect("it has a leader")).set_ahead(ahead_ms);
            sleep(Duration::from_millis(5_800)).await;
            let is_held = take().send().await.is_err();
            sleep(Duration::from_millis(400)).await;
            is_held && take().send().await.is_ok()
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn no_value_vanishes_through_a_node_whose_clock_is_seconds_off() {
    for ahead_ms in [4_000, -4_000] {
        needs_rule(PlantedBug::SecondsOfSkewTolerated, async |world| {
            let keys = keys(12);
            world.clock(3).set_ahead(ahead_ms);
            sleep(Duration::from_secs(5)).await;
            for (number, key) in keys.iter().enumerate() {
                world.put(1 + number % 3, key, VALUE).ttl("3s").ok().await;
            }
            shows_all(&world, 3, &keys).await && shows_all(&world, 1, &keys).await
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_right_clock_behind_slow_links_is_never_outvoted() {
    let world = three().await;
    let slow = Duration::from_millis(1_500);
    for peer in [1, 2] {
        world.network.delay(&address(peer), &address(3), slow..=slow);
    }
    for _ in 0..600 {
        sleep(Duration::from_millis(100)).await;
        for i in 1..=3 {
            assert!(!world.member(i).node.runtime.is_clock_outvoted(), "node {i}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn one_of_two_clocks_destroys_nothing_in_any_kind_of_bucket() {
    let exact = BucketPatch { exact: Some(Some(true)), ..BucketPatch::default() };
    let documents = BucketPatch { documents: Some(Some(true)), ..BucketPatch::default() };
    for patch in [BucketPatch::default(), exact, documents] {
        for ahead_ms in [TWO_HOURS_MS, -TWO_HOURS_MS, -20 * YEAR_MS] {
            let mut world = World::new(3).started().await;
            world
                .member(1)
                .node
                .patch_bucket(keys(1).remove(0).bucket, patch.clone())
                .await
                .unwrap();
            let keys = fill(&world).await;
            for i in 1..=3 {
                world.stop(i).await;
            }
            world.start(&[1, 2]).await;
            assert!(shows_all(&world, 1, &keys).await);
            let wrong = leader(&world, 1).await.unwrap_or(1);
            world.clock(wrong).set_ahead(ahead_ms);
            sleep(Duration::from_secs(5)).await;
            for key in &keys {
                let taken =
                    world.put(wrong, key, "{}").only_if(Condition::NothingLive).send().await;
                assert!(taken.is_err(), "{patch:?}, {ahead_ms}");
                world.put(wrong, key, VALUE).ttl("1h").ok().await;
            }
            world.clock(wrong).set_ahead(0);
            sleep(Duration::from_secs(5)).await;
            assert!(shows_all(&world, 1, &keys).await, "{patch:?}, {ahead_ms}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_was_once_ahead_still_protects_values_against_a_wrong_majority() {
    let mut world = three().await;
    world.stop(3).await;
    world.clock(3).set_ahead(TWO_HOURS_MS);
    world.start(&[3]).await;
    sleep(GRACE).await;
    world.clock(3).set_ahead(0);
    let keys = fill(&world).await;
    for ahead_ms in [TWO_HOURS_MS, 0] {
        for i in [1, 2] {
            world.clock(i).set_ahead(ahead_ms);
        }
        sleep(10 * GRACE).await;
    }
    assert!(shows_all(&world, 1, &keys).await);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_starts_with_a_clock_that_is_behind_misdates_no_touch() {
    needs_rule(PlantedBug::ClockNotOutvoted, async |mut world| {
        let keys = fill(&world).await;
        world.stop(3).await;
        world.clock(3).set_ahead(-TWO_HOURS_MS);
        world.start(&[3]).await;
        for key in &keys {
            world.member(3).node.write(touch(key)).await.expect("the key has a value");
        }
        shows_all(&world, 1, &keys).await
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_is_ahead_takes_no_live_key() {
    needs_rule(PlantedBug::ClockNotOutvoted, async |world| {
        let keys = fill(&world).await;
        world.clock(3).set_ahead(TWO_HOURS_MS);
        for key in &keys {
            drop(world.put(3, key, "new").only_if(Condition::NothingLive).send().await);
        }
        shows_all(&world, 3, &keys).await
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_time_follows_most_clocks_when_they_are_set_one_by_one() {
    let world = World::new(9).started().await;
    world.settle().await;
    for set in 1..=9 {
        world.clock(set).set_ahead(TWO_HOURS_MS);
        sleep(Duration::from_secs(35)).await;
        let right_ms = world.clock(if set < 5 { 9 } else { 1 }).wall_ms();
        for i in 1..=9 {
            let error_ms = world.member(i).node.wall_ms().abs_diff(right_ms);
            assert!(error_ms < 100, "{set} are set, and node {i} is wrong by {error_ms} ms");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_cursor_stays_valid_at_a_node_whose_clock_is_outvoted() {
    needs_rule(PlantedBug::ClockNotOutvoted, async |world| {
        let keys = fill(&world).await;
        world.clock(3).set_ahead(YEAR_MS);
        let page = all_of(keys[0].bucket.as_str(), 1);
        let cursor = world.member(1).node.list(page.clone()).await.unwrap().next;
        assert!(cursor.is_some());
        world.member(3).node.list(List { cursor, ..page }).await.is_ok()
    })
    .await;
}
