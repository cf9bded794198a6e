//! Buckets that are set up while a node is down (correctness, section 10, rules 7 and 8).

use std::time::Duration;

use serde_json::{Value as Json, json};
use tokio::time::sleep;

use super::world::{World, address, id, path};
use crate::operation::{ClusterPatch, Service, TopologyError};
use starling_protocol::cluster::groups::closed;
use starling_storage::Space;
use starling_types::{Level, Release};

async fn set_up(
    world: &World,
    name: &str,
    patch: Json,
    accepts_loss: bool,
) -> Result<(), TopologyError> {
    let (node, bucket) = (&world.member(1).node, path(name, "k").bucket);
    let patch = serde_json::from_value(patch).unwrap();
    match accepts_loss {
        true => node.set_up_bucket(bucket, patch, false).await.map(drop),
        false => node.patch_bucket(bucket, patch).await.map(drop),
    }
}

fn kinds() -> [(&'static str, Json); 3] {
    [
        ("e", json!({"exact": true})),
        ("d", json!({"documents": true})),
        ("g", json!({"group_by": "/"})),
    ]
}

async fn declared_only(world: &World) {
    world.member(1).node.patch_cluster(ClusterPatch { declared_only: Some(true) }).await.unwrap();
}

/// Three nodes. Only node 3 has a key of bucket `b`, and it is down.
async fn with_a_hidden_key() -> World {
    let lazy = |settings: &mut starling_config::Settings| settings.hints.max_bytes = 0;
    let mut world = World::new(3).configure(lazy).started().await;
    world.settle().await;
    world.network.isolate(&address(3));
    world.put(3, &path("b", "k"), "v").level(Level::One).ok().await;
    sleep(Duration::from_secs(1)).await;
    world.crash(3);
    world.network.heal_all();
    world.settle().await;
    world
}

#[tokio::test(start_paused = true)]
async fn a_cluster_with_declared_only_sets_up_new_names_without_consent() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    declared_only(&world).await;
    world.crash(3);
    world.settle().await;
    for (name, patch) in kinds() {
        set_up(&world, name, patch, false).await.unwrap();
    }
    world.put(2, &path("g", "a/1"), "v").ok().await;
    world.start(&[3]).await;
    world.within(120, "node 3 gets the key", |world| world.is_everywhere(&path("g", "a/1"))).await;
    assert_eq!(world.state(3), world.state(1));
}

#[tokio::test(start_paused = true)]
async fn a_name_that_took_writes_needs_consent_also_with_declared_only() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    world.put(1, &path("before", "k"), "v").ok().await;
    declared_only(&world).await;
    set_up(&world, "reset", json!({"declared": true}), false).await.unwrap();
    world.member(1).node.change_bucket(path("reset", "k").bucket, None).await.unwrap();
    world.crash(3);
    world.settle().await;
    for name in ["before", "reset"] {
        assert!(!world.state(1).is_unused(&path(name, "k").bucket), "{name}");
        assert!(set_up(&world, name, json!({"documents": true}), false).await.is_err(), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn without_consent_the_key_of_an_absent_node_survives() {
    // `declared_only` comes too late to help: the absent node has not listed its names.
    let mut world = with_a_hidden_key().await;
    drop(world.member(1).node.patch_cluster(ClusterPatch { declared_only: Some(true) }).await);
    let refused = set_up(&world, "b", json!({"group_by": "/"}), false).await.unwrap_err();
    let refused = refused.to_string();
    assert!(refused.contains("--accept-loss") && refused.contains("up together"), "{refused}");
    world.start(&[3]).await;
    world.within(120, "the key spreads", |world| world.is_everywhere(&path("b", "k"))).await;
}

#[tokio::test(start_paused = true)]
async fn with_consent_the_absent_node_removes_its_keys_before_it_serves() {
    let mut world = with_a_hidden_key().await;
    set_up(&world, "b", json!({"group_by": "/"}), true).await.unwrap();
    let new = path("b", "a/1");
    world.put(1, &new, "new").ok().await;
    world.start(&[3]).await;
    world.within(120, "node 3 gets the new key", |world| world.is_everywhere(&new)).await;
    assert_eq!([1, 2, 3].map(|i| world.count(i, Space::Records)), [1, 1, 1]);
    world.assert_trees_are_right().await;
}

#[tokio::test(start_paused = true)]
async fn consent_does_not_cover_a_bucket_with_keys_or_an_older_cluster() {
    for release in [Release::THIS, Release::FOURTH] {
        let mut world = World::new(3).running(release).started().await;
        world.settle().await;
        world.put(1, &path("b", "k"), "v").ok().await;
        world.crash(3);
        world.settle().await;
        assert!(set_up(&world, "b", json!({"documents": true}), true).await.is_err());
        let empty = set_up(&world, "c", json!({"documents": true}), true).await;
        assert_eq!(empty.is_ok(), release == Release::THIS, "{empty:?}");
        assert_eq!(world.values(2, &path("b", "k")).await, ["v"]);
    }
}

#[tokio::test(start_paused = true)]
async fn consent_does_not_cover_a_quorum_write_that_a_restored_replica_has_forgotten() {
    let lazy = |settings: &mut starling_config::Settings| settings.hints.max_bytes = 0;
    let (mut world, key) = (World::new(5).configure(lazy).started().await, path("b", "k"));
    world.settle().await;
    let replicas = world.member(1).node.place_of(&key).unwrap().1;
    let mut replicas = (1..=5).filter(|i| replicas.contains(&id(*i)));
    let [restored, late, absent] = [(); 3].map(|()| replicas.next().unwrap());
    let copy = world.member(restored).store.crash();
    world.stop(restored).await;
    world.start(&[restored]).await;
    world.crash(late);
    world.settle().await;
    world.put(absent, &key, "v").ok().await;
    world.crash(absent);
    world.crash(restored);
    world.put_disk(restored, copy);
    world.start(&[late, restored]).await;
    world.settle().await;
    let refused = set_up(&world, "b", json!({"documents": true}), true).await.unwrap_err();
    assert!(refused.to_string().contains("still lack data"), "{refused}");
    world.start(&[absent]).await;
    world.within(120, "the key spreads", |world| world.stored(late, &key).is_some()).await;
}

#[tokio::test(start_paused = true)]
async fn a_bucket_that_was_left_closed_opens_while_other_buckets_are_created() {
    let (world, key) = (World::new(3).started().await, path("b", "k"));
    world.settle().await;
    let register = &world.member(2).node.cluster.register;
    register.propose(|state| closed(state, &key.bucket)).await.unwrap();
    for number in 0..8 {
        set_up(&world, &format!("new-{number}"), json!({"declared": true}), false).await.unwrap();
        sleep(Duration::from_secs(5)).await;
    }
    world.put(1, &key, "v").ok().await;
}
