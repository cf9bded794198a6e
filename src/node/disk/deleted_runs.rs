//! A cache of runs of deleted records, so that lists skip them without reading them again.
//!
//! *Border keys* are chosen by hash, so they are the same on all replicas ([`starling_protocol::listing`]). A *run* is
//! the range between two border keys, if all of its records are deleted. The cache always matches the store
//! (correctness, section 10, rule 6):
//! - A run is evicted before a write to it is queued.
//! - A run is cached only if no write to it was in progress at any time since its records were read.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use starling_storage::{Batch, BatchEntry, Space};
use starling_types::{KeyRange, Order};

/// The approximate memory limit: enough for two million deleted keys of typical length.
const MAX_BYTES: usize = 8 << 20;

/// The approximate size of a run without its keys.
const RUN_BYTES: usize = 256;

/// How many recent writes are remembered. If more writes finish while a run is being read, the run can't be checked
/// against them, and is not cached.
const MAX_ENDED: usize = 4_096;

/// The deleted records between two border keys. All keys here are those of `Space::Records`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Run {
    /// The start: just after the previous border key.
    pub lower: Bytes,
    /// The end: just after the run's own border key.
    pub upper: Bytes,
    /// The keys of the first and last records.
    pub first: Bytes,
    pub last: Bytes,
    /// The sum of its records' hashes.
    pub sum: u64,
    /// The time from which all its records count as deleted, in ms since 1970. 0 unless it includes expired values.
    pub from_ms: u64,
}

impl Run {
    fn bytes(&self) -> usize {
        RUN_BYTES + self.lower.len() + self.upper.len() + self.first.len() + self.last.len()
    }
}

#[derive(Debug, Default)]
pub(super) struct DeletedRuns(Mutex<RememberedRuns>);

#[derive(Debug, Default)]
struct RememberedRuns {
    /// Keyed by `upper`. Runs never overlap.
    runs: BTreeMap<Bytes, Run>,
    /// The memory used by `runs`.
    bytes: usize,
    /// The position of the last eviction.
    dropped_at: Bytes,
    /// The keys of each batch that is being written, the oldest batch first.
    under_way: VecDeque<Arc<[Bytes]>>,
    /// The number of pending batches that delete ranges.
    ranges_under_way: u32,
    /// The keys of the batches that were written last, the latest at the end.
    ended: VecDeque<Arc<[Bytes]>>,
    /// The number of keys in `ended`.
    ended_keys: usize,
    /// The total number of entries ever added to `ended`.
    count: u64,
}

/// The logical time at which records were read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Moment(u64);

/// The keys and ranges that a batch writes in `Space::Records`.
#[derive(Debug, Default)]
pub(super) struct Written {
    keys: Arc<[Bytes]>,
    has_ranges: bool,
}

impl Written {
    pub(super) fn by(batch: &Batch) -> Self {
        let mut keys = Vec::with_capacity(batch.changes().len());
        let mut has_ranges = false;
        for change in batch.changes() {
            match change {
                BatchEntry::Put { space: Space::Records, key, .. }
                | BatchEntry::Delete { space: Space::Records, key } => {
                    keys.push(key.clone());
                }
                BatchEntry::DeleteRange { space: Space::Records, .. } => has_ranges = true,
                _ => {}
            }
        }
        Self { keys: keys.into(), has_ranges }
    }

    /// A write of any keys.
    pub(super) fn anything() -> Self {
        Self { keys: Arc::new([]), has_ranges: true }
    }

    pub(super) fn is_nothing(&self) -> bool {
        self.keys.is_empty() && !self.has_ranges
    }
}

impl DeletedRuns {
    /// Call this before a batch is queued.
    pub(super) fn begin(&self, written: &Written) {
        let mut state = self.0.lock();
        if !state.runs.is_empty() {
            written.keys.iter().for_each(|key| state.forget_run_with(key));
        }
        state.under_way.push_back(Arc::clone(&written.keys));
        if written.has_ranges {
            // Range deletions only come from large removals such as whole vnodes, so clearing the cache costs little.
            state.runs.clear();
            state.bytes = 0;
            state.ranges_under_way += 1;
        }
    }

    /// Call this once a batch is visible, or has definitely failed.
    pub(super) fn end(&self, written: Written) {
        let mut state = self.0.lock();
        if let Some(at) = state.under_way.iter().position(|keys| Arc::ptr_eq(keys, &written.keys)) {
            state.under_way.remove(at);
        }
        state.ended_keys += written.keys.len();
        state.ended.push_back(written.keys);
        state.count += 1;
        if written.has_ranges {
            state.ranges_under_way -= 1;
            // Runs that were read before a range deletion can't be validated.
            state.ended.clear();
            state.ended_keys = 0;
            state.count += 1;
        }
        while state.ended_keys > MAX_ENDED {
            state.ended_keys -= state.ended.pop_front().map_or(0, |keys| keys.len());
        }
    }

    /// Call this before reading records that may be cached.
    pub(super) fn moment(&self) -> Moment {
        Moment(self.0.lock().count)
    }

    /// Caches a run whose records were read after `since`, unless a write may have changed them.
    pub(super) fn remember(&self, run: Run, since: Moment) {
        let mut state = self.0.lock();
        if !state.is_unchanged(&run, since) {
            return;
        }
        while let Some(other) = state.first_behind(&run.lower).filter(|it| it.lower < run.upper) {
            let upper = other.upper.clone();
            state.forget(&upper);
        }
        state.bytes += run.bytes();
        state.runs.insert(run.upper.clone(), run);
        while state.bytes > MAX_BYTES {
            state.drop_one();
        }
    }

    /// The cached run with which a scan of `range` in `order` begins, if the run lies wholly within the range.
    pub(super) fn first_in(&self, range: &KeyRange, order: Order, now_ms: u64) -> Option<Run> {
        let state = self.0.lock();
        let run = match order {
            Order::Ascending => state.first_behind(&range.start),
            Order::Descending => state.runs.get(range.end.as_ref()?),
        };
        let is_whole = |run: &&Run| {
            let is_begun = order == Order::Descending || run.lower <= range.start;
            let has_all = range.end.as_ref().is_none_or(|end| run.upper <= *end);
            is_begun && range.start <= run.first && has_all
        };
        run.filter(is_whole).filter(|run| run.from_ms <= now_ms).cloned()
    }
}

impl RememberedRuns {
    /// The first run that ends after a key.
    fn first_behind(&self, key: &[u8]) -> Option<&Run> {
        let behind = (Bound::Excluded(key), Bound::Unbounded);
        self.runs.range::<[u8], _>(behind).next().map(|(_, run)| run)
    }

    fn forget_run_with(&mut self, key: &[u8]) {
        let upper =
            self.first_behind(key).filter(|run| run.lower <= key).map(|it| it.upper.clone());
        upper.iter().for_each(|upper| self.forget(upper));
    }

    fn forget(&mut self, upper: &[u8]) {
        self.bytes -= self.runs.remove(upper).map_or(0, |run| run.bytes());
    }

    fn is_unchanged(&self, Run { lower, upper, .. }: &Run, since: Moment) -> bool {
        let Ok(ended) = usize::try_from(self.count - since.0) else { return false };
        let is_in_run = |keys: &Arc<[Bytes]>| keys.iter().any(|key| lower <= key && key < upper);
        self.ranges_under_way == 0
            && !self.under_way.iter().any(is_in_run)
            && ended <= self.ended.len()
            && !self.ended.iter().rev().take(ended).any(is_in_run)
    }

    /// Evicts one run, round-robin in key order.
    fn drop_one(&mut self) {
        let next = self.first_behind(&self.dropped_at).or_else(|| self.first_behind(&[]));
        let Some(upper) = next.map(|run| run.upper.clone()) else { return };
        self.forget(&upper);
        self.dropped_at = upper;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_take_bounded_memory_and_the_latest_ones_stay() {
        let runs = DeletedRuns::default();
        let key = |i: u32| Bytes::from([&i.to_be_bytes()[..], &[0; 2_000]].concat());
        for i in 0..5_000 {
            let lower = key(2 * i);
            let upper = key(2 * i + 1);
            let first = lower.clone();
            let last = lower.clone();
            let run = Run { lower, upper, first, last, sum: 1, from_ms: 0 };
            runs.remember(run, runs.moment());
        }
        let state = runs.0.lock();
        assert!(state.bytes <= MAX_BYTES && state.runs.len() > 500, "{}", state.runs.len());
        assert_eq!(state.bytes, state.runs.values().map(Run::bytes).sum::<usize>());
        assert!(state.runs.contains_key(&key(9_999)));
    }
}
