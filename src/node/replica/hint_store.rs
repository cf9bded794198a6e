//! Stores hints for replicas that missed a write, and removes them after delivery.
//!
//! A hint is written and removed under its key's lock. It stays if a newer write arrived during its delivery.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use crate::layout::Place;
use crate::replica::Replica;
use crate::replica::hints::{Hint, HintsOfBatch, PAGE, Target, is_damaged};
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{Answer, Carried, Refusal, Reply};
use starling_protocol::causality::{Liveness, Record};
use starling_protocol::cluster::StateStamp;
use starling_storage::schema::{hint_key, parse_hint_key};
use starling_storage::{Batch, CommitError, KeyRange, ScanLimit, Space, Syncing};
use starling_types::{Bucket, KeyPath, NodeId, PurgeNumber, VnodeId};

/// A hint as it was read.
pub(crate) struct KeptHint {
    pub target: Target,
    pub place: Place,
    pub key: Bytes,
    pub value: Bytes,
}

/// The condition for removing a delivered hint. It shows that no newer write arrived during the delivery.
pub(crate) enum Unchanged {
    /// The hint is still the same.
    Hint,
    /// The hint refers to this node's own record, which is still the delivered one.
    Own(Option<Bytes>),
    /// Both: the hint is still the same, and this node's own record is still the delivered one.
    Both(Option<Bytes>),
}

impl KeptHint {
    pub(crate) fn parse(key: Bytes, value: Bytes) -> Option<(Self, Hint)> {
        let (target, vnode, path) = parse_hint_key(&key).ok()?;
        let hint = Hint::decode(&value).ok()?;
        let place = Place::new(vnode, path);
        Some((Self { target, place, key, value }, hint))
    }
}

/// Hints that this node keeps for others.
pub(crate) struct HintStore {
    replica: Arc<Replica>,
}

impl HintStore {
    pub(crate) fn new(replica: &Arc<Replica>) -> Self {
        Self { replica: Arc::clone(replica) }
    }

    /// Stores hints for replicas to which a write has failed. Returns whether any were stored.
    pub(crate) async fn keep_for(&self, place: &Place, targets: &[NodeId]) -> bool {
        let _guard = self.replica.locks.lock(place.key()).await;
        let mut hints = HintsOfBatch::default();
        self.replica.hints.add_for_absent(&mut hints, place, targets).await;
        if hints.batch.is_empty() {
            return self.replica.runtime.instruments.has(PlantedBug::SkippedHint);
        }
        let kept = self.commit(hints.batch.clone(), Syncing::AsConfigured).await;
        if let Err(error) = &kept {
            tracing::warn!(key = ?place.path, %error, "could not store a hint for a replica");
            targets.iter().for_each(|target| self.replica.hints.drop_hint(target));
        }
        kept.is_ok()
    }

    /// Stores a record as a hint for an unreachable replica. The hint counts towards the client's consistency level.
    pub(crate) async fn answer(
        &self,
        at: &StateStamp,
        target: NodeId,
        path: KeyPath,
        carried: Carried,
        deadline: Instant,
    ) -> Reply {
        let layout = self.replica.layout.get().ok_or(Refusal::NotServing)?;
        let set = layout.replica_set(&path);
        let is_here = set.indices().any(|replica| set.is_here(replica));
        if is_here || !set.peers.iter().any(|peer| peer.id == target) {
            return Err(Refusal::NoReplica);
        }
        let place = Place::new(set.vnode, path);
        self.keep(at, &place, Some(target), carried, deadline).await?;
        Ok(Answer::Kept)
    }

    /// Durably stores a record as a hint that counts towards a consistency level. Refused in any cluster state other
    /// than `at`, because the bucket may have been dropped since.
    pub(crate) async fn keep(
        &self,
        at: &StateStamp,
        place: &Place,
        target: Target,
        carried: Carried,
        deadline: Instant,
    ) -> Result<(), Refusal> {
        let mut record =
            Record::from_stored_bytes(carried.record).map_err(|_| Refusal::Malformed)?;
        let guard = tokio::time::timeout_at(deadline, self.replica.locks.lock(place.key())).await;
        let _guard = guard.map_err(|_| Refusal::TooLate)?;
        if !self.replica.runtime.instruments.has(PlantedBug::HintEpochUnchecked) {
            self.replica.layout.refuse_stale(at)?;
        }
        match record.has_live_value() {
            true => self.replica.disk.refuse_writes()?,
            false => self.replica.disk.refuse_deletions()?,
        }
        self.replica.layout.get().ok_or(Refusal::NotServing)?.refuse_closed(&place.path.bucket)?;
        // This node may be about to leave the cluster, and its hints would be lost.
        if self.replica.layout.get().is_none_or(|layout| layout.may_go()) {
            return Err(Refusal::HintsFull);
        }
        let _writing = self.replica.hints.writing.read().await;
        self.adopt_purge_number(place.vnode, carried.purge).await?;
        let key = hint_key(target.as_ref(), place.vnode, &place.path);
        let stored = self.replica.disk.store.get(Space::Hints, key.clone()).await;
        let before = stored.map_err(|_| Refusal::StoreFailed)?;
        let mut since_ms = self.replica.runtime.time().now_ms();
        let there = before.as_ref().map(|value| Hint::decode(value)).transpose();
        // A damaged hint stays until its loss is accepted.
        if let Some(hint) = there.map_err(|_| Refusal::StoreFailed)? {
            since_ms = self.replica.runtime.time().counts_from(hint.since_ms);
            let kept = hint.record.map(Record::from_stored_bytes).transpose();
            let kept = kept.map_err(|_| Refusal::StoreFailed)?.unwrap_or_default();
            let _ = record.merge(&kept);
        }
        let hint = Hint { record: Some(record.to_stored_bytes()), is_counted: true, since_ms };
        let value = hint.encode_with_origin(Some(self.replica.hints.origin()));
        let bytes = (key.len() + value.len()) as u64;
        let replaced = before.map_or(0, |before| (key.len() + before.len()) as u64);
        let others = self.replica.hints.bytes().saturating_sub(replaced);
        if others + bytes > self.replica.runtime.settings.hints.max_bytes {
            return Err(Refusal::HintsFull);
        }
        let mut batch = Batch::default();
        batch.put(Space::Hints, key, value);
        let kept = self.commit(batch, Syncing::AsConfigured).await;
        kept.map_err(|_| Refusal::StoreFailed)?;
        if replaced > 0 {
            self.replica.hints.remove(&target, replaced);
        }
        self.replica.hints.add(&target, bytes, since_ms);
        self.replica.runtime.metrics.hint_kept();
        Ok(())
    }

    /// Adopts the purge number of a vnode that this node does not hold. Refuses a number lower than the known one.
    pub(crate) async fn adopt_purge_number(
        &self,
        vnode: VnodeId,
        number: PurgeNumber,
    ) -> Result<(), Refusal> {
        let mine = self.replica.vnodes.purge_number(vnode);
        if number < mine && !self.replica.runtime.instruments.has(PlantedBug::PurgeWithoutFence) {
            return Err(Refusal::StalePurge(mine));
        }
        let entered = self.replica.vnodes.enter_purge(vnode, number).await;
        entered.map_err(|_| Refusal::StoreFailed)
    }

    /// The records of all hints for a key, merged, and the purge number under which they were read.
    pub(crate) async fn record(&self, path: &KeyPath) -> Result<(Record, PurgeNumber), Refusal> {
        let layout = self.replica.layout.get().ok_or(Refusal::NotServing)?;
        let set = layout.replica_set(path);
        let purge = self.replica.vnodes.purge_number(set.vnode);
        let kept = self.replica.hints.kept_record(&set, path).await?;
        if kept.is_absent() {
            return Ok((kept, purge));
        }
        // Record the purge number, then read the hints again. In this order, a concurrent purge either finds the hint,
        // or sees that its record was sent under this number.
        self.replica.hints.note_sent(set.vnode, purge);
        Ok((self.replica.hints.kept_record(&set, path).await?, purge))
    }

    /// Drops the hints that can't be read, and so can't be delivered. Returns how many.
    pub(crate) async fn drop_damaged(&self) -> Result<u64, Refusal> {
        let mut dropped = 0;
        let mut cursor = self.replica.disk.store.cursor(Space::Hints, KeyRange::all());
        while let Some(entries) = cursor.next_page(PAGE).await.map_err(|_| Refusal::StoreFailed)? {
            for (key, value) in &entries {
                if is_damaged(key, value) && self.drop_if_damaged(key).await? {
                    dropped += 1;
                }
            }
        }
        Ok(dropped)
    }

    /// Drops a hint if it still can't be read. Takes its key's lock if the key is readable.
    async fn drop_if_damaged(&self, key: &Bytes) -> Result<bool, Refusal> {
        let (target, place) = match parse_hint_key(key) {
            Ok((target, vnode, path)) => (target, Some(Place::new(vnode, path))),
            Err(_) => (None, None),
        };
        let _guard = match &place {
            Some(place) => Some(self.replica.locks.lock(place.key()).await),
            None => None,
        };
        let stored = self.replica.disk.store.get(Space::Hints, key.clone()).await;
        if !stored.map_err(|_| Refusal::StoreFailed)?.is_some_and(|value| is_damaged(key, &value)) {
            return Ok(false);
        }
        let path = place.map(|place| place.path);
        tracing::warn!(key = ?path, "the loss of a damaged hint was accepted");
        let mut batch = Batch::default();
        batch.delete(Space::Hints, key.clone());
        // Request a recount: the counts include this hint only if it was readable at the last count.
        self.replica.hints.doubt();
        self.commit(batch, Syncing::Always).await.map_err(|_| Refusal::StoreFailed)?;
        match target {
            Some(target) => self.replica.hints.drop_hint(&target),
            None => self.replica.runtime.due.compare(None),
        }
        Ok(true)
    }

    /// Removes a hint under its key's lock, unless it covers a newer write by now. Returns false if that
    /// failed.
    pub(crate) async fn remove(&self, kept: &KeptHint, unchanged: Unchanged) -> bool {
        self.remove_all(&[(kept, unchanged)]).await
    }

    /// Like [`Self::remove`], for several hints in one batch.
    pub(crate) async fn remove_all(&self, brought: &[(&KeptHint, Unchanged)]) -> bool {
        if brought.len() > 1 {
            let hints = brought.iter().map(|(kept, _)| kept.key.clone()).collect();
            self.replica.disk.store.warm(Space::Hints, hints).await;
        }
        let keys = brought.iter().map(|(kept, _)| &kept.place.key()[..]);
        let _guard = self.replica.locks.lock_all(keys).await;
        let mut gone = Vec::with_capacity(brought.len());
        for (kept, unchanged) in brought {
            if self.is_unchanged(kept, unchanged).await {
                gone.push(*kept);
            }
        }
        if gone.is_empty() {
            return true;
        }
        // While a backup makes its checkpoints, keep hints that contain records. The target's checkpoint may predate
        // the delivery, so the backup could otherwise lack both the hint and the write. These hints are delivered again
        // later.
        let removal = self.replica.holds.removal();
        let has_record =
            |kept: &&KeptHint| Hint::decode(&kept.value).is_ok_and(|hint| hint.record.is_some());
        if removal.is_none() && gone.iter().any(has_record) {
            return false;
        }
        let _writing = self.replica.hints.writing.read().await;
        let mut batch = Batch::default();
        gone.iter().for_each(|kept| batch.delete(Space::Hints, kept.key.clone()));
        // No fsync: a hint that reappears after a power cut is delivered again, which is harmless. A node fsyncs before
        // it reports that it has no hints.
        if self.commit(batch, Syncing::Later).await.is_err() {
            // The hints will be delivered again, which is harmless.
            return false;
        }
        for kept in gone {
            let bytes = (kept.key.len() + kept.value.len()) as u64;
            self.replica.hints.remove(&kept.target, bytes);
        }
        true
    }

    /// Removes all hints of a dropped bucket, unsent. No hint may be on its way to its target meanwhile.
    pub(crate) async fn remove_all_of(&self, bucket: &Bucket) -> Result<(), Refusal> {
        let mut batch = Batch::default();
        for range in self.replica.hint_ranges_of(bucket).await? {
            let first =
                self.replica.disk.store.scan(Space::Hints, range.clone(), ScanLimit::ONE).await;
            if !first.map_err(|_| Refusal::StoreFailed)?.entries.is_empty() {
                batch.delete_prefix(Space::Hints, range.start);
            }
        }
        if batch.is_empty() {
            return Ok(());
        }
        // No fsync: the node fsyncs before it confirms the drop.
        self.commit(batch, Syncing::Later).await.map_err(|_| Refusal::StoreFailed)?;
        self.replica.hints.doubt();
        self.replica.hints.count_if_in_doubt().await.map_err(|_| Refusal::StoreFailed)
    }

    /// Replaces a hint's date if it is implausible, unless the hint has changed since it was read.
    pub(crate) async fn replace_date(&self, kept: &KeptHint, hint: Hint) {
        if self.replica.runtime.time().counts_from(hint.since_ms) == hint.since_ms {
            return;
        }
        let _guard = self.replica.locks.lock(kept.place.key()).await;
        if !self.is_unchanged(kept, &Unchanged::Hint).await {
            return;
        }
        let _writing = self.replica.hints.writing.read().await;
        let since_ms = self.replica.runtime.time().counts_from(hint.since_ms);
        let origin = Hint::decode_with_origin(&kept.value).ok().and_then(|(_, origin)| origin);
        let value = Hint { since_ms, ..hint }.encode_with_origin(origin);
        let bytes = |value: &Bytes| (kept.key.len() + value.len()) as u64;
        let before = bytes(&kept.value);
        let after = bytes(&value);
        let mut batch = Batch::default();
        batch.put(Space::Hints, kept.key.clone(), value);
        // No fsync: if a power cut undoes this, it is done again.
        if self.commit(batch, Syncing::Later).await.is_ok() {
            self.replica.hints.remove(&kept.target, before);
            self.replica.hints.add(&kept.target, after, since_ms);
        }
    }

    /// Commits an update of hints. A failed batch may still have been applied, so a failure triggers a recount.
    async fn commit(&self, batch: Batch, syncing: Syncing) -> Result<(), CommitError> {
        let committed = self.replica.disk.commit(batch, syncing).await;
        committed.inspect_err(|_| self.replica.hints.doubt())
    }

    /// Whether a hint covers no newer write than the delivered one. Needs its key's lock.
    async fn is_unchanged(&self, kept: &KeptHint, unchanged: &Unchanged) -> bool {
        let stored = self.replica.disk.store.get(Space::Hints, kept.key.clone()).await;
        let Ok(Some(stored)) = stored else { return false };
        let is_same = stored == kept.value;
        match unchanged {
            Unchanged::Hint => is_same,
            Unchanged::Own(sent) => {
                // This node may have stopped being a replica, and stored a newer write in the hint itself. Keep such a
                // hint: it counted towards a consistency level.
                let is_own = Hint::decode(&stored).is_ok_and(|hint| hint.record.is_none());
                is_own && self.holds(&kept.place, sent).await
            }
            Unchanged::Both(sent) => is_same && self.holds(&kept.place, sent).await,
        }
    }

    async fn holds(&self, place: &Place, record: &Option<Bytes>) -> bool {
        let now = self.replica.carried(place).await;
        now.is_ok_and(|now| now.map(|now| now.record) == *record)
    }
}
