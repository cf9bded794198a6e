//! Clusters of two releases.

use std::time::Duration;

use tokio::time::Instant;

use super::world::{World, address, id, path};
use crate::cluster::upgrades::Obstacle;
use crate::operation::{
    BucketPatch, ChangeRequest, JoinRequest, OperationError, Service, TopologyError,
};
use starling_types::{FeatureLevel, Level, Release};

const HOLD: Duration = Duration::from_secs(600);

/// Nodes of release 0.1.0 that have formed a cluster.
async fn old(size: usize) -> World {
    let world = World::new(size).configure(|settings| settings.upgrade_hold = HOLD);
    world.running(Release::FIRST).started().await
}

fn level(world: &World, i: usize) -> FeatureLevel {
    world.state(i).features.level()
}

async fn assert_serves_everywhere(world: &World, size: usize, value: &str) {
    let key = path("b", value);
    for through in 1..=size {
        world.put(through, &key, value).level(Level::All).ok().await;
        for reader in 1..=size {
            assert_eq!(world.values(reader, &key).await, [value], "{through} {reader}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_cluster_has_the_level_of_its_release_from_the_start() {
    let world = World::new(3).started().await;
    for i in 1..=3 {
        assert_eq!(level(&world, i), Release::THIS.level);
    }
}

#[tokio::test(start_paused = true)]
async fn a_set_up_covers_the_requests_that_began_in_it_but_no_upgrade() {
    let begun = Instant::now() - Duration::from_millis(1);
    let new = World::new(3).started().await;
    assert!(new.member(1).node.was_setting_up(begun));
    assert!(!new.member(1).node.was_setting_up(Instant::now()));
    assert!(!old(3).await.member(1).node.was_setting_up(Instant::now()));
}

#[tokio::test(start_paused = true)]
async fn no_bucket_becomes_exact_while_a_downgrade_is_possible() {
    let world = old(3).await;
    let patch = BucketPatch { exact: Some(Some(true)), ..BucketPatch::default() };
    let refused = world.member(1).node.patch_bucket(path("b", "k").bucket, patch).await;
    assert!(matches!(refused, Err(TopologyError::LevelTooLow(_))), "{refused:?}");
}

#[tokio::test(start_paused = true)]
async fn buckets_are_not_counted_while_a_downgrade_is_possible() {
    let world = old(3).await;
    let refused = world.member(1).node.census().await;
    assert!(matches!(refused, Err(OperationError::LevelTooLow(_))), "{refused:?}");
}

#[tokio::test(start_paused = true)]
async fn nodes_are_upgraded_one_by_one_and_can_go_back_until_the_hold_is_over() {
    let mut world = old(3).await;
    for release in [Release::THIS, Release::FIRST, Release::THIS] {
        world = world.running(release);
        for i in 1..=3 {
            world.stop(i).await;
            world.start(&[i]).await;
            world.settle().await;
            assert_serves_everywhere(&world, 3, &format!("{}-{i}", release.version)).await;
            assert_eq!(level(&world, i), FeatureLevel::default());
        }
    }
    tokio::time::sleep(HOLD / 2).await;
    assert_eq!(level(&world, 1), FeatureLevel::default(), "they can still go back");
    let has_risen = |world: &World| (1..=3).all(|i| level(world, i) == Release::THIS.level);
    world.within(HOLD.as_secs(), "the level rises", has_risen).await;
    assert_serves_everywhere(&world, 3, "after").await;
    world.stop(2).await;
    let mut world = world.running(Release::FIRST);
    let refused = world.try_start(&[2]).await.remove(0).expect_err("it can't go back");
    assert!(refused.to_string().contains("start the release that wrote it"), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn an_exact_bucket_serves_during_and_after_the_upgrade_from_level_2() {
    let mut world = World::new(3).running(Release::THIRD).started().await.running(Release::THIS);
    let patch = BucketPatch { exact: Some(Some(true)), ..BucketPatch::default() };
    let key = path("b", "k");
    world.member(1).node.patch_bucket(key.bucket.clone(), patch).await.expect("level 2");
    world.settle().await;
    for i in 1..=3 {
        world.stop(i).await;
        world.start(&[i]).await;
        world.settle().await;
        world.put(i, &key, &format!("during {i}")).ok().await;
        assert_eq!(world.values(i % 3 + 1, &key).await, [format!("during {i}")]);
        assert_eq!(level(&world, i), Release::THIRD.level);
    }
    world.member(1).node.cluster.upgrades.finish().await.expect("all are upgraded");
    assert_eq!(level(&world, 1), Release::THIS.level);
    assert_eq!(world.values(2, &key).await, ["during 3"]);
    world.put(3, &key, "after").ok().await;
    assert_eq!(world.values(1, &key).await, ["after"]);
}

#[tokio::test(start_paused = true)]
async fn an_operator_ends_the_hold_but_not_before_all_are_upgraded() {
    let mut world = old(3).await.running(Release::THIS);
    for i in 1..=2 {
        world.stop(i).await;
        world.start(&[i]).await;
    }
    world.settle().await;
    let upgrades = |world: &World| world.member(1).node.cluster.upgrades.clone();
    let refused = upgrades(&world).finish().await;
    assert_eq!(refused, Err(Obstacle::Old(vec![id(3)], Release::THIS.level)));
    world.stop(3).await;
    world.settle().await;
    assert!(upgrades(&world).finish().await.is_err(), "node 3 may come back as it was");
    world.start(&[3]).await;
    world.settle().await;
    upgrades(&world).finish().await.expect("all are upgraded");
    assert_eq!(level(&world, 1), Release::THIS.level);
}

#[tokio::test(start_paused = true)]
async fn an_upgrade_finishes_although_another_change_is_decided_meanwhile() {
    let mut world = World::new(3).running(Release::THIRD).started().await.running(Release::THIS);
    for i in 1..=3 {
        world.stop(i).await;
        world.start(&[i]).await;
        world.settle().await;
    }
    // Nodes 1 and 2 commit the bucket patch while the upgrade still waits for node 3's response.
    let delay = Duration::from_millis(200);
    world.network.delay(&address(1), &address(3), delay..=delay);
    let patch = serde_json::from_str(r#"{"resolve": "lww"}"#).unwrap();
    let (finished, patched) = tokio::join!(
        biased;
        world.member(1).node.cluster.upgrades.finish(),
        world.member(2).node.patch_bucket(path("b", "k").bucket, patch),
    );
    patched.expect("a majority is up");
    assert_eq!((finished, level(&world, 1)), (Ok(()), Release::THIS.level));
}

#[tokio::test(start_paused = true)]
async fn finishing_a_finished_upgrade_succeeds() {
    let world = World::new(3).started().await;
    assert_eq!(world.member(1).node.cluster.upgrades.finish().await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn an_old_release_does_not_get_into_a_cluster_of_a_higher_level() {
    let mut world = World::new(3).started().await.running(Release::FIRST);
    world.start_candidate(4, false).await;
    world.settle().await;
    let join =
        JoinRequest { id: id(4), peer: Some(address(4).to_string()), zone: None, weight: None };
    let refused = world.change(1, ChangeRequest { join: vec![join], ..<_>::default() }).await;
    let Err(TopologyError::Wrong(why)) = refused else { panic!("{refused:?}") };
    assert!(why.contains("node-4 runs release 0.1.0"), "{why}");
    assert!(why.contains(Release::THIS.version), "{why}");
}
