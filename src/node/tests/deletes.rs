//! Deletes that stay deleted, and leave nothing behind (correctness, section 6).

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::topology::join;
use super::world::{World, address, id, keys, path, values_of};
use crate::layout::Place;
use starling_peer::messages::{Answer, Carried, PurgeAnswer, PurgeOrder, Refusal, Request};
use starling_protocol::causality::Liveness;
use starling_storage::Space;
use starling_storage::schema::record_key;
use starling_types::{KeyPath, Level, PurgeNumber, VnodeId};

const GRACE: Duration = Duration::from_secs(120);

async fn three() -> World {
    World::new(3).configure(|settings| settings.gc_grace = GRACE).started().await
}

fn is_empty(world: &World) -> bool {
    (1..=3).all(|i| {
        [Space::Records, Space::Deletes, Space::Trees, Space::Hints]
            .iter()
            .all(|space| world.count(i, *space) == 0)
    })
}

#[tokio::test(start_paused = true)]
async fn deleted_keys_are_gone_for_good_once_all_replicas_agree_and_not_before() {
    let mut world = three().await;
    world.settle().await;
    let keys = keys(100);
    for key in &keys {
        world.put(1, key, "v").ok().await;
    }
    world.settle().await;
    world.crash(3);
    for key in &keys {
        world.delete(2, key).ok().await;
    }
    tokio::time::sleep(GRACE * 10).await;
    assert_eq!(world.count(1, Space::Deletes), keys.len(), "one is down: nothing is purged");
    assert!(
        keys.iter()
            .all(|key| world.stored(1, key).is_some_and(|r| !r.is_husk() && !r.has_live_value()))
    );
    world.start(&[3]).await;
    world.within(30, "it knows", |world| keys.iter().all(|key| world.is_everywhere(key))).await;
    assert_eq!(world.count(3, Space::Deletes), keys.len());
    world.within(20 * GRACE.as_secs(), "all is gone", is_empty).await;
    for key in &keys {
        assert!(values_of(&world.get_at(3, key, Level::All).await.expect("up")).is_empty());
    }
    tokio::time::sleep(GRACE * 10).await;
    assert!(is_empty(&world), "and nothing comes back");
    assert_eq!(world.metric(1, "starling_tombstones"), 0.0);
    assert!((1..=3).map(|i| world.metric(i, "starling_purged_keys_total")).sum::<f64>() >= 100.0);
}

#[tokio::test(start_paused = true)]
async fn a_tombstone_with_a_live_sibling_is_not_purged() {
    let world = three().await;
    world.settle().await;
    let key = path("b", "k");
    let first = world.put(1, &key, "first").seen_nothing().ok().await;
    world.put(1, &key, "second").seen_nothing().ok().await;
    world.delete(1, &key).context(&first.context).ok().await;
    tokio::time::sleep(GRACE * 10).await;
    assert_eq!(world.values(2, &key).await, ["-", "second"]);
}

#[tokio::test(start_paused = true)]
async fn a_key_written_after_its_purge_gets_unused_dots() {
    let world = three().await;
    world.settle().await;
    let key = path("b", "k");
    let old = world.put(1, &key, "old").ok().await;
    let deleted = world.delete(1, &key).ok().await;
    world.within(20 * GRACE.as_secs(), "it is gone", is_empty).await;
    let new = world.put(1, &key, "new").ok().await;
    assert!(new.version != old.version && new.version != deleted.version);
    assert_eq!(world.values(2, &key).await, ["new"]);
    // A client with the old context neither overwrites the new value nor sees the old one again.
    let late = world.put(3, &key, "late").context(&old.context).ok().await;
    assert_eq!(world.values(2, &key).await, ["late", "new"]);
    world.put(3, &key, "both").context(&late.context).ok().await;
    assert_eq!(world.values(1, &key).await, ["both", "new"]);
}

#[tokio::test(start_paused = true)]
async fn a_record_read_before_a_purge_is_refused_after_it() {
    let world = three().await;
    world.settle().await;
    let key = path("b", "k");
    world.put(1, &key, "old").level(Level::All).ok().await;
    let node = &world.member(1).node;
    let vnode = node.layout.get().expect("it serves").state.vnode_of(&key);
    let place = Place::new(vnode, key.clone());
    // This record stands for a message that is delayed for hours.
    let late: Carried = node.replica.carried(&place).await.expect("it reads").expect("it is there");
    world.delete(1, &key).level(Level::All).ok().await;
    world.within(20 * GRACE.as_secs(), "it is gone", is_empty).await;
    let deadline = tokio::time::Instant::now() + Duration::from_secs(5);
    let at = node.layout.get().expect("it serves").stamp;
    let merged = node.replica.merge(&at, &place, late, &id(2), deadline).await;
    assert_eq!(merged, Err(Refusal::StalePurge(PurgeNumber::new(1))));
    assert!(is_empty(&world));
}

#[tokio::test(start_paused = true)]
async fn a_hint_blocks_purges_of_its_partition_until_it_is_delivered() {
    let world = World::new(4).configure(|settings| settings.gc_grace = GRACE).started().await;
    world.settle().await;
    let key = path("b", "k");
    let (_, replicas) = world.member(1).node.place_of(&key).expect("it serves");
    let outside = (1..=4).find(|i| !replicas.contains(&id(*i))).expect("one of four");
    let inside = (1..=4).find(|i| replicas[0] == id(*i)).expect("one of four");
    world.put(inside, &key, "v").level(Level::All).ok().await;
    let deleted = world.delete(inside, &key).level(Level::All).ok().await;
    // The hint for the replicas stays while they can't be reached.
    world.network.isolate(&address(outside));
    world.settle().await;
    world
        .put(outside, &path("b", "k"), "kept")
        .level(Level::Any)
        .context(&deleted.context)
        .ok()
        .await;
    assert_eq!(world.count(outside, Space::Hints), 1);
    tokio::time::sleep(GRACE * 10).await;
    world.network.rejoin(&address(outside));
    world
        .within(60, "the hint is delivered", |world| world.count(outside, Space::Hints) == 0)
        .await;
    assert_eq!(world.values(inside, &key).await, ["kept"], "the hinted write was not purged");
}

/// A duplicate of the hint's message may arrive after the purge. Its purge number would be current, so it would bring
/// the key back.
#[tokio::test(start_paused = true)]
async fn a_hint_sent_under_a_purge_number_blocks_the_purge_with_that_number() {
    let mut world = World::new(4).configure(|settings| settings.gc_grace = GRACE).started().await;
    world.settle().await;
    let key = path("b", "k");
    let (vnode, replicas) = world.member(1).node.place_of(&key).expect("it serves");
    let outside = (1..=4).find(|i| !replicas.contains(&id(*i))).expect("one of four");
    world.network.isolate(&address(outside));
    world.settle().await;
    world.put(outside, &key, "kept").level(Level::Any).ok().await;
    assert_eq!(world.count(outside, Space::Hints), 1);
    let member = world.member(outside);
    let number = PurgeNumber::new(1);
    member.node.replica.vnodes.enter_purge(vnode, number).await.expect("it is kept");
    world.network.rejoin(&address(outside));
    world
        .within(60, "the hint is delivered", |world| world.count(outside, Space::Hints) == 0)
        .await;
    assert!(!keeps_none(&world, outside, vnode, number).await);
    assert!(keeps_none(&world, outside, vnode, number.next()).await);
    // A restart makes the node forget what it had sent before.
    world.crash(outside);
    world.start(&[outside]).await;
    assert!(!keeps_none(&world, outside, vnode, number.next()).await);
    assert!(keeps_none(&world, outside, vnode, number.next().next()).await);
}

async fn keeps_none(world: &World, i: usize, vnode: VnodeId, number: PurgeNumber) -> bool {
    let node = &world.member(i).node;
    let at = node.layout.get().expect("it serves").stamp;
    let answer = node.repair.answer_purge(&at, vnode, PurgeOrder::NoHints(number)).await;
    match answer.expect("nothing changes") {
        Answer::Purge(PurgeAnswer::Done(none)) => none,
        other => panic!("{other:?}"),
    }
}

/// If all other replicas hold only a husk, nothing else shows that the key was deleted.
#[tokio::test(start_paused = true)]
async fn husks_are_sent_to_a_replica_under_repair() {
    let world = three().await;
    world.settle().await;
    let key = path("b", "k");
    let husk = a_husk(&world).await;
    hold(&world, 1, &key, husk).await;
    let node = &world.member(1).node;
    let vnode = world.state(1).vnode_of(&key);
    let request = Request::Page { vnode, after: None, max_bytes: 1 << 20, to: None };
    let page = node.transfer.source.answer_receiver(request).await.expect("readable");
    let Answer::Page(page) = page else { panic!("{page:?}") };
    assert!(page.records.iter().any(|(path, _)| *path == key));
}

/// The husk of a deleted key.
async fn a_husk(world: &World) -> Bytes {
    let deleted = path("b", "deleted");
    world.delete(1, &deleted).level(Level::All).ok().await;
    let tombstone = world.stored(1, &deleted).expect("just deleted");
    tombstone.stripped().expect("nothing else").to_stored_bytes()
}

/// Stores a record at a node that does not have the key.
async fn hold(world: &World, i: usize, key: &KeyPath, record: Bytes) {
    let node = &world.member(i).node;
    let at = node.layout.get().expect("it serves").stamp;
    let place = Place::new(world.state(1).vnode_of(key), key.clone());
    let carried = Carried { record, purge: PurgeNumber::default() };
    let deadline = tokio::time::Instant::now() + Duration::from_secs(5);
    node.replica.merge(&at, &place, carried, &id(2), deadline).await.expect("nothing is newer");
}

/// Imitates an interrupted purge: all three nodes have promised the next purge number, and only node 1 has adopted it.
async fn fence_halfway(world: &World, key: &KeyPath) -> VnodeId {
    let vnode = world.state(1).vnode_of(key);
    let number = PurgeNumber::new(1);
    for i in 1..=3 {
        let node = &world.member(i).node;
        assert!(
            node.replica
                .vnodes
                .promise_purge(&node.layout.get().unwrap(), vnode, number)
                .await
                .expect("kept")
        );
    }
    let node = &world.member(1).node;
    node.replica.vnodes.enter_purge(vnode, number).await.expect("kept");
    vnode
}

#[tokio::test(start_paused = true)]
async fn a_vnode_is_repaired_although_no_other_replica_has_its_purge_number() {
    let world = three().await;
    world.settle().await;
    let key = path("b", "k");
    world.put(1, &key, "value").level(Level::All).ok().await;
    let vnode = fence_halfway(&world, &key).await;
    world.member(1).node.replica.mark_incomplete(vnode).await.expect("kept");
    let is_mended = |world: &World| !world.member(1).node.replica.vnodes.is_incomplete(vnode);
    world.within(30, "it is repaired", is_mended).await;
}

#[tokio::test(start_paused = true)]
async fn a_key_is_repaired_although_no_other_replica_has_its_purge_number() {
    let world = three().await;
    world.settle().await;
    let key = path("b", "k");
    world.put(1, &key, "value").level(Level::All).ok().await;
    let vnode = fence_halfway(&world, &key).await;
    let member = world.member(1);
    member.store.damage(Space::Records, record_key(vnode, &key), Bytes::from_static(b"no record"));
    world.get_at(1, &key, Level::One).await.expect("two others have it");
    world.within(30, "it is repaired", |world| world.is_everywhere(&key)).await;
    world.within(30, "it counts again", |world| world.count(1, Space::Quarantine) == 0).await;
}

/// Husks are in no hash tree, so the old replicas compare as equal and never exchange their purge numbers.
#[tokio::test(start_paused = true)]
async fn a_node_joins_although_only_one_old_replica_has_the_latest_purge_number() {
    let mut world = three().await;
    world.settle().await;
    let husk = a_husk(&world).await;
    let mut fenced = BTreeSet::new();
    for key in keys(20) {
        if fenced.insert(world.state(1).vnode_of(&key)) {
            for i in 1..=3 {
                hold(&world, i, &key, husk.clone()).await;
            }
            fence_halfway(&world, &key).await;
        }
    }
    world.start_candidate(4, false).await;
    world.change(1, join(4)).await.expect("it fits");
    world.settled(60).await;
}
