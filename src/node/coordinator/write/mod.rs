//! The driver of quorum writes, for one key or many (correctness, sections 2 and 3).
//!
//! ```text
//!                                        ┌─ elsewhere ─▶ RemoteWrite ─▶ probe ─▶ forward
//! NewWrite ─▶ gather ─▶ choose a minter ─┤
//!                                        └─ here ─▶ LocalRound ─▶ queue ─▶ turn and read ─┐
//!                                                                                         │
//!                        response ◀─ replicate ◀─ MintedRound ◀─ mint ◀─ ReadRound ◀──────┘
//! ```
//!
//! Each capitalised name is the type of a write between two steps. It has the [`PendingWrite`], and the data for the next
//! step. A forwarded write begins as a `NewWrite` again at its minter.
//!
//! Writes pass through the steps as a [`WriteBundle`], with one message for each node and one commit. A request begins as
//! a bundle of its own, and simultaneous requests are gathered into one. Writes of the same key share a *round* instead.
//! A write that can't proceed leaves its bundle, so that it blocks no other write (`exit.rs`).
//!
//! Three things keep the writes of a key apart. Only the first is exclusive: the others end after a second at most.
//!
//! - The key's *lock* makes the check of a write's conditions and its commit one step on one replica.
//! - A *turn* at the first live replica orders the writes of all minters, so that each read sees the write before.
//! - A *ticket* of the key's queue makes this node's later writes wait, so that they form a round.
//!
//! Each bundle runs in its own task, so a client's disconnect does not cancel it. Sends that the client did not wait
//! for continue until the deadline.

mod admission;
mod bundle;
mod conditions;
mod document;
mod edit;
mod exit;
mod forward;
mod hinted;
mod local;
mod mint;
mod minter;
mod pending;
mod pre_read;
mod probe;
mod queue;
mod replicate;
mod response;
mod retried;
mod round;

use std::sync::Arc;
use std::time::Duration;

pub(super) use self::bundle::WriteBundle;
use self::bundle::{Step, WriteDriver};
use self::exit::Exit;
use self::forward::RemoteWrite;
use self::local::LocalRound;
pub(super) use self::local::WaitingRound;
pub(super) use self::minter::BusyKeys;
use self::minter::{Minter, choose_minter};
pub(crate) use self::pending::WriteRoute;
use self::pending::{PendingWrite, WriteOrigin, WriteOutcome, unbegun};
pub(super) use self::queue::KeyQueues;
use crate::coordinator::Coordinator;
use crate::coordinator::inbox::{Gathered, KEY_BYTES};
use crate::layout::Layout;
use crate::operation::Write;
use crate::peers::calls::CallOptions;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{ProbedHeads, Refusal};
use starling_protocol::cluster::StateStamp;
use starling_protocol::operation::{OperationError, WriteAnswer};
use starling_protocol::quorum::ReadHeads;
use starling_telemetry::Scope;

/// How long after its deadline a client's write may still report why it failed.
const ANSWER_MARGIN: Duration = Duration::from_millis(100);

/// The margin for a forwarded write. Its sender waits only a little longer than the deadline.
const FORWARDED_MARGIN: Duration = Duration::from_millis(5);

/// A gathered bundle has room for this many writes before it grows.
const USUAL_WRITES: usize = 16;

/// A write that has no minter yet.
pub(super) struct NewWrite {
    pending: Box<PendingWrite>,
    /// The heads that have come with a forwarded write.
    probed: Option<Box<ReadHeads>>,
}

impl Step for NewWrite {
    fn pending(&self) -> &PendingWrite {
        &self.pending
    }
}

impl Coordinator {
    /// Writes distinct keys for one client request.
    pub(crate) async fn write_all(
        self: &Arc<Self>,
        writes: Vec<Write>,
    ) -> Vec<Result<WriteAnswer, OperationError>> {
        let layout = match self.layout.coordinating() {
            Ok(layout) => layout,
            Err(error) => return vec![Err(error); writes.len()],
        };
        let _serving = self.runtime.clients.serve_timed();
        let outcomes = self.coordinate(&layout, writes, Vec::new(), WriteRoute::Direct).await;
        let outcomes = outcomes.into_iter().map(|it| it.expect("no client's write is sent back"));
        outcomes.map(|outcome| outcome.map_err(|failure| *failure.error)).collect()
    }

    /// Writes keys that another node has forwarded in one message. A refused write was not begun.
    pub(crate) async fn write_forwarded(
        self: &Arc<Self>,
        at: &StateStamp,
        writes: Vec<(Write, Option<Box<ProbedHeads>>)>,
        route: WriteRoute,
    ) -> Vec<Result<WriteOutcome, Refusal>> {
        let layout = match self.layout.serving_at(at) {
            Ok(layout) => layout,
            Err(refusal) => return vec![Err(refusal); writes.len()],
        };
        let sent_back = || {
            let notice = layout.this().health.notice();
            if notice.slow.is_some() { Refusal::Sick(notice) } else { Refusal::Later }
        };
        let result_of = |outcome: Option<WriteOutcome>| match outcome.ok_or_else(sent_back)? {
            // The epoch changed before the mint. Tell the forwarding node to retry in the new epoch.
            Err(failure) if failure.is_unbegun && self.layout.is_past(at) => {
                Err(Refusal::StaleEpoch)
            }
            // `Overloaded` is never sent between nodes.
            Err(failure) if matches!(*failure.error, OperationError::Overloaded) => {
                Err(Refusal::TooLate)
            }
            outcome => Ok(outcome),
        };
        let (writes, probed) = writes.into_iter().unzip();
        self.coordinate(&layout, writes, probed, route).await.into_iter().map(result_of).collect()
    }

    /// Starts a bundle, and waits for the outcome of each write. The outcomes arrive by the deadline, unless a disk
    /// hangs. A forwarded write has none if it is sent back. `probed` is empty, or has an entry for each write.
    async fn coordinate(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        writes: Vec<Write>,
        probed: Vec<Option<Box<ProbedHeads>>>,
        route: WriteRoute,
    ) -> Vec<Option<WriteOutcome>> {
        let Some(first) = writes.iter().min_by_key(|write| write.terms.deadline) else {
            return Vec::new();
        };
        let is_gathered = writes.iter().any(|it| it.terms.request_id != first.terms.request_id);
        let origin = WriteOrigin {
            route,
            is_of_batch: writes.len() > 1 && !is_gathered,
            has_companions: is_gathered
                && writes.iter().any(|it| it.mutation.path != first.mutation.path),
        };
        let driver = WriteDriver {
            coordinator: Arc::clone(self),
            layout: Arc::clone(layout),
            generation: self.runtime.generations.current(),
            terms: first.terms.of_calls(layout.stamp),
            suspended: self.runtime.suspended(),
            is_gathered,
        };
        let mut bundle = WriteBundle { driver, writes: Vec::with_capacity(writes.len()) };
        let mut awaited = Vec::with_capacity(writes.len());
        let scope = Scope::present();
        let mut probed = probed.into_iter();
        for write in writes {
            let probed = probed.next().flatten();
            let begun = PendingWrite::new(&bundle.driver, write, origin, &scope);
            awaited.push(begun.map(|(pending, awaited)| {
                let probed = probed.and_then(|it| probe::received(&bundle.driver, &pending, *it));
                bundle.writes.push(NewWrite { pending, probed });
                awaited
            }));
        }
        // A batch is a bundle already.
        if awaited.len() > 1 && !origin.is_forwarded() {
            bundle.route();
        } else {
            bundle.gather();
        }
        let margin = if origin.is_forwarded() { FORWARDED_MARGIN } else { ANSWER_MARGIN };
        let mut outcomes = Vec::with_capacity(awaited.len());
        for awaited in awaited {
            outcomes.push(match awaited {
                Err(error) => Some(Err(unbegun(error))),
                Ok(awaited) => awaited.outcome(layout, margin).await,
            });
        }
        outcomes
    }
}

impl WriteBundle<NewWrite> {
    /// Starts the bundle together with simultaneous ones. A large value would delay those.
    fn gather(self) {
        let coordinator = Arc::clone(&self.driver.coordinator);
        let Coordinator { writes: inbox, runtime, .. } = &*coordinator;
        let is_taken = |first: &NewWrite| inbox.takes(runtime, &first.pending.scope);
        if self.writes.first().is_some_and(is_taken)
            && !self.writes.iter().any(|write| write.pending.is_large())
        {
            inbox.add(runtime, self);
        } else {
            self.route();
        }
    }

    /// Chooses the minter of each write, and starts a task for the writes of each minter.
    fn route(mut self) {
        self.driver.generation = self.driver.runtime().generations.current();
        if self.driver.generation.is_paused && !self.writes.is_empty() {
            return self.spawn(|bundle| async move {
                bundle.driver.generation.ended().await;
                bundle.route();
            });
        }
        let Self { mut driver, writes } = self;
        if driver.has(PlantedBug::WaitingWritesStay) {
            driver.generation = Arc::default();
        }
        let mut local = Vec::with_capacity(writes.len());
        let mut remote = Vec::new();
        let mut exits = Vec::new();
        for mut write in writes {
            match choose_minter(&driver, &mut write.pending) {
                Ok(Minter::Here { is_on_arrival }) => {
                    local.push(LocalRound::new(write, is_on_arrival));
                }
                // Heads that came with the write were meant for this node, and are not passed on.
                Ok(Minter::Remote(minter)) => remote.push(RemoteWrite::new(write.pending, minter)),
                Err(reason) => exits.push(Exit { pending: write.pending, reason }),
            }
        }
        driver.handle_exits(exits);
        forward::start(&driver, remote);
        WriteBundle { driver, writes: local }.enter_queues();
    }
}

impl Gathered for WriteBundle<NewWrite> {
    fn terms(&mut self) -> &mut CallOptions {
        &mut self.driver.terms
    }

    fn bytes(&self) -> usize {
        let values = self.writes.iter().map(|write| write.pending.value());
        values.map(|value| value.map_or(0, |value| value.memory_bytes()).max(KEY_BYTES)).sum()
    }

    fn join(&mut self, mut other: Self) {
        self.driver.suspended = self.driver.suspended.min(other.driver.suspended);
        self.driver.is_gathered = true;
        self.writes.reserve(USUAL_WRITES.saturating_sub(self.writes.len()));
        self.writes.append(&mut other.writes);
    }

    fn start(self) {
        self.route();
    }
}
