//! A restored disk brings no purged key back, and drops no more than that takes.

use tokio::time::Instant;

use super::*;
use crate::operation::{BucketChange, Service};
use crate::peers::calls::{Outgoing, PeerFailure};
use crate::runtime::instruments::PlantedBug;
use crate::tests::handoff::key_outside_of;
use crate::tests::topology::write_all;
use crate::tests::world::assert_finds;
use starling_peer::messages::{Mark, Opinion, PurgeOrder, Refusal, Reply, Request};
use starling_storage::{Batch, CommitFault, Store, Syncing};
use starling_types::{Bucket, KeyPath, PurgeNumber};

#[tokio::test(start_paused = true)]
async fn a_copy_that_lacks_a_start_does_not_bring_a_purged_key_back() {
    assert_finds(&[PlantedBug::DeletionNotNoted], async |bug| {
        let mut world = with_short_grace(3);
        world.bug = bug;
        let mut world = world.started().await;
        let key = path("b", "k");
        world.put(1, &key, "v").level(Level::All).ok().await;
        let copy = snapshot(&world, 1);
        world.crash(1);
        world.start(&[1]).await;
        world.delete(1, &key).level(Level::All).ok().await;
        world.within(300, "it is purged", has_no_records).await;
        world.crash(2);
        world.start(&[2]).await;
        restore(&mut world, 1, copy);
        world.start(&[1]).await;
        world.within(10, "it has caught up", |world| is_whole(world, 1)).await;
        sleep(Duration::from_secs(120)).await;
        assert_eq!(world.metric(1, "starling_alarms_total"), 0.0);
        world.assert_trees_are_right().await;
        has_no_records(&world)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn purge_numbers_are_reported_only_by_the_disk_that_the_request_names() {
    let world = World::new(3).started().await;
    world.settle().await;
    let disk = |i: usize| Some(world.member(i).node.runtime.opened.identity.incarnation);
    let refusal = Some(PeerFailure::Refused(Refusal::OtherIncarnation));
    for (to, expected) in [(disk(2), None), (disk(3), refusal.clone()), (None, refusal)] {
        let deadline = Instant::now() + Duration::from_secs(2);
        let outgoing = Outgoing { to, ..Outgoing::control(Request::PurgeNumbers, deadline) };
        let response = world.member(1).node.peers.call_address(&address(2), outgoing).await;
        assert_eq!(response.err(), expected);
    }
}

const FIRST_PURGE: PurgeNumber = PurgeNumber::new(1);

async fn order(world: &World, i: usize, key: &KeyPath, order: PurgeOrder) -> Reply {
    let state = world.state(i);
    world.member(i).node.repair.answer_purge(&state.stamp(), state.vnode_of(key), order).await
}

/// Returns a copy of node 1 with a write that no running node has. After the copy, a purge sets its fence.
async fn copied_before_a_fence(world: &mut World, key: &KeyPath) -> MemoryStore {
    world.stop(2).await;
    world.stop(3).await;
    world.put(1, key, "v").level(Level::One).ok().await;
    world.settle().await;
    let copy = sole_copy(world, 1, &[Space::Records, Space::Trees, Space::Hints]).await;
    world.start(&ALL).await;
    world.settle().await;
    for step in [PurgeOrder::Promise, PurgeOrder::Enter] {
        for i in ALL {
            order(world, i, key, step(FIRST_PURGE)).await.unwrap();
        }
    }
    assert!(world.stored(2, key).is_none());
    copy
}

#[tokio::test(start_paused = true)]
async fn a_purge_that_has_only_begun_costs_a_restored_disk_no_write_and_ends() {
    assert_finds(&[PlantedBug::DeletedAfterAnswer], async |bug| {
        let mut world = World::new(3);
        let key = path("b", "k");
        world.bug = bug;
        let mut world = world.started().await;
        let copy = copied_before_a_fence(&mut world, &key).await;
        world.crash(3);
        world.start(&[3]).await;
        restore(&mut world, 1, copy);
        world.start(&[1]).await;
        world
            .within(30, "all have the write", |it| it.is_everywhere(&key) && is_whole(it, 1))
            .await;
        assert_eq!(world.values(2, &key).await, ["v"]);
        assert_eq!(world.metric(1, "starling_alarms_total"), 0.0);
        world.crash(2);
        world.start(&[2]).await;
        world.settle().await;
        order(&world, 2, &key, PurgeOrder::Delete(FIRST_PURGE, Vec::new())).await.is_err()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_restored_disk_raises_an_alarm_if_a_replica_does_not_know_how_a_purge_ended() {
    let mut world = World::new(3).started().await;
    let key = path("b", "k");
    let copy = copied_before_a_fence(&mut world, &key).await;
    // A replica that receives a vnode takes its purge numbers like this.
    let vnodes = &world.member(2).node.replica.vnodes;
    let vnode = world.state(2).vnode_of(&key);
    vnodes
        .take_purge(
            &world.member(2).node.layout.get().unwrap(),
            vnode,
            FIRST_PURGE,
            FIRST_PURGE.next(),
        )
        .await
        .unwrap();
    restore(&mut world, 1, copy);
    world.start(&[1]).await;
    assert!(world.stored(1, &key).is_none());
    assert_eq!(world.member(1).node.acknowledge_alarms(), ["lost-hints"]);
}

/// Stops a node, and returns a copy of its disk. The original loses these spaces, so that it can't deliver their writes.
async fn sole_copy(world: &mut World, i: usize, spaces: &[Space]) -> MemoryStore {
    world.stop(i).await;
    let disk = world.take_disk(i);
    let mut forgetting = Batch::default();
    let copy = disk.crash();
    for space in spaces {
        disk.entries(*space).into_iter().for_each(|(key, _)| forgetting.delete(*space, key));
    }
    disk.commit(forgetting, Syncing::Always).await.unwrap();
    world.put_disk(i, disk);
    copy
}

fn with_short_grace(size: usize) -> World {
    World::new(size).configure(|it| it.gc_grace = Duration::from_secs(2))
}

fn has_no_records(world: &World) -> bool {
    ALL.iter().all(|i| world.count(*i, Space::Records) == 0)
}

async fn purge(world: &World, keys: &[KeyPath]) {
    for key in keys {
        world.delete(1, key).level(Level::All).ok().await;
    }
    world.within(300, "all is purged", has_no_records).await;
}

async fn begin_setting_n(world: &World, n: u8) {
    let change = BucketChange { n: Some(n), ..BucketChange::default() };
    world.member(2).node.change_bucket(Bucket::new("b").unwrap(), Some(change)).await.unwrap();
}

async fn set_n(world: &World, n: u8) {
    begin_setting_n(world, n).await;
    world.settled(120).await;
    world.settle().await;
}

#[tokio::test(start_paused = true)]
async fn a_purge_from_before_the_copy_costs_a_restored_disk_no_hint() {
    for size in [4, 3] {
        let mut world = with_short_grace(size).started().await;
        write_all(&world, 1, &keys(300), "v").await;
        purge(&world, &keys(300)).await;
        if size == 3 {
            world.start_candidate(4, true).await;
            world.within(120, "it joins", |it| it.state(1).nodes.len() == 4).await;
            world.settled(120).await;
        }
        let key = key_outside_of(&world, 4).await;
        let vnode = world.state(1).vnode_of(&key);
        assert!(world.member(1).node.replica.vnodes.purge_number(vnode) >= FIRST_PURGE);
        world.network.isolate(&address(4));
        world.settle().await;
        world.put(4, &key, "v").level(Level::Any).ok().await;
        let copy = sole_copy(&mut world, 4, &[Space::Hints]).await;
        world.network.heal_all();
        world.start(&[4]).await;
        world.settle().await;
        restore(&mut world, 4, copy);
        world.start(&[4]).await;
        world.within(60, "the hint is delivered", |it| it.stored(1, &key).is_some()).await;
        assert_eq!(world.metric(4, "starling_alarms_total"), 0.0);
    }
}

#[tokio::test(start_paused = true)]
async fn keys_that_were_purged_under_another_n_stay_gone() {
    let stay_gone = async |bug, last_n| {
        let mut world = with_short_grace(3);
        world.bug = bug;
        let mut world = world.started().await;
        write_all(&world, 1, &keys(60), "v").await;
        world.settle().await;
        let copy = snapshot(&world, 1);
        set_n(&world, 2).await;
        purge(&world, &keys(60)).await;
        if last_n != 2 {
            set_n(&world, last_n).await;
        }
        restore(&mut world, 1, copy);
        world.start(&[1]).await;
        sleep(Duration::from_secs(20)).await;
        is_whole(&world, 1) && has_no_records(&world)
    };
    assert!(stay_gone(None, 2).await);
    assert_finds(&[PlantedBug::MissedTransitionsIgnored], async |bug| stay_gone(bug, 3).await)
        .await;
}

#[tokio::test(start_paused = true)]
async fn an_old_copy_keeps_its_keys_with_an_alarm_if_no_other_replica_is_complete() {
    let mut world = World::new(3).started().await;
    write_all(&world, 1, &keys(60), "v").await;
    world.settle().await;
    let copy = snapshot(&world, 1);
    set_n(&world, 2).await;
    set_n(&world, 3).await;
    restore(&mut world, 1, copy);
    for i in [2, 3] {
        let node = &world.member(i).node;
        let own = node.layout.get().unwrap().own_vnodes();
        node.replica.vnodes.mark_incomplete(own).await.unwrap();
        sole_copy(&mut world, i, &[Space::Records, Space::Trees]).await;
    }
    world.start(&[2, 3]).await;
    world.start(&[1]).await;
    world.within(120, "all are complete", |it| ALL.iter().all(|i| is_whole(it, *i))).await;
    for key in keys(60) {
        assert_eq!(world.values(2, &key).await, ["v"]);
    }
    assert_eq!(world.member(1).node.acknowledge_alarms(), ["lost-deletions"]);
}

#[tokio::test(start_paused = true)]
async fn a_copy_is_not_marked_as_behind_without_the_note_of_its_state() {
    let mut world = World::new(3).started().await;
    world.stop(1).await;
    world.start(&[1]).await;
    world.settle().await;
    let member = world.member(1);
    let from = world.member(2).node.runtime.settings.id.clone();
    let mark = Mark { start: member.node.runtime.opened.boot.this, position: 0 };
    member.store.fail_next_commit(CommitFault::NotApplied);
    member.node.greetings.past.hear(&from, Opinion { mark, is_lacking: true }, false).await;
    assert!(member.node.greetings.past.has_ended());
    assert!(member.node.greetings.past.behind().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_hint_brings_no_key_back_that_was_purged_before_or_after_a_change_of_n() {
    for (copied_at, purged_at, restored_at) in [(3, 2, 2), (2, 2, 3)] {
        let mut world = with_short_grace(4).started().await;
        let mut n = 3;
        let mut go_to = async |world: &World, next| {
            if std::mem::replace(&mut n, next) != next {
                set_n(world, next).await;
            }
        };
        go_to(&world, copied_at).await;
        let key = key_outside_of(&world, 4).await;
        world.network.isolate(&address(4));
        world.settle().await;
        world.put(4, &key, "v").level(Level::Any).ok().await;
        let copy = snapshot(&world, 4);
        world.network.heal_all();
        world.within(60, "the hint is delivered", |it| it.count(4, Space::Hints) == 0).await;
        world.settle().await;
        go_to(&world, purged_at).await;
        purge(&world, std::slice::from_ref(&key)).await;
        world.settle().await;
        go_to(&world, restored_at).await;
        restore(&mut world, 4, copy);
        world.start(&[4]).await;
        sleep(Duration::from_secs(90)).await;
        assert!(world.values(1, &key).await.is_empty());
        assert_eq!(world.member(4).node.acknowledge_alarms(), ["lost-hints"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_from_an_aborted_change_of_n_brings_no_purged_key_back() {
    let mut world = with_short_grace(4).started().await;
    write_all(&world, 1, &keys(60), "v").await;
    world.settle().await;
    let before = world.count(1, Space::Records);
    world.stop(4).await;
    begin_setting_n(&world, 2).await;
    world.within(30, "node 1 has received keys", |it| it.count(1, Space::Records) > before).await;
    world.member(1).store.sync().await.unwrap();
    let copy = snapshot(&world, 1);
    world.member(2).node.cluster.topology.abort().await.unwrap();
    world.start(&[4]).await;
    world.settle().await;
    world.settled(120).await;
    purge(&world, &keys(60)).await;
    set_n(&world, 2).await;
    restore(&mut world, 1, copy);
    world.start(&[1]).await;
    sleep(Duration::from_secs(20)).await;
    assert!(is_whole(&world, 1) && has_no_records(&world));
}

#[tokio::test(start_paused = true)]
async fn a_restored_sole_replica_raises_an_alarm_that_outlasts_restarts() {
    for is_copied_first in [true, false] {
        let mut world = World::new(3).started().await;
        world.settle().await;
        let first = snapshot(&world, 1);
        set_n(&world, 1).await;
        let copy = if is_copied_first { first } else { snapshot(&world, 1) };
        write_all(&world, 1, &keys(60), "v").await;
        spread_positions().await;
        restore(&mut world, 1, copy);
        world.start(&[1]).await;
        world.settle().await;
        world.stop(1).await;
        world.start(&[1]).await;
        assert_eq!(world.member(1).node.acknowledge_alarms(), ["sole-copy-restored"]);
    }
}
