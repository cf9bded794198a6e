//! Clusters of two releases.

use std::time::Duration;

use super::world::{World, address, id, path};
use crate::cluster::upgrades::Obstacle;
use crate::operation::{BucketPatch, ChangeRequest, JoinRequest, Service, TopologyError};
use starling_types::{FeatureLevel, Level, Release};

const HOLD: Duration = Duration::from_secs(600);

/// Nodes of the previous release that have formed a cluster.
async fn old(size: usize) -> World {
    let world = World::new(size).configure(|settings| settings.upgrade_hold = HOLD);
    world.running(Release::PREVIOUS).started().await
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
async fn nodes_are_upgraded_one_by_one_and_can_go_back_until_the_hold_is_over() {
    let mut world = old(3).await;
    for release in [Release::THIS, Release::PREVIOUS, Release::THIS] {
        world = world.running(release);
        for i in 1..=3 {
            world.stop(i).await;
            world.start(&[i]).await;
            world.settle().await;
            assert_serves_everywhere(&world, 3, &format!("{}-{i}", release.version)).await;
            assert_eq!(level(&world, i), Release::PREVIOUS.level);
        }
    }
    tokio::time::sleep(HOLD / 2).await;
    assert_eq!(level(&world, 1), Release::PREVIOUS.level, "they can still go back");
    let has_risen = |world: &World| (1..=3).all(|i| level(world, i) == Release::THIS.level);
    world.within(HOLD.as_secs(), "the level rises", has_risen).await;
    assert_serves_everywhere(&world, 3, "after").await;
    world.stop(2).await;
    let mut world = world.running(Release::PREVIOUS);
    let refused = world.try_start(&[2]).await.remove(0).expect_err("it can't go back");
    assert!(refused.to_string().contains("start the release that wrote it"), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn an_exact_bucket_serves_during_and_after_the_upgrade() {
    let mut world = World::new(3).running(Release::PREVIOUS).started().await.running(Release::THIS);
    let patch = BucketPatch { exact: Some(Some(true)), ..BucketPatch::default() };
    let key = path("b", "k");
    world.member(1).node.patch_bucket(key.bucket.clone(), patch).await.expect("it is empty");
    world.settle().await;
    for i in 1..=3 {
        world.stop(i).await;
        world.start(&[i]).await;
        world.settle().await;
        world.put(i, &key, &format!("during {i}")).ok().await;
        assert_eq!(world.values(i % 3 + 1, &key).await, [format!("during {i}")]);
        assert_eq!(level(&world, i), Release::PREVIOUS.level);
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
    let mut world = World::new(3).running(Release::PREVIOUS).started().await.running(Release::THIS);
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
    let mut world = World::new(3).started().await.running(Release::PREVIOUS);
    world.start_candidate(4, false).await;
    world.settle().await;
    let join =
        JoinRequest { id: id(4), peer: Some(address(4).to_string()), zone: None, weight: None };
    let refused = world.change(1, ChangeRequest { join: vec![join], ..<_>::default() }).await;
    let Err(TopologyError::Wrong(why)) = refused else { panic!("{refused:?}") };
    assert!(why.contains("node-4 runs release 0.6.0"), "{why}");
    assert!(why.contains(Release::THIS.version), "{why}");
}

#[tokio::test(start_paused = true)]
async fn founders_of_two_releases_form_no_cluster() {
    let mut world = World::new(2).running(Release::PREVIOUS);
    world.launch(1).await;
    let mut world = world.running(Release::THIS);
    world.launch(2).await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert!(!world.serves(1) && !world.serves(2));
}
