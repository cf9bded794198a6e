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

/// The compression by LSM level: LZ4 for the two top levels, and Zstandard for all lower ones. Zstandard makes JSON
/// documents a third smaller than LZ4 does, for five times the work. That pays off only in the lower levels, which are
/// seldom compacted and hold nearly all data once a store exceeds 256 MiB.
const COMPRESSION: [DBCompressionType; 3] =
    [DBCompressionType::Lz4, DBCompressionType::Lz4, DBCompressionType::Zstd];

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// The largest data file that a compaction writes, unless a single value is larger.
const LARGEST_FILE: usize = 64 * MIB;

/// The maximum write rate of flushes and compactions. When idle, RocksDB lowers the rate to a twentieth of this, and
/// then raises it by only 5 % a second. So even the lowest rate has to keep up with a sudden burst of writes.
///
/// If this constant is halved, such a burst stalls for seconds. If it is doubled, the burst's first flush delays the
/// fsyncs of commits.
const BACKGROUND_BYTES_PER_SECOND: i64 = 1 << 30;

/// Settings of a [`RocksStore`](super::RocksStore).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RocksOptions {
    /// When a commit counts as done.
    pub durability: Durability,
    /// Memory for blocks of data, indexes and filters, in bytes, shared by all spaces. An eighth of it
    /// caches the records that were read or written last.
    pub block_cache_bytes: usize,
    /// Memory for memtables, in bytes, shared by all spaces.
    pub memtable_bytes: usize,
    /// The maximum number of open data files.
    pub max_open_files: i32,
    /// Threads for flushes and compactions.
    pub background_jobs: i32,
    /// Below this free space, the disk counts as full. Reclaiming deleted data then takes priority over other
    /// compactions.
    pub min_free_bytes: u64,
    /// The maximum number of concurrent disk reads.
    pub concurrent_reads: u32,
    /// Memory for the reads of records that are under way, in bytes. Reads of exact buckets have as much again.
    pub read_bytes: usize,
    /// The size that a value is assumed to have, until reads have shown that values are smaller.
    pub largest_value_bytes: usize,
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
            read_bytes: 512 * MIB,
            largest_value_bytes: 0,
        }
    }
}

impl RocksOptions {
    /// The part of `block_cache_bytes` that caches single records. The deletion of a range empties that cache, and commits
    /// wait meanwhile, so it has a limit.
    pub(super) const fn record_cache_bytes(&self) -> usize {
        const MAX_BYTES: usize = 256 * MIB;
        let eighth = self.block_cache_bytes / 8;
        if eighth < MAX_BYTES { eighth } else { MAX_BYTES }
    }
}

/// The caches and limits that all column families share.
#[derive(Clone)]
pub(super) struct SharedOptions {
    pub(super) block_cache: Cache,
    /// The capacity of `block_cache` while no large record is cached.
    pub(super) block_cache_bytes: usize,
    memtables: WriteBufferManager,
    /// The size at which a memtable is flushed.
    memtable_bytes: usize,
    /// The target size of the files that a compaction writes.
    file_bytes: u64,
    /// The size at which a value file is sealed.
    pub(super) value_file_bytes: u64,
}

impl SharedOptions {
    pub(super) fn new(options: &RocksOptions) -> Self {
        // Don't stall on the shared budget: that would block the writer even if only one cold family needs a flush. The
        // per-family limits still stall writes.
        let memtables = WriteBufferManager::new_write_buffer_manager(options.memtable_bytes, false);
        let blocks = options.block_cache_bytes - options.record_cache_bytes();
        let file_bytes = options.memtable_bytes.min(LARGEST_FILE) as u64;
        // A sweep needs room for most of a file, also when deletions have used up half of the reserve.
        let value_file_bytes = match options.min_free_bytes {
            0 => file_bytes,
            reserve => file_bytes.min((reserve / 4).max(4 * MIB as u64)),
        };
        Self {
            block_cache: Cache::new_hyper_clock_cache(blocks, 0),
            block_cache_bytes: blocks,
            memtables,
            memtable_bytes: drawn_around(options.memtable_bytes / 2),
            file_bytes,
            value_file_bytes,
        }
    }
}

/// Varies `bytes` randomly by up to 25 %. Replicas get the same writes, so with equal memtable sizes they would all
/// flush at the same moment, and a quorum would wait for their disks.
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
    // The limit spreads background writes over time, so that the fsyncs of commits do not wait for them. RocksDB tunes
    // it between 5 % and 100 % of this value, depending on the load.
    db.set_auto_tuned_ratelimiter(BACKGROUND_BYTES_PER_SECOND, 10_000, 10);
    // Iterators are dropped on runtime threads, which must not delete files.
    db.set_avoid_unnecessary_blocking_io(true);
    // A search for unknown files could delete one that has just returned. Replaced files are deleted without a search.
    db.set_delete_obsolete_files_period_micros(u64::MAX / 2);
    // Only one thread writes, and vector memtables don't support concurrent writes.
    db.set_allow_concurrent_memtable_write(false);
    // Pipelined and unordered writes must stay off, so that a commit becomes visible only after its fsync.
    db.set_enable_pipelined_write(false);
    db.set_unordered_write(false);
    db.set_log_level(LogLevel::Warn);
    db.set_keep_log_file_num(4);
    db.set_max_log_file_size(4 * MIB);
    db.set_stats_dump_period_sec(0);
    db.set_stats_persist_period_sec(0);
    db
}

/// Starts RocksDB's flush and compaction threads at the priority of repair and streams.
///
/// RocksDB itself offers only full and lowest priority. At full priority, a compaction delays requests by tens of
/// milliseconds on machines with few cores. At the lowest, a flush takes many seconds while requests use all
/// processors, and writes stall once three memtables are full.
fn start_background_threads(jobs: i32) {
    let priority = priority::below_this_thread();
    let start = move || {
        // New threads inherit this thread's priority.
        priority::take(priority, "flushes and compactions");
        let Ok(mut env) = Env::new() else { return };
        // The same numbers of threads that RocksDB would start (`DBImpl::GetBGJobLimits`).
        let flushes = (jobs / 4).max(1);
        env.set_high_priority_background_threads(flushes);
        env.set_low_priority_background_threads((jobs - flushes).max(1));
    };
    // If this fails, RocksDB starts the threads itself, at the priority of requests.
    if let Ok(starting) = std::thread::Builder::new().name("store-start".into()).spawn(start) {
        let _ = starting.join();
    }
}

/// Whether a space is written often and read seldom, like digests, which are read only to compare replicas. Such a
/// space has an unsorted memtable, so each read sorts a copy. [`MAX_SORTED`] bounds that cost.
pub(super) const fn is_seldom_read(space: Space) -> bool {
    matches!(space, Space::Trees)
}

/// Once reads have sorted this many memtable entries in total, at about 0.2 microseconds each, the memtable is flushed.
/// A flush costs some fsyncs, which delay clients' writes. So the threshold is high: the many reads of a repair should
/// reach it, but the few reads of a transition should not.
pub(super) const MAX_SORTED: u64 = 1 << 17;

/// Options of one space's column family.
pub(super) fn family(space: Space, shared: &SharedOptions) -> Options {
    // A compaction holds the index of its new file in memory. With long keys that compress well, that index is a hundred
    // times as large as the file, unless it counts towards the file's size. The Rust crate has no method for this option.
    let mut family = Options::default()
        .get_options_from_string("target_file_size_is_upper_bound=true")
        .expect("RocksDB has this option");
    family.set_block_based_table_factory(&table(space, shared));
    family.set_write_buffer_size(shared.memtable_bytes);
    family.set_max_write_buffer_number(3);
    if is_seldom_read(space) {
        // Entries are sorted only for a read or a flush. That is cheaper than inserting each into a skip
        // list.
        family.set_memtable_factory(MemtableFactory::Vector);
    } else {
        // Most lookups are for keys that are not in the memtable. A Bloom filter saves them a walk through its skip
        // list.
        family.set_memtable_whole_key_filtering(true);
        family.set_memtable_prefix_bloom_ratio(0.02);
    }
    if space == Space::Records {
        let has_bucket = |key: &[u8]| begin_with_bucket(key).is_some();
        let transform = |key| begin_with_bucket(key).unwrap_or(key);
        // Each data file stores this name. The prefix filter of a file with a different name is ignored.
        let buckets = SliceTransform::create("starling.bucket", transform, Some(has_bucket));
        family.set_prefix_extractor(buckets);
    }
    family.set_level_compaction_dynamic_level_bytes(true);
    family.set_compression_per_level(&COMPRESSION);
    // A compaction needs space for its output before it frees any. Small compactions still fit into the space that is
    // left when a node refuses writes (`storage.min_free_bytes`).
    family.set_target_file_size_base(shared.file_bytes);
    family.set_max_bytes_for_level_base(2 * shared.file_bytes);
    family.set_max_compaction_bytes(2 * shared.file_bytes);
    // A data file in which at least half of the entries are deletions is compacted automatically: see `tidy`.
    family.add_compact_on_deletion_collector_factory(0, 0, 0.5);
    family
}

/// Options of a data file that is written outside the database. Compression takes the largest share of that work.
pub(super) fn prepared_file(space: Space, shared: &SharedOptions) -> Options {
    const WINDOW_BITS: i32 = -14;
    let mut file = family(space, shared);
    match space {
        // No compaction may ever rewrite these, so they get Zstandard, at its fastest level.
        Space::Records => file.set_compression_options(WINDOW_BITS, 1, 0, 0),
        _ => file.set_compression_per_level(&[DBCompressionType::Lz4]),
    }
    file
}

/// Options of a column family that stays empty. Its memtable is small instead of the default 64 MiB, because RocksDB
/// recovers from a full disk only once the largest memtable of any family fits in the free space.
pub(super) fn unused() -> Options {
    let mut family = Options::default();
    family.set_write_buffer_size(MIB);
    family
}

/// The prefix of a record key, up to and including the bucket.
pub(super) fn begin_with_bucket(key: &[u8]) -> Option<&[u8]> {
    let bucket = key.get(VNODE_PREFIX_BYTES..)?.iter().position(|byte| *byte == 0)?;
    Some(&key[..=VNODE_PREFIX_BYTES + bucket])
}

fn table(space: Space, shared: &SharedOptions) -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(&shared.block_cache);
    // The format of release 0.1.0, which treats newer formats as corruption.
    table.set_format_version(7);
    // The row of an index can have a key of 5 KiB. If a block holds only one key, a file's index repeats all its keys.
    let has_index_rows = matches!(space, Space::Index | Space::Exact);
    table.set_block_size(if space == Space::Index { 16 * KIB } else { 4 * KIB });
    // Store the prefix that neighbouring keys share only once in a file's index, as in its data.
    table.set_index_block_restart_interval(16);
    table.set_bloom_filter(10.0, false);
    table.set_whole_key_filtering(true);
    table.set_optimize_filters_for_memory(true);
    // Partition indexes and filters, and keep them in the block cache, so that memory stays bounded for any number of
    // keys. Only their small top levels, and the indexes and filters of fresh files, are pinned. With index rows,
    // those may not be small.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_metadata_block_size(if has_index_rows { 16 * KIB } else { 4 * KIB });
    table.set_cache_index_and_filter_blocks(true);
    table.set_cache_index_and_filter_blocks_with_high_priority(true);
    table.set_pin_top_level_index_and_filter(!has_index_rows);
    table.set_pin_l0_filter_and_index_blocks_in_cache(!has_index_rows);
    table
}
