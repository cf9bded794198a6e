//! This node's rows of the indexes of ordinary buckets (correctness, section 16).
//!
//! Each change of a record changes its rows, in the same batch. `build` gives rows to the records that are older than their
//! index, `sweep` removes rows whose records are gone, and `upkeep` runs both. `scan` reads rows for coordinators.

mod build;
mod scan;
mod sweep;
mod upkeep;

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::Notify;

use crate::disk::Disk;
use crate::layout::{Layout, Place};
use crate::replica::Replica;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::BuildReport;
use starling_protocol::causality::Record;
use starling_protocol::index::{BuildState, DeclaredIndex, IndexId, RecordRows};
use starling_storage::schema::{IndexRows, begin_with_vnode, parse_vnode_key};
use starling_storage::{Batch, CommitError, KeyRange, ReadError, ScanLimit, Space, Syncing, frame};
use starling_types::Bucket;

pub use upkeep::IndexUpkeep;

/// The format of the values in `Space::Index`.
const FORMAT: u8 = 1;

/// A batch takes no further record once its rows have this many bytes. A small value can have megabytes of rows.
pub(super) const BATCH_ROW_BYTES: usize = 1 << 20;

/// The record key at which a build resumes; `None` once the build has finished.
type NextRecord = Option<Bytes>;

/// The progress of a build that has not begun.
const FIRST_RECORD: NextRecord = Some(Bytes::new());

/// The state of this node's indexes.
#[derive(Default)]
pub struct Indexes {
    state: Mutex<IndexesState>,
    /// Wakes the upkeep.
    due: Notify,
}

#[derive(Default)]
struct IndexesState {
    /// All indexes that may have rows here.
    builds: BTreeMap<IndexId, NextRecord>,
    /// A row could not be read. No index is served until all are emptied.
    is_damaged: bool,
    /// Counts how often all indexes were emptied. A scan during which this changes may lack rows.
    emptied: u64,
    /// The number of sweep requests so far.
    sweeps_asked: u64,
    /// The disk may contain `SWEEP_MARK`, which triggers a sweep after a restart.
    has_sweep_mark: bool,
}

impl Indexes {
    /// Reads the progress of all indexes on disk.
    pub async fn load(disk: &Disk) -> Result<Self, ReadError> {
        let (mut state, mut rest) = (IndexesState::default(), KeyRange::all());
        loop {
            let first = match disk.store.scan(Space::Index, rest.clone(), ScanLimit::ONE).await {
                Err(ReadError::Corrupt { .. }) => {
                    state.is_damaged = true;
                    None
                }
                page => page?.entries.pop(),
            };
            let Some((key, value)) = first else {
                return Ok(Self { state: Mutex::new(state), due: Notify::new() });
            };
            rest = rest.resume_behind(&key);
            if key == IndexRows::SWEEP_MARK {
                (state.sweeps_asked, state.has_sweep_mark) = (1, true);
            }
            if let Some(rows) = IndexRows::of_row(&key) {
                let stored = (key == rows.progress()).then(|| frame::decode(&value, FORMAT).ok());
                state.builds.insert(rows.0, stored.flatten().unwrap_or(FIRST_RECORD));
                rest = rest.resume_at(rows.all().1);
            }
        }
    }

    /// Registers the indexes of a layout, before any of them gets a row. The caller must block all record changes.
    pub fn adopt(&self, layout: &Layout) {
        let mut state = self.lock();
        for index in of_ordinary_buckets(layout).flat_map(|(_, indexes)| indexes) {
            state.builds.entry(index.id).or_insert(FIRST_RECORD);
        }
    }

    /// Requests a sweep, because `batch` removes records but leaves their index rows. The caller must block all record
    /// changes.
    pub fn sweep_after(&self, batch: &mut Batch) {
        if self.sweep_soon() {
            self.lock().has_sweep_mark = true;
            batch.put(Space::Index, IndexRows::SWEEP_MARK, frame::encode(FORMAT, &()));
        }
    }

    /// Requests a sweep. Returns false if there is no index.
    pub fn sweep_soon(&self) -> bool {
        let mut state = self.lock();
        if state.builds.is_empty() {
            return false;
        }
        state.sweeps_asked += 1;
        self.due.notify_one();
        true
    }

    /// The states of the indexes of ordinary buckets.
    pub fn reports(&self, layout: &Layout) -> Vec<BuildReport> {
        let report = |(bucket, indexes): (&Bucket, &[DeclaredIndex])| {
            let state = |index: &DeclaredIndex| match self.next_record(index.id) {
                Some(next) => {
                    (index.id, BuildState::Building(percent_before(&next, layout, bucket)))
                }
                None => (index.id, BuildState::Built),
            };
            BuildReport { bucket: bucket.clone(), indexes: indexes.iter().map(state).collect() }
        };
        of_ordinary_buckets(layout).map(report).collect()
    }

    fn next_record(&self, id: IndexId) -> NextRecord {
        let state = self.lock();
        state.builds.get(&id).filter(|_| !state.is_damaged).cloned().unwrap_or(FIRST_RECORD)
    }

    fn note_damage(&self) {
        if !std::mem::replace(&mut self.lock().is_damaged, true) {
            tracing::error!("the rows of an index are damaged; all indexes will be built again");
        }
        self.due.notify_one();
    }

    fn lock(&self) -> MutexGuard<'_, IndexesState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn of_ordinary_buckets(layout: &Layout) -> impl Iterator<Item = (&Bucket, &[DeclaredIndex])> {
    let features = &layout.state.features;
    features.indexed().filter(|(bucket, _)| features.exact(bucket).is_none())
}

/// The share of a bucket's partitions that come before a record.
fn percent_before(record_key: &[u8], layout: &Layout, bucket: &Bucket) -> u8 {
    let Some(vnode) = parse_vnode_key(begin_with_vnode(record_key)) else { return 0 };
    match vnode.table.cmp(&layout.state.factor_of(bucket)) {
        std::cmp::Ordering::Less => 0,
        std::cmp::Ordering::Equal => {
            (100 * vnode.partition.get() / layout.state.partitions.get()) as u8
        }
        std::cmp::Ordering::Greater => 99,
    }
}

/// The index rows of a record. A record that an earlier layout left in the wrong partition gets no rows, because they
/// would collide with the rows of the key's real record.
fn rows_of(
    layout: &Layout,
    place: &Place,
    record: &Record,
    indexes: &[DeclaredIndex],
) -> RecordRows {
    if record.versions().is_empty()
        || layout.state.vnode_of(&place.path).partition != place.vnode.partition
    {
        return RecordRows::default();
    }
    let is_document = layout.state.features.has_documents(&place.path.bucket);
    RecordRows::of(record, &place.path.key, indexes, is_document)
}

impl Replica {
    /// The changes of rows when one record replaces another. Needs the key's lock.
    ///
    /// Unchanged rows are written again, because an earlier batch that was reported as failed may delete them. A
    /// restart may replay that batch and then this one, which would leave the record without those rows.
    pub(super) fn changed_rows(&self, place: &Place, before: &Record, after: &Record) -> Batch {
        let mut batch = Batch::default();
        let Some(layout) = self.layout.get() else { return batch };
        let indexes = layout.state.features.indexes(&place.path.bucket);
        let [old, mut new] = [before, after].map(|record| rows_of(&layout, place, record, indexes));
        for (id, position) in old.expiries.keys().filter(|row| !new.expiries.contains_key(row)) {
            batch.delete(Space::Index, IndexRows(*id).row(position, place.vnode.table));
        }
        if self.runtime.instruments.has(PlantedBug::UnchangedRowsSkipped) {
            new.expiries.retain(|row, expires_ms| old.expiries.get(row) != Some(expires_ms));
        }
        self.put_rows(&mut batch, place, &new);
        batch
    }

    fn put_rows(&self, batch: &mut Batch, place: &Place, rows: &RecordRows) {
        if rows.is_skipped {
            self.runtime.metrics.index_skipped(1);
        }
        for ((id, position), expires_ms) in &rows.expiries {
            // Most values never expire, and 0 has the shortest encoding.
            let value =
                frame::encode(FORMAT, &if *expires_ms == u64::MAX { 0 } else { *expires_ms });
            batch.put(Space::Index, IndexRows(*id).row(position, place.vnode.table), value);
        }
    }

    /// Empties all indexes, because some of their rows are damaged or lost. Then they are built again.
    pub async fn empty_indexes(&self) -> Result<(), CommitError> {
        const BEHIND_ALL: &[u8] = &[u8::MAX; 9];
        self.indexes.lock().is_damaged = true;
        let mut batch = Batch::default();
        batch.delete_range(Space::Index, Bytes::new(), BEHIND_ALL);
        self.disk.commit(batch, Syncing::Always).await?;
        let is_kept = self.runtime.instruments.has(PlantedBug::DamagedIndexKept);
        let mut state = self.indexes.lock();
        state.builds.values_mut().filter(|_| !is_kept).for_each(|next| *next = FIRST_RECORD);
        (state.is_damaged, state.emptied) = (false, state.emptied + 1);
        Ok(())
    }
}
