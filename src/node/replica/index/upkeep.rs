//! Maintains the indexes of ordinary buckets: removes undeclared indexes, builds new ones, and sweeps stale rows.
//!
//! None of this needs an fsync of its own. Work that a crash undoes is done again.

use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::ordinary_indexes;
use crate::layout::Layout;
use crate::replica::Replica;
use crate::replica::locks::KeyGuard;
use crate::runtime::pace::Pace;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_peer::messages::Refusal;
use starling_protocol::cluster::StateStamp;
use starling_protocol::index::{DeclaredIndex, IndexId};
use starling_storage::schema::IndexRows;
use starling_storage::{Batch, KeyRange, Space, Syncing};
use starling_types::Bucket;

/// The time limit of a round. A shutdown waits for the current round.
const ROUND: Duration = Duration::from_millis(500);

/// How soon a failed round is tried again.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// How many bytes of records a sweep reads in a second at most.
const SWEEP_BYTES_PER_SECOND: u64 = 16 << 20;

pub(crate) struct IndexUpkeep {
    replica: Arc<Replica>,
    /// The cluster state of the last round.
    seen: Option<StateStamp>,
    /// When work is left: how long to wait before the next round.
    again_after: Option<Duration>,
    /// The number of sweep requests that have been served.
    sweeps_done: u64,
    /// The running sweep: the number of requests when it began, and its next row.
    sweep: Option<(u64, Bytes)>,
}

/// One round, in one cluster state.
pub(super) struct IndexWork<'a> {
    pub replica: &'a Arc<Replica>,
    pub layout: &'a Layout,
    settled_failures: u64,
    until: Instant,
}

impl Recurring for IndexUpkeep {
    const NAME: &'static str = "indexes";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        let Replica { layout, indexes, .. } = &*self.replica;
        match self.again_after {
            Some(Duration::ZERO) => {}
            Some(pause) => sleep(pause).await,
            None => tokio::select! {
                biased;
                () = layout.present.wait_for(|present| *present != self.seen) => {}
                () = indexes.due.notified() => {}
            },
        }
    }

    async fn round(&mut self, report: &Report) -> RoundOutcome {
        self.again_after = Some(RETRY_AFTER);
        let Ok(layout) = self.replica.layout.serving() else { return RoundOutcome::Done };
        self.seen = Some(layout.stamp);
        self.count_builds();
        let worked = self.work(&layout, report).await;
        self.count_builds();
        match worked {
            Ok(is_done) => self.again_after = (!is_done).then_some(Duration::ZERO),
            Err(_) if self.replica.layout.is_past(&layout.stamp) => self.again_after = None,
            Err(error) if error.downcast_ref() == Some(&Refusal::StaleEpoch) => {}
            Err(error) if error.downcast_ref() == Some(&Refusal::DiskFull) => {
                return RoundOutcome::Waiting("free space on the disk".into());
            }
            Err(error) => return RoundOutcome::Failed(error.to_string()),
        }
        RoundOutcome::Done
    }
}

impl IndexUpkeep {
    pub(crate) fn new(replica: &Arc<Replica>) -> Self {
        let replica = Arc::clone(replica);
        Self { replica, seen: None, again_after: None, sweeps_done: 0, sweep: None }
    }

    fn count_builds(&self) {
        let building = self.replica.indexes.state.lock().unbuilt.len();
        self.replica.runtime.metrics.indexes_building(false, building);
    }

    /// Returns whether nothing is left to do.
    async fn work(&mut self, layout: &Layout, report: &Report) -> anyhow::Result<bool> {
        let replica = &Arc::clone(&self.replica);
        let (has_indexes, is_damaged) = {
            let state = replica.indexes.state.lock();
            (!state.builds.is_empty(), state.is_damaged)
        };
        if !has_indexes && !is_damaged {
            return Ok(true);
        }
        replica.disk.refuse_upkeep()?;
        if is_damaged {
            replica.empty_indexes().await?;
        }
        let failures = replica.disk.settle_failures().await?;
        let work = IndexWork {
            replica,
            layout,
            settled_failures: failures,
            until: Instant::now() + ROUND,
        };
        work.drop_undeclared().await?;
        // All nodes build in the same order, so each index is ready as early as it can be.
        let first_unbuilt = || replica.indexes.state.lock().unbuilt.first().copied();
        while let Some(id) = first_unbuilt() {
            let (bucket, index) = work.declared(id)?;
            report.at(format!("building index {} of bucket {bucket}", index.name));
            if Instant::now() >= work.until || !work.build(&bucket, index).await? {
                return Ok(false);
            }
        }
        report.at("removing rows whose records are gone");
        self.sweep(&work).await
    }

    /// Sweeps for a while, if that is due. Returns whether no sweep is left to do.
    async fn sweep(&mut self, work: &IndexWork<'_>) -> anyhow::Result<bool> {
        let asked = || work.replica.indexes.state.lock().sweeps_asked;
        if asked() == self.sweeps_done {
            return Ok(true);
        }
        // Wait for running drops of vnodes, which block this lock. A drop requests the sweep before it removes its
        // records, so a sweep that began at once could keep their rows.
        let gate = work.pass_gate([].into_iter()).await?;
        let (begun_for, next_row) = self.sweep.get_or_insert_with(|| (asked(), Bytes::new()));
        drop(gate);
        let mut pace = Pace::new(&work.replica.runtime, SWEEP_BYTES_PER_SECOND);
        while let Some(id) = work.first_index_from(next_row) {
            if Instant::now() >= work.until {
                return Ok(false);
            }
            let (bucket, index) = work.declared(id)?;
            let rest = IndexRows(id).rows(&KeyRange::all()).resume_at(next_row.clone());
            let (next, bytes) = work.sweep_on(&bucket, index, rest).await?;
            *next_row = next.unwrap_or_else(|| IndexRows(id).all().1);
            pace.rest(bytes).await;
        }
        let begun_for = *begun_for;
        let _gate = work.pass_gate([].into_iter()).await?;
        if begun_for == asked() && work.replica.indexes.state.lock().has_sweep_mark {
            let mut batch = Batch::default();
            batch.delete(Space::Index, IndexRows::SWEEP_MARK);
            work.replica.disk.commit(batch, Syncing::Later).await?;
            work.replica.indexes.state.lock().has_sweep_mark = false;
        }
        self.sweeps_done = begun_for;
        self.sweep = None;
        Ok(begun_for == asked())
    }
}

impl IndexWork<'_> {
    /// Locks records, given by their keys. Fails after a batch has failed: that batch may still change a record that
    /// this work has read.
    async fn pass_gate(&self, keys: impl Iterator<Item = &Bytes>) -> anyhow::Result<KeyGuard> {
        let guard = self.replica.locks.lock_all(keys.map(|key| &key[..])).await;
        ensure!(
            self.replica.disk.failed_batches() == self.settled_failures,
            "a write to the disk has failed"
        );
        Ok(guard)
    }

    /// Locks records of a bucket. Also fails if a later cluster state places or reads them in another way.
    pub(super) async fn lock(
        &self,
        bucket: &Bucket,
        keys: impl Iterator<Item = &Bytes>,
    ) -> anyhow::Result<KeyGuard> {
        let guard = self.pass_gate(keys).await?;
        let present = self.replica.layout.get().ok_or(Refusal::NotServing)?;
        let now = &present.state.features;
        let begun = &self.layout.state.features;
        let is_alike = now.separator(bucket) == begun.separator(bucket)
            && now.has_documents(bucket) == begun.has_documents(bucket)
            && ordinary_indexes(now, bucket) == ordinary_indexes(begun, bucket);
        if is_alike { Ok(guard) } else { Err(Refusal::StaleEpoch.into()) }
    }

    /// An index with its bucket. Fails if it belongs to a later cluster state.
    fn declared(&self, id: IndexId) -> Result<(Bucket, &DeclaredIndex), Refusal> {
        let bucket = self.replica.indexes.state.lock().declared.get(&id).cloned();
        let bucket = bucket.ok_or(Refusal::StaleEpoch)?;
        let index = self.layout.state.features.indexes(&bucket).iter().find(|it| it.id == id);
        Ok((bucket, index.ok_or(Refusal::StaleEpoch)?))
    }

    /// The first declared index that may have rows from this one on.
    fn first_index_from(&self, row: &Bytes) -> Option<IndexId> {
        let state = self.replica.indexes.state.lock();
        let mut later = match IndexRows::of_row(row) {
            Some(rows) => state.declared.range(rows.0..),
            None => state.declared.range(..),
        };
        later.find(|(id, _)| IndexRows(**id).all().1 > *row).map(|(id, _)| *id)
    }

    /// Removes the rows of the indexes that are no longer declared.
    async fn drop_undeclared(&self) -> anyhow::Result<()> {
        let Replica { indexes, disk, layout, .. } = &**self.replica;
        let undeclared = || indexes.state.lock().undeclared.clone();
        if undeclared().is_empty() {
            return Ok(());
        }
        // Block the adoption of a new cluster state. One that has failed may have registered a later state.
        let _gate = self.pass_gate([].into_iter()).await?;
        let present = layout.get().ok_or(Refusal::NotServing)?;
        for (id, bucket) in undeclared() {
            let in_use =
                bucket.map_or(&[][..], |it| ordinary_indexes(&present.state.features, &it));
            if in_use.iter().all(|index| index.id != id) {
                let mut batch = Batch::default();
                let (start, end) = IndexRows(id).all();
                batch.delete_range(Space::Index, start.clone(), end.clone());
                disk.commit(batch, Syncing::Later).await?;
                disk.store.note_dropped(Space::Index, vec![KeyRange::new(start, end)]);
                let mut state = indexes.state.lock();
                state.builds.remove(&id);
                state.undeclared.remove(&id);
            }
        }
        Ok(())
    }

    /// Builds an index for a while. Returns whether it is built.
    async fn build(&self, bucket: &Bucket, index: &DeclaredIndex) -> anyhow::Result<bool> {
        let replica = self.replica;
        let next = replica.indexes.next_record(index.id).unwrap_or_default();
        let all =
            replica.ranges_of(bucket).await?.into_iter().map(|range| range.resume_at(next.clone()));
        let mut left: Vec<KeyRange> = all.filter(|range| !range.is_empty()).collect();
        let mut pace = Pace::new(&replica.runtime, 0);
        loop {
            replica.disk.refusal().map_or(Ok(()), Err)?;
            let bytes = self.build_on(bucket, index, &mut left).await?;
            if left.is_empty() || Instant::now() >= self.until {
                return Ok(left.is_empty());
            }
            pace.rest(bytes).await;
        }
    }
}
