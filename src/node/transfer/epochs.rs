//! Runs work once in each epoch, and retries it until it is finished.

use std::sync::Arc;
use std::time::Duration;

use crate::layout::CurrentLayout;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use crate::runtime::watched::Watched;
use starling_protocol::cluster::StateStamp;

/// How soon work that could not be finished is tried again.
const AGAIN_AFTER: Duration = Duration::from_millis(500);

/// Work that runs in each epoch.
pub(super) trait EpochWork: Send + Sync + 'static {
    /// The name that operators see.
    const NAME: &'static str;

    /// Does as much as possible now. If work is left, returns what it waits for.
    fn work(self: &Arc<Self>, report: &Report) -> impl Future<Output = Option<String>> + Send;
}

/// Runs an `EpochWork` as a recurring background task.
pub(super) struct EpochRounds<W> {
    work: Arc<W>,
    present: Watched<Option<StateStamp>>,
    /// The epoch of the last round; `None` before the first.
    seen: Option<Option<StateStamp>>,
    is_unfinished: bool,
}

impl<W> EpochRounds<W> {
    pub(super) fn new(work: &Arc<W>, layout: &CurrentLayout) -> Self {
        let present = layout.present.clone();
        Self { work: Arc::clone(work), present, seen: None, is_unfinished: false }
    }
}

impl<W: EpochWork> Recurring for EpochRounds<W> {
    const NAME: &'static str = W::NAME;
    const LOW_PRIORITY: bool = true;

    async fn due(&mut self) {
        if let Some(seen) = self.seen {
            let changed = self.present.wait_for(|present| *present != seen);
            match self.is_unfinished {
                true => drop(tokio::time::timeout(AGAIN_AFTER, changed).await),
                false => changed.await,
            }
        }
        self.seen = Some(*self.present.borrow());
    }

    async fn round(&mut self, report: &Report) -> RoundOutcome {
        // Set first, so that the work is retried after a panic.
        self.is_unfinished = true;
        let left = self.work.work(report).await;
        self.is_unfinished = left.is_some();
        left.map_or(RoundOutcome::Done, RoundOutcome::Waiting)
    }
}
