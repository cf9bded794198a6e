//! Sessions and `max_staleness` on whole nodes (correctness, section 17). Planted bugs that have no test here are left
//! to the simulator.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::time::sleep;

use super::world::{Request, World, address, needs_rule, path, reading, values_of};
use crate::PlantedBug;
use crate::operation::{Freshness, GetAnswer, OperationError, Service, WriteKind};
use starling_protocol::causality::Intent;
use starling_types::{KeyPath, Level};

fn key() -> KeyPath {
    path("b", "k")
}

async fn started(world: World, properties: serde_json::Value) -> World {
    let world = world.started().await;
    world.settle().await;
    world
        .member(1)
        .node
        .patch_bucket(key().bucket, serde_json::from_value(properties).unwrap())
        .await
        .unwrap();
    world.settle().await;
    world
}

fn session(world: &World, token: &str) -> Freshness {
    let session =
        world.member(1).node.open_session(token, &key().bucket, Some(&key().key)).unwrap();
    Freshness { session: Some(Arc::new(session)), ..Freshness::default() }
}

/// Sends a write with a session token, and returns the new token.
async fn write(
    world: &World,
    mut request: Request<'_>,
    token: &str,
) -> Result<String, OperationError> {
    request.write.terms.freshness = session(world, token);
    Ok(request.send().await?.session.unwrap())
}

async fn read(world: &World, through: usize, token: &str) -> Result<GetAnswer, OperationError> {
    let mut get = reading(&key(), Level::One);
    get.terms.freshness = session(world, token);
    world.read(through, get).await
}

async fn read_within(
    world: &World,
    through: usize,
    bound_ms: u32,
) -> Result<GetAnswer, OperationError> {
    let mut get = reading(&key(), Level::One);
    get.terms.level = None;
    get.terms.freshness.max_staleness_ms = NonZeroU32::new(bound_ms);
    world.read(through, get).await
}

async fn isolate(world: &World, node: usize) {
    world.network.isolate(&address(node));
    sleep(Duration::from_secs(10)).await;
}

fn is_ahead<T>(outcome: &Result<T, OperationError>) -> bool {
    matches!(outcome, Err(OperationError::SessionAhead(_)))
}

#[tokio::test(start_paused = true)]
async fn a_session_that_is_ahead_writes_nothing_through_any_node_and_goes_on_later() {
    let world = started(World::new(5), json!({})).await;
    world.put(1, &key(), "old").level(Level::All).ok().await;
    let alone = (1..=5).find(|node| world.stored(*node, &key()).is_some()).unwrap();
    isolate(&world, alone).await;
    let token =
        write(&world, world.put(alone, &key(), "own").level(Level::One), "new").await.unwrap();
    for node in (1..=5).filter(|node| *node != alone) {
        assert!(is_ahead(&read(&world, node, &token).await));
        for level in [Level::Any, Level::Quorum] {
            assert!(is_ahead(
                &write(&world, world.put(node, &key(), "next").level(level), &token).await
            ));
        }
        assert_eq!(world.values(node, &key()).await, ["old"]);
    }
    world.network.heal_all();
    world.settle().await;
    for node in 1..=5 {
        assert_eq!(values_of(&read(&world, node, &token).await.unwrap()), ["own"]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_edit_builds_on_its_sessions_edits_and_a_repeat_has_a_token() {
    let world = started(World::new(3), json!({"documents": true})).await;
    let edit = |node, number| {
        let mut edit = world.put(node, &key(), r#"{"increment": {"/n": 1}}"#).level(Level::One);
        edit.write.kind = WriteKind::Edit;
        edit.write.intent = Some(Intent { key: number, request: 0 });
        edit
    };
    isolate(&world, 3).await;
    write(&world, edit(3, 1), "new").await.unwrap();
    let token = write(&world, edit(3, 1), "new").await.unwrap();
    assert!(is_ahead(&write(&world, edit(1, 2), &token).await));
    world.network.heal_all();
    world.settle().await;
    let token = write(&world, edit(1, 2), &token).await.unwrap();
    assert_eq!(values_of(&read(&world, 2, &token).await.unwrap()), [r#"{"n":2}"#]);
}

#[tokio::test(start_paused = true)]
async fn a_session_goes_on_after_its_key_was_purged() {
    for bug in [None, Some(PlantedBug::PurgedVersionsAwaited)] {
        let mut world =
            World::new(3).configure(|settings| settings.gc_grace = Duration::from_secs(5));
        world.bug = bug;
        let world = started(world, json!({})).await;
        let token = write(&world, world.put(1, &key(), "x"), "new").await.unwrap();
        world.delete(2, &key()).ok().await;
        world
            .within(600, "it is purged", |world| {
                (1..=3).all(|it| world.stored(it, &key()).is_none())
            })
            .await;
        assert_eq!(read(&world, 3, &token).await.is_ok(), bug.is_none());
        assert_eq!(write(&world, world.put(3, &key(), "y"), &token).await.is_ok(), bug.is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn sessions_and_proofs_go_on_at_once_after_a_drop() {
    let world = started(World::new(3), json!({})).await;
    let token = write(&world, world.put(1, &key(), "x"), "new").await.unwrap();
    read_within(&world, 1, 600_000).await.unwrap();
    world.member(1).node.drop_bucket(key().bucket).await.unwrap();
    world.settle().await;
    assert!(values_of(&read(&world, 2, &token).await.unwrap()).is_empty());
    let got = read_within(&world, 1, 600_000).await.unwrap();
    assert_eq!((values_of(&got).len(), got.freshness.staleness_ms), (0, Some(0)));
}

#[tokio::test(start_paused = true)]
async fn a_session_that_has_read_two_siblings_is_not_shown_one() {
    needs_rule(PlantedBug::NewestDotNamed, async |world| {
        isolate(&world, 3).await;
        world.put(1, &key(), "first").seen_nothing().ok().await;
        world.settle().await;
        world.put(3, &key(), "second").seen_nothing().level(Level::One).ok().await;
        // Copy the second sibling to node 1 by hand. Node 3 still lacks the first.
        let mut both = world.stored(1, &key()).unwrap();
        let _ = both.merge(&world.stored(3, &key()).unwrap());
        let store = &world.member(1).store;
        let space = starling_storage::Space::Records;
        store.damage(space, store.entries(space).remove(0).0, both.to_stored_bytes());
        let got = read(&world, 1, "new").await.unwrap();
        assert_eq!(values_of(&got), ["first", "second"]);
        is_ahead(&read(&world, 3, &got.freshness.session.unwrap()).await)
    })
    .await;
}

/// A value has expired on node 1, and node 3 has a slower clock. Returns whether node 3 hides the value from the
/// session.
async fn expired_value_stays_gone(world: World) -> bool {
    let mut put = world.put(1, &key(), "x");
    put.write.lifespan = "15300ms".parse().unwrap();
    put.ok().await;
    world.settle().await;
    isolate(&world, 3).await;
    [1, 2].into_iter().for_each(|node| world.clock(node).set_ahead(400));
    let got = read(&world, 1, "new").await.unwrap();
    assert!(values_of(&got).is_empty());
    assert_eq!(values_of(&read(&world, 3, "new").await.unwrap()), ["x"]);
    !read(&world, 3, &got.freshness.session.unwrap()).await.is_ok_and(|it| values_of(&it) == ["x"])
}

#[tokio::test(start_paused = true)]
async fn an_expired_value_stays_hidden_from_a_session_on_a_node_with_a_slow_clock() {
    needs_rule(PlantedBug::SessionTimeIgnored, expired_value_stays_gone).await;
    assert!(expired_value_stays_gone(started(World::new(3), json!({"exact": true})).await).await);
}

#[tokio::test(start_paused = true)]
async fn a_proof_is_as_old_as_the_beginning_of_its_read() {
    needs_rule(PlantedBug::ProofDatedAtItsEnd, async |world| {
        let ms = Duration::from_millis;
        world.put(1, &key(), "old").level(Level::All).ok().await;
        [1, 2]
            .into_iter()
            .for_each(|node| world.network.delay(&address(node), &address(3), ms(200)..=ms(200)));
        let writing = async {
            sleep(ms(100)).await;
            world.put(1, &key(), "new").seen_nothing().ok().await
        };
        let (proving, _) = tokio::join!(read_within(&world, 3, 50), writing);
        assert_eq!(values_of(&proving.unwrap()), ["old"]);
        values_of(&read_within(&world, 3, 50).await.unwrap()) == ["new", "old"]
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn one_replica_serves_within_the_bound_and_a_suspension_ages_the_proof() {
    for is_exact in [false, true] {
        let world = started(World::new(3), json!({"exact": is_exact})).await;
        world.put(1, &key(), "x").ok().await;
        world.settle().await;
        assert_eq!(read_within(&world, 3, 60_000).await.unwrap().freshness.staleness_ms, Some(0));
        isolate(&world, 3).await;
        let got = read_within(&world, 3, 60_000).await.unwrap();
        assert_eq!(values_of(&got), ["x"]);
        assert!((10_000..11_000).contains(&got.freshness.staleness_ms.unwrap()));
        assert!(read_within(&world, 3, 9_000).await.is_err());
        world.clock(3).suspend(Duration::from_secs(60));
        assert!(read_within(&world, 3, 60_000).await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_of_an_exact_bucket_holds_across_keys() {
    let world = started(World::new(3), json!({"exact": true})).await;
    isolate(&world, 3).await;
    world.put(1, &key(), "order").ok().await;
    let token = write(&world, world.put(1, &path("b", "other"), "entry"), "new").await.unwrap();
    assert!(values_of(&read(&world, 3, "new").await.unwrap()).is_empty());
    assert!(is_ahead(&read(&world, 3, &token).await));
    assert_eq!(values_of(&read(&world, 2, &token).await.unwrap()), ["order"]);
}

#[tokio::test(start_paused = true)]
async fn a_new_session_is_not_reported_as_ahead_if_an_expiry_needs_the_leader() {
    let world = started(World::new(3), json!({"exact": true})).await;
    let mut put = world.put(1, &key(), "x");
    put.write.lifespan = "12s".parse().unwrap();
    put.ok().await;
    world.settle().await;
    isolate(&world, 3).await;
    assert!(matches!(read(&world, 3, "new").await, Err(OperationError::Exact(_))));
}

#[tokio::test(start_paused = true)]
async fn a_session_that_is_ahead_leaves_the_proof_to_other_clients() {
    let world = started(World::new(3), json!({})).await;
    read_within(&world, 3, 60_000).await.unwrap();
    isolate(&world, 3).await;
    let token = write(&world, world.put(1, &key(), "x"), "new").await.unwrap();
    let mut get = reading(&key(), Level::One);
    get.terms.freshness =
        Freshness { max_staleness_ms: NonZeroU32::new(60_000), ..session(&world, &token) };
    assert!(world.read(3, get).await.is_err());
    assert!(read_within(&world, 3, 60_000).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_session_waits_for_its_write_in_a_hint_although_all_replicas_respond() {
    for bug in [None, Some(PlantedBug::AllReplicasEndSession)] {
        let mut world = World::new(4);
        world.bug = bug;
        let world = started(world, json!({})).await;
        world.put(1, &key(), "old").level(Level::All).ok().await;
        let outside = (1..=4).find(|node| world.stored(*node, &key()).is_none()).unwrap();
        isolate(&world, outside).await;
        let token = write(&world, world.put(outside, &key(), "own").level(Level::Any), "new")
            .await
            .unwrap();
        assert_eq!(is_ahead(&read(&world, outside % 4 + 1, &token).await), bug.is_none());
    }
}
