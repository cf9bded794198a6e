//! Puts the keys of damaged records into quarantine, and releases them again.

use crate::layout::Place;
use crate::replica::Replica;
use crate::replica::change::Queued;
use crate::replica::edit::{ChangeOptions, Edit, Health, Next, Stored};
use crate::replica::locks::KeyGuard;
use crate::replica::quarantine::{LostRecord, Quarantine};
use crate::replica::sizes::SizeChange;
use crate::replica::tree_entry::{TreeEntry, TreeEntryChange};
use starling_peer::messages::Refusal;
use starling_storage::{Batch, Space, Syncing};
use std::sync::Arc;

impl Replica {
    /// Drops a damaged record and puts its key into quarantine.
    pub(super) async fn put_into_quarantine(
        self: &Arc<Self>,
        place: &Place,
        _held: &KeyGuard,
        syncing: Syncing,
    ) -> Result<(), Refusal> {
        self.note_corrupt(place.vnode);
        let is_first = !self.quarantine.has(place);
        // Update memory first, so that reads of the key stop counting towards a quorum at once.
        self.quarantine.add(place);
        self.vnodes.note_finding();
        let failed = |error: String| {
            tracing::error!(key = ?place.path, error, "could not persist the quarantine of a damaged record");
            Refusal::StoreFailed
        };
        let before = self
            .trees
            .tree_entry_in_indexes(place, None)
            .await
            .map_err(|error| failed(error.to_string()))?;
        let change = TreeEntryChange { before, after: TreeEntry::Absent };
        let mut batch = Batch::default();
        batch.delete(Space::Records, place.key().clone());
        self.trees.add_change(&mut batch, place, self.layout.shape(), change);
        // After a second damage, the traces would describe only one of two lost records.
        let lost = if is_first { self.traces_of(place, before).await } else { None };
        batch.put(Space::Quarantine, place.key().clone(), Quarantine::entry(lost));
        let outcome = self.disk.queue(batch, syncing).await;
        let queued = Queued {
            place: place.clone(),
            change,
            ends_quarantine: false,
            size: SizeChange::default(),
        };
        self.sizes.forget(place.vnode);
        self.finish(&[queued], false, &outcome).await;
        outcome.map_err(|error| failed(error.to_string()))?;
        self.runtime.metrics.quarantined_keys(self.quarantine.count());
        self.runtime.due.refill_now();
        Ok(())
    }

    /// The traces of a record that is about to be dropped. `None` unless its bucket is shared.
    async fn traces_of(&self, place: &Place, entry: TreeEntry) -> Option<LostRecord> {
        if !self.layout.is_shared(&place.path.bucket) {
            return None;
        }
        let digest = match entry {
            TreeEntry::Live(digest)
            | TreeEntry::Dated(digest, _)
            | TreeEntry::Tombstones(digest) => Some(digest),
            TreeEntry::Husk(_) | TreeEntry::Absent => None,
        };
        Some(LostRecord { digest, listed: self.listed_since(place).await })
    }

    /// The traces of a quarantined key's record.
    pub(crate) async fn lost_record(&self, place: &Place) -> LostRecord {
        let entry = self.disk.store.get(Space::Quarantine, place.key().clone()).await;
        entry.ok().flatten().map(|entry| LostRecord::of_entry(&entry)).unwrap_or_default()
    }

    /// Accepts the loss of a damaged record, and releases its key.
    pub(crate) async fn accept_loss(self: &Arc<Self>, place: &Place) -> Result<(), Refusal> {
        // Try twice: the first attempt may find and remove another damaged record of this key.
        if !self.release(place).await? && !self.release(place).await? {
            return Err(Refusal::StoreFailed);
        }
        tracing::warn!(key = ?place.path, "the loss of this key's damaged record was accepted");
        self.runtime.metrics.quarantined_keys(self.quarantine.count());
        Ok(())
    }

    /// Takes a key out of quarantine. Returns false if its record was found damaged again, so that
    /// it stays.
    pub(crate) async fn release(self: &Arc<Self>, place: &Place) -> Result<bool, Refusal> {
        let terms = ChangeOptions { syncing: Syncing::Always, ..ChangeOptions::verifying() };
        let (changed, done) = self.change(place, LeaveQuarantine, &terms).await?;
        done.await.map_err(|_| Refusal::StoreFailed)?;
        Ok(changed.health != Health::Damaged)
    }
}

/// Takes a key out of quarantine, so that reads count it, unless its record is found damaged again.
struct LeaveQuarantine;

impl Edit for LeaveQuarantine {
    type Refused = Refusal;

    fn next(self, now: &Stored) -> Result<Next, Refusal> {
        Ok(if now.health == Health::Damaged { Next::Keep } else { Next::EndQuarantine })
    }
}
