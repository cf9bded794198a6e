//! Whether this node's disk takes writes. Below the floor of free space, writes are refused before
//! the store meets a full disk (correctness, section 8). While the disk fails or hangs, they are
//! refused before they wait for it. Reads go on, and so do writes as soon as the disk takes them
//! again.

mod deleted_runs;
pub mod directory;
pub mod releases;
mod renewal;
pub mod skipping;
mod starts;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::runtime::runner::{Recurring, Report, Stand};
use crate::runtime::{Phase, Runtime};

use self::deleted_runs::{DeletedRuns, Written};
use self::directory::Directory;
use self::skipping::{Skipped, Skipping};
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::Refusal;
use starling_storage::{
    Batch, BoxFuture, CommitError, Health, Space, Store, Syncing, least_free_bytes,
};

/// How often the disk is checked. The floor must exceed what is written in between.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// The part of the floor that deletions may use: 1 in so many bytes.
///
/// A deletion replaces its key's record by a small one: some 200 bytes, or 6 KiB if 128 writes with an
/// `Idempotency-Key` are remembered. It is written to the log, to a data file, and as a hint for each replica that is
/// down. So half of the default floor is enough for 10,000 deletions at the very least. The other half is left for the
/// compactions that free the space of what was deleted.
const RESERVE: u64 = 2;

/// What the disk does with writes.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Condition {
    Fine,
    /// It has less free space than its floor, and takes nothing but deletions.
    Full,
    /// It has no room, not even for deletions.
    Exhausted,
    /// It fails or hangs, in words for people.
    Failing(String),
}

/// See the module's head.
pub struct Disk {
    runtime: Arc<Runtime>,
    pub store: Arc<dyn Store>,
    condition: Mutex<Condition>,
    deleted_runs: Arc<DeletedRuns>,
    failed_batches: AtomicU64,
}

impl Disk {
    pub fn new(runtime: &Arc<Runtime>, store: Arc<dyn Store>) -> Self {
        let (runtime, condition) = (Arc::clone(runtime), Mutex::new(Condition::Fine));
        Self {
            runtime,
            store,
            condition,
            deleted_runs: Arc::default(),
            failed_batches: AtomicU64::new(0),
        }
    }

    /// The metadata of the data directory.
    pub fn directory(&self) -> Directory<'_> {
        Directory::new(&*self.store)
    }

    /// Why writes are to be refused, if they are.
    pub fn refusal(&self) -> Option<Refusal> {
        match &*self.lock() {
            Condition::Fine => None,
            Condition::Full | Condition::Exhausted => Some(Refusal::DiskFull),
            Condition::Failing(_) => Some(Refusal::NotServing),
        }
    }

    /// What is wrong with the disk, other than that it is full.
    pub fn failure(&self) -> Option<String> {
        match &*self.lock() {
            Condition::Failing(why) => Some(why.clone()),
            _ => None,
        }
    }

    /// Commits a batch. Each that fails is reported in the same way.
    pub async fn commit(&self, batch: Batch, syncing: Syncing) -> Result<(), CommitError> {
        self.queue(batch, syncing).await.inspect_err(|error| self.note_failed(error))
    }

    /// Queues a batch, as [`Store::commit`] does. Every change of a record has to come this way, as lists skip what this
    /// node remembers of deleted ones.
    pub fn queue(
        &self,
        batch: Batch,
        syncing: Syncing,
    ) -> BoxFuture<'static, Result<(), CommitError>> {
        let written = Written::by(&batch);
        if written.is_nothing() || self.runtime.instruments.has(PlantedBug::DeletedRunKept) {
            return self.store.commit(batch, syncing);
        }
        self.deleted_runs.begin(&written);
        let (queued, runs) = (self.store.commit(batch, syncing), Arc::clone(&self.deleted_runs));
        Box::pin(async move {
            let outcome = queued.await;
            // Whoever can't tell whether a batch was applied can't tell when, either. Nothing is remembered there then.
            if !outcome.as_ref().is_err_and(CommitError::may_be_applied) {
                runs.end(written);
            }
            outcome
        })
    }

    /// Checkpoints in the deleted records with which a range of `Space::Records` begins.
    pub async fn skip_deleted(&self, skipping: Skipping) -> Vec<Skipped> {
        let read = |range, order, limit| self.store.walk(Space::Records, vec![range], order, limit);
        self.deleted_runs.skip(read, skipping).await
    }

    /// Reports a failed batch, and checks the disk.
    pub fn note_failed(&self, error: &CommitError) {
        tracing::error!(%error, "a batch failed");
        self.runtime.metrics.alarm("failed-batch");
        self.failed_batches.fetch_add(1, Ordering::SeqCst);
        self.look();
    }

    /// How many batches have failed since the start.
    pub fn failed_batches(&self) -> u64 {
        self.failed_batches.load(Ordering::SeqCst)
    }

    /// Checks the disk: regularly, and after a failed write.
    pub fn look(&self) {
        let now = self.condition_now();
        let before = std::mem::replace(&mut *self.lock(), now.clone());
        if now == before {
            return;
        }
        let (free, floor) = (self.store.free_bytes().unwrap_or_default(), self.least_free_bytes());
        match now {
            Condition::Fine => tracing::info!(free, floor, "the disk takes writes again"),
            Condition::Full => tracing::error!(
                free,
                floor,
                "the disk has less free space than its floor: only deletions are taken"
            ),
            Condition::Exhausted => {
                tracing::error!(free, floor, "the disk has no room: writes are refused")
            }
            Condition::Failing(why) => tracing::error!(why, "writes are refused"),
        }
    }

    fn condition_now(&self) -> Condition {
        match self.store.health() {
            Health::Hanging => Condition::Failing("this node's disk does not answer".into()),
            Health::Failing(cause) => {
                Condition::Failing(format!("this node's disk takes no writes: {cause}"))
            }
            Health::NoRoom(_) => Condition::Exhausted,
            Health::Sound => {
                let floor = self.runtime.settings.storage.min_free_bytes;
                match self.store.free_bytes() {
                    Ok(free) if free < floor - floor / RESERVE => Condition::Exhausted,
                    Ok(free) if free < self.least_free_bytes() => Condition::Full,
                    _ => Condition::Fine,
                }
            }
        }
    }

    /// With less free space the disk counts as full.
    fn least_free_bytes(&self) -> u64 {
        let floor = self.runtime.settings.storage.min_free_bytes;
        least_free_bytes(floor, self.store.compaction_bytes())
    }

    fn lock(&self) -> MutexGuard<'_, Condition> {
        self.condition.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Watch(Arc<Disk>);

impl Recurring for Watch {
    const NAME: &'static str = "disk-watch";
    const GIVES_WAY: bool = false;

    async fn due(&mut self) {
        tokio::time::sleep(LOOK_EVERY).await;
    }

    async fn round(&mut self, _report: &Report) -> Stand {
        self.0.look();
        match &*self.0.lock() {
            Condition::Fine => Stand::Done,
            Condition::Full | Condition::Exhausted => Stand::Waiting("room on the disk".into()),
            Condition::Failing(why) => Stand::Failed(why.clone()),
        }
    }
}

impl Disk {
    /// Watches the disk until the node stops.
    pub fn watch(self: &Arc<Self>) {
        self.runtime.run(Watch(Arc::clone(self)));
    }
}

impl Disk {
    /// Refuses changes while this node does not serve, or its disk fails. That it is full is no reason.
    pub fn refuse_while_failing(&self) -> Result<(), Refusal> {
        let is_serving = matches!(*self.runtime.phase.borrow(), Phase::Serving);
        match self.refusal() {
            None | Some(Refusal::DiskFull) if is_serving => Ok(()),
            Some(refusal) if is_serving => Err(refusal),
            _ => Err(Refusal::NotServing),
        }
    }

    /// Refuses deletions unless this node takes them now: on a full disk, as long as the reserve lasts.
    pub fn refuse_deletions(&self) -> Result<(), Refusal> {
        let has_reserve = *self.lock() == Condition::Full;
        if has_reserve { self.refuse_while_failing() } else { self.refuse_writes() }
    }

    /// Refuses writes unless this node takes them now.
    pub fn refuse_writes(&self) -> Result<(), Refusal> {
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
