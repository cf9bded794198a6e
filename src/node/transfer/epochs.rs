//! Runs work once in each ring, and retries it until it is finished.

use std::sync::Arc;
use std::time::Duration;

use crate::layout::{CurrentLayout, Layout};
use crate::runtime::runner::{Recurring, Report, RoundOutcome};

/// How soon work that could not be finished is tried again.
const AGAIN_AFTER: Duration = Duration::from_millis(500);

/// Work that runs in each ring.
pub(super) trait EpochWork: Send + Sync + 'static {
    /// The name that operators see.
    const NAME: &'static str;

    /// Does as much as possible now. If work is left, returns what it waits for.
    fn work(self: &Arc<Self>, report: &Report) -> impl Future<Output = Option<String>> + Send;
}

/// Runs an `EpochWork` as a recurring background task.
pub(super) struct EpochRounds<W> {
    work: Arc<W>,
    layout: Arc<CurrentLayout>,
    /// The layout of the last round; `None` before the first.
    seen: Option<Arc<Layout>>,
    is_unfinished: bool,
}

impl<W> EpochRounds<W> {
    pub(super) fn new(work: &Arc<W>, layout: &Arc<CurrentLayout>) -> Self {
        Self {
            work: Arc::clone(work),
            layout: Arc::clone(layout),
            seen: None,
            is_unfinished: false,
        }
    }
}

impl<W: EpochWork> Recurring for EpochRounds<W> {
    const NAME: &'static str = W::NAME;
    const LOW_PRIORITY: bool = true;

    async fn due(&mut self) {
        if let Some(seen) = &self.seen {
            let changed = self.layout.present.wait_for(|_| self.layout.with_ring_of(seen).is_err());
            match self.is_unfinished {
                true => drop(tokio::time::timeout(AGAIN_AFTER, changed).await),
                false => changed.await,
            }
        }
        self.seen = self.layout.get();
    }

    async fn round(&mut self, report: &Report) -> RoundOutcome {
        // Set first, so that the work is retried after a panic.
        self.is_unfinished = true;
        let left = self.work.work(report).await;
        self.is_unfinished = left.is_some();
        left.map_or(RoundOutcome::Done, RoundOutcome::Waiting)
    }
}
