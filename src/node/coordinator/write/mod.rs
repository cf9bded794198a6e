//! The driver of quorum writes, for one key or many (correctness, sections 2 and 3).
//!
//! ```text
//!                           ┌─ here ──────▶ queue ─▶ pre-read ─▶ mint ─▶ replicate
//! gather ─▶ choose minters ─┤
//!                           └─ elsewhere ─▶ probe ─▶ forward
//! ```
//!
//! Writes pass through these steps as a [`WriteBundle`], with one message for each node and one commit. A write that
//! can't proceed gets an [`ExitReason`] and leaves its bundle, so that it blocks no other write. It then fails, or restarts
//! in a new bundle. A request begins as a bundle of its own, and simultaneous requests are gathered into one. Writes
//! that have to wait for their key share a *round*.
//!
//! Each bundle runs in its own task, so a client's disconnect does not cancel it. Sends that the client did not wait
//! for continue until the deadline.

mod arrival;
mod bundle;
mod conditions;
mod document;
mod forward;
mod increment;
mod mint;
mod minter;
mod own_records;
mod pre_read;
mod probe;
mod queue;
mod replicate;
mod retried;
mod round;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

pub(super) use self::arrival::BusyKeys;
pub(super) use self::bundle::WriteBundle;
use self::bundle::{ExitReason, PendingWrite, WriteOrigin, unbegun};
pub(crate) use self::bundle::{WriteOutcome, WriteRoute};
pub(super) use self::queue::KeyQueues;
pub(super) use self::round::WriteRound;
use crate::coordinator::Coordinator;
use crate::coordinator::inbox::{Gathered, KEY_BYTES};
use crate::layout::Layout;
use crate::operation::Write;
use crate::peers::calls::CallOptions;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{ProbedHeads, Refusal};
use starling_protocol::cluster::StateStamp;
use starling_protocol::operation::{OperationError, WriteAnswer};
use starling_telemetry::Scope;

/// How long after its deadline a client's write may still report why it failed.
const ANSWER_MARGIN: Duration = Duration::from_millis(100);

/// The margin for a forwarded write. Its sender waits only a little longer than the deadline.
const FORWARDED_MARGIN: Duration = Duration::from_millis(5);

/// A gathered bundle has room for this many writes before it grows.
const USUAL_WRITES: usize = 16;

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

    /// Writes keys that another node has forwarded in one message.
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
        let (deadline, request_id) = (first.terms.deadline, Some(first.terms.request_id.clone()));
        let is_gathered = writes.iter().any(|it| Some(&it.terms.request_id) != request_id.as_ref());
        let origin = WriteOrigin {
            route,
            is_of_batch: writes.len() > 1 && !is_gathered,
            has_companions: is_gathered
                && writes.iter().any(|it| it.mutation.path != first.mutation.path),
        };
        let mut bundle = WriteBundle {
            coordinator: Arc::clone(self),
            layout: Arc::clone(layout),
            generation: self.runtime.generations.current(),
            terms: CallOptions { at: layout.stamp, deadline, request_id },
            suspended: self.runtime.suspended(),
            is_gathered,
            is_round: false,
            writes: Vec::with_capacity(writes.len()),
        };
        let scope = Scope::present();
        let awaited: Vec<_> = writes.into_iter().map(|it| bundle.add(it, origin, &scope)).collect();
        let added = awaited.iter().zip(probed).filter(|(awaited, _)| awaited.is_ok());
        for (pending, (_, probed)) in bundle.writes.iter_mut().zip(added) {
            if let Some(probed) = probed {
                pending.take_probed_heads(*probed, &self.runtime.instruments);
            }
        }
        // A batch is a bundle already.
        if awaited.len() > 1 && !origin.is_forwarded() {
            bundle.start()
        } else {
            bundle.gather()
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

impl Gathered for WriteBundle {
    fn terms(&mut self) -> &mut CallOptions {
        &mut self.terms
    }

    fn bytes(&self) -> usize {
        self.writes.iter().map(|pending| pending.value_bytes().max(KEY_BYTES)).sum()
    }

    fn join(&mut self, mut other: Self) {
        self.suspended = self.suspended.min(other.suspended);
        self.is_gathered = true;
        self.writes.reserve(USUAL_WRITES.saturating_sub(self.writes.len()));
        self.writes.append(&mut other.writes);
    }

    /// Chooses the minter of each write, and starts a task for the writes of each minter.
    fn start(mut self) {
        self.generation = self.coordinator.runtime.generations.current();
        if self.generation.is_paused && !self.writes.is_empty() {
            return self.spawn(|bundle| {
                Box::pin(async move {
                    bundle.generation.ended().await;
                    bundle.start();
                })
            });
        }
        if self.coordinator.runtime.instruments.has(PlantedBug::WaitingWritesStay) {
            self.generation = Arc::default();
        }
        self.choose_minters();
        self.handle_exits();
        while let Some(forwarded) = self.split_off_forwarded() {
            forwarded.spawn(|mut bundle| {
                Box::pin(async move {
                    bundle.probe_minter().await;
                    bundle.handle_exits();
                    bundle.forward().await;
                    bundle.handle_exits();
                })
            });
        }
        self.split_off_slow_reads();
        self.enter_queues();
        if !self.writes.is_empty() {
            self.write_here();
        }
    }
}

impl WriteBundle {
    /// Starts the bundle together with simultaneous ones. A large value would delay those.
    fn gather(self) {
        let coordinator = Arc::clone(&self.coordinator);
        let (inbox, runtime) = (&coordinator.writes, &coordinator.runtime);
        let takes = |first: &PendingWrite| inbox.takes(runtime, &first.scope);
        match self.writes.first().is_some_and(takes)
            && !self.writes.iter().any(PendingWrite::is_large)
        {
            true => inbox.add(runtime, self),
            false => self.start(),
        }
    }

    /// Lets each write that has to read a sick replica do so before it takes its turn, or all writes of its key would
    /// wait for that replica. Such a write leads no round, because later writes can't share its read.
    fn split_off_slow_reads(&mut self) {
        if !self.writes.iter().any(PendingWrite::has_slow_read) {
            return;
        }
        let slow: Vec<PendingWrite> = self.writes.extract_if(.., |it| it.has_slow_read()).collect();
        for pending in slow {
            if pending.origin.has_companions {
                pending.send_back();
                continue;
            }
            self.with(vec![pending]).spawn(|mut bundle| {
                Box::pin(async move {
                    bundle.read_sick_replicas().await;
                    bundle.write_here();
                })
            });
        }
    }

    fn write_here(self) {
        self.spawn(|mut bundle| Box::pin(async move { bundle.read_and_store(Vec::new()).await }));
    }

    /// Takes the turns, reads, mints and replicates. `followers` share the round of the bundle's only write.
    async fn read_and_store(&mut self, mut followers: Vec<Self>) {
        let prefetch = self.prefetch_own_records();
        tokio::select! {
            biased;
            () = self.pre_read(&mut followers) => {}
            never = prefetch => match never {},
        }
        if !followers.is_empty() {
            self.add_followers(followers);
        }
        self.store().await;
    }

    /// Stores writes that have their turns and heads, in a bundle of their own. It keeps the request id, to which the
    /// turns belong.
    fn split_off(&self, writes: Vec<PendingWrite>) {
        Self { terms: self.terms.clone(), ..self.with(writes) }.spawn(|mut bundle| {
            Box::pin(async move {
                bundle.end_pre_read().await;
                bundle.store().await;
            })
        });
    }

    async fn store(&mut self) {
        if self.writes.len() > 1 && !self.is_round {
            Box::pin(self.warm_own_records()).await;
        }
        if !self.writes.is_empty() {
            let unfinished = self.generation.begin_mint();
            let (minted, committed, _sending) = self.mint().await;
            let lacking: Vec<PendingWrite> =
                self.writes.extract_if(.., |it| it.share.is_lacking()).collect();
            lacking.into_iter().for_each(|pending| self.split_off(vec![pending]));
            self.handle_exits();
            self.replicate(minted, committed, unfinished).await;
        }
    }

    /// Removes the writes with an exit reason from the bundle, and handles each exit reason. None of these writes was minted.
    fn handle_exits(&mut self) {
        if self.writes.iter().all(|pending| pending.exit.is_none()) {
            return;
        }
        let mut leaving: Vec<PendingWrite> =
            self.writes.extract_if(.., |pending| pending.exit.is_some()).collect();
        self.end_turns(&mut leaving);
        // If the epoch has changed, restart the writes in the new one. Forwarded writes are restarted by their sender
        // instead.
        let may_start_over =
            self.coordinator.layout.is_past(&self.terms.at) && Instant::now() < self.terms.deadline;
        let (mut again, mut later) = (Vec::new(), Vec::new());
        for mut pending in leaving {
            pending.joined = None;
            pending.set_waiting(false);
            match pending.exit.take().expect("only writes with an exit reason were removed") {
                ExitReason::Done(receipt) => {
                    self.with(vec![pending]).spawn(|it| Box::pin(it.answer_retried(receipt)));
                }
                ExitReason::LeftRound => self.start_again(pending),
                _ if may_start_over && !pending.origin.is_forwarded() => later.push(pending),
                ExitReason::SteppedAside => pending.send_back(),
                ExitReason::Closed => later.push(pending),
                ExitReason::MustWait if pending.origin.has_companions => pending.send_back(),
                ExitReason::MustWait => self.with(vec![pending]).start(),
                ExitReason::Again => again.push(pending),
                ExitReason::NoMinter => {
                    self.with(vec![pending]).spawn(|it| Box::pin(it.keep_as_hint()))
                }
                ExitReason::Failed(error) => self.fail_or_retry(pending, *error),
            }
        }
        for bundle in self.regroup(again) {
            bundle.start();
        }
        for bundle in self.regroup(later) {
            bundle.spawn(|it| Box::pin(it.start_in_next_epoch()));
        }
    }

    /// Bundles writes that have left. Those of a round may have any deadlines, so each gets a bundle of its own.
    fn regroup(&self, writes: Vec<PendingWrite>) -> Vec<Self> {
        if self.is_round || writes.is_empty() {
            writes.into_iter().map(|pending| self.with(vec![pending])).collect()
        } else {
            vec![self.with(writes)]
        }
    }

    /// Fails a write, or retries it after a pause if its session is ahead of the replicas. The write has released its
    /// turn, so the pause blocks no other write.
    fn fail_or_retry(&self, mut pending: PendingWrite, error: OperationError) {
        let is_ahead = matches!(error, OperationError::SessionAhead(_)) && pending.is_minted_here();
        let Some(pause) =
            pending.session_retries.next_pause(self.terms.deadline).filter(|_| is_ahead)
        else {
            return pending.answer(Err(unbegun(error)));
        };
        self.with(vec![pending]).spawn(|bundle| {
            Box::pin(async move {
                sleep(pause).await;
                bundle.start();
            })
        });
    }

    async fn start_in_next_epoch(mut self) {
        let current = Arc::clone(&self.coordinator.layout);
        let next = current.present.wait_for(|present| *present != Some(self.terms.at));
        let layout = timeout_at(self.terms.deadline, next).await.map(|()| current.serving());
        if let Ok(Ok(layout)) = layout {
            self.move_to(layout);
            return self.start();
        }
        let error = layout.ok().and_then(Result::err);
        for pending in &mut self.writes {
            let bucket = &pending.write.mutation.path.bucket;
            let why =
                format!("the properties of bucket {bucket} are being changed; retry in a moment");
            let error = error.clone().unwrap_or(OperationError::NotReady(why));
            pending.answer(Err(unbegun(error)));
        }
    }
}
