//! Transitions in a cluster that does not stand still: new epochs, lost nodes, and nodes that arrive together.

use std::time::Duration;

use serde_json::{Value as Json, json};
use tokio::time::{advance, sleep};

use super::topology::{assert_converged, assert_read_everywhere, join, write_all};
use super::world::{World, address, id, keys, path};
use crate::operation::{BucketPatch, ChangeRequest, Service, TopologyError};
use starling_protocol::cluster::Role;
use starling_protocol::cluster::groups::closed;
use starling_storage::Space;
use starling_types::{Bucket, KeyPath};

/// Founders with data, and one more node whose join has begun. Each of its calls takes 100 ms.
async fn joining(size: usize, keys: &[KeyPath]) -> World {
    let mut world = World::new(size).started().await;
    world.settle().await;
    write_all(&world, 1, keys, "v").await;
    world.start_candidate(size + 1, false).await;
    world.settle().await;
    let slow = Duration::from_millis(100);
    (1..=size).for_each(|i| world.network.delay(&address(size + 1), &address(i), slow..=slow));
    world.change(1, join(size + 1)).await.unwrap();
    world
}

fn dead(nodes: &[usize]) -> ChangeRequest {
    ChangeRequest { dead: nodes.iter().map(|i| id(*i)).collect(), ..ChangeRequest::default() }
}

#[tokio::test(start_paused = true)]
async fn a_join_ends_while_each_of_its_calls_meets_a_new_epoch() {
    let keys = keys(200);
    let world = joining(3, &keys).await;
    let mut created = 0;
    while world.state(1).transition.is_some() || !world.state(1).former.is_empty() {
        let declared = BucketPatch { declared: Some(Some(true)), ..BucketPatch::default() };
        let bucket = path(&format!("new-{created}"), "k").bucket;
        world.member(2).node.patch_bucket(bucket, declared).await.unwrap();
        sleep(Duration::from_millis(150)).await;
        created += 1;
        assert!(created < 600, "the join has not ended");
    }
    world.settled(60).await;
    assert_converged(&world, &keys, 3);
}

#[tokio::test(start_paused = true)]
async fn buckets_of_each_kind_are_set_up_in_each_phase_of_a_join() {
    let keys = keys(200);
    let world = joining(3, &keys).await;
    let kinds = [json!({"exact": true}), json!({"documents": true}), json!({"group_by": "/"})];
    let set_up = async |bucket: &Bucket, kind: &Json| {
        let patch = serde_json::from_value(kind.clone()).unwrap();
        world.member(2).node.patch_bucket(bucket.clone(), patch).await
    };
    let used = set_up(&keys[0].bucket, &kinds[0]).await;
    assert!(matches!(used, Err(TopologyError::NotEmpty(_))), "{used:?}");
    let mut written = Vec::new();
    let mut phases = Vec::new();
    while let Some(transition) = world.state(1).transition {
        let key = path(&format!("new-{}", written.len()), "a/1");
        set_up(&key.bucket, &kinds[written.len() % 3]).await.unwrap();
        world.put(1, &key, r#"{"a":1}"#).ok().await;
        written.push(key);
        phases.push(transition.phase);
        assert!(written.len() < 300, "the join has not ended");
    }
    phases.dedup();
    assert!(phases.len() == 2 && written.len() >= 3, "{phases:?}");
    world.settled(120).await;
    world.settle().await;
    let mut world = world;
    world.crash(1);
    world.settle().await;
    assert_read_everywhere(&world, &[2, 4], &written, r#"{"a":1}"#).await;
    assert_read_everywhere(&world, &[2, 4], &keys, "v").await;
}

#[tokio::test(start_paused = true)]
async fn a_join_ends_while_exact_buckets_are_created() {
    let world = joining(3, &keys(20)).await;
    let mut created = 0;
    while world.state(1).transition.is_some() {
        let exact = BucketPatch { exact: Some(Some(true)), ..BucketPatch::default() };
        let bucket = path(&format!("new-{created}"), "k").bucket;
        world.member(2).node.patch_bucket(bucket, exact).await.unwrap();
        created += 1;
        assert!(created < 60, "the join has not ended");
    }
}

#[tokio::test(start_paused = true)]
async fn the_plan_of_a_leave_that_goes_on_without_a_dead_node_has_finite_figures() {
    let mut world = World::new(5).started().await;
    world.settle().await;
    write_all(&world, 1, &keys(50), "v").await;
    let leave = ChangeRequest { leave: [id(5)].into(), ..ChangeRequest::default() };
    world.change(1, leave).await.unwrap();
    world.crash(2);
    let plan = world.change(1, dead(&[2])).await.unwrap();
    assert!(plan.balance.before.is_finite() && plan.balance.after.is_finite(), "{plan:?}");
}

#[tokio::test(start_paused = true)]
async fn a_join_copies_a_bucket_that_was_closed_meanwhile() {
    let keys = keys(200);
    let world = joining(3, &keys).await;
    let register = &world.member(2).node.cluster.register;
    register.propose(|state| closed(state, &keys[0].bucket)).await.unwrap();
    let has_ended = |world: &World| world.state(1).transition.is_none();
    world.within(120, "the join ends", has_ended).await;
    let is_held = |key: &&KeyPath| world.member(1).node.place_of(key).unwrap().1.contains(&id(4));
    assert!(keys.iter().filter(is_held).all(|key| world.stored(4, key).is_some()));
}

#[tokio::test(start_paused = true)]
async fn a_join_goes_on_without_a_dead_source_and_keeps_its_copy() {
    let keys = keys(200);
    let mut world = joining(4, &keys).await;
    world.within(60, "it has copied", |world| world.count(5, Space::Records) > 0).await;
    let transition = world.state(1).transition_id();
    let copied = world.count(5, Space::Records);
    assert!(matches!(world.change(1, dead(&[2])).await, Err(TopologyError::Alive(_))));
    world.crash(2);
    let plan = world.change(1, dead(&[2])).await.unwrap();
    assert!(plan.balance.after.is_finite(), "JSON has no other numbers");
    assert_eq!(world.state(1).transition_id(), transition);
    let has_ended = |world: &World| {
        assert!(world.count(5, Space::Records) >= copied);
        world.state(1).transition.is_none()
    };
    world.within(120, "the join ends", has_ended).await;
    world.settled(60).await;
    assert_eq!(world.state(1).node(&id(2)).map(|node| node.role), Some(Role::Lost));
    assert_read_everywhere(&world, &[1, 5], &keys, "v").await;
    world.change(1, dead(&[2])).await.expect("it needs no consent");
    world.settled(120).await;
    assert!(world.state(1).node(&id(2)).is_none());
    assert_converged(&world, &keys, 3);
}

#[tokio::test(start_paused = true)]
async fn a_transition_does_not_go_on_without_a_quorum() {
    let mut world = joining(5, &keys(20)).await;
    world.crash(2);
    world.crash(3);
    assert!(world.change(1, dead(&[2, 3])).await.is_err());
    assert!(world.state(1).transition.is_some_and(|transition| transition.dead.is_empty()));
}

#[tokio::test(start_paused = true)]
async fn nodes_that_arrive_together_join_in_one_transition() {
    let keys = keys(50);
    let mut world = World::new(3).started().await;
    world.settle().await;
    write_all(&world, 1, &keys, "v").await;
    for i in 4..=9 {
        world.start_candidate(i, true).await;
        sleep(Duration::from_secs(1)).await;
    }
    world.within(120, "all have joined", |world| world.state(1).nodes.len() == 9).await;
    world.settled(60).await;
    assert_eq!(world.state(1).layout_version.get(), 2);
    assert_converged(&world, &keys, 3);
}

#[tokio::test(start_paused = true)]
async fn a_slow_node_is_not_declared_down_and_a_dead_one_is() {
    let mut world = World::new(5).started().await;
    world.settle().await;
    let slow = Duration::from_millis(1_000);
    for i in 1..=4 {
        world.network.delay(&address(5), &address(i), slow..=slow);
        world.network.delay(&address(i), &address(5), slow..=slow);
    }
    for _ in 0..600 {
        sleep(Duration::from_millis(100)).await;
        assert!((1..=5).all(|i| world.member(i).node.peers_taken_for_down().is_empty()));
    }
    world.crash(5);
    let is_seen =
        |world: &World| (1..=4).all(|i| world.member(i).node.peers_taken_for_down() == [id(5)]);
    world.within(10, "all see it", is_seen).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_whose_own_timers_are_late_wait_longer_for_a_silent_one() {
    let world = World::new(5).started().await;
    world.settle().await;
    let seen_down = |world: &World| {
        (1..=4).filter(|i| !world.member(*i).node.peers_taken_for_down().is_empty()).count()
    };
    world.network.isolate(&address(5));
    sleep(Duration::from_secs(2)).await;
    for _ in 0..30 {
        advance(Duration::from_millis(200)).await;
        sleep(Duration::from_millis(1)).await;
        assert_eq!(seen_down(&world), 0);
    }
    world.within(15, "all see it", |world| seen_down(world) == 4).await;
}

#[tokio::test(start_paused = true)]
async fn a_joiner_that_was_declared_dead_returns_only_with_a_new_directory() {
    let keys = keys(50);
    let mut world = World::new(3).started().await;
    world.settle().await;
    write_all(&world, 1, &keys, "v").await;
    world.start_candidate(4, false).await;
    world.settle().await;
    // The disk as it was before the node stored a state.
    let empty = world.member(4).store.crash();
    world.change(1, join(4)).await.unwrap();
    world.crash(4);
    world.change(1, dead(&[4])).await.unwrap();
    world.settled(120).await;
    world.put_disk(4, empty);
    world.start_candidate(4, true).await;
    world.within(60, "it is refused", |world| world.why_not(4).contains("--rebuild")).await;
    world.settle().await;
    let verdict = world.member(1).node.overview().await.unwrap().verdict.unwrap();
    assert!(verdict.sentence.contains("Start node-4 once with --rebuild"), "{verdict:?}");
    world.crash(4);
    world.wipe(4);
    world.start_candidate(4, true).await;
    world.within(120, "it serves", |world| world.serves(4)).await;
    world.settled(120).await;
    assert_converged(&world, &keys, 3);
}

#[tokio::test(start_paused = true)]
async fn an_emptied_founder_becomes_a_candidate_although_the_first_founder_is_one_too() {
    let mut world = World::new(6).started().await;
    world.settle().await;
    world.start_candidate(7, true).await;
    world.within(60, "it serves", |world| world.serves(7)).await;
    world.settled(120).await;
    for i in [1, 3] {
        world.crash(i);
        world.wipe(i);
    }
    for i in [1, 3] {
        world.launch(i).await;
        world
            .within(15, "it waits", |world| world.why_not(i).contains("waiting to be applied"))
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn first_voters_that_have_moved_hear_of_a_candidate() {
    let mut world = World::new(11).started().await;
    world.settle().await;
    for i in 1..=5 {
        world.stop(i).await;
        world.places.insert(i, 20 + i);
        world.start(&[i]).await;
        world.settle().await;
    }
    world.start_candidate(12, false).await;
    sleep(Duration::from_secs(15)).await;
    world.change(1, join(12)).await.unwrap();
    world.within(120, "it serves", |world| world.serves(12)).await;
}
