//! This node's vnodes. They are worked out once for each ring, and shared by the layouts of all its epochs.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Layout, Peer};
use starling_protocol::cluster::{ClusterNode, ClusterState};
use starling_protocol::ring::Table;
use starling_types::{NodeId, VnodeId};

#[derive(Debug)]
pub(super) struct OwnRing {
    own: Vec<VnodeId>,
    next: Vec<VnodeId>,
    /// For each node, the vnodes of `own` that its name has too.
    shared: BTreeMap<NodeId, Vec<VnodeId>>,
}

impl OwnRing {
    /// Reuses the ring of the previous layout if no data can have moved since.
    pub(super) fn of(state: &ClusterState, this: &Peer, before: Option<&Layout>) -> Arc<Self> {
        // Skipped epochs may hide a transition that was aborted, unless one transition has run all the time.
        let is_same = |before: &&Layout| {
            before.state.ring_version() == state.ring_version()
                && (before.state.epoch.next() == state.epoch || state.transition.is_some())
        };
        if let Some(before) = before.filter(is_same) {
            return Arc::clone(&before.ring);
        }
        let vnodes = |listed: Option<&ClusterNode>, tables: &[Table]| -> Vec<VnodeId> {
            let is_listed = listed.is_some_and(|node| node.incarnation == this.incarnation);
            tables.iter().filter(|_| is_listed).flat_map(|it| vnodes_in(it, &this.id)).collect()
        };
        let own = vnodes(state.node(&this.id), &state.tables);
        let next = state.transition.as_ref().map(|next| vnodes(next.node(&this.id), &next.tables));
        let mut shared: BTreeMap<NodeId, Vec<VnodeId>> = BTreeMap::new();
        for vnode in &own {
            let table = state.table(vnode.table).expect("the vnode is from a table");
            for id in table.replicas(vnode.partition) {
                shared.entry(id.clone()).or_default().push(*vnode);
            }
        }
        Arc::new(Self { own, next: next.unwrap_or_default(), shared })
    }
}

fn vnodes_in(table: &Table, node: &NodeId) -> impl Iterator<Item = VnodeId> {
    table.vnodes_of(node).map(|partition| VnodeId { table: table.factor(), partition })
}

impl Layout {
    /// Whether no data has had to move or to be removed between two layouts of this node. Work on vnodes that began in
    /// one of them can go on in the other (correctness, section 7, rule 22).
    pub(crate) fn has_ring_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.ring, &other.ring)
    }

    /// The vnodes that this node and another one both hold at present, in the order of tables and partitions. Both
    /// nodes get the same list.
    pub(crate) fn shared_vnodes(&self, other: &NodeId) -> Vec<VnodeId> {
        let listed = self.state.node(other).zip(self.peer(other));
        let is_present = listed.is_some_and(|(node, peer)| peer.incarnation == node.incarnation);
        self.ring.shared.get(other).filter(|_| is_present).cloned().unwrap_or_default()
    }

    /// The present vnodes of this node, over all tables.
    pub(crate) fn own_vnodes(&self) -> Vec<VnodeId> {
        self.ring.own.clone()
    }

    /// The vnodes of this node after the running transition.
    pub(crate) fn next_vnodes(&self) -> Vec<VnodeId> {
        self.ring.next.clone()
    }
}
