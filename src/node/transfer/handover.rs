//! Hands over and drops the data that this node held in an earlier layout (correctness, section 7, rules 15 and 16).
//!
//! A former holder accepts no writes. It sends each current replica the records that the replica lacks. Then it drops
//! the vnode's actor and data in one batch. The partition is not purged until the former holder has reported that drop.
//!
//! Nothing has to be sent if the vnode's hash tree root on this node equals its root on every current replica, either
//! now or when this ring began (`past_roots`). Other vnodes are compared key by key: a write during the change of
//! epochs may have reached one node and not another.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::Context as _;

use crate::layout::{Layout, Peer, Place};
use crate::peers::calls::PeerFailure;
use crate::reach::RecordSource;
use crate::replica::former_of_this;
use crate::replica::holds::HELD;
use crate::replica::reading::warm_ahead;
use crate::runtime::instruments::PlantedBug;
use crate::runtime::pace::Pace;
use crate::runtime::runner::Report;
use crate::transfer::Handover;
use crate::transfer::epochs::{EpochRounds, EpochWork};
use crate::transfer::source::RECORD_BYTES;
use starling_peer::messages::{Answer, Carried, Refusal, Request};
use starling_storage::schema::{bucket_range, parse_record_key, vnode_range};
use starling_storage::{KeyRange, ReadError, ScanLimit, Space};
use starling_types::{Bucket, KeyPath, NodeId, PurgeNumber, VnodeId};

/// How many vnodes are dropped in one batch. If the ring changes before the drop, all vnodes of the batch have to be
/// compared again.
const DROPPED_TOGETHER: usize = 64;

/// How many records of a bucket are dropped in one batch.
const RECORDS_TOGETHER: usize = 64;

/// How many roots are compared in one message.
const ROOTS_AT_ONCE: usize = 512;

/// How much is read at once.
const PAGE: ScanLimit = ScanLimit { entries: 4_096, bytes: 1 << 20 };

impl EpochWork for Handover {
    const NAME: &'static str = "releasing";

    async fn work(self: &Arc<Self>, report: &Report) -> Option<String> {
        self.release_all(report).await
    }
}

impl Handover {
    /// Starts the handover task, which runs until the node stops.
    pub(crate) fn start(self: &Arc<Self>) {
        self.runtime.run(EpochRounds::new(self, &self.layout));
    }

    /// Hands over and drops as much as possible. If data is left, returns what the handover waits for.
    async fn release_all(self: &Arc<Self>, report: &Report) -> Option<String> {
        let next = || "the next cluster state, or the disk".to_string();
        let layout = self.layout.get().expect("only a serving node drops vnodes");
        let former = former_of_this(&layout);
        if former.is_empty() {
            return None;
        }
        if self.is_slow_to_release() {
            return Some(next());
        }
        if !former.iter().all(|(vnode, _)| self.replica.trees.is_ready(*vnode)) {
            return Some("its hash trees".into());
        }
        // First drop the vnodes whose roots match on all replicas. Comparing the other vnodes is slow, and the match
        // could become outdated meanwhile.
        let everywhere = self.held_by_all(&layout, &former).await;
        for chunk in everywhere.chunks(DROPPED_TOGETHER) {
            if !self.drop_in_foreground(&layout, chunk.to_vec()).await {
                return Some(next());
            }
        }
        let mut open = None;
        for (number, chunk) in former.chunks(DROPPED_TOGETHER).enumerate() {
            report.progress("handing vnodes over", number * DROPPED_TOGETHER, former.len());
            let mut brought = Vec::new();
            for (vnode, bucket) in chunk {
                if self.runtime.phase.borrow().is_over()
                    || self.layout.with_ring_of(&layout).is_err()
                {
                    return Some(next());
                }
                let release = match bucket {
                    None => {
                        self.hand_over_vnode(&layout, *vnode).await.map(|held| brought.extend(held))
                    }
                    Some(bucket) => self.release_bucket(&layout, *vnode, bucket).await,
                };
                if let Err(why) = release {
                    tracing::debug!(%vnode, %why, "a vnode can't be dropped yet");
                    open = Some(why.to_string());
                }
            }
            if !self.drop_in_foreground(&layout, brought).await {
                return Some(next());
            }
        }
        if open.is_none() {
            *self.released.lock() = Some(layout);
        }
        open
    }

    /// Drops vnodes permanently. Returns whether it succeeded.
    async fn drop_in_foreground(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        vnodes: Vec<VnodeId>,
    ) -> bool {
        let release = Arc::clone(self);
        let at = Arc::clone(layout);
        let dropping = async move { release.drop_for_good(&at, &vnodes).await };
        let dropped = self.runtime.tasks.in_foreground(dropping).await;
        // The drop fails if the ring has changed, a backup pauses removals, or the disk fails. Disk failures are
        // reported elsewhere.
        dropped
            .inspect_err(|error| {
                tracing::warn!(%error, "could not drop handed-over data yet");
            })
            .is_ok()
    }

    /// Drops vnodes whose records all current replicas have. Fsyncs, because data that is reported as dropped must not
    /// reappear after a crash.
    async fn drop_for_good(&self, at: &Layout, vnodes: &[VnodeId]) -> anyhow::Result<()> {
        if !vnodes.is_empty() {
            let _removal = self.replica.holds.removal().context(HELD)?;
            let _gate = self.replica.locks.close_gate().await;
            self.layout.with_ring_of(at)?;
            self.disposal.drop_vnodes(vnodes).await?;
            tracing::info!(vnodes = vnodes.len(), "dropped handed-over vnodes");
        }
        let synced = self.disk.store.sync().await;
        Ok(synced.inspect_err(|_| self.disk.check())?)
    }

    /// Whether a simulation delays the handover. A prompt handover would fill the gaps in new replicas, and so hide
    /// some planted bugs.
    fn is_slow_to_release(&self) -> bool {
        let is_hidden = self.runtime.instruments.has(PlantedBug::FinishWithoutAllPasses)
            || self.runtime.instruments.has(PlantedBug::ShrinkWithoutTakeIn);
        is_hidden && !self.runtime.random.u64().is_multiple_of(40)
    }

    /// The vnodes that can be dropped without further comparison: this node still has data of them, and every current
    /// replica has the same hash-tree root. A node that does not answer counts as different.
    async fn held_by_all(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        former: &[(VnodeId, Option<Bucket>)],
    ) -> Vec<VnodeId> {
        // If a bucket's n has changed, its records go to another vnode, so the roots are not comparable.
        if layout.state.former.iter().any(|former| former.bucket.is_some()) {
            return Vec::new();
        }
        let mut everywhere = BTreeSet::new();
        let mut by_peer: BTreeMap<NodeId, Vec<(VnodeId, u64)>> = BTreeMap::new();
        for (vnode, _) in former {
            let Some(root) = self.replica.trees.known_root(*vnode) else { continue };
            if !matches!(self.holds_nothing(*vnode, None).await, Ok(false)) {
                continue;
            }
            for peer in layout.present_holders(*vnode) {
                everywhere.insert(*vnode);
                by_peer.entry(peer.id.clone()).or_default().push((*vnode, root));
            }
        }
        for (id, roots) in &by_peer {
            for roots in roots.chunks(ROOTS_AT_ONCE) {
                let same = match layout.peer(id) {
                    Some(peer) => self.reach.same_roots(layout, peer, roots.to_vec()).await.ok(),
                    None => None,
                };
                for (place, (vnode, _)) in roots.iter().enumerate() {
                    if same.as_ref().is_none_or(|same| same[place].is_none()) {
                        everywhere.remove(vnode);
                    }
                }
            }
        }
        everywhere.into_iter().collect()
    }

    /// Sends the current replicas their missing records of a vnode. Returns the vnode if it has to be dropped, or
    /// `None` if it is gone already.
    async fn hand_over_vnode(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        vnode: VnodeId,
    ) -> anyhow::Result<Option<VnodeId>> {
        if self.holds_nothing(vnode, None).await? {
            return Ok(None);
        }
        self.send_missing_records(layout, vnode, None).await?;
        Ok(Some(vnode))
    }

    /// Sends the current replicas their missing records of a bucket in a vnode, and drops the bucket here.
    async fn release_bucket(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        vnode: VnodeId,
        bucket: &Bucket,
    ) -> anyhow::Result<()> {
        if self.holds_nothing(vnode, Some(bucket)).await? {
            return self.drop_quarantined(layout, vnode, bucket).await;
        }
        self.send_missing_records(layout, vnode, Some(bucket)).await?;
        // Retire the actor. The records show which dots it has minted. Without them, it could mint the same dots again
        // if the keys move back here.
        if !self.runtime.instruments.has(PlantedBug::ActorKeptOnReacquisition) {
            self.replica.vnodes.retire_for_good(&[vnode]).await?;
        }
        let mut cursor = self.disk.store.cursor(Space::Records, bucket_range(vnode, bucket));
        while let Some(entries) = cursor.next_page(PAGE).await? {
            let paths = entries.iter().filter_map(|(key, _)| parse_record_key(key).ok());
            let places: Vec<Place> = paths.map(|(_, path)| Place::new(vnode, path)).collect();
            for places in places.chunks(RECORDS_TOGETHER) {
                anyhow::ensure!(!self.runtime.phase.borrow().is_over(), "the node is stopping");
                self.disposal.drop_some(layout, places).await?;
            }
        }
        self.drop_quarantined(layout, vnode, bucket).await
    }

    /// Removes a handed-over bucket's keys from quarantine. A key normally leaves quarantine when a replica's record
    /// arrives, but this node no longer gets records of these keys.
    async fn drop_quarantined(
        &self,
        layout: &Arc<Layout>,
        vnode: VnodeId,
        bucket: &Bucket,
    ) -> anyhow::Result<()> {
        for place in self.replica.quarantine.places() {
            if place.vnode == vnode && place.path.bucket == *bucket {
                self.disposal.drop_one(layout, &place).await?;
            }
        }
        Ok(())
    }

    /// Sends every current replica the records of a vnode that it lacks.
    async fn send_missing_records(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        vnode: VnodeId,
        bucket: Option<&Bucket>,
    ) -> anyhow::Result<()> {
        let mut pace =
            Pace::new(&self.runtime, self.runtime.settings.streaming.max_bytes_per_second);
        let mut after = None;
        loop {
            let (entries, next) =
                self.source.digests_in(vnode, vec![vnode_range(vnode)], after).await?;
            let mut by_vnode: BTreeMap<VnodeId, Vec<(KeyPath, u64)>> = BTreeMap::new();
            for (path, digest) in entries {
                if bucket.is_none_or(|bucket| path.bucket == *bucket) {
                    let to = layout.state.vnode_of(&path);
                    by_vnode.entry(to).or_default().push((path, digest));
                }
            }
            let mut bytes = 0;
            for (to, entries) in by_vnode {
                let holders = layout.present_holders(to);
                // This node may have the last copy.
                anyhow::ensure!(!holders.is_empty(), "no node holds {to} now");
                // Fail early: all replicas need the records, and a retry would repeat everything sent before the
                // failure.
                if let Some(down) = holders.iter().find(|peer| !peer.is_up()) {
                    anyhow::bail!("{} is down", down.id);
                }
                for peer in holders {
                    bytes += self.send_missing_to(layout, vnode, to, &entries, &peer).await?;
                }
            }
            pace.rest(bytes).await;
            match next {
                Some(next) => after = Some(next),
                None => return Ok(()),
            }
        }
    }

    async fn send_missing_to(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        from: VnodeId,
        to: VnodeId,
        entries: &[(KeyPath, u64)],
        peer: &Arc<Peer>,
    ) -> anyhow::Result<u64> {
        let request = Request::Lacks { vnode: to, entries: entries.to_vec() };
        let Answer::Lacks(lacking) = self.reach.ask_holder(layout, peer, request).await? else {
            return Err(PeerFailure::WrongAnswer.into());
        };
        let mut records = Vec::new();
        let mut size = 0;
        let mut bytes = entries.len() as u64 * 32;
        let places: Vec<Place> = lacking.into_iter().map(|path| Place::new(from, path)).collect();
        for (index, place) in places.iter().enumerate() {
            warm_ahead(&self.replica, index, &places).await;
            let carried = match self.replica.carried(place).await {
                Ok(Some(carried)) => carried,
                // Gone or damaged here: the peer gets the record from other replicas, if there is one.
                Ok(None) | Err(Refusal::Quarantined) => continue,
                // The record may be intact, and the only copy.
                Err(refusal) => return Err(PeerFailure::Refused(refusal).into()),
            };
            size += carried.record.len();
            records.push((place.path.clone(), carried));
            if size >= RECORD_BYTES {
                bytes += size as u64;
                size = 0;
                self.push_to(layout, to, to != from, std::mem::take(&mut records), peer).await?;
            }
        }
        self.push_to(layout, to, to != from, records, peer).await?;
        Ok(bytes + size as u64)
    }

    async fn push_to(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        vnode: VnodeId,
        is_elsewhere: bool,
        mut records: Vec<(KeyPath, Carried)>,
        peer: &Arc<Peer>,
    ) -> anyhow::Result<()> {
        if is_elsewhere {
            // The records go to another vnode, whose purge number is unknown here. Send the lowest number: if the
            // replica refuses it, the refusal has the right number for the retry.
            records.iter_mut().for_each(|(_, carried)| carried.purge = PurgeNumber::default());
        }
        // The partition is not purged until this node has dropped the vnode, so these records can't predate a purge.
        let source = RecordSource::Unpurged;
        let deadline = self.reach.holder_deadline();
        let records = &records;
        let give = |layout: Arc<Layout>| async move {
            self.reach.give(&layout.stamp, (peer, vnode), source, records.clone(), deadline).await
        };
        self.layout.in_ring_of(layout, give).await?;
        Ok(())
    }

    /// Whether this node has dropped all data of earlier layouts.
    pub(super) fn has_released(&self, layout: &Layout) -> bool {
        former_of_this(layout).is_empty()
            || self.released.lock().as_ref().is_some_and(|it| it.has_ring_of(layout))
    }

    async fn holds_nothing(
        &self,
        vnode: VnodeId,
        bucket: Option<&Bucket>,
    ) -> Result<bool, ReadError> {
        let range: KeyRange = match bucket {
            Some(bucket) => bucket_range(vnode, bucket),
            None => vnode_range(vnode),
        };
        let has_meta = bucket.is_none() && self.replica.vnodes.known().contains(&vnode);
        Ok(!has_meta
            && self
                .disk
                .store
                .scan(Space::Records, range, ScanLimit::ONE)
                .await?
                .entries
                .is_empty())
    }
}
