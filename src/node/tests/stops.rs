//! Whether a node may stop, as the status and `shutdown_keeps_quorum` tell.

use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::sick_nodes::delay_links;
use super::world::{World, address, path};
use crate::operation::{BucketPatch, Service};
use crate::view::{ClusterView, NodeState};
use starling_types::{Bucket, Level};

const SECOND: Duration = Duration::from_secs(1);

/// With this much free space, a disk is full, and still takes deletions.
const BELOW_FLOOR: u64 = 200 << 20;

async fn settled(size: usize) -> World {
    let world = World::new(size).started().await;
    world.settle().await;
    world
}

async fn view(world: &World, through: usize) -> ClusterView {
    world.member(through).node.overview().await.unwrap()
}

fn may_stop(view: &ClusterView) -> Vec<bool> {
    view.nodes.iter().map(|node| node.may_stop).collect()
}

/// Three nodes, of which node 3 has stepped aside because of its round trips.
async fn with_distant_node(round_trip: Duration) -> World {
    let world = settled(3).await;
    delay_links(&world, 3, round_trip / 2);
    sleep(30 * SECOND).await;
    assert_eq!(view(&world, 1).await.verdict.unwrap().code, "network-slow");
    world
}

async fn fill_disks(world: &World, nodes: &[usize], free_bytes: u64) {
    for i in nodes {
        world.member(*i).store.leave_free(Some(free_bytes));
    }
    world.settle().await;
}

/// The reason why the node's stop waits.
async fn claim_stop(world: &World, i: usize) -> Option<String> {
    world.member(i).node.claim_stop().await
}

/// Lets the nodes try at the same moments, and returns those that may stop.
async fn stopping(world: &World, nodes: &[usize]) -> Vec<usize> {
    let stop = async |i: usize| {
        for _ in 0..20 {
            if claim_stop(world, i).await.is_none() {
                return Some(i);
            }
            sleep(SECOND).await;
        }
        None
    };
    join_all(nodes.iter().copied().map(stop)).await.into_iter().flatten().collect()
}

#[tokio::test(start_paused = true)]
async fn a_stop_waits_until_a_node_that_is_stopping_is_back() {
    let mut world = settled(3).await;
    assert_eq!(claim_stop(&world, 1).await, None);
    let reason = claim_stop(&world, 3).await;
    assert_eq!(reason.unwrap(), "node-3 can't stop while node-1 is stopping");
    world.stop(1).await;
    assert!(stopping(&world, &[3]).await.is_empty());
    world.start(&[1]).await;
    assert_eq!(stopping(&world, &[3]).await, [3]);
}

#[tokio::test(start_paused = true)]
async fn of_two_simultaneous_stops_exactly_one_goes_ahead() {
    let world = settled(3).await;
    for i in 1..=3 {
        delay_links(&world, i, Duration::from_millis(5));
    }
    assert_eq!(stopping(&world, &[1, 3]).await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_stop_waits_for_a_node_that_is_gone_and_not_declared_down_yet() {
    let mut world = settled(3).await;
    assert_eq!(claim_stop(&world, 1).await, None);
    world.crash(1);
    assert!(stopping(&world, &[3]).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_dead_link_does_not_keep_the_node_at_its_end_from_stopping() {
    let world = settled(3).await;
    world.network.cut(&address(1), &address(2));
    assert_eq!(stopping(&world, &[1]).await, [1]);
}

#[tokio::test(start_paused = true)]
async fn all_running_nodes_stop_together_also_beside_a_down_node() {
    assert_eq!(stopping(&settled(3).await, &[1, 2, 3]).await, [1, 2, 3]);

    let mut world = settled(3).await;
    world.stop(2).await;
    assert!(stopping(&world, &[1]).await.is_empty());
    assert_eq!(stopping(&world, &[1, 3]).await, [1, 3]);
}

#[tokio::test(start_paused = true)]
async fn the_status_lets_no_node_stop_beside_one_that_is_stopping() {
    let world = settled(3).await;
    assert_eq!(claim_stop(&world, 1).await, None);
    assert_eq!(may_stop(&view(&world, 2).await), [true, false, false]);
}

#[tokio::test(start_paused = true)]
async fn no_node_may_stop_beside_one_that_is_silent_or_suspect() {
    let mut world = settled(3).await;
    world.crash(3);
    let mut states = Vec::new();
    while states.last() != Some(&NodeState::Down) {
        let view = view(&world, 1).await;
        assert_eq!(may_stop(&view)[..2], [false, false], "{:?}", view.nodes[2].state);
        states.push(view.nodes[2].state);
        sleep(SECOND / 10).await;
    }
    assert!(states.contains(&NodeState::Suspect), "{states:?}");
}

#[tokio::test(start_paused = true)]
async fn beside_a_node_whose_links_stall_only_that_node_may_stop() {
    for round_trip_ms in [450, 700] {
        let world = with_distant_node(Duration::from_millis(round_trip_ms)).await;
        let view = view(&world, 1).await;
        assert_eq!(may_stop(&view), [false, false, true]);
        assert!(view.verdict.unwrap().why.contains("stop no other node"));
        assert!(stopping(&world, &[1]).await.is_empty());
        assert_eq!(stopping(&world, &[3]).await, [3]);
    }
}

#[tokio::test(start_paused = true)]
async fn beside_a_slow_disk_only_its_node_may_stop() {
    let world = settled(3).await;
    world.member(3).store.report_syncs_of(3 * SECOND);
    world.settle().await;
    assert_eq!(may_stop(&view(&world, 1).await), [false, false, true]);
    assert_eq!(claim_stop(&world, 2).await.unwrap(), "node-2 can't stop while node-3 is slow");
    assert_eq!(claim_stop(&world, 3).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_slow_node_stays_beside_a_stalled_one_and_equally_slow_ones_may_stop() {
    let world = settled(3).await;
    world.member(2).store.report_syncs_of(Duration::from_millis(300));
    world.member(3).store.report_syncs_of(3 * SECOND);
    world.settle().await;
    assert_eq!(may_stop(&view(&world, 1).await), [false, false, true]);
    world.member(1).store.report_syncs_of(3 * SECOND);
    world.member(2).store.report_syncs_of(3 * SECOND);
    world.settle().await;
    assert_eq!(may_stop(&view(&world, 1).await), [true; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_only_far_away_keeps_no_other_from_stopping() {
    let mut world = with_distant_node(Duration::from_millis(200)).await;
    let view = view(&world, 1).await;
    assert_eq!(may_stop(&view), [true; 3]);
    assert!(!view.verdict.unwrap().why.to_lowercase().contains("stop no"));
    assert_eq!(claim_stop(&world, 1).await, None);
    world.stop(1).await;
    world.put(2, &path("b", "k"), "v").ok().await;
}

#[tokio::test(start_paused = true)]
async fn a_full_node_stays_while_reads_need_it() {
    let mut world = settled(3).await;
    fill_disks(&world, &[1, 2, 3], BELOW_FLOOR).await;
    world.stop(3).await;
    world.settle().await;
    assert_eq!(claim_stop(&world, 2).await.unwrap(), "node-2 can't stop while node-3 is not up");
}

#[tokio::test(start_paused = true)]
async fn reads_go_on_after_any_stop_that_is_allowed_beside_a_full_node_that_is_behind() {
    for (free_bytes, allowed) in [(BELOW_FLOOR, [false, true, true]), (0, [false, false, true])] {
        let mut world = with_bucket(&json!({"n": 3})).await;
        let key = path("b", "k");
        fill_disks(&world, &[3], free_bytes).await;
        world.put(1, &key, "missed").ok().await;
        fill_disks(&world, &[2], free_bytes).await;
        sleep(10 * SECOND).await;
        assert_eq!(may_stop(&view(&world, 1).await), allowed);
        world.put(1, &path("b", "lone"), "missed by two").level(Level::One).ok().await;
        sleep(10 * SECOND).await;
        assert_eq!(may_stop(&view(&world, 1).await), allowed);
        world.stop(if allowed[1] { 2 } else { 3 }).await;
        assert_eq!(world.values(1, &key).await, ["missed"]);
    }
}

/// Three nodes with a key in a bucket of these properties.
async fn with_bucket(properties: &Value) -> World {
    let world = settled(3).await;
    let patch: BucketPatch = serde_json::from_value(properties.clone()).unwrap();
    world.member(1).node.patch_bucket(Bucket::new("b").unwrap(), patch).await.unwrap();
    world.settled(60).await;
    world.put(1, &path("b", "k"), "v").ok().await;
    world
}

#[tokio::test(start_paused = true)]
async fn three_full_nodes_restart_in_turn_with_any_kind_of_bucket() {
    for properties in [json!({"n": 3}), json!({"n": 2}), json!({"exact": true})] {
        let mut world = with_bucket(&properties).await;
        fill_disks(&world, &[1, 2, 3], BELOW_FLOOR).await;
        for i in 1..=3 {
            assert_eq!(stopping(&world, &[i]).await, [i], "{properties}");
            world.stop(i).await;
            world.start(&[i]).await;
            fill_disks(&world, &[i], BELOW_FLOOR).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_exact_bucket_serves_reads_while_nodes_without_a_reserve_restart_in_turn() {
    const WITHOUT_RESERVE: u64 = 60 << 20;
    let mut world = with_bucket(&json!({"exact": true})).await;
    let key = path("b", "k");
    fill_disks(&world, &[3], WITHOUT_RESERVE).await;
    world.put(1, &key, "missed").ok().await;
    fill_disks(&world, &[1, 2], WITHOUT_RESERVE).await;
    for i in 1..=3 {
        assert_eq!(stopping(&world, &[i]).await, [i]);
        world.stop(i).await;
        sleep(10 * SECOND).await;
        assert_eq!(world.values(i % 3 + 1, &key).await, ["missed"]);
        world.start(&[i]).await;
        fill_disks(&world, &[i], WITHOUT_RESERVE).await;
    }
}

#[tokio::test(start_paused = true)]
async fn three_nodes_without_space_for_an_exact_log_get_larger_disks_in_turn() {
    let mut world = with_bucket(&json!({"exact": true})).await;
    let mut full = vec![1, 2, 3];
    fill_disks(&world, &full, 0).await;
    // The members can't store the entry of a new leader, so they fall behind.
    let leader = super::exact::leader(&world, 1).await.unwrap();
    world.stop(leader).await;
    world.start(&[leader]).await;
    fill_disks(&world, &[leader], 0).await;
    while !full.is_empty() {
        let view = view(&world, 1).await;
        let next = full.iter().position(|i| view.nodes[i - 1].may_stop);
        let next = full.remove(next.unwrap_or_else(|| panic!("none may stop: {view:?}")));
        assert_eq!(stopping(&world, &[next]).await, [next]);
        world.stop(next).await;
        world.start(&[next]).await;
        world.settle().await;
    }
    assert_eq!(world.values(1, &path("b", "k")).await, ["v"]);
}
