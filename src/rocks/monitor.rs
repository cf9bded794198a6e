//! Monitors the disk: its free space, its write latency, and whether it accepts writes.
//!
//! RocksDB recovers by itself from only a few kinds of failure. The monitor tests whether it has recovered. If not, the
//! database has to be reopened, because the `rocksdb` crate offers no other way to recover. The monitor signals when
//! reopening will help. For a damaged data file, that is as soon as the disk has room to replace the file. For other
//! failures, it is once probe writes have succeeded for a while.
//!
//! All calls that may hang run on the monitor's own thread, so callers never block.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use rocksdb::DB;
use tokio::sync::watch;
use tokio::time::Instant;

use starling_storage::schema::MetaKey;
use starling_storage::{Batch, Broken, DiskTimes, EngineError, Health, Space, Syncing};

use super::data_folder::DataFolder;
use super::database::Database;
use super::queue::{Queue, Waiting};
use super::recent_syncs::RecentSyncs;
use super::{salvage, statistics};

/// How often the free space is checked.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// How often a small probe file is written to test the disk.
const TRY_EVERY: Duration = Duration::from_secs(4);

/// How often the probe file is written while the disk or the store is unhealthy.
const TRY_AGAIN_EVERY: Duration = Duration::from_secs(1);

/// A write that takes longer counts as hanging.
const HANGS_AFTER: Duration = Duration::from_secs(4);

/// How long RocksDB gets to recover by itself after probes succeed again, before the store is reopened. RocksDB checks
/// for free space every 5 s.
const PATIENCE: Duration = Duration::from_secs(7);

/// How many probes in a row must succeed before the store is reopened.
const SOUND_TRIES: u32 = 2;

/// The free bytes that opening needs, in addition to the space for flushing the log into data files.
pub(super) const ROOM_TO_OPEN: u64 = 16 << 20;

/// Logged while a damaged data file can't be replaced for lack of space.
pub(super) const NO_ROOM: &str =
    "a data file is damaged; it is replaced once the disk has room to salvage its key range";

/// The name of the probe file.
pub(super) const TRIAL_FILE: &str = "TRIAL";

pub(super) struct Monitor {
    folder: DataFolder,
    opened: Instant,
    free_bytes: AtomicU64,
    /// When the monitor's own disk access in progress began, by [`Monitor::now`]; 0 if there is none.
    trying_since: AtomicU64,
    state: Mutex<MonitorState>,
    stopped: Condvar,
    broken: watch::Sender<Option<Broken>>,
    /// Includes the fsyncs of probes, so that an idle disk is measured too.
    pub(super) recent_syncs: RecentSyncs,
    pub(super) times: DiskTimes,
}

struct MonitorState {
    is_stopped: bool,
    /// Set while the store refuses writes.
    refusal: Option<Outage>,
    /// The store may refuse writes: something failed in the background.
    is_suspect: bool,
    /// The result of the last probe.
    trial: Health,
    /// The number of successful probes in a row.
    sound_trials: u32,
}

struct Outage {
    /// The time since which probes have been succeeding.
    since: Instant,
    broken: Broken,
    /// The bytes that reopening writes into new data files: unflushed data, and all data in the key range of a damaged
    /// file. The log's size would be a poor estimate, because the log keeps flushed data until all spaces have flushed.
    new_bytes: u64,
}

impl Monitor {
    /// Creates the monitor, and reads the initial free space.
    pub(super) fn new(folder: &DataFolder) -> io::Result<Self> {
        let state = MonitorState {
            is_stopped: false,
            refusal: None,
            is_suspect: false,
            trial: Health::Sound,
            sound_trials: 0,
        };
        Ok(Self {
            folder: folder.clone(),
            opened: Instant::now(),
            free_bytes: AtomicU64::new(free_bytes(folder.held())?),
            trying_since: AtomicU64::new(0),
            state: Mutex::new(state),
            stopped: Condvar::new(),
            broken: watch::Sender::new(None),
            recent_syncs: RecentSyncs::default(),
            times: DiskTimes::default(),
        })
    }

    /// Starts the thread that watches until [`Monitor::stop`]. Do not join it: the disk may hang.
    pub(super) fn start(self: &Arc<Self>, queue: &Arc<Queue>) -> io::Result<JoinHandle<()>> {
        let monitor = Arc::clone(self);
        let queue = Arc::clone(queue);
        thread::Builder::new().name("store-monitor".into()).spawn(move || monitor.run(&queue))
    }

    pub(super) fn stop(&self) {
        self.state.lock().is_stopped = true;
        self.stopped.notify_all();
    }

    /// The free space as it was a moment ago, in bytes.
    pub(super) fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Ordering::Relaxed)
    }

    /// Runs a write of the store, and records its outcome.
    pub(super) fn write(
        &self,
        database: &Database,
        write: impl FnOnce(&DB) -> Result<(), rocksdb::Error>,
    ) -> Result<(), EngineError> {
        let written = self.timed(database, write);
        if written.is_ok() {
            self.state.lock().refusal = None;
        }
        written
    }

    /// Runs a write to a value file. A failure counts as that of a probe, so it holds until the next probe.
    pub(super) fn append<T>(&self, append: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let _lap = self.times.writes.start();
        append().inspect_err(|error| self.note_trial(Err(error)))
    }

    /// Fsyncs the log, and records a failure. If the last write failed, skips the fsync and returns that write's error.
    /// An fsync in that state would make RocksDB treat a transient failure as permanent.
    pub(super) fn sync(&self, database: &Database) -> Result<(), EngineError> {
        match self.state_of_refusal(|_| true) {
            Some(broken) => Err(broken.cause),
            None => self.timed(database, |db| db.flush_wal(true)),
        }
    }

    fn timed(
        &self,
        database: &Database,
        work: impl FnOnce(&DB) -> Result<(), rocksdb::Error>,
    ) -> Result<(), EngineError> {
        let lap = self.times.writes.start();
        let done = work(database.db());
        drop(lap);
        done.map_err(|error| {
            tracing::error!(%error, "writing to the store failed");
            let cause = EngineError::new(&error);
            let damaged = damaged_file(&error);
            let salvaged_bytes = damaged.map_or(0, |file| salvage::bytes_beside(database, file));
            let new_bytes = statistics::memtable_bytes(database) + salvaged_bytes;
            let needed_bytes = new_bytes + ROOM_TO_OPEN;
            if damaged.is_some() && self.free_bytes() < needed_bytes {
                tracing::error!(needed_bytes, free_bytes = self.free_bytes(), "{NO_ROOM}");
            }
            let broken = Broken { cause: cause.clone(), damaged };
            let mut state = self.state.lock();
            let since = state.refusal.as_ref().map_or_else(Instant::now, |before| before.since);
            state.refusal = Some(Outage { since, broken, new_bytes });
            cause
        })
    }

    /// Whether the store takes writes.
    pub(super) fn health(&self) -> Health {
        let trying_since = self.trying_since.load(Ordering::Relaxed);
        let is_trial_hanging =
            trying_since > 0 && self.now() > trying_since + HANGS_AFTER.as_millis() as u64;
        if is_trial_hanging || self.times.writes.longest_running() > HANGS_AFTER {
            return Health::Hanging;
        }
        let state = self.state.lock();
        match &state.refusal {
            Some(refusal) => Health::of_text(refusal.broken.cause.clone()),
            None => state.trial.clone(),
        }
    }

    /// Resolves once the store refuses writes and reopening it will help.
    pub(super) async fn broken(&self) -> Broken {
        let mut broken = self.broken.subscribe();
        match broken.wait_for(Option::is_some).await.map(|broken| broken.clone()) {
            Ok(Some(broken)) => broken,
            // Unreachable: `self` holds the sender.
            _ => std::future::pending().await,
        }
    }

    /// Like [`Monitor::broken`], without waiting. `None`: the store accepts writes again, or reopening it would not help
    /// yet.
    pub(super) fn is_broken(&self) -> Option<Broken> {
        self.broken.borrow().clone()
    }

    /// Like [`Monitor::broken`], without waiting, and only if a damaged data file is the reason.
    pub(super) fn is_damaged(&self) -> Option<Broken> {
        self.state_of_refusal(|refusal| refusal.broken.damaged.is_some())
    }

    fn run(&self, queue: &Queue) {
        let mut next_trial = Instant::now() + TRY_EVERY;
        let mut is_logged = false;
        loop {
            self.trying_since.store(self.now(), Ordering::Relaxed);
            match free_bytes(self.folder.held()) {
                Ok(free) => {
                    self.free_bytes.store(free, Ordering::Relaxed);
                    is_logged = false;
                }
                Err(error) if !is_logged => {
                    tracing::error!(%error, "the free space can't be read");
                    is_logged = true;
                }
                Err(_) => {}
            }
            if Instant::now() >= next_trial {
                let begun = Instant::now();
                let lap = self.times.writes.start();
                self.note_trial(try_disk(self.folder.held()).as_ref().copied());
                drop(lap);
                self.recent_syncs.add(begun.elapsed());
                self.try_store(queue);
                let is_sound = self.health() == Health::Sound;
                next_trial = Instant::now() + if is_sound { TRY_EVERY } else { TRY_AGAIN_EVERY };
            }
            self.trying_since.store(0, Ordering::Relaxed);
            let broken = self.reason_to_reopen();
            self.broken.send_if_modified(|before| {
                let is_news = before.is_some() != broken.is_some();
                *before = broken;
                is_news
            });
            let mut state = self.state.lock();
            self.stopped.wait_while_for(&mut state, |state| !state.is_stopped, LOOK_EVERY);
            if state.is_stopped {
                return;
            }
        }
    }

    /// Notes that something failed in the background: the store may refuse writes now.
    pub(super) fn suspect(&self) {
        self.state.lock().is_suspect = true;
    }

    /// Queues a test write to find out whether RocksDB accepts writes. Does so only if RocksDB has had a failure, and
    /// the last disk probe succeeded.
    fn try_store(&self, queue: &Queue) {
        let mut state = self.state.lock();
        let is_suspect = std::mem::take(&mut state.is_suspect) || state.refusal.is_some();
        if !is_suspect || state.trial != Health::Sound {
            return;
        }
        drop(state);
        let mut batch = Batch::default();
        batch.put(Space::Meta, MetaKey::Probe, Bytes::new());
        // The writer notes the outcome in `write`; nobody waits for an answer.
        let _ = queue.push_and_ring(Waiting::new(batch, Syncing::Always).0);
    }

    fn note_trial(&self, trial: Result<(), &io::Error>) {
        let mut state = self.state.lock();
        (state.trial, state.sound_trials) = match trial {
            Ok(()) => (Health::Sound, state.sound_trials + 1),
            Err(error) => {
                state.refusal.iter_mut().for_each(|refusal| refusal.since = Instant::now());
                (Health::of_failure(error), 0)
            }
        };
    }

    fn reason_to_reopen(&self) -> Option<Broken> {
        let state = self.state.lock();
        let Outage { since, broken, new_bytes } = state.refusal.as_ref()?;
        let has_waited = since.elapsed() >= PATIENCE;
        let is_sound = state.sound_trials >= SOUND_TRIES;
        let has_room = self.free_bytes() >= new_bytes + ROOM_TO_OPEN;
        let helps = has_room && (broken.damaged.is_some() || (has_waited && is_sound));
        helps.then(|| broken.clone())
    }

    fn state_of_refusal(&self, is_meant: impl FnOnce(&Outage) -> bool) -> Option<Broken> {
        let state = self.state.lock();
        state.refusal.as_ref().filter(|refusal| is_meant(refusal)).map(|r| r.broken.clone())
    }

    /// Milliseconds since the store was opened; never 0.
    fn now(&self) -> u64 {
        self.opened.elapsed().as_millis() as u64 + 1
    }
}

/// The number of the unreadable data file that a RocksDB error names.
pub(super) fn damaged_file(error: &rocksdb::Error) -> Option<u64> {
    let text: &str = error.as_ref();
    let is_damage = error.kind() == rocksdb::ErrorKind::Corruption || is_unreadable(text);
    if !is_damage || is_inaccessible(text) {
        return None;
    }
    let (before, _) = text.split_once(".sst")?;
    let digits = before.rsplit(|c: char| !c.is_ascii_digit()).next()?;
    digits.parse().ok()
}

/// Whether RocksDB could not open a file that may be intact, or has found it short, as while it is being copied. RocksDB
/// may call that corruption, but the inventory deals with it.
pub(super) fn is_inaccessible(text: &str) -> bool {
    let causes =
        ["No such file", "Permission denied", "Operation not permitted", "Too many open files"];
    let short = ["truncated block read", "file is too short", "file size mismatch"];
    causes.iter().chain(&short).any(|cause| text.contains(cause))
}

/// Whether RocksDB reports a bad sector, which appears as an I/O error and not as a checksum mismatch.
pub(super) fn is_unreadable(text: &str) -> bool {
    text.contains("Input/output error")
        && ["pread", "While read"].iter().any(|at| text.contains(at))
}

/// The free space of the disk that a directory lies on, in bytes.
pub(super) fn free_bytes(dir: &Path) -> io::Result<u64> {
    let found = rustix::fs::statvfs(dir)?;
    Ok(found.f_bavail.saturating_mul(found.f_frsize))
}

/// Writes, fsyncs and removes the probe file. This needs a block and an inode, as the store's next file will.
fn try_disk(dir: &Path) -> io::Result<()> {
    let path = dir.join(TRIAL_FILE);
    let written = File::create(&path).and_then(|mut file| {
        file.write_all(&[0; 4_096])?;
        file.sync_data()
    });
    let removed = fs::remove_file(&path);
    written.and(removed)
}

#[cfg(test)]
mod tests;
