//! Records where one request spends its time: in calls to peers, and in local steps such as commits.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::time::Instant;

use starling_types::NodeId;

/// The timings of one request's steps. Steps with the same name and peer share one `StepTime`, so the timeline stays
/// small.
#[derive(Debug, Default)]
pub struct Timeline {
    steps: Mutex<SmallVec<StepTime, 6>>,
    /// The timelines of work that the request has shared with others.
    shared: Mutex<SmallVec<Arc<Self>, 1>>,
}

/// The time that a request spent on one kind of step with one node.
#[derive(Clone, Debug)]
pub struct StepTime {
    /// The name of a peer message, or of a local step such as `commit`.
    pub name: &'static str,
    /// `None`: this node.
    pub peer: Option<NodeId>,
    /// For how long at least one such step was running.
    pub took: Duration,
    /// How many are still running.
    pub running: u32,
    /// When `took` was last updated.
    since: Instant,
}

/// A running step. It ends when it is dropped.
#[derive(Debug)]
pub struct RunningStep {
    timeline: Arc<Timeline>,
    index: usize,
}

impl StepTime {
    fn update(&mut self) {
        let now = Instant::now();
        if self.running > 0 {
            self.took += now - self.since;
        }
        self.since = now;
    }
}

impl Timeline {
    pub(super) fn begin(
        self: &Arc<Self>,
        name: &'static str,
        peer: Option<&NodeId>,
    ) -> RunningStep {
        let mut steps = self.steps.lock();
        let index = steps.iter().position(|step| step.name == name && step.peer.as_ref() == peer);
        if let Some(index) = index {
            steps[index].update();
            steps[index].running += 1;
        } else {
            let peer = peer.cloned();
            let since = Instant::now();
            steps.push(StepTime { name, peer, took: Duration::ZERO, running: 1, since });
        }
        RunningStep { timeline: Arc::clone(self), index: index.unwrap_or(steps.len() - 1) }
    }

    pub(super) fn include(&self, shared: &Arc<Self>) {
        self.shared.lock().push(Arc::clone(shared));
    }

    /// The steps so far, in the order in which they began. Steps of shared work come first.
    pub fn steps(&self) -> Vec<StepTime> {
        let shared = self.shared.lock();
        let mut all: Vec<StepTime> = Vec::new();
        for timeline in shared.iter().map(|it| &**it).chain([self]) {
            for step in timeline.steps.lock().iter_mut() {
                step.update();
                match all.iter_mut().find(|it| it.name == step.name && it.peer == step.peer) {
                    Some(same) => {
                        same.took += step.took;
                        same.running += step.running;
                    }
                    None => all.push(step.clone()),
                }
            }
        }
        all
    }
}

impl Drop for RunningStep {
    fn drop(&mut self) {
        let step = &mut self.timeline.steps.lock()[self.index];
        step.update();
        step.running -= 1;
    }
}
