//! How RocksDB is set up.
//!
//! Sized so that a node with 10 million small keys stays below 600 MiB: 256 MiB of block cache,
//! which also holds all index and filter blocks, and 64 MiB of memtables (up to three times that
//! while flushes fall behind); the rest is left to the node.

use rand::TryRng as _;
use rand::rngs::SysRng;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, DBRecoveryMode, Env,
    LogLevel, MemtableFactory, Options, SliceTransform, WriteBufferManager,
};

use starling_storage::schema::VNODE_PREFIX_BYTES;
use starling_storage::{Durability, Space, priority};

/// By level: that of flushed files, the one they are compacted into, and the lower ones, which hold nearly
/// all of a store above 256 MiB and are seldom compacted. Zstandard makes JSON documents a third smaller
/// than LZ4 does, for five times the work: too much for data that is compacted again and again.
const COMPRESSION: [DBCompressionType; 3] =
    [DBCompressionType::Lz4, DBCompressionType::Lz4, DBCompressionType::Zstd];

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// The largest data file that a compaction writes, unless a single value is larger.
const LARGEST_FILE: usize = 64 * MIB;

/// The most that flushes and compactions write. RocksDB lowers the rate to a twentieth of this when there
/// is little to do, and raises it by 5 % a second, so the lowest rate has to keep up with a burst of writes
/// after a quiet time. With half of this value such writes wait for seconds; with twice, fsyncs wait for
/// the first flush after a quiet time.
const BACKGROUND_BYTES_PER_SECOND: i64 = 1 << 30;

/// Settings of a [`RocksStore`](super::RocksStore).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RocksOptions {
    /// When a commit counts as done.
    pub durability: Durability,
    /// Memory for blocks of data, indexes and filters, in bytes, shared by all spaces. An eighth of it
    /// caches the records that were read or written last.
    pub block_cache_bytes: usize,
    /// Memory for what is not yet in a data file, in bytes, shared by all spaces.
    pub memtable_bytes: usize,
    /// The most data files held open.
    pub max_open_files: i32,
    /// Threads for flushes and compactions.
    pub background_jobs: i32,
    /// With less free space, in bytes, the disk counts as full: the space of deleted data is freed before anything else
    /// is compacted.
    pub min_free_bytes: u64,
    /// Reads that may wait for the disk at once.
    pub concurrent_reads: u32,
}

impl Default for RocksOptions {
    fn default() -> Self {
        Self {
            durability: Durability::default(),
            block_cache_bytes: 256 * MIB,
            memtable_bytes: 64 * MIB,
            // Half of the 1,024 descriptors that most systems grant; sockets need the others.
            max_open_files: 512,
            background_jobs: 2,
            min_free_bytes: 0,
            concurrent_reads: 32,
        }
    }
}

impl RocksOptions {
    /// The part of `block_cache_bytes` that caches single records.
    pub(super) const fn record_cache_bytes(&self) -> usize {
        self.block_cache_bytes / 8
    }
}

/// What all column families share.
#[derive(Clone)]
pub(super) struct SharedOptions {
    pub(super) block_cache: Cache,
    memtables: WriteBufferManager,
    /// At which size a memtable becomes a file.
    memtable_bytes: usize,
    /// At which size a compaction begins another file.
    file_bytes: u64,
}

impl SharedOptions {
    pub(super) fn new(options: &RocksOptions) -> Self {
        // Stalling is left to the per-family limits: a stall by the budget would block the writer
        // even where only one cold family is due for a flush.
        let memtables = WriteBufferManager::new_write_buffer_manager(options.memtable_bytes, false);
        let blocks = options.block_cache_bytes - options.record_cache_bytes();
        Self {
            block_cache: Cache::new_hyper_clock_cache(blocks, 0),
            memtables,
            memtable_bytes: drawn_around(options.memtable_bytes / 2),
            file_bytes: options.memtable_bytes.min(LARGEST_FILE) as u64,
        }
    }
}

/// Up to a quarter less or more. Replicas take the same writes: with memtables of one size all of them
/// would write a file at the same moment, and a quorum would wait for their disks.
fn drawn_around(bytes: usize) -> usize {
    let drawn = SysRng.try_next_u32().map_or(bytes / 4, |drawn| drawn as usize % (bytes / 2 + 1));
    bytes - bytes / 4 + drawn
}

/// Options of the database as a whole.
pub(super) fn database(
    options: &RocksOptions,
    shared: &SharedOptions,
    recovery: DBRecoveryMode,
) -> Options {
    let mut db = Options::default();
    db.create_if_missing(true);
    db.create_missing_column_families(true);
    db.set_wal_recovery_mode(recovery);
    db.set_write_buffer_manager(&shared.memtables);
    db.set_max_open_files(options.max_open_files);
    db.set_max_background_jobs(options.background_jobs);
    // Bounds the log that a restart must replay, and with it the time to be ready after a crash.
    db.set_max_total_wal_size(128 * MIB as u64);
    db.set_bytes_per_sync(MIB as u64);
    start_background_threads(options.background_jobs);
    // The limit spreads their writes over time, so that fsyncs of commits do not wait for them. It tunes
    // itself between a twentieth of this and all of it, by how much there is to do.
    db.set_auto_tuned_ratelimiter(BACKGROUND_BYTES_PER_SECOND, 10_000, 10);
    // Iterators are dropped on runtime threads, which must not delete files.
    db.set_avoid_unnecessary_blocking_io(true);
    // Only one thread writes, and vector memtables allow no more.
    db.set_allow_concurrent_memtable_write(false);
    // Visibility after the fsync rests on these two staying off.
    db.set_enable_pipelined_write(false);
    db.set_unordered_write(false);
    db.set_log_level(LogLevel::Warn);
    db.set_keep_log_file_num(4);
    db.set_max_log_file_size(4 * MIB);
    db.set_stats_dump_period_sec(0);
    db.set_stats_persist_period_sec(0);
    db
}

/// Starts the threads for flushes and compactions, which RocksDB would start itself, at the priority of
/// repair and streams: at full priority a compaction holds requests up for tens of milliseconds where there
/// are few cores. At the least priority, the only lower one that RocksDB offers, a flush takes many seconds
/// while requests leave no processor free, and writes stand still once three memtables are full.
fn start_background_threads(jobs: i32) {
    let priority = priority::below_this_thread();
    let start = move || {
        // Threads inherit it.
        priority::take(priority, "flushes and compactions");
        let Ok(mut env) = Env::new() else { return };
        // As many as it would start (`DBImpl::GetBGJobLimits`).
        let flushes = (jobs / 4).max(1);
        env.set_high_priority_background_threads(flushes);
        env.set_low_priority_background_threads((jobs - flushes).max(1));
    };
    // If this fails, RocksDB starts the threads itself, at the priority of requests.
    if let Ok(starting) = std::thread::Builder::new().name("store-start".into()).spawn(start) {
        let _ = starting.join();
    }
}

/// Whether a space is written often and read seldom. That holds for digests: they are written with each
/// record, and read only to compare replicas. Its memtable is unsorted, so each read sorts a copy; the
/// memtable is flushed before that has cost too much: see [`MOST_SORTED`].
pub(super) const fn is_seldom_read(space: Space) -> bool {
    matches!(space, Space::Trees)
}

/// How many memtable entries reads may sort in all, at about 0.2 microseconds each, before the memtable is
/// flushed. A flush costs some fsyncs, which clients' writes wait for: too much for the few reads of a ring
/// that changes, and little for a repair.
pub(super) const MOST_SORTED: u64 = 1 << 17;

/// Options of one space's column family.
pub(super) fn family(space: Space, shared: &SharedOptions) -> Options {
    let mut family = Options::default();
    family.set_block_based_table_factory(&table(shared));
    family.set_write_buffer_size(shared.memtable_bytes);
    family.set_max_write_buffer_number(3);
    if is_seldom_read(space) {
        // Entries are sorted only for a read or a flush. That is cheaper than inserting each into a skip
        // list.
        family.set_memtable_factory(MemtableFactory::Vector);
    } else {
        // A key that is absent from the memtable, the common case, costs no walk of its skip list.
        family.set_memtable_whole_key_filtering(true);
        family.set_memtable_prefix_bloom_ratio(0.02);
    }
    if space == Space::Records {
        let has_bucket = |key: &[u8]| begin_with_bucket(key).is_some();
        let transform = |key| begin_with_bucket(key).unwrap_or(key);
        // The name is stored in each data file: one with another name is read as if its filter knew no buckets.
        let buckets = SliceTransform::create("starling.bucket", transform, Some(has_bucket));
        family.set_prefix_extractor(buckets);
    }
    family.set_level_compaction_dynamic_level_bytes(true);
    family.set_compression_per_level(&COMPRESSION);
    // A compaction needs free space for its result before it frees any. Small ones still fit into what is free when a
    // node refuses writes (`storage.min_free_bytes`).
    family.set_target_file_size_base(shared.file_bytes);
    family.set_max_bytes_for_level_base(2 * shared.file_bytes);
    family.set_max_compaction_bytes(2 * shared.file_bytes);
    // A data file in which at least half of the entries are deletions is compacted by itself: see `tidy`.
    family.add_compact_on_deletion_collector_factory(0, 0, 0.5);
    family
}

/// Options of a column family that holds nothing. RocksDB recovers from a full disk only with free space for the largest
/// memtable of any family, and by default that would be 64 MiB.
pub(super) fn unused() -> Options {
    let mut family = Options::default();
    family.set_write_buffer_size(MIB);
    family
}

/// What the key of a record begins with, up to the end of its bucket.
pub(super) fn begin_with_bucket(key: &[u8]) -> Option<&[u8]> {
    let bucket = key.get(VNODE_PREFIX_BYTES..)?.iter().position(|byte| *byte == 0)?;
    Some(&key[..=VNODE_PREFIX_BYTES + bucket])
}

fn table(shared: &SharedOptions) -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(&shared.block_cache);
    // That of release 0.1.0, which takes a newer one for damage.
    table.set_format_version(7);
    table.set_block_size(4 * KIB);
    table.set_bloom_filter(10.0, false);
    table.set_whole_key_filtering(true);
    table.set_optimize_filters_for_memory(true);
    // Indexes and filters in partitions, in the cache: memory stays bounded however many keys
    // there are. Only their small top levels, and those of fresh files, are pinned.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_metadata_block_size(4 * KIB);
    table.set_cache_index_and_filter_blocks(true);
    table.set_cache_index_and_filter_blocks_with_high_priority(true);
    table.set_pin_top_level_index_and_filter(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    table
}
