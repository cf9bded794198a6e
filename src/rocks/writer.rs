//! The only thread that writes. It takes all queued batches, writes them as one group commit, fsyncs once, and notifies
//! each caller. Batches that arrive meanwhile form the next commit; the thread never sleeps to gather more.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use rocksdb::{DB, WriteBatch, WriteOptions};
use tokio::runtime::Handle;
use tokio::time::Instant;

use starling_storage::{Batch, BatchEntry, CommitError, Durability, Syncing};

use super::monitor::Monitor;
use super::open::Database;
use super::queue::{Queue, Waiting, Written};
use super::record_cache::RecordCache;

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

/// The threads behind a store's commits.
pub(super) struct WriterThreads {
    writer: JoinHandle<()>,
    syncer: Option<JoinHandle<()>>,
    dirty: Arc<Dirty>,
}

impl WriterThreads {
    pub(super) fn start(
        database: &Arc<Database>,
        durability: Durability,
        queue: &Arc<Queue>,
        records: &Arc<RecordCache>,
        counters: &Arc<WriteCounters>,
        monitor: &Arc<Monitor>,
    ) -> io::Result<Self> {
        let dirty = Arc::new(Dirty::default());
        let writer = Writer {
            database: Arc::clone(database),
            runtime: Handle::try_current().ok(),
            durability,
            queue: Arc::clone(queue),
            records: Arc::clone(records),
            counters: Arc::clone(counters),
            monitor: Arc::clone(monitor),
            dirty: Arc::clone(&dirty),
        };
        let syncer = if durability == Durability::Interval {
            let (database, counters) = (Arc::clone(database), Arc::clone(counters));
            let (monitor, dirty) = (Arc::clone(monitor), Arc::clone(&dirty));
            let run = move || sync_at_intervals(&database, &counters, &monitor, &dirty);
            Some(thread::Builder::new().name("store-sync".into()).spawn(run)?)
        } else {
            None
        };
        let writer = thread::Builder::new().name("store-write".into()).spawn(|| writer.run())?;
        Ok(Self { writer, syncer, dirty })
    }

    /// Waits until the closed queue is drained and both threads are gone.
    pub(super) fn join(self) {
        // A thread that panicked has printed the panic, and its dropped senders have notified every caller.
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
        for Waiting { batch, done, .. } in self.commit.drain(..) {
            // Fails if the caller has dropped the future.
            let _ = done.send(Written { outcome: self.outcome.clone(), _batch: batch });
        }
    }
}

struct Writer {
    database: Arc<Database>,
    /// The callers' runtime; `None` outside of any.
    runtime: Option<Handle>,
    durability: Durability,
    queue: Arc<Queue>,
    records: Arc<RecordCache>,
    counters: Arc<WriteCounters>,
    monitor: Arc<Monitor>,
    dirty: Arc<Dirty>,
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
            self.counters.count_commit(&commit, &outcome);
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
        let mut writes = WriteBatch::with_capacity_bytes(encoded_bytes(commit));
        let deleted_ranges: u64 =
            commit.iter().map(|waiting| append(&mut writes, &waiting.batch, &self.database)).sum();
        // Compute this commit's last sequence number in advance. Read afterwards, it could include another thread's
        // unsynced write.
        let sequence = self.database.db().latest_sequence_number() + writes.len() as u64;
        let started = Instant::now();
        // RocksDB appends a batch to the log, fsyncs the log (including earlier, unsynced batches), and only then lets
        // readers see the batch.
        let written = if writes.is_empty() {
            if sync { self.monitor.sync(&self.database) } else { Ok(()) }
        } else {
            let mut options = WriteOptions::default();
            options.set_sync(sync);
            let batches = commit.iter().map(|waiting| &waiting.batch);
            let write = |db: &DB| db.write_opt(writes, &options);
            self.records.change(batches, || self.monitor.write(&self.database, write))
        };
        if sync {
            self.counters.count_sync(started);
            self.monitor.recent_syncs.add(started.elapsed());
            if written.is_ok() {
                self.counters.note_synced(sequence);
            }
        } else if written.is_ok() {
            self.dirty.mark();
        }
        if deleted_ranges > 0 && written.is_ok() {
            self.database.deleted_ranges().fetch_add(deleted_ranges, Ordering::Relaxed);
        }
        // After a failure, RocksDB may refuse all further writes: see [`Monitor`].
        written.map_err(|cause| CommitError::Unknown { cause })
    }
}

/// The approximate size of a group commit in RocksDB's encoding.
fn encoded_bytes(commit: &[Waiting]) -> usize {
    const HEAD_BYTES: usize = 12;
    commit.iter().fold(HEAD_BYTES, |bytes, waiting| bytes + waiting.batch.bytes())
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
        let (started, sequence) = (Instant::now(), database.db().latest_sequence_number());
        let synced = monitor.sync(database);
        counters.count_sync(started);
        match synced {
            Ok(()) => counters.note_synced(sequence),
            // The writes are still unsynced, so try again.
            Err(_) => dirty.mark(),
        }
    }
}
