//! An in-memory cache of recently read or written records, and of the metadata of exact buckets' keys.
//!
//! A lookup in RocksDB walks a skip list or the blocks of files, which costs ten times as much as a lookup in this
//! cache. That matters because a write reads its key's record more than once on each replica. A write of an exact
//! bucket reads its key's metadata on each member.
//!
//! The cache always agrees with the database. Keys are divided into *sets* by hash. While a key is being written, all
//! lookups in its set miss, because only the database knows when the write becomes visible. The result of a database
//! read is cached only if no write to the set has begun since the cache miss.

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use xxhash_rust::xxh3::xxh3_64;

use starling_storage::schema::CopyKeys;
use starling_storage::{Batch, BatchEntry, Space};

/// The capacity of one set. Its keys are searched linearly, so a larger set is slower.
const SET_BYTES: usize = 8 << 10;
/// The size limit of an entry. A few large records would evict all others, and the lookup is only a small part of the
/// cost of reading them.
const MAX_BYTES: usize = SET_BYTES / 2;
/// The approximate overhead of an entry, beyond its key and value.
const ENTRY_BYTES: usize = 128;

/// A bounded, set-associative cache. A key's hash selects its set, and each set evicts its least recently used entries.
pub(super) struct RecordCache {
    sets: Box<[Mutex<Set>]>,
}

#[derive(Default)]
struct Set {
    /// In the order of their last use, the latest last.
    entries: Vec<Entry>,
    bytes: usize,
    /// Incremented when a write to this set begins, and by [`RecordCache::forget`].
    begun: u64,
    /// The number of writes to this set that are in progress.
    under_way: u32,
}

/// A key of a kind that is cached.
#[derive(Clone, Copy)]
pub(super) struct CacheKey<'a> {
    hash: u64,
    space: Space,
    key: &'a [u8],
}

impl<'a> CacheKey<'a> {
    pub(super) fn of_record(key: &'a [u8]) -> Self {
        Self { hash: xxh3_64(key), space: Space::Records, key }
    }

    /// `None` if such a key is never cached.
    pub(super) fn of(space: Space, key: &'a [u8]) -> Option<Self> {
        let space = space.stored();
        let is_cached = match space {
            Space::Exact => CopyKeys::is_key_row(key),
            _ => has_cached_keys(space),
        };
        is_cached.then(|| Self { hash: xxh3_64(key), space, key })
    }
}

/// Whether the cache may have keys of this space.
pub(super) const fn has_cached_keys(space: Space) -> bool {
    matches!(space, Space::Records | Space::Exact)
}

struct Entry {
    hash: u64,
    space: Space,
    key: Box<[u8]>,
    /// `None` if the key is not in the database.
    value: Option<Bytes>,
}

/// The result of a cache lookup.
pub(super) enum Known {
    /// A hit: the database's value, or `None` if the key is absent.
    Value(Option<Bytes>),
    /// A miss: the caller has to read the database.
    Nothing(Moment),
}

/// The set's `begun` counter at the time of a miss, used to detect later writes. `None` if a write was in progress.
pub(super) struct Moment(Option<u64>);

impl Entry {
    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

impl RecordCache {
    /// A cache of at most this many bytes.
    pub(super) fn new(bytes: usize) -> Self {
        Self { sets: (0..(bytes / SET_BYTES).max(1)).map(|_| Mutex::default()).collect() }
    }

    pub(super) fn get(&self, key: CacheKey<'_>) -> Known {
        let mut set = self.set(key);
        if set.under_way > 0 {
            return Known::Nothing(Moment(None));
        }
        match set.use_entry(key) {
            Some(entry) => Known::Value(entry.value.clone()),
            None => Known::Nothing(Moment(Some(set.begun))),
        }
    }

    /// Caches the result of a database read, unless the set has changed since the miss.
    pub(super) fn keep(&self, since: &Moment, key: CacheKey<'_>, value: Option<&Bytes>) {
        let mut set = self.set(key);
        if since.0 == Some(set.begun) {
            set.put(key, value.cloned());
        }
    }

    /// Evicts a key, or all keys, because the disk may be damaged. Also keeps running reads from caching their results.
    pub(super) fn forget(&self, key: Option<CacheKey<'_>>) {
        match key {
            Some(key) => {
                let mut set = self.set(key);
                set.remove(key);
                set.begun += 1;
            }
            None => self.sets.iter().for_each(|set| {
                let mut set = set.lock();
                set.clear();
                set.begun += 1;
            }),
        }
    }

    /// Runs `write`, which writes these batches to the database, and updates the cached records. It must
    /// return only when readers see the changes, or when it has failed.
    pub(super) fn change<'a, T, E>(
        &self,
        batches: impl Iterator<Item = &'a Batch> + Clone,
        write: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        let changes = || batches.clone().flat_map(Batch::changes);
        let deletes_range = |change: &BatchEntry| match change {
            BatchEntry::DeleteRange { space, .. } => has_cached_keys(*space),
            _ => false,
        };
        if changes().any(deletes_range) {
            // Range deletions drop whole vnodes, often many at once. Clearing all sets is cheaper than searching for
            // their keys.
            return self.change_all(write);
        }
        let records = || {
            changes().filter_map(|change| match change {
                BatchEntry::Put { space, key, value } => {
                    Some((CacheKey::of(*space, key)?, Some(value)))
                }
                BatchEntry::Delete { space, key } => Some((CacheKey::of(*space, key)?, None)),
                BatchEntry::DeleteRange { .. } => None,
            })
        };
        records().for_each(|(key, _)| self.set(key).begin());
        let written = write();
        for (key, value) in records() {
            let mut set = self.set(key);
            match written {
                Ok(_) => set.put_copy(key, value),
                // The write may or may not have been applied.
                Err(_) => set.remove(key),
            }
            set.end();
        }
        written
    }

    /// Runs `write`, which may change any record, and empties the cache.
    pub(super) fn change_all<T>(&self, write: impl FnOnce() -> T) -> T {
        self.sets.iter().for_each(|set| set.lock().begin());
        let written = write();
        self.sets.iter().for_each(|set| {
            let mut set = set.lock();
            set.clear();
            set.end();
        });
        written
    }

    fn set(&self, key: CacheKey<'_>) -> MutexGuard<'_, Set> {
        self.sets[(key.hash % self.sets.len() as u64) as usize].lock()
    }
}

impl Set {
    fn position(&self, key: CacheKey<'_>) -> Option<usize> {
        let CacheKey { hash, space, key } = key;
        self.entries.iter().position(|it| it.hash == hash && it.space == space && *it.key == *key)
    }

    fn use_entry(&mut self, key: CacheKey<'_>) -> Option<&Entry> {
        let at = self.position(key)?;
        self.entries[at..].rotate_left(1);
        self.entries.last()
    }

    fn put(&mut self, key: CacheKey<'_>, value: Option<Bytes>) {
        self.remove(key);
        let entry = Entry { hash: key.hash, space: key.space, key: key.key.into(), value };
        if entry.bytes() > MAX_BYTES {
            return;
        }
        self.bytes += entry.bytes();
        self.entries.push(entry);
        while self.bytes > SET_BYTES {
            self.bytes -= self.entries.remove(0).bytes();
        }
    }

    fn remove(&mut self, key: CacheKey<'_>) {
        if let Some(at) = self.position(key) {
            self.bytes -= self.entries.remove(at).bytes();
        }
    }

    /// Caches a copy of the value. The original may be a slice of a large buffer, which it would keep alive.
    fn put_copy(&mut self, key: CacheKey<'_>, value: Option<&Bytes>) {
        match value {
            Some(value) if value.len() > MAX_BYTES => self.remove(key),
            value => self.put(key, value.map(|value| Bytes::copy_from_slice(value))),
        }
    }

    fn clear(&mut self) {
        self.entries.clear();
        self.bytes = 0;
    }

    fn begin(&mut self) {
        self.begun += 1;
        self.under_way += 1;
    }

    fn end(&mut self) {
        self.under_way -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAILED: Result<(), ()> = Err(());

    fn record(key: &str) -> CacheKey<'_> {
        CacheKey::of_record(key.as_bytes())
    }

    fn put(key: &'static str, value: impl Into<Bytes>) -> Batch {
        let mut batch = Batch::new();
        batch.put(Space::Records, key, value);
        batch
    }

    fn value_of(cache: &RecordCache, key: &str) -> Option<Option<Bytes>> {
        match cache.get(record(key)) {
            Known::Value(value) => Some(value),
            Known::Nothing(_) => None,
        }
    }

    fn change(cache: &RecordCache, batch: &Batch) {
        let _ = cache.change([batch].into_iter(), || Ok::<_, ()>(()));
    }

    #[test]
    fn a_write_is_cached_once_it_is_visible() {
        let cache = RecordCache::new(0);
        let first = put("k", "1");
        let second = put("k", "2");
        change(&cache, &first);
        assert_eq!(value_of(&cache, "k"), Some(Some("1".into())));
        let written = cache.change([&first, &second].into_iter(), || {
            assert_eq!(value_of(&cache, "k"), None, "a miss during the write");
            Ok::<_, ()>(())
        });
        assert_eq!(written, Ok(()));
        assert_eq!(value_of(&cache, "k"), Some(Some("2".into())));
    }

    #[test]
    fn a_failed_write_evicts_its_key() {
        let cache = RecordCache::new(0);
        change(&cache, &put("k", "1"));
        assert_eq!(cache.change([&put("k", "2")].into_iter(), || FAILED), FAILED);
        assert_eq!(value_of(&cache, "k"), None);
    }

    #[test]
    fn a_read_that_was_overtaken_by_a_write_is_not_cached() {
        let cache = RecordCache::new(0);
        let found = Bytes::from_static(b"old");
        let Known::Nothing(before) = cache.get(record("k")) else { panic!("nothing is known yet") };
        let _ = cache.change([&put("k", "new")].into_iter(), || {
            let Known::Nothing(amid) = cache.get(record("k")) else {
                panic!("expected a miss during the write")
            };
            cache.keep(&amid, record("k"), Some(&found));
            cache.keep(&before, record("k"), Some(&found));
            FAILED
        });
        cache.keep(&before, record("k"), Some(&found));
        assert_eq!(value_of(&cache, "k"), None);
        let Known::Nothing(after) = cache.get(record("k")) else { panic!("nothing was kept") };
        cache.keep(&after, record("k"), Some(&found));
        assert_eq!(value_of(&cache, "k"), Some(Some(found)));
    }

    #[test]
    fn a_delete_is_cached_and_a_range_delete_clears_the_cache() {
        let cache = RecordCache::new(1 << 20);
        for key in ["a", "b", "c"] {
            change(&cache, &put(key, "1"));
        }
        let mut batch = Batch::new();
        batch.delete(Space::Records, "c");
        change(&cache, &batch);
        assert_eq!(value_of(&cache, "b"), Some(Some("1".into())));
        assert_eq!(value_of(&cache, "c"), Some(None));
        let mut batch = Batch::new();
        batch.put(Space::Records, "b", "2");
        batch.delete_range(Space::Records, "a", "b");
        change(&cache, &batch);
        for key in ["a", "b", "c"] {
            assert_eq!(value_of(&cache, key), None, "{key}");
        }
        change(&cache, &put("a", "3"));
        assert_eq!(value_of(&cache, "a"), Some(Some("3".into())), "caching resumes");
    }

    #[test]
    fn possibly_damaged_records_are_evicted() {
        let cache = RecordCache::new(1 << 20);
        for key in ["a", "b", "c"] {
            change(&cache, &put(key, "1"));
        }
        cache.forget(Some(record("a")));
        assert_eq!(value_of(&cache, "a"), None);
        assert!(value_of(&cache, "b").is_some());
        for key in [Some(record("d")), None] {
            let Known::Nothing(before) = cache.get(record("d")) else {
                panic!("nothing is known yet")
            };
            cache.forget(key);
            cache.keep(&before, record("d"), Some(&Bytes::from_static(b"read before")));
            assert_eq!(value_of(&cache, "d"), None);
        }
        assert_eq!(value_of(&cache, "b"), None);
        assert!(cache.sets.iter().all(|set| set.lock().bytes == 0));
    }

    #[test]
    fn other_spaces_are_not_cached() {
        let cache = RecordCache::new(0);
        let mut batch = Batch::new();
        batch.put(Space::Trees, "k", "1");
        change(&cache, &batch);
        assert_eq!(value_of(&cache, "k"), None);
    }

    #[test]
    fn a_key_row_is_cached_apart_from_records_until_its_range_is_deleted() {
        const ROW: &str = "group+copy..k";
        let cache = RecordCache::new(0);
        let row = CacheKey::of(Space::Exact, ROW.as_bytes()).expect("it is a key row");
        let mut batch = put(ROW, "record");
        batch.put(Space::Exact, ROW, "row");
        batch.put(Space::Exact, "group+copy..v", "value");
        change(&cache, &batch);
        assert!(matches!(cache.get(row), Known::Value(Some(value)) if value == "row"));
        assert_eq!(value_of(&cache, ROW), Some(Some("record".into())));
        assert_eq!(cache.set(row).entries.len(), 2, "a value row is not cached");
        let mut batch = Batch::new();
        batch.delete_prefix(Space::Exact, "group");
        change(&cache, &batch);
        assert!(matches!(cache.get(row), Known::Nothing(_)));
    }

    #[test]
    fn a_set_is_bounded_and_evicts_the_least_recently_used_entry() {
        let cache = RecordCache::new(0);
        let keys = ["a", "b", "c", "d", "e", "f", "g", "h", "i"];
        for key in keys {
            change(&cache, &put(key, vec![0; SET_BYTES / 8]));
            assert!(value_of(&cache, "a").is_some(), "it is used all the time");
        }
        assert_eq!(value_of(&cache, "b"), None);
        assert!(value_of(&cache, "i").is_some());
        assert!(cache.set(record("a")).bytes <= SET_BYTES);
        change(&cache, &put("large", vec![0; SET_BYTES / 2]));
        assert_eq!(value_of(&cache, "large"), None);
    }
}
