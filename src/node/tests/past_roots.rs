//! Transitions skip the key-by-key comparison of vnodes whose hash tree roots are equal.

use super::topology::{assert_converged, join, three_and_a_candidate, write_all};
use super::world::{World, id, keys};
use crate::Node;
use starling_peer::messages::{Answer, Request};
use starling_types::{KeyPath, VnodeId};
use std::sync::Arc;

/// If nothing differs, neither new nor former replicas list their records.
#[tokio::test(start_paused = true)]
async fn a_transition_of_an_idle_cluster_lists_no_keys() {
    let keys = keys(200);
    let world = three_and_a_candidate(&keys).await;
    world.change(1, join(4)).await.expect("it fits");
    world.settled(60).await;
    assert_converged(&world, &keys, 3);
    let sent = |message: &str| -> usize { (1..=4).map(|i| sent_by(&world, i, message)).sum() };
    assert!(sent("page") > 0 && sent("same-roots") > 0);
    for list in ["digests", "husks", "lacks", "fetch"] {
        assert_eq!(sent(list), 0, "{list}");
    }
}

/// The number of a node's metric series for one kind of message: one for each peer and outcome.
fn sent_by(world: &World, i: usize, message: &str) -> usize {
    let text = world.member(i).metrics.encode();
    let label = format!("message=\"{message}\"");
    let is_it = |line: &&str| line.starts_with("starling_replica_calls") && line.contains(&label);
    text.lines().filter(is_it).count()
}

/// The keys are still listed if the hash tree is marked as possibly wrong.
#[tokio::test(start_paused = true)]
async fn a_replica_with_the_same_root_lists_no_keys_during_reconciliation() {
    let keys = keys(50);
    let world = World::new(1).started().await;
    write_all(&world, 1, &keys, "v").await;
    let node = &world.member(1).node;
    let (vnode, _) = node.place_of(&keys[0]).expect("it serves");
    let listed = async |root| {
        let request = Request::Digests { vnode, to: vnode.table, after: None, root };
        match node.transfer.source.answer_receiver(request).await {
            Ok(Answer::Digests(page)) => page.entries.len(),
            other => panic!("{other:?}"),
        }
    };
    let root = node.replica.trees.known_root(vnode);
    let all = listed(None).await;
    assert!(all > 0 && root.is_some());
    assert_eq!(listed(root).await, 0);
    assert_eq!(listed(root.map(|root| root ^ 1)).await, all);
    let known = root.expect("its trees are loaded");
    assert_eq!(same_roots(node, &[(vnode, known), (vnode, known ^ 1)]).await, [true, false]);
    node.replica.trees.doubt(vnode);
    assert_eq!(listed(root).await, all, "it may lack something");
    assert_eq!(same_roots(node, &[(vnode, known)]).await, [false]);
    assert_eq!(node.replica.trees.known_root(vnode), None);
}

/// For each vnode, whether the node confirms the given root.
async fn same_roots(node: &Arc<Node>, roots: &[(VnodeId, u64)]) -> Vec<bool> {
    match node.transfer.source.answer_receiver(Request::SameRoots(roots.to_vec())).await {
        Ok(Answer::SameRoots(same)) => same.iter().map(Option::is_some).collect(),
        other => panic!("{other:?}"),
    }
}

/// The replica still confirms its earlier root after clients' writes, but not after it has detected data loss.
#[tokio::test(start_paused = true)]
async fn a_replica_knows_the_root_that_a_former_holder_left_with() {
    let keys = keys(50);
    let world = three_and_a_candidate(&keys).await;
    world.change(1, join(4)).await.expect("it fits");
    world.within(60, "it finishes", |world| !world.state(1).former.is_empty()).await;
    let node = &world.member(1).node;
    let is_shared = |key: &&KeyPath| {
        let (vnode, replicas) = node.place_of(key).expect("it serves");
        replicas.contains(&id(1)) && world.state(1).has_former(vnode.partition)
    };
    let key =
        keys.iter().find(is_shared).expect("node-4 received three quarters of the partitions");
    let (vnode, _) = node.place_of(key).expect("it serves");
    let left_with = (vnode, node.replica.trees.known_root(vnode).expect("its trees are loaded"));
    world.put(1, key, "later").ok().await;
    assert_ne!(node.replica.trees.known_root(vnode), Some(left_with.1));
    assert_eq!(same_roots(node, &[left_with, (vnode, left_with.1 ^ 1)]).await, [true, false]);
    // Missing data in any vnode invalidates the past roots of all vnodes.
    let mut vnodes = keys.iter().filter_map(|key| Some(node.place_of(key)?.0));
    let other = vnodes.find(|other| *other != vnode).expect("there are several");
    node.replica.mark_incomplete(other).await.expect("kept");
    assert_eq!(same_roots(node, &[left_with]).await, [false]);
}
