//! Forwards writes to their minter (correctness, section 2, "Who mints otherwise"). It receives them in
//! `handler/keys.rs`, which calls `write_forwarded`.
//!
//! A write is minted once. So the next replica is tried only if the one before has provably not begun the write: nothing
//! reached its connection, or it refused before minting. In every other case the client is told that the write may have
//! been applied.

use std::sync::Arc;

use super::bundle::{Step, WriteBundle, WriteDriver};
use super::exit::{Exit, ExitReason};
use super::minter::ChosenReplica;
use super::pending::{PendingWrite, WriteOutcome, begun};
use super::probe::{self, Probed};
use crate::layout::Peer;
use crate::peers::calls::PeerFailure;
use crate::reach::{Answered, CallAnswer};
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{ForwardedWrite, KeyAnswer, KeyAsk, ProbedHeads, Refusal};
use starling_peer::{CallError, NotSentReason};
use starling_protocol::operation::{OperationError, ReplicaOutcome};
use starling_types::OperationId;

/// A write that another node mints.
pub(super) struct RemoteWrite {
    pending: Box<PendingWrite>,
    pub minter: ChosenReplica,
}

impl Step for RemoteWrite {
    fn pending(&self) -> &PendingWrite {
        &self.pending
    }
}

/// Starts a task for each group of writes that share a message.
pub(super) fn start(driver: &WriteDriver, mut writes: Vec<RemoteWrite>) {
    while !writes.is_empty() {
        let mut group = Vec::with_capacity(writes.len());
        let first = writes.remove(0);
        group.extend(writes.extract_if(.., |other| {
            Arc::ptr_eq(other.peer(), first.peer())
                && (!driver.is_gathered || wait_alike(&other.pending, &first.pending))
        }));
        group.insert(0, first);
        driver.bundle(group).spawn(WriteBundle::forward);
    }
}

/// Whether two writes wait for the same replicas. The minter responds to all writes of a message at once, so a silent replica
/// would otherwise hold up a request that does not need it.
fn wait_alike(one: &PendingWrite, other: &PendingWrite) -> bool {
    let is_shared = |peer| other.set.peers.iter().any(|it| Arc::ptr_eq(it, peer));
    one.level == other.level
        && one.is_sloppy == other.is_sloppy
        && one.set.places() == other.set.places()
        && one.set.peers.iter().all(is_shared)
        && !one.has_demand()
        && !other.has_demand()
}

impl WriteBundle<RemoteWrite> {
    /// Probes the minter, and sends it the writes. Responds to the client for each write that the minter has begun, or may
    /// have.
    async fn forward(self) {
        let probed = probe::run(&self).await;
        let Self { driver, writes } = self;
        let exits = match probed {
            Probed::Silent => {
                writes.into_iter().map(|write| write.pass(ReplicaOutcome::Timeout, None)).collect()
            }
            Probed::Kept(_) if driver.generation.has_ended() => {
                writes.into_iter().map(|write| write.exit(ExitReason::Again)).collect()
            }
            Probed::Kept(heads) => send(&driver, writes, heads).await,
        };
        driver.handle_exits(exits);
    }
}

/// Returns the writes that the minter has provably not begun. `heads` is empty, or has an entry for each write.
async fn send(
    driver: &WriteDriver,
    writes: Vec<RemoteWrite>,
    heads: Vec<Option<ProbedHeads>>,
) -> Vec<Exit> {
    if driver.is_too_late(driver.terms.deadline) {
        let outcome = PeerFailure::Refused(Refusal::TooLate).outcome();
        return writes.into_iter().map(|write| write.pass(outcome, None)).collect();
    }
    let mut calls = driver.calls(writes.len());
    let mut heads = heads.into_iter();
    for write in writes {
        let minter = Arc::clone(write.peer());
        let question =
            driver.question(&write.pending, write.request(driver, heads.next().flatten()));
        calls.ask(&minter, write, question);
    }
    let mut exits = Vec::new();
    while let Some((write, answer)) = calls.next().await {
        exits.extend(write.take_response(driver, answer));
    }
    exits
}

impl RemoteWrite {
    pub(super) const fn new(pending: Box<PendingWrite>, minter: ChosenReplica) -> Self {
        Self { pending, minter }
    }

    pub(super) fn peer(&self) -> &Arc<Peer> {
        self.pending.set.peer(self.minter.replica)
    }

    fn request(&self, driver: &WriteDriver, heads: Option<ProbedHeads>) -> KeyAsk {
        let PendingWrite { write, past, .. } = &*self.pending;
        // If the minter has rejected this write as too late, its clock is ahead. Compute the deadline from that clock.
        let clock_ms = past.search.corrections.clock_ms;
        let now_ms = clock_ms.unwrap_or_else(|| driver.runtime().shared_ms());
        let forwarded = Box::new(ForwardedWrite {
            operation: OperationId::new(driver.runtime().random.u128()),
            mutation: write.mutation.clone(),
            level: self.pending.level,
            sloppy: self.pending.is_sloppy,
            intent: write.intent,
            lifespan: write.lifespan,
            deadline_ms: now_ms.saturating_add(driver.time_left().as_millis() as u64),
            kind: write.kind,
            sender: write.sender.filter(|_| self.pending.is_document),
            session: write.terms.freshness.session.as_deref().cloned(),
        });
        match heads {
            _ if self.minter.is_last_resort => KeyAsk::MintAsLastResort(forwarded),
            Some(heads) => KeyAsk::MintAfterRead(forwarded, Box::new(heads)),
            None => KeyAsk::Mint(forwarded),
        }
    }

    /// Responds to the client, unless the minter has provably not begun the write.
    fn take_response(mut self, driver: &WriteDriver, answer: Answered) -> Option<Exit> {
        let corrections = &mut self.pending.past.search.corrections;
        let outcome = match answer {
            Ok(CallAnswer::Key(KeyAnswer::Minted(outcome))) => (*outcome).into(),
            Err(PeerFailure::Refused(Refusal::Unlearnt)) if !corrections.was_taught => {
                corrections.was_taught = true;
                return Some(self.exit(ExitReason::Again));
            }
            Err(PeerFailure::Refused(Refusal::LateByClock(theirs_ms)))
                if corrections.clock_ms.is_none() =>
            {
                corrections.clock_ms = Some(theirs_ms);
                return Some(self.exit(ExitReason::Again));
            }
            // A sick minter is not passed: it may return, or be the last resort.
            Err(PeerFailure::Refused(Refusal::Later | Refusal::Sick(_))) => {
                return Some(self.exit(ExitReason::Alone));
            }
            Err(PeerFailure::Transport(CallError::NotSent(NotSentReason::QueueFull)))
                if self.pending.keeps_busy_minter() =>
            {
                return Some(self.exit(OperationError::Overloaded.into()));
            }
            Err(failure) if failure.is_out_of_reach() => {
                return Some(self.pass(ReplicaOutcome::Down, None));
            }
            Err(failure)
                if failure.is_unbegun() || driver.has(PlantedBug::MintTwiceOnStartingOver) =>
            {
                return Some(self.pass(failure.outcome(), None));
            }
            Ok(_) | Err(_) => self.maybe_begun(),
        };
        match outcome {
            Err(failure) if failure.is_unbegun => Some(match outcome_if_passed(&failure.error) {
                Some(outcome) => self.pass(outcome, Some(failure.error)),
                None => self.exit(ExitReason::Failed(failure.error)),
            }),
            outcome => {
                self.pending.client.answer(outcome);
                None
            }
        }
    }

    fn exit(self, reason: ExitReason) -> Exit {
        Exit { pending: self.pending, reason }
    }

    /// Leaves the minter for the next replica.
    fn pass(mut self, outcome: ReplicaOutcome, why: Option<Box<OperationError>>) -> Exit {
        let reason = self.pending.pass_minter(self.minter.replica, outcome, why);
        self.exit(reason)
    }

    /// The error for a write whose minter did not respond, and may have minted it.
    fn maybe_begun(&self) -> WriteOutcome {
        let mut reports = self.pending.reports();
        reports.set(self.minter.replica, ReplicaOutcome::Timeout);
        let reached = reports.reached(&self.pending.set, 0, self.pending.required());
        Err(begun(OperationError::Timeout { reached, maybe_applied: true, context: None }))
    }
}

/// The outcome to report for a replica that has rejected a write. `None` if no other replica should be tried.
fn outcome_if_passed(error: &OperationError) -> Option<ReplicaOutcome> {
    match error {
        OperationError::DiskFull { .. } => Some(ReplicaOutcome::DiskFull),
        // Behind very slow links, a replica takes the others for down.
        OperationError::NotReady(_) | OperationError::Unavailable(_) => Some(ReplicaOutcome::Error),
        // The replica itself refused: its store failed, or its vnode is not in the expected state.
        OperationError::LevelNotReached { reached, .. } if reached.acks.got == 0 => {
            Some(ReplicaOutcome::Error)
        }
        _ => None,
    }
}
