//! Copied data directories that begin a new cluster.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::world::{World, address, id, keys, path, reading, values_of};
use crate::operation::{ChangeRequest, JoinRequest, Service};
use crate::{Node, Randomness};
use starling_protocol::cluster::renewal::NewCluster;
use starling_storage::MemoryStore;
use starling_types::Level;

pub(super) fn named(missing: &[usize], accepts_differences: bool) -> NewCluster {
    let missing = missing.iter().map(|i| id(*i)).collect();
    NewCluster { name: "look".into(), missing, accepts_differences }
}

async fn renew(disk: &MemoryStore, i: usize, asked: &NewCluster) {
    let random = Randomness::from_seed(77 + i as u64);
    Node::renew(disk, &id(i), asked, &random).await.expect("it is renewed");
}

/// Starts copies as nodes of a new cluster, in a world of their own.
pub(super) async fn launch_copies(
    size: usize,
    copies: &[(usize, &MemoryStore)],
    asked: &NewCluster,
) -> World {
    let mut world =
        World::new(size).configure(|settings| settings.gc_grace = Duration::from_secs(60));
    for (i, copy) in copies {
        let copy = copy.crash();
        renew(&copy, *i, asked).await;
        world.put_disk(*i, copy);
        world.launch(*i).await;
    }
    world.settle().await;
    world
}

pub(super) async fn wait_until_merged(world: &World, nodes: &[usize]) {
    let is_whole =
        |world: &World, i| world.serves(i) && world.member(i).node.incomplete_vnodes().is_empty();
    world.within(60, "they are merged", |world| nodes.iter().all(|i| is_whole(world, *i))).await;
}

#[tokio::test(start_paused = true)]
async fn copies_of_different_moments_are_merged_and_the_flag_can_stay() {
    let old = World::new(3).started().await;
    let mut copies = Vec::new();
    for (i, key) in keys(3).iter().enumerate() {
        old.put(1, key, "v").level(Level::All).ok().await;
        copies.push(old.member(i + 1).store.crash());
    }
    let asked = named(&[], false);
    let mut world =
        launch_copies(3, &[(1, &copies[0]), (2, &copies[1]), (3, &copies[2])], &asked).await;
    wait_until_merged(&world, &[1, 2, 3]).await;
    assert!(keys(3).iter().all(|key| world.is_everywhere(key)));
    let cluster = world.state(1).cluster;
    assert_ne!(cluster, old.state(1).cluster);
    world.stop(1).await;
    let disk = world.take_disk(1);
    renew(&disk, 1, &asked).await;
    world.put_disk(1, disk);
    world.start(&[1]).await;
    assert_eq!(world.state(1).cluster, cluster);
    world.put(1, &keys(1)[0], "w").level(Level::All).ok().await;
    assert_eq!(world.values(2, &keys(1)[0]).await, ["w"]);
}

#[tokio::test(start_paused = true)]
async fn a_missing_folder_has_to_be_named() {
    let old = World::new(3).started().await;
    old.put(1, &path("b", "k"), "v").level(Level::All).ok().await;
    let copies = [1, 2].map(|i| old.member(i).store.crash());
    let copies = [(1, &copies[0]), (2, &copies[1])];
    let waiting = launch_copies(3, &copies, &named(&[], false)).await;
    assert!(waiting.why_not(1).contains("--missing node-3"), "{}", waiting.why_not(1));
    let world = launch_copies(3, &copies, &named(&[3], false)).await;
    wait_until_merged(&world, &[1, 2]).await;
    assert_eq!(world.values(2, &path("b", "k")).await, ["v"]);
}

#[tokio::test(start_paused = true)]
async fn one_folder_with_its_old_settings_sends_nothing_to_the_running_cluster() {
    let world = World::new(3).started().await;
    world.put(1, &path("b", "k"), "v").level(Level::All).ok().await;
    let copy = world.member(1).store.crash();
    renew(&copy, 1, &named(&[2, 3], false)).await;
    let called = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&called);
    world.network.set_witness(Arc::new(move |from, to, _, _| {
        if *from == address(8) && to != from {
            seen.lock().push(to.clone());
        }
    }));
    let mut world = world.configure(|settings| settings.initial_nodes[0].peer = address(8));
    let (first, started) = world.start_copy(1, copy, 8).await;
    started.expect("it forms a cluster of one");
    first.node.stop().await;
    let (second, started) = world.start_copy(1, first.store.crash(), 8).await;
    started.expect("it starts again");
    world.settle().await;
    let read = second.node.get(reading(&path("b", "k"), Level::Quorum));
    assert_eq!(values_of(&read.await.expect("it serves")), ["v"]);
    assert_eq!(*called.lock(), []);
}

#[tokio::test(start_paused = true)]
async fn folders_of_two_layouts_need_consent_and_push_misplaced_records() {
    let mut old = World::new(3).started().await;
    for key in keys(60) {
        old.put(1, &key, "v").level(Level::All).ok().await;
    }
    // Only the older folder has these keys.
    old.network.isolate(&address(1));
    let alone: Vec<_> = (0..40).map(|i| path("b", &format!("alone-{i}"))).collect();
    let before = old.member(1).store.crash();
    for key in &alone {
        old.put(1, key, "v").seen_nothing().level(Level::One).ok().await;
    }
    let older = old.member(1).store.crash();
    old.crash(1);
    old.put_disk(1, before);
    old.start(&[1]).await;
    old.network.rejoin(&address(1));
    old.start_candidate(4, false).await;
    tokio::time::sleep(Duration::from_secs(15)).await;
    let join = vec![JoinRequest { id: id(4), peer: None, zone: None, weight: None }];
    old.change(2, ChangeRequest { join, ..<_>::default() }).await.expect("it joins");
    old.settle().await;
    old.settled(60).await;
    let newer = [2, 3, 4].map(|i| old.member(i).store.crash());
    let copies = [(1, &older), (2, &newer[0]), (3, &newer[1]), (4, &newer[2])];
    let refusing = launch_copies(4, &copies, &named(&[], false)).await;
    assert!(refusing.why_not(1).contains("different layouts"), "{}", refusing.why_not(1));
    let world = launch_copies(4, &copies, &named(&[], true)).await;
    wait_until_merged(&world, &[1, 2, 3, 4]).await;
    for key in keys(60).iter().chain(&alone) {
        assert_eq!((1..=4).filter(|i| world.stored(*i, key).is_some()).count(), 3, "{key:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn folders_that_are_more_than_the_grace_apart_need_consent() {
    let old = World::new(2).started().await;
    old.settle().await;
    let older = old.member(1).store.crash();
    tokio::time::sleep(Duration::from_secs(90)).await;
    old.put(1, &path("b", "k"), "v").ok().await;
    old.settle().await;
    let world =
        launch_copies(2, &[(1, &older), (2, &old.member(2).store.crash())], &named(&[], false))
            .await;
    assert!(world.why_not(2).contains("deleted keys can come back"), "{}", world.why_not(2));
}

#[tokio::test(start_paused = true)]
async fn the_date_of_a_folder_follows_the_deletions_on_a_full_disk() {
    let mut old = World::new(2).started().await;
    old.put(1, &path("b", "k"), "v").ok().await;
    old.settle().await;
    let older = old.member(1).store.crash();
    old.stop(2).await;
    let disk = old.take_disk(2);
    disk.leave_free(Some(old.member(1).node.runtime.settings.storage.min_free_bytes - 1));
    old.put_disk(2, disk);
    old.start(&[2]).await;
    tokio::time::sleep(Duration::from_secs(90)).await;
    assert!(!old.member(2).node.disk.takes_writes());
    old.delete(1, &path("b", "k")).level(Level::All).ok().await;
    old.settle().await;
    let folders = [(1, &older), (2, &old.member(2).store.crash())];
    let refusing = launch_copies(2, &folders, &named(&[], false)).await;
    assert!(!refusing.serves(1));
    assert!(refusing.why_not(1).contains("node-1 is more than gc_grace older"));
}

/// Starts an older copy in its cluster, where it learns the present state but gets no majority. Returns its disk then.
async fn started_in_vain(world: &mut World, i: usize, copy: MemoryStore) -> MemoryStore {
    world.crash(i);
    world.put_disk(i, copy);
    assert!(world.try_start(&[i]).await[0].as_ref().is_err_and(|error| error.starts_again()));
    world.crash(i);
    world.launch(i).await;
    world.settle().await;
    assert!(!world.serves(i));
    world.member(i).store.crash()
}

#[tokio::test(start_paused = true)]
async fn a_start_in_the_old_cluster_does_not_hide_the_age_of_a_folder() {
    for (seconds, needs_consent) in [(1, false), (90, true)] {
        let mut old = World::new(3).started().await;
        old.settle().await;
        let copy = old.member(1).store.crash();
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        old.put(1, &path("b", "k"), "v").level(Level::All).ok().await;
        old.settle().await;
        old.crash(3);
        let older = started_in_vain(&mut old, 1, copy).await;
        let copies = [(1, &older), (2, &old.member(2).store.crash())];
        if needs_consent {
            let refusing = launch_copies(3, &copies, &named(&[3], false)).await;
            assert!(!refusing.serves(2));
            assert!(refusing.why_not(2).contains("deleted keys can come back"));
        }
        let world = launch_copies(3, &copies, &named(&[3], needs_consent)).await;
        wait_until_merged(&world, &[1, 2]).await;
        assert_eq!(world.values(1, &path("b", "k")).await, ["v"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_start_in_the_old_cluster_does_not_hide_the_layout_of_a_folder() {
    let mut old = World::new(3).started().await;
    old.settle().await;
    let copy = old.member(1).store.crash();
    old.start_candidate(4, true).await;
    old.within(30, "it joins", |old| old.state(2).nodes.len() == 4).await;
    old.settled(30).await;
    old.crash(3);
    old.crash(4);
    let older = started_in_vain(&mut old, 1, copy).await;
    let copies = [(1, &older), (2, &old.member(2).store.crash())];
    let refusing = launch_copies(4, &copies, &named(&[3, 4], false)).await;
    assert!(!refusing.serves(2));
    let why = refusing.why_not(2);
    assert!(
        why.contains("node-1 and node-2 have different layouts")
            && why.contains("--accept-differences"),
        "{why}"
    );
    let alone = launch_copies(4, &copies[..1], &named(&[2, 3, 4], false)).await;
    wait_until_merged(&alone, &[1]).await;
}

#[tokio::test(start_paused = true)]
async fn only_a_start_that_a_majority_accepts_gives_a_folder_a_new_date() {
    let mut old = World::new(5).started().await;
    old.settle().await;
    let copies = [1, 2].map(|i| (i, old.member(i).store.crash()));
    old.stop(4).await;
    old.start(&[4]).await;
    tokio::time::sleep(Duration::from_secs(90)).await;
    old.put(1, &path("b", "k"), "v").level(Level::All).ok().await;
    old.settle().await;
    let [current, restarted] = [3, 4].map(|i| old.member(i).store.crash());
    (1..=5).for_each(|i| old.crash(i));
    // The two copies meet, but neither knows that the other one is behind, and they are no majority.
    copies.into_iter().for_each(|(i, copy)| old.put_disk(i, copy));
    old.launch(1).await;
    old.launch(2).await;
    old.settle().await;
    old.crash(1);
    old.launch(1).await;
    old.settle().await;
    assert!(old.member(1).node.greetings.past.behind().is_none());

    let folders = [(1, &old.member(1).store.crash()), (3, &current), (4, &restarted)];
    let refusing = launch_copies(5, &folders, &named(&[2, 5], false)).await;
    assert!(!refusing.serves(3));
    assert!(refusing.why_not(3).contains("node-1 is more than gc_grace older"));
    let world = launch_copies(5, &folders[1..], &named(&[1, 2, 5], false)).await;
    wait_until_merged(&world, &[3, 4]).await;
}

#[tokio::test(start_paused = true)]
async fn a_running_node_of_the_old_cluster_keeps_no_folder_out() {
    let mut world = World::new(3).started().await;
    for _ in 0..5 {
        world.member(3).node.cluster.register.propose(|state| Ok(state.next())).await.unwrap();
    }
    let copies = [1, 2].map(|i| (i, world.member(i).store.crash()));
    for (i, copy) in &copies {
        world.crash(*i);
        renew(copy, *i, &named(&[3], false)).await;
        world.put_disk(*i, copy.crash());
    }
    world.start(&[1, 2]).await;
    // This disk has not stored the first state yet, so its node has to ask for it.
    world.crash(1);
    world.put_disk(1, copies[0].1.crash());
    world.launch(1).await;
    world.settle().await;
    assert_eq!(world.state(1).cluster, world.state(2).cluster);
}
