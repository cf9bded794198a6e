//! Writes that pass through a step together.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::pending::PendingWrite;
use crate::coordinator::Coordinator;
use crate::coordinator::freshness::Demand;
use crate::layout::Layout;
use crate::peers::calls::CallOptions;
use crate::reach::{Calls, Question};
use crate::runtime::Runtime;
use crate::runtime::generations::Generation;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{KeyAsk, Part};
use starling_protocol::quorum::ReplicaIndex;
use starling_telemetry::Scope;

/// The maximum time reserved for an error to travel back to the forwarding node.
const REFUSAL_TIME: Duration = Duration::from_millis(100);

/// A write between two steps, or a round of writes.
pub(in crate::coordinator) trait Step: Send + 'static {
    /// The write, or the leader of the round.
    fn pending(&self) -> &PendingWrite;
}

/// Writes at the same step. From the queue on, their keys are distinct, and a round of several writes is alone in its
/// bundle.
pub(in crate::coordinator) struct WriteBundle<W> {
    pub(super) driver: WriteDriver,
    pub(super) writes: Vec<W>,
}

/// The facts that all steps of a bundle share.
#[derive(Clone)]
pub(super) struct WriteDriver {
    pub coordinator: Arc<Coordinator>,
    pub layout: Arc<Layout>,
    /// The generation in which the minters were chosen.
    pub generation: Arc<Generation>,
    /// The deadline is the earliest of a bundle's writes, or the latest of a round's. Turns from other replicas belong to
    /// the request id.
    pub terms: CallOptions,
    /// The machine's total time in suspension when the deadline was set. Any later suspension counts against the
    /// deadline.
    pub suspended: Duration,
    /// The keys come from several requests.
    pub is_gathered: bool,
}

impl<W: Step> WriteBundle<W> {
    /// Does `work` in a task, which logs and times it for the requests of the writes.
    pub(super) fn spawn<F>(self, work: impl FnOnce(Self) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let scope = if self.driver.is_gathered {
            Scope::shared(self.writes.iter().map(|write| &write.pending().scope))
        } else {
            self.writes[0].pending().scope.clone()
        };
        let runtime = Arc::clone(&self.driver.coordinator.runtime);
        runtime.tasks.spawn_in(scope, Box::pin(work(self)));
    }

    /// Whether the bundle may wait for a turn or for memory, which requires that it has only one key. Two larger bundles
    /// could deadlock, each holding a turn that the other needs.
    pub(super) fn may_wait(&self) -> bool {
        matches!(&self.writes[..], [only] if !only.pending().origin.has_companions)
    }
}

impl WriteDriver {
    /// Bundles writes in the same epoch and generation, with the earliest of their deadlines.
    pub(super) fn bundle<W: Step>(&self, writes: Vec<W>) -> WriteBundle<W> {
        let mut driver = self.alone(writes[0].pending());
        for write in &writes[1..] {
            driver.terms.deadline = driver.terms.deadline.min(write.pending().deadline());
            driver.is_gathered = self.is_gathered;
        }
        WriteBundle { driver, writes }
    }

    /// Bundles writes that have their turns. The bundle keeps the request id, to which the turns belong.
    pub(super) fn split_off<W: Step>(&self, writes: Vec<W>) -> WriteBundle<W> {
        let is_gathered = self.is_gathered && writes.len() > 1;
        WriteBundle { driver: Self { is_gathered, ..self.clone() }, writes }
    }

    /// The driver for one write, in the same epoch and generation.
    pub(super) fn alone(&self, pending: &PendingWrite) -> Self {
        Self {
            coordinator: Arc::clone(&self.coordinator),
            layout: Arc::clone(&self.layout),
            generation: Arc::clone(&self.generation),
            terms: pending.write.terms.of_calls(self.terms.at),
            suspended: self.suspended,
            is_gathered: false,
        }
    }

    /// Does `work` for one write in a task.
    pub(super) fn spawn_alone<F>(
        &self,
        pending: Box<PendingWrite>,
        work: impl FnOnce(Self, Box<PendingWrite>) -> F,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let scope = pending.scope.clone();
        self.runtime().tasks.spawn_in(scope, Box::pin(work(self.alone(&pending), pending)));
    }

    /// Moves the driver and its writes to the epoch of another layout.
    pub(super) fn move_to<'a>(
        &mut self,
        layout: Arc<Layout>,
        writes: impl Iterator<Item = &'a mut PendingWrite>,
    ) {
        self.terms.at = layout.stamp;
        self.layout = layout;
        for pending in writes {
            pending.move_to(self);
        }
    }

    /// Lets the calls of a shared round run for as long as one of its remaining clients waits.
    pub(super) fn use_latest_deadline<'a>(
        &mut self,
        writes: impl Iterator<Item = &'a PendingWrite>,
    ) {
        let latest = writes.map(PendingWrite::deadline).max();
        self.terms.deadline = latest.unwrap_or(self.terms.deadline);
    }

    pub(super) fn runtime(&self) -> &Runtime {
        &self.coordinator.runtime
    }

    pub(super) fn has(&self, bug: PlantedBug) -> bool {
        self.runtime().instruments.has(bug)
    }

    /// Whether this node has gone on to a later epoch.
    pub(super) fn is_epoch_past(&self) -> bool {
        self.coordinator.layout.is_past(&self.terms.at)
    }

    pub(super) fn is_too_late(&self, deadline: Instant) -> bool {
        self.runtime().is_too_late(deadline, self.suspended)
    }

    pub(super) fn time_left(&self) -> Duration {
        self.terms.deadline.saturating_duration_since(Instant::now())
    }

    /// Call options whose deadline is half of the remaining time, which leaves the other half to later steps.
    pub(super) fn half_time(&self) -> CallOptions {
        let now = Instant::now();
        let deadline = now + self.terms.deadline.saturating_duration_since(now) / 2;
        CallOptions { deadline, ..self.terms.clone() }
    }

    /// The call options for the read driver. With a session, the read times out slightly early, so that its error
    /// reaches the forwarding node in time. Otherwise that node would tell the client that the write may have been
    /// applied.
    pub(super) fn read_terms(&self, pending: &PendingWrite) -> CallOptions {
        let mut terms = self.terms.clone();
        if pending.has_demand() {
            terms.deadline -= (self.time_left() / 10).min(REFUSAL_TIME);
        }
        terms
    }

    pub(super) fn demand_of(&self, pending: &PendingWrite) -> Option<Demand> {
        self.coordinator.demand_of(&pending.path().bucket, &pending.write.terms.freshness)
    }

    /// An empty set of calls about `keys` keys, until the deadline.
    pub(super) fn calls<T: Send + 'static>(&self, keys: usize) -> Calls<T> {
        Calls::new(&self.coordinator.peers, self.terms.clone(), keys)
    }

    /// A request to a replica on behalf of a write.
    pub(super) fn question(&self, pending: &PendingWrite, ask: impl Into<Question>) -> Question {
        let own = &pending.write.terms.request_id;
        let names_request = self.is_gathered || Some(own) != self.terms.request_id.as_ref();
        ask.into().of(names_request.then_some(own))
    }

    pub(super) fn heads_request(&self, pending: &PendingWrite, replica: ReplicaIndex) -> Question {
        let path = pending.path().clone();
        let table = pending.set.vnode_at(replica).table;
        self.question(pending, KeyAsk::Read { path, table, part: Part::Heads })
    }
}
