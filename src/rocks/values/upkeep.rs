//! The thread that looks after the value files. It decides when a file is counted, swept or checked.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::MutexGuard;
use tokio::time::Instant;

use super::checks::RowScan;
use super::sweep::SweptFile;
use super::table::{FileTable, Pressure};
use super::{FileId, ValueFiles, step_done};
use crate::database::Database;
use crate::monitor::Monitor;
use crate::statistics::compaction_bytes;
use crate::stop::Stop;
use crate::writer::Committer;
use starling_storage::{Batch, EngineError, Health, Syncing, least_free_bytes};

/// The pause while there is nothing to do.
const LOOK_EVERY: Duration = Duration::from_millis(if cfg!(test) { 10 } else { 1_000 });

/// The pause of a file that could not be swept.
pub(super) const RETRY_AFTER: Duration = LOOK_EVERY.saturating_mul(30);

/// Writes count as recent for about this long.
const RECENT: Duration = LOOK_EVERY.saturating_mul(30);

/// The store is idle after this time without a large record.
const IDLE_AFTER: Duration = LOOK_EVERY.saturating_mul(10);

/// Sweeps pause while this many swept files wait for a flush or a long read, because their copies only take more space.
const MOST_WAITING: usize = 4;

/// The bytes that commits have appended, fading with time.
struct RecentWrites {
    bytes: f64,
    looked: Instant,
    written: Instant,
}

impl RecentWrites {
    fn add(&mut self, bytes: u64, now: Instant) -> u64 {
        let faded = (now - std::mem::replace(&mut self.looked, now)).div_duration_f64(RECENT);
        self.bytes = self.bytes * (-faded).exp() + bytes as f64;
        if bytes > 0 {
            self.written = now;
        }
        if now - self.written < IDLE_AFTER { self.bytes as u64 } else { 0 }
    }
}

/// The state of the thread.
pub(crate) struct Upkeep {
    pub(super) committer: Arc<Committer>,
    monitor: Arc<Monitor>,
    stop: Arc<Stop>,
    /// See [`least_free_bytes`].
    floor: u64,
    pub(super) rows: RowScan,
    /// The oldest is first.
    pub(super) swept: VecDeque<SweptFile>,
    /// The files out of which records were moved since the last flush.
    pub(super) moved_from: BTreeSet<FileId>,
    last_counted: Option<FileId>,
    knows_lengths: bool,
    recent: RecentWrites,
}

impl Upkeep {
    /// Starts the thread. Once `stop` is set, it begins no further commit, and ends.
    pub(crate) fn start(
        committer: &Arc<Committer>,
        monitor: &Arc<Monitor>,
        stop: &Arc<Stop>,
        floor: u64,
    ) -> io::Result<JoinHandle<()>> {
        let now = Instant::now();
        let upkeep = Self {
            committer: Arc::clone(committer),
            monitor: Arc::clone(monitor),
            stop: Arc::clone(stop),
            floor,
            rows: RowScan::NotNeeded,
            swept: VecDeque::new(),
            moved_from: BTreeSet::new(),
            last_counted: None,
            knows_lengths: false,
            recent: RecentWrites { bytes: 0.0, looked: now, written: now },
        };
        thread::Builder::new().name("store-sweep".into()).spawn(|| upkeep.run())
    }

    fn run(mut self) {
        let mut pause = LOOK_EVERY;
        while !self.stop.wait(pause) {
            pause = self.step().unwrap_or_else(|error| {
                if !self.stop.is_stopped() {
                    tracing::warn!(%error, "the space of dead large records can't be freed yet");
                }
                5 * LOOK_EVERY
            });
        }
    }

    /// Does a piece of each kind of work that is due. Returns the pause before the next step.
    fn step(&mut self) -> Result<Duration, EngineError> {
        let now = Instant::now();
        self.files().cache.lock().share_memory(now);
        // The node compares the store's sequence number at its start with that of its last stop. So a sweep must not
        // make the first commit.
        let has_room = match self.monitor.health() {
            Health::Sound if self.committer.has_committed() => true,
            Health::NoRoom(_) => false,
            _ => return Ok(LOOK_EVERY),
        };
        if !self.knows_lengths {
            self.expect_lengths_of_rows()?;
            self.knows_lengths = true;
        }
        if self.table().is_empty() {
            return Ok(LOOK_EVERY);
        }
        let pressure = self.pressure(has_room, now);
        let to_sweep = self.table().next_to_sweep(pressure);
        let waiting = self.swept.len();
        let to_sweep = to_sweep.filter(|_| waiting < MOST_WAITING);
        match to_sweep {
            Some(file) if has_room => self.work_on(file, Self::sweep)?,
            Some(file) => self.work_on(file, Self::sweep_without_room)?,
            // Several sweeps share a flush.
            None => self.flush_moves(pressure.free_bytes)?,
        }
        self.remove_unread()?;
        let begun = Instant::now();
        let to_count = self.table().next_to_count(self.last_counted, now);
        if let Some(file) = to_count {
            self.last_counted = to_count;
            self.work_on(file, |this, file| this.count(file).map(drop))?;
        }
        let has_scanned = has_room && self.scan_for_rows()?;
        let has_removed = self.swept.len() < waiting;
        let is_busy = has_removed || to_sweep.is_some() || to_count.is_some() || has_scanned;
        // Counts and scans take at most half of a processor.
        Ok(if is_busy { begun.elapsed().min(LOOK_EVERY) } else { LOOK_EVERY })
    }

    fn pressure(&mut self, has_room: bool, now: Instant) -> Pressure {
        let written = self.files().written_bytes.swap(0, Ordering::Relaxed);
        let free_bytes = if has_room { self.monitor.free_bytes() } else { 0 };
        let reserve = least_free_bytes(self.floor, compaction_bytes(self.database()));
        let writable_bytes = free_bytes.saturating_sub(reserve);
        Pressure { recent_bytes: self.recent.add(written, now), free_bytes, writable_bytes, now }
    }

    /// Runs `work`, unless the file can still get pointers. Such a file is sealed, and is worked on later.
    fn work_on(
        &mut self,
        file: FileId,
        work: impl FnOnce(&mut Self, FileId) -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        if self.table().has_writers(file) {
            self.files().seal(file);
            self.rest(file, LOOK_EVERY);
            return Ok(());
        }
        work(self, file).inspect_err(|_| {
            self.table().doubt(file);
            self.rest(file, RETRY_AFTER);
        })
    }

    /// Commits the batch that `make` returns. No other commit comes in between.
    pub(super) fn commit(
        &self,
        syncing: Syncing,
        make: impl FnOnce() -> Result<Batch, EngineError>,
    ) -> Result<(), EngineError> {
        let turn = self.committer.turn();
        if self.stop.is_stopped() {
            return Err(failed("the store is being closed"));
        }
        turn.write([&make()?].into_iter(), syncing == Syncing::Always)?;
        step_done();
        Ok(())
    }

    /// Leaves a file alone for a time.
    pub(super) fn rest(&self, file: FileId, time: Duration) {
        self.table().rest(file, Instant::now() + time);
    }

    pub(super) fn database(&self) -> &Database {
        self.committer.database()
    }

    pub(super) fn files(&self) -> &ValueFiles {
        self.database().values()
    }

    pub(super) fn table(&self) -> MutexGuard<'_, FileTable> {
        self.files().table.lock()
    }
}

pub(super) fn failed(error: impl ToString) -> EngineError {
    EngineError::new(&error)
}
