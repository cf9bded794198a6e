//! Runs of deleted records that this node remembers, so that lists skip them without reading them again.
//!
//! A run is all that lies between two border keys ([`starling_protocol::listing`]), if all of its records are deleted
//! ones. What is remembered never differs from what the store shows (correctness, section 10, rule 6):
//! - A run is forgotten before a write in it is queued.
//! - It is remembered only if no write in it was under way at any time since its records were read.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use foldhash::HashMap;
use smallvec::SmallVec;

use starling_storage::{Batch, BatchEntry, Space};
use starling_types::{KeyRange, Order};

/// How much memory runs take at most, about: enough for two million deleted keys of usual length.
const MOST_BYTES: usize = 8 << 20;

/// What a run takes beside its keys, about.
const RUN_BYTES: usize = 256;

/// For how many ended writes a run that was read before them can be judged.
const MOST_ENDED: usize = 4_096;

/// The deleted records between two border keys. All keys here are those of `Space::Records`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Run {
    /// Where it begins: right behind the border key before it.
    pub lower: Bytes,
    /// Where it ends: right behind its own border key.
    pub upper: Bytes,
    /// Its first record and its last one.
    pub first: Bytes,
    pub last: Bytes,
    /// The sum of its records' hashes.
    pub sum: u64,
    /// From when on all of it counts as deleted, in ms since 1970: later than 0 if values have expired.
    pub from_ms: u64,
}

impl Run {
    fn bytes(&self) -> usize {
        RUN_BYTES + self.lower.len() + self.upper.len() + self.first.len() + self.last.len()
    }
}

/// See the module's head.
#[derive(Debug, Default)]
pub(super) struct DeletedRuns(Mutex<RememberedRuns>);

#[derive(Debug, Default)]
struct RememberedRuns {
    /// By their upper ends. No two of them overlap.
    runs: BTreeMap<Bytes, Run>,
    /// What they take.
    bytes: usize,
    /// Where the last run was dropped for lack of room.
    dropped_at: Bytes,
    /// The keys that are being written, and by how many batches each.
    under_way: HashMap<Bytes, u32>,
    /// How many batches are under way that delete ranges.
    ranges_under_way: u32,
    /// The keys that were written last, the latest at the end.
    ended: VecDeque<Bytes>,
    /// Counts all that was ever in `ended`.
    count: u64,
}

/// When records were read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Moment(u64);

/// What a batch changes in `Space::Records`.
#[derive(Debug, Default)]
pub(super) struct Written {
    keys: SmallVec<[Bytes; 1]>,
    has_ranges: bool,
}

impl Written {
    pub fn by(batch: &Batch) -> Self {
        let mut written = Self::default();
        for change in batch.changes() {
            match change {
                BatchEntry::Put { space: Space::Records, key, .. }
                | BatchEntry::Delete { space: Space::Records, key } => {
                    written.keys.push(key.clone());
                }
                BatchEntry::DeleteRange { space: Space::Records, .. } => written.has_ranges = true,
                _ => {}
            }
        }
        written
    }

    pub fn is_nothing(&self) -> bool {
        self.keys.is_empty() && !self.has_ranges
    }
}

impl DeletedRuns {
    /// A batch is about to be queued.
    pub fn begin(&self, written: &Written) {
        let mut state = self.lock();
        for key in &written.keys {
            state.forget_run_with(key);
            *state.under_way.entry(key.clone()).or_default() += 1;
        }
        if written.has_ranges {
            // They drop whole vnodes, so not much is lost.
            state.runs.clear();
            state.bytes = 0;
            state.ranges_under_way += 1;
        }
    }

    /// A batch is visible, or will never be.
    pub fn end(&self, written: Written) {
        let mut state = self.lock();
        for key in written.keys {
            if let Some(batches) = state.under_way.get_mut(&key) {
                *batches -= 1;
                if *batches == 0 {
                    state.under_way.remove(&key);
                }
            }
            state.ended.push_back(key);
            state.count += 1;
        }
        if written.has_ranges {
            state.ranges_under_way -= 1;
            // Nobody can judge what was read before this.
            state.ended.clear();
            state.count += 1;
        }
        let too_many = state.ended.len().saturating_sub(MOST_ENDED);
        state.ended.drain(..too_many);
    }

    /// To be called before records are read that may be remembered.
    pub fn moment(&self) -> Moment {
        Moment(self.lock().count)
    }

    /// Remembers a run whose records were read after `since`, unless a write may have changed them.
    pub fn remember(&self, run: Run, since: Moment) {
        let mut state = self.lock();
        if !state.is_unchanged(&run, since) {
            return;
        }
        while let Some(other) = state.first_behind(&run.lower).filter(|it| it.lower < run.upper) {
            let upper = other.upper.clone();
            state.forget(&upper);
        }
        state.bytes += run.bytes();
        state.runs.insert(run.upper.clone(), run);
        while state.bytes > MOST_BYTES {
            state.drop_one();
        }
    }

    /// The run with which a range begins in this order, if it lies in the range as a whole.
    pub fn first_in(&self, range: &KeyRange, order: Order, now_ms: u64) -> Option<Run> {
        let state = self.lock();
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

    fn lock(&self) -> MutexGuard<'_, RememberedRuns> {
        // Nothing panics under the lock half way through a change.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RememberedRuns {
    /// The first run that ends behind a key.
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
        let is_in_run = |key: &Bytes| lower <= key && key < upper;
        self.ranges_under_way == 0
            && !self.under_way.keys().any(is_in_run)
            && ended <= self.ended.len()
            && !self.ended.iter().rev().take(ended).any(is_in_run)
    }

    /// Drops a run to make room: each time the one behind the last.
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
            let (lower, upper) = (key(2 * i), key(2 * i + 1));
            let (first, last) = (lower.clone(), lower.clone());
            let run = Run { lower, upper, first, last, sum: 1, from_ms: 0 };
            runs.remember(run, runs.moment());
        }
        let state = runs.lock();
        assert!(state.bytes <= MOST_BYTES && state.runs.len() > 500, "{}", state.runs.len());
        assert_eq!(state.bytes, state.runs.values().map(Run::bytes).sum::<usize>());
        assert!(state.runs.contains_key(&key(9_999)));
    }
}
