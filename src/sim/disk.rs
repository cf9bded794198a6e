//! A simulated disk. Writes become visible and durable after a delay, in group commits. A power cut loses unsynced
//! batches, but never part of a batch. Every operation can fail.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;
use tokio::time::sleep;

use starling_storage::{
    Batch, BatchEntry, BoxFuture, Cached, CommitError, DiskTimes, Durability, EngineError, Health,
    KeyRange, MemoryStore, Page, ReadError, ScanLimit, SlowBatches, Snapshot, Space, Store,
    StoreStatistics, Syncing,
};
use starling_types::Order;

/// How often an `interval` store is synced.
const INTERVAL: Duration = Duration::from_millis(100);

/// How long it takes to write a large record to its value file.
const VALUE_WRITE: Duration = Duration::from_millis(3);

/// The latencies and failure rates of a disk.
#[derive(Clone, Debug)]
pub struct DiskFaults {
    /// How long a group commit takes to become durable.
    pub sync: RangeInclusive<Duration>,
    /// The probability that a read has to wait for the disk.
    pub miss: f64,
    /// The latency of a read that waits for the disk.
    pub read: RangeInclusive<Duration>,
    /// The probability that a read which waits for the disk fails.
    pub read_error: f64,
    /// The probability that a group commit fails with an unknown outcome.
    pub write_error: f64,
    /// The probability that a batch is rejected without any effect.
    pub refusal: f64,
    /// The probability that a write error wedges the disk: all writes then fail until the next start.
    pub wedge: f64,
    /// Syncs do nothing.
    pub lies: bool,
    pub free_bytes: u64,
}

impl Default for DiskFaults {
    fn default() -> Self {
        Self {
            sync: Duration::ZERO..=Duration::from_millis(2),
            miss: 0.1,
            read: Duration::ZERO..=Duration::from_millis(2),
            read_error: 0.0,
            write_error: 0.0,
            refusal: 0.0,
            wedge: 0.0,
            lies: false,
            free_bytes: u64::MAX,
        }
    }
}

/// Called with every batch when it is queued.
pub(crate) type BatchWitness = Arc<dyn Fn(&Batch) + Send + Sync>;

/// An open store on a simulated disk. It lives as long as the node's process. [`SimDisk::take_out`] returns the data
/// that survives.
pub struct SimDisk {
    shared: Arc<SharedDisk>,
}

struct SharedDisk {
    durability: Durability,
    /// Syncs only on request.
    memory: MemoryStore,
    state: Mutex<DiskState>,
    times: DiskTimes,
    witness: BatchWitness,
}

struct DiskState {
    faults: DiskFaults,
    random: StdRng,
    /// Whether some records count as large, so that other batches overtake theirs.
    has_value_files: bool,
    /// The batches that wait for large records.
    slow_queue: Vec<Queued>,
    slow: SlowBatches,
    queue: Vec<Queued>,
    is_writing: bool,
    is_wedged: bool,
    /// Set by `take_out`. The data no longer changes afterwards.
    is_out: bool,
    is_closed: bool,
}

struct Queued {
    batch: Batch,
    syncing: Syncing,
    done: oneshot::Sender<Result<(), CommitError>>,
}

/// How a process or its machine ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The operating system keeps running, so unsynced writes survive.
    ProcessDied,
    /// Unsynced writes are lost.
    PowerCut,
}

impl SimDisk {
    pub fn empty() -> MemoryStore {
        MemoryStore::new(Durability::Os)
    }

    /// Opens a store on the data in `memory`.
    pub fn new(
        memory: MemoryStore,
        durability: Durability,
        faults: DiskFaults,
        seed: u64,
        witness: BatchWitness,
    ) -> Self {
        let state = DiskState {
            faults,
            random: StdRng::seed_from_u64(seed),
            has_value_files: seed.is_multiple_of(4),
            slow_queue: Vec::new(),
            slow: SlowBatches::default(),
            queue: Vec::new(),
            is_writing: false,
            is_wedged: false,
            is_out: false,
            is_closed: false,
        };
        let shared = Arc::new(SharedDisk {
            durability,
            memory,
            state: Mutex::new(state),
            times: DiskTimes::default(),
            witness,
        });
        if durability == Durability::Interval {
            tokio::spawn(Arc::clone(&shared).sync_now_and_then());
        }
        Self { shared }
    }

    pub fn set_faults(&self, faults: DiskFaults) {
        self.shared.state.lock().faults = faults;
    }

    pub fn faults(&self) -> DiskFaults {
        self.shared.state.lock().faults.clone()
    }

    /// Whether all writes fail until the next start.
    pub fn is_wedged(&self) -> bool {
        self.shared.state.lock().is_wedged
    }

    /// The data that reads currently see.
    pub fn memory(&self) -> &MemoryStore {
        &self.shared.memory
    }

    /// Closes the store, and returns the data that the next start will find. A random prefix of the queued batches
    /// still reaches the disk.
    pub fn take_out(&self, ending: Ending) -> MemoryStore {
        let mut state = self.shared.state.lock();
        state.is_out = true;
        let queue = std::mem::take(&mut state.queue);
        let written = state.random.random_range(0..=queue.len());
        for queued in queue.into_iter().take(written) {
            self.shared.apply(&queued.batch, Syncing::Later);
        }
        let unsynced = self.shared.memory.unsynced();
        let kept = match ending {
            Ending::ProcessDied => unsynced,
            Ending::PowerCut => state.random.random_range(0..=unsynced),
        };
        self.shared.memory.crash_keeping(kept)
    }
}

impl fmt::Debug for SimDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SimDisk")
    }
}

impl DiskState {
    fn draw(&mut self, range: impl FnOnce(&DiskFaults) -> &RangeInclusive<Duration>) -> Duration {
        let range = range(&self.faults).clone();
        let least = range.start().as_micros() as u64;
        let most = range.end().as_micros() as u64;
        let drawn = if least < most { self.random.random_range(least..=most) } else { least };
        Duration::from_micros(drawn)
    }

    fn happens(&mut self, probability: impl FnOnce(&DiskFaults) -> f64) -> bool {
        let probability = probability(&self.faults);
        probability > 0.0 && self.random.random_bool(probability)
    }
}

/// The simulated records are small, so a third of them stand in for large ones.
fn counts_as_large(change: &BatchEntry) -> bool {
    matches!(change, BatchEntry::Put { space: Space::Records, value, .. } if value.len() % 3 == 0)
}

/// The outcome of a queued batch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Written,
    FailedAndLost,
    FailedButThere,
}

impl SharedDisk {
    /// Makes a batch visible. It also becomes durable, unless `syncing` defers that.
    fn apply(&self, batch: &Batch, syncing: Syncing) {
        let applied = self.memory.commit(batch.clone(), syncing).now_or_never();
        assert_eq!(applied, Some(Ok(())), "a store in memory applies at once");
    }

    /// Queues a batch for the next group commit.
    fn enqueue(self: &Arc<Self>, state: &mut DiskState, queued: Queued) {
        state.queue.push(queued);
        if !std::mem::replace(&mut state.is_writing, true) {
            tokio::spawn(Arc::clone(self).write());
        }
    }

    /// Passes the slow batches on, once their large records are written.
    async fn write_values(self: Arc<Self>) {
        sleep(VALUE_WRITE).await;
        let mut state = self.state.lock();
        for queued in std::mem::take(&mut state.slow_queue) {
            state.slow.remove(&queued.batch);
            self.enqueue(&mut state, queued);
        }
    }

    /// Drains the queue, one group commit at a time.
    async fn write(self: Arc<Self>) {
        loop {
            let (commit, wait) = {
                let mut state = self.state.lock();
                if state.queue.is_empty() || state.is_out {
                    state.is_writing = false;
                    return;
                }
                (state.queue.len(), state.draw(|faults| &faults.sync))
            };
            let _lap = self.times.writes.start();
            if !wait.is_zero() {
                sleep(wait).await;
            }
            self.finish(commit);
        }
    }

    /// Completes a group commit. `commit` is the number of batches to take from the queue. They succeed or fail
    /// together, like a single disk write.
    fn finish(&self, commit: usize) {
        let (fate, batches, is_lying) = {
            let mut state = self.state.lock();
            if state.is_out {
                return;
            }
            let fate = Self::fate(&mut state);
            let batches: Vec<Queued> = state.queue.drain(..commit).collect();
            (fate, batches, state.faults.lies)
        };
        for Queued { batch, syncing, done } in batches {
            if fate != Fate::FailedAndLost {
                self.apply(&batch, self.syncing(syncing, is_lying));
            }
            let cause = || EngineError::new(&"the simulated disk failed");
            let outcome = match fate {
                Fate::Written => Ok(()),
                _ => Err(CommitError::Unknown { cause: cause() }),
            };
            // The caller may have stopped waiting.
            drop(done.send(outcome));
        }
    }

    const fn syncing(&self, asked: Syncing, is_lying: bool) -> Syncing {
        match (is_lying, self.durability, asked) {
            (true, ..) | (false, _, Syncing::Later) => Syncing::Later,
            (false, Durability::Sync, _) | (false, _, Syncing::Always) => Syncing::Always,
            (false, Durability::Interval | Durability::Os, Syncing::AsConfigured) => Syncing::Later,
        }
    }

    fn fate(state: &mut DiskState) -> Fate {
        let fails = state.is_wedged || state.happens(|faults| faults.write_error);
        if !fails {
            return Fate::Written;
        }
        let is_first = !state.is_wedged;
        state.is_wedged |= state.happens(|faults| faults.wedge);
        // Once the store is wedged, failed batches never reach the disk.
        match is_first && state.random.random_bool(0.5) {
            true => Fate::FailedButThere,
            false => Fate::FailedAndLost,
        }
    }

    async fn sync_now_and_then(self: Arc<Self>) {
        loop {
            sleep(INTERVAL).await;
            let (is_out, lies) = {
                let state = self.state.lock();
                (state.is_out || state.is_closed, state.faults.lies)
            };
            if is_out {
                return;
            }
            if !lies {
                self.apply(&Batch::new(), Syncing::Always);
            }
        }
    }
}

impl Store for SimDisk {
    fn get_cached(&self, space: Space, key: &[u8]) -> Result<Cached, ReadError> {
        let mut state = self.shared.state.lock();
        if state.is_closed {
            return Err(ReadError::Closed);
        }
        if space.stored() == Space::Records && state.happens(|faults| faults.miss) {
            return Ok(Cached::Miss);
        }
        self.shared.memory.get_cached(space, key)
    }

    fn get(&self, space: Space, key: Bytes) -> BoxFuture<'_, Result<Option<Bytes>, ReadError>> {
        Box::pin(async move {
            let (wait, fails) = {
                let mut state = self.shared.state.lock();
                if state.is_closed {
                    return Err(ReadError::Closed);
                }
                let fails =
                    space.stored() == Space::Records && state.happens(|faults| faults.read_error);
                (state.draw(|faults| &faults.read), fails)
            };
            let _lap = self.shared.times.reads.start();
            if !wait.is_zero() {
                sleep(wait).await;
            }
            if fails {
                let cause = EngineError::new(&"the simulated disk failed");
                return Err(ReadError::Io { space, cause });
            }
            self.shared.memory.get(space, key).await
        })
    }

    fn walk(
        &self,
        space: Space,
        ranges: Vec<KeyRange>,
        order: Order,
        limit: ScanLimit,
    ) -> BoxFuture<'_, Result<Page, ReadError>> {
        self.shared.memory.walk(space, ranges, order, limit)
    }

    fn snapshot(&self) -> Result<Arc<dyn Snapshot>, ReadError> {
        self.shared.memory.snapshot()
    }

    fn commit(
        &self,
        batch: Batch,
        syncing: Syncing,
    ) -> BoxFuture<'static, Result<(), CommitError>> {
        let (done, outcome) = oneshot::channel();
        {
            let mut state = self.shared.state.lock();
            if state.is_closed {
                return Box::pin(std::future::ready(Err(CommitError::CLOSED)));
            }
            if state.is_out {
                return Box::pin(std::future::pending());
            }
            if state.happens(|faults| faults.refusal) {
                let cause = starling_storage::NotAppliedCause::QueueFull;
                return Box::pin(std::future::ready(Err(CommitError::NotApplied { cause })));
            }
            let queued = Queued { batch: batch.clone(), syncing, done };
            let is_slow = state.has_value_files && batch.changes().iter().any(counts_as_large);
            if is_slow || state.slow.hold_up(&batch, syncing) {
                if state.slow_queue.is_empty() {
                    tokio::spawn(Arc::clone(&self.shared).write_values());
                }
                state.slow.add(&batch);
                state.slow_queue.push(queued);
            } else {
                self.shared.enqueue(&mut state, queued);
            }
        }
        (self.shared.witness)(&batch);
        Box::pin(async move {
            match outcome.await {
                Ok(outcome) => outcome,
                // The machine is gone, and the caller with it.
                Err(_) => std::future::pending().await,
            }
        })
    }

    fn sync(&self) -> BoxFuture<'_, Result<(), CommitError>> {
        self.commit(Batch::new(), Syncing::Always)
    }

    fn last_sequence(&self) -> u64 {
        self.shared.memory.last_sequence()
    }

    fn synced_sequence(&self) -> u64 {
        self.shared.memory.synced_sequence()
    }

    fn health(&self) -> Health {
        match self.is_wedged() {
            true => Health::Failing(EngineError::new(&"the simulated disk failed")),
            false => Health::Sound,
        }
    }

    fn times(&self) -> Option<&DiskTimes> {
        Some(&self.shared.times)
    }

    fn free_bytes(&self) -> std::io::Result<u64> {
        Ok(self.shared.state.lock().faults.free_bytes)
    }

    fn statistics(&self) -> StoreStatistics {
        self.shared.memory.statistics()
    }

    fn close(&self) -> BoxFuture<'_, Result<(), CommitError>> {
        Box::pin(async move {
            let outcome = self.sync().await;
            self.shared.state.lock().is_closed = true;
            outcome
        })
    }
}
