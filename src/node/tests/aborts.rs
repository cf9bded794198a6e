//! The effect of an aborted transition on nodes and their data.

use std::time::Duration;

use super::topology::{join, three_and_a_candidate};
use super::world::{World, address, id, keys};
use crate::Phase;
use crate::operation::ChangeRequest;
use starling_types::Level;

/// Cuts node 4 off from some nodes, so that it can't receive its vnodes.
fn keep_from_receiving(world: &World, nodes: &[usize]) {
    for i in nodes {
        let slow = Duration::from_secs(30);
        world.network.delay(&address(4), &address(*i), slow..=slow);
    }
}

/// The dead node's machine comes back while another node is replacing it.
#[tokio::test(start_paused = true)]
async fn a_node_declared_dead_serves_again_once_the_transition_is_aborted() {
    let keys = keys(40);
    let mut world = three_and_a_candidate(&keys).await;
    world.crash(3);
    world.settle().await;
    let replace = ChangeRequest {
        replace: [(id(3), id(4))].into(),
        dead: [id(3)].into(),
        ..ChangeRequest::default()
    };
    world.change(1, replace).await.expect("it fits");
    keep_from_receiving(&world, &[1, 2]);
    world.start_candidate(3, false).await;
    let refuses = |world: &World| {
        let phase = world.member(3).node.runtime.phase.borrow();
        matches!(&*phase, Phase::Refusing(why) if why.contains("declared this node lost"))
    };
    world.within(30, "it learns that it was given up", refuses).await;
    world.member(1).node.cluster.topology.abort().await.expect("one runs");
    world.network.heal_all();
    world.crash(3);
    world.start(&[3]).await;
    world.settled(60).await;
    for key in &keys {
        assert_eq!(world.values(3, key).await, ["v"]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_calls_that_an_abort_has_ended_are_not_reported_as_waits() {
    let world = three_and_a_candidate(&keys(200)).await;
    world.change(1, join(4)).await.expect("it fits");
    world.settled(120).await;
    let hop = Duration::from_millis(300);
    (1..=3).for_each(|i| world.network.delay(&address(i), &address(4), hop..=hop));
    let leave = ChangeRequest { leave: [id(4)].into(), ..ChangeRequest::default() };
    world.change(1, leave).await.expect("it fits");
    tokio::time::sleep(Duration::from_secs(2)).await;
    world.member(4).node.cluster.topology.abort().await.expect("one runs");
    world.settled(60).await;
    world.settle().await;
    for i in 1..=3 {
        let waiting_for = world.member(i).node.transfer.progress().await.waiting_for;
        assert!(waiting_for.is_empty(), "{waiting_for:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_join_that_is_repeated_does_not_advise_to_empty_the_node() {
    let world = three_and_a_candidate(&keys(5)).await;
    world.change(1, join(4)).await.expect("it fits");
    world.settled(120).await;
    let refused = world.change(1, join(4)).await.expect_err("it has joined").to_string();
    assert!(refused.contains("already") && !refused.contains("empty"), "{refused}");
}

/// An abort would lose a write that only the joining node has.
#[tokio::test(start_paused = true)]
async fn a_joining_node_acknowledges_no_write_that_it_alone_has() {
    let keys = keys(10);
    let world = three_and_a_candidate(&keys).await;
    world.change(1, join(4)).await.expect("it fits");
    keep_from_receiving(&world, &[1, 2, 3]);
    world.within(30, "it serves clients", |world| world.serves(4)).await;
    world.network.isolate(&address(4));
    world.settle().await;
    for key in &keys {
        let refused = world.put(4, key, "lost").level(Level::Any).send().await;
        assert!(refused.is_err(), "{refused:?}");
    }
    world.network.rejoin(&address(4));
}
