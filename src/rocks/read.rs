//! Reading: point reads and pages.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use rocksdb::properties::{
    NUM_ENTRIES_ACTIVE_MEM_TABLE, NUM_IMMUTABLE_MEM_TABLE, num_files_at_level,
};
use rocksdb::{AsColumnFamilyRef, DBRawIterator, ErrorKind, FlushOptions, ReadOptions, ReadTier};
use tokio::sync::Semaphore;

use starling_storage::PageBuilder;
use starling_storage::{
    Broken, Cached, EngineError, Entries, KeyRange, Page, ReadError, ScanLimit, Space,
};
use starling_types::Order;

use super::database::Database;
use super::monitor::{damaged_file, is_inaccessible};
use super::options::{self, begin_with_bucket};
use super::values::Pointer;

/// Options that verify the checksum of every block read from disk, and disable prefix filters (see [`walk`]).
pub(super) fn checked() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_verify_checksums(true);
    options.set_total_order_seek(true);
    options
}

/// Options for reads that never touch the disk.
pub(super) fn memory_only() -> ReadOptions {
    let mut options = checked();
    options.set_read_tier(ReadTier::BlockCache);
    options
}

/// Flushes the memtable of a seldom-read space once reads have sorted too many of its entries. Each read sorts the
/// active memtable again, while a memtable that is being flushed is sorted only once. If the flush can't be started,
/// reads are merely slower.
fn prepare(database: &Database, space: Space) {
    if !options::is_seldom_read(space) {
        return;
    }
    let family = database.family(space);
    let unsorted = database.db().property_int_value_cf(family, NUM_ENTRIES_ACTIVE_MEM_TABLE);
    let Ok(Some(unsorted)) = unsorted else { return };
    let sorted = database.sorted().fetch_add(unsorted, Ordering::Relaxed) + unsorted;
    if sorted <= options::MAX_SORTED || !has_caught_up(database, family) || !has_room(database) {
        return;
    }
    database.sorted().store(0, Ordering::Relaxed);
    let mut options = FlushOptions::default();
    options.set_wait(false);
    if let Err(error) = database.db().flush_cf_opt(family, &options) {
        tracing::warn!(%error, space = space.name(), "could not start the flush of a memtable");
    }
}

/// Whether earlier memtables are flushed and few files wait for compaction. If not, an extra flush would have to wait,
/// or could make RocksDB throttle writes.
pub(super) fn has_caught_up(database: &Database, family: &impl AsColumnFamilyRef) -> bool {
    const MAX_FILES: u64 = 8;
    let db = database.db();
    let waiting = db.property_int_value_cf(family, NUM_IMMUTABLE_MEM_TABLE);
    let files = db.property_value_cf(family, num_files_at_level(0)).ok().flatten();
    let files = files.and_then(|files| files.parse::<u64>().ok());
    matches!(waiting, Ok(Some(0))) && files.is_some_and(|files| files < MAX_FILES)
}

/// Whether the disk has room for one more file: on a full disk RocksDB would refuse all later writes.
fn has_room(database: &Database) -> bool {
    const ROOM_BYTES: u64 = 256 << 20;
    rustix::fs::statvfs(database.db().path())
        .is_ok_and(|found| found.f_bavail.saturating_mul(found.f_frsize) >= ROOM_BYTES)
}

/// Looks a key up with [`memory_only`] options.
pub(super) fn get_cached(
    database: &Database,
    space: Space,
    key: &[u8],
    options: &ReadOptions,
) -> Result<Cached, ReadError> {
    if options::is_seldom_read(space) {
        return Ok(Cached::Miss);
    }
    match database.db().get_pinned_cf_opt(database.family(space), key, options) {
        Ok(value) => Ok(Cached::Hit(value.as_deref().map(Bytes::copy_from_slice))),
        Err(error) if error.kind() == ErrorKind::Incomplete => Ok(Cached::Miss),
        Err(error) => Err(read_error(database, space, &error)),
    }
}

/// Looks a key up, and follows no pointer; may wait for the disk.
pub(super) fn get(
    database: &Database,
    space: Space,
    key: &[u8],
) -> Result<Option<Bytes>, ReadError> {
    get_at(database, None, space, key)
}

/// Like [`get`], in a snapshot if there is one.
pub(super) fn get_at(
    database: &Database,
    snapshot: Option<&rocksdb::Snapshot<'_>>,
    space: Space,
    key: &[u8],
) -> Result<Option<Bytes>, ReadError> {
    prepare(database, space);
    let mut options = checked();
    if let Some(snapshot) = snapshot {
        options.set_snapshot(snapshot);
    }
    let value = database
        .db()
        .get_pinned_cf_opt(database.family(space), key, &options)
        .map_err(|error| read_error(database, space, &error))?;
    Ok(value.as_deref().map(Bytes::copy_from_slice))
}

/// The pointer that a key has in `Space::Records`, if any; may wait for the disk.
pub(super) fn pointer(database: &Database, key: &[u8]) -> Result<Option<Pointer>, ReadError> {
    let stored = database.db().get_pinned_cf(database.family(Space::Records), key);
    let stored = stored.map_err(|error| read_error(database, Space::Records, &error))?;
    Ok(stored.and_then(|stored| Pointer::of(Space::Records, &stored)))
}

/// Calls `found` for the pointers among the next `count` records from a key on. Returns the key after those records. May
/// wait for the disk.
pub(super) fn pointers(
    database: &Database,
    from: &[u8],
    count: usize,
    mut found: impl FnMut(&[u8], Pointer),
) -> Result<Option<Bytes>, ReadError> {
    let mut options = checked();
    options.fill_cache(false);
    let mut entries = database.db().raw_iterator_cf_opt(database.family(Space::Records), options);
    entries.seek(from);
    for _ in 0..count {
        let Some((key, stored)) = entries.item() else { break };
        if let Some(pointer) = Pointer::of(Space::Records, stored) {
            found(key, pointer);
        }
        entries.next();
    }
    entries.status().map_err(|error| read_error(database, Space::Records, &error))?;
    Ok(entries.key().map(Bytes::copy_from_slice))
}

/// Reads one page over several ranges; may wait for the disk.
///
/// Records just outside the ranges may be large, so the scan avoids reading them. For a range within one bucket, prefix
/// filters skip the data files without that bucket. No scan reads past the block with the range's last record.
pub(super) fn walk(
    database: &Database,
    space: Space,
    ranges: &[KeyRange],
    order: Order,
    limit: ScanLimit,
) -> Result<Page, ReadError> {
    walk_at(database, None, space, ranges, order, limit)
}

/// Like [`walk`], in a snapshot if there is one.
pub(super) fn walk_at(
    database: &Database,
    snapshot: Option<&rocksdb::Snapshot<'_>>,
    space: Space,
    ranges: &[KeyRange],
    order: Order,
    limit: ScanLimit,
) -> Result<Page, ReadError> {
    let mut page = PageBuilder::new(limit);
    let _pin = database.values().pin();
    prepare(database, space);
    // Each new iterator would sort the recent digests again.
    if space == Space::Trees && order == Order::Ascending && snapshot.is_none() && ranges.len() > 1
    {
        let mut shared = SharedIterator::new(database, space, ranges, checked());
        for range in ranges {
            if !shared.read(range, |entry| database.values().push_to(&mut page, space, entry))? {
                break;
            }
        }
        return Ok(page.finish());
    }
    for range in ranges.iter().filter(|range| !range.is_empty()) {
        let mut options = checked();
        snapshot.inspect(|snapshot| options.set_snapshot(snapshot));
        // A walk over everything must not push the hot blocks out of the cache. A snapshot looks up single rows by walks.
        options.fill_cache(snapshot.is_some() && limit.entries == 1);
        options.set_iterate_lower_bound(range.start.clone());
        range.end.iter().for_each(|end| options.set_iterate_upper_bound(end.clone()));
        options.set_total_order_seek(order == Order::Descending || !is_in_one_bucket(range));
        let mut entries = database.db().raw_iterator_cf_opt(database.family(space), options);
        match order {
            Order::Ascending => entries.seek(&range.start),
            // The last key below the upper bound.
            Order::Descending => entries.seek_to_last(),
        }
        while let Some(entry) = entries.item() {
            if !database.values().push_to(&mut page, space, entry)? {
                return Ok(page.finish());
            }
            match order {
                Order::Ascending => entries.next(),
                Order::Descending => entries.prev(),
            }
        }
        // The loop also ends on an error.
        entries.status().map_err(|error| read_error(database, space, &error))?;
    }
    Ok(page.finish())
}

/// Whether all keys that a range can have begin with the same bucket.
fn is_in_one_bucket(KeyRange { start, end }: &KeyRange) -> bool {
    let Some(bucket) = begin_with_bucket(start) else { return false };
    let behind = KeyRange::prefix(Bytes::copy_from_slice(bucket)).end;
    end.as_ref().is_some_and(|end| end.starts_with(bucket) || Some(end) == behind.as_ref())
}

/// Reads whole ranges until `enough` entries are found; may wait for the disk.
pub(super) fn scan_each(
    database: &Database,
    space: Space,
    ranges: &[KeyRange],
    enough: usize,
    options: ReadOptions,
) -> Result<Vec<Entries>, ReadError> {
    prepare(database, space);
    let _pin = database.values().pin();
    let mut shared = SharedIterator::new(database, space, ranges, options);
    let mut read = Vec::new();
    let mut count = 0;
    for range in ranges {
        if count >= enough {
            break;
        }
        let mut entries = Entries::new();
        shared.read(range, |(key, value)| {
            let value = database.values().resolve_on_disk(space, value)?;
            entries.push((Bytes::copy_from_slice(key), value));
            Ok(true)
        })?;
        count += entries.len();
        read.push(entries);
    }
    Ok(read)
}

/// One iterator for many ranges, because creating one costs more than reading a short range. Ascending ranges cost the least.
struct SharedIterator<'a> {
    database: &'a Database,
    space: Space,
    iterator: DBRawIterator<'a>,
    read_up_to: Option<&'a Bytes>,
}

impl<'a> SharedIterator<'a> {
    fn new(
        database: &'a Database,
        space: Space,
        ranges: &[KeyRange],
        mut options: ReadOptions,
    ) -> Self {
        options.fill_cache(false);
        // An iterator skips deleted keys until it finds a live one, which may be far beyond the ranges.
        let ends: Option<Vec<Bytes>> = ranges.iter().map(|range| range.end.clone()).collect();
        ends.into_iter()
            .flatten()
            .max()
            .into_iter()
            .for_each(|it| options.set_iterate_upper_bound(it));
        let iterator = database.db().raw_iterator_cf_opt(database.family(space), options);
        Self { database, space, iterator, read_up_to: None }
    }

    /// Passes on the entries of a range until `take` returns false. Returns whether it has taken all.
    fn read(
        &mut self,
        range: &'a KeyRange,
        mut take: impl FnMut((&[u8], &[u8])) -> Result<bool, ReadError>,
    ) -> Result<bool, ReadError> {
        // Another seek would skip the same deleted keys again.
        let is_there = self.read_up_to.is_some_and(|end| end <= &range.start)
            && self.iterator.key().is_none_or(|key| key >= &range.start[..]);
        if !is_there {
            self.iterator.seek(&range.start);
        }
        self.read_up_to = range.end.as_ref().filter(|_| !range.is_empty());
        while let Some(entry) = self.iterator.item().filter(|(key, _)| range.contains(key)) {
            if !take(entry)? {
                return Ok(false);
            }
            self.iterator.next();
        }
        self.iterator.status().map_err(|error| read_error(self.database, self.space, &error))?;
        Ok(true)
    }
}

fn read_error(database: &Database, space: Space, error: &rocksdb::Error) -> ReadError {
    if let Some(file) = damaged_file(error) {
        let broken = Broken { cause: EngineError::new(error), damaged: Some(file) };
        database.damaged().store(Some(Arc::new(broken)));
    }
    classified(space, error)
}

pub(super) fn classified(space: Space, error: &rocksdb::Error) -> ReadError {
    let space = space.stored();
    let cause = EngineError::new(error);
    match error.kind() {
        ErrorKind::Corruption if !is_inaccessible(error.as_ref()) => {
            ReadError::Corrupt { space, cause }
        }
        _ => ReadError::Io { space, cause },
    }
}

/// Runs a read on a thread that may block. Each read takes one permit of `slots`, and holds it until the read ends,
/// even if the caller has gone.
pub(super) async fn blocking<T: Send + 'static>(
    slots: Arc<Semaphore>,
    read: impl FnOnce() -> Result<T, ReadError> + Send + 'static,
) -> Result<T, ReadError> {
    let slot = slots.acquire_owned().await.map_err(|_| ReadError::Closed)?;
    let task = tokio::task::spawn_blocking(move || {
        let answer = read();
        drop(slot);
        answer
    });
    match task.await {
        Ok(answer) => answer,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down.
        Err(_) => Err(ReadError::Closed),
    }
}

#[cfg(test)]
mod tests {
    use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

    use super::super::options::{RocksOptions, SharedOptions};
    use super::*;
    use crate::tests::open_database;
    use starling_storage::schema::{bucket_range, record_key};
    use starling_types::{Bucket, Key, KeyPath, PartitionId, ReplicationFactor, VnodeId};

    #[test]
    fn a_bucket_is_listed_without_most_of_the_large_values_beside_it() {
        const VNODES: u32 = 24;
        let dir = tempfile::tempdir().expect("room");
        let options = RocksOptions::default();
        let shared = SharedOptions::new(&options);
        let database = open_database(dir.path(), &options, &shared);
        let vnode = |partition| VnodeId {
            table: ReplicationFactor::new(3).expect("a factor"),
            partition: PartitionId::new(partition),
        };
        let bucket = |name: &str| Bucket::new(name).expect("valid");
        let records = database.family(Space::Records);
        let put = |partition, name: &str, value: &[u8]| {
            let path = KeyPath { bucket: bucket(name), key: Key::new("k").expect("valid") };
            let stored = database.db().put_cf(records, record_key(vnode(partition), &path), value);
            stored.expect("it is stored");
        };
        let large: Vec<u8> =
            (0..1_u32 << 18).flat_map(|i| i.wrapping_mul(2_654_435_761).to_le_bytes()).collect();
        for partition in 0..VNODES {
            put(partition, "files", &large);
            if partition % 2 == 0 {
                put(partition, "few", b"small");
            }
        }
        database.db().flush_cf(records).expect("it is flushed");
        set_perf_stats(PerfStatsLevel::EnableCount);
        for (name, there, most_read) in
            [("none", 0, 64 << 10), ("few", VNODES as u64 / 2, 13 << 20)]
        {
            let ranges: Vec<KeyRange> =
                (0..VNODES).map(|i| bucket_range(vnode(i), &bucket(name))).collect();
            let mut context = PerfContext::default();
            context.reset();
            let limit = ScanLimit { entries: 1_000, bytes: 64 << 20 };
            let page = walk(&database, Space::Records, &ranges, Order::Ascending, limit);
            assert_eq!(page.expect("it can be read").entries.len() as u64, there, "{name}");
            let read = context.metric(PerfMetric::BlockReadByte);
            assert!(read < most_read, "{name}: {read} bytes");
        }
        set_perf_stats(PerfStatsLevel::Disable);
    }

    #[test]
    fn many_short_ranges_skip_each_deleted_key_once() {
        let dir = tempfile::tempdir().expect("room");
        let options = RocksOptions::default();
        let shared = SharedOptions::new(&options);
        let database = open_database(dir.path(), &options, &shared);
        let db = database.db();
        let trees = database.family(Space::Trees);
        let key = |number: u32| Bytes::copy_from_slice(&number.to_be_bytes());
        for number in 0..10_000 {
            let written = match number {
                300 | 301 | 9_999 => db.put_cf(trees, key(number), "live"),
                _ => db.delete_cf(trees, key(number)),
            };
            written.expect("it is stored");
        }
        let counts = |ranges: &[(u32, u32)]| -> Vec<usize> {
            let ranges = ranges.iter().map(|(start, end)| KeyRange::new(key(*start), key(*end)));
            let read =
                scan_each(&database, Space::Trees, &Vec::from_iter(ranges), usize::MAX, checked());
            read.expect("it can be read").iter().map(Vec::len).collect()
        };
        let in_any_order = [(0, 9), (301, 400), (300, 302), (302, 300), (300, 301), (301, 10_000)];
        assert_eq!(counts(&in_any_order), [0, 1, 2, 0, 1, 2]);

        set_perf_stats(PerfStatsLevel::EnableCount);
        let mut context = PerfContext::default();
        context.reset();
        let ascending: Vec<_> = (0..1_000).map(|number| (number, number + 1)).collect();
        assert_eq!(counts(&ascending).iter().sum::<usize>(), 2);
        assert!(context.metric(PerfMetric::InternalDeleteSkippedCount) <= 1_000);
        set_perf_stats(PerfStatsLevel::Disable);
    }
}
