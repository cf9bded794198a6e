//! Separates the writes before a change of the replicas' order from those after it (correctness, section 21, rules 5
//! and 6).

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

/// A time in which this node takes the same nodes for sick.
#[derive(Debug, Default)]
pub(crate) struct Generation {
    /// This node is stepping aside or returning, so writes wait for the next generation.
    pub is_paused: bool,
    /// `None` for the first generation.
    begun: Option<Instant>,
    end: CancellationToken,
    mints: TaskTracker,
}

/// Delays [`Generations::drain`] until it is dropped.
pub(crate) type MintGuard = TaskTrackerToken;

impl Generation {
    pub(crate) fn has_ended(&self) -> bool {
        self.end.is_cancelled()
    }

    /// Whether the order of the replicas has changed within this time.
    pub(crate) fn is_younger_than(&self, age: Duration) -> bool {
        self.begun.is_some_and(|begun| begun.elapsed() < age)
    }

    pub(crate) async fn ended(&self) {
        self.end.cancelled().await;
    }

    /// Waits for `work`. Drops it, and returns `None`, if it is not ready by the end of the generation.
    pub(crate) async fn interrupt<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.ended() => None,
        }
    }

    /// Call this before the check that the generation has not ended. Keep the guard until the writes have their outcomes.
    pub(crate) fn begin_mint(&self) -> MintGuard {
        self.mints.token()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Generations(Mutex<Succession>);

#[derive(Debug, Default)]
struct Succession {
    current: Arc<Generation>,
    /// The ended generations that may still have minted writes without an outcome.
    draining: Vec<Arc<Generation>>,
}

/// Holds new writes back until it is dropped.
pub(crate) struct WritePause<'a>(&'a Generations);

impl Generations {
    /// Call this before reading any node's health.
    pub(crate) fn current(&self) -> Arc<Generation> {
        Arc::clone(&self.0.lock().current)
    }

    /// Calls `change`, and begins a new generation if it returns true. Other threads see both or neither.
    pub(crate) fn advance_if(&self, change: impl FnOnce() -> bool) {
        let mut succession = self.0.lock();
        if change() {
            let is_paused = succession.current.is_paused;
            succession.advance(is_paused);
        }
    }

    pub(crate) fn pause(&self) -> WritePause<'_> {
        let mut succession = self.0.lock();
        debug_assert!(!succession.current.is_paused, "only one task pauses writes");
        succession.advance(true);
        WritePause(self)
    }

    /// Waits until the minted writes of all ended generations have their outcomes.
    pub(crate) async fn drain(&self) {
        let draining = self.0.lock().draining.clone();
        for generation in draining {
            generation.mints.wait().await;
        }
    }
}

impl Succession {
    fn advance(&mut self, is_paused: bool) {
        let begun = Some(Instant::now());
        let next = Arc::new(Generation { is_paused, begun, ..Generation::default() });
        let ended = std::mem::replace(&mut self.current, next);
        ended.end.cancel();
        ended.mints.close();
        self.draining.push(ended);
        self.draining.retain(|generation| !generation.mints.is_empty());
    }
}

impl Drop for WritePause<'_> {
    fn drop(&mut self) {
        self.0.0.lock().advance(false);
    }
}
