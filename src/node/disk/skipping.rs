//! Skips the deleted records at the start of a range, for lists.

use bytes::Bytes;

use super::deleted_runs::{DeletedRuns, Moment, Run};
use starling_protocol::causality::{Liveness, Outline, Resolve};
use starling_protocol::listing::ListSteps;
use starling_protocol::merkle::entry_hash;
use starling_storage::schema::path_of_record_key;
use starling_storage::{BoxFuture, Page, ReadError, ScanLimit};
use starling_types::{KeyRange, Order};

#[cfg(test)]
mod tests;

/// How long ago a value must have expired to be skipped. Clocks differ between nodes, and the coordinator's clock
/// decides what a list shows.
const EXPIRED_FOR_MS: u64 = 60_000;

/// The number of records in the first read. It is small, because a live value may come soon. Each later read is four
/// times as large.
const FIRST_READ: usize = 64;

/// How many records are read at once at most.
const LARGEST_READ: usize = 4_096;

/// How many bytes are read at once.
const READ_BYTES: usize = 256 << 10;

/// The maximum number of records read for one response. The next request resumes there.
const MAX_READ: usize = 16_384;

/// The maximum number of runs skipped for one response.
const MAX_RUNS: usize = 1_024;

/// The parameters of a skip.
#[derive(Clone, Debug)]
pub(crate) struct Skipping {
    /// A range of `Space::Records`, within one bucket of one vnode.
    pub range: KeyRange,
    pub order: Order,
    pub steps: ListSteps,
    /// The time for expiry checks, in ms since 1970.
    pub now_ms: u64,
}

/// A checkpoint: a key of `Space::Records` up to which all records are deleted, and the sum of their hashes.
pub(crate) type Skipped = (Bytes, u64);

/// The run that is being read.
#[derive(Debug, Default)]
struct OpenRun {
    /// The bound at which reading entered the run. `None` if the range begins inside the run.
    begin: Option<Bytes>,
    /// When this node began to read it.
    since: Option<Moment>,
    /// The record that was read first.
    first_read: Option<Bytes>,
    sum: u64,
    from_ms: u64,
}

/// The deleted records that were read so far.
struct Sweep<'a> {
    runs: &'a DeletedRuns,
    skipping: Skipping,
    sum: u64,
    /// One checkpoint at the end of each finished run, and one for every record of the current run. Replicas differ
    /// most often in the latest deletions, so finer checkpoints there let a list skip right up to the difference.
    checkpoints: Vec<Skipped>,
    /// How many runs were skipped, and have a checkpoint.
    skipped: usize,
    run: OpenRun,
}

/// A sweep's next action after a page of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Then {
    /// Read the following records.
    ReadOn,
    /// Skip the cached run that comes next.
    Jump,
    /// Stop: the next record has a value, or can't be read.
    End,
}

impl DeletedRuns {
    /// Computes checkpoints in the deleted records at the start of a range. The last checkpoint is just before the
    /// first live record, unless there are too many records for one response.
    ///
    /// `read_page` reads from `Space::Outlines`.
    pub(super) async fn skip<'a>(
        &self,
        read_page: impl Fn(KeyRange, Order, ScanLimit) -> BoxFuture<'a, Result<Page, ReadError>>,
        skipping: Skipping,
    ) -> Vec<Skipped> {
        let checkpoints = Vec::new();
        let run = OpenRun::default();
        let mut sweep = Sweep { runs: self, skipping, sum: 0, checkpoints, skipped: 0, run };
        let mut read = 0;
        let mut at_once = FIRST_READ;
        while read < MAX_READ && sweep.skipped < MAX_RUNS {
            if sweep.skip_run() {
                at_once = FIRST_READ;
                continue;
            }
            let range = sweep.skipping.range.clone();
            let order = sweep.skipping.order;
            let limit = ScanLimit { entries: at_once, bytes: READ_BYTES };
            let since = self.moment();
            // The list's next read will report the error.
            let Ok(page) = read_page(range, order, limit).await else { break };
            read += page.entries.len();
            at_once = LARGEST_READ.min(4 * at_once);
            match (sweep.take(page.entries, since), page.next) {
                (Then::ReadOn, Some(next)) => sweep.leave(order.with(&next)),
                (Then::Jump, _) => {}
                (Then::ReadOn, None) | (Then::End, _) => break,
            }
        }
        sweep.checkpoints
    }
}

impl Sweep<'_> {
    /// Skips the cached run at the start of the remaining range, if there is one.
    fn skip_run(&mut self) -> bool {
        let Skipping { range, order, now_ms, .. } = &self.skipping;
        let Some(run) = self.runs.first_in(range, *order, *now_ms) else { return false };
        let Run { lower, upper, first, last, sum, .. } = run;
        self.sum = self.sum.wrapping_add(sum);
        let (last_read, end) = match order {
            Order::Ascending => (last, upper),
            Order::Descending => (first, lower),
        };
        self.checkpoints.push((last_read, self.sum));
        self.keep_last_checkpoint();
        self.leave(end.clone());
        self.run = OpenRun { begin: Some(end), ..OpenRun::default() };
        true
    }

    /// Adds the hashes of a page's deleted records to the running sum, stopping at the first live record.
    fn take(&mut self, entries: Vec<(Bytes, Bytes)>, since: Moment) -> Then {
        let Skipping { order, steps, now_ms, .. } = self.skipping;
        self.run.since.get_or_insert(since);
        for (key, stored) in entries {
            let Ok((Outline { record, .. }, digest)) = Outline::decode(&stored) else {
                return Then::End;
            };
            // Replicas turn records into husks at different times, so lists treat a husk as absent.
            if record.is_husk() {
                continue;
            }
            let from_ms = match record.has_live_value() {
                false => Some(0),
                true => {
                    record.expires_ms(Resolve::Siblings).map(|ms| ms.saturating_add(EXPIRED_FOR_MS))
                }
            };
            let Some(from_ms) = from_ms.filter(|from_ms| *from_ms <= now_ms) else {
                return Then::End;
            };
            let path = path_of_record_key(&key);
            // A border key belongs to the run before it.
            let border = steps.is_border(path).then(|| Order::Ascending.behind(&key));
            let hash = entry_hash(path, digest);
            if order == Order::Descending
                && let Some(border) = &border
                && self.end_run(border, since)
            {
                return Then::Jump;
            }
            self.add(key, hash, from_ms);
            if order == Order::Ascending
                && let Some(border) = &border
                && self.end_run(border, since)
            {
                return Then::Jump;
            }
        }
        Then::ReadOn
    }

    fn add(&mut self, key: Bytes, hash: u64, from_ms: u64) {
        self.sum = self.sum.wrapping_add(hash);
        self.run.sum = self.run.sum.wrapping_add(hash);
        self.run.from_ms = self.run.from_ms.max(from_ms);
        self.run.first_read.get_or_insert_with(|| key.clone());
        self.checkpoints.push((key, self.sum));
    }

    /// Ends the current run, and begins the next one. Returns whether the next one is cached.
    fn end_run(&mut self, border: &Bytes, since: Moment) -> bool {
        self.keep_last_checkpoint();
        let begin = Some(border.clone());
        // The next run's first records may be on this page. So check that run for writes from the moment this page was
        // read.
        let next = OpenRun { begin, since: Some(since), ..OpenRun::default() };
        let OpenRun { begin, since, first_read, sum, from_ms } =
            std::mem::replace(&mut self.run, next);
        if let (Some(begin), Some(since), Some(first_read), Some((last_read, _))) =
            (begin, since, first_read, self.checkpoints.last())
        {
            let border = border.clone();
            let last_read = last_read.clone();
            let (lower, upper, first, last) = match self.skipping.order {
                Order::Ascending => (begin, border, first_read, last_read),
                Order::Descending => (border, begin, last_read, first_read),
            };
            self.runs.remember(Run { lower, upper, first, last, sum, from_ms }, since);
        }
        let left = self.skipping.range.left_from(border.clone(), self.skipping.order);
        let is_known = self.runs.first_in(&left, self.skipping.order, self.skipping.now_ms);
        if is_known.is_some() {
            self.skipping.range = left;
        }
        is_known.is_some()
    }

    /// Drops all checkpoints of the run that was read last, except its last one.
    fn keep_last_checkpoint(&mut self) {
        if self.checkpoints.len() > self.skipped {
            self.checkpoints.drain(self.skipped..self.checkpoints.len() - 1);
            self.skipped += 1;
        }
    }

    /// Narrows the range to the part after this bound.
    fn leave(&mut self, bound: Bytes) {
        self.skipping.range = self.skipping.range.left_from(bound, self.skipping.order);
    }
}
