//! Schedules single-key reads that missed the cache.
//!
//! The blocks are usually in the page cache, so a read takes less time than waking a thread. One thread therefore
//! serves all queued reads in turn. More threads join once reads have to wait for the disk, or when the queue grows
//! long.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use starling_storage::{ReadError, Space};

/// A read that takes longer than this is assumed to have waited for the disk.
pub(super) const SLOW: Duration = Duration::from_micros(200);
/// If a read has waited this long and all threads are busy, one more thread is started: a thread may be hanging.
pub(super) const PATIENCE: Duration = Duration::from_millis(1);
/// While reads are fast, one more thread is started per this many queued reads.
const QUICK_READS: usize = 16;

/// [`HitRate`] is the mean of about this many lookups.
const LOOKS: u32 = 64;
/// Below this hit rate, lookups in memory cost more than they save.
const WORTHWHILE: u32 = u32::MAX / 4;
/// Even at a very low hit rate, one in this many reads checks memory, so that a rise in the rate is noticed.
const LOOKS_AT_LEAST: u32 = 16;

/// The recent hit rate of memory-only lookups of records.
///
/// A miss costs a walk through filters and indexes, which the read from disk then repeats.
#[derive(Default)]
pub(super) struct HitRate {
    /// The miss rate, scaled so that [`u32::MAX`] means 100 %.
    misses: AtomicU32,
    reads: AtomicU32,
}

impl HitRate {
    pub(super) fn is_worth_a_look(&self) -> bool {
        u32::MAX - self.misses.load(Ordering::Relaxed) > WORTHWHILE
            || self.reads.fetch_add(1, Ordering::Relaxed).is_multiple_of(LOOKS_AT_LEAST)
    }

    /// Counts a lookup. Two at the same time may count as one.
    pub(super) fn count(&self, has_found: bool) {
        let before = self.misses.load(Ordering::Relaxed);
        let now = if has_found { 0 } else { u32::MAX / LOOKS };
        self.misses.store(before - before / LOOKS + now, Ordering::Relaxed);
    }
}

/// The result of a read.
pub(super) type ValueRead = Result<Option<Bytes>, ReadError>;

/// A queued read.
pub(super) struct Wanted {
    pub(super) space: Space,
    pub(super) key: Bytes,
    pub(super) done: oneshot::Sender<ValueRead>,
}

/// The reads that wait, and the threads that serve them.
#[derive(Default)]
pub(super) struct Readers {
    state: Mutex<ReadersState>,
}

#[derive(Default)]
struct ReadersState {
    waiting: VecDeque<Wanted>,
    /// The number of threads that were requested and have not finished.
    called: usize,
    /// How many of the requested threads are in a read now.
    reading: usize,
    /// Whether the last read has waited for the disk.
    is_slow: bool,
}

impl ReadersState {
    /// Whether another thread is worth waking. If so, adds it to `called`.
    fn calls(&mut self) -> bool {
        let coming = self.called - self.reading;
        let waiting = self.waiting.len();
        let wanted = if self.is_slow { waiting } else { waiting / QUICK_READS };
        let calls = waiting > 0 && (self.called == 0 || coming < wanted);
        self.called += usize::from(calls);
        calls
    }
}

impl Readers {
    pub(super) fn are_slow(&self) -> bool {
        self.state.lock().is_slow
    }

    /// Queues a read. If one more thread is needed, returns a `Shift` for the caller to run on it.
    pub(super) fn push(self: &Arc<Self>, wanted: Wanted) -> Option<Shift> {
        let mut state = self.state.lock();
        state.waiting.push_back(wanted);
        state.calls().then(|| Shift::new(self))
    }

    /// Call this when a read has waited for [`PATIENCE`]. If all threads are busy, returns a `Shift` for the caller to
    /// run on a new thread.
    pub(super) fn hurry(self: &Arc<Self>) -> Option<Shift> {
        let mut state = self.state.lock();
        let calls = !state.waiting.is_empty() && state.called == state.reading;
        state.called += usize::from(calls);
        calls.then(|| Shift::new(self))
    }
}

/// One thread's run of reads, which lasts until the queue is empty. If the last shift is dropped early, queued reads
/// fail instead of hanging.
pub(super) struct Shift {
    readers: Arc<Readers>,
    is_reading: bool,
    is_over: bool,
}

impl Shift {
    fn new(readers: &Arc<Readers>) -> Self {
        Self { readers: Arc::clone(readers), is_reading: false, is_over: false }
    }

    /// The next read, or `None`, which ends the shift.
    pub(super) fn next(&mut self) -> Option<Wanted> {
        let mut state = self.readers.state.lock();
        // Skips reads whose callers have given up.
        let next = std::iter::from_fn(|| state.waiting.pop_front()).find(|w| !w.done.is_closed());
        match next {
            Some(_) => state.reading += 1,
            None => state.called -= 1,
        }
        self.is_reading = next.is_some();
        self.is_over = next.is_none();
        next
    }

    /// Records that the read has ended, and how long it took. If one more thread is needed, returns a `Shift` for the
    /// caller to run on it.
    pub(super) fn ended(&mut self, took: Duration) -> Option<Self> {
        let mut state = self.readers.state.lock();
        state.reading -= 1;
        self.is_reading = false;
        state.is_slow = took > SLOW;
        state.calls().then(|| Self::new(&self.readers))
    }
}

impl Drop for Shift {
    fn drop(&mut self) {
        if self.is_over {
            return;
        }
        let mut state = self.readers.state.lock();
        state.called -= 1;
        state.reading -= usize::from(self.is_reading);
        if state.called == 0 {
            // Dropping the senders tells the callers.
            state.waiting.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUICK: Duration = Duration::ZERO;

    fn wanted() -> (Wanted, oneshot::Receiver<ValueRead>) {
        let (done, found) = oneshot::channel();
        (Wanted { space: Space::Records, key: Bytes::new(), done }, found)
    }

    /// Queues this many reads. Returns the shifts to run, and the receivers of the answers.
    fn push(
        readers: &Arc<Readers>,
        reads: usize,
    ) -> (Vec<Shift>, Vec<oneshot::Receiver<ValueRead>>) {
        let (wanted, waiting): (Vec<_>, Vec<_>) = (0..reads).map(|_| wanted()).unzip();
        (wanted.into_iter().filter_map(|wanted| readers.push(wanted)).collect(), waiting)
    }

    #[test]
    fn memory_lookups_become_rare_until_they_hit_again() {
        let rate = HitRate::default();
        let looks = |found| {
            let looks = |_: &u32| rate.is_worth_a_look().then(|| rate.count(found)).is_some();
            (0..LOOKS * LOOKS_AT_LEAST).filter(looks).count() as u32
        };
        assert_eq!(looks(true), LOOKS * LOOKS_AT_LEAST);
        looks(false);
        assert_eq!(looks(false), LOOKS);
        looks(true);
        assert_eq!(looks(true), LOOKS * LOOKS_AT_LEAST);
    }

    #[test]
    fn one_thread_serves_all_quick_reads_and_is_restarted_for_later_ones() {
        let readers = Arc::<Readers>::default();
        let (mut shifts, _waiting) = push(&readers, QUICK_READS - 1);
        assert_eq!(shifts.len(), 1);
        for _ in 1..QUICK_READS {
            assert!(shifts[0].next().is_some());
            assert!(shifts[0].ended(QUICK).is_none());
        }
        assert!(shifts[0].next().is_none());
        assert_eq!(push(&readers, 1).0.len(), 1);
    }

    #[test]
    fn threads_are_added_when_the_queue_is_long() {
        let readers = Arc::<Readers>::default();
        assert_eq!(push(&readers, 3 * QUICK_READS).0.len(), 3);
    }

    #[test]
    fn each_read_gets_a_thread_while_reads_are_slow() {
        let readers = Arc::<Readers>::default();
        let (mut first, _waiting) = push(&readers, 3);
        first[0].next();
        let second = first[0].ended(2 * SLOW);
        assert!(second.is_some(), "two wait, and the first takes one of them");
        first[0].next();
        let (third, _waiting) = push(&readers, 1);
        assert_eq!(third.len(), 1);
    }

    #[test]
    fn a_thread_is_added_when_a_read_hangs() {
        let readers = Arc::<Readers>::default();
        let (mut hanging, _waiting) = push(&readers, 2);
        assert!(readers.hurry().is_none(), "a thread is on its way");
        assert!(hanging[0].next().is_some());
        let mut other = readers.hurry().expect("the other one waits for a thread that is busy");
        assert!(readers.hurry().is_none());
        assert!(other.next().is_some());
        assert!(readers.hurry().is_none(), "nothing waits");
    }

    #[test]
    fn cancelled_reads_are_skipped() {
        let readers = Arc::<Readers>::default();
        let (mut shifts, waiting) = push(&readers, 3);
        drop(waiting);
        assert!(shifts[0].next().is_none());
    }

    #[test]
    fn queued_reads_fail_if_their_thread_never_starts() {
        let readers = Arc::<Readers>::default();
        let (wanted, mut found) = wanted();
        drop(readers.push(wanted).expect("the first one"));
        assert!(matches!(found.try_recv(), Err(oneshot::error::TryRecvError::Closed)));
        assert_eq!(push(&readers, 1).0.len(), 1, "the next one is called again");
    }
}
