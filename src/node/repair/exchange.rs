//! Anti-entropy: two replicas compare their hash trees and exchange what differs, in both directions
//! (Dynamo, section 4.7; correctness, section 5).
//!
//! ```text
//! initiator                                  peer
//!   roots of all shared vnodes    ─────────▶   which differ              equal: one round trip
//!   branches of those             ─────────▶   which differ
//!   leaves of those               ─────────▶   which differ
//!   parts of large leaves         ─────────▶   which differ              repeated until they are small
//!   (key, digest) of those        ─────────▶   what it wants; records that differ or are missing
//!   merges; then the records that the peer wants  ─▶  merges; returns merged records that differ
//! ```
//!
//! Records are merged, each under its key's lock. Husks are not in the trees. A node that receives a record for a
//! husk's key responds with the husk.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::layout::{Layout, Peer};
use crate::peers::calls::PeerFailure;
use crate::repair::Repair;
use crate::repair::parcel::Parcel;
use crate::repair::progress::Progress;
use crate::repair::turns::{Comparison, TURN};
use crate::runtime::Phase;
use crate::runtime::pace::Pace;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_peer::messages::{Answer, Refusal, Request};
use starling_protocol::cluster::StateStamp;
use starling_protocol::merkle::{LeafIndex, packed};
use starling_types::{KeyPath, NodeId, VnodeId};

/// How long one message may take.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// How soon a comparison that failed is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// How long a comparison is postponed while hint delivery or another comparison is under way.
const LATER: Duration = Duration::from_secs(1);

/// How many parcels (sets of vnodes that share messages) are exchanged at once, and how many vnodes each holds at most.
/// While clients are served, vnodes are exchanged one at a time instead.
const PARCELS_TOGETHER: usize = 4;
const VNODES_IN_A_PARCEL: usize = 8;

/// How many vnodes have their branch hashes compared in one message.
const VNODES_AT_ONCE: usize = 128;

/// How many keys one response asks for.
pub(super) const KEYS_AT_ONCE: usize = 4_096;

/// How many leaves are listed in one message.
pub(super) const LEAVES_AT_ONCE: usize = 1_024;

/// The size limit for the records of one message. A larger record is sent alone.
pub(super) const RECORD_BYTES: usize = 1 << 20;

/// A root that no tree has, except by a collision.
const UNKNOWN_ROOT: u64 = u64::MAX;

/// Why two replicas of a vnode were not made equal.
pub(super) type Failure = PeerFailure;

/// Compares this node's replicas with each peer's, on schedule.
pub(super) struct Comparing {
    repair: Arc<Repair>,
    /// The long repairs that go on with the next comparison.
    paused: BTreeMap<NodeId, Progress>,
}

impl Comparing {
    pub(super) fn new(repair: &Arc<Repair>) -> Self {
        Self { repair: Arc::clone(repair), paused: BTreeMap::new() }
    }
}

impl Recurring for Comparing {
    const NAME: &'static str = "anti-entropy";
    const LOW_PRIORITY: bool = true;

    async fn due(&mut self) {
        let next = self.repair.next_comparison();
        tokio::select! {
            biased;
            () = self.repair.runtime.due.comparing.notified() => {}
            () = tokio::time::sleep_until(next) => {}
        }
        // Wait until the node serves. Otherwise this task would spin without doing anything.
        self.repair.runtime.phase.wait_for(|phase| *phase == Phase::Serving).await;
    }

    async fn round(&mut self, report: &Report) -> RoundOutcome {
        let failure = self.repair.compare_with_all(&mut self.paused, report).await;
        failure.map_or(RoundOutcome::Done, RoundOutcome::Failed)
    }
}

impl Repair {
    fn next_comparison(&self) -> Instant {
        self.proofs.follow();
        let layout = self.layout.get().expect("only a serving node compares");
        let up = layout.others().filter(|peer| peer.is_up()).map(|peer| &peer.id);
        let idle = Instant::now() + self.runtime.settings.repair.interval;
        self.proofs.next_due(up).unwrap_or(idle)
    }

    /// Runs all due comparisons. Returns the last error, if any.
    async fn compare_with_all(
        self: &Arc<Self>,
        paused: &mut BTreeMap<NodeId, Progress>,
        report: &Report,
    ) -> Option<String> {
        let mut failure = None;
        let layout = self.layout.get().expect("only a serving node compares");
        self.turns.keep_only(|id| layout.peer(id).is_some());
        paused.retain(|id, _| layout.peer(id).is_some_and(|peer| peer.is_up()));
        if let Err(error) = self.replica.read_doubted_trees().await {
            tracing::error!(%error, "a hash tree could not be rebuilt");
        }
        for peer in layout.others().filter(|peer| peer.is_up() && self.proofs.is_due(&peer.id)) {
            if *self.runtime.phase.borrow() != Phase::Serving {
                return failure;
            }
            let interval = self.runtime.settings.repair.interval;
            // Schedule the next comparison first. Doing so afterwards would overwrite a request for an immediate
            // comparison that arrives meanwhile.
            self.proofs
                .plan(&peer.id, Instant::now() + jittered(interval, self.runtime.random.u64()));
            if self.is_receiving_hints(&peer.id) {
                self.proofs.plan(&peer.id, Instant::now() + LATER);
                continue;
            }
            self.proofs.set_comparing(Some(peer.id.clone()));
            report.at(format!("with {}", peer.id));
            let progress = paused.remove(&peer.id).unwrap_or_else(|| Progress::new(self, &peer.id));
            let progress = Mutex::new(progress);
            let compared = self.compare_with(peer, |it| progress.lock().advance(it, report)).await;
            self.proofs.set_comparing(None);
            if compared == Err(PeerFailure::Refused(Refusal::Later)) {
                paused.extend(progress.into_inner().paused().map(|it| (peer.id.clone(), it)));
            }
            if let Err(why) = compared {
                tracing::debug!(peer = %peer.id, %why, "comparing hash trees failed");
                if why != PeerFailure::Refused(Refusal::Later) {
                    failure = Some(format!("with {}: {why}", peer.id));
                }
                self.plan_retry(&peer.id, &why);
            }
        }
        failure
    }

    fn plan_retry(&self, peer: &NodeId, why: &Failure) {
        let interval = self.runtime.settings.repair.interval;
        let pause = match why {
            PeerFailure::Refused(Refusal::Later) => LATER,
            // Each attempt sends some records of every vnode in vain.
            PeerFailure::Refused(Refusal::DiskFull) => interval,
            _ => RETRY_AFTER.min(interval),
        };
        self.proofs.plan(peer, Instant::now() + jittered(pause, self.runtime.random.u64()));
    }

    /// Whether hints are being delivered to a node that has just returned. A comparison should wait, because the hints
    /// repair most differences. Turns false after one repair interval, in case the delivery keeps failing.
    pub(super) fn is_receiving_hints(&self, node: &NodeId) -> bool {
        let interval = self.runtime.settings.repair.interval;
        self.replica.hints.has_for(node) && self.proofs.was_requested_within(node, interval)
    }

    /// Compares all shared vnodes with a peer's, and exchanges what differs. Calls `progress` with the part that is done.
    /// Fails with [`Refusal::Later`] if the rest has to wait.
    async fn compare_with(
        self: &Arc<Self>,
        peer: &Arc<Peer>,
        progress: impl Fn(f64) + Sync,
    ) -> Result<(), Failure> {
        let layout = self.layout.get().expect("only a serving node compares");
        let shared = layout.shared_vnodes(&peer.id);
        if shared.is_empty() {
            return Ok(());
        }
        // Check this before the roots are taken. The end of the work on the trees asks for a new comparison.
        let ready: Vec<bool> = shared.iter().map(|it| self.replica.trees.is_ready(*it)).collect();
        let begun = Instant::now();
        // The peer must not take a tree that may be wrong for an equal one.
        let root = |vnode: &VnodeId| self.replica.trees.known_root(*vnode).unwrap_or(UNKNOWN_ROOT);
        let roots = packed(&shared.iter().map(root).collect::<Vec<_>>());
        let mut exchange = Exchange::new(self, &layout, peer);
        exchange.moved.bytes += roots.len() as u64;
        let places = exchange.ask(Request::Roots(roots)).await?.pop().unwrap_or_default();
        let places: BTreeSet<u32> = places.into_iter().collect();
        let of = |is_different: bool| -> Vec<VnodeId> {
            let wanted = (0..).zip(&shared).filter(|(at, _)| places.contains(at) == is_different);
            wanted.filter(|(at, _)| ready[*at as usize]).map(|(_, vnode)| *vnode).collect()
        };
        let differ = of(true);
        let equal = of(false);
        let prove = |mut vnodes: Vec<VnodeId>| {
            vnodes.retain(|vnode| self.replica.trees.known_root(*vnode).is_some());
            self.proofs.proven(&peer.id, &vnodes, begun);
        };
        prove(equal);
        let mut failure = None;
        for (vnodes, before) in differ.chunks(VNODES_AT_ONCE).zip((0..).step_by(VNODES_AT_ONCE)) {
            let progress = |leaves: usize, of: usize| {
                let of_these = (vnodes.len() * leaves) as f64 / of.max(1) as f64;
                progress((f64::from(before) + of_these) / differ.len() as f64);
            };
            match exchange.vnodes(vnodes, progress).await {
                Ok(done) => prove(done),
                // The peer's trees become ready in this order, so it would refuse the later ones too.
                Err(error @ PeerFailure::Refused(Refusal::Later)) => {
                    failure = failure.or(Some(error));
                    break;
                }
                Err(error) => failure = Some(error),
            }
            if exchange.has_yielded {
                failure = failure.or(Some(PeerFailure::Refused(Refusal::Later)));
                break;
            }
            if *self.runtime.phase.borrow() != Phase::Serving {
                break;
            }
        }
        self.count_moved(&peer.id, exchange.moved);
        if let Some(why) = &exchange.unfinished {
            self.plan_retry(&peer.id, why);
        } else if self.turns.is_large(&Comparison::OwnWith(peer.id.clone())) {
            // The next comparison tells the peer that this one has ended, so that another one gets its turn.
            self.proofs.plan(&peer.id, Instant::now());
        }
        failure.map_or(Ok(()), Err)
    }

    pub(super) fn count_moved(&self, peer: &NodeId, Moved { records, bytes }: Moved) {
        self.proofs.moved(peer, records, bytes);
        self.runtime.metrics.repaired(peer, records, bytes);
    }
}

/// One comparison with one peer.
struct Exchange<'a> {
    repair: &'a Arc<Repair>,
    at: StateStamp,
    peer: &'a Arc<Peer>,
    /// Shared by the parcels.
    pace: tokio::sync::Mutex<Pace>,
    /// The hashes of the trees. Each parcel counts its own traffic.
    moved: Moved,
    begun: Instant,
    /// The exchange stopped early, to let another comparison run.
    has_yielded: bool,
    /// Why some vnodes are left, although others were made equal.
    unfinished: Option<Failure>,
}

/// The traffic of an exchange.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Moved {
    pub(super) records: u64,
    /// The total size of hashes, keys and records.
    pub(super) bytes: u64,
}

impl Moved {
    pub(super) const fn since(self, earlier: Self) -> Self {
        Self { records: self.records - earlier.records, bytes: self.bytes - earlier.bytes }
    }
}

impl<'a> Exchange<'a> {
    fn new(repair: &'a Arc<Repair>, layout: &Layout, peer: &'a Arc<Peer>) -> Self {
        let pace = Pace::new(&repair.runtime, repair.runtime.settings.repair.max_bytes_per_second);
        let moved = Moved::default();
        let begun = Instant::now();
        Self {
            repair,
            at: layout.stamp,
            peer,
            pace: pace.into(),
            moved,
            begun,
            has_yielded: false,
            unfinished: None,
        }
    }

    /// Whether this has taken long, and a comparison with another peer is due.
    fn should_yield(&self) -> bool {
        let layout = self.repair.layout.get().expect("only a serving node compares");
        let mut others = layout.others().filter(|other| other.is_up() && other.id != self.peer.id);
        self.begun.elapsed() > TURN && others.any(|other| self.repair.proofs.is_due(&other.id))
    }

    /// Parcels begin at once, so their first messages must fit into a second of the speed limit.
    fn parcels_together(&self) -> usize {
        let runtime = &self.repair.runtime;
        let allowed = match runtime.settings.repair.max_bytes_per_second as usize {
            0 => PARCELS_TOGETHER,
            limit => (limit / RECORD_BYTES).clamp(1, PARCELS_TOGETHER),
        };
        runtime.merges_together(allowed)
    }

    /// Asks which hashes differ.
    async fn ask(&self, request: Request) -> Result<Vec<Vec<u32>>, Failure> {
        match call(self.repair, &self.at, self.peer, request).await? {
            Answer::Differing(places) => Ok(places),
            _ => Err(PeerFailure::WrongAnswer),
        }
    }

    /// Exchanges what differs in some vnodes. Returns the vnodes that are done. Calls `progress` with the leaves that
    /// are done, and with all leaves.
    async fn vnodes(
        &mut self,
        vnodes: &[VnodeId],
        progress: impl Fn(usize, usize) + Sync,
    ) -> Result<Vec<VnodeId>, Failure> {
        let leaves = self.differing_leaves(vnodes).await?;
        let (equal, left): (Vec<_>, Vec<_>) =
            leaves.into_iter().partition(|(_, leaves)| leaves.is_empty());
        let mut left = VecDeque::from(left);
        // Vnodes without differing leaves have become equal meanwhile.
        let mut done: Vec<VnodeId> = equal.into_iter().map(|(vnode, _)| vnode).collect();
        let mut failure = None;
        let repair = self.repair;
        let at = self.at;
        let peer = self.peer;
        let all = left.iter().map(|(_, leaves)| leaves.len()).sum();
        let finished = AtomicUsize::new(0);
        let advance = |more| progress(finished.fetch_add(more, Ordering::Relaxed) + more, all);
        advance(0);
        while !left.is_empty() && !self.has_yielded {
            // A drop may have begun meanwhile.
            left.retain(|(vnode, _)| repair.replica.trees.is_ready(*vnode));
            let is_quiet = !self.pace.get_mut().are_clients_served();
            let (parcels, of_vnodes) =
                if is_quiet { (self.parcels_together(), VNODES_IN_A_PARCEL) } else { (1, 1) };
            let mut together = Vec::new();
            while together.len() < parcels && !left.is_empty() {
                let parcel = left.drain(..of_vnodes.min(left.len()));
                let leaves = parcel
                    .flat_map(|(vnode, leaves)| leaves.into_iter().map(move |leaf| (vnode, leaf)));
                let parcel = Parcel::new(repair, at, peer, &self.pace, &advance);
                together.push(parcel.exchange(leaves.collect()));
            }
            let mut bytes = 0;
            // Most parcels need one message. They share one rest, which then stalls none of them.
            for delivered in join_all(together).await {
                match delivered {
                    Ok(delivered) => {
                        bytes += delivered.last_bytes;
                        done.extend(delivered.done);
                        failure = delivered.failure.or(failure);
                    }
                    Err(error @ PeerFailure::Transport(_)) => return Err(error),
                    Err(PeerFailure::Refused(Refusal::Later)) => self.has_yielded = true,
                    Err(error) => failure = Some(error),
                }
            }
            self.pace.get_mut().rest(bytes).await;
            self.has_yielded |= !left.is_empty() && self.should_yield();
        }
        if let Some(why) = failure {
            tracing::debug!(peer = %self.peer.id, %why, "a vnode could not be synchronized yet");
            if done.is_empty() {
                return Err(why);
            }
            self.unfinished = Some(why);
        }
        Ok(done)
    }

    async fn differing_leaves(
        &mut self,
        vnodes: &[VnodeId],
    ) -> Result<Vec<(VnodeId, Vec<LeafIndex>)>, Failure> {
        let repair = self.repair;
        let shape = self.repair.layout.shape();
        let branches = |vnode: &VnodeId| {
            (*vnode, packed(&repair.replica.trees.with(*vnode, shape, |tree| tree.branches())))
        };
        let branches: Vec<(VnodeId, Bytes)> = vnodes.iter().map(branches).collect();
        let bytes: u64 = branches.iter().map(|(_, hashes)| hashes.len() as u64).sum();
        let places = self.ask(Request::Branches(branches)).await?;
        if places.len() != vnodes.len() {
            return Err(PeerFailure::WrongAnswer);
        }
        self.moved.bytes += bytes;
        self.pace.get_mut().rest(bytes).await;
        let mut asked = Vec::new();
        for (vnode, branches) in vnodes.iter().zip(places) {
            for branch in branches {
                let leaves = repair.replica.trees.with(*vnode, shape, |tree| tree.leaves(branch));
                asked.push((*vnode, branch, packed(&leaves.ok_or(PeerFailure::WrongAnswer)?)));
            }
        }
        let mut found: Vec<(VnodeId, Vec<LeafIndex>)> =
            vnodes.iter().map(|vnode| (*vnode, Vec::new())).collect();
        for part in asked.chunks(1_024) {
            let bytes: u64 = part.iter().map(|(_, _, hashes)| hashes.len() as u64).sum();
            let places = self.ask(Request::Leaves(part.to_vec())).await?;
            if places.len() != part.len() {
                return Err(PeerFailure::WrongAnswer);
            }
            self.moved.bytes += bytes;
            self.pace.get_mut().rest(bytes).await;
            for ((vnode, branch, _), within) in part.iter().zip(places) {
                let leaves = repair.replica.trees.with(*vnode, shape, |tree| {
                    within.iter().map(|at| tree.leaf_index(*branch, *at)).collect::<Vec<_>>()
                });
                let all = found.iter_mut().find(|(other, _)| other == vnode);
                all.expect("asked for these vnodes").1.extend(leaves);
            }
        }
        Ok(found)
    }
}

/// Sends a request of a comparison, if that has its turn.
pub(super) async fn call(
    repair: &Arc<Repair>,
    at: &StateStamp,
    peer: &Arc<Peer>,
    request: Request,
) -> Result<Answer, Failure> {
    let comparison = Comparison::OwnWith(peer.id.clone());
    let asked_bytes = repair.turns.admit(&comparison, &request).map_err(PeerFailure::Refused)?;
    let deadline = Instant::now() + repair.runtime.time_for_records(CALL_TIMEOUT);
    let answer = repair.peers.call_until_stop(at, peer, request, deadline).await?;
    repair.turns.count(&comparison, asked_bytes, &answer);
    Ok(answer)
}

/// Roughly how many bytes a key takes in a message.
pub(super) fn path_bytes(path: &KeyPath) -> u64 {
    (path.bucket.as_str().len() + 1 + path.key.as_bytes().len()) as u64
}

/// Adds ±10 % of jitter, so that nodes do not synchronize.
fn jittered(time: Duration, random: u64) -> Duration {
    time * (900 + (random % 201) as u32) / 1_000
}
