//! Makes all trees ready: reads them after a start, and sweeps them after the drop of a large bucket.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::replica::Replica;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_storage::ReadError;
use starling_types::VnodeId;

/// The name of the task.
pub(crate) const TREE_TASK: &str = "hash-trees";

/// How long a start reads trees before the node serves. A small node reads all of them in this time.
const BEFORE_SERVING: Duration = Duration::from_millis(500);

const RETRY_AFTER: Duration = Duration::from_secs(5);

/// How many vnodes are read from one snapshot. Each snapshot closes the gate once.
const READ_TOGETHER: usize = 32;

/// How long vnodes are swept before their trees are read.
const SWEEPS_FOR: Duration = Duration::from_secs(1);

/// The vnodes whose trees are not ready, in ascending order.
#[derive(Default, PartialEq, Eq)]
struct Unready {
    unread: Vec<VnodeId>,
    unswept: Vec<VnodeId>,
}

pub(crate) struct TreeUpkeep {
    replica: Arc<Replica>,
    has_failed: bool,
}

impl TreeUpkeep {
    pub(crate) fn new(replica: &Arc<Replica>) -> Self {
        Self { replica: Arc::clone(replica), has_failed: false }
    }

    /// Reads trees for a moment. The task reads the others.
    pub(crate) async fn read_first(&self) -> Result<(), ReadError> {
        let replica = &self.replica;
        let until = Instant::now() + BEFORE_SERVING;
        let goes_on = || Instant::now() < until && !replica.runtime.phase.borrow().is_over();
        while goes_on() && !replica.runtime.instruments.reads_trees_late() {
            let unread = self.left().await.unread;
            if unread.is_empty() {
                break;
            }
            replica.read_trees(&unread[..unread.len().min(READ_TOGETHER)], Some(until)).await?;
        }
        Ok(())
    }

    async fn left(&self) -> Unready {
        // A bulk copy marks its vnode only while it holds this lock.
        let _marking = self.replica.trees.marking.lock().await;
        let state = self.replica.trees.state.lock();
        let unread = state.unread.iter().filter(|vnode| !state.unswept.contains_key(vnode));
        Unready {
            unread: unread.copied().collect(),
            unswept: state.unswept.keys().copied().collect(),
        }
    }

    /// Works until all trees are ready, except those that fail. Returns the last error.
    async fn work(&self, report: &Report) -> anyhow::Result<()> {
        let mut failed = BTreeSet::new();
        let mut outcome = Ok(());
        let mut total = 0;
        while !self.replica.runtime.phase.borrow().is_over() {
            let Unready { mut unread, mut unswept } = self.left().await;
            unread.retain(|vnode| !failed.contains(vnode));
            unswept.retain(|vnode| !failed.contains(vnode));
            let left = unread.len() + unswept.len();
            if left == 0 {
                break;
            }
            total = total.max(left);
            let work = match unswept.len() {
                0 => "reading its hash trees",
                _ => "removing the hashes of dropped records",
            };
            report.progress(work, total - left, total);
            // After an error, one vnode is read at a time, to find out which one fails.
            unread.truncate(if outcome.is_ok() { READ_TOGETHER } else { 1 });
            let step = match &unread[..] {
                [] => self.sweep(&unswept).await,
                vnodes => {
                    let read = self.replica.read_trees(vnodes, None).await;
                    read.map_err(|error| {
                        (vnodes.first().filter(|_| vnodes.len() == 1).copied(), error.into())
                    })
                }
            };
            if let Err((vnode, error)) = step {
                failed.extend(vnode);
                outcome = Err(error);
            }
        }
        outcome
    }

    /// Sweeps the first of these vnodes, for a while. An error names its vnode.
    async fn sweep(&self, vnodes: &[VnodeId]) -> Result<(), (Option<VnodeId>, anyhow::Error)> {
        let until = Instant::now() + SWEEPS_FOR;
        for vnode in vnodes.iter().take_while(|_| Instant::now() < until) {
            self.replica.sweep(*vnode).await.map_err(|error| (Some(*vnode), error))?;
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
        while self.left().await == Unready::default() {
            self.replica.trees.due.notified().await;
        }
    }

    async fn round(&mut self, report: &Report) -> RoundOutcome {
        let worked = self.work(report).await;
        self.has_failed = worked.is_err();
        self.replica.runtime.due.compare(None);
        worked.map_or_else(|error| RoundOutcome::Failed(error.to_string()), |()| RoundOutcome::Done)
    }
}
