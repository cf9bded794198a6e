//! Reconciles vnodes with their old replicas, so that a vnode has the data of every one of them (correctness, section
//! 7, rule 12).
//!
//! 1. Compare the hash tree roots of many vnodes in one message. Equal roots mean equal records.
//! 2. Where roots differ, compare the digests of the differing leaves, page by page. Fetch and merge the records that
//!    are missing or different.
//! 3. Fetch all husks, because hash trees do not include them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::layout::{Layout, Peer};
use crate::peers::calls::PeerFailure;
use crate::runtime::instruments::PlantedBug;
use crate::runtime::pace::Pace;
use crate::transfer::Transfer;
use crate::transfer::incoming::{Passed, TakenIn};
use crate::transfer::receive::Job;
use starling_peer::messages::{Answer, Carried, Request};
use starling_protocol::cluster::{TransitionId, TransitionPhase};
use starling_types::{KeyPath, NodeId, ReplicationFactor, VnodeId};

/// How many vnodes' roots are compared in one message.
const ROOTS_AT_ONCE: usize = 64;

/// How many times roots are compared, and the pause between the comparisons. One comparison is not enough, because a
/// write in flight makes two replicas differ for a moment.
const COMPARISONS: u32 = 4;
const BETWEEN_COMPARISONS: Duration = Duration::from_millis(25);

impl Transfer {
    /// Marks the vnodes whose roots are equal on both sides as reconciled. After the bulk copy, nearly all are equal.
    /// The others are reconciled one by one afterwards.
    pub(super) async fn reconcile_equal(self: &Arc<Self>, layout: &Arc<Layout>, jobs: &[Job]) {
        let Some(transition) = &layout.state.transition else { return };
        let by = layout.state.transition_id().expect("there is one");
        if transition.phase != TransitionPhase::Switch {
            return;
        }
        let mut pace = self.receiving_pace();
        let mut failed = BTreeSet::new();
        for comparison in 0..COMPARISONS {
            let mut open = self.passes_by_peer(layout, jobs, by);
            open.retain(|id, _| !failed.contains(id));
            if open.is_empty() || self.layout.with_ring_of(layout).is_err() {
                return;
            }
            if comparison > 0 {
                tokio::time::sleep(BETWEEN_COMPARISONS).await;
            }
            for (id, passes) in &open {
                for passes in passes.chunks(ROOTS_AT_ONCE) {
                    if let Err(why) = self.reconcile_equal_of(layout, id, by, passes).await {
                        tracing::debug!(peer = %id, %why, "roots can't be compared yet");
                        failed.insert(id.clone());
                        break;
                    }
                    pace.rest(passes.len() as u64 * 32).await;
                }
            }
        }
    }

    /// The old replicas with which vnodes have yet to be reconciled, by node.
    fn passes_by_peer(
        &self,
        layout: &Layout,
        jobs: &[Job],
        by: TransitionId,
    ) -> BTreeMap<NodeId, Vec<(VnodeId, Passed)>> {
        let mut by_peer: BTreeMap<NodeId, Vec<(VnodeId, Passed)>> = BTreeMap::new();
        for job in jobs {
            let taken = self.incoming.get(job.vnode, by);
            for (table, peer) in self.passes_of(layout, job) {
                let passed = Passed::over(table, &peer);
                if !taken.passed.contains(&passed) {
                    by_peer.entry(peer.id.clone()).or_default().push((job.vnode, passed));
                }
            }
        }
        by_peer
    }

    /// Compares the roots of some vnodes with one of their holders, and marks the equal ones as reconciled.
    async fn reconcile_equal_of(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        id: &NodeId,
        by: TransitionId,
        passes: &[(VnodeId, Passed)],
    ) -> anyhow::Result<()> {
        let Some(peer) = layout.peer(id) else { return Ok(()) };
        let root = |(vnode, passed): &(VnodeId, Passed)| {
            let source = VnodeId { table: passed.table, ..*vnode };
            Some(((*vnode, passed.clone()), (source, self.replica.trees.known_root(*vnode)?)))
        };
        let (asked, roots): (Vec<_>, Vec<_>) = passes.iter().filter_map(root).unzip();
        let same = self.reach.same_roots(layout, peer, roots).await?;
        let mut incoming: BTreeMap<VnodeId, TakenIn> = BTreeMap::new();
        for ((vnode, passed), same) in asked.into_iter().zip(same) {
            let Some(same) = same.filter(|same| !same.may_have_husks) else { continue };
            if passed.table == vnode.table {
                self.replica.vnodes.take_purge(layout, vnode, same.purge, same.promised).await?;
            }
            let taken = incoming.entry(vnode).or_insert_with(|| self.incoming.get(vnode, by));
            taken.passed.insert(passed);
        }
        self.keep_taken(layout, incoming).await
    }

    /// Reconciles a vnode with each of its remaining old replicas.
    pub(super) async fn reconcile_all(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        job: &Job,
        by: TransitionId,
    ) -> anyhow::Result<()> {
        let mut failure = None;
        let mut taken = self.incoming.get(job.vnode, by);
        let passed_before = taken.passed.len();
        for (table, peer) in self.passes_of(layout, job) {
            let passed = Passed::over(table, &peer);
            if taken.passed.contains(&passed) {
                continue;
            }
            match self.reconcile(layout, job.vnode, table, &peer).await {
                Ok(()) => drop(taken.passed.insert(passed)),
                Err(why) => failure = Some(self.with_culprit(why, &peer)),
            }
        }
        // One fsync for all replicas.
        if taken.passed.len() > passed_before {
            self.keep_taken(layout, [(job.vnode, taken)].into()).await?;
        }
        failure.map_or(Ok(()), Err)
    }

    /// The old replicas with which a vnode has to be reconciled, and their tables.
    fn passes_of(&self, layout: &Layout, job: &Job) -> Vec<(ReplicationFactor, Arc<Peer>)> {
        let of_table = |table: &ReplicationFactor| {
            let holders = self.old_holders(layout, job.vnode, *table).into_iter();
            let table = *table;
            holders.map(move |peer| (table, peer))
        };
        job.from.iter().flat_map(of_table).collect()
    }

    /// The old replicas in `table` that have to send their data for `vnode`.
    pub(super) fn old_holders(
        &self,
        layout: &Layout,
        vnode: VnodeId,
        table: ReplicationFactor,
    ) -> Vec<Arc<Peer>> {
        let mut holders = layout.present_holders(VnodeId { table, ..vnode });
        let is_me = |peer: &Arc<Peer>| Arc::ptr_eq(peer, layout.this());
        if table == vnode.table {
            holders.retain(|peer| !is_me(peer));
        } else if table > vnode.table
            && holders.iter().any(is_me)
            && self.runtime.instruments.has(PlantedBug::ShrinkWithoutTakeIn)
        {
            holders.retain(is_me);
        }
        holders
    }

    /// Fetches an old replica's records that are missing or different here. The old replica responds only after its
    /// hash tree includes all writes that it accepted in earlier epochs. So equal roots mean equal records. Husks are
    /// not in the tree, and are always fetched.
    pub(super) async fn reconcile(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        vnode: VnodeId,
        table: ReplicationFactor,
        peer: &Arc<Peer>,
    ) -> anyhow::Result<()> {
        let source = VnodeId { table, ..vnode };
        let mut pace = self.receiving_pace();
        let mut after: Option<KeyPath> = None;
        anyhow::ensure!(self.replica.trees.is_ready(vnode), "its hash trees");
        let mut root = self.replica.trees.known_root(vnode);
        let can_skip = table == vnode.table;
        loop {
            let request = match can_skip.then(|| self.replica.trees.known_leaves(vnode)).flatten() {
                Some(leaves) => Request::DigestsOfOtherLeaves { vnode, after, leaves },
                None => {
                    Request::Digests { vnode: source, to: vnode.table, after, root: root.take() }
                }
            };
            let Answer::Digests(page) = self.reach.ask_holder(layout, peer, request).await? else {
                return Err(PeerFailure::WrongAnswer.into());
            };
            if table == vnode.table {
                self.replica.vnodes.take_purge(layout, vnode, page.purge, page.promised).await?;
                self.reach.must_fetch_again(layout, peer, vnode, page.purge).await?;
            }
            let listed = page.entries.len() as u64 * 32;
            let missing = self.source.lacking(vnode, page.entries).await?;
            pace.rest(listed).await;
            self.fetch(layout, source, vnode, missing, peer, &mut pace).await?;
            match page.next {
                Some(next) => after = Some(next),
                None => break,
            }
        }
        let mut after: Option<KeyPath> = None;
        loop {
            let request = Request::Husks { vnode: source, to: vnode.table, after };
            let Answer::Page(page) = self.reach.ask_holder(layout, peer, request).await? else {
                return Err(PeerFailure::WrongAnswer.into());
            };
            let (husks, next) = page.carried();
            self.take_records(layout, vnode, husks, peer, &mut pace).await?;
            match next {
                Some(next) => after = Some(next),
                None => return Ok(()),
            }
        }
    }

    async fn fetch(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        source: VnodeId,
        vnode: VnodeId,
        mut missing: Vec<KeyPath>,
        peer: &Arc<Peer>,
        pace: &mut Pace,
    ) -> anyhow::Result<()> {
        while !missing.is_empty() {
            let request = Request::Fetch { vnode: source, paths: missing.clone() };
            let Answer::Fetched { records } = self.reach.ask_holder(layout, peer, request).await?
            else {
                return Err(PeerFailure::WrongAnswer.into());
            };
            if records.is_empty() {
                return Err(PeerFailure::WrongAnswer.into());
            }
            let rest = missing.split_off(records.len().min(missing.len()));
            let records = missing.into_iter().zip(records);
            let records: Vec<(KeyPath, Carried)> =
                records.filter_map(|(path, record)| Some((path, record?))).collect();
            self.take_records(layout, vnode, records, peer, pace).await?;
            missing = rest;
        }
        Ok(())
    }

    /// Returns the nodes that this vnode still has to reconcile with.
    pub(super) fn open_passes(
        &self,
        layout: &Layout,
        job: &Job,
        taken: &TakenIn,
    ) -> Vec<Arc<Peer>> {
        if self.runtime.instruments.has(PlantedBug::FinishWithoutAllPasses) {
            return Vec::new();
        }
        let is_open = |(table, peer): &(ReplicationFactor, Arc<Peer>)| {
            !taken.passed.contains(&Passed::over(*table, peer))
        };
        self.passes_of(layout, job).into_iter().filter(is_open).map(|(_, peer)| peer).collect()
    }
}
