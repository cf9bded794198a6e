//! Buckets that are set up while a node is down (correctness, section 10, rules 7 and 8).

use std::time::Duration;

use serde_json::{Value as Json, json};
use tokio::time::sleep;

use super::repair::without_hints;
use super::topology::{join, write_all};
use super::world::{World, address, id, path};
use crate::operation::{ChangeRequest, ClusterPatch, Service, TopologyError};
use starling_protocol::cluster::groups::closed;
use starling_storage::Space;
use starling_types::Level;

async fn set_up(
    world: &World,
    name: &str,
    patch: Json,
    accepts_loss: bool,
) -> Result<(), TopologyError> {
    let node = &world.member(1).node;
    let bucket = path(name, "k").bucket;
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

/// The keys in a node's only file, which must be complete. Each has the value `v`.
fn set_aside(world: &World, i: usize) -> Vec<String> {
    let [file] = Vec::from_iter(world.member(i).store.files().into_values()).try_into().unwrap();
    let lines = serde_json::Deserializer::from_slice(&file).into_iter::<Json>();
    let mut lines: Vec<Json> = lines.map(Result::unwrap).collect();
    assert_eq!(lines.pop(), Some(json!({"next": null})));
    assert!(lines.iter().all(|line| line["value"] == "dg=="), "{lines:?}");
    lines.iter().map(|line| line["key"].as_str().unwrap().to_owned()).collect()
}

/// Three nodes. Only node 3 has a key of bucket `b`, and it is down.
async fn with_a_hidden_key() -> World {
    let mut world = without_hints().await;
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
    assert_eq!(set_aside(&world, 3), ["k"]);
    assert!(world.member(1).store.files().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_quorum_write_that_only_the_absent_node_still_has_is_set_aside() {
    let mut world = World::new(3).started().await;
    let key = path("b", "k");
    world.settle().await;
    world.crash(2);
    let copy = world.member(1).store.crash();
    world.stop(1).await;
    world.start(&[1]).await;
    world.settle().await;
    world.put(3, &key, "v").ok().await;
    world.crash(3);
    world.crash(1);
    world.put_disk(1, copy);
    world.start(&[1, 2]).await;
    world.settle().await;
    set_up(&world, "b", json!({"documents": true}), true).await.unwrap();
    world.launch(3).await;
    world.within(60, "it raises an alarm", |world| !world.member(3).store.files().is_empty()).await;
    assert_eq!(set_aside(&world, 3), ["k"]);
}

#[tokio::test(start_paused = true)]
async fn a_hint_that_is_the_only_copy_is_set_aside() {
    let mut world = World::new(5).started().await;
    world.settle().await;
    let key = path("b", "k");
    let replicas = world.member(1).node.place_of(&key).unwrap().1;
    let other = (1..=5).find(|i| !replicas.contains(&id(*i))).unwrap();
    let asked = (1..=5).find(|i| *i != other).unwrap();
    world.network.isolate(&address(other));
    let is_alone = |world: &World| world.member(other).node.peers_taken_for_down().len() == 4;
    world.within(60, "it sees all others as down", is_alone).await;
    world.put(other, &key, "v").level(Level::Any).ok().await;
    world.crash(other);
    world.network.heal_all();
    world.settle().await;
    let patch = serde_json::from_value(json!({"exact": true})).unwrap();
    world.member(asked).node.set_up_bucket(key.bucket.clone(), patch, false).await.unwrap();
    world.start(&[other]).await;
    assert_eq!(set_aside(&world, other), ["k"]);
    assert_eq!(world.count(other, Space::Hints), 0);
}

#[tokio::test(start_paused = true)]
async fn a_dead_node_counts_as_absent_until_its_transition_ends() {
    let mut world = with_a_hidden_key().await;
    write_all(&world, 1, &[path("other", "k")], "v").await;
    replace_slowly(&mut world).await;
    let refused = set_up(&world, "b", json!({"group_by": "/"}), false).await;
    assert!(
        matches!(&refused, Err(TopologyError::Running(why)) if why.contains("--accept-loss")),
        "{refused:?}"
    );
    set_up(&world, "b", json!({"group_by": "/"}), true).await.unwrap();
    world.member(1).node.abort().await.unwrap();
    world.start(&[3]).await;
    assert_eq!(set_aside(&world, 3), ["k"]);
}

#[tokio::test(start_paused = true)]
async fn with_declared_only_a_new_bucket_leaves_the_replacement_of_a_dead_node_alone() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    write_all(&world, 1, &[path("other", "k")], "v").await;
    declared_only(&world).await;
    world.crash(3);
    replace_slowly(&mut world).await;
    set_up(&world, "b", json!({"group_by": "/"}), false).await.unwrap();
    let state = world.state(1);
    assert!(state.transition.is_some() && state.features.drops().finished() == 0);
}

#[tokio::test(start_paused = true)]
async fn siblings_are_set_aside_although_the_bucket_has_got_lww_meanwhile() {
    for hears_while_serving in [true, false] {
        let mut world = without_hints().await;
        world.settle().await;
        world.network.isolate(&address(3));
        for value in ["a", "b"] {
            world.put(3, &path("b", "k"), value).level(Level::One).seen_nothing().ok().await;
        }
        world.settle().await;
        if !hears_while_serving {
            set_up(&world, "b", json!({"resolve": "lww"}), false).await.unwrap();
        }
        set_up(&world, "b", json!({"group_by": "/", "resolve": "lww"}), true).await.unwrap();
        if hears_while_serving {
            // It stores the new state, and then has to start again.
            world.network.heal_all();
            world.settle().await;
        }
        world.crash(3);
        world.network.heal_all();
        world.start(&[3]).await;
        let file = world.member(3).store.files().into_values().next().unwrap();
        let line = serde_json::Deserializer::from_slice(&file).into_iter::<Json>().next();
        assert_eq!(line.unwrap().unwrap()["versions"].as_array().map(Vec::len), Some(2));
    }
}

#[tokio::test(start_paused = true)]
async fn an_older_copy_sets_keys_aside_after_all_nodes_were_asked_again_and_each_start_reports_them()
 {
    let mut world = with_a_hidden_key().await;
    let disk = world.take_disk(3);
    let copy = disk.crash();
    world.put_disk(3, disk);
    set_up(&world, "b", json!({"group_by": "/"}), true).await.unwrap();
    world.start(&[3]).await;
    world.settle().await;
    set_up(&world, "c", json!({"group_by": "/"}), false).await.unwrap();
    world.crash(3);
    world.put_disk(3, copy);
    for _ in 0..2 {
        world.start(&[3]).await;
        assert_eq!(set_aside(&world, 3), ["k"]);
        assert_eq!(world.member(3).node.runtime.metrics.alarms("keys-set-aside"), 1);
        world.stop(3).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_value_that_lww_hides_is_not_set_aside() {
    let mut world = without_hints().await;
    set_up(&world, "b", json!({"resolve": "lww"}), false).await.unwrap();
    world.settle().await;
    world.network.isolate(&address(3));
    for (key, value) in [("k", "old"), ("k", "v"), ("gone", "old")] {
        world.put(3, &path("b", key), value).level(Level::One).seen_nothing().ok().await;
    }
    world.delete(3, &path("b", "gone")).level(Level::One).seen_nothing().ok().await;
    world.crash(3);
    world.network.heal_all();
    world.settle().await;
    set_up(&world, "b", json!({"group_by": "/"}), true).await.unwrap();
    world.start(&[3]).await;
    assert_eq!(set_aside(&world, 3), ["k"]);
}

#[tokio::test(start_paused = true)]
async fn the_keys_of_a_dropped_bucket_are_not_set_aside() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    world.put(1, &path("b", "k"), "v").level(Level::All).ok().await;
    let copy = world.member(3).store.crash();
    world.member(1).node.drop_bucket(path("b", "k").bucket).await.unwrap();
    world.settle().await;
    world.crash(3);
    world.settle().await;
    set_up(&world, "b", json!({"documents": true}), true).await.unwrap();
    world.put_disk(3, copy);
    world.start(&[3]).await;
    assert_eq!(world.count(3, Space::Records), 0);
    assert!(world.member(3).store.files().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_returned_replica_is_shown_as_behind_until_the_others_can_do_without_one_of_theirs() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    world.crash(3);
    world.settle().await;
    set_up(&world, "b", json!({"exact": true}), true).await.unwrap();
    world.put(1, &path("b", "k"), "v").ok().await;
    let view = world.member(1).node.overview().await.unwrap();
    assert!(!view.nodes[0].may_stop && !view.nodes[1].may_stop);
    // A slow link stretches the change of the voters.
    let slow = Duration::from_millis(30);
    world.network.delay(&address(1), &address(2), slow..=slow);
    world.network.delay(&address(2), &address(1), slow..=slow);
    world.start(&[3]).await;
    for round in 0.. {
        let view = world.member(3).node.overview().await.unwrap();
        if view.nodes.iter().all(|it| it.status.as_ref().is_some_and(|it| it.behind_in.is_empty()))
        {
            break;
        }
        assert!(round < 3_000, "{view:?}");
        sleep(Duration::from_millis(10)).await;
    }
    world.crash(1);
    world.settle().await;
    assert_eq!(world.values(3, &path("b", "k")).await, ["v"]);
}

#[tokio::test(start_paused = true)]
async fn the_loss_of_one_of_two_founders_needs_no_consent() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    world.crash(3);
    world.settle().await;
    set_up(&world, "b", json!({"exact": true}), true).await.unwrap();
    world.put(1, &path("b", "k"), "v").ok().await;
    world.crash(2);
    world.start(&[3]).await;
    world.settle().await;
    let verdict = world.member(1).node.overview().await.unwrap().verdict.unwrap();
    assert_eq!(verdict.code, "exact-bucket-down");
    let text = format!("{verdict:?}");
    assert!(text.contains("--dead node-2 --yes") && !text.contains("--accept-loss"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn consent_does_not_cover_a_bucket_with_keys() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    world.put(1, &path("b", "k"), "v").ok().await;
    world.crash(3);
    world.settle().await;
    assert!(set_up(&world, "b", json!({"documents": true}), true).await.is_err());
    set_up(&world, "c", json!({"documents": true}), true).await.unwrap();
    assert!(set_up(&world, "c", json!({"group_by": "/"}), true).await.is_err());
    assert_eq!(world.values(2, &path("b", "k")).await, ["v"]);
}

#[tokio::test(start_paused = true)]
async fn consent_does_not_cover_a_quorum_write_that_a_restored_replica_has_forgotten() {
    let world = World::new(5).configure(|settings| settings.hints.max_bytes = 0);
    let mut world = world.started().await;
    let key = path("b", "k");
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
    let world = World::new(3).started().await;
    let key = path("b", "k");
    world.settle().await;
    let register = &world.member(2).node.cluster.register;
    register.propose(|state| closed(state, &key.bucket)).await.unwrap();
    for number in 0..8 {
        set_up(&world, &format!("new-{number}"), json!({"declared": true}), false).await.unwrap();
        sleep(Duration::from_secs(5)).await;
    }
    world.put(1, &key, "v").ok().await;
}

/// Begins a slow transition in which node 4 takes the place of the dead node 3.
async fn replace_slowly(world: &mut World) {
    world.start_candidate(4, false).await;
    world.settle().await;
    let slow = Duration::from_millis(100);
    (1..=2).for_each(|i| world.network.delay(&address(4), &address(i), slow..=slow));
    world.change(1, ChangeRequest { dead: [id(3)].into(), ..join(4) }).await.unwrap();
}
