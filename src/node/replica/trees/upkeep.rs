//! Makes all trees ready: reads them after a start, and sweeps them after the drop of a large bucket.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::replica::Replica;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_storage::ReadError;

/// The name of the task.
pub const TREE_TASK: &str = "hash-trees";

/// How long a start reads trees before the node serves. A small node reads all of them in this time.
const BEFORE_SERVING: Duration = Duration::from_millis(500);

const RETRY_AFTER: Duration = Duration::from_secs(1);

/// How long vnodes are swept before their trees are read.
const SWEEPS_FOR: Duration = Duration::from_secs(1);

pub struct TreeUpkeep {
    replica: Arc<Replica>,
    has_failed: bool,
}

impl TreeUpkeep {
    pub fn new(replica: &Arc<Replica>) -> Self {
        Self { replica: Arc::clone(replica), has_failed: false }
    }

    /// Reads trees for a moment. The task reads the others.
    pub async fn read_first(&self) -> Result<(), ReadError> {
        let (replica, until) = (&self.replica, Instant::now() + BEFORE_SERVING);
        let goes_on = || Instant::now() < until && !replica.runtime.phase.borrow().is_over();
        if !replica.runtime.instruments.reads_trees_late() {
            while goes_on() && replica.read_unread_trees(Some(until)).await? {}
        }
        Ok(())
    }

    /// The numbers of unswept vnodes, and of all whose trees are not ready.
    async fn left(&self) -> (usize, usize) {
        // A bulk copy marks its vnode only while it holds this lock.
        let _marking = self.replica.trees.marking.lock().await;
        let state = self.replica.trees.state.lock();
        let only_unread = state.unread.iter().filter(|vnode| !state.unswept.contains_key(vnode));
        (state.unswept.len(), state.unswept.len() + only_unread.count())
    }

    async fn work(&self, report: &Report) -> anyhow::Result<()> {
        let (replica, mut total) = (Arc::clone(&self.replica), 0);
        while !replica.runtime.phase.borrow().is_over() {
            let (unswept, left) = self.left().await;
            if left == 0 {
                break;
            }
            total = total.max(left);
            let work = match unswept {
                0 => "reading its hash trees",
                _ => "removing the hashes of dropped records",
            };
            report.progress(work, total - left, total);
            if !replica.read_unread_trees(None).await? {
                self.sweep().await?;
            }
        }
        Ok(())
    }

    async fn sweep(&self) -> anyhow::Result<()> {
        let failures = self.replica.disk.settle_failures().await?;
        let until = Instant::now() + SWEEPS_FOR;
        while Instant::now() < until && self.replica.sweep_next(failures).await? {
            self.replica.runtime.instruments.delay_tree().await;
        }
        Ok(())
    }
}

impl Recurring for TreeUpkeep {
    const NAME: &'static str = TREE_TASK;
    const LOW_PRIORITY: bool = true;

    async fn due(&mut self) {
        if self.has_failed {
            sleep(RETRY_AFTER).await;
        }
        while self.left().await.1 == 0 {
            self.replica.trees.due.notified().await;
        }
    }

    async fn round(&mut self, report: &Report) -> RoundOutcome {
        let worked = self.work(report).await;
        self.has_failed = worked.is_err();
        if !self.has_failed {
            self.replica.runtime.due.compare(None);
        }
        worked.map_or_else(|error| RoundOutcome::Failed(error.to_string()), |()| RoundOutcome::Done)
    }
}
