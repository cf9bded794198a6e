//! Restoring one, some or all data directories from copies.

mod purges;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::world::{World, address, keys, path, values_of};
use crate::disk::directory::DirectoryError;
use crate::{Phase, StartError};
use starling_peer::messages::{Gossip, decode};
use starling_peer::{Caller, Handler};
use starling_storage::{MemoryStore, Space};
use starling_types::{Level, Release};

const ALL: [usize; 3] = [1, 2, 3];

fn snapshot(world: &World, i: usize) -> MemoryStore {
    world.member(i).store.crash()
}

fn restore(world: &mut World, i: usize, copy: MemoryStore) {
    world.crash(i);
    world.put_disk(i, copy);
}

/// Waits until the nodes have stored one another's disk positions.
async fn spread_positions() {
    sleep(Duration::from_secs(2)).await;
}

fn is_whole(world: &World, i: usize) -> bool {
    let node = &world.member(i).node;
    world.serves(i) && node.incomplete_vnodes().is_empty() && node.greetings.past.behind().is_none()
}

#[tokio::test(start_paused = true)]
async fn a_context_from_before_a_restore_of_all_nodes_replaces_no_later_write() {
    let mut world = World::new(3).started().await;
    let key = path("b", "k");
    world.put(1, &key, "first").level(Level::All).ok().await;
    let mut copies = Vec::new();
    for i in ALL {
        world.stop(i).await;
        let disk = world.take_disk(i);
        copies.push(disk.crash());
        world.put_disk(i, disk);
    }
    world.start(&ALL).await;
    let undone = world.put(1, &key, "undone").level(Level::All).ok().await.context;
    for (i, copy) in ALL.into_iter().zip(copies) {
        restore(&mut world, i, copy);
    }
    world.start(&ALL).await;
    world.put(1, &key, "paid").level(Level::All).ok().await;
    world.put(1, &key, "unaware").context(&undone).ok().await;
    assert_eq!(world.values(2, &key).await, ["paid", "unaware"]);
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_receives_what_it_lacks_and_votes_only_in_a_later_epoch() {
    let mut world = World::new(3).started().await;
    let copy = snapshot(&world, 1);
    for key in keys(20) {
        world.put(1, &key, "v").level(Level::All).ok().await;
    }
    spread_positions().await;
    let epoch = world.state(2).epoch;
    restore(&mut world, 1, copy);
    let started = world.try_start(&[1]).await.remove(0);
    assert!(matches!(started, Err(StartError::Behind { .. })), "{started:?}");
    world.crash(1);
    world.start(&[1]).await;
    assert!(world.member(1).node.greetings.past.behind().is_some());
    for key in keys(20) {
        let read = world.get_at(1, &key, Level::One).await.expect("another replica answers");
        assert_eq!(values_of(&read), ["v"]);
    }
    world.within(10, "it has caught up", |world| is_whole(world, 1)).await;
    assert_eq!(world.state(1).epoch, epoch.next());
    assert!(keys(20).iter().all(|key| world.is_everywhere(key)));
}

#[tokio::test(start_paused = true)]
async fn after_a_crash_a_read_shows_what_an_uncompared_replica_has() {
    let mut world = World::new(3).configure(|s| s.hints.max_bytes = 0).started().await;
    let key = path("b", "k");
    // Imitate node 1 acknowledging the write, and then being rolled back to just before it.
    world.crash(1);
    world.put(2, &key, "w").seen_nothing().ok().await;
    world.start(&[1]).await;
    assert!(world.stored(1, &key).is_none());
    let read = world.get_at(1, &key, Level::One).await.expect("it serves");
    assert_eq!(values_of(&read), ["w"]);
    world.settle().await;
    assert!(!world.member(1).node.replica.uncompared.is_any());
}

#[tokio::test(start_paused = true)]
async fn an_original_that_was_cut_off_stops_serving_and_its_acknowledgements_do_not_count() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    let key = path("b", "k");
    let copy = snapshot(&world, 1);
    world.network.isolate(&address(1));
    let (second, started) = world.start_copy(1, copy, 8).await;
    started.expect("the original can't be found");
    world.network.rejoin(&address(1));
    let late = world.put(1, &key, "v").seen_nothing().send().await;
    assert!(late.is_err(), "{late:?}");
    world.within(3, "it hears of its copy", |world| !world.serves(1)).await;
    assert!(
        world.why_not(1).contains("a copy of this node has taken its place"),
        "{}",
        world.why_not(1)
    );
    world.settle().await;
    assert_eq!(*second.node.phase().borrow(), Phase::Serving);
    world.put(2, &key, "w").seen_nothing().level(Level::All).ok().await;
}

#[tokio::test(start_paused = true)]
async fn no_node_serves_while_two_of_three_are_older_copies() {
    let mut world = World::new(3).started().await;
    let copies = [snapshot(&world, 1), snapshot(&world, 2)];
    world.put(1, &path("b", "k"), "v").level(Level::All).ok().await;
    spread_positions().await;
    for (i, copy) in [1, 2].into_iter().zip(copies) {
        restore(&mut world, i, copy);
    }
    let started = world.try_start(&[1, 2]).await;
    for (i, started) in [1, 2].into_iter().zip(started) {
        assert!(matches!(started, Err(StartError::Behind { .. })), "{started:?}");
        world.crash(i);
        world.launch(i).await;
    }
    world.settle().await;
    for i in ALL {
        assert!(world.why_not(i).contains("--new-cluster"), "node-{i}: {}", world.why_not(i));
    }
    world.crash(1);
    world.crash(2);
    world.within(10, "the copies are gone", |world| world.serves(3)).await;
}

#[tokio::test(start_paused = true)]
async fn a_rolled_back_process_exits_and_its_directory_needs_a_rebuild() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    let copy = snapshot(&world, 1);
    for key in keys(20) {
        world.put(1, &key, "v").level(Level::All).ok().await;
    }
    sleep(Duration::from_secs(15)).await;
    world.member(1).store.put_back(&copy);
    let ended = tokio::time::timeout(Duration::from_secs(3), world.member(1).node.must_end()).await;
    assert!(matches!(ended, Ok(StartError::Directory(DirectoryError::Forgotten))), "{ended:?}");
    world.crash(1);
    let refused = world.try_start(&[1]).await.remove(0).expect_err("it is marked");
    assert!(refused.to_string().contains("--rebuild"), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn idle_nodes_stop_storing_positions() {
    let world = World::new(3).started().await;
    world.put(1, &path("b", "k"), "v").level(Level::All).ok().await;
    world.settle().await;
    let notes = || ALL.map(|i| world.member(i).store.entries(Space::Meta));
    let before = notes();
    world.settle().await;
    assert_eq!(notes(), before);
}

#[tokio::test(start_paused = true)]
async fn a_restored_node_is_up_although_peers_have_heard_of_a_later_boot() {
    let mut world = World::new(3).started().await;
    spread_positions().await;
    let copies = ALL.map(|i| snapshot(&world, i));
    let gossip = Arc::new(Mutex::new(Vec::new()));
    for i in [1, 2, 2] {
        let heard = Arc::clone(&gossip);
        world.network.set_witness(Arc::new(move |from, to, _, bytes| {
            let is_gossip = decode::<Gossip>(bytes, Release::THIS.messages).is_ok();
            if is_gossip && (from, to) == (&address(3), &address(1)) {
                heard.lock().push(Bytes::copy_from_slice(bytes));
            }
        }));
        world.stop(i).await;
        world.start(&[i]).await;
        spread_positions().await;
    }
    let late = std::mem::take(&mut *gossip.lock());
    ALL.into_iter().zip(copies).for_each(|(i, copy)| restore(&mut world, i, copy));
    world.start(&[1, 2]).await;
    for message in late {
        Arc::clone(&world.member(1).node).receive(&Caller::Unproven, message);
    }
    world.start(&[3]).await;
    sleep(Duration::from_secs(20)).await;
    world.put(1, &path("b", "k"), "v").level(Level::All).ok().await;
}
