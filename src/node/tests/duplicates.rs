//! Copies of a node's disk that are started while the original may still run.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::world::{Member, World, address, id, path};
use crate::{Duplicate, StartError};
use starling_storage::{MemoryStore, Space};
use starling_types::Level;

/// Copies run at `address(ASIDE)`, which no other node uses.
const ASIDE: usize = 8;

/// The metadata on a disk.
fn knowledge(disk: &MemoryStore) -> Vec<(Bytes, Bytes)> {
    [Space::Meta, Space::Vnodes].into_iter().flat_map(|space| disk.entries(space)).collect()
}

fn is_duplicate_of_node_1(started: &Result<(), StartError>) -> bool {
    let expected = Duplicate { node: id(1), peer: Some(address(1)), http: "127.0.0.1:7070".into() };
    matches!(started, Err(StartError::Duplicate(found)) if *found == expected)
}

/// Takes a snapshot of a running node's disk.
fn snapshot(member: &Member) -> MemoryStore {
    member.store.crash()
}

#[tokio::test(start_paused = true)]
async fn a_copy_of_a_running_node_exits_without_leaving_a_trace() {
    let mut world = World::new(3).started().await;
    let key = path("b", "k");
    world.put(1, &key, "v").level(Level::All).ok().await;
    world.settle().await;
    let before: Vec<_> = (1..=3).map(|i| knowledge(&world.member(i).store)).collect();
    let copy = snapshot(world.member(1));
    let (second, started) = world.start_copy(1, copy, ASIDE).await;
    assert!(is_duplicate_of_node_1(&started), "{started:?}");
    assert_eq!(knowledge(&second.store), before[0], "its disk is as it was");
    second.node.stop().await;
    world.settle().await;
    for i in 1..=3 {
        assert_eq!(knowledge(&world.member(i).store), before[i - 1], "node-{i}");
    }
    world.put(1, &key, "w").level(Level::All).ok().await;
    assert_eq!(world.values(1, &key).await, ["w"]);
}

#[tokio::test(start_paused = true)]
async fn a_copy_exits_even_if_only_peers_can_reach_its_original() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    for cut in [true, false] {
        let copy = snapshot(world.member(1));
        match cut {
            true => world.network.cut(&address(ASIDE), &address(1)),
            false => world.network.refuse(&address(ASIDE), &address(1)),
        }
        // One peer is enough.
        world.network.cut(&address(ASIDE), &address(2));
        let (_, started) = world.start_copy(1, copy, ASIDE).await;
        assert!(is_duplicate_of_node_1(&started), "{started:?}");
        world.network.heal_all();
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_of_the_only_node_exits() {
    let mut world = World::new(1).started().await;
    let copy = snapshot(world.member(1));
    let (_, started) = world.start_copy(1, copy, ASIDE).await;
    assert!(is_duplicate_of_node_1(&started), "{started:?}");
}

#[tokio::test(start_paused = true)]
async fn a_refused_start_keeps_the_mark_of_a_clean_stop() {
    let mut world = World::new(3).started().await;
    world.put(1, &path("b", "k"), "v").level(Level::All).ok().await;
    world.stop(1).await;
    let copy = world.take_disk(1);
    let before = knowledge(&copy);
    world.put_disk(1, copy.crash());
    world.start(&[1]).await;
    let (second, started) = world.start_copy(1, copy, ASIDE).await;
    assert!(is_duplicate_of_node_1(&started), "{started:?}");
    second.node.stop().await;
    assert_eq!(knowledge(&second.store), before);
}

#[tokio::test(start_paused = true)]
async fn a_restart_is_not_delayed_although_peers_consider_the_dead_process_up() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    let begun = Instant::now();
    world.crash(1);
    world.start(&[1]).await;
    assert!(begun.elapsed() < Duration::from_millis(50), "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_machine_is_gone_starts_from_a_copy_elsewhere() {
    let mut world = World::new(3).started().await;
    let copy = snapshot(world.member(1));
    world.crash(1);
    let (_, started) = world.start_copy(1, copy, ASIDE).await;
    assert!(started.is_ok(), "{started:?}");
}

/// A suspended or unreachable original is indistinguishable from one whose machine is gone.
#[tokio::test(start_paused = true)]
async fn an_unresponsive_original_only_delays_its_copy() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    let copy = snapshot(world.member(1));
    world.network.isolate(&address(1));
    let begun = Instant::now();
    let (_, started) = world.start_copy(1, copy, ASIDE).await;
    assert!(started.is_ok(), "{started:?}");
    assert!(begun.elapsed() < Duration::from_secs(5), "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn only_one_of_two_concurrently_started_copies_continues() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    let copies = [snapshot(world.member(1)), snapshot(world.member(1))];
    world.crash(1);
    let [one, other] = copies;
    // One copy runs at the node's address in the cluster state. Otherwise neither copy could find the other.
    let one = world.open_at(1, 1, one).await.expect("it opens");
    let other = world.open_at(1, ASIDE, other).await.expect("it opens");
    let started = tokio::join!(one.node.start(), other.node.start());
    let is_duplicate = |started: &_| matches!(started, Err(StartError::Duplicate(_)));
    let ended = [&started.0, &started.1].into_iter().filter(|started| is_duplicate(started));
    assert_eq!(ended.count(), 1, "{started:?}");
}
