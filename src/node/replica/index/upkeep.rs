//! Maintains the indexes of ordinary buckets: removes undeclared indexes, builds new ones, and sweeps stale rows.
//!
//! None of this needs an fsync of its own. Work that a crash undoes is done again.

use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::of_ordinary_buckets;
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

pub struct IndexUpkeep {
    replica: Arc<Replica>,
    /// The cluster state of the last round.
    seen: Option<StateStamp>,
    /// When work is left: how long to wait before the next round.
    again_after: Option<Duration>,
    /// The number of failed batches at this task's last fsync.
    settled_failures: u64,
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
        self.count_builds(&layout);
        let worked = self.work(&layout, report).await;
        self.count_builds(&layout);
        match worked {
            Ok(is_done) => self.again_after = (!is_done).then_some(Duration::ZERO),
            Err(_) if self.replica.layout.is_past(&layout.stamp) => self.again_after = None,
            Err(error) if error.downcast_ref() == Some(&Refusal::DiskFull) => {
                return RoundOutcome::Waiting("free space on the disk".into());
            }
            Err(error) => return RoundOutcome::Failed(error.to_string()),
        }
        RoundOutcome::Done
    }
}

impl IndexUpkeep {
    pub fn new(replica: &Arc<Replica>) -> Self {
        let replica = Arc::clone(replica);
        Self {
            replica,
            seen: None,
            again_after: None,
            settled_failures: 0,
            sweeps_done: 0,
            sweep: None,
        }
    }

    fn count_builds(&self, layout: &Layout) {
        let all = of_ordinary_buckets(layout).flat_map(|(_, indexes)| indexes);
        let building = all.filter(|index| self.replica.indexes.next_record(index.id).is_some());
        self.replica.runtime.metrics.indexes_building(false, building.count());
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
        replica.disk.refuse_deletions()?;
        if is_damaged {
            replica.empty_indexes().await?;
        }
        // After an fsync, a failed batch is either visible or lost for good.
        let failures = replica.disk.failed_batches();
        if failures != self.settled_failures {
            replica.disk.commit(Batch::default(), Syncing::Always).await?;
            self.settled_failures = failures;
        }
        let work = IndexWork {
            replica,
            layout,
            settled_failures: failures,
            until: Instant::now() + ROUND,
        };
        let all = of_ordinary_buckets(layout)
            .flat_map(|(bucket, all)| all.iter().map(move |it| (bucket, it)));
        let mut all: Vec<(&Bucket, &DeclaredIndex)> = all.collect();
        all.sort_by_key(|(_, index)| index.id);
        work.drop_undeclared(&all).await?;
        // All nodes build in the same order, so each index is ready as early as it can be.
        for (bucket, index) in &all {
            report.at(format!("building index {} of bucket {bucket}", index.name));
            if !work.build(bucket, index).await? {
                return Ok(false);
            }
        }
        report.at("removing rows whose records are gone");
        self.sweep(&work, &all).await
    }

    /// Sweeps for a while, if that is due. Returns whether no sweep is left to do. `all` is sorted by id.
    async fn sweep(
        &mut self,
        work: &IndexWork<'_>,
        all: &[(&Bucket, &DeclaredIndex)],
    ) -> anyhow::Result<bool> {
        let asked = || work.replica.indexes.state.lock().sweeps_asked;
        if asked() == self.sweeps_done {
            return Ok(true);
        }
        // Wait for running drops of vnodes, which block this lock. A drop requests the sweep before it removes its
        // records, so a sweep that began at once could keep their rows.
        let gate = work.lock([].into_iter()).await?;
        let (begun_for, next_row) = self.sweep.get_or_insert_with(|| (asked(), Bytes::new()));
        drop(gate);
        let mut pace = Pace::new(&work.replica.runtime, SWEEP_BYTES_PER_SECOND);
        for (bucket, index) in all {
            let rows = IndexRows(index.id).rows(&KeyRange::all());
            while !rows.resume_at(next_row.clone()).is_empty() {
                if Instant::now() >= work.until {
                    return Ok(false);
                }
                let (next, bytes) =
                    work.sweep_on(bucket, index, rows.resume_at(next_row.clone())).await?;
                *next_row = next.unwrap_or_else(|| IndexRows(index.id).all().1);
                pace.rest(bytes).await;
            }
        }
        let (begun_for, _gate) = (*begun_for, work.lock([].into_iter()).await?);
        if begun_for == asked() && work.replica.indexes.state.lock().has_sweep_mark {
            let mut batch = Batch::default();
            batch.delete(Space::Index, IndexRows::SWEEP_MARK);
            work.replica.disk.commit(batch, Syncing::Later).await?;
            work.replica.indexes.state.lock().has_sweep_mark = false;
        }
        (self.sweeps_done, self.sweep) = (begun_for, None);
        Ok(begun_for == asked())
    }
}

impl IndexWork<'_> {
    /// Locks records, given by their keys. Fails in a later cluster state, and after a batch has failed: that batch may
    /// still change a record that this work has read.
    pub(super) async fn lock(
        &self,
        keys: impl Iterator<Item = &Bytes>,
    ) -> anyhow::Result<KeyGuard> {
        let guard = self.replica.locks.lock_all(keys.map(|key| &key[..])).await;
        self.replica.layout.refuse_stale(&self.layout.stamp)?;
        ensure!(
            self.replica.disk.failed_batches() == self.settled_failures,
            "a write to the disk has failed"
        );
        Ok(guard)
    }

    /// Removes the rows of the indexes that are no longer declared.
    async fn drop_undeclared(&self, declared: &[(&Bucket, &DeclaredIndex)]) -> anyhow::Result<()> {
        let Replica { indexes, disk, .. } = &**self.replica;
        // Block the adoption of a new cluster state, which may add an index that looks undeclared in this state.
        let _gate = self.lock([].into_iter()).await?;
        let is_undeclared = |id: &IndexId| declared.iter().all(|(_, index)| index.id != *id);
        let undeclared: Vec<IndexId> =
            indexes.state.lock().builds.keys().copied().filter(is_undeclared).collect();
        for id in undeclared {
            let (mut batch, (start, end)) = (Batch::default(), IndexRows(id).all());
            batch.delete_range(Space::Index, start, end);
            disk.commit(batch, Syncing::Later).await?;
            indexes.state.lock().builds.remove(&id);
        }
        Ok(())
    }

    /// Builds an index for a while. Returns whether it is built.
    async fn build(&self, bucket: &Bucket, index: &DeclaredIndex) -> anyhow::Result<bool> {
        let replica = self.replica;
        let Some(next) = replica.indexes.next_record(index.id) else { return Ok(true) };
        let all =
            replica.ranges_of(bucket).await?.into_iter().map(|range| range.resume_at(next.clone()));
        let mut left: Vec<KeyRange> = all.filter(|range| !range.is_empty()).collect();
        let mut pace = Pace::new(&replica.runtime, 0);
        loop {
            replica.disk.refusal().map_or(Ok(()), Err)?;
            let bytes = self.build_on(index, &mut left).await?;
            if left.is_empty() || Instant::now() >= self.until {
                return Ok(left.is_empty());
            }
            pace.rest(bytes).await;
        }
    }
}
