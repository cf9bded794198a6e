//! While a backup pauses removals (a *hold*), nothing disappears from a node's disk (correctness, section 8).

use std::time::Duration;

use tokio::time::sleep;

use super::handoff::key_outside_of;
use super::topology::{join, three_and_a_candidate};
use super::world::{World, keys, path};
use starling_storage::Space;
use starling_types::{BackupId, Level};

const ID: BackupId = BackupId::new(7);

#[tokio::test(start_paused = true)]
async fn a_delivered_hint_stays_until_the_hold_ends() {
    let mut world = World::new(4).started().await;
    world.settle().await;
    let key = key_outside_of(&world, 4).await;
    world.crash(3);
    world.settle().await;
    world.put(1, &key, "v").sloppy().level(Level::All).ok().await;
    world.member(4).node.begin_hold(ID).await.expect("it serves");
    world.start(&[3]).await;
    sleep(Duration::from_secs(30)).await;
    assert!(world.stored(3, &key).is_some());
    assert_eq!(world.count(4, Space::Hints), 1);
    world.member(4).node.end_hold(ID);
    world.within(20, "the hint is gone", |world| world.count(4, Space::Hints) == 0).await;
}

#[tokio::test(start_paused = true)]
async fn no_tombstone_is_purged_until_the_hold_ends_by_itself() {
    let world = World::new(3).configure(|settings| settings.gc_grace = Duration::from_secs(2));
    let world = world.started().await;
    world.settle().await;
    let key = path("b", "k");
    let node = &world.member(2).node;
    world.put(1, &key, "v").ok().await;
    world.delete(1, &key).ok().await;
    node.begin_hold(ID).await.expect("it serves");
    sleep(Duration::from_secs(55)).await;
    assert!(node.hold(ID).is_some());
    assert!((1..=3).all(|i| world.stored(i, &key).is_some_and(|record| !record.is_husk())));
    sleep(Duration::from_secs(10)).await;
    assert!(node.hold(ID).is_none());
    world.within(50, "it is purged", |world| world.count(2, Space::Records) == 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_moved_vnode_stays_until_the_hold_ends_and_a_new_state_makes_the_hold_invalid() {
    let keys = keys(60);
    let world = three_and_a_candidate(&keys).await;
    let node = &world.member(2).node;
    node.begin_hold(ID).await.expect("it serves");
    world.change(1, join(4)).await.expect("it begins");
    sleep(Duration::from_secs(50)).await;
    assert!(world.count(1, Space::Records) < keys.len(), "the others have dropped vnodes");
    assert_eq!(world.count(2, Space::Records), keys.len());
    assert!(node.hold(ID).is_none());
    node.end_hold(ID);
    world.settled(60).await;
    assert!(world.count(2, Space::Records) < keys.len());
}
