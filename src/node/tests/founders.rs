//! Empty nodes that have no list of founders.

use std::time::Duration;

use super::world::{World, address, id, path};
use crate::operation::{ChangeRequest, JoinRequest};
use starling_peer::loopback::Link;
use starling_storage::{Durability, MemoryStore};
use starling_types::Level;

/// Nodes with identical settings, whose `join` lists the addresses of nodes 1 to 5.
fn pods(expected: usize) -> World {
    World::new(0).configure(|settings| {
        settings.join = (1..=5).map(address).collect();
        settings.expected_nodes = Some(expected);
        settings.auto_join = true;
    })
}

async fn assert_one_cluster(world: &World, size: usize) {
    let has_all =
        |world: &World| (1..=size).all(|i| world.serves(i) && world.state(i).nodes.len() == size);
    world.within(120, "all are members", has_all).await;
    world.settled(60).await;
    world.put(size, &path("b", "k"), "v").level(Level::All).ok().await;
    assert_eq!(world.values(1, &path("b", "k")).await, ["v"]);
}

#[tokio::test(start_paused = true)]
async fn the_expected_nodes_form_one_cluster_and_a_further_one_joins() {
    let mut world = pods(4);
    for i in 1..=3 {
        world.launch(i).await;
    }
    world.settle().await;
    assert!(world.why_not(1).contains("found node-1, node-2, node-3"), "{}", world.why_not(1));
    world.launch(4).await;
    assert_one_cluster(&world, 4).await;
    world.launch(5).await;
    assert_one_cluster(&world, 5).await;
}

#[tokio::test(start_paused = true)]
async fn more_nodes_than_expected_form_one_cluster_however_their_starts_overlap() {
    for apart_ms in [0, 1, 3, 7, 50, 110, 205] {
        let mut world = pods(3);
        let delay = Duration::ZERO..=Duration::from_millis(5);
        world.network.set_climate(Link { delay, ..<_>::default() });
        // Each later node has a lower name, and so would be preferred as a founder.
        for i in (1..=5).rev() {
            world.launch(i).await;
            tokio::time::sleep(Duration::from_millis(apart_ms)).await;
        }
        assert_one_cluster(&world, 5).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_disk_is_not_mounted_forms_no_second_cluster() {
    let world = World::new(1).configure(|settings| settings.initial_nodes.clear()).started().await;
    let key = path("b", "k");
    world.put(1, &key, "v").ok().await;
    let mut world = world.configure(|settings| settings.join = vec![address(1)]);
    world.launch(2).await;
    world.launch(3).await;
    world.settle().await;
    let join = [2, 3].map(|i| JoinRequest { id: id(i), peer: None, zone: None, weight: None });
    world
        .change(1, ChangeRequest { join: join.into(), ..<_>::default() })
        .await
        .expect("they join");
    world.settle().await;
    world.settled(60).await;
    let mut world = world.configure(|settings| settings.join.clear());
    world.stop(1).await;
    let disk = world.take_disk(1);
    world.put_disk(1, MemoryStore::new(Durability::Sync));
    world.launch(1).await;
    world.settle().await;
    let named = format!("--rebuild --join {},{}", address(2), address(3));
    assert!(world.why_not(1).contains(&named), "{}", world.why_not(1));
    world.crash(1);
    world.put_disk(1, disk);
    world.start(&[1]).await;
    assert_eq!(world.values(1, &key).await, ["v"]);
}
