//! Buckets with an N of their own.

use std::time::Duration;

use bytes::Bytes;
use serde_json::json;

use super::topology::{assert_converged, assert_read_everywhere, write_all};
use super::world::{World, path};
use crate::layout::Place;
use crate::operation::{BucketChange, BucketPatch, Service, TopologyError};
use crate::replica::edit::{ChangeOptions, Look};
use crate::view::BucketView;
use starling_storage::Space;
use starling_storage::schema::record_key;
use starling_types::{Bucket, KeyPath};

#[tokio::test(start_paused = true)]
async fn a_bucket_gets_an_n_of_its_own_and_loses_it_again() {
    let mut world = World::new(5).started().await;
    world.settle().await;
    let keys: Vec<KeyPath> = (0..60).map(|i| path("wide", &format!("k{i}"))).collect();
    let others = keys_of("b", 60);
    write_all(&world, 1, &keys, "v").await;
    write_all(&world, 1, &others, "v").await;
    let bucket = Bucket::new("wide").expect("valid");
    let mut before = 3;
    for n in [5, 1, 3] {
        let change = BucketChange { n: Some(n), ..BucketChange::default() };
        let node = &world.member(2).node;
        let (view, moves) =
            node.change_bucket(bucket.clone(), Some(change)).await.expect("it fits");
        assert_eq!((view.n, moves), (n, true));
        // The ttl does not affect placement, so it may change during the transition.
        let patch = BucketPatch { ttl: Some("30m".parse().ok()), ..BucketPatch::default() };
        let patched = node.patch_bucket(bucket.clone(), patch).await;
        assert_eq!(patched.expect("it fits").0.n, n);
        let other = BucketChange { n: Some(2), ..BucketChange::default() };
        let present = BucketChange { n: Some(before), ..BucketChange::default() };
        // A change without n means the default n.
        let unnamed = (n != 3).then(BucketChange::default);
        for change in [other, present].into_iter().chain(unnamed) {
            let refused = node.change_bucket(bucket.clone(), Some(change)).await;
            assert!(matches!(refused, Err(TopologyError::Running(_))), "{refused:?}");
        }
        before = n;
        let value = format!("n{n}");
        write_all(&world, 3, &keys, &value).await;
        world.settled(60).await;
        world.settle().await;
        assert_read_everywhere(&world, &[1, 2, 3, 4, 5], &keys, &value).await;
        assert_converged(&world, &keys, n as usize);
        assert_converged(&world, &others, 3);
        let held: usize = (1..6).map(|i| world.count(i, Space::Records)).sum();
        assert_eq!(held, 60 * n as usize + 60 * 3);
        world.assert_trees_are_right().await;
    }
    world.crash(5);
}

#[tokio::test(start_paused = true)]
async fn a_patch_changes_only_what_it_names_and_null_returns_to_the_default() {
    let world = World::new(3).started().await;
    let node = &world.member(1).node;
    let bucket = Bucket::new("b").expect("valid");
    let patch = |json: &str| {
        let patch = serde_json::from_str(json).expect("a patch");
        node.patch_bucket(bucket.clone(), patch)
    };
    let view = |outcome: Result<(BucketView, bool), TopologyError>| {
        serde_json::to_value(outcome.expect("it fits").0).expect("JSON")
    };
    patch(r#"{"ttl": "30m", "r": 1, "group_by": "/"}"#).await.expect("it fits");
    let both = view(patch(r#"{"w": "all", "resolve": "lww"}"#).await);
    let expected = json!({
        "n": 3, "r": 1, "w": "all", "resolve": "lww", "sloppy": false, "changes": false, "ttl": "30m", "group_by": "/"
    });
    assert_eq!(both, expected);
    let reset = view(patch(r#"{"ttl": null, "r": null, "group_by": null}"#).await);
    assert_eq!(
        reset,
        json!({"n": 3, "r": "quorum", "w": "all", "resolve": "lww", "sloppy": false, "changes": false})
    );
    let epoch = world.state(1).epoch;
    assert_eq!(view(patch("{}").await), reset);
    assert_eq!(world.state(1).epoch, epoch, "nothing was decided");
    assert!(matches!(patch(r#"{"r": 4}"#).await, Err(TopologyError::Wrong(_))));
    // The bucket's existing `r` exceeds the new n.
    patch(r#"{"r": 3}"#).await.expect("it fits");
    assert!(matches!(patch(r#"{"n": 1}"#).await, Err(TopologyError::Wrong(_))));
}

#[tokio::test(start_paused = true)]
async fn patches_of_different_properties_at_the_same_time_all_count() {
    let world = World::new(3).started().await;
    let bucket = Bucket::new("b").expect("valid");
    let patch = |i: usize, json: &str| {
        let patch = serde_json::from_str(json).expect("a patch");
        world.member(i).node.patch_bucket(bucket.clone(), patch)
    };
    let all = tokio::join!(
        patch(1, r#"{"ttl": "30m"}"#),
        patch(2, r#"{"r": 1}"#),
        patch(3, r#"{"w": 3}"#),
        patch(1, r#"{"resolve": "lww"}"#)
    );
    for done in [all.0, all.1, all.2, all.3] {
        done.expect("it fits");
    }
    world.settle().await;
    for i in 1..=3 {
        let view = world.member(i).node.buckets.view(&bucket).expect("it serves");
        let view = serde_json::to_value(view).expect("JSON");
        let expected = json!({
            "n": 3, "r": 1, "w": 3, "resolve": "lww", "sloppy": false, "changes": false, "ttl": "30m"
        });
        assert_eq!(view, expected, "{i}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_bucket_with_a_no_op_change_does_not_move_with_another() {
    let world = World::new(4).started().await;
    world.settle().await;
    let node = &world.member(1).node;
    let change = |name, n| {
        let change = BucketChange { n, ..BucketChange::default() };
        node.change_bucket(Bucket::new(name).expect("valid"), Some(change))
    };
    let moves = |changed: Result<(_, bool), _>| changed.expect("it fits").1;
    assert!(!moves(change("other", Some(3)).await));
    assert!(moves(change("wide", Some(4)).await));
    assert!(!moves(change("other", Some(3)).await));
}

#[tokio::test(start_paused = true)]
async fn a_damaged_record_of_a_bucket_that_has_moved_leaves_nothing_behind() {
    let world = World::new(3).started().await;
    world.settle().await;
    let keys: Vec<KeyPath> = (0..20).map(|i| path("moving", &format!("key-{i}"))).collect();
    write_all(&world, 1, &keys, "v").await;
    let member = world.member(1);
    let place =
        |key: &KeyPath| Place::new(member.node.place_of(key).expect("it serves").0, key.clone());
    let places: Vec<Place> = keys.iter().map(place).collect();
    let change = BucketChange { n: Some(1), ..BucketChange::default() };
    let bucket = Bucket::new("moving").expect("valid");
    member.node.change_bucket(bucket, Some(change)).await.expect("it fits");
    // After the transition, no other node can send node 1 an intact copy.
    while world.state(1).transition.is_some() {
        tokio::time::sleep(Duration::from_micros(100)).await;
    }
    let held = member.store.entries(Space::Records);
    let is_held = |place: &&Place| held.iter().any(|(key, _)| key == place.key());
    let held: Vec<&Place> = places.iter().filter(is_held).collect();
    assert!(!held.is_empty(), "it has yet to drop them");
    for place in held {
        let damaged = Bytes::from_static(b"no record");
        member.store.damage(Space::Records, place.key().clone(), damaged);
        // Imitate a scrub that finds the damage before the record is dropped.
        let looked = member.node.replica.change(place, Look, &ChangeOptions::verifying()).await;
        looked.expect("the store works");
    }
    world.settled(60).await;
    world.settle().await;
    assert_eq!(member.node.replica.quarantine.count(), 0);
    assert_read_everywhere(&world, &[1, 2, 3], &keys, "v").await;
}

#[tokio::test(start_paused = true)]
async fn a_bucket_whose_n_exceeds_the_node_count_is_under_replicated() {
    let world = World::new(3).started().await;
    let short = || {
        world.member(1).node.cluster.topology.cluster_view().expect("it serves").under_replicated
    };
    assert_eq!(short(), 0);
    let change = BucketChange { n: Some(5), ..BucketChange::default() };
    let bucket = Bucket::new("wide").expect("valid");
    world.member(2).node.change_bucket(bucket, Some(change)).await.expect("it fits");
    world.settled(60).await;
    assert_eq!(short(), 16);
}

/// A node may still hold leftovers from one bucket's transition. It must not send them when the next bucket moves.
#[tokio::test(start_paused = true)]
async fn leftovers_in_another_table_are_not_received_with_the_next_bucket() {
    let world = World::new(5).started().await;
    world.settle().await;
    let widen = async |bucket: &str| {
        let change = BucketChange { n: Some(5), ..BucketChange::default() };
        let bucket = Bucket::new(bucket).expect("valid");
        world.member(2).node.change_bucket(bucket, Some(change)).await.expect("it fits");
    };
    let [first, second] = ["first", "second"].map(|bucket| keys_of(bucket, 1).remove(0));
    write_all(&world, 1, &[first.clone(), second.clone()], "v").await;
    let before = world.state(1).vnode_of(&first);
    widen("first").await;
    world.settled(60).await;
    let home = world.state(1).vnode_of(&first);
    assert_ne!(home, before);
    widen("second").await;
    let node = &world.member(2).node;
    let layout = node.layout.get().expect("it serves");
    assert!(layout.state.transition.is_some());
    let to = home.table;
    let from = layout.state.vnode_of(&second);
    assert!(node.transfer.source.goes_to(&layout, from, &second, to));
    assert!(node.transfer.source.goes_to(&layout, home, &first, to), "the current copy");
    assert!(!node.transfer.source.goes_to(&layout, before, &first, to), "the leftover");
}

#[tokio::test(start_paused = true)]
async fn leftovers_in_another_table_do_not_block_a_vnode_repair() {
    let world = World::new(3).started().await;
    world.settle().await;
    let [moved, at_home] = ["moved", "at-home"].map(|bucket| keys_of(bucket, 1).remove(0));
    write_all(&world, 1, &[moved.clone(), at_home.clone()], "v").await;
    world.settle().await;
    let vnode = world.state(1).vnode_of(&at_home);
    assert_ne!(world.state(1).vnode_of(&moved), vnode);
    let left = world.stored(2, &moved).expect("just written").to_stored_bytes();
    world.member(2).store.damage(Space::Records, record_key(vnode, &moved), left);
    let replica = &world.member(1).node.replica;
    replica.mark_incomplete(vnode).await.expect("kept");
    world.within(30, "the vnode is repaired", |_| !replica.vnodes.is_incomplete(vnode)).await;
}

#[tokio::test(start_paused = true)]
async fn a_damaged_leftover_does_not_stay_in_quarantine() {
    let world = World::new(3).started().await;
    world.settle().await;
    let [moved, at_home] = ["moved", "at-home"].map(|bucket| keys_of(bucket, 1).remove(0));
    let vnode = world.state(1).vnode_of(&at_home);
    assert_ne!(world.state(1).vnode_of(&moved), vnode);
    world.member(1).store.damage(Space::Records, record_key(vnode, &moved), "damaged".into());
    let replica = &world.member(1).node.replica;
    let place = Place::new(vnode, moved);
    drop(replica.change(&place, Look, &ChangeOptions::verifying()).await);
    assert!(replica.quarantine.has(&place));
    world.within(30, "the quarantine is empty", |_| replica.quarantine.count() == 0).await;
    assert!(world.member(1).store.entries(Space::Quarantine).is_empty());
}

fn keys_of(bucket: &str, count: usize) -> Vec<KeyPath> {
    (0..count).map(|i| path(bucket, &format!("key-{i}"))).collect()
}
