//! A member's disk I/O, and the detection of a hanging disk (correctness, section 12, rule 9).

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::Exact;
use starling_storage::{Batch, BoxFuture, Syncing};

/// A disk counts as hanging if one small read or write takes this long.
const STUCK_AFTER: Duration = Duration::from_millis(200);

/// The assumed minimum throughput of a disk or a link.
const LEAST_BYTES_PER_MS: usize = 10_000;

/// How long to wait before a failed read or write is tried again.
pub(super) const RETRY_AFTER: Duration = Duration::from_millis(250);

/// The extra time allowed for this many bytes, beyond that for a small request.
pub(super) const fn time_for(bytes: usize) -> Duration {
    Duration::from_millis((bytes / LEAST_BYTES_PER_MS) as u64)
}

/// When a disk operation last made progress.
#[derive(Clone)]
pub(super) struct DiskProgress(Arc<Mutex<Instant>>);

impl DiskProgress {
    pub(super) fn note(&self) {
        *self.0.lock() = Instant::now();
    }
}

/// Work on the disk that is under way.
pub(super) struct DiskWork<T> {
    progress: DiskProgress,
    /// The most bytes that this node's members were writing at once during this work. Even a small write may be queued
    /// behind them, so they extend its time limit.
    queued_bytes: usize,
    work: BoxFuture<'static, T>,
}

impl<T> DiskWork<T> {
    pub(super) fn begin<F: Future<Output = T> + Send + 'static>(
        work: impl FnOnce(DiskProgress) -> F,
    ) -> Option<Self> {
        let progress = DiskProgress(Arc::new(Mutex::new(Instant::now())));
        Some(Self { work: Box::pin(work(progress.clone())), progress, queued_bytes: 0 })
    }

    /// Whether it has made no progress for too long.
    pub(super) fn is_stuck(&mut self, exact: &Exact) -> bool {
        self.queued_bytes = self.queued_bytes.max(exact.writing_bytes.load(Ordering::Relaxed));
        self.progress.0.lock().elapsed() >= STUCK_AFTER + time_for(self.queued_bytes)
    }

    /// Resolves when the work is done; never if there is none.
    pub(super) async fn finish(slot: &mut Option<Self>) -> T {
        let Some(under_way) = slot else { return pending().await };
        let done = under_way.work.as_mut().await;
        *slot = None;
        done
    }
}

/// Counts the bytes of a batch until it is dropped.
struct WritingBytes<'a>(&'a AtomicUsize, usize);

impl Drop for WritingBytes<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}

/// Commits a batch, retrying until it succeeds. The batch is idempotent.
pub(super) async fn commit(exact: Arc<Exact>, batch: Batch, syncing: Syncing) {
    exact.writing_bytes.fetch_add(batch.bytes(), Ordering::Relaxed);
    let _counted = WritingBytes(&exact.writing_bytes, batch.bytes());
    while exact.disk.commit(batch.clone(), syncing).await.is_err() {
        sleep(RETRY_AFTER).await;
    }
}
