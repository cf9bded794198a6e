//! The messages that replicas exchange during anti-entropy.

use std::time::Duration;

use tokio::time::Instant;

use super::world::{World, id, keys};
use starling_peer::messages::{Answer, KeysOfVnode, Request};
use starling_types::{KeyPath, Level};

/// Simulates a peer that missed six large writes: its request lists these keys with outdated digests (0). Only three of
/// the newer records fit into the response, so the node must ask for only those three keys.
#[tokio::test(start_paused = true)]
async fn a_peer_is_asked_for_old_records_only_once_it_was_sent_the_newer_ones() {
    let world = World::new(3).started().await;
    world.settle().await;
    let node = &world.member(1).node;
    let vnode_of = |key: &KeyPath| node.place_of(key).expect("it serves").0;
    let mut keys = keys(1_000);
    let vnode = vnode_of(&keys[0]);
    keys.retain(|key| vnode_of(key) == vnode);
    keys.truncate(6);
    assert_eq!(keys.len(), 6);
    for key in &keys {
        world.put(1, key, &"v".repeat(400 << 10)).level(Level::All).ok().await;
    }
    let leaves = node.replica.trees.with(vnode, node.layout.shape(), |tree| {
        let of_branch = |branch| {
            let count = tree.leaves(branch).map_or(0, |leaves| leaves.len() as u32);
            (0..count).map(move |within| (branch, within)).collect::<Vec<_>>()
        };
        let places = (0..tree.branches().len() as u32).flat_map(of_branch);
        places.map(|(branch, within)| tree.leaf_index(branch, within)).collect()
    });
    let entries = keys.iter().map(|key| (key.clone(), 0)).collect();
    let request = Request::Keys(vec![KeysOfVnode { vnode, leaves, entries }]);
    let at = node.layout.get().expect("it serves").stamp;
    let deadline = Instant::now() + Duration::from_secs(5);
    let answer = node.repair.answer_exchange(&at, request, &id(2), deadline).await;
    let Ok(Answer::Keys(answers)) = answer else { panic!("{answer:?}") };
    let [Ok(answer)] = &answers[..] else { panic!("{answers:?}") };
    let sent: Vec<&KeyPath> = answer.records.iter().map(|(path, _)| path).collect();
    assert!(answer.has_more && sent.len() == 3, "{sent:?}");
    assert_eq!(answer.wanted.iter().collect::<Vec<_>>(), sent);
}
