//! Purges keys that were deleted on all replicas, in a way that never resurrects them (correctness, section 6).
//!
//! ```text
//! strip    every replica holds exactly this tombstone, long enough: each makes it a husk
//! check    every replica holds exactly this husk or nothing
//! fence    every replica promises the next purge number, then adopts it: records that were read under
//!          the old one are rejected from then on; every node confirms that it keeps no hint
//! check    once more
//! delete   each deletes its husk, if it is unchanged, and raises its floor
//! ```
//!
//! Any replica may lead, and the primary tries first. A failure ends the round. Its finished steps stay valid, and a
//! later round continues. Nothing is purged while any node is down, because that node may keep hints.
//!
//! The husks are checked before and after the fence. After the first check, no replica has an older record of the key.
//! Any older record still in transit was read before the fence, so its purge number gets it rejected.
//!
//! In a shared bucket, the other sites are asked before the strip and before the fence (`purge_sites.rs`).
//!
//! An expired value is purged like a tombstone. The grace period counts from its expiry, or from the record's last
//! local update if that is later. A receipt or a change feed puts the purge off for a day, so `expired.rs` frees the
//! value's bytes earlier.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::layout::{Layout, Peer, Place, ReplicaSet};
use crate::peers::calls::PeerFailure;
use crate::repair::Repair;
use crate::repair::purge_sites::NextStep;
use crate::replica::tree_entry::{Deleted, DeletedKind, TreeEntry};
use crate::runtime::Phase;
use crate::runtime::instruments::PlantedBug;
use crate::runtime::pace::Pace;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_peer::messages::{Answer, PurgeAnswer, PurgeKey, PurgeOrder, Refusal, Request};
use starling_storage::schema::{Noted, dated, dated_until, parse_noted_key, undated};
use starling_storage::{KeyRange, ReadError, ScanLimit, Space};
use starling_types::{KeyPath, PurgeNumber, VnodeId};

/// The timeout of one purge request (an *order*).
const ORDER_TIMEOUT: Duration = Duration::from_secs(10);

/// How many keys of a vnode are purged in one round.
pub(super) const KEYS_AT_ONCE: usize = 2_048;

/// How many records are updated in one batch. Client requests for these keys wait for the batch.
pub(super) const CHANGES_AT_ONCE: usize = 64;

/// The number of keys per order. While clients are served, a pause follows each order.
const KEYS_OF_ORDER: usize = 256;

/// How many purge numbers a leader proposes before it gives way to a competing leader.
const BIDS: u32 = 3;

/// The longest time between two searches for keys to purge.
pub(super) const LOOK_EVERY: Duration = Duration::from_secs(60);

/// The page size for scanning deleted keys.
pub(super) const PAGE: ScanLimit = ScanLimit { entries: 4_096, bytes: 1 << 20 };

/// The keys of one vnode that may be ready to purge.
#[derive(Debug, Default)]
struct Candidates {
    /// Records that hold only tombstones and expired values.
    tombstones: Vec<PurgeKey>,
    husks: Vec<PurgeKey>,
    /// Entries of `Space::Deletes` with an implausible date, each with its storage key.
    misdated: Vec<(KeyPath, Bytes)>,
}

impl Candidates {
    fn len(&self) -> usize {
        self.tombstones.len() + self.husks.len()
    }
}

/// Why a round ended early.
#[derive(Debug, thiserror::Error)]
pub(super) enum Stop {
    #[error("a node is down")]
    SomebodyIsDown,
    #[error("nothing is left to purge")]
    NothingLeft,
    #[error("another replica leads")]
    Outbid,
    #[error("a node keeps hints for the partition")]
    Hints,
    #[error("{0}")]
    Failed(#[from] PeerFailure),
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Self {
        Self::Failed(PeerFailure::Refused(refusal))
    }
}

/// Regularly searches for keys to purge.
pub(super) struct Purging(pub(super) Arc<Repair>);

impl Recurring for Purging {
    const NAME: &'static str = "purging";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        let grace = self.0.runtime.settings.gc_grace;
        sleep((grace / 4).clamp(Duration::from_millis(250), LOOK_EVERY)).await;
    }

    async fn round(&mut self, report: &Report) -> RoundOutcome {
        let layout = self.0.layout.get().expect("only a serving node purges");
        let down = layout.others().find(|peer| !peer.is_up());
        let purged = match down {
            // A purge needs all nodes, so skip the search while one is down.
            Some(_) => Ok(()),
            None => self.0.purge_all(report).await,
        };
        let deleted = self.0.replica.trees.deleted();
        self.0.runtime.metrics.deleted_keys(deleted.tombstones, deleted.husks);
        match purged {
            Ok(()) => {
                down.map_or(RoundOutcome::Done, |peer| RoundOutcome::Waiting(peer.id.to_string()))
            }
            Err(error) => {
                tracing::error!(%error, "the deleted keys can't be read");
                RoundOutcome::Failed(error.to_string())
            }
        }
    }
}

impl Repair {
    /// Purges all eligible keys, vnode by vnode.
    async fn purge_all(self: &Arc<Self>, report: &Report) -> Result<(), ReadError> {
        let mut pace = Pace::new(&self.runtime, 0);
        self.purge_noted(undated(), report, &mut pace).await?;
        if self.disk.store.scan(Space::Deletes, dated(), ScanLimit::ONE).await?.entries.is_empty() {
            return Ok(());
        }
        let grace_ms = self.runtime.settings.gc_grace.as_millis() as u64;
        let due_ms = self.runtime.shared_ms().saturating_sub(grace_ms);
        let layout = self.layout.get().expect("only a serving node purges");
        for vnode in layout.own_vnodes() {
            self.purge_noted(dated_until(vnode, due_ms), report, &mut pace).await?;
        }
        Ok(())
    }

    /// Purges the eligible keys in a range of `Space::Deletes`.
    async fn purge_noted(
        self: &Arc<Self>,
        range: KeyRange,
        report: &Report,
        pace: &mut Pace,
    ) -> Result<(), ReadError> {
        let mut cursor = self.disk.store.cursor(Space::Deletes, range);
        while *self.runtime.phase.borrow() == Phase::Serving
            && let Some(entries) = cursor.next_page(PAGE).await?
        {
            for (vnode, mut candidates) in self.candidates_for_purging(&entries) {
                if *self.runtime.phase.borrow() != Phase::Serving {
                    return Ok(());
                }
                self.replace_date(vnode, std::mem::take(&mut candidates.misdated)).await;
                if candidates.len() == 0 {
                    continue;
                }
                report.at(format!("vnode {vnode}"));
                match self.purge_vnode(vnode, candidates, pace).await {
                    Ok(purged) => tracing::debug!(%vnode, purged, "purged"),
                    Err(Stop::NothingLeft) => {}
                    Err(why) => tracing::debug!(%vnode, %why, "not purged yet"),
                }
            }
            pace.rest(0).await;
        }
        Ok(())
    }

    /// The deleted keys that are old enough for this replica to lead their purge.
    fn candidates_for_purging(&self, entries: &[(Bytes, Bytes)]) -> BTreeMap<VnodeId, Candidates> {
        let layout = self.layout.get().expect("only a serving node purges");
        let time = self.runtime.time();
        let grace_ms = self.runtime.settings.gc_grace.as_millis() as u64;
        let mut candidates: BTreeMap<VnodeId, Candidates> = BTreeMap::new();
        for (key, value) in entries {
            let (Ok(noted), Ok(deleted)) = (parse_noted_key(key), Deleted::decode(value)) else {
                continue;
            };
            let Noted { vnode, path, from_ms } = noted;
            if layout.state.transition.is_some() || layout.state.has_former(vnode.partition) {
                continue;
            }
            let Some(rank) = layout.replicas_of(vnode).local else { continue };
            // The primary leads first. The other replicas take over if it does not.
            let patience_ms = grace_ms * u64::from(rank.0);
            let age_ms = time.age_ms(deleted.since_ms.max(from_ms));
            let found = candidates.entry(vnode).or_default();
            if time.counts_from(deleted.since_ms) != deleted.since_ms {
                found.misdated.push((path, key.clone()));
                continue;
            }
            if found.len() >= KEYS_AT_ONCE || !self.links.may_purge(&layout, &path.bucket) {
                continue;
            }
            match deleted.kind {
                DeletedKind::Tombstones | DeletedKind::Dated | DeletedKind::DatedByExpiry
                    if age_ms >= self.layout.grace_ms(&path.bucket) + patience_ms =>
                {
                    found.tombstones.push((path, deleted.digest));
                }
                DeletedKind::Husk if age_ms >= patience_ms => {
                    found.husks.push((path, deleted.digest));
                }
                _ => {}
            }
        }
        candidates.retain(|_, found| found.len() > 0 || !found.misdated.is_empty());
        candidates
    }

    /// Runs one round for one vnode. Returns the number of keys removed locally.
    async fn purge_vnode(
        self: &Arc<Self>,
        vnode: VnodeId,
        candidates: Candidates,
        pace: &mut Pace,
    ) -> Result<usize, Stop> {
        let layout = self.layout.get().expect("only a serving node purges");
        let set = layout.replicas_of(vnode);
        let mut round = Round { repair: self, layout: &layout, set: &set, vnode, pace };
        if layout.others().any(|peer| !peer.is_up()) {
            return Err(Stop::SomebodyIsDown);
        }
        let mut husks = candidates.husks;
        husks.extend(round.strip(candidates.tombstones).await?);
        let mut husks = round.agreed(PurgeOrder::Check, husks).await?;
        let asks_late = self.runtime.instruments.has(PlantedBug::AskedAfterFence);
        if !asks_late {
            husks = self.allowed_by_sites(&layout, vnode, NextStep::Fence, husks).await;
        }
        if husks.is_empty() {
            return Err(Stop::NothingLeft);
        }
        let number = if self.runtime.instruments.has(PlantedBug::PurgeWithoutFence) {
            self.replica.vnodes.purge_number(vnode)
        } else {
            round.fence().await?
        };
        if asks_late {
            husks = self.allowed_by_sites(&layout, vnode, NextStep::Fence, husks).await;
        }
        let husks = round.agreed(PurgeOrder::Check, husks).await?;
        let gone = round.agreed(|keys| PurgeOrder::Delete(number, keys), husks).await?;
        self.runtime.metrics.purged(gone.len() as u64);
        Ok(gone.len())
    }
}

/// One attempt to purge keys of one vnode.
pub(super) struct Round<'a> {
    pub repair: &'a Arc<Repair>,
    pub layout: &'a Layout,
    pub set: &'a ReplicaSet,
    pub vnode: VnodeId,
    pub pace: &'a mut Pace,
}

impl Round<'_> {
    /// Strips the tombstones that every replica holds; returns the husks.
    async fn strip(&mut self, tombstones: Vec<PurgeKey>) -> Result<Vec<PurgeKey>, Stop> {
        if tombstones.is_empty() {
            return Ok(Vec::new());
        }
        let confirmed = self.agreed(PurgeOrder::Confirm, tombstones).await?;
        let confirmed =
            self.repair.allowed_by_sites(self.layout, self.vnode, NextStep::Strip, confirmed).await;
        let stripped = self.agreed(PurgeOrder::Strip, confirmed).await?;
        let mut husks = Vec::new();
        for (path, _) in stripped {
            let place = Place::new(self.vnode, path.clone());
            if let Some(TreeEntry::Husk(digest)) = self.repair.replica.tree_entry(&place).await {
                husks.push((path, digest));
            }
        }
        Ok(husks)
    }

    /// Sets the fence: afterwards every replica rejects records that were read earlier, and no node keeps a hint.
    async fn fence(&self) -> Result<PurgeNumber, Stop> {
        let mut number = self.repair.replica.vnodes.promised_purge(self.vnode).next();
        let mut bids = 0;
        while let Some(greater) = self.outbid(number).await? {
            bids += 1;
            if bids == BIDS {
                return Err(Stop::Outbid);
            }
            number = greater.next();
        }
        self.all(self.replicas(), PurgeOrder::Enter(number)).await?;
        let everybody = self.layout.peers.iter().collect();
        let answers = self.all(everybody, PurgeOrder::NoHints(number)).await?;
        if answers.iter().all(|answer| *answer == PurgeAnswer::Done(true)) {
            Ok(number)
        } else {
            Err(Stop::Hints)
        }
    }

    /// Asks the replicas to promise a purge number. Returns the greatest competing number, if any.
    async fn outbid(&self, number: PurgeNumber) -> Result<Option<PurgeNumber>, Stop> {
        let answers = self.all(self.replicas(), PurgeOrder::Promise(number)).await?;
        let against = answers.iter().filter_map(|answer| match answer {
            PurgeAnswer::Promised(Err(greater)) => Some(*greater),
            _ => None,
        });
        Ok(against.max())
    }

    /// Sends an order to every replica. Returns the keys for which all succeeded.
    pub(super) async fn agreed<K: Clone>(
        &mut self,
        order: impl Fn(Vec<K>) -> PurgeOrder,
        keys: Vec<K>,
    ) -> Result<Vec<K>, Stop> {
        let has = |bug| self.repair.runtime.instruments.has(bug);
        let mut all_agreed = Vec::with_capacity(keys.len());
        for keys in keys.chunks(KEYS_OF_ORDER) {
            let mut agreed = vec![true; keys.len()];
            let order = order(keys.to_vec());
            let needs_proof = match order {
                PurgeOrder::ConfirmExpired { .. } => !has(PlantedBug::FreedByOneClock),
                _ => !has(PlantedBug::PurgeWithoutProof),
            };
            let answers = self.all(self.replicas(), order).await?;
            for (replica, answer) in self.set.indices().zip(answers) {
                if !needs_proof && self.set.local != Some(replica) {
                    continue;
                }
                let PurgeAnswer::Keys(done) = answer else {
                    return Err(PeerFailure::WrongAnswer.into());
                };
                if done.len() != keys.len() {
                    return Err(PeerFailure::WrongAnswer.into());
                }
                agreed.iter_mut().zip(done).for_each(|(all, one)| *all &= one);
            }
            let agreed = keys.iter().zip(agreed).filter(|(_, agreed)| *agreed);
            all_agreed.extend(agreed.map(|(key, _)| key.clone()));
            self.pace.rest(0).await;
        }
        Ok(all_agreed)
    }

    fn replicas(&self) -> Vec<&Arc<Peer>> {
        self.set.peers.iter().collect()
    }

    /// Sends the same order to each of these nodes. This node may be one of them.
    async fn all(
        &self,
        nodes: Vec<&Arc<Peer>>,
        order: PurgeOrder,
    ) -> Result<Vec<PurgeAnswer>, Stop> {
        let asked = nodes.into_iter().map(|peer| self.one(peer, order.clone()));
        join_all(asked).await.into_iter().collect()
    }

    async fn one(&self, peer: &Arc<Peer>, order: PurgeOrder) -> Result<PurgeAnswer, Stop> {
        let request = Request::Purge { vnode: self.vnode, order };
        let deadline = Instant::now() + ORDER_TIMEOUT;
        match self.repair.peers.call_until_stop(&self.layout.stamp, peer, request, deadline).await?
        {
            Answer::Purge(answer) => Ok(answer),
            _ => Err(PeerFailure::WrongAnswer.into()),
        }
    }
}
