//! Nodes that come back at other addresses.

use std::time::Duration;

use tokio::time::Instant;

use super::world::{World, address, path};
use crate::operation::Service;
use starling_types::Level;

const ALL: [usize; 3] = [1, 2, 3];

/// Whether every node sends its requests to these addresses, and considers all nodes up.
fn are_at(world: &World, places: [usize; 3]) -> bool {
    ALL.iter().all(|i| {
        let layout = world.member(*i).node.layout.get().expect("it has one");
        let is_there =
            |j: &usize| j == i || layout.peers[j - 1].address() == address(places[j - 1]);
        world.serves(*i) && ALL.iter().all(is_there) && layout.others().all(|peer| peer.is_up())
    })
}

async fn assert_all_work(world: &World, value: &str) {
    for i in ALL {
        let key = path("b", &format!("{value}-{i}"));
        world.put(i, &key, value).level(Level::All).ok().await;
        assert!(world.is_everywhere(&key));
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_returns_at_a_new_address_and_peers_remember_it() {
    let mut world = World::new(3).started().await;
    world.stop(3).await;
    world.settle().await;
    world.places.insert(3, 13);
    world.start(&[3]).await;
    world.within(3, "it is found", |world| are_at(world, [1, 2, 13])).await;
    assert_all_work(&world, "moved").await;
    for i in ALL {
        let view = world.member(i).node.cluster().expect("it serves");
        assert_eq!(view.nodes[2].peer, address(13).to_string());
    }
    // Keep node 3 from announcing its address again.
    world.network.cut(&address(13), &address(1));
    world.crash(1);
    world.start(&[1]).await;
    assert_eq!(
        world.member(1).node.layout.get().expect("it has one").peers[2].address(),
        address(13)
    );
}

#[tokio::test(start_paused = true)]
async fn two_nodes_swap_their_addresses() {
    let mut world = World::new(3).started().await;
    world.crash(1);
    world.crash(2);
    world.places.extend([(1, 2), (2, 1)]);
    world.start(&[1, 2]).await;
    world.within(5, "they are found", |world| are_at(world, [2, 1, 3])).await;
    assert_all_work(&world, "swapped").await;
}

#[tokio::test(start_paused = true)]
async fn all_nodes_move_at_once_and_know_the_new_address_of_only_one() {
    let mut world = World::new(3).started().await;
    for i in ALL {
        world.stop(i).await;
        world.places.insert(i, 10 + i);
    }
    let mut world = world.configure(|settings| {
        settings.initial_nodes.clear();
        settings.join = vec![address(11)];
    });
    let begun = Instant::now();
    world.start(&ALL).await;
    world.within(15, "they are found", |world| are_at(world, [11, 12, 13])).await;
    assert_all_work(&world, "all").await;
    assert!(begun.elapsed() < Duration::from_secs(15), "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn an_address_is_not_used_before_it_has_answered() {
    let mut world = World::new(3).started().await;
    world.stop(3).await;
    world.places.insert(3, 13);
    [1, 2].into_iter().for_each(|i| world.network.refuse(&address(i), &address(13)));
    world.start(&[3]).await;
    world.settle().await;
    assert_eq!(
        world.member(1).node.layout.get().expect("it has one").peers[2].address(),
        address(3)
    );
    world.network.heal_all();
    world.within(10, "it is found", |world| are_at(world, [1, 2, 13])).await;
}

#[tokio::test(start_paused = true)]
async fn a_process_without_the_secret_of_the_directory_is_not_followed() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    let mut lineage = world.member(3).node.runtime.opened.lineage.clone();
    lineage.secret += 1;
    world.member(3).node.disk.directory().keep_lineage(&lineage).await.expect("it is stored");
    world.crash(3);
    world.places.insert(3, 13);
    world.start(&[3]).await;
    world.settle().await;
    assert_eq!(
        world.member(1).node.layout.get().expect("it has one").peers[2].address(),
        address(3)
    );
}
