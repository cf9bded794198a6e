//! Repairs incomplete vnodes by fetching all records of the other replicas (correctness, section 3, incomplete vnodes).
//!
//! Every other replica is read from beginning to end, even if it is incomplete itself. Afterwards this vnode has all
//! surviving data, and counts towards R again. Writes arrive as usual meanwhile. Records are merged, never overwritten.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::layout::{Layout, Peer, Place};
use crate::peers::calls::PeerFailure;
use crate::replica::refilled::{ReadSoFar, Refilled};
use crate::runtime::Phase;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use crate::transfer::{Refill, Unrepaired};
use starling_peer::messages::{Answer, Carried, Refusal, Request};
use starling_protocol::cluster::Role;
use starling_storage::Syncing;
use starling_types::VnodeId;

/// The name of the task.
pub const REFILL_TASK: &str = "mending";

/// The delay before a failed repair is retried.
const RETRY_EVERY: Duration = Duration::from_secs(2);

/// The retry delay if only damaged keys are left. It is longer, because their other copies may be damaged too.
const RETRY_KEYS_EVERY: Duration = Duration::from_secs(10);

/// How long it may take to merge the fetched records.
pub const MERGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The size of one page.
const PAGE_BYTES: usize = 1 << 20;

const MORE_MISSING: &str = "more data was found missing during the repair";

struct RefillRounds {
    refill: Arc<Refill>,
    /// The last logged reason why vnodes can't be repaired.
    logged_reason: Option<String>,
    /// The numbers of vnodes and keys left after the last round; `None` until a round has finished.
    left: Option<(usize, usize)>,
}

impl Recurring for RefillRounds {
    const NAME: &'static str = REFILL_TASK;
    const LOW_PRIORITY: bool = true;

    async fn due(&mut self) {
        let found = self.refill.runtime.due.refill.notified();
        match self.left {
            None => {}
            Some((0, 0)) => found.await,
            Some((0, _)) => drop(tokio::time::timeout(RETRY_KEYS_EVERY, found).await),
            Some(_) => tokio::time::sleep(RETRY_EVERY).await,
        }
        // A round before the node serves would do nothing, and waste the notification.
        self.refill.runtime.phase.wait_for(|phase| *phase == Phase::Serving).await;
    }

    async fn round(&mut self, report: &Report) -> RoundOutcome {
        // Reset first, so that the round is retried after a panic.
        self.left = None;
        let (vnodes, why) = self.refill.refill_all(report).await;
        if let Some(why) = why.as_ref().filter(|why| self.logged_reason.as_ref() != Some(*why)) {
            tracing::warn!(vnodes, why, "vnodes can't be repaired yet");
        }
        self.logged_reason = why;
        let keys = self.refill.repair_quarantined().await;
        self.left = Some((vnodes, keys));
        match (vnodes, keys) {
            (0, 0) => RoundOutcome::Done,
            _ => RoundOutcome::Waiting(format!(
                "other replicas of {vnodes} incomplete vnodes and {keys} damaged keys"
            )),
        }
    }
}

impl Refill {
    /// Repairs incomplete vnodes and damaged keys, now and whenever some are found, until the node
    /// stops.
    pub fn start(self: &Arc<Self>) {
        self.runtime.run(RefillRounds {
            refill: Arc::clone(self),
            logged_reason: None,
            left: None,
        });
    }

    /// Tries to repair every incomplete vnode. Returns how many are left, and the reason for one of them.
    async fn refill_all(self: &Arc<Self>, report: &Report) -> (usize, Option<String>) {
        let incomplete = self.replica.vnodes.incomplete();
        self.runtime.metrics.incomplete_vnodes(incomplete.len());
        if self.waits_for_folders() {
            return (
                incomplete.len(),
                Some("copied folders are still pushing their records".into()),
            );
        }
        let (mut left, mut fetched) = (None, 0);
        for (done, vnode) in incomplete.iter().copied().enumerate() {
            if *self.runtime.phase.borrow() != Phase::Serving {
                break;
            }
            let before = fetched;
            // The size of a vnode is unknown, so only the count moves within a large one.
            let mut advance = |records: usize| {
                fetched += records;
                let work = format!("fetching the records that it may lack ({fetched} so far)");
                report.progress(&work, done, incomplete.len());
            };
            advance(0);
            match self.refill_vnode(vnode, &mut advance).await {
                Ok(()) => {
                    tracing::info!(%vnode, records = fetched - before, "the vnode is complete again")
                }
                Err(why) => {
                    tracing::debug!(%vnode, %why, "the vnode can't be repaired yet");
                    left = Some(why.to_string());
                }
            }
        }
        let open = self.replica.vnodes.incomplete().len();
        self.runtime.metrics.incomplete_vnodes(open);
        (open, left)
    }

    /// Whether this cluster was formed from copied data directories (*folders*), and their nodes are still handing
    /// records over to the replicas (correctness, section 11, rule 7).
    fn waits_for_folders(&self) -> bool {
        let layout = self.layout.get().expect("only a serving node repairs");
        let is_first = layout.state.layout_version.get() == 1;
        self.runtime.opened.copied_folder().is_some() && is_first && !layout.state.former.is_empty()
    }

    async fn refill_vnode(
        self: &Arc<Self>,
        vnode: VnodeId,
        advance: &mut impl FnMut(usize),
    ) -> anyhow::Result<()> {
        let findings = self.replica.vnodes.findings();
        let layout = self.layout.get().expect("only a serving node repairs");
        let set = layout.replicas_of(vnode);
        let others = set.indices().filter(|replica| !set.is_here(*replica));
        let others = others.map(|replica| set.peer(replica));
        let (gone, others): (Vec<&Arc<Peer>>, Vec<_>) = others.partition(|peer| peer.is_gone());
        // If there is no other replica to read, the vnode counts as complete only if no other copy can return. Either
        // the vnode is the sole replica, or the others were lost in a forced recovery. A node that a transition has
        // declared dead is not lost: it may return if the transition is aborted.
        let is_lost = |peer: &&Arc<Peer>| {
            layout.state.node(&peer.id).is_some_and(|node| node.role == Role::Lost)
        };
        anyhow::ensure!(
            !others.is_empty() || gone.iter().all(is_lost),
            "no other replica holds it"
        );
        let mut failure = None;
        for peer in others {
            failure = self
                .receive_rest(&layout, (vnode, peer), findings, advance)
                .await
                .err()
                .or(failure);
        }
        if let Some(why) = failure {
            return Err(why);
        }
        let is_complete = self.replica.vnodes.mark_complete(vnode, findings).await?;
        anyhow::ensure!(is_complete, MORE_MISSING);
        Ok(())
    }

    /// Fetches and merges what is left of one peer's vnode. `advance` is told the number of records in each page.
    async fn receive_rest(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        (vnode, peer): (VnodeId, &Arc<Peer>),
        findings: u64,
        advance: &mut impl FnMut(usize),
    ) -> anyhow::Result<()> {
        let vnodes = &self.replica.vnodes;
        let mut refilled = Refilled::go_on(vnodes.refilled(vnode), layout);
        let max_bytes = self.runtime.instruments.page_bytes(PAGE_BYTES) as u32;
        loop {
            let after = match refilled.of(peer) {
                ReadSoFar::Nothing => None,
                ReadSoFar::UpTo(key) => Some(key),
                ReadSoFar::All => return Ok(()),
            };
            let request = Request::Page { vnode, after, max_bytes, to: None };
            let Answer::Page(page) = self.reach.ask_holder(layout, peer, request).await? else {
                return Err(PeerFailure::WrongAnswer.into());
            };
            if self.reach.must_fetch_again(layout, peer, vnode, page.purge).await? {
                continue;
            }
            advance(page.records.len());
            let (records, next) = page.carried();
            let from = (&peer.id, Syncing::AsConfigured);
            for merged in self.reach.take_from_holder(layout, vnode, records, from).await {
                match merged {
                    // A record that can't be decoded holds nothing to merge: skip it.
                    Err(Refusal::Malformed) => self.runtime.metrics.alarm("malformed-record"),
                    // The record is a leftover from a transition of its bucket. The key is in another vnode now.
                    Err(Refusal::NoReplica) if layout.has_role(vnode) => {}
                    merged => merged?,
                }
            }
            let read = next.map_or(ReadSoFar::All, ReadSoFar::UpTo);
            self.layout.with_ring_of(layout)?;
            refilled.advance(peer, read);
            anyhow::ensure!(vnodes.keep_refilled(vnode, &refilled, findings).await?, MORE_MISSING);
        }
    }
}

impl Refill {
    /// Tries to repair every key in quarantine; returns how many are left.
    async fn repair_quarantined(self: &Arc<Self>) -> usize {
        let mut left = Vec::new();
        let before = self.unrepaired();
        // Log each key only once: a whole data file's keys may be damaged.
        let logged_reason: HashMap<&Bytes, bool> =
            before.iter().map(|unrepaired| (unrepaired.place.key(), unrepaired.is_lost)).collect();
        for place in self.replica.quarantine.places() {
            let is_lost = match self.repair_key(&place).await {
                Ok(true) => {
                    tracing::info!(key = ?place.path, "a damaged record was replaced by another replica's");
                    continue;
                }
                Ok(false) if logged_reason.get(place.key()) == Some(&true) => true,
                Err(_) if logged_reason.get(place.key()) == Some(&false) => false,
                Ok(false) => {
                    tracing::error!(key = ?place.path, "no replica has an undamaged record of this key; see `starling cluster repair --accept-loss`");
                    true
                }
                Err(why) => {
                    tracing::warn!(key = ?place.path, %why, "a damaged record can't be replaced yet");
                    false
                }
            };
            left.push(Unrepaired { place, is_lost });
        }
        *self.unrepaired.lock() = left;
        self.runtime.metrics.quarantined_keys(self.replica.quarantine.count());
        self.replica.quarantine.count()
    }

    /// The damaged records that could not be replaced at the last try.
    pub fn unrepaired(&self) -> Vec<Unrepaired> {
        let mut left = self.unrepaired.lock().clone();
        // Skip keys that have left quarantine since, by a new write or an accepted loss.
        left.retain(|unrepaired| self.replica.quarantine.has(&unrepaired.place));
        left
    }

    /// Merges every other replica's record of a key; returns whether there was any.
    async fn repair_key(self: &Arc<Self>, place: &Place) -> anyhow::Result<bool> {
        let layout = self.layout.get().expect("only a serving node repairs");
        let set = layout.replicas_of(place.vnode);
        let mut found = false;
        let others = set.indices().filter(|replica| !set.is_here(*replica));
        for replica in others.filter(|replica| !set.peer(*replica).is_gone()) {
            let peer = set.peer(replica);
            if let Some(carried) = self.take(&layout, peer, place).await? {
                let deadline = Instant::now() + MERGE_TIMEOUT;
                let (refill, place) = (Arc::clone(self), place.clone());
                let (at, from) = (set.at, peer.id.clone());
                let merging = async move {
                    refill.replica.merge(&at, &place, carried, &from, deadline).await
                };
                self.runtime.tasks.in_foreground(merging).await?;
                found = true;
            }
        }
        if found {
            self.replica.release(place).await?;
        }
        Ok(found)
    }

    pub async fn take(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        peer: &Arc<Peer>,
        place: &Place,
    ) -> anyhow::Result<Option<Carried>> {
        loop {
            let request = Request::Take { path: place.path.clone(), table: place.vnode.table };
            let Answer::Taken(taken) = self.reach.ask_holder(layout, peer, request).await? else {
                return Err(PeerFailure::WrongAnswer.into());
            };
            let Some(carried) = taken else { return Ok(None) };
            if !self.reach.must_fetch_again(layout, peer, place.vnode, carried.purge).await? {
                return Ok(Some(carried));
            }
        }
    }
}
