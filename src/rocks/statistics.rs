//! Collects the figures of [`StoreStatistics`].

use std::sync::atomic::{AtomicU64, Ordering};

use rocksdb::Cache;
use rocksdb::properties::{
    ACTUAL_DELAYED_WRITE_RATE, BASE_LEVEL, CUR_SIZE_ALL_MEM_TABLES, ESTIMATE_NUM_KEYS,
    ESTIMATE_PENDING_COMPACTION_BYTES, IS_WRITE_STOPPED, LEVELSTATS, LIVE_SST_FILES_SIZE, PropName,
};

use starling_storage::{Cached, Space, StoreStatistics};

use super::database::Database;
use super::queue::Fill;
use super::writer::WriteCounters;

/// Counters of point reads since the start.
#[derive(Debug, Default)]
pub(super) struct ReadCounters {
    hits: AtomicU64,
    misses: AtomicU64,
}

impl ReadCounters {
    pub(super) fn count(&self, cached: &Cached) {
        let counter = match cached {
            Cached::Hit(_) => &self.hits,
            Cached::Miss => &self.misses,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn report(&self, statistics: &mut StoreStatistics) {
        statistics.cache_hits = self.hits.load(Ordering::Relaxed);
        statistics.cache_misses = self.misses.load(Ordering::Relaxed);
    }
}

pub(super) fn of_writes(
    counters: &WriteCounters,
    fills: [Fill; 2],
    statistics: &mut StoreStatistics,
) {
    let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    statistics.batches = load(&counters.batches);
    statistics.batch_bytes = load(&counters.bytes);
    statistics.groups = load(&counters.commits);
    statistics.failed_groups = load(&counters.failed_commits);
    statistics.syncs = load(&counters.syncs);
    statistics.sync_seconds = load(&counters.sync_nanos) as f64 / 1e9;
    for fill in fills {
        statistics.queued_batches += fill.batches;
        statistics.queued_bytes += fill.bytes;
        statistics.refused_batches += fill.refused;
    }
}

pub(super) fn of_engine(database: &Database, cache: &Cache, statistics: &mut StoreStatistics) {
    let sum = |name| sum(database, name);
    statistics.disk_bytes = sum(LIVE_SST_FILES_SIZE);
    statistics.memtable_bytes = memtable_bytes(database);
    statistics.pending_compaction_bytes = sum(ESTIMATE_PENDING_COMPACTION_BYTES);
    statistics.estimated_keys = sum(ESTIMATE_NUM_KEYS);
    statistics.block_cache_bytes = cache.get_usage() as u64;
    database.values().report(statistics);
    // These two properties apply to the whole database, so any family will do.
    statistics.delayed_write_rate = property(database, Space::Records, ACTUAL_DELAYED_WRITE_RATE);
    statistics.writes_stopped = property(database, Space::Records, IS_WRITE_STOPPED) != 0;
}

/// The size of the unflushed data.
pub(super) fn memtable_bytes(database: &Database) -> u64 {
    sum(database, CUR_SIZE_ALL_MEM_TABLES)
}

/// How much free space the next compaction of level 0 needs, in bytes. RocksDB compacts all files of that level at once,
/// with all of the base level. The other levels are compacted by small steps.
pub(super) fn compaction_bytes(database: &Database) -> u64 {
    let records = database.family(Space::Records);
    let levels = database.db().property_value_cf(records, LEVELSTATS).ok().flatten();
    let base = property(database, Space::Records, BASE_LEVEL);
    match bytes_of_levels(&levels.unwrap_or_default(), base) {
        (0, _) => 0,
        (fresh, base) => fresh + base,
    }
}

/// The sizes of level 0 and of level `other`, in bytes. `levels` is RocksDB's report, with one line per level: the
/// level, its file count, and its size in MiB.
fn bytes_of_levels(levels: &str, other: u64) -> (u64, u64) {
    let mib_of = |level: u64| {
        levels.lines().find_map(|line| {
            let numbers: Vec<u64> = line.split_whitespace().flat_map(str::parse).collect();
            (numbers.len() == 3 && numbers[0] == level).then(|| numbers[2])
        })
    };
    let bytes_of = |level| mib_of(level).unwrap_or_default() << 20;
    (bytes_of(0), bytes_of(other))
}

fn sum(database: &Database, name: &PropName) -> u64 {
    database.spaces().map(|space| property(database, space, name)).sum()
}

/// A figure that the engine lacks is shown as 0: metrics must not fail.
fn property(database: &Database, space: Space, name: &PropName) -> u64 {
    let found = database.db().property_int_value_cf(database.family(space), name);
    found.ok().flatten().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_of_levels_are_read_from_the_table_that_rocksdb_makes() {
        let levels = "Level Files Size(MB)\n--------------------\n  0        3       96\n  5        2      128\n";
        assert_eq!(bytes_of_levels(levels, 5), (96 << 20, 128 << 20));
        assert_eq!(bytes_of_levels(levels, 4), (96 << 20, 0));
        assert_eq!(bytes_of_levels("", 5), (0, 0));
    }
}
