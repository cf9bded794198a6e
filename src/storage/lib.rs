//! Durable storage of a node: the trait [`Store`], and its implementation in memory. The crate `rocks` has the
//! implementation on disk.
//!
//! Every store guarantees:
//!
//! - A batch is applied whole or not at all.
//! - Batches are applied in the order in which [`Store::commit`] was called, except that an unrelated batch may overtake
//!   one with a large record ([`SlowBatches`]).
//! - With [`Durability::Sync`], no reader sees a batch before it is durable, unless it uses [`Syncing::Later`].
//!
//! [`schema`] is the only place that knows how a key or a metadata value is laid out.
//!
//! This crate must never contain RocksDB: the node and the simulator depend on it, and build without RocksDB.

mod batch;
mod cursor;
mod error;
mod files;
pub mod frame;
mod health;
mod memory;
mod prepared;
pub mod priority;
mod range;
pub mod schema;
mod slow_batches;
mod stopwatch;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use starling_types::{FeatureLevel, Order};

pub use batch::{Batch, BatchEntry};
pub use cursor::StoreCursor;
pub use error::HELD_FOLDERS;
pub use error::{CommitError, EngineError, NotAppliedCause, OpenError, ReadError};
pub use files::{FileCondition, FileNotice};
pub use health::{Broken, Doubtful, Health, least_free_bytes};
pub use memory::{CommitFault, MemoryStore};
pub use prepared::{Prepared, PreparedFile};
pub use range::PageBuilder;
pub use range::{Page, ScanLimit};
pub use slow_batches::SlowBatches;
pub use stopwatch::{DiskTimes, Lap, Stopwatch};

pub use starling_types::KeyRange;

/// A future that can be handed to any task.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A separate key space. A batch can change several spaces atomically.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Space {
    /// Metadata of the whole node: see [`schema::MetaKey`].
    Meta,
    /// The records of all vnodes.
    Records,
    /// One small value per vnode: its actor, its purge number, and its *floor* (the actor's highest counter in any
    /// purged record).
    Vnodes,
    /// Writes kept for other nodes.
    Hints,
    /// The digest of each record: the vnodes' hash trees are built from them.
    Trees,
    /// The purge queue: the keys whose records are tombstones, husks or expiring values, with their dates.
    Deletes,
    /// Keys whose record was damaged and has not been replaced yet.
    Quarantine,
    /// The latest change of each key, in buckets that have a change feed.
    Changes,
    /// The state of exact buckets: values, receipts and indexes.
    Exact,
    /// The logs of exact buckets, and the votes of their members.
    Log,
    /// The rows of the indexes that ordinary buckets declare.
    Index,
    /// The keys of the records in each value file. Only the store on disk uses this space.
    Values,
    /// A view of [`Space::Records`] that takes no writes. It may have an outline in place of a large record, which saves
    /// reading the value file. [`Outline::decode`](starling_protocol::causality::Outline::decode) takes both.
    Outlines,
}

impl Space {
    /// The spaces that are stored.
    pub const ALL: [Self; 12] = [
        Self::Meta,
        Self::Records,
        Self::Vnodes,
        Self::Hints,
        Self::Trees,
        Self::Deletes,
        Self::Quarantine,
        Self::Changes,
        Self::Exact,
        Self::Log,
        Self::Index,
        Self::Values,
    ];

    /// The space that holds the entries of this one.
    pub const fn stored(self) -> Self {
        match self {
            Self::Outlines => Self::Records,
            stored => stored,
        }
    }

    /// The feature level that a store has to [require](Store::require) before this space takes writes. Until then the
    /// space reads as empty.
    pub const fn since(self) -> FeatureLevel {
        match self {
            Self::Changes | Self::Exact | Self::Log => FeatureLevel::new(2),
            Self::Index => FeatureLevel::new(3),
            Self::Values => FeatureLevel::new(4),
            _ => FeatureLevel::new(0),
        }
    }

    /// The name on disk, which never changes.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Meta => "meta",
            Self::Records | Self::Outlines => "records",
            Self::Vnodes => "vnodes",
            Self::Hints => "hints",
            Self::Trees => "trees",
            Self::Deletes => "deletes",
            Self::Quarantine => "quarantine",
            Self::Changes => "changes",
            Self::Exact => "exact",
            Self::Log => "log",
            Self::Index => "index",
            Self::Values => "values",
        }
    }
}

/// When a commit counts as done. The promises about acknowledged writes hold for `sync`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// After the fsync, which all waiting commits share. Survives power loss.
    #[default]
    Sync,
    /// After the write to the operating system; fsynced within 100 ms. Survives a crash of the process. A power loss
    /// can lose the last 100 ms.
    Interval,
    /// After the write to the operating system, which decides when to flush. Survives a crash of the process.
    Os,
}

/// Whether one commit follows the store's [`Durability`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syncing {
    /// The commit is as durable as the store's `Durability` setting requires.
    AsConfigured,
    /// Triggers no fsync, and becomes durable with the next fsynced commit. For writes that a power cut may lose.
    Later,
    /// Fsynced, whatever the setting says. Everything committed before is fsynced with it.
    Always,
}

/// The result of a memory-only lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cached {
    /// The key's value; `None` if it has none.
    Hit(Option<Bytes>),
    /// Only a read from disk can tell.
    Miss,
}

/// Figures for the metrics. Counters start at zero when the store is opened.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct StoreStatistics {
    /// Files of live data on disk, in bytes.
    pub disk_bytes: u64,
    /// The part of `disk_bytes` that is in value files.
    pub value_file_bytes: u64,
    /// The part of `value_file_bytes` that is known to be overwritten or deleted.
    pub dead_value_bytes: u64,
    /// Memtables, in bytes of memory.
    pub memtable_bytes: u64,
    /// Block cache in use, in bytes.
    pub block_cache_bytes: u64,
    /// Compaction that is due, in bytes to rewrite.
    pub pending_compaction_bytes: u64,
    /// The rate in bytes per second to which the engine throttles writes until compaction catches up; 0 if it does not.
    pub delayed_write_rate: u64,
    /// The engine has stopped all writes until compaction catches up.
    pub writes_stopped: bool,
    /// The engine's estimate of the number of keys.
    pub estimated_keys: u64,
    /// Batches committed.
    pub batches: u64,
    /// The total size of the committed batches.
    pub batch_bytes: u64,
    /// Group commits, including failed ones. `batches / groups` is about how many batches share one fsync.
    pub groups: u64,
    /// Group commits that failed.
    pub failed_groups: u64,
    /// Fsyncs, both of group commits and periodic ones.
    pub syncs: u64,
    /// Time spent in fsynced group commits and periodic fsyncs, in seconds.
    pub sync_seconds: f64,
    /// The median time of the last few syncs.
    pub usual_sync: std::time::Duration,
    /// Batches that wait for the writer now.
    pub queued_batches: u64,
    /// The total size of the queued batches.
    pub queued_bytes: u64,
    /// Batches refused because the queue was full.
    pub refused_batches: u64,
    /// Point reads served from memory.
    pub cache_hits: u64,
    /// Point reads that went to the disk.
    pub cache_misses: u64,
}

/// Keys and values, in key order.
pub type Entries = Vec<(Bytes, Bytes)>;

/// A point-in-time view of a store. While it exists, the store can't free the disk space of data that was replaced
/// after the snapshot was taken.
pub trait Snapshot: Send + Sync + 'static {
    /// Reads the value of a key. It waits for no disk if [`Store::warm`] has just read the key.
    ///
    /// # Errors
    /// [`ReadError`].
    fn get(&self, space: Space, key: Bytes) -> BoxFuture<'_, Result<Option<Bytes>, ReadError>> {
        let page = self.scan(space, KeyRange::only(key), ScanLimit::ONE);
        Box::pin(async move { Ok(page.await?.entries.pop().map(|(_, value)| value)) })
    }

    /// The first page of a range, in key order.
    ///
    /// # Errors
    /// [`ReadError`].
    fn scan(
        &self,
        space: Space,
        range: KeyRange,
        limit: ScanLimit,
    ) -> BoxFuture<'_, Result<Page, ReadError>>;

    /// The first page of a range in this order.
    ///
    /// # Errors
    /// [`ReadError`]. The default implementation fails for [`Order::Descending`].
    fn walk(
        &self,
        space: Space,
        range: KeyRange,
        order: Order,
        limit: ScanLimit,
    ) -> BoxFuture<'_, Result<Page, ReadError>> {
        match order {
            Order::Ascending => self.scan(space, range, limit),
            Order::Descending => {
                let cause = EngineError::new(&"this snapshot can't be read backwards");
                Box::pin(std::future::ready(Err(ReadError::Io { space, cause })))
            }
        }
    }
}

/// Durable, ordered storage of one node. Object-safe: the node holds an `Arc<dyn Store>`.
pub trait Store: Send + Sync + 'static {
    /// Looks a key up in memory alone, and never waits for the disk.
    ///
    /// # Errors
    /// [`ReadError`]; also if the value is only on disk and the index that leads to it is corrupt.
    fn get_cached(&self, space: Space, key: &[u8]) -> Result<Cached, ReadError>;

    /// Reads the value of a key from memory, or otherwise from the disk, without blocking the runtime.
    ///
    /// # Errors
    /// [`ReadError`].
    fn get(&self, space: Space, key: Bytes) -> BoxFuture<'_, Result<Option<Bytes>, ReadError>>;

    /// Like [`Store::get`], for a key that [`Store::get_cached`] has just missed.
    ///
    /// # Errors
    /// [`ReadError`].
    fn get_uncached(
        &self,
        space: Space,
        key: Bytes,
    ) -> BoxFuture<'_, Result<Option<Bytes>, ReadError>> {
        self.get(space, key)
    }

    /// The first page of a range, in key order. A [`StoreCursor`] reads all pages.
    ///
    /// # Errors
    /// [`ReadError`].
    fn scan(
        &self,
        space: Space,
        range: KeyRange,
        limit: ScanLimit,
    ) -> BoxFuture<'_, Result<Page, ReadError>> {
        self.walk(space, vec![range], Order::Ascending, limit)
    }

    /// The first page of several ranges, which are read in turn as if they were one. To read the next page, pass the
    /// range that contains the page's `next`, resumed at that key, and then all later ranges.
    ///
    /// # Errors
    /// [`ReadError`].
    fn walk(
        &self,
        space: Space,
        ranges: Vec<KeyRange>,
        order: Order,
        limit: ScanLimit,
    ) -> BoxFuture<'_, Result<Page, ReadError>>;

    /// Takes a snapshot, for reading several pages consistently. Never waits for the disk.
    ///
    /// # Errors
    /// [`ReadError::Closed`].
    fn snapshot(&self) -> Result<Arc<dyn Snapshot>, ReadError>;

    /// Like [`Store::snapshot`], for a caller that does not read `Space::Records`. It keeps no large record on the disk.
    ///
    /// # Errors
    /// [`ReadError::Closed`].
    fn snapshot_without_records(&self) -> Result<Arc<dyn Snapshot>, ReadError> {
        self.snapshot()
    }

    /// Resolves with keys of `Space::Records` once the store has found their records damaged by itself. It reports a key
    /// again and again until the record is replaced.
    fn damaged_records(&self) -> BoxFuture<'_, Vec<Bytes>> {
        Box::pin(std::future::pending())
    }

    /// Reads the ranges in turn until `enough` entries are found or no range is left. Returns the entries
    /// of each range that was read, in key order. A range is always read to its end.
    ///
    /// # Errors
    /// [`ReadError`].
    fn scan_each(
        &self,
        space: Space,
        ranges: Vec<KeyRange>,
        enough: usize,
    ) -> BoxFuture<'_, Result<Vec<Entries>, ReadError>> {
        const PAGE: ScanLimit = ScanLimit { entries: 4_096, bytes: 1 << 20 };
        Box::pin(async move {
            let mut read = Vec::new();
            let mut count = 0;
            for range in ranges {
                if count >= enough {
                    break;
                }
                let mut entries = Vec::new();
                let mut cursor = StoreCursor::new(self, space, range);
                while let Some(page) = cursor.next_page(PAGE).await? {
                    entries.extend(page);
                }
                count += entries.len();
                read.push(entries);
            }
            Ok(read)
        })
    }

    /// Reads keys that [`Store::get_cached`] has missed, and stops once their values total `enough` bytes. Always reads the
    /// first key. The keys may be read at the same time, so the result can be up to twice as large, or end at an error.
    fn get_first(
        &self,
        space: Space,
        keys: Vec<Bytes>,
        enough: usize,
    ) -> BoxFuture<'_, Vec<Result<Option<Bytes>, ReadError>>> {
        Box::pin(async move {
            self.warm(space, keys.clone()).await;
            let mut found = Vec::with_capacity(keys.len());
            let mut bytes = 0;
            for key in keys {
                let value = self.get(space, key).await;
                bytes += bytes_of(&value);
                found.push(value);
                if bytes >= enough {
                    break;
                }
            }
            found
        })
    }

    /// Prefetches these keys into memory, several at a time, if the store supports that. It returns nothing: later
    /// reads get the values and any errors.
    fn warm(&self, _space: Space, _keys: Vec<Bytes>) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Drops the cached value of a key, because its record on disk may be damaged.
    fn doubt(&self, _space: Space, _key: &[u8]) {}

    /// Applies a batch atomically. The call itself queues the batch, before the future is polled, so that
    /// related batches keep their order ([`SlowBatches`]); dropping the future does not cancel it. Resolves when
    /// the batch is visible, and as durable as asked for. An empty batch with [`Syncing::Always`] is a
    /// [`Store::sync`].
    ///
    /// # Errors
    /// [`CommitError::NotApplied`] if nothing was written, [`CommitError::Unknown`] if the batch may have
    /// been.
    fn commit(&self, batch: Batch, syncing: Syncing)
    -> BoxFuture<'static, Result<(), CommitError>>;

    /// Prepares entries for [`Store::add_prepared`], and changes nothing. Their keys must be distinct and ascending, and
    /// there must be at least one. No record among them may be large enough for a value file.
    ///
    /// # Errors
    /// [`CommitError`].
    fn prepare_sorted(
        &self,
        space: Space,
        entries: Entries,
    ) -> BoxFuture<'static, Result<Prepared, CommitError>> {
        let mut batch = Batch::with_capacity(entries.len());
        entries.into_iter().for_each(|(key, value)| batch.put(space, key, value));
        Box::pin(std::future::ready(Ok(Prepared::Batch(batch))))
    }

    /// Adds prepared entries atomically and durably. Other commits may have to wait for it. No commit of the same keys
    /// may be under way, and in `Space::Records` the keys must have no values.
    ///
    /// # Errors
    /// As for [`Store::commit`].
    fn add_prepared(&self, prepared: Prepared) -> BoxFuture<'static, Result<(), CommitError>> {
        match prepared {
            Prepared::Batch(batch) => self.commit(batch, Syncing::Always),
            Prepared::File(_) => unreachable!("a store that prepares files adds them too"),
        }
    }

    /// Fsyncs everything committed before this call, whatever `durability` says.
    ///
    /// # Errors
    /// [`CommitError`]. After `Unknown`, a crash may lose earlier unsynced commits.
    fn sync(&self) -> BoxFuture<'_, Result<(), CommitError>>;

    /// Permanently marks the data directory as needing this feature level, so that older releases refuse to open it.
    /// The mark is durable once the future resolves. The default does nothing, which suits a store that no other
    /// release can open.
    ///
    /// # Errors
    /// [`CommitError`].
    fn require(&self, _level: FeatureLevel) -> BoxFuture<'_, Result<(), CommitError>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// The highest feature level that [`Store::require`] has marked the directory with. An interrupted call counts if
    /// it has already locked out older releases.
    fn required(&self) -> FeatureLevel {
        FeatureLevel::default()
    }

    /// Writes a part of a file for the operator, beside the store's own files. The file appears once its last part is
    /// fsynced.
    ///
    /// # Errors
    /// An I/O error. The earlier parts are then removed, so that they take no space.
    fn write_file(&self, _name: &str, _part: FilePart) -> BoxFuture<'_, std::io::Result<()>> {
        Box::pin(std::future::ready(Err(std::io::ErrorKind::Unsupported.into())))
    }

    /// The names of the files beside the store. They include those of [`Store::write_file`], until an operator removes
    /// them.
    ///
    /// # Errors
    /// An I/O error.
    fn file_names(&self) -> BoxFuture<'_, std::io::Result<Vec<String>>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// The files that an operator should know about, the most urgent first. Never waits for the disk.
    fn file_notices(&self) -> Vec<FileNotice> {
        Vec::new()
    }

    /// Whether the store was opened without one of its logs.
    fn lacks_log(&self) -> bool {
        false
    }

    /// Closes a store that has no data, and makes room for the files of another one. The next opening finds this store
    /// again, unless such files have arrived. A store without files stays open, and returns false.
    fn park(&self) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(false))
    }

    /// Ends the commits that the store makes by itself. After the next [`Store::sync`], only the caller's commits change
    /// [`Store::last_sequence`].
    fn end_upkeep(&self) {}

    /// The total number of batch entries (puts and deletes) ever committed. The count survives a restart, so a lower
    /// count than before means that the store has lost writes. 0 for a closed store.
    fn last_sequence(&self) -> u64;

    /// The sequence number of a write that is known to be fsynced, so no crash can roll the store back past it. 0 until
    /// the first fsynced write since the store was opened.
    fn synced_sequence(&self) -> u64;

    /// Whether the store accepts writes now. Never waits for the disk.
    fn health(&self) -> Health {
        Health::Sound
    }

    /// How long the disk's operations take. `None` for a store without a disk.
    fn times(&self) -> Option<&DiskTimes> {
        None
    }

    /// The disk space available to this process, in bytes. Never waits for the disk.
    ///
    /// # Errors
    /// An I/O error.
    fn free_bytes(&self) -> std::io::Result<u64>;

    /// The free space needed to compact recent writes, in bytes. With less, the space of deleted data might never be
    /// freed.
    fn compaction_bytes(&self) -> u64 {
        0
    }

    /// Tells the store that a record's values now take fewer bytes. If that adds up to much, the store frees the space
    /// without waiting for further writes.
    fn note_shrunk(&self, _before_bytes: u64, _after_bytes: u64) {}

    /// The bytes from [`Self::note_shrunk`] that the store has yet to free. It keeps this count only in memory.
    fn garbage_bytes(&self) -> u64 {
        0
    }

    /// Adds the [`Self::garbage_bytes`] of an earlier start.
    fn note_garbage(&self, _bytes: u64) {}

    /// Tells the store that entries in these ranges were deleted for good. It frees their space within minutes.
    fn note_dropped(&self, _space: Space, _ranges: Vec<KeyRange>) {}

    /// Figures for the metrics. May take some 100 µs: for scrapes, not for requests.
    fn statistics(&self) -> StoreStatistics;

    /// Commits the queued batches, fsyncs, and closes the store. Later calls are refused. The directory can be opened
    /// again once this has returned.
    ///
    /// # Errors
    /// [`CommitError::Unknown`] if some data could not be made durable. The store is closed even then.
    fn close(&self) -> BoxFuture<'_, Result<(), CommitError>>;
}

/// A part of a file for [`Store::write_file`].
#[derive(Clone, Debug)]
pub struct FilePart {
    pub bytes: Bytes,
    /// Discards the parts of an interrupted attempt.
    pub is_first: bool,
    pub is_last: bool,
}

/// The form of a record in [`Space::Outlines`]; `None` for bytes that are no record.
pub fn outline_of(record: &Bytes) -> Option<Bytes> {
    starling_protocol::causality::Outline::encode(record).ok()
}

/// The length of a value that was read.
pub fn bytes_of(found: &Result<Option<Bytes>, ReadError>) -> usize {
    found.as_ref().map_or(0, |value| value.as_ref().map_or(0, Bytes::len))
}
