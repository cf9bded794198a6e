//! Writes the index rows of a record within the memory budget (correctness, section 16, rule 3).
//!
//! A value of 2 KB can have 12 MB of rows, and a record can have a hundred such siblings. So the terms are measured
//! before the rows are built. The rows of a record that no batch can hold are written ahead of it, value by value.

use super::FORMAT;
use crate::layout::{Layout, Place};
use crate::memory::{SMALL_BYTES, Share};
use crate::replica::Replica;
use crate::replica::edit::ChangeOptions;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::Refusal;
use starling_protocol::causality::Record;
use starling_protocol::index::{DeclaredIndex, IndexedValue, RecordRows, RecordTerms};
use starling_storage::schema::IndexRows;
use starling_storage::{Batch, Space, Syncing, frame};

/// The most rows of a record that go into the record's batch. The rows of any single value fit.
const MAX_RECORD_ROW_BYTES: usize = 16 << 20;

/// How many copies of a row exist at once: its position, its key in the batch, and the store's own batch.
const COPIES_OF_A_ROW: usize = 3;

/// The bytes of rows that each record of a batch may have without a share. Its request has reserved memory for them.
const FREE_BYTES_PER_RECORD: usize = 256;

/// The memory for the index rows of one batch. Keep it until the batch has ended.
pub(in crate::replica) struct RowBudget {
    /// The bytes of rows that may still be added without a share.
    free_bytes: usize,
    share: Option<Share>,
}

impl RowBudget {
    /// The budget of a batch with this many records.
    pub(crate) fn new(records: usize) -> Self {
        Self { free_bytes: SMALL_BYTES + FREE_BYTES_PER_RECORD * records, share: None }
    }

    /// Whether the batch has to end before the next record. It must not wait for a second share while it holds one.
    pub(crate) const fn is_spent(&self) -> bool {
        self.share.is_some()
    }
}

/// The changes of index rows that go into a record's batch.
#[derive(Default)]
pub(in crate::replica) struct ChangedRows {
    pub batch: Batch,
    /// The batch leaves stale rows behind.
    pub needs_sweep: bool,
}

/// A record whose rows are written. The caller holds its key's lock.
pub(super) struct IndexedKey<'a> {
    pub replica: &'a Replica,
    pub layout: &'a Layout,
    pub place: &'a Place,
    pub indexes: &'a [DeclaredIndex],
}

impl Replica {
    /// The changes of rows when one record replaces another. Needs the key's lock.
    pub(in crate::replica) async fn changed_rows(
        &self,
        place: &Place,
        [before, after]: [&Record; 2],
        budget: &mut RowBudget,
        terms: &ChangeOptions,
    ) -> Result<ChangedRows, Refusal> {
        let Some(layout) = self.layout.get() else { return Ok(ChangedRows::default()) };
        let indexes = layout.state.features.indexes(&place.path.bucket);
        let key = IndexedKey { replica: self, layout: &layout, place, indexes };
        let values = [key.values_of(before).await, key.values_of(after).await];
        key.change(values, budget, terms).await
    }
}

impl IndexedKey<'_> {
    /// The values that have rows. A record that an earlier layout left in the wrong partition has none, because its rows
    /// would collide with those of the key's real record.
    pub(super) async fn values_of(&self, record: &Record) -> Vec<IndexedValue> {
        let state = &self.layout.state;
        let Place { path, vnode, .. } = self.place;
        if record.versions().is_empty() || state.vnode_of(path).partition != vnode.partition {
            return Vec::new();
        }
        let memory = &self.replica.runtime.memory;
        let _parsing = memory.to_parse(self.layout.memory_to_show(path, record)).await;
        IndexedValue::all_of(record, state.features.has_documents(&path.bucket))
    }

    /// The terms of these values; `None` if they have too many rows for one batch.
    pub(super) fn terms_of(&self, values: &[IndexedValue]) -> Option<RecordTerms> {
        let mut terms = RecordTerms::new(&self.place.path.key);
        for value in values {
            terms.add(value, self.indexes);
            if terms.row_bytes > MAX_RECORD_ROW_BYTES {
                return None;
            }
        }
        Some(terms)
    }

    /// Deletes the rows of the old values that go, and puts the rows of the new ones.
    ///
    /// Unchanged rows are written again, because an earlier batch that was reported as failed may delete them. A
    /// restart may replay that batch and then this one, which would leave the record without those rows.
    pub(super) async fn change(
        &self,
        [old, new]: [Vec<IndexedValue>; 2],
        budget: &mut RowBudget,
        terms: &ChangeOptions,
    ) -> Result<ChangedRows, Refusal> {
        let mut found = [self.terms_of(&old), self.terms_of(&new)];
        if found[1].is_none() {
            drop(found);
            Box::pin(self.write_ahead(&old, &new)).await?;
            let needs_sweep = old.iter().any(|value| !new.contains(value));
            return Ok(ChangedRows { batch: Batch::default(), needs_sweep });
        }
        let bytes = found.iter().flatten().map(|terms| terms.row_bytes).sum();
        if let Some(left) = budget.free_bytes.checked_sub(bytes) {
            budget.free_bytes = left;
        } else {
            // The terms take memory too, so they don't wait with the request.
            drop(found);
            budget.share = Some(Box::pin(terms.in_time(self.room_for(bytes))).await?);
            found = [self.terms_of(&old), self.terms_of(&new)];
        }
        let needs_sweep = found[0].is_none();
        let [old, mut new] =
            found.map(|terms| terms.map(RecordTerms::into_rows).unwrap_or_default());
        let mut batch = Batch::default();
        for (id, position) in old.expiries.keys().filter(|row| !new.expiries.contains_key(row)) {
            batch.delete(Space::Index, IndexRows(*id).row(position, self.place.vnode.table));
        }
        if self.replica.runtime.instruments.has(PlantedBug::UnchangedRowsSkipped) {
            new.expiries.retain(|row, expires_ms| old.expiries.get(row) != Some(expires_ms));
        }
        drop(old);
        self.put_rows(&mut batch, new);
        Ok(ChangedRows { batch, needs_sweep })
    }

    /// Commits the rows of each new value in a batch of its own, before the record is stored. If the record never
    /// follows, these rows are stale, which changes no result.
    ///
    /// This ignores the deadline. Otherwise a large record might never get through.
    async fn write_ahead(&self, old: &[IndexedValue], new: &[IndexedValue]) -> Result<(), Refusal> {
        let disk = &self.replica.disk;
        // Only a failed batch can remove the rows of a value that stays.
        let stays = |value: &&IndexedValue| disk.failed_batches() == 0 && old.contains(value);
        for value in new.iter().filter(|value| !stays(value)) {
            // A sibling with the same term may live longer, so the row must not expire with this value.
            let lasting = IndexedValue { expires_ms: u64::MAX, ..value.clone() };
            let _share = self.room_for(MAX_RECORD_ROW_BYTES).await;
            let mut batch = Batch::default();
            let mut found = RecordTerms::new(&self.place.path.key);
            found.add(&lasting, self.indexes);
            self.put_rows(&mut batch, found.into_rows());
            disk.commit(batch, Syncing::Always).await.map_err(|_| Refusal::StoreFailed)?;
        }
        Ok(())
    }

    async fn room_for(&self, row_bytes: usize) -> Share {
        self.replica.runtime.memory.rows.take_when_free(COPIES_OF_A_ROW * row_bytes).await
    }

    fn put_rows(&self, batch: &mut Batch, rows: RecordRows) {
        if rows.is_skipped {
            self.replica.runtime.metrics.index_skipped(1);
        }
        for ((id, position), expires_ms) in rows.expiries {
            // Most values never expire, and 0 has the shortest encoding.
            let value = frame::encode(FORMAT, &if expires_ms == u64::MAX { 0 } else { expires_ms });
            batch.put(Space::Index, IndexRows(id).row(&position, self.place.vnode.table), value);
        }
    }
}
