//! Gathers simultaneous requests into bundles (correctness, section 3, "Bundles").
//!
//! The first request starts a task. That task lets the other tasks and threads run, and then starts whatever has arrived.
//! No timer runs, so a lone request does not wait for others.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::peers::calls::CallOptions;
use crate::runtime::Runtime;
use crate::runtime::instruments::PlantedBug;
use starling_telemetry::Scope;

/// The most bytes that are gathered into one bundle. A larger one saves no more, and each of its steps would keep the
/// thread from other requests for long.
const MAX_BYTES: usize = 128 << 10;

/// Each key counts as at least this size, so a bundle has up to 64 keys.
pub(super) const KEY_BYTES: usize = 2 << 10;

/// A bundle uses the earliest deadline of its requests. So a request joins only if its deadline differs from the first
/// one's by at most this time, and by at most 1/`DEADLINES_WITHIN` of the time that is left.
const MAX_LEEWAY: Duration = Duration::from_millis(60);
const DEADLINES_WITHIN: u32 = 32;

/// How many of the latest bundles a request tries to join.
const TRIED: usize = 4;

/// Requests that can pass through a driver together.
pub(super) trait Gathered: Send + 'static {
    fn terms(&mut self) -> &mut CallOptions;

    /// The size of its keys and values.
    fn bytes(&self) -> usize;

    fn join(&mut self, other: Self);

    fn start(self);
}

/// The bundles that have not started yet.
pub(super) struct Inbox<B>(Arc<Waiting<B>>);

struct Waiting<B> {
    bundles: Mutex<Vec<OpenBundle<B>>>,
    /// The bundle that started last was of several requests.
    was_shared: AtomicBool,
}

struct OpenBundle<B> {
    bundle: B,
    bytes: usize,
    is_shared: bool,
    /// The deadline of its first request.
    deadline: Instant,
    leeway: Duration,
}

impl<B: Gathered> Inbox<B> {
    /// Whether a request goes through the inbox. A traced one does not, so that its trace has its calls. Nor does one
    /// that is unlikely to find others there.
    pub(super) fn takes(&self, runtime: &Runtime, scope: &Scope) -> bool {
        let expects_others = self.0.was_shared.load(Ordering::Relaxed)
            || runtime.clients.are_several()
            || runtime.instruments.gathers_long();
        expects_others && !scope.is_traced()
    }

    pub(super) fn add(&self, runtime: &Runtime, mut bundle: B) {
        let bytes = bundle.bytes();
        let &mut CallOptions { at, deadline, .. } = bundle.terms();
        let is_planted = runtime.instruments.has(PlantedBug::DeadlinesBundled);
        let mut all = self.0.bundles.lock();
        for open in all.iter_mut().rev().take(TRIED) {
            let apart = deadline.max(open.deadline) - deadline.min(open.deadline);
            if open.bytes + bytes <= MAX_BYTES
                && open.bundle.terms().at == at
                && (apart <= open.leeway || is_planted)
            {
                let terms = open.bundle.terms();
                terms.deadline = match is_planted {
                    true => terms.deadline.max(deadline),
                    false => terms.deadline.min(deadline),
                };
                open.bytes += bytes;
                open.is_shared = true;
                return open.bundle.join(bundle);
            }
        }
        let left = deadline.saturating_duration_since(Instant::now());
        let leeway = MAX_LEEWAY.min(left / DEADLINES_WITHIN);
        all.push(OpenBundle { bundle, bytes, is_shared: false, deadline, leeway });
        if all.len() == 1 {
            drop(all);
            let waiting = Arc::clone(&self.0);
            let others = runtime.instruments.let_others_run();
            let starting = async move {
                others.await;
                waiting.let_other_threads_add().await;
                let all = std::mem::take(&mut *waiting.bundles.lock());
                waiting.was_shared.store(all[0].is_shared, Ordering::Relaxed);
                all.into_iter().for_each(|open| open.bundle.start());
            };
            runtime.tasks.spawn_in(Scope::default(), Box::pin(starting));
        }
    }
}

impl<B> Waiting<B> {
    /// Waits for as long as other threads keep adding requests. One yield covers only the tasks of this thread.
    async fn let_other_threads_add(&self) {
        let metrics = Handle::current().metrics();
        // The count is odd while a thread sleeps.
        let is_awake = |worker: &usize| metrics.worker_park_unpark_count(*worker).is_multiple_of(2);
        let mut last_bytes = 0;
        while (0..metrics.num_workers()).filter(is_awake).count() > 1 {
            let bytes = self.bundles.lock().iter().map(|open| open.bytes).sum();
            if bytes == last_bytes || bytes >= MAX_BYTES {
                return;
            }
            last_bytes = bytes;
            // Those threads may be waiting for this processor.
            std::thread::yield_now();
            tokio::task::yield_now().await;
        }
    }
}

impl<B> Default for Inbox<B> {
    fn default() -> Self {
        Self(Arc::new(Waiting { bundles: Mutex::default(), was_shared: AtomicBool::new(false) }))
    }
}
