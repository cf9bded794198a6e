//! The decisions behind `shutdown_keeps_quorum`.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::sick_nodes::delay_links;
use super::world::{World, address};

const SECOND: Duration = Duration::from_secs(1);

async fn settled(size: usize) -> World {
    let world = World::new(size).started().await;
    world.settle().await;
    world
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
