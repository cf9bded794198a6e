//! The thread that frees the space of dead records in value files.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use rocksdb::WriteOptions;
use tokio::time::Instant;

use super::append::Lane;
use super::pointer::{Pointer, Row};
use super::table::Pressure;
use super::{FileId, Pin, PinWatch, ValueFiles, step_done};
use crate::monitor::Monitor;
use crate::open::Database;
use crate::read;
use crate::stop::Stop;
use crate::writer::Committer;
use starling_storage::{Batch, EngineError, Health, Space, Syncing};

/// The pause while there is nothing to do.
const LOOK_EVERY: Duration = Duration::from_millis(if cfg!(test) { 10 } else { 1_000 });

/// The pause of a file that could not be swept.
const RETRY_AFTER: Duration = LOOK_EVERY.saturating_mul(30);

/// Writes count as recent for about this long.
const RECENT: Duration = LOOK_EVERY.saturating_mul(30);

/// The store is idle after this time without a large record.
const IDLE_AFTER: Duration = LOOK_EVERY.saturating_mul(10);

/// The bytes that a sweep moves with one commit, unless one record has more.
const MOVED_TOGETHER: u64 = 4 << 20;

/// Sweeps pause while this many swept files wait for a long read, because their copies only take more space.
const MOST_WAITING: usize = 4;

/// A key in `Space::Values` that is present while rows may be missing. Live records would then look dead.
const INCOMPLETE: &[u8] = b"incomplete";

/// Keeps the sweeps from removing anything until they have written the rows again. Call it after a damaged data file
/// of `Space::Values` was replaced.
pub(crate) fn note_incomplete_rows(database: &Database) -> Result<(), rocksdb::Error> {
    let mut options = WriteOptions::default();
    options.set_sync(true);
    database.db().put_cf_opt(database.family(Space::Values), INCOMPLETE, [], &options)
}

/// The handle of the thread.
pub(crate) struct Sweeping {
    stop: Arc<Stop>,
    thread: JoinHandle<()>,
}

impl Sweeping {
    /// Once `stop` is set, the thread begins no further commit.
    pub(crate) fn start(
        committer: &Arc<Committer>,
        monitor: &Arc<Monitor>,
        stop: &Arc<Stop>,
    ) -> io::Result<Self> {
        let now = Instant::now();
        let sweeper = Sweeper {
            committer: Arc::clone(committer),
            monitor: Arc::clone(monitor),
            stop: Arc::clone(stop),
            has_all_rows: false,
            last_counted: None,
            swept: VecDeque::new(),
            recent: RecentWrites { bytes: 0.0, looked: now, written: now },
        };
        let thread = thread::Builder::new().name("store-sweep".into()).spawn(|| sweeper.run())?;
        Ok(Self { stop: Arc::clone(stop), thread })
    }

    pub(crate) fn join(self) {
        self.stop.set();
        // If the thread panicked, it has already printed the panic.
        let _ = self.thread.join();
    }
}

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

/// The rows of a file.
struct Contents {
    rows: Vec<Bytes>,
    /// The keys that still point into the file.
    live: Vec<(Bytes, Pointer)>,
}

struct Sweeper {
    committer: Arc<Committer>,
    monitor: Arc<Monitor>,
    stop: Arc<Stop>,
    has_all_rows: bool,
    last_counted: Option<FileId>,
    /// The files that no pointer names any longer, each with the reads that began before. The oldest is first.
    swept: VecDeque<(FileId, PinWatch)>,
    recent: RecentWrites,
}

impl Sweeper {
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

    fn database(&self) -> &Database {
        self.committer.database()
    }

    fn files(&self) -> &ValueFiles {
        self.database().values()
    }

    /// Sweeps a file, and counts another one. Returns the pause before the next step.
    fn step(&mut self) -> Result<Duration, EngineError> {
        self.files().cache.lock().share_memory(Instant::now());
        self.remove_unread()?;
        // The node compares the store's sequence number at its start with that of its last stop. So a sweep must not
        // make the first commit.
        if !self.committer.has_committed() || self.monitor.health() != Health::Sound {
            return Ok(LOOK_EVERY);
        }
        self.complete_rows()?;
        let (now, written) =
            (Instant::now(), self.files().written_bytes.swap(0, Ordering::Relaxed));
        let (recent_bytes, free_bytes) = (self.recent.add(written, now), self.monitor.free_bytes());
        let pressure = Pressure { recent_bytes, free_bytes, now };
        let to_sweep = self.files().table.lock().next_to_sweep(pressure);
        let to_sweep = to_sweep.filter(|_| self.swept.len() < MOST_WAITING);
        if let Some(file) = to_sweep {
            self.work_on(file, Self::sweep)?;
        }
        let to_count = self.files().table.lock().next_to_count(self.last_counted, now);
        let Some(file) = to_count else {
            return Ok(if to_sweep.is_some() { Duration::ZERO } else { LOOK_EVERY });
        };
        self.last_counted = to_count;
        let begun = Instant::now();
        self.work_on(file, |this, file| this.count(file).map(drop))?;
        // Counting all files after a start takes at most half of a processor.
        Ok(begun.elapsed().min(LOOK_EVERY))
    }

    /// Runs `work`, unless the file can still get pointers. Such a file is sealed, and is worked on later.
    fn work_on(
        &mut self,
        file: FileId,
        work: impl FnOnce(&mut Self, FileId) -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        if self.files().table.lock().has_writers(file) {
            self.files().seal(file);
            self.files().table.lock().rest(file, Instant::now() + LOOK_EVERY);
            return Ok(());
        }
        work(self, file).inspect_err(|_| {
            let mut table = self.files().table.lock();
            table.doubt(file);
            table.rest(file, Instant::now() + RETRY_AFTER);
        })
    }

    /// Looks up all keys of a file, and corrects its dead bytes.
    fn count(&self, file: FileId) -> Result<Contents, EngineError> {
        let (database, files) = (self.database(), self.files());
        let bytes = files.folder.size_of(file).map_err(failed)?;
        files.table.lock().begin_count(file, bytes);
        let rows =
            read::scan_each(database, Space::Values, &[Row::range(file)], 1, read::checked());
        let mut contents = Contents { rows: Vec::new(), live: Vec::new() };
        for (row, key) in rows.map_err(failed)?.into_iter().flatten() {
            let pointer = read::pointer(database, &key).map_err(failed)?;
            contents.live.extend(pointer.filter(|it| it.row.key() == row).map(|it| (key, it)));
            contents.rows.push(row);
        }
        let live_bytes = contents.live.iter().map(|(_, pointer)| pointer.packed_bytes).sum();
        files.table.lock().add_dead(file, bytes.saturating_sub(live_bytes));
        Ok(contents)
    }

    fn sweep(&mut self, file: FileId) -> Result<(), EngineError> {
        if self.files().folder.is_shared(file)
            && self.files().table.lock().is_only_copied_for_space(file)
        {
            self.files().table.lock().rest(file, Instant::now() + RETRY_AFTER);
            return Ok(());
        }
        let Contents { rows, live } = self.count(file)?;
        if !self.files().table.lock().is_worth_a_sweep(file) {
            return Ok(());
        }
        let (mut rest, mut is_whole) = (&live[..], true);
        while !rest.is_empty() {
            let mut bytes = 0;
            let is_full = |(_, pointer): &(Bytes, Pointer)| {
                bytes += pointer.packed_bytes;
                bytes >= MOVED_TOGETHER
            };
            let count = rest.iter().position(is_full).map_or(rest.len(), |last| last + 1);
            is_whole &= self.move_records(&rest[..count])?;
            rest = &rest[count..];
        }
        if !is_whole {
            // The file stays until the node has replaced the damaged records. They may become readable again.
            self.files().table.lock().rest(file, Instant::now() + RETRY_AFTER);
            return Ok(());
        }
        let mut batch = Batch::with_capacity(rows.len());
        rows.into_iter().for_each(|row| batch.delete(Space::Values, row));
        // Without the fsync, a power cut could undo the commit that has replaced a pointer into this file.
        self.commit(Syncing::Always, || Ok(batch))?;
        self.files().table.lock().note_swept(file);
        let readers = Pin(self.files().readers.swap(Arc::default())).watch();
        self.swept.push_back((file, readers));
        Ok(())
    }

    /// Copies records into another file, and replaces their pointers. Returns false if some are damaged.
    fn move_records(&self, records: &[(Bytes, Pointer)]) -> Result<bool, EngineError> {
        let (files, mut moved, mut packed) = (self.files(), Vec::new(), Vec::new());
        for record @ (_, pointer) in records {
            let read = files.unless_damaged(pointer, pointer.read(&files.folder));
            if let Some(read) = read.map_err(failed)? {
                moved.push(record);
                packed.push(read);
            }
        }
        if moved.is_empty() {
            return Ok(false);
        }
        let (pointers, _pin) = files.append(Lane::Sweeps, &packed).map_err(failed)?;
        let mut overtaken = Vec::new();
        let committed = self.commit(Syncing::Later, || {
            let mut batch = Batch::new();
            for ((key, old), new) in moved.iter().zip(&pointers) {
                match read::pointer(self.database(), key).map_err(failed)? == Some(*old) {
                    true => new.add_to(&mut batch, key),
                    false => overtaken.push(new),
                }
            }
            Ok(batch)
        });
        let unused = if committed.is_ok() { overtaken } else { pointers.iter().collect() };
        unused.iter().for_each(|it| files.table.lock().add_dead(it.row.file, it.packed_bytes));
        committed.map(|()| moved.len() == records.len())
    }

    /// Removes the swept files that no read can need any longer.
    fn remove_unread(&mut self) -> Result<(), EngineError> {
        // An older read may need the files that were swept later too, so none overtakes the first.
        while let Some(&(file, _)) = self.swept.front().filter(|(_, readers)| !readers.is_held()) {
            self.swept.pop_front();
            // If this fails, the file is found again at the next start.
            self.files().table.lock().remove(file);
            self.files().folder.remove(file).map_err(failed)?;
            step_done();
        }
        Ok(())
    }

    /// Writes the row of each pointer again, if rows may be missing.
    fn complete_rows(&mut self) -> Result<(), EngineError> {
        const TOGETHER: usize = 1_024;
        let database = self.database();
        let is_incomplete = || read::get(database, Space::Values, INCOMPLETE).map_err(failed);
        if !self.has_all_rows && is_incomplete()?.is_some() {
            let mut from = Bytes::new();
            loop {
                let mut batch = Batch::new();
                let add = |key: &[u8], pointer: Pointer| {
                    batch.put(Space::Values, pointer.row.key(), key.to_vec());
                };
                let next = read::pointers(database, &from, TOGETHER, add).map_err(failed)?;
                if next.is_none() {
                    batch.delete(Space::Values, INCOMPLETE);
                }
                self.commit(Syncing::Later, || Ok(batch))?;
                let Some(next) = next else { break };
                from = next;
            }
        }
        self.has_all_rows = true;
        Ok(())
    }

    /// Commits the batch that `make` returns. No other commit comes in between.
    fn commit(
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
}

fn failed(error: impl ToString) -> EngineError {
    EngineError::new(&error)
}
