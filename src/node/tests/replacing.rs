//! Replacing lost nodes, and refilling nodes that have lost their disks.

use super::topology::{
    assert_converged, assert_read_everywhere, join, three_and_a_candidate, write_all,
};
use super::world::{World, id, keys};
use crate::operation::{ChangeRequest, TopologyError};
use starling_storage::MemoryStore;
use starling_types::{Level, Weight};

#[tokio::test(start_paused = true)]
async fn a_lost_node_is_replaced_by_another_and_a_wiped_one_by_itself() {
    let keys = keys(100);
    let mut world = three_and_a_candidate(&keys).await;
    let replace = ChangeRequest {
        replace: [(id(3), id(4))].into(),
        dead: [id(3)].into(),
        ..ChangeRequest::default()
    };
    let alive = world.change(1, replace.clone()).await;
    assert!(matches!(alive, Err(TopologyError::Alive(_))), "{alive:?}");
    world.crash(3);
    world.settle().await;
    write_all(&world, 1, &keys, "w").await;
    world.change(1, replace).await.expect("it is dead");
    world.settled(60).await;
    assert_read_everywhere(&world, &[1, 2, 4], &keys, "w").await;
    world.crash(4);
    world.wipe(4);
    world.start_candidate(4, true).await;
    world.within(60, "it is in again", |world| world.serves(4)).await;
    world.settled(60).await;
    world.settle().await;
    assert_converged(&world, &keys, 3);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_joins_automatically_leaves_a_dead_node_replaceable() {
    let keys = keys(60);
    let mut world = World::new(3).started().await;
    world.settle().await;
    write_all(&world, 1, &keys, "v").await;
    world.crash(3);
    world.settle().await;
    world.start_candidate(4, true).await;
    world.settle().await;
    assert!(world.state(1).transition.is_none() && !world.serves(4));
    let replace = ChangeRequest {
        replace: [(id(3), id(4))].into(),
        dead: [id(3)].into(),
        ..ChangeRequest::default()
    };
    world.change(1, replace).await.expect("nothing else changes");
    world.within(60, "it is in", |world| world.serves(4)).await;
    world.settled(60).await;
    assert_read_everywhere(&world, &[1, 2, 4], &keys, "v").await;
}

#[tokio::test(start_paused = true)]
async fn two_nodes_that_have_lost_their_disks_are_filled_together() {
    let keys = keys(60);
    let mut world = World::new(5).started().await;
    world.settle().await;
    for key in &keys {
        world.put(3, key, "v").level(Level::All).ok().await;
    }
    for lost in [1, 2] {
        world.crash(lost);
    }
    world.settle().await;
    for lost in [1, 2] {
        world.wipe(lost);
        world.start_candidate(lost, false).await;
        world.settle().await;
    }
    assert!(world.state(3).transition.is_none(), "each would wait for the other");
    let change = ChangeRequest {
        replace: [(id(1), id(1)), (id(2), id(2))].into(),
        accept_loss: true,
        ..ChangeRequest::default()
    };
    world.change(3, change).await.expect("nothing else changes");
    world.within(60, "both are in", |world| world.serves(1) && world.serves(2)).await;
    world.settled(60).await;
    assert_read_everywhere(&world, &[1, 2, 3, 4, 5], &keys, "v").await;
}

#[tokio::test(start_paused = true)]
async fn a_wiped_founder_rejoins_a_ring_that_has_grown() {
    let keys = keys(60);
    let mut world = three_and_a_candidate(&keys).await;
    world.change(1, join(4)).await.expect("it fits");
    world.settled(60).await;
    world.crash(3);
    world.settle().await;
    write_all(&world, 1, &keys, "w").await;
    // The node knows the founders from its settings, but the cluster has other nodes by now.
    let durability = world.durability();
    world.put_disk(3, MemoryStore::new(durability));
    world.start_candidate(3, false).await;
    world.settle().await;
    assert!(!world.serves(3));
    let itself = ChangeRequest { replace: [(id(3), id(3))].into(), ..ChangeRequest::default() };
    world.change(1, itself).await.expect("the node awaits its replacement");
    world.within(60, "it is in again", |world| world.serves(3)).await;
    world.settled(60).await;
    world.settle().await;
    assert_read_everywhere(&world, &[1, 2, 3, 4], &keys, "w").await;
    assert_converged(&world, &keys, 3);
}

#[tokio::test(start_paused = true)]
async fn a_dead_gateway_does_not_block_an_automatic_join() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    let gateway =
        ChangeRequest { weight: [(id(3), Weight::ZERO)].into(), ..ChangeRequest::default() };
    world.change(1, gateway).await.expect("it fits");
    world.settled(60).await;
    world.crash(3);
    world.settle().await;
    world.start_candidate(4, true).await;
    world.within(60, "it is in", |world| world.serves(4)).await;
}
