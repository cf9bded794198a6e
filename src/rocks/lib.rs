//! The production store: RocksDB, with one writer thread that does group commits.
//!
//! With [`Durability::Sync`](starling_storage::Durability::Sync), a group commit becomes visible only after the fsync
//! of the log, so reads return only durable state. The exception is a commit in which every batch uses
//! [`Syncing::Later`]. Point reads first check memory, on the caller's thread. Reads that need the disk run on a
//! bounded number of blocking threads. Large records are kept beside RocksDB, in value files (`values/`).
//!
//! This crate is the only one that calls RocksDB, except for tests. It must know nothing about the meaning of records,
//! or about other nodes.

mod checkpoint;
mod closing;
mod damage;
mod data_folder;
mod database;
mod file_names;
mod ingest;
mod inventory;
mod large_reads;
mod log_format;
mod manifest;
mod many;
mod marker;
mod monitor;
mod open;
mod operator_files;
mod options;
mod parking;
mod queue;
mod read;
mod readable;
mod readers;
mod recent_syncs;
mod record_cache;
mod salvage;
mod scratch;
mod set_aside;
mod snapshot;
mod statistics;
mod stop;
#[cfg(test)]
mod tests;
mod tidy;
mod values;
mod writer;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use parking_lot::Mutex;
use rocksdb::ReadOptions;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::spawn_blocking;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};

use starling_storage::{
    Batch, BatchEntry, BoxFuture, Broken, Cached, CommitError, DiskTimes, Doubtful, EngineError,
    Entries, FileCondition, FileNotice, FilePart, Health, KeyRange, Lap, NotAppliedCause,
    OpenError, Page, Prepared, ReadError, ScanLimit, Snapshot, Space, Store, StoreStatistics,
    Syncing,
};

pub use checkpoint::CheckpointReader;
pub use data_folder::{DataFolder, FolderLock};
pub use inventory::Inventory;
pub use open::Recovery;
pub use options::RocksOptions;
pub use scratch::ScratchMap;
pub use values::is_value_file;

use closing::{blocking, flush};
use database::Database;
use large_reads::LargeReads;
use monitor::Monitor;
use options::SharedOptions;
use queue::{Queue, Waiting};
use readers::{HitRate, Readers, Shift, ValueRead, Wanted};
use record_cache::{CacheKey, Known, RecordCache};
use set_aside::SetAside;
use starling_types::{FeatureLevel, Order};
use statistics::ReadCounters;
use tidy::{Garbage, Tidying};
use writer::{Inlets, WriteCounters, WriterThreads};

/// A store in one directory. Dropping it without [`Store::close`] still writes the queued batches, but flushes nothing:
/// the next start replays the log.
pub struct RocksStore {
    inner: Arc<Inner>,
    recovery: Recovery,
    doubts: Vec<Doubtful>,
}

struct Inner {
    folder: DataFolder,
    set_aside: Arc<SetAside>,
    /// `None` once closed.
    database: ArcSwapOption<Database>,
    inlets: Inlets,
    /// The tokio runtime in which the store was opened, and from which most commits come. `None` if the store was
    /// opened outside a runtime.
    home: Option<Handle>,
    /// `None` once closed. Held locked while closing, so that a second closer waits.
    threads: Mutex<Option<(WriterThreads, Tidying)>>,
    monitor: Arc<Monitor>,
    garbage: Arc<Garbage>,
    /// The damaged data file that a read has hit.
    damaged: Arc<ArcSwapOption<Broken>>,
    memory_only: ReadOptions,
    records: Arc<RecordCache>,
    slots: Arc<Semaphore>,
    concurrent_reads: u32,
    readers: Arc<Readers>,
    /// Of the records, of the exact buckets, and of the outlines. Older pointers have no outline, so those can be large.
    large_reads: [Arc<LargeReads>; 3],
    shared: SharedOptions,
    writes: Arc<WriteCounters>,
    reads: ReadCounters,
    hit_rate: HitRate,
    /// The last keys that were read together for clients have waited for the disk.
    were_misses_slow: AtomicBool,
}

impl RocksStore {
    /// Opens the directory, creating it if necessary, and replays its log. Blocks on the disk.
    ///
    /// # Errors
    /// [`OpenError`], which says what to do.
    pub fn open(dir: &Path, options: &RocksOptions) -> Result<Self, OpenError> {
        Self::open_without(dir, options, None)
    }

    /// Like [`RocksStore::open`], but first replaces the data file numbered `damaged` with its readable contents. See
    /// [`RocksStore::doubts`].
    ///
    /// # Errors
    /// [`OpenError`], which says what to do.
    pub fn open_without(
        dir: &Path,
        options: &RocksOptions,
        damaged: Option<u64>,
    ) -> Result<Self, OpenError> {
        Self::open_after(Inventory::take(&DataFolder::hold(dir)?)?, options, damaged)
    }

    /// Like [`RocksStore::open_without`], for a caller that has seen which files are missing. They are given up.
    ///
    /// # Errors
    /// [`OpenError`], which says what to do.
    pub fn open_after(
        inventory: Inventory,
        options: &RocksOptions,
        damaged: Option<u64>,
    ) -> Result<Self, OpenError> {
        let folder = &inventory.folder;
        let dir = folder.named();
        let shared = SharedOptions::new(options);
        let (database, recovery) =
            open::open(&inventory, options, &shared, damaged.into_iter().collect())
                .map_err(|error| error.in_dir(dir))?;
        if let Recovery::CutShort(cause) = &recovery {
            tracing::error!(%cause, dir = %dir.display(), "the store's log is damaged: commits are lost");
        }
        let database = Arc::new(database);
        let inlets = Inlets::default();
        for file in &inventory.missing {
            let path = dir.join(&file.name);
            inlets.notices.lock().push(FileNotice { condition: FileCondition::GivenUp, path });
        }
        let writes = Arc::new(WriteCounters::default());
        let records = Arc::new(RecordCache::new(options.record_cache_bytes()));
        let failed = |error: io::Error| open::io_error(dir, &error);
        let doubts = salvage::doubts(folder.held()).map_err(failed)?;
        let monitor = Arc::new(Monitor::new(folder).map_err(failed)?);
        let garbage = Arc::default();
        let tidying = Tidying::start(&database, &monitor, &garbage, options.min_free_bytes);
        let writers =
            WriterThreads::start(&database, options, &inlets, &records, &writes, &monitor);
        let threads = (writers.map_err(failed)?, tidying.map_err(failed)?);
        monitor.start(&inlets.queue).map_err(failed)?;
        let inner = Inner {
            folder: folder.clone(),
            set_aside: Arc::clone(&inventory.set_aside),
            damaged: Arc::clone(database.damaged()),
            database: ArcSwapOption::new(Some(database)),
            inlets,
            home: Handle::try_current().ok(),
            threads: Mutex::new(Some(threads)),
            monitor,
            garbage,
            memory_only: read::memory_only(),
            records,
            slots: Arc::new(Semaphore::new(options.concurrent_reads as usize)),
            concurrent_reads: options.concurrent_reads,
            readers: Arc::default(),
            large_reads: [(); 3].map(|()| Arc::new(LargeReads::new(options))),
            shared,
            writes,
            reads: ReadCounters::default(),
            hit_rate: HitRate::default(),
            were_misses_slow: AtomicBool::new(false),
        };
        Ok(Self { inner: Arc::new(inner), recovery, doubts })
    }

    /// Whether a directory has a store.
    pub fn is_in(dir: &Path) -> bool {
        dir.join(file_names::CURRENT).exists()
    }

    pub fn folder(&self) -> &DataFolder {
        &self.inner.folder
    }

    /// Whether the store as it was before files were given up is kept, and awaits [`RocksStore::settle_kept_store`].
    /// Blocks on the disk.
    pub fn has_kept_store(&self) -> bool {
        !self.inner.set_aside.undecided().is_empty()
    }

    /// Leaves the kept store to the operator if it `is_needed`, and otherwise frees its space. Blocks on the disk.
    ///
    /// # Errors
    /// An I/O error.
    pub fn settle_kept_store(&self, is_needed: bool) -> io::Result<()> {
        let set_aside = &self.inner.set_aside;
        if is_needed { set_aside.keep_for_good() } else { set_aside.release() }
    }

    /// Deletes a store's files in a directory, damaged or not, and no others. Blocks on the disk.
    ///
    /// # Errors
    /// An I/O error.
    pub fn destroy(dir: &Path) -> io::Result<()> {
        open::destroy(dir)
    }

    /// How much of the log could be replayed. After [`Recovery::CutShort`], the vnodes in this directory may lack
    /// acknowledged writes. That result is reported each time the store is opened, until [`RocksStore::forget_cut`] is
    /// called.
    pub fn recovery(&self) -> &Recovery {
        &self.recovery
    }

    /// Stops later starts from reporting the truncated log. Call this once the vnodes are durably marked as incomplete.
    /// Blocks on the disk.
    ///
    /// # Errors
    /// An I/O error. Later starts may then still report the truncation.
    pub fn forget_cut(&self) -> io::Result<()> {
        open::forget(self.folder().held(), open::CUT_SHORT_FILE)
    }

    /// The key ranges whose values may be missing or outdated, because a damaged data file was replaced at this or an
    /// earlier startup. The caller has to check their data, and then call [`RocksStore::forget_doubts`].
    pub fn doubts(&self) -> &[Doubtful] {
        &self.doubts
    }

    /// Stops later starts from reporting the doubtful ranges. Blocks on the disk.
    ///
    /// # Errors
    /// An I/O error. Later starts may then still report the ranges.
    pub fn forget_doubts(&self) -> io::Result<()> {
        open::forget(self.folder().held(), salvage::DOUBTS_FILE)
    }
}

impl Inner {
    /// Runs a read on a thread that may block.
    fn read<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&Database) -> Result<T, ReadError> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, ReadError>> {
        let inner = Arc::clone(self);
        Box::pin(read::blocking(Arc::clone(&self.slots), move || {
            // Take the database only while holding a permit of `slots`. `close` acquires all permits to be sure that no
            // read still uses the database.
            let database = inner.database.load_full().ok_or(ReadError::Closed)?;
            read(&database)
        }))
    }

    /// Like [`Inner::read`], for values that may be large. The read begins at `key`.
    fn read_values<T: Send + 'static>(
        self: &Arc<Self>,
        space: Space,
        key: &[u8],
        read: impl FnOnce(&Self, &Database) -> Result<T, ReadError> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, ReadError>> {
        let inner = Arc::clone(self);
        let reading = self.read(move |database| read(&inner, database));
        match self.large_reads(space).filter(|reads| reads.take_turns()) {
            Some(reads) => reads.in_turn(key, reading),
            None => reading,
        }
    }

    /// `None` for the spaces in which no client's request reads a value.
    const fn large_reads(&self, space: Space) -> Option<&Arc<LargeReads>> {
        match space {
            Space::Records => Some(&self.large_reads[0]),
            Space::Exact => Some(&self.large_reads[1]),
            Space::Outlines => Some(&self.large_reads[2]),
            _ => None,
        }
    }

    fn note_page(&self, space: Space, page: &Page) {
        let largest = || page.entries.iter().map(|(_, value)| value.len()).max().unwrap_or(0);
        self.large_reads(space).inspect(|reads| reads.note_read(largest()));
    }

    /// Drains the queue, flushes the memtables so that the next start replays nothing, and detaches the database.
    /// Blocks. Returns the database, which running reads may still use.
    fn shut_down(&self) -> (Option<Arc<Database>>, Result<(), CommitError>) {
        let mut threads = self.threads.lock();
        self.inlets.values.queue.close();
        let Some((writers, tidying)) = threads.take() else { return (None, Ok(())) };
        self.monitor.stop();
        writers.join();
        let flushed = self.database.load().as_deref().map_or(Ok(()), flush);
        tidying.join();
        let database = self.database.swap(None);
        if let Some(database) = database.as_deref().filter(|_| flushed.is_ok()) {
            // After a failure, the earlier note claims less.
            drop(inventory::synced::note_closed(database));
        }
        (database, flushed)
    }

    /// Wakes the writer as soon as the other ready tasks have run, so that their batches share one group commit.
    ///
    /// On a background runtime, wakes the writer at once instead. Clients' commits that queue behind this one rely on
    /// the same wake-up, so it must not wait for low-priority threads.
    fn ring_once_others_ran(&self) {
        let doorbell = Doorbell(Arc::clone(&self.inlets.queue));
        match self.at_home() {
            Some(runtime) => drop(runtime.spawn(async move {
                yield_now().await;
                drop(doorbell);
            })),
            None => drop(doorbell),
        }
    }

    /// The caller's runtime, if it is the one in which the store was opened.
    fn at_home(&self) -> Option<Handle> {
        let here = Handle::try_current().ok()?;
        self.home.as_ref().is_some_and(|home| home.id() == here.id()).then_some(here)
    }

    /// Starts serving queued reads on a blocking thread, once `slots` has a free permit.
    fn call_reader(self: &Arc<Self>, runtime: &Handle, shift: Shift) {
        let inner = Arc::clone(self);
        let runtime_of_others = runtime.clone();
        let slots = Arc::clone(&self.slots);
        drop(runtime.spawn(read::blocking(slots, move || {
            inner.read_waiting(&runtime_of_others, shift);
            Ok(())
        })));
    }

    /// Serves queued reads. If `slots` runs out of permits, releases this thread's permit and queues for a new one.
    /// Blocks.
    fn read_waiting(self: &Arc<Self>, runtime: &Handle, mut shift: Shift) {
        while let Some(Wanted { space, key, done }) = shift.next() {
            let begun = Instant::now();
            // The database is released before the answer is sent: the caller may then drop the store and
            // open it again.
            let found = match self.database.load_full() {
                Some(database) => self.read_one(&database, space, &key),
                None => Err(ReadError::Closed),
            };
            // Fails if the caller has dropped the future.
            let _ = done.send(found);
            if let Some(more) = shift.ended(begun.elapsed()) {
                self.call_reader(runtime, more);
            }
            if self.slots.available_permits() == 0 {
                // Wait for a slot again, behind scans and background reads.
                return self.call_reader(runtime, shift);
            }
        }
    }

    /// Times a client's read. A background read may be slow only because its thread has a low priority.
    fn time_read(&self) -> Option<Lap<'_>> {
        self.at_home().map(|_| self.monitor.times.reads.start())
    }

    /// Reads the value of a key. Blocks.
    fn read_one(&self, database: &Database, space: Space, key: &Bytes) -> ValueRead {
        let _lap = self.time_read();
        let _pin = database.values().pin();
        let stored = self.read_stored(database, space, key)?;
        let found = stored.map(|stored| database.values().resolve(space, stored)).transpose()?;
        self.large_reads(space).inspect(|it| it.note_read(found.as_ref().map_or(0, Bytes::len)));
        Ok(found)
    }

    /// Looks a key up in RocksDB, and caches the result if the key is of a kind that is cached. Blocks.
    fn read_stored(&self, database: &Database, space: Space, key: &Bytes) -> ValueRead {
        let Some(cached) = CacheKey::of(space, key) else { return read::get(database, space, key) };
        let since = match self.records.get(cached) {
            Known::Value(value) => return Ok(value),
            Known::Nothing(since) => since,
        };
        let found = read::get(database, space, key)?;
        self.records.keep(&since, cached, found.as_ref());
        Ok(found)
    }

    /// Queues a batch for the writer of value files, or otherwise for the writer of RocksDB.
    fn queue(&self, waiting: Waiting) -> Result<(), NotAppliedCause> {
        let has_files = || self.database.load().as_ref().is_some_and(|it| it.has(Space::Values));
        if let Some(waiting) = self.inlets.values.take(waiting, has_files)?
            && self.inlets.queue.push(waiting).map_err(|(cause, _)| cause)?
        {
            self.ring_once_others_ran();
        }
        Ok(())
    }

    async fn close(self: Arc<Self>) -> Result<(), CommitError> {
        let inner = Arc::clone(&self);
        let (database, flushed) = blocking(move || inner.shut_down()).await?;
        // Wait for running reads. Later reads find the store closed.
        let all = self.slots.acquire_many(self.concurrent_reads).await;
        drop(all);
        blocking(move || drop(database)).await?;
        flushed
    }
}

/// Wakes the writer when dropped, so the wake-up happens even if the runtime shuts down.
struct Doorbell(Arc<Queue>);

impl Drop for Doorbell {
    fn drop(&mut self) {
        self.0.ring();
    }
}

impl Store for RocksStore {
    fn get_cached(&self, space: Space, key: &[u8]) -> Result<Cached, ReadError> {
        let database = self.inner.database.load();
        let database = database.as_ref().ok_or(ReadError::Closed)?;
        let read = || match self.inner.large_reads(space) {
            Some(reads) if reads.are_likely() => Ok(Cached::Miss),
            _ => read::get_cached(database, space, key, &self.inner.memory_only),
        };
        let cached = match CacheKey::of(space, key) {
            Some(key) => match self.inner.records.get(key) {
                Known::Value(value) => Cached::Hit(value),
                Known::Nothing(since) => {
                    // Don't count background reads: they are mostly cold, and would distort the hit rate of clients'
                    // reads.
                    let is_counted =
                        space.stored() == Space::Records && self.inner.at_home().is_some();
                    let rate = is_counted.then_some(&self.inner.hit_rate);
                    if rate
                        .is_some_and(|rate| !rate.is_worth_a_look() && !self.inner.is_disk_slow())
                    {
                        Cached::Miss
                    } else {
                        let cached = read()?;
                        rate.inspect(|rate| rate.count(matches!(cached, Cached::Hit(_))));
                        if let Cached::Hit(value) = &cached {
                            self.inner.records.keep(&since, key, value.as_ref());
                        }
                        cached
                    }
                }
            },
            None => read()?,
        };
        let cached = match cached {
            Cached::Hit(Some(stored)) => database.values().resolve_cached(space, stored),
            cached => cached,
        };
        self.inner.reads.count(&cached);
        Ok(cached)
    }

    fn get(&self, space: Space, key: Bytes) -> BoxFuture<'_, Result<Option<Bytes>, ReadError>> {
        match self.get_cached(space, &key) {
            Ok(Cached::Hit(value)) => Box::pin(std::future::ready(Ok(value))),
            Ok(Cached::Miss) => self.get_uncached(space, key),
            Err(error) => Box::pin(std::future::ready(Err(error))),
        }
    }

    fn get_uncached(&self, space: Space, key: Bytes) -> BoxFuture<'_, ValueRead> {
        // Callers on a background runtime bypass the shared read queue and use their own threads. So client reads never
        // wait for a low-priority thread, and background reads never occupy the clients' threads.
        let take_turns = self.inner.large_reads(space).is_some_and(|reads| reads.take_turns());
        let Some(runtime) = self.inner.at_home().filter(|_| !take_turns) else {
            return self.inner.read_values(space, &key.clone(), move |inner, database| {
                inner.read_one(database, space, &key)
            });
        };
        let (done, mut found) = oneshot::channel();
        if let Some(shift) = self.inner.readers.push(Wanted { space, key, done }) {
            self.inner.call_reader(&runtime, shift);
        }
        Box::pin(async move {
            let found = match timeout(readers::PATIENCE, &mut found).await {
                Ok(found) => found,
                Err(_) => {
                    // The read ahead of this one may hang, so add a reader thread.
                    if let Some(shift) = self.inner.readers.hurry() {
                        self.inner.call_reader(&runtime, shift);
                    }
                    found.await
                }
            };
            found.unwrap_or(Err(ReadError::Closed))
        })
    }

    fn walk(
        &self,
        space: Space,
        ranges: Vec<KeyRange>,
        order: Order,
        limit: ScanLimit,
    ) -> BoxFuture<'_, Result<Page, ReadError>> {
        let start = ranges.first().map(|range| range.start.clone()).unwrap_or_default();
        self.inner.read_values(space, &start, move |inner, database| {
            let page = read::walk(database, space, &ranges, order, limit);
            if matches!(page, Err(ReadError::Corrupt { space: Space::Records, .. })) {
                // Records cached before the damage must not be served as if the disk still held them.
                inner.records.forget(None);
            }
            page.inspect(|page| inner.note_page(space, page))
        })
    }

    fn snapshot(&self) -> Result<Arc<dyn Snapshot>, ReadError> {
        Ok(Arc::new(snapshot::RocksSnapshot::take(&self.inner, true)?))
    }

    fn snapshot_without_records(&self) -> Result<Arc<dyn Snapshot>, ReadError> {
        Ok(Arc::new(snapshot::RocksSnapshot::take(&self.inner, false)?))
    }

    fn damaged_records(&self) -> BoxFuture<'_, Vec<Bytes>> {
        match self.inner.database.load().as_ref().map(|it| Arc::clone(&it.values().lost)) {
            Some(lost) => Box::pin(async move { lost.take().await }),
            None => Box::pin(std::future::pending()),
        }
    }

    fn scan_each(
        &self,
        space: Space,
        ranges: Vec<KeyRange>,
        enough: usize,
    ) -> BoxFuture<'_, Result<Vec<Entries>, ReadError>> {
        self.inner.read(move |database| {
            read::scan_each(database, space, &ranges, enough, read::checked())
        })
    }

    fn get_first(
        &self,
        space: Space,
        keys: Vec<Bytes>,
        enough: usize,
    ) -> BoxFuture<'_, Vec<ValueRead>> {
        self.find_first(space, keys, enough)
    }

    fn warm(&self, space: Space, keys: Vec<Bytes>) -> BoxFuture<'_, ()> {
        self.load(space, keys)
    }

    fn doubt(&self, space: Space, key: &[u8]) {
        if space == Space::Records {
            self.inner.records.forget(Some(CacheKey::of_record(key)));
        }
    }

    fn commit(
        &self,
        batch: Batch,
        syncing: Syncing,
    ) -> BoxFuture<'static, Result<(), CommitError>> {
        for change in batch.changes() {
            if let BatchEntry::Put { space, value, .. } = change {
                self.inner.large_reads(*space).inspect(|reads| reads.note_written(value.len()));
            }
        }
        let (waiting, outcome) = Waiting::new(batch, syncing);
        if let Err(cause) = self.inner.queue(waiting) {
            return Box::pin(std::future::ready(Err(CommitError::NotApplied { cause })));
        }
        Box::pin(async {
            let gone = |_| CommitError::Unknown { cause: EngineError::new(&"the writer is gone") };
            outcome.await.map_err(gone)?.outcome
        })
    }

    fn prepare_sorted(
        &self,
        space: Space,
        entries: Entries,
    ) -> BoxFuture<'static, Result<Prepared, CommitError>> {
        let preparing = Arc::clone(&self.inner).prepare_file(space, entries);
        Box::pin(async { preparing.await.map(Prepared::File) })
    }

    fn add_prepared(&self, prepared: Prepared) -> BoxFuture<'static, Result<(), CommitError>> {
        match prepared {
            Prepared::Batch(batch) => self.commit(batch, Syncing::Always),
            Prepared::File(file) => Box::pin(Arc::clone(&self.inner).add_file(file)),
        }
    }

    fn sync(&self) -> BoxFuture<'_, Result<(), CommitError>> {
        self.commit(Batch::new(), Syncing::Always)
    }

    fn require(&self, level: FeatureLevel) -> BoxFuture<'_, Result<(), CommitError>> {
        Box::pin(marker::put(self, level))
    }

    fn required(&self) -> FeatureLevel {
        self.inner.database.load().as_deref().map(marker::highest).unwrap_or_default()
    }

    fn write_file(&self, name: &str, part: FilePart) -> BoxFuture<'_, io::Result<()>> {
        let dir = self.folder().clone();
        let name = name.to_owned();
        Box::pin(async {
            spawn_blocking(move || operator_files::write(dir.held(), &name, &part)).await?
        })
    }

    fn file_names(&self) -> BoxFuture<'_, io::Result<Vec<String>>> {
        let dir = self.folder().clone();
        Box::pin(async { spawn_blocking(move || operator_files::names(dir.held())).await? })
    }

    fn file_notices(&self) -> Vec<FileNotice> {
        self.inner.inlets.notices.lock().clone()
    }

    fn lacks_log(&self) -> bool {
        self.recovery == Recovery::CutShort(EngineError::new(&open::LOG_IS_MISSING))
    }

    fn park(&self) -> BoxFuture<'_, bool> {
        let folder = self.folder().clone();
        let park = move || {
            // The inventory refuses a directory into which files are being copied already.
            let _locked = Inventory::take(&folder)?;
            parking::park(folder.held()).map_err(|error| folder.error(&error))
        };
        Box::pin(async {
            // After a failed flush, the log still has all writes.
            drop(self.close().await);
            if let Ok(Err(error)) = spawn_blocking(park).await {
                tracing::warn!(%error, "the empty store stays in the data directory");
            }
            true
        })
    }

    fn end_upkeep(&self) {
        self.inner.inlets.sweeps.set();
    }

    fn last_sequence(&self) -> u64 {
        let database = self.inner.database.load();
        database.as_ref().map_or(0, |database| database.db().latest_sequence_number())
    }

    fn synced_sequence(&self) -> u64 {
        self.inner.writes.synced_sequence()
    }

    fn health(&self) -> Health {
        self.inner.monitor.health()
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(self.inner.monitor.free_bytes())
    }

    fn times(&self) -> Option<&DiskTimes> {
        Some(&self.inner.monitor.times)
    }

    fn compaction_bytes(&self) -> u64 {
        let database = self.inner.database.load();
        database.as_ref().map_or(0, |database| statistics::compaction_bytes(database))
    }

    fn note_shrunk(&self, before_bytes: u64, after_bytes: u64) {
        // Value files count their dead records themselves.
        if before_bytes < values::LARGE_BYTES as u64 {
            self.inner.garbage.note_shrunk(before_bytes - after_bytes);
        }
    }

    fn garbage_bytes(&self) -> u64 {
        self.inner.garbage.shrunk_bytes()
    }

    fn note_garbage(&self, bytes: u64) {
        self.inner.garbage.note_shrunk(bytes);
    }

    fn note_dropped(&self, space: Space, ranges: Vec<KeyRange>) {
        self.inner.garbage.note_dropped(space, ranges);
    }

    fn statistics(&self) -> StoreStatistics {
        let usual_sync = self.inner.monitor.recent_syncs.median();
        let mut statistics = StoreStatistics { usual_sync, ..StoreStatistics::default() };
        self.inner.reads.report(&mut statistics);
        let Inlets { queue, values, .. } = &self.inner.inlets;
        statistics::of_writes(
            &self.inner.writes,
            [queue.fill(), values.queue.fill()],
            &mut statistics,
        );
        if let Some(database) = self.inner.database.load().as_ref() {
            statistics::of_engine(database, &self.inner.shared.block_cache, &mut statistics);
        }
        statistics
    }

    fn close(&self) -> BoxFuture<'_, Result<(), CommitError>> {
        Box::pin(Arc::clone(&self.inner).close())
    }
}
