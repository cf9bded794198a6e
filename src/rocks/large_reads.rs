//! Bounds the memory of the reads that are under way.
//!
//! RocksDB tells the size of a value only when the value is in memory. So each read is expected to be as large as the
//! largest recent value of its space. While that makes all reader threads together too large, reads take turns.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering::Relaxed};

use tokio::sync::{Mutex, Semaphore, SemaphorePermit, oneshot};
use xxhash_rust::xxh3::xxh3_64;

use super::RocksOptions;
use starling_storage::{BoxFuture, ReadError};

/// A read has its value twice: in RocksDB's block, and in the result.
const COPIES: usize = 2;

/// The expected size is halved after this many reads of less than half of it.
const HALVED_AFTER: u32 = 256;

/// Reads of one key wait in one lane, and only the first of each lane asks for a turn. So a read of another key does not
/// wait for all reads of a hot, large value.
const LANES: usize = 16;

/// The reads of one space.
pub(super) struct LargeReads {
    expected_bytes: AtomicUsize,
    /// Up to this expected size, reads take no turns.
    small_bytes: usize,
    smaller_in_a_row: AtomicU32,
    /// False as long as the expected size is only the assumption of a store that was just opened.
    has_seen_large: AtomicBool,
    lanes: [Mutex<()>; LANES],
    free_kib: Semaphore,
    budget_kib: u32,
}

impl LargeReads {
    pub(super) fn new(options: &RocksOptions) -> Self {
        let budget_kib = u32::try_from(options.read_bytes >> 10).unwrap_or(u32::MAX);
        Self {
            expected_bytes: AtomicUsize::new(options.largest_value_bytes),
            small_bytes: options.read_bytes / COPIES / options.concurrent_reads.max(1) as usize,
            smaller_in_a_row: AtomicU32::new(0),
            has_seen_large: AtomicBool::new(false),
            lanes: Default::default(),
            free_kib: Semaphore::new(budget_kib as usize),
            budget_kib,
        }
    }

    pub(super) fn take_turns(&self) -> bool {
        self.expected_bytes.load(Relaxed) > self.small_bytes
    }

    /// Whether even a read from memory needs a turn, and a thread that may block.
    pub(super) fn are_likely(&self) -> bool {
        self.take_turns() && self.has_seen_large.load(Relaxed)
    }

    pub(super) fn note_written(&self, value_bytes: usize) {
        if value_bytes > self.small_bytes {
            self.expected_bytes.fetch_max(value_bytes, Relaxed);
            self.has_seen_large.store(true, Relaxed);
        }
    }

    /// Notes the largest value of a read. Reads at the same time may count as one.
    pub(super) fn note_read(&self, value_bytes: usize) {
        self.note_written(value_bytes);
        if !self.take_turns() {
            return;
        }
        let half = self.expected_bytes.load(Relaxed) / 2;
        if value_bytes > half {
            self.smaller_in_a_row.store(0, Relaxed);
        } else if self.smaller_in_a_row.fetch_add(1, Relaxed) + 1 >= HALVED_AFTER {
            self.smaller_in_a_row.store(0, Relaxed);
            self.expected_bytes.store(half, Relaxed);
        }
    }

    /// Runs a read that begins at `key` in its turn.
    ///
    /// A task of its own holds the turn. Otherwise a caller that polls one read, and then awaits another, would wait for itself.
    pub(super) fn in_turn<T: Send + 'static>(
        self: &Arc<Self>,
        key: &[u8],
        reading: BoxFuture<'static, Result<T, ReadError>>,
    ) -> BoxFuture<'static, Result<T, ReadError>> {
        let reads = Arc::clone(self);
        let lane = xxh3_64(key) as usize % LANES;
        Box::pin(async move {
            let (mut done, found) = oneshot::channel();
            tokio::spawn(async move {
                let _turn = tokio::select! {
                    biased;
                    () = done.closed() => return,
                    turn = reads.turn(lane) => turn,
                };
                let _ = done.send(reading.await);
            });
            found.await.unwrap_or(Err(ReadError::Closed))
        })
    }

    async fn turn(&self, lane: usize) -> SemaphorePermit<'_> {
        let _first = self.lanes[lane].lock().await;
        let kib = (COPIES * self.expected_bytes.load(Relaxed)) >> 10;
        let kib = u32::try_from(kib).unwrap_or(u32::MAX).min(self.budget_kib);
        self.free_kib.acquire_many(kib).await.expect("the semaphore is never closed")
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use tokio::task::{JoinHandle, yield_now};

    use super::*;

    const MIB: usize = 1 << 20;

    fn reads(largest_value_bytes: usize) -> Arc<LargeReads> {
        let options =
            RocksOptions { read_bytes: 64 * MIB, largest_value_bytes, ..RocksOptions::default() };
        Arc::new(LargeReads::new(&options))
    }

    /// Starts a read that yields a few times. It returns how many reads had begun before it, and how many ran with it.
    fn read(
        reads: &Arc<LargeReads>,
        key: &[u8],
        counts: &Arc<[AtomicU32; 2]>,
    ) -> JoinHandle<Result<(u32, u32), ReadError>> {
        let counts = Arc::clone(counts);
        let reading = async move {
            let [begun, running] = counts.each_ref().map(|count| count.fetch_add(1, Relaxed));
            for _ in 0..5 {
                yield_now().await;
            }
            counts[1].fetch_sub(1, Relaxed);
            Ok((begun, running + 1))
        };
        tokio::spawn(reads.in_turn(key, Box::pin(reading)))
    }

    #[tokio::test]
    async fn only_as_many_reads_run_as_fit_the_budget_and_at_least_one() {
        for (bytes, at_once) in [(8 * MIB, 4), (100 * MIB, 1)] {
            let reads = reads(0);
            let counts = Arc::default();
            assert!(!reads.take_turns());
            reads.note_written(bytes);
            let all: Vec<_> = (0..40_u8).map(|key| read(&reads, &[key], &counts)).collect();
            let mut most = 0;
            for read in all {
                most = most.max(read.await.expect("it ends").expect("it is read").1);
            }
            assert_eq!(most, at_once);
        }
    }

    #[tokio::test]
    async fn another_key_overtakes_the_reads_of_a_hot_key() {
        let reads = reads(100 * MIB);
        let counts = Arc::default();
        let _hot: Vec<_> = (0..40).map(|_| read(&reads, b"hot", &counts)).collect();
        let other = read(&reads, b"other", &counts).await.expect("it ends");
        assert!(other.expect("it is read").0 <= 2);
    }

    #[tokio::test]
    async fn a_read_that_is_no_longer_polled_keeps_no_turn() {
        let reads = reads(100 * MIB);
        let mut first = reads.in_turn(b"k", Box::pin(async { Ok(1) }));
        assert!(first.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        assert_eq!(reads.in_turn(b"k", Box::pin(async { Ok(2) })).await.ok(), Some(2));
    }

    #[test]
    fn turns_end_after_many_small_reads_and_begin_with_one_large_read() {
        let reads = reads(4 * MIB);
        assert!(reads.take_turns() && !reads.are_likely());
        (0..2 * HALVED_AFTER).for_each(|_| reads.note_read(100));
        assert!(!reads.take_turns());
        reads.note_read(2 * MIB);
        assert!(reads.are_likely());
    }
}
