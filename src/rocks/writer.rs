//! The thread that writes to RocksDB. It takes all queued batches, writes them as one group commit, fsyncs once, and notifies
//! each caller. Batches that arrive meanwhile form the next commit; the thread never sleeps to gather more.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use rocksdb::{DB, WriteBatch, WriteOptions};
use tokio::runtime::Handle;
use tokio::time::Instant;

use starling_storage::{Batch, BatchEntry, CommitError, Durability, EngineError, Syncing};

use super::database::Database;
use super::inventory::{FileNotices, FileWatch};
use super::monitor::Monitor;
use super::options::RocksOptions;
use super::queue::{Queue, Waiting};
use super::record_cache::RecordCache;
use super::stop::Stop;
use super::values::{Replaced, Upkeep, ValueWriter};

/// How long an acknowledged write may stay unsynced with [`Durability::Interval`].
const SYNC_INTERVAL: Duration = Duration::from_millis(100);

/// Counters of the writer since the start.
#[derive(Debug, Default)]
pub(super) struct WriteCounters {
    pub(super) batches: AtomicU64,
    pub(super) bytes: AtomicU64,
    pub(super) commits: AtomicU64,
    pub(super) failed_commits: AtomicU64,
    pub(super) syncs: AtomicU64,
    pub(super) sync_nanos: AtomicU64,
    synced_sequence: AtomicU64,
}

impl WriteCounters {
    pub(super) fn synced_sequence(&self) -> u64 {
        self.synced_sequence.load(Ordering::Relaxed)
    }

    fn note_synced(&self, sequence: u64) {
        self.synced_sequence.fetch_max(sequence, Ordering::Relaxed);
    }

    fn count_commit(&self, commit: &[Waiting], outcome: &Result<(), CommitError>) {
        let bytes: usize = commit.iter().map(|waiting| waiting.batch.bytes()).sum();
        self.commits.fetch_add(1, Ordering::Relaxed);
        match outcome {
            Ok(()) => {
                self.batches.fetch_add(commit.len() as u64, Ordering::Relaxed);
                self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
            }
            Err(_) => {
                self.failed_commits.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    fn count_sync(&self, started: Instant) {
        let nanos = u64::try_from(started.elapsed().as_nanos()).unwrap_or(u64::MAX);
        self.syncs.fetch_add(1, Ordering::Relaxed);
        self.sync_nanos.fetch_add(nanos, Ordering::Relaxed);
    }
}

/// The ways into the threads behind a store's commits.
#[derive(Default)]
pub(super) struct Inlets {
    pub(super) queue: Arc<Queue>,
    pub(super) values: Arc<ValueWriter>,
    /// Ends the sweeps of value files.
    pub(super) sweeps: Arc<Stop>,
    pub(super) notices: FileNotices,
}

/// The threads behind a store's commits.
pub(super) struct WriterThreads {
    queue: Arc<Queue>,
    writer: JoinHandle<()>,
    value_writer: JoinHandle<()>,
    upkeep: (Arc<Stop>, JoinHandle<()>),
    file_watch: (Arc<Stop>, JoinHandle<()>),
    syncer: Option<JoinHandle<()>>,
    dirty: Arc<Dirty>,
}

impl WriterThreads {
    pub(super) fn start(
        database: &Arc<Database>,
        &RocksOptions { durability, min_free_bytes, .. }: &RocksOptions,
        Inlets { queue, values, sweeps, notices }: &Inlets,
        records: &Arc<RecordCache>,
        counters: &Arc<WriteCounters>,
        monitor: &Arc<Monitor>,
    ) -> io::Result<Self> {
        let dirty = Arc::new(Dirty::default());
        let committer = Arc::new(Committer {
            database: Arc::clone(database),
            records: Arc::clone(records),
            counters: Arc::clone(counters),
            monitor: Arc::clone(monitor),
            dirty: Arc::clone(&dirty),
            turn: Mutex::default(),
        });
        let stop = Arc::<Stop>::default();
        let file_watch = (Arc::clone(&stop), FileWatch::start(&committer, notices, &stop)?);
        let upkeep =
            (Arc::clone(sweeps), Upkeep::start(&committer, monitor, sweeps, min_free_bytes)?);
        let value_writer = values.start(database, queue, monitor)?;
        let syncer = if durability == Durability::Interval {
            let database = Arc::clone(database);
            let counters = Arc::clone(counters);
            let monitor = Arc::clone(monitor);
            let dirty = Arc::clone(&dirty);
            let run = move || sync_at_intervals(&database, &counters, &monitor, &dirty);
            Some(thread::Builder::new().name("store-sync".into()).spawn(run)?)
        } else {
            None
        };
        let runtime = Handle::try_current().ok();
        let writer = Writer { committer, runtime, durability, queue: Arc::clone(queue) };
        let writer = thread::Builder::new().name("store-write".into()).spawn(|| writer.run())?;
        Ok(Self {
            queue: Arc::clone(queue),
            writer,
            value_writer,
            upkeep,
            file_watch,
            syncer,
            dirty,
        })
    }

    /// Waits until the queues are drained and all threads are gone. The queue of the value writer must be closed.
    pub(super) fn join(self) {
        for (stop, thread) in [self.upkeep, self.file_watch] {
            stop.set();
            // A thread that panicked has printed the panic, and its dropped senders have notified every caller.
            let _ = thread.join();
        }
        let _ = self.value_writer.join();
        self.queue.close();
        let _ = self.writer.join();
        self.dirty.stop();
        if let Some(syncer) = self.syncer {
            let _ = syncer.join();
        }
    }
}

/// A group commit and its outcome. Dropping it notifies all callers. If there are several callers, a task on their
/// runtime drops it. That is cheaper than waking each caller from the writer thread.
struct Done {
    commit: Vec<Waiting>,
    outcome: Result<(), CommitError>,
}

impl Drop for Done {
    fn drop(&mut self) {
        self.commit.drain(..).for_each(|waiting| waiting.end(self.outcome.clone()));
    }
}

struct Writer {
    committer: Arc<Committer>,
    /// The callers' runtime; `None` outside of any.
    runtime: Option<Handle>,
    durability: Durability,
    queue: Arc<Queue>,
}

/// Fails all queued commits when the thread ends for any reason, so that no caller hangs.
impl Drop for Writer {
    fn drop(&mut self) {
        self.queue.abandon();
    }
}

impl Writer {
    fn run(self) {
        let mut commit = Vec::new();
        while self.queue.pop_commit(&mut commit) {
            let outcome = self.write(&commit);
            self.committer.counters.count_commit(&commit, &outcome);
            let done = Done { commit: std::mem::take(&mut commit), outcome };
            match &self.runtime {
                Some(runtime) if done.commit.len() > 1 => drop(runtime.spawn(async { drop(done) })),
                _ => drop(done),
            }
        }
    }

    fn write(&self, commit: &[Waiting]) -> Result<(), CommitError> {
        let sync = commit.iter().any(|waiting| match waiting.syncing {
            Syncing::AsConfigured => self.durability == Durability::Sync,
            Syncing::Later => false,
            Syncing::Always => true,
        });
        let written = self.committer.turn().write(commit.iter().map(|it| &it.batch), sync);
        // After a failure, RocksDB may refuse all further writes: see [`Monitor`].
        written.map_err(|cause| CommitError::Unknown { cause })
    }
}

/// Writes group commits: those of the writer thread, and those of the sweeps.
pub(super) struct Committer {
    database: Arc<Database>,
    records: Arc<RecordCache>,
    counters: Arc<WriteCounters>,
    monitor: Arc<Monitor>,
    dirty: Arc<Dirty>,
    turn: Mutex<()>,
}

/// The right to commit. No record changes while it is held, except through it.
pub(super) struct CommitTurn<'a> {
    committer: &'a Committer,
    _held: MutexGuard<'a, ()>,
}

impl Committer {
    pub(super) fn database(&self) -> &Database {
        &self.database
    }

    /// Whether the store's user has committed anything since the store was opened.
    pub(super) fn has_committed(&self) -> bool {
        self.counters.batches.load(Ordering::Relaxed) > 0
    }

    pub(super) fn synced_sequence(&self) -> u64 {
        self.counters.synced_sequence()
    }

    pub(super) fn turn(&self) -> CommitTurn<'_> {
        CommitTurn { committer: self, _held: self.turn.lock() }
    }
}

impl CommitTurn<'_> {
    pub(super) fn synced_sequence(&self) -> u64 {
        self.committer.counters.synced_sequence()
    }

    pub(super) fn write<'a>(
        self,
        batches: impl Iterator<Item = &'a Batch> + Clone,
        sync: bool,
    ) -> Result<(), EngineError> {
        const HEAD_BYTES: usize = 12;
        let Committer { database, records, counters, monitor, dirty, .. } = self.committer;
        let bytes: usize = batches.clone().map(Batch::bytes).sum();
        let mut writes = WriteBatch::with_capacity_bytes(HEAD_BYTES + bytes);
        let deleted_ranges: u64 =
            batches.clone().map(|batch| append(&mut writes, batch, database)).sum();
        let replaced = Replaced::by(batches.clone(), database, records);
        // Compute this commit's last sequence number in advance. Read afterwards, it could include another thread's
        // unsynced write.
        let sequence = database.db().latest_sequence_number() + writes.len() as u64;
        let started = Instant::now();
        // RocksDB appends a batch to the log, fsyncs the log (including earlier, unsynced batches), and only then lets
        // readers see the batch.
        let written = if writes.is_empty() {
            if sync { monitor.sync(database) } else { Ok(()) }
        } else {
            let mut options = WriteOptions::default();
            options.set_sync(sync);
            let write = |db: &DB| db.write_opt(writes, &options);
            records.change(batches, || monitor.write(database, write))
        };
        if sync {
            counters.count_sync(started);
            monitor.recent_syncs.add(started.elapsed());
            if written.is_ok() {
                counters.note_synced(sequence);
            }
        } else if written.is_ok() {
            dirty.mark();
        }
        if deleted_ranges > 0 && written.is_ok() {
            database.deleted_ranges().fetch_add(deleted_ranges, Ordering::Relaxed);
        }
        replaced.note(database, written.is_ok());
        written
    }
}

/// Adds a batch to a group commit. Returns how many ranges it deletes.
fn append(writes: &mut WriteBatch, batch: &Batch, database: &Database) -> u64 {
    let mut deleted_ranges = 0;
    for change in batch.changes() {
        match change {
            BatchEntry::Put { space, key, value } => {
                writes.put_cf(database.family(*space), key, value);
            }
            BatchEntry::Delete { space, key } => writes.delete_cf(database.family(*space), key),
            BatchEntry::DeleteRange { space, start, end } => {
                writes.delete_range_cf(database.family(*space), start, end);
                deleted_ranges += 1;
            }
        }
    }
    deleted_ranges
}

/// Whether something was written and not yet fsynced.
#[derive(Default)]
struct Dirty {
    state: Mutex<DirtyState>,
    changed: Condvar,
}

#[derive(Default)]
struct DirtyState {
    dirty: bool,
    stopped: bool,
}

impl Dirty {
    fn mark(&self) {
        let mut state = self.state.lock();
        if !state.dirty {
            state.dirty = true;
            self.changed.notify_all();
        }
    }

    fn stop(&self) {
        self.state.lock().stopped = true;
        self.changed.notify_all();
    }

    /// Waits until an unsynced write is [`SYNC_INTERVAL`] old. Returns `false` if the store is closing.
    fn wait_until_due(&self) -> bool {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| !state.dirty && !state.stopped);
        self.changed.wait_while_for(&mut state, |state| !state.stopped, SYNC_INTERVAL);
        // Clear the flag before the fsync, so that writes during the fsync set it again.
        state.dirty = false;
        !state.stopped
    }
}

fn sync_at_intervals(
    database: &Database,
    counters: &WriteCounters,
    monitor: &Monitor,
    dirty: &Dirty,
) {
    while dirty.wait_until_due() {
        let started = Instant::now();
        let sequence = database.db().latest_sequence_number();
        let synced = monitor.sync(database);
        counters.count_sync(started);
        match synced {
            Ok(()) => counters.note_synced(sequence),
            // The writes are still unsynced, so try again.
            Err(_) => dirty.mark(),
        }
    }
}
