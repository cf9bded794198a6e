//! This node's rows of the indexes of ordinary buckets (correctness, section 16).
//!
//! Each change of a record changes its rows (`rows`). `build` gives rows to the records that are older than their
//! index, `sweep` removes rows whose records are gone, and `upkeep` runs both. `scan` reads rows for coordinators.

mod build;
mod rows;
mod scan;
mod sweep;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::disk::Disk;
use crate::layout::Layout;
use crate::replica::Replica;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::BuildReport;
use starling_protocol::cluster::Features;
use starling_protocol::index::{BuildState, DeclaredIndex, IndexId};
use starling_storage::schema::{IndexRows, begin_with_vnode, parse_vnode_key};
use starling_storage::{Batch, CommitError, KeyRange, ReadError, Space, Syncing, frame};
use starling_types::Bucket;

pub(super) use rows::{ChangedRows, RowBudget};
pub(crate) use upkeep::IndexUpkeep;

/// The format of the values in `Space::Index`.
const FORMAT: u8 = 1;

/// The record key at which a build resumes; `None` once the build has finished.
type NextRecord = Option<Bytes>;

/// The progress of a build that has not begun.
const FIRST_RECORD: NextRecord = Some(Bytes::new());

/// The state of this node's indexes.
#[derive(Default)]
pub(crate) struct Indexes {
    state: Mutex<IndexesState>,
    /// Wakes the upkeep.
    due: Notify,
}

#[derive(Default)]
struct IndexesState {
    /// All indexes that may have rows here.
    builds: BTreeMap<IndexId, NextRecord>,
    /// The indexes of ordinary buckets in the latest cluster state.
    declared: BTreeMap<IndexId, Bucket>,
    /// The indexes in `declared` that are not built yet.
    unbuilt: BTreeSet<IndexId>,
    /// The indexes in `builds` that are not in `declared`. The bucket is known if it had the index since the start.
    undeclared: BTreeMap<IndexId, Option<Bucket>>,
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
    pub(crate) async fn load(disk: &Disk) -> Result<Self, ReadError> {
        let mut state = IndexesState::default();
        let mut cursor = disk.store.cursor(Space::Index, KeyRange::all());
        loop {
            let first = match cursor.next_entry().await {
                Err(ReadError::Corrupt { .. }) => {
                    state.is_damaged = true;
                    None
                }
                entry => entry?,
            };
            let Some((key, value)) = first else {
                return Ok(Self { state: Mutex::new(state), due: Notify::new() });
            };
            if key == IndexRows::SWEEP_MARK {
                state.sweeps_asked = 1;
                state.has_sweep_mark = true;
            }
            if let Some(rows) = IndexRows::of_row(&key) {
                let stored = (key == rows.progress()).then(|| frame::decode(&value, FORMAT).ok());
                state.builds.insert(rows.0, stored.flatten().unwrap_or(FIRST_RECORD));
                state.undeclared.insert(rows.0, None);
                cursor.skip_to(rows.all().1);
            }
        }
    }

    /// Notes a bucket's indexes in a cluster state. `before` is the previous state of this process.
    pub(in crate::replica) fn register(
        &self,
        bucket: &Bucket,
        now: &Features,
        before: Option<&Features>,
    ) {
        let mut state = self.state.lock();
        for DeclaredIndex { id, .. } in
            before.map_or(&[][..], |before| ordinary_indexes(before, bucket))
        {
            state.declared.remove(id);
            state.unbuilt.remove(id);
            state.undeclared.insert(*id, Some(bucket.clone()));
        }
        for DeclaredIndex { id, .. } in ordinary_indexes(now, bucket) {
            state.undeclared.remove(id);
            state.declared.insert(*id, bucket.clone());
            if state.builds.entry(*id).or_insert(FIRST_RECORD).is_some() {
                state.unbuilt.insert(*id);
            }
        }
    }

    /// Adds the end of all builds to a batch, and returns their indexes.
    pub(super) fn end_builds(&self, batch: &mut Batch) -> Vec<IndexId> {
        let state = self.state.lock();
        let ended = Vec::from_iter(state.unbuilt.iter().copied().filter(|_| !state.is_damaged));
        let built = frame::encode(FORMAT, &NextRecord::None);
        ended
            .iter()
            .for_each(|id| batch.put(Space::Index, IndexRows(*id).progress(), built.clone()));
        ended
    }

    pub(super) fn note_built(&self, ids: &[IndexId]) {
        let mut state = self.state.lock();
        for id in ids {
            state.builds.insert(*id, None);
            state.unbuilt.remove(id);
        }
    }

    /// Requests a sweep, because `batch` removes records but leaves their index rows. The caller must block all record
    /// changes.
    pub(crate) fn sweep_after(&self, batch: &mut Batch) {
        if self.sweep_marked() {
            Self::mark_for_sweep(batch);
        }
    }

    /// Makes a start after this batch sweep the indexes.
    pub(super) fn mark_for_sweep(batch: &mut Batch) {
        batch.put(Space::Index, IndexRows::SWEEP_MARK, frame::encode(FORMAT, &()));
    }

    /// Requests the sweep for a batch with that mark. Returns false if there is no index.
    pub(super) fn sweep_marked(&self) -> bool {
        let is_asked = self.sweep_soon();
        self.state.lock().has_sweep_mark |= is_asked;
        is_asked
    }

    /// Requests a sweep. Returns false if there is no index.
    pub(crate) fn sweep_soon(&self) -> bool {
        let mut state = self.state.lock();
        if state.builds.is_empty() {
            return false;
        }
        state.sweeps_asked += 1;
        self.due.notify_one();
        true
    }

    /// The states of the indexes of ordinary buckets. A bucket is left out if all its indexes are built.
    pub(crate) fn reports(&self, layout: &Layout) -> Vec<BuildReport> {
        let features = &layout.state.features;
        let buckets: BTreeSet<Bucket> = {
            let state = self.state.lock();
            match state.is_damaged {
                true => state.declared.values().cloned().collect(),
                false => state.unbuilt.iter().map(|id| state.declared[id].clone()).collect(),
            }
        };
        let report = |bucket: &Bucket| {
            let state = |index: &DeclaredIndex| match self.next_record(index.id) {
                Some(next) => {
                    (index.id, BuildState::Building(percent_before(&next, layout, bucket)))
                }
                None => (index.id, BuildState::Built),
            };
            BuildReport {
                bucket: bucket.clone(),
                indexes: ordinary_indexes(features, bucket).iter().map(state).collect(),
            }
        };
        buckets.iter().map(report).collect()
    }

    fn next_record(&self, id: IndexId) -> NextRecord {
        let state = self.state.lock();
        state.builds.get(&id).filter(|_| !state.is_damaged).cloned().unwrap_or(FIRST_RECORD)
    }

    fn note_damage(&self) {
        if !std::mem::replace(&mut self.state.lock().is_damaged, true) {
            tracing::error!("the rows of an index are damaged; all indexes will be built again");
        }
        self.due.notify_one();
    }
}

/// A bucket's indexes, unless the bucket is exact.
fn ordinary_indexes<'a>(features: &'a Features, bucket: &Bucket) -> &'a [DeclaredIndex] {
    if features.exact(bucket).is_some() { &[] } else { features.indexes(bucket) }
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

impl Replica {
    /// Empties all indexes, because some of their rows are damaged or lost. Then they are built again.
    pub(crate) async fn empty_indexes(&self) -> Result<(), CommitError> {
        const BEHIND_ALL: &[u8] = &[u8::MAX; 9];
        self.indexes.state.lock().is_damaged = true;
        let mut batch = Batch::default();
        batch.delete_range(Space::Index, Bytes::new(), BEHIND_ALL);
        self.disk.commit(batch, Syncing::Always).await?;
        // A running change may have written its rows ahead of its record. The build has to find that record.
        drop(self.locks.close_gate().await);
        let is_kept = self.runtime.instruments.has(PlantedBug::DamagedIndexKept);
        let mut state = self.indexes.state.lock();
        if !is_kept {
            state.builds.values_mut().for_each(|next| *next = FIRST_RECORD);
            state.unbuilt = state.declared.keys().copied().collect();
        }
        state.is_damaged = false;
        state.emptied += 1;
        Ok(())
    }
}
