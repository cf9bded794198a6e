//! A sick node beside other faults. The simulator's family `sick-nodes` has each kind of sickness on its own.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::rounds::{hot_key, named_write};
use super::world::{World, address, id, keys, needs_rule};
use crate::PlantedBug;
use crate::operation::Service;
use crate::view::NodeState;
use starling_peer::messages::{HealthNotice, Resource};
use starling_protocol::operation::{Condition, OperationError};
use starling_types::{KeyPath, Level};

const SLOW: Duration = Duration::from_millis(100);

fn delay_link(world: &World, one: usize, other: usize, by: Duration) {
    world.network.delay(&address(one), &address(other), by..=by);
    world.network.delay(&address(other), &address(one), by..=by);
}

pub(super) fn delay_links(world: &World, node: usize, by: Duration) {
    for other in (1..=9).filter(|other| *other != node) {
        delay_link(world, node, other, by);
    }
}

/// The nodes that `viewer` takes for sick.
pub(super) fn sick_for(world: &World, viewer: usize) -> Vec<usize> {
    let layout = world.member(viewer).node.layout.get().unwrap();
    (1..=9).filter(|i| layout.peer(&id(*i)).is_some_and(|it| it.health.is_sick())).collect()
}

/// A key whose first replica has stepped aside, and its replicas.
async fn with_sick_replica(size: usize) -> (World, KeyPath, Vec<usize>) {
    let world = World::new(size).started().await;
    world.settle().await;
    let (key, replicas) = hot_key(&world);
    delay_links(&world, replicas[0], SLOW);
    world.within(5, "all know", |it| (1..=size).all(|i| sick_for(it, i) == [replicas[0]])).await;
    (world, key, replicas)
}

async fn winners(world: &World, key: &KeyPath, through: &[usize]) -> usize {
    let create = |i: &usize| world.put(*i, key, "v").only_if(Condition::NothingLive).send();
    join_all(through.iter().map(create)).await.iter().flatten().count()
}

#[tokio::test(start_paused = true)]
async fn a_sick_replica_delays_no_quorum_and_still_gets_each_write() {
    let (world, key, replicas) = with_sick_replica(5).await;
    let begun = Instant::now();
    for through in (1..=5).filter(|i| *i != replicas[0]) {
        world.member(through).node.write(named_write(&key, through as u128)).await.unwrap();
        world.put(through, &key, "plain").ok().await;
        assert_eq!(world.values(through, &key).await, ["plain"]);
    }
    assert!(begun.elapsed() < SLOW);
    assert_eq!(world.put(replicas[1], &key, "all").level(Level::All).ok().await.acks.got, 3);
}

#[tokio::test(start_paused = true)]
async fn the_status_names_the_sick_node_until_it_has_returned() {
    let (world, _, replicas) = with_sick_replica(3).await;
    let overview = async || world.member(replicas[1]).node.overview().await.unwrap();
    world.settle().await;
    let view = overview().await;
    assert_eq!(
        view.nodes[replicas[0] - 1].status.as_ref().unwrap().sick.as_deref(),
        Some("network")
    );
    let verdict = view.verdict.unwrap();
    assert_eq!(verdict.code, "network-slow");
    assert!(verdict.sentence.contains(&format!("node-{} is slow: 20", replicas[0])), "{verdict:?}");
    assert_eq!(world.metric(replicas[0], "starling_sick"), 1.0);
    world.network.heal_all();
    sleep(Duration::from_secs(8)).await;
    assert!(overview().await.verdict.unwrap().sentence.contains("othing to do"));
    assert_eq!(world.metric(replicas[0], "starling_sick"), 0.0);
}

#[tokio::test(start_paused = true)]
async fn a_sick_replica_mints_if_no_other_can_and_no_write_goes_in_a_circle() {
    let (world, key, replicas) = with_sick_replica(4).await;
    let send = |through: usize, name| {
        let mut write = named_write(&key, name);
        write.terms.level = Some(Level::One);
        world.member(through).node.write(write)
    };
    world.member(replicas[1]).store.leave_free(Some(0));
    world.member(replicas[2]).store.leave_free(Some(0));
    sleep(Duration::from_secs(1)).await;
    for through in 1..=4 {
        send(through, through as u128).await.unwrap();
    }
    world.member(replicas[0]).store.leave_free(Some(0));
    sleep(Duration::from_secs(1)).await;
    for through in 1..=4 {
        assert!(matches!(send(through, 9).await, Err(OperationError::DiskFull { .. })));
    }
}

#[tokio::test(start_paused = true)]
async fn conditional_writes_meet_although_a_node_reaches_only_the_sick_replica() {
    let (world, key, replicas) = with_sick_replica(4).await;
    let outsider = (1..=4).find(|i| !replicas.contains(i)).unwrap();
    world.network.refuse(&address(outsider), &address(replicas[1]));
    world.network.refuse(&address(outsider), &address(replicas[2]));
    let first = world.member(replicas[1]).node.write(named_write(&key, 1)).await.unwrap();
    let second = world.member(outsider).node.write(named_write(&key, 2)).await.unwrap();
    assert_eq!(first.version.actor(), second.version.actor());
}

#[tokio::test(start_paused = true)]
async fn conditional_writes_meet_at_once_after_a_restart_of_either_minter() {
    for restarted in [0, 1] {
        let (mut world, key, replicas) = with_sick_replica(3).await;
        world.crash(replicas[restarted]);
        if restarted == 0 {
            world.network.heal_all();
        }
        world.start(&[replicas[restarted]]).await;
        assert!(restarted == 1 || sick_for(&world, replicas[1]).is_empty());
        assert_eq!(winners(&world, &key, &replicas).await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_has_missed_the_return_learns_of_it() {
    let (world, _, replicas) = with_sick_replica(4).await;
    world.network.heal_all();
    world.network.cut(&address(replicas[0]), &address(replicas[1]));
    world.within(10, "it returns", |it| sick_for(it, replicas[2]).is_empty()).await;
    assert_eq!(sick_for(&world, replicas[1]), [replicas[0]]);
    world.network.heal_all();
    world.within(2, "the peer asks", |it| sick_for(it, replicas[1]).is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn one_slow_link_makes_neither_end_sick_and_two_sick_nodes_do_not_hide_each_other() {
    let world = World::new(6).started().await;
    delay_link(&world, 1, 2, SLOW);
    sleep(Duration::from_secs(15)).await;
    assert!((1..=6).all(|i| world.metric(i, "starling_stepped_aside_total") == 0.0));
    delay_links(&world, 1, SLOW);
    delay_links(&world, 2, SLOW);
    world.within(5, "both step aside", |it| sick_for(it, 3) == [1, 2]).await;
}

#[tokio::test(start_paused = true)]
async fn only_the_first_plain_write_is_sent_to_a_replica_that_has_fallen_silent() {
    let world = World::new(4).started().await;
    world.settle().await;
    let (key, replicas) = hot_key(&world);
    let outsider = (1..=4).find(|i| !replicas.contains(i)).unwrap();
    world.network.isolate(&address(replicas[0]));
    let put = async |number: u32| {
        sleep(number * Duration::from_millis(50)).await;
        world.put(outsider, &key, "v").send().await.is_ok()
    };
    assert_eq!(join_all((0..10).map(put)).await[1..], [true; 9]);
}

#[tokio::test(start_paused = true)]
async fn a_minter_that_falls_silent_between_the_choice_and_the_probe_gets_no_write() {
    let world = World::new(3).started().await;
    world.settle().await;
    let (key, replicas) = hot_key(&world);
    world.network.isolate(&address(replicas[0]));
    // This leaves a call open, so the replica counts as silent half a second later.
    world.get(replicas[1], &key).await;
    let mut write = world.member(replicas[1]).node.write(named_write(&key, 1));
    assert!((&mut write).now_or_never().is_none());
    tokio::time::advance(5 * SLOW).await;
    write.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn conditional_writes_meet_although_the_sick_node_finds_its_peers_silent() {
    let (world, key, replicas) = with_sick_replica(3).await;
    let first = world.member(replicas[1]).node.write(named_write(&key, 0)).await.unwrap();
    for slow in [3 * SLOW, 4 * SLOW, 7 * SLOW] {
        delay_links(&world, replicas[0], slow);
        for _ in 0..5 {
            sleep(Duration::from_millis(1_300)).await;
            let put = world.put(replicas[0], &key, "v").only_if(Condition::SomethingLive);
            assert_eq!(put.ok().await.version.actor(), first.version.actor());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_minter_that_takes_the_other_replicas_for_down_fails_no_write() {
    let world = World::new(3).started().await;
    world.settle().await;
    let (key, replicas) = hot_key(&world);
    for peer in world.member(replicas[0]).node.layout.get().unwrap().others() {
        peer.set_state(NodeState::Down);
    }
    world.member(replicas[1]).node.write(named_write(&key, 1)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn no_suspicion_outlasts_very_slow_links() {
    let world = World::new(3).started().await;
    let is_up = |world: &World, viewer: usize| {
        let layout = world.member(viewer).node.layout.get().unwrap();
        layout.others().all(|peer| peer.state() == NodeState::Up)
    };
    for slow in [4 * SLOW, 8 * SLOW, 15 * SLOW] {
        for seconds in 4..24 {
            delay_links(&world, 3, slow);
            sleep(Duration::from_secs(seconds)).await;
            delay_links(&world, 3, SLOW / 10);
            sleep(Duration::from_secs(2)).await;
            let what = format!("all are up after {seconds} s at {slow:?}");
            world.within(15, &what, |it| (1..=3).all(|viewer| is_up(it, viewer))).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_sick_node_that_is_cut_off_takes_writes_at_one() {
    let (world, key, replicas) = with_sick_replica(3).await;
    world.network.isolate(&address(replicas[0]));
    for _ in 0..10 {
        world.put(replicas[0], &key, "v").level(Level::One).ok().await;
        sleep(3 * SLOW).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_stays_aside_and_is_named_when_it_gets_too_slow_to_send_its_status() {
    let world = World::new(3).configure(|it| it.membership.suspicion = Duration::from_secs(60));
    let world = world.started().await;
    delay_links(&world, 1, SLOW);
    world.settle().await;
    delay_links(&world, 1, 17 * SLOW);
    sleep(Duration::from_secs(15)).await;
    assert_eq!(sick_for(&world, 1), [1]);
    let verdict = world.member(2).node.overview().await.unwrap().verdict;
    assert!(format!("{verdict:?}").contains("The network of node-1 is slow"), "{verdict:?}");
}

#[tokio::test(start_paused = true)]
async fn a_second_slow_node_does_not_make_the_first_one_return() {
    let (world, _, replicas) = with_sick_replica(4).await;
    delay_links(&world, replicas[1], SLOW);
    sleep(Duration::from_secs(20)).await;
    assert!(sick_for(&world, replicas[2]).contains(&replicas[0]));
}

#[tokio::test(start_paused = true)]
async fn a_slightly_late_response_sends_no_hedged_read_to_a_sick_replica() {
    let (world, key, replicas) = with_sick_replica(3).await;
    delay_link(&world, replicas[1], replicas[2], Duration::from_millis(15));
    for _ in 0..60 {
        world.get(replicas[1], &key).await;
    }
    assert_eq!(world.metric(replicas[1], "starling_hedged_reads_total"), 0.0);
}

#[tokio::test(start_paused = true)]
async fn the_next_minter_sees_the_writes_that_were_on_their_way_when_a_node_stepped_aside() {
    needs_rule(PlantedBug::HandoverNotAwaited, async |world| {
        let mut keys = keys(3_000);
        keys.retain(|key| world.member(1).node.place_of(key).unwrap().1[0] == id(1));
        // The notice can overtake the records.
        for to in [2, 3] {
            world.network.delay(&address(1), &address(to), SLOW / 4..=SLOW * 14 / 5);
        }
        let create_at_old = async |(number, key): (u32, &KeyPath)| {
            sleep(number * Duration::from_millis(3)).await;
            winners(&world, key, &[1]).await
        };
        let create_at_next = async |node: usize| {
            while sick_for(&world, node).is_empty() {
                sleep(Duration::from_millis(1)).await;
            }
            let through = [node];
            join_all(keys.iter().map(|key| winners(&world, key, &through))).await
        };
        let old = join_all((0..).zip(&keys).map(create_at_old));
        let (old, second, third) = tokio::join!(biased; old, create_at_next(2), create_at_next(3));
        (0..keys.len()).all(|key| old[key] + second[key] + third[key] == 1)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_change_of_a_bucket_does_not_wait_long_for_a_disk_that_hangs() {
    let world = World::new(3).started().await;
    world.settle().await;
    let node = &world.member(1).node;
    let _hanging_write = world.member(3).node.cluster.epochs.kept.lock().await;
    let own = world.member(3).node.layout.get().unwrap().this().health.notice();
    let sick = HealthNotice { number: own.number + 1, slow: Some(Resource::DiskWrites), ..own };
    node.layout.get().unwrap().peer(&id(3)).unwrap().health.adopt(sick);
    let begun = Instant::now();
    let patch = serde_json::from_str(r#"{"changes": true}"#).unwrap();
    node.patch_bucket(hot_key(&world).0.bucket, patch).await.unwrap();
    assert!(begun.elapsed() < Duration::from_secs(2), "{:?}", begun.elapsed());
}
