//! Reports how far the repair with a peer has got. A large repair takes many comparisons, because each yields after its
//! turn. Its report lasts until the last of them has ended.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::repair::Repair;
use crate::repair::turns::Comparison;
use crate::runtime::runner::{Estimate, Report, RunningReport};
use starling_types::NodeId;

/// The name of the task that a node lists for each long repair.
pub(crate) const REPAIR_TASK: &str = "repairing";

/// A repair is long if it is large, has moved this many records, or still moves some after this time. Writes in flight
/// make replicas differ by far less.
const MANY_RECORDS: u64 = 2_000;
const LONG: Duration = Duration::from_secs(30);

/// The unit of progress is a billionth, because one vnode may take hours.
const WHOLE: usize = 1_000_000_000;

pub(super) struct Progress {
    repair: Arc<Repair>,
    peer: NodeId,
    begun: Instant,
    /// The records that were exchanged with the peer before this repair.
    records_before: u64,
    /// The part of the repair that is done, from 0 to 1.
    done: f64,
    /// The same when the present comparison began.
    done_earlier: f64,
    estimate: Estimate,
    /// Exists once the repair is long.
    task: Option<RunningReport>,
}

impl Progress {
    pub(super) fn new(repair: &Arc<Repair>, peer: &NodeId) -> Self {
        Self {
            repair: Arc::clone(repair),
            peer: peer.clone(),
            begun: Instant::now(),
            records_before: repair.proofs.records_repaired(peer),
            done: 0.0,
            done_earlier: 0.0,
            estimate: Estimate::default(),
            task: None,
        }
    }

    /// Reports the part of the present comparison that is done, from 0 to 1.
    pub(super) fn advance(&mut self, part: f64, comparing: &Report) {
        let repair = &self.repair;
        let peer = &self.peer;
        self.done = (1.0 - self.done_earlier).mul_add(part, self.done_earlier);
        let done = (self.done * WHOLE as f64) as usize;
        let with_peer = self.estimate.describe(&format!("with {peer}"), done, WHOLE);
        // The count of a peer begins again if it leaves the cluster meanwhile.
        let records = repair.proofs.records_repaired(peer).saturating_sub(self.records_before);
        let is_long = records >= MANY_RECORDS
            || records > 0 && self.begun.elapsed() >= LONG
            || repair.turns.is_large(&Comparison::OwnWith(peer.clone()));
        if is_long && self.task.is_none() {
            self.task = Some(repair.runtime.reports.add_running(REPAIR_TASK));
        }
        if let Some(task) = &self.task {
            let work = format!("exchanging records with {peer} ({records} so far)");
            task.run_at(self.estimate.describe(&work, done, WHOLE));
        }
        comparing.at(with_peer);
    }

    /// Keeps the report of a long repair for the next comparison. `None` if the repair is not long.
    pub(super) fn paused(mut self) -> Option<Self> {
        let what = format!("its turn to exchange records with {}", self.peer);
        self.task.as_ref()?.wait_for(what);
        self.done_earlier = self.done;
        self.estimate = Estimate::default();
        Some(self)
    }
}
