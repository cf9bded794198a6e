//! How far replicas agree: for each vnode and peer, when the two replicas were last proven to be
//! equal (correctness, section 5). The age of the oldest proof is the *repair debt*.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::layout::{CurrentLayout, Layout, Peer};
use crate::replica::uncompared::Uncompared;
use crate::runtime::Runtime;
use crate::view::PairView;
use starling_types::{NodeId, VnodeId};

pub(crate) struct Proofs {
    runtime: Arc<Runtime>,
    current: Arc<CurrentLayout>,
    uncompared: Arc<Uncompared>,
    /// The layout that the proofs belong to.
    seen: Mutex<Option<Arc<Layout>>>,
    pairs: Mutex<BTreeMap<NodeId, Pair>>,
    /// The node that this one compares with now.
    comparing: Mutex<Option<NodeId>>,
    /// The age of a vnode without a proof counts from this time.
    begun: Instant,
}

#[derive(Debug, Default)]
struct Pair {
    /// When the next comparison is due; `None` means immediately.
    due: Option<Instant>,
    /// When an immediate comparison was last requested.
    requested: Option<Instant>,
    proofs: BTreeMap<VnodeId, Instant>,
    records_repaired: u64,
    bytes_moved: u64,
}

impl Proofs {
    pub(crate) fn new(
        runtime: &Arc<Runtime>,
        current: &Arc<CurrentLayout>,
        uncompared: &Arc<Uncompared>,
    ) -> Self {
        Self {
            runtime: Arc::clone(runtime),
            current: Arc::clone(current),
            uncompared: Arc::clone(uncompared),
            seen: Mutex::default(),
            pairs: Mutex::default(),
            comparing: Mutex::default(),
            begun: Instant::now(),
        }
    }

    /// Whether a comparison with this node is due.
    pub(crate) fn is_due(&self, node: &NodeId) -> bool {
        self.lock().get(node).and_then(|pair| pair.due).is_none_or(|due| due <= Instant::now())
    }

    /// Whether an immediate comparison with a node was requested within this time.
    pub(crate) fn was_requested_within(&self, node: &NodeId, time: Duration) -> bool {
        let requested = self.lock().get(node).and_then(|pair| pair.requested);
        requested.is_some_and(|requested| requested.elapsed() < time)
    }

    /// Sets the node that this one compares with from now on.
    pub(crate) fn set_comparing(&self, node: Option<NodeId>) {
        *self.comparing.lock() = node;
    }

    /// Whether a comparison with `node` is running.
    pub(crate) fn is_comparing_with(&self, node: &NodeId) -> bool {
        let comparing = self.comparing.lock();
        comparing.as_ref() == Some(node)
    }

    /// Plans the next comparison.
    pub(crate) fn plan(&self, node: &NodeId, due: Instant) {
        self.lock().entry(node.clone()).or_default().due = Some(due);
    }

    /// When the first comparison with any of these nodes is due.
    pub(crate) fn next_due<'a>(&self, peers: impl Iterator<Item = &'a NodeId>) -> Option<Instant> {
        let pairs = self.lock();
        let due = |node| pairs.get(node).and_then(|pair| pair.due).unwrap_or_else(Instant::now);
        peers.map(due).min()
    }

    /// Records that these vnodes were equal on both nodes at time `at`, or that all differences that existed at that
    /// time have since been exchanged.
    pub(crate) fn proven(&self, node: &NodeId, vnodes: &[VnodeId], at: Instant) {
        self.uncompared.compared(node, vnodes);
        let mut pairs = self.lock();
        let proofs = &mut pairs.entry(node.clone()).or_default().proofs;
        for vnode in vnodes {
            let proof = proofs.entry(*vnode).or_insert(at);
            *proof = at.max(*proof);
        }
    }

    /// Follows a change of the layout. Vnodes that are no longer shared lose their proofs, and
    /// newly shared ones count as proven now.
    pub(crate) fn follow(&self) {
        let Some(after) = self.current.get() else { return };
        let mut seen = self.seen.lock();
        let Some(before) = seen.replace(Arc::clone(&after)) else { return };
        if before.has_ring_of(&after) && before.peers.len() == after.peers.len() {
            return;
        }
        let now = Instant::now();
        let mut pairs = self.lock();
        for peer in after.others() {
            let shared = after.shared_vnodes(&peer.id);
            let known: BTreeSet<VnodeId> = before.shared_vnodes(&peer.id).into_iter().collect();
            let proofs = &mut pairs.entry(peer.id.clone()).or_default().proofs;
            proofs.retain(|vnode, _| shared.binary_search(vnode).is_ok());
            for vnode in shared.iter().filter(|vnode| !known.contains(vnode)) {
                proofs.entry(*vnode).or_insert(now);
            }
        }
        pairs.retain(|node, _| after.peer(node).is_some());
    }

    /// Counts what was exchanged with a node.
    pub(crate) fn moved(&self, node: &NodeId, records: u64, bytes: u64) {
        let mut pairs = self.lock();
        let pair = pairs.entry(node.clone()).or_default();
        pair.records_repaired += records;
        pair.bytes_moved += bytes;
    }

    /// The records of all exchanges with a node.
    pub(super) fn records_repaired(&self, node: &NodeId) -> u64 {
        self.lock().get(node).map_or(0, |pair| pair.records_repaired)
    }

    /// The age of the oldest proof among all vnodes that are shared with others.
    pub(crate) fn debt(&self, layout: &Layout) -> Duration {
        self.follow();
        let debts = layout.others().filter_map(|peer| self.oldest_proof(layout, peer));
        debts.map(|(_, age)| age).max().unwrap_or_default()
    }

    /// The repair status with each peer, for operators.
    pub(crate) fn pairs(&self, layout: &Layout) -> Vec<PairView> {
        self.follow();
        let view = |peer: &Arc<Peer>| {
            let (vnodes, age) = self.oldest_proof(layout, peer)?;
            let pairs = self.lock();
            let pair = pairs.get(&peer.id);
            Some(PairView {
                node: peer.id.clone(),
                vnodes,
                oldest_proof_seconds: age.as_secs_f64(),
                records_repaired: pair.map_or(0, |pair| pair.records_repaired),
                bytes_moved: pair.map_or(0, |pair| pair.bytes_moved),
            })
        };
        layout.others().filter_map(view).collect()
    }

    /// How many vnodes are shared with a peer, and the age of the oldest proof; `None` if none are
    /// shared.
    fn oldest_proof(&self, layout: &Layout, peer: &Peer) -> Option<(usize, Duration)> {
        let shared = layout.shared_vnodes(&peer.id);
        let pairs = self.lock();
        let proofs = pairs.get(&peer.id).map(|pair| &pair.proofs);
        let proof = |vnode| proofs.and_then(|proofs| proofs.get(vnode)).copied();
        let oldest = shared.iter().map(|vnode| proof(vnode).unwrap_or(self.begun)).min()?;
        Some((shared.len(), oldest.elapsed()))
    }

    /// Locks the pairs, and applies all pending requests for comparisons.
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Pair>> {
        let mut pairs = self.pairs.lock();
        for (node, at) in self.runtime.due.take_comparisons() {
            match node {
                Some(node) => {
                    let pair = pairs.entry(node).or_default();
                    pair.due = None;
                    pair.requested = Some(at);
                }
                None => pairs.values_mut().for_each(|pair| pair.due = None),
            }
        }
        pairs
    }
}
