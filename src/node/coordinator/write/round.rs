//! Writes of one key that share one turn, one read, one commit and one send (correctness, section 2, "Rounds").
//!
//! The result is the same as running the writes in sequence. Each is minted on the record that the previous one left,
//! and its response is built from its own record. The edits of a document become one version instead (`document.rs`).
//! A write that can't proceed leaves the round, and starts again.

use std::slice::Chunks;
use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;
use tokio::time::Instant;

use super::bundle::WriteDriver;
use super::exit::{Exit, ExitReason};
use super::local::WaitingRound;
use super::pending::PendingWrite;
use super::queue::Ticket;
use crate::memory::SMALL_BYTES;
use crate::peers::calls::CallOptions;
use crate::reach::Calls;
use crate::replica::turns::OwnTurn;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::KeyAsk;
use starling_protocol::causality::MOST_RECEIPTS;
use starling_protocol::cluster::StateStamp;
use starling_protocol::document::WriteKind;
use starling_protocol::quorum::ReplicaIndex;
use starling_types::Level;

/// The maximum number of writes in a round. A record has to keep the receipts of all of them.
const MAX_WRITES: usize = MOST_RECEIPTS / 2;

/// The largest body that joins a round. Each write of a round copies the record, with the value that it replaces.
const MAX_BODY_BYTES: usize = SMALL_BYTES / 2;

/// The most memory that the edits of a round may take when they are parsed. A round checks the limits of its document
/// only after its last edit.
const MAX_PARSING_BYTES: usize = 8 << 20;

/// A write that has spent this many rounds continues alone, so that other writes can't starve it.
const MAX_SPENT_ROUNDS: u8 = 2;

/// The timeout of a request to end a turn. If the request is lost, the turn expires a little later anyway.
const END_TIMEOUT: Duration = Duration::from_millis(500);

/// The writes of one key, in the order in which they are minted. The first one is the *leader*. Most rounds have no other.
pub(super) struct Round(SmallVec<Box<PendingWrite>, 1>);

/// The settings that determine which replicas a write asks, and when it is done. The writes of a round agree in them.
#[derive(PartialEq)]
struct RoundKind {
    at: StateStamp,
    level: Level,
    is_sloppy: bool,
    /// The address of the generation in which this node was chosen as the minter.
    generation: usize,
    /// This node was chosen as the first live replica.
    is_at_first_replica: bool,
    replaces_current: bool,
    needs_read: bool,
}

/// Decides which rounds can become one.
pub(super) struct RoundFit {
    kind: RoundKind,
    writes: usize,
    parsing_bytes: usize,
}

impl RoundFit {
    pub(super) fn takes(&self, other: &Self) -> bool {
        self.kind == other.kind
            && self.writes + other.writes <= MAX_WRITES
            && self.parsing_bytes + other.parsing_bytes <= MAX_PARSING_BYTES
    }

    pub(super) const fn add(&mut self, other: &Self) {
        self.writes += other.writes;
        self.parsing_bytes += other.parsing_bytes;
    }
}

impl Round {
    pub(super) fn of(leader: Box<PendingWrite>) -> Self {
        Self(SmallVec::inline([leader]))
    }

    pub(super) fn leader(&self) -> &PendingWrite {
        &self.0[0]
    }

    pub(super) fn leader_mut(&mut self) -> &mut PendingWrite {
        &mut self.0[0]
    }

    pub(super) fn writes(&self) -> &[Box<PendingWrite>] {
        &self.0
    }

    pub(super) fn into_writes(self) -> impl Iterator<Item = Box<PendingWrite>> {
        self.0.into_iter()
    }

    pub(super) fn is_shared(&self) -> bool {
        self.0.len() > 1
    }

    /// The writes, grouped by the version that they become.
    pub(super) fn by_version(&self) -> Chunks<'_, Box<PendingWrite>> {
        self.0.chunks(if self.leader().is_document { self.0.len() } else { 1 })
    }

    pub(super) fn fit(&self, driver: &WriteDriver, is_on_arrival: bool) -> RoundFit {
        let leader = self.leader();
        let kind = RoundKind {
            at: driver.terms.at,
            level: leader.level,
            is_sloppy: leader.is_sloppy,
            generation: Arc::as_ptr(&driver.generation).addr(),
            is_at_first_replica: leader.belongs_to_first_replica() && !is_on_arrival,
            replaces_current: leader.replaces_current(),
            needs_read: leader.needs_read(),
        };
        let parsing_bytes = self.0.iter().map(|pending| pending.memory_to_parse()).sum();
        RoundFit { kind, writes: self.0.len(), parsing_bytes }
    }

    /// Appends the writes of another round. The turn and the read then go on for as long as one of the clients waits.
    pub(super) fn join(&mut self, driver: &mut WriteDriver, other: WaitingRound) {
        let (other_driver, mut other) = other.into_parts();
        let PendingWrite { client, scope, .. } = other.leader_mut();
        client.follow_leader(scope);
        self.leader().client.set_waits_in_round(true);
        self.0.extend(other.0);
        debug_assert!(self.0.len() <= MAX_WRITES, "the record must keep all receipts");
        driver.terms.deadline = driver.terms.deadline.max(other_driver.terms.deadline);
        driver.suspended = driver.suspended.min(other_driver.suspended);
    }

    /// Ends the wait of a shared round. Moves to `exits` the writes for which `reason_of` has a reason, and those whose own
    /// deadlines have passed. `None` if no write is left.
    pub(super) fn end_wait(
        self,
        driver: &WriteDriver,
        exits: &mut Vec<Exit>,
        reason_of: impl Fn(&PendingWrite) -> Option<ExitReason>,
    ) -> Option<Self> {
        let mut staying = SmallVec::with_capacity(self.0.len());
        for pending in self.0 {
            pending.client.set_waits_in_round(false);
            let is_late =
                driver.is_too_late(pending.deadline()) && !driver.has(PlantedBug::DeadlinesBundled);
            let timeout = || is_late.then(|| pending.unminted_timeout().into());
            match reason_of(&pending).or_else(timeout) {
                Some(reason) => exits.push(Exit { pending, reason }),
                None => staying.push(pending),
            }
        }
        (!staying.is_empty()).then_some(Self(staying))
    }
}

impl PendingWrite {
    pub(super) fn is_large(&self) -> bool {
        self.value().is_some_and(|value| value.body.len() > MAX_BODY_BYTES)
    }

    pub(super) fn may_share_round(&self) -> bool {
        // Of a document's writes, only edits without a context may join. A round creates a single version, so the
        // context returned to a PUT would also cover writes that its client has not seen.
        let is_plain_edit = self.write.kind == WriteKind::Edit && self.replaces_current();
        // Conditional writes don't join: their error could expose an earlier write of the round that is not durable
        // yet.
        self.past.spent_rounds < MAX_SPENT_ROUNDS
            && !self.is_large()
            && !self.has_demand()
            && self.write.mutation.conditions.is_empty()
            && (!self.is_document || is_plain_edit)
            && !self.past.distrusts_own_record
    }
}

/// Keeps the other writes of a key waiting, until a round is stored or all its writes have left.
#[derive(Default)]
pub(super) struct KeyHold {
    pub turn: HeldTurn,
    /// The next round in this node's queue waits for this one.
    pub ticket: Option<Ticket<WaitingRound>>,
}

/// The turn of a round (`node/replica/turns.rs`).
#[derive(Default)]
pub(super) enum HeldTurn {
    /// The round needs no turn, or no replica could grant one.
    #[default]
    None,
    /// This node granted the turn. Dropping the guard ends it.
    Own(OwnTurn),
    /// This replica granted the turn. It ends when the round's record arrives there.
    Given(ReplicaIndex),
    /// The write is expected to fail, so it has returned its turn. It starts again if its conditions hold after all.
    Returned,
}

impl KeyHold {
    /// Ends the hold of a round that was not minted. `pending` is one of its writes.
    pub(super) fn release(self, driver: &WriteDriver, pending: &PendingWrite) {
        let HeldTurn::Given(giver) = self.turn else { return };
        let terms = CallOptions { deadline: Instant::now() + END_TIMEOUT, ..driver.terms.clone() };
        let path = pending.path().clone();
        let end = KeyAsk::Turn { path, table: pending.set.vnode.table, is_over: true };
        let mut calls = Calls::new(&driver.coordinator.peers, terms, 1);
        calls.ask(pending.set.peer(giver), (), driver.question(pending, end));
        calls.finish_elsewhere(|(), _| {});
    }
}
