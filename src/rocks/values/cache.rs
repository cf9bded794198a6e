//! Keeps large records that were read lately in memory, unpacked. It borrows that memory from RocksDB's block cache, so
//! a store without large records loses none.
//!
//! A place in a value file never gets other bytes, so no entry can become wrong.

use std::time::Duration;

use bytes::Bytes;
use lru::LruCache;
use rocksdb::Cache;
use tokio::time::Instant;

use super::pointer::Row;
use crate::options::SharedOptions;

/// A record that is not read for this long gives its memory back.
const LONGEST_UNUSED: Duration = Duration::from_secs(60);

pub(super) struct ValueCache {
    /// Each record with the time of its last use.
    records: LruCache<Row, (Bytes, Instant)>,
    bytes: usize,
    blocks: Cache,
    /// The memory of both caches together.
    shared_bytes: usize,
}

impl ValueCache {
    pub(super) fn new(shared: &SharedOptions) -> Self {
        let blocks = shared.block_cache.clone();
        let shared_bytes = shared.block_cache_bytes;
        Self { records: LruCache::unbounded(), bytes: 0, blocks, shared_bytes }
    }

    pub(super) fn get(&mut self, row: &Row) -> Option<Bytes> {
        let (record, used) = self.records.get_mut(row)?;
        *used = Instant::now();
        Some(record.clone())
    }

    pub(super) fn keep(&mut self, row: Row, record: &Bytes) {
        let most_bytes = self.shared_bytes / 4 * 3;
        if record.len() > most_bytes / 4 {
            return;
        }
        self.forget(&row);
        self.bytes += record.len();
        self.records.put(row, (record.clone(), Instant::now()));
        self.evict_while(|bytes, _| bytes > most_bytes);
    }

    pub(super) fn forget(&mut self, row: &Row) {
        self.bytes -= self.records.pop(row).map_or(0, |(record, _)| record.len());
    }

    /// Evicts unused records, and leaves the rest of the memory to the block cache. Call it regularly.
    pub(super) fn share_memory(&mut self, now: Instant) {
        self.evict_while(|_, used| now.saturating_duration_since(used) >= LONGEST_UNUSED);
        self.blocks.set_capacity(self.shared_bytes - self.bytes);
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// `goes` gets the size of the cache, and the last use of its oldest record.
    fn evict_while(&mut self, goes: impl Fn(usize, Instant) -> bool) {
        while let Some((&row, &(_, used))) = self.records.peek_lru()
            && goes(self.bytes, used)
        {
            self.forget(&row);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::FileId;
    use super::*;
    use crate::RocksOptions;

    #[test]
    fn the_cache_takes_at_most_three_quarters_of_the_memory_and_only_while_its_records_are_used() {
        let options = RocksOptions { block_cache_bytes: 8 << 20, ..RocksOptions::default() };
        let mut cache = ValueCache::new(&SharedOptions::new(&options));
        let row = |offset| Row { file: FileId([0; 8]), offset, bytes: 0 };
        for offset in 0..9 {
            cache.keep(row(offset), &vec![0; 1 << 20].into());
            assert!(cache.get(&row(0)).is_some(), "it is used all the time");
        }
        cache.keep(row(9), &vec![0; 2 << 20].into());
        let kept = (0..10).filter(|offset| cache.get(&row(*offset)).is_some());
        assert_eq!(kept.collect::<Vec<_>>(), [0, 5, 6, 7, 8]);
        cache.share_memory(Instant::now());
        assert_eq!(cache.bytes(), 5 << 20);
        cache.share_memory(Instant::now() + LONGEST_UNUSED);
        assert_eq!(cache.bytes(), 0);
    }
}
