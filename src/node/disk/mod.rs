//! Tracks whether this node's disk accepts writes. Below the *floor* of free space, writes are rejected before the
//! store runs into a full disk (correctness, section 8). While the disk fails or hangs, writes are rejected instead of
//! waiting. Reads continue, and writes resume as soon as the disk recovers.

pub(crate) mod alarms;
mod copies;
mod deleted_runs;
pub(crate) mod directory;
pub(crate) mod files;
mod garbage;
mod legacy;
pub(crate) mod prefetch;
pub(crate) mod releases;
mod renewal;
pub(crate) mod skipping;
mod starts;
pub(crate) mod states;
mod trend;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use crate::runtime::{Phase, Runtime};

use self::deleted_runs::{DeletedRuns, Written};
use self::directory::Directory;
use self::skipping::{Skipped, Skipping};
use self::trend::Trend;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{DiskRoom, Refusal};
use starling_storage::{
    Batch, BoxFuture, CommitError, FileNotice, Health, Prepared, Space, Store, Syncing,
    least_free_bytes,
};

/// How often the disk is checked. The floor must exceed the bytes written between two checks.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Below the free-space floor, deletions are still accepted until they have used 1/`RESERVE` of the floor.
///
/// A deletion replaces its key's record by a small one: some 200 bytes, or 6 KiB if 128 writes with an
/// `Idempotency-Key` are remembered. It is written to the log, to a data file, and as a hint for each replica that is
/// down. So half of the default floor is enough for 10,000 deletions at the very least. The other half is left for the
/// compactions that free the space of what was deleted.
const RESERVE: u64 = 2;

/// The disk's ability to accept writes.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Condition {
    Fine,
    /// Free space is below the floor. Only deletions are accepted.
    Full,
    /// There is no space even for deletions.
    Exhausted,
    /// The disk fails or hangs. Holds a human-readable reason.
    Failing(String),
}

pub(crate) struct Disk {
    runtime: Arc<Runtime>,
    pub store: Arc<dyn Store>,
    condition: Mutex<Condition>,
    trend: Mutex<Trend>,
    deleted_runs: Arc<DeletedRuns>,
    failed_batches: AtomicU64,
    /// The number of failed batches before the last fsync of [`Disk::settle_failures`].
    settled_failures: AtomicU64,
    reported_files: Mutex<BTreeSet<FileNotice>>,
    stored_garbage_bytes: AtomicU64,
}

impl Disk {
    pub(crate) fn new(runtime: &Arc<Runtime>, store: Arc<dyn Store>) -> Self {
        let runtime = Arc::clone(runtime);
        let condition = Mutex::new(Condition::Fine);
        Self {
            runtime,
            store,
            condition,
            trend: Mutex::default(),
            deleted_runs: Arc::default(),
            failed_batches: AtomicU64::new(0),
            settled_failures: AtomicU64::new(0),
            reported_files: Mutex::default(),
            stored_garbage_bytes: AtomicU64::new(0),
        }
    }

    /// The metadata of the data directory.
    pub(crate) fn directory(&self) -> Directory<'_> {
        Directory::new(&*self.store)
    }

    /// The reason to reject writes, if any.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        match &*self.condition.lock() {
            Condition::Fine => None,
            Condition::Full | Condition::Exhausted => Some(Refusal::DiskFull),
            Condition::Failing(_) => Some(Refusal::NotServing),
        }
    }

    /// The writes that the free space allows. A failing disk is not full.
    pub(crate) fn room(&self) -> DiskRoom {
        match &*self.condition.lock() {
            Condition::Fine | Condition::Failing(_) => DiskRoom::ForValues,
            Condition::Full => DiskRoom::ForDeletions,
            Condition::Exhausted => DiskRoom::ForNothing,
        }
    }

    /// Whether the disk is full, will be soon, or would be if the node did not hurry to free space.
    pub(crate) fn runs_full(&self) -> bool {
        self.trend.lock().runs_full(Instant::now())
    }

    /// Describes the disk's failure, if any. A full disk is not a failure.
    pub(crate) fn failure(&self) -> Option<String> {
        match &*self.condition.lock() {
            Condition::Failing(why) => Some(why.clone()),
            _ => None,
        }
    }

    /// Commits a batch, and reports a failure.
    pub(crate) async fn commit(&self, batch: Batch, syncing: Syncing) -> Result<(), CommitError> {
        self.queue(batch, syncing).await.inspect_err(|error| self.note_failed(error))
    }

    /// Queues a batch, like [`Store::commit`]. Every update of a record must use this, to keep the cache of deleted
    /// runs valid.
    pub(crate) fn queue(
        &self,
        batch: Batch,
        syncing: Syncing,
    ) -> BoxFuture<'static, Result<(), CommitError>> {
        let written = Written::by(&batch);
        if written.is_nothing() || self.runtime.instruments.has(PlantedBug::DeletedRunKept) {
            return self.store.commit(batch, syncing);
        }
        self.write(written, || self.store.commit(batch, syncing))
    }

    /// Like [`Store::add_prepared`], and reports a failure.
    pub(crate) async fn add_prepared(&self, prepared: Prepared) -> Result<(), CommitError> {
        let added = self.write(Written::anything(), || self.store.add_prepared(prepared));
        added.await.inspect_err(|error| self.note_failed(error))
    }

    fn write(
        &self,
        written: Written,
        queue: impl FnOnce() -> BoxFuture<'static, Result<(), CommitError>>,
    ) -> BoxFuture<'static, Result<(), CommitError>> {
        self.deleted_runs.begin(&written);
        let queued = queue();
        let runs = Arc::clone(&self.deleted_runs);
        Box::pin(async move {
            let outcome = queued.await;
            // A batch with an unknown outcome could become visible at any time. Leave its keys pending, so that their
            // runs are never cached.
            if !outcome.as_ref().is_err_and(CommitError::may_be_applied) {
                runs.end(written);
            }
            outcome
        })
    }

    /// Computes checkpoints in the deleted records at the start of a range of `Space::Records`.
    pub(crate) async fn skip_deleted(&self, skipping: Skipping) -> Vec<Skipped> {
        let read =
            |range, order, limit| self.store.walk(Space::Outlines, vec![range], order, limit);
        self.deleted_runs.skip(read, skipping).await
    }

    /// Reports a failed batch, and checks the disk.
    pub(crate) fn note_failed(&self, error: &CommitError) {
        tracing::error!(%error, "a batch failed");
        self.runtime.metrics.alarm("failed-batch");
        self.failed_batches.fetch_add(1, Ordering::SeqCst);
        self.check();
    }

    /// How many batches have failed since the start.
    pub(crate) fn failed_batches(&self) -> u64 {
        self.failed_batches.load(Ordering::SeqCst)
    }

    /// Fsyncs if a batch has failed, so that it is either visible or lost for good. Returns how many have failed before.
    pub(crate) async fn settle_failures(&self) -> Result<u64, CommitError> {
        let failures = self.failed_batches();
        if failures > self.settled_failures.load(Ordering::SeqCst) {
            self.commit(Batch::default(), Syncing::Always).await?;
            self.settled_failures.fetch_max(failures, Ordering::SeqCst);
        }
        Ok(failures)
    }

    /// Checks the disk: regularly, and after a failed write.
    pub(crate) fn check(&self) {
        self.report_files();
        let now = self.condition_now();
        let before = std::mem::replace(&mut *self.condition.lock(), now.clone());
        if now == before {
            return;
        }
        let free = self.store.free_bytes().unwrap_or_default();
        let floor = self.least_free_bytes();
        match now {
            Condition::Fine => tracing::info!(free, floor, "the disk takes writes again"),
            Condition::Full => tracing::error!(
                free,
                floor,
                "the disk has less free space than it has to keep: only deletions are taken"
            ),
            Condition::Exhausted => {
                tracing::error!(free, floor, "the disk has no room: writes are refused")
            }
            Condition::Failing(why) => tracing::error!(why, "writes are refused"),
        }
    }

    fn condition_now(&self) -> Condition {
        match self.store.health() {
            Health::Hanging => Condition::Failing("this node's disk hangs".into()),
            Health::Failing(cause) => {
                Condition::Failing(format!("this node's disk takes no writes: {cause}"))
            }
            Health::NoRoom(_) => Condition::Exhausted,
            Health::Sound => {
                let floor = self.runtime.settings.storage.min_free_bytes;
                let is_exhausted = self.room() == DiskRoom::ForNothing;
                let margin = if is_exhausted { self.margin_bytes().min(floor / 4) } else { 0 };
                match self.store.free_bytes() {
                    Ok(free) if free < floor - floor / RESERVE + margin => Condition::Exhausted,
                    Ok(free) if free < self.least_free_bytes() => Condition::Full,
                    _ => Condition::Fine,
                }
            }
        }
    }

    /// The free space below which the disk counts as full.
    fn least_free_bytes(&self) -> u64 {
        let floor = self.runtime.settings.storage.min_free_bytes;
        let margin = if self.room() == DiskRoom::ForValues { 0 } else { self.margin_bytes() };
        least_free_bytes(floor, self.store.compaction_bytes()).saturating_add(margin)
    }

    /// The further space that a disk needs to leave a state again. Free space swings, because a memtable's writes are in
    /// the log, and for a moment also in a data file.
    fn margin_bytes(&self) -> u64 {
        let storage = &self.runtime.settings.storage;
        if self.runtime.instruments.has(PlantedBug::FullWithoutMargin) {
            return 0;
        }
        2 * storage.min_free_bytes.min(storage.memtable_bytes as u64)
    }
}

struct Watch(Arc<Disk>);

impl Recurring for Watch {
    const NAME: &'static str = "disk-watch";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        tokio::time::sleep(LOOK_EVERY).await;
    }

    async fn round(&mut self, _report: &Report) -> RoundOutcome {
        self.0.check();
        if let Ok(free_bytes) = self.0.store.free_bytes() {
            let room_bytes = free_bytes.saturating_sub(self.0.least_free_bytes());
            self.0.trend.lock().note(room_bytes, Instant::now());
        }
        match &*self.0.condition.lock() {
            Condition::Fine => RoundOutcome::Done,
            Condition::Full | Condition::Exhausted => {
                RoundOutcome::Waiting("room on the disk".into())
            }
            Condition::Failing(why) => RoundOutcome::Failed(why.clone()),
        }
    }
}

impl Disk {
    /// Watches the disk until the node stops.
    pub(crate) fn watch(self: &Arc<Self>) {
        self.runtime.run(Watch(Arc::clone(self)));
    }
}

impl Disk {
    /// Fails while this node does not serve, or its disk fails. A full disk is not an error here.
    pub(crate) fn refuse_while_failing(&self) -> Result<(), Refusal> {
        let is_serving = matches!(*self.runtime.phase.borrow(), Phase::Serving);
        match self.refusal() {
            None | Some(Refusal::DiskFull) if is_serving => Ok(()),
            Some(refusal) if is_serving => Err(refusal),
            _ => Err(Refusal::NotServing),
        }
    }

    /// Whether this node accepts all changes now.
    pub(crate) fn takes_writes(&self) -> bool {
        matches!(*self.runtime.phase.borrow(), Phase::Serving) && self.refusal().is_none()
    }

    /// Whether the disk accepts deletions and the node's own small notes. Counts no refused write.
    pub(crate) fn has_reserve(&self) -> bool {
        matches!(*self.condition.lock(), Condition::Fine | Condition::Full)
    }

    /// Whether the store works, and an eighth of the floor is free.
    pub(crate) fn has_last_bytes(&self) -> bool {
        let least = self.runtime.settings.storage.min_free_bytes / 8;
        matches!(self.store.health(), Health::Sound)
            && self.store.free_bytes().is_ok_and(|free| free > least)
    }

    /// Like [`Self::refuse_deletions`], for rounds that run without any client's write. Counts no refused write.
    pub(crate) fn refuse_upkeep(&self) -> Result<(), Refusal> {
        self.refuse_while_failing()?;
        self.has_reserve().then_some(()).ok_or(Refusal::DiskFull)
    }

    /// Fails unless this node accepts deletions now. A full disk accepts them while the reserve lasts.
    pub(crate) fn refuse_deletions(&self) -> Result<(), Refusal> {
        if self.has_reserve() { self.refuse_while_failing() } else { self.refuse_writes() }
    }

    /// Fails unless this node accepts writes now.
    pub(crate) fn refuse_writes(&self) -> Result<(), Refusal> {
        if !matches!(*self.runtime.phase.borrow(), Phase::Serving) {
            return Err(Refusal::NotServing);
        }
        let Some(refusal) = self.refusal() else { return Ok(()) };
        if refusal == Refusal::DiskFull {
            self.runtime.metrics.writes_refused_disk_full();
        }
        Err(refusal)
    }
}
