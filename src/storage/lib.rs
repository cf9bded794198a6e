//! Durable storage of a node: the trait [`Store`], and its implementation in memory. The crate `rocks` has the
//! implementation on disk.
//!
//! Every store guarantees: a batch is applied whole or not at all; batches are applied in the order in
//! which [`Store::commit`] was called; with [`Durability::Sync`] no reader sees a batch before it is
//! durable, so that reads report only durable state. Batches committed with [`Syncing::Later`] are the
//! exception.
//!
//! [`schema`] is the only place that knows how a key or a metadata value is laid out.
//!
//! This crate must never contain RocksDB: the node and the simulator depend on it, and build without RocksDB.

mod batch;
mod error;
pub mod frame;
mod health;
mod memory;
#[doc(hidden)]
pub mod priority;
mod range;
pub mod schema;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use starling_types::{FeatureLevel, INDEXES_SINCE, Order};

pub use batch::{Batch, BatchEntry};
pub use error::{CommitError, EngineError, NotAppliedCause, OpenError, ReadError};
pub use health::{Broken, Doubtful, Health, least_free_bytes};
pub use memory::{CommitFault, MemoryStore};
#[doc(hidden)]
pub use range::PageBuilder;
pub use range::{Page, ScanLimit};

pub use starling_types::KeyRange;

/// The name of [`BatchEntry`] in release 0.1.0.
#[doc(hidden)]
pub use self::BatchEntry as Change;

/// The name of [`NotAppliedCause`] in release 0.1.0.
#[doc(hidden)]
pub use self::NotAppliedCause as Refusal;

/// A future that can be handed to any task.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A separate range of keys. Batches change several of them at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Space {
    /// What concerns the node as a whole: see [`schema::MetaKey`].
    Meta,
    /// The records of all vnodes.
    Records,
    /// One small value a vnode: actor, floor, purge number.
    Vnodes,
    /// Writes kept for other nodes.
    Hints,
    /// The digest of each record: the vnodes' hash trees are built from them.
    Trees,
    /// Which records are tombstones or husks, or expire, and since when.
    Deletes,
    /// Keys whose record was damaged and has not been replaced yet.
    Quarantine,
    /// The latest change of each key, in buckets that list their changes.
    Changes,
    /// The state of exact buckets: values, receipts and indexes.
    Exact,
    /// The logs of exact buckets, and the votes of their members.
    Log,
    /// The rows of the indexes that ordinary buckets declare.
    Index,
}

impl Space {
    /// All of them.
    pub const ALL: [Self; 11] = [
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
    ];

    /// The feature level that a store has to [require](Store::require) before this space takes writes. Until then the
    /// space reads as empty.
    pub const fn since(self) -> FeatureLevel {
        match self {
            Self::Changes | Self::Exact | Self::Log => FeatureLevel::new(2),
            Self::Index => INDEXES_SINCE,
            _ => FeatureLevel::new(0),
        }
    }

    /// The name on disk, which never changes.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Meta => "meta",
            Self::Records => "records",
            Self::Vnodes => "vnodes",
            Self::Hints => "hints",
            Self::Trees => "trees",
            Self::Deletes => "deletes",
            Self::Quarantine => "quarantine",
            Self::Changes => "changes",
            Self::Exact => "exact",
            Self::Log => "log",
            Self::Index => "index",
        }
    }
}

/// When a commit counts as done. The promises about acknowledged writes hold for `sync`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// Once it is fsynced, together with all that waits at that moment. Survives power loss.
    #[default]
    Sync,
    /// Once the system has it; fsynced within 100 ms. Survives a crash of the process; power loss
    /// takes up to the last 100 ms.
    Interval,
    /// Once the system has it; fsynced when the system likes. Survives a crash of the process.
    Os,
}

/// Whether one commit follows the store's [`Durability`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syncing {
    /// As the setting says.
    AsConfigured,
    /// Not fsynced for its own sake: durable with the next commit that is. For writes that a power cut may
    /// lose.
    Later,
    /// Fsynced, whatever the setting says. Everything committed before is fsynced with it.
    Always,
}

/// What a lookup in memory alone returns.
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
    /// Memtables, in bytes of memory.
    pub memtable_bytes: u64,
    /// Block cache in use, in bytes.
    pub block_cache_bytes: u64,
    /// Compaction that is due, in bytes to rewrite.
    pub pending_compaction_bytes: u64,
    /// The engine holds writes back until compaction catches up: 0 no, else bytes per second.
    pub delayed_write_rate: u64,
    /// The engine has stopped all writes until compaction catches up.
    pub writes_stopped: bool,
    /// Keys, as far as the engine can tell without counting.
    pub estimated_keys: u64,
    /// Batches committed.
    pub batches: u64,
    /// Bytes in them.
    pub batch_bytes: u64,
    /// Groups written; `batches / groups` is how many share one fsync.
    pub groups: u64,
    /// Groups that failed.
    pub failed_groups: u64,
    /// Groups and intervals that were fsynced.
    pub syncs: u64,
    /// Time spent in writing groups that were fsynced, in seconds.
    pub sync_seconds: f64,
    /// The median time of the last few syncs.
    pub usual_sync: std::time::Duration,
    /// Batches that wait for the writer now.
    pub queued_batches: u64,
    /// Bytes in them.
    pub queued_bytes: u64,
    /// Batches refused because the queue was full.
    pub refused_batches: u64,
    /// Point reads that memory answered.
    pub cache_hits: u64,
    /// Point reads that went to the disk.
    pub cache_misses: u64,
}

/// Keys and values, in key order.
pub type Entries = Vec<(Bytes, Bytes)>;

/// A store as it was at one moment. It keeps the space of all that was replaced since, until it is dropped.
pub trait Snapshot: Send + Sync + 'static {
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
    /// [`ReadError`]. A snapshot that does not implement this reads only in key order.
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

    /// The value of a key: from memory, else from the disk without blocking the runtime.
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

    /// The first page of a range, in key order. Read the next one from `range.resume_at(next)`: it shows a
    /// later state.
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

    /// The first page of several ranges, which are read one after the other as if they were one. The page goes
    /// on with the range that holds its `next`, and with those behind it.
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

    /// What readers see now, to be read in several pages. Never waits for the disk.
    ///
    /// # Errors
    /// [`ReadError::Closed`].
    fn snapshot(&self) -> Result<Arc<dyn Snapshot>, ReadError>;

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
            let (mut read, mut count) = (Vec::new(), 0);
            for mut range in ranges {
                if count >= enough {
                    break;
                }
                let mut entries = Vec::new();
                loop {
                    let page = self.scan(space, range.clone(), PAGE).await?;
                    entries.extend(page.entries);
                    let Some(next) = page.next else { break };
                    range = range.resume_at(next);
                }
                count += entries.len();
                read.push(entries);
            }
            Ok(read)
        })
    }

    /// The values of the first of these keys, in their order: as many as hold `enough` bytes, one at least.
    /// Keys that are not in memory wait for the disk together.
    fn get_first(
        &self,
        space: Space,
        keys: Vec<Bytes>,
        enough: usize,
    ) -> BoxFuture<'_, Vec<Result<Option<Bytes>, ReadError>>> {
        Box::pin(async move {
            let (mut found, mut bytes) = (Vec::with_capacity(keys.len()), 0);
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

    /// Reads these keys from disk into memory, where the store can, so that many keys wait for the disk
    /// once, not one by one. Reports neither values nor errors: later reads do.
    fn warm(&self, _space: Space, _keys: Vec<Bytes>) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Drops the cached value of a key, because its record on disk may be damaged.
    fn doubt(&self, _space: Space, _key: &[u8]) {}

    /// Applies a batch atomically. The call itself queues the batch, before the future is polled, so that
    /// the order of calls is the order of commits; dropping the future does not cancel it. Resolves when
    /// the batch is visible, and as durable as asked for. An empty batch with [`Syncing::Always`] is a
    /// [`Store::sync`].
    ///
    /// # Errors
    /// [`CommitError::NotApplied`] if nothing was written, [`CommitError::Unknown`] if the batch may have
    /// been.
    fn commit(&self, batch: Batch, syncing: Syncing)
    -> BoxFuture<'static, Result<(), CommitError>>;

    /// Fsyncs everything committed before this call, whatever `durability` says.
    ///
    /// # Errors
    /// [`CommitError`]; where it is `Unknown`, earlier unsynced commits may be lost by a crash.
    fn sync(&self) -> BoxFuture<'_, Result<(), CommitError>>;

    /// Makes releases that do not support this feature level refuse the directory, for good. Durable once
    /// this resolves. Nothing to do for a store that no other release can open.
    ///
    /// # Errors
    /// [`CommitError`].
    fn require(&self, _level: FeatureLevel) -> BoxFuture<'_, Result<(), CommitError>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// The highest level of a [`Store::require`] that has begun to keep older releases out, even if it was interrupted.
    fn required(&self) -> FeatureLevel {
        FeatureLevel::default()
    }

    /// How many changes were ever committed: each change of a batch counts 1. Survives close and open; a
    /// store that lost writes reports less than before. 0 for a closed store.
    fn last_sequence(&self) -> u64;

    /// The sequence number of a write that is known to be fsynced: no crash takes the store back before it. 0 until
    /// the first fsynced write since the store was opened.
    fn synced_sequence(&self) -> u64;

    /// Whether it takes writes now. Never waits for the disk.
    fn health(&self) -> Health {
        Health::Sound
    }

    /// Free room on the disk, in bytes, for this process. Never waits for the disk.
    ///
    /// # Errors
    /// Whatever the system answers.
    fn free_bytes(&self) -> std::io::Result<u64>;

    /// How much free space it takes to compact what was written lately, in bytes. Without it, the space of deleted data
    /// might stay in use for good.
    fn compaction_bytes(&self) -> u64 {
        0
    }

    /// Figures for the metrics. May take some 100 µs: for scrapes, not for requests.
    fn statistics(&self) -> StoreStatistics;

    /// Commits what is queued, fsyncs, and closes; everything later is refused. The directory can
    /// be opened again once this has returned.
    ///
    /// # Errors
    /// [`CommitError::Unknown`] if not all could be made durable. The store is closed even then.
    fn close(&self) -> BoxFuture<'_, Result<(), CommitError>>;
}

/// The length of a value that was read.
#[doc(hidden)]
pub fn bytes_of(found: &Result<Option<Bytes>, ReadError>) -> usize {
    found.as_ref().map_or(0, |value| value.as_ref().map_or(0, Bytes::len))
}
