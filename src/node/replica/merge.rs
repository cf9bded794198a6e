//! Merges other replicas' records into this node's own: one record, or many in one batch. Refuses those that
//! don't belong here (correctness, section 2 "One lock", section 6 "Fence", section 7 rule 18).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use foldhash::HashMap;
use futures_util::future::{join, join_all};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::layout::Place;
use crate::replica::Replica;
use crate::replica::edit::{ChangeOptions, Edit, Next, Stored};
use crate::replica::reading::warm_with_rows;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{Answer, Carried, Refusal, Reply};
use starling_protocol::causality::{Liveness, Record, decode_with_digest};
use starling_protocol::cluster::StateStamp;
use starling_storage::Syncing;
use starling_types::{KeyPath, NodeId, VnodeId};

/// How many records of a vnode a background merge commits at once. Their locks are held until the commit ends, so a
/// much larger number would delay clients' writes of other keys.
const MERGED_TOGETHER: usize = 512;

/// Records of one vnode, as they are sent.
pub(crate) type Records = Vec<(KeyPath, Carried)>;

/// The result for a received record: the merged record, if it differs from the received one.
type MergedKey = (KeyPath, Result<Option<Carried>, Refusal>);
pub(crate) type Merged = Vec<MergedKey>;

/// A received record and its place, or why it is refused.
type Arriving = (Place, Result<Received, Refusal>);

/// For each key, the latest record that waits for the key's lock, and the epoch of its request.
pub(super) type WaitingMerges = Mutex<HashMap<Bytes, (Option<StateStamp>, Carried)>>;

/// Another replica's record.
#[derive(Debug)]
pub(crate) struct Received {
    pub(super) record: Box<Record>,
    pub(super) digest: u64,
    pub(super) carried: Carried,
    /// The local record, read before the lock was taken. Only a planted bug of the simulator sets this.
    pub(super) too_early: Option<Box<Record>>,
}

impl Received {
    fn decode(carried: Carried) -> Result<Self, Refusal> {
        let decoded = decode_with_digest(&carried.record);
        let (record, digest) = decoded.map_err(|_| Refusal::Malformed)?;
        Ok(Self { record: Box::new(record), digest, carried, too_early: None })
    }
}

/// A received record that may have been refused before the lock was taken.
impl Edit for Result<Received, Refusal> {
    type Refused = Refusal;

    fn next(self, _now: &Stored) -> Result<Next, Refusal> {
        self.map(Next::Merge)
    }
}

impl Replica {
    /// Merges another replica's record into this node's; durable when it returns.
    pub(crate) async fn merge(
        self: &Arc<Self>,
        at: &StateStamp,
        place: &Place,
        carried: Carried,
        from: &NodeId,
        deadline: Instant,
    ) -> Result<(), Refusal> {
        self.refuse_misplaced(at, place)?;
        let terms = ChangeOptions::for_clients(*at, deadline);
        let mut merged = self.merge_many(vec![(place.clone(), carried)], from, &terms).await;
        merged.swap_remove(0).1.map(drop)
    }

    /// Checks that a key belongs to its vnode. The epoch is checked under the key's lock.
    fn refuse_misplaced(&self, at: &StateStamp, place: &Place) -> Result<(), Refusal> {
        if self.layout.get().ok_or(Refusal::NotServing)?.is_right(place) {
            return Ok(());
        }
        // If the sender's epoch differs, report that instead: the key may belong here in that epoch.
        self.layout.refuse_stale(at).and(Err(Refusal::NoReplica))
    }

    pub(super) fn received(&self, carried: Carried) -> Result<Received, Refusal> {
        let mut received = Received::decode(carried)?;
        if self.runtime.instruments.has(PlantedBug::ExpiredDropped)
            && received.record.expires_between(0, self.runtime.shared_ms())
        {
            *received.record = Record::absent();
        }
        Ok(received)
    }

    /// Moves this node's clock past the stamps of received records.
    pub(super) fn observe(&self, edits: &[Arriving], from: &NodeId) {
        let records =
            edits.iter().filter_map(|(place, it)| Some((place, &*it.as_ref().ok()?.record)));
        for (place, drift) in self.runtime.observe(records) {
            // In a shared bucket, the stamp may be of another site, and `from` has only passed it on.
            if !self.layout.is_shared(&place.path.bucket) {
                self.runtime.report_drift(from, drift);
            }
        }
    }

    /// Merges many records of one vnode. They are durable on return, except with [`Syncing::Later`].
    pub(crate) async fn merge_all(
        self: &Arc<Self>,
        at: &StateStamp,
        vnode: VnodeId,
        records: Records,
        from: (&NodeId, Syncing),
        deadline: Instant,
    ) -> Merged {
        let merged = self.merge_vnodes(at, vec![(vnode, records)], from, deadline).await;
        merged.into_iter().flat_map(|(_, merged)| merged).collect()
    }

    /// Like [`Self::merge_all`], for several vnodes at once.
    pub(crate) async fn merge_vnodes(
        self: &Arc<Self>,
        at: &StateStamp,
        records: Vec<(VnodeId, Records)>,
        (from, syncing): (&NodeId, Syncing),
        deadline: Instant,
    ) -> Vec<(VnodeId, Merged)> {
        let place = |vnode, (path, carried)| {
            let place = Place::new(vnode, path);
            let received = self.refuse_misplaced(at, &place).and_then(|()| self.received(carried));
            (place, received)
        };
        let edits: Vec<(VnodeId, Vec<Arriving>)> = records
            .into_iter()
            .map(|(vnode, records)| (vnode, records.into_iter().map(|r| place(vnode, r)).collect()))
            .collect();
        // Read from disk before the locks are taken, so that clients don't wait for it.
        let places = edits.iter().flat_map(|(_, edits)| edits).map(|(place, _)| place);
        warm_with_rows(self, places).await;
        edits.iter().for_each(|(_, edits)| self.observe(edits, from));
        let terms = ChangeOptions { syncing, ..ChangeOptions::for_clients(*at, deadline) };
        let replica = Arc::clone(self);
        // In the foreground, since clients may wait for the keys' locks.
        let merging = async move {
            let merging = edits.into_iter().map(|(vnode, edits)| {
                let merging = replica.merge_by_turns(edits, &terms);
                async move { (vnode, merging.await) }
            });
            join_all(merging).await
        };
        self.runtime.tasks.in_foreground(merging).await
    }

    /// Merges records for clients that wait, as a rule in one batch. Their places are those of the epoch in `terms`.
    pub(crate) async fn merge_many(
        self: &Arc<Self>,
        records: Vec<(Place, Carried)>,
        from: &NodeId,
        terms: &ChangeOptions,
    ) -> Merged {
        let mut edits: Vec<Arriving> =
            records.into_iter().map(|(place, carried)| (place, self.received(carried))).collect();
        self.observe(&edits, from);
        if self.runtime.instruments.has(PlantedBug::MergeOutsideTheLock) {
            for (place, received) in &mut edits {
                let early =
                    Box::pin(self.load(place, Record::from_stored_bytes)).await.ok().flatten();
                received.iter_mut().for_each(|it| it.too_early = early.clone().map(Box::new));
            }
        }
        if self.runtime.instruments.has(PlantedBug::EpochCheckedBeforeCommit) {
            // Imitates a slow disk: the epoch was checked long before the commit.
            let ms = if self.runtime.random.u64().is_multiple_of(3) { 3_000 } else { 0 };
            Box::pin(tokio::time::sleep(Duration::from_millis(ms))).await;
        }
        // Read from disk before the locks are taken, so that others don't wait for it.
        warm_with_rows(self, edits.iter().map(|(place, _)| place)).await;
        let keys = edits.iter().map(|(place, _)| &place.key()[..]);
        // A hanging disk may never release the locks.
        if self.locks.is_any_locked(keys) && self.disk.failure().is_none() {
            return Box::pin(self.merge_around_locks(edits, terms)).await;
        }
        self.merge_together(edits, terms).await
    }

    /// Merges the free keys at once, and each locked key on its own. Otherwise all batches that share a busy key would
    /// wait for each other's fsyncs.
    async fn merge_around_locks(
        self: &Arc<Self>,
        edits: Vec<Arriving>,
        terms: &ChangeOptions,
    ) -> Merged {
        let mut free = Vec::new();
        let mut locked = Vec::new();
        let mut positions = Vec::new();
        for (position, edit) in edits.into_iter().enumerate() {
            if self.locks.is_any_locked(std::iter::once(&edit.0.key()[..])) {
                locked.push(self.merge_with_latest(edit, terms));
                positions.push(position);
            } else {
                free.push(edit);
            }
        }
        let (mut merged, later) = join(self.merge_together(free, terms), join_all(locked)).await;
        for (position, outcome) in positions.into_iter().zip(later) {
            merged.insert(position, outcome);
        }
        merged
    }

    /// Waits until a key is free, and merges its record together with the latest one that has arrived meanwhile. The
    /// merges in between find nothing left to store. With one fsync for each of them, a disk that is slower than the
    /// minter's would fall ever further behind on a busy key.
    async fn merge_with_latest(
        self: &Arc<Self>,
        (place, received): Arriving,
        terms: &ChangeOptions,
    ) -> MergedKey {
        let own = received.as_ref().ok().map(|it| it.carried.clone());
        if let Some(own) = &own {
            self.waiting_merges.lock().insert(place.key().clone(), (terms.at, own.clone()));
        }
        drop(terms.in_time(self.locks.lock(place.key())).await);
        let latest = self.waiting_merges.lock().remove(place.key());
        let mut edits = vec![(place.clone(), received)];
        if let Some((at, latest)) = latest
            && at == terms.at
            && Some(&latest) != own.as_ref()
        {
            edits.push((place, self.received(latest)));
        }
        self.merge_together(edits, terms).await.swap_remove(0)
    }

    /// Merges records in chunks, so that clients' writes can take the locks in between.
    async fn merge_by_turns(
        self: &Arc<Self>,
        edits: Vec<Arriving>,
        terms: &ChangeOptions,
    ) -> Merged {
        let mut merged = Merged::with_capacity(edits.len());
        let mut left = edits.into_iter().peekable();
        while left.peek().is_some() {
            let some = left.by_ref().take(MERGED_TOGETHER).collect();
            merged.extend(self.merge_together(some, terms).await);
        }
        merged
    }

    async fn merge_together(
        self: &Arc<Self>,
        edits: Vec<Arriving>,
        terms: &ChangeOptions,
    ) -> Merged {
        let paths: Vec<KeyPath> = edits.iter().map(|(place, _)| place.path.clone()).collect();
        let (merged, done) = self.change_all(edits, terms).await;
        let stored = done.await.map_err(|_| Refusal::StoreFailed);
        let met = merged.into_iter().map(|merged| {
            let changed = merged?;
            stored.clone()?;
            Ok(changed.carried)
        });
        paths.into_iter().zip(met).collect()
    }

    /// Merges records that a peer has sent.
    pub(crate) async fn answer_push(
        self: &Arc<Self>,
        at: &StateStamp,
        vnode: VnodeId,
        records: Records,
        from: &NodeId,
        deadline: Instant,
    ) -> Reply {
        self.layout.owned(vnode)?;
        let from = (from, Syncing::AsConfigured);
        let merged = self.merge_all(at, vnode, records, from, deadline).await;
        let merged = merged.into_iter().map(|(_, merged)| merged);
        Ok(Answer::Pushed(merged.collect::<Result<_, _>>()?))
    }
}
