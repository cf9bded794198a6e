//! Writes of one key that share a round: one turn, one read, one commit and one send (correctness, section 2, "Rounds").
//!
//! ```text
//! queue ─▶ turn and read, by the leader ─▶ mint each write, in one batch ─▶ replicate the last record
//! ```
//!
//! The result is the same as running the writes in sequence. Each is minted on the record that the previous one left,
//! and its response is built from its own record. A write that can't proceed leaves the round, and restarts. The edits
//! of a document become one version instead (`document.rs`).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::coordinator::inbox::Gathered;
use crate::coordinator::write::bundle::{ExitReason, OwnRecord, PendingWrite, WriteBundle};
use crate::coordinator::write::queue::{Round, Ticket};
use crate::coordinator::write::retried::refuse_known;
use crate::layout::Place;
use crate::memory::SMALL_BYTES;
use crate::replica::turns::TurnKind;
use crate::runtime::instruments::PlantedBug;
use starling_protocol::causality::MOST_RECEIPTS;
use starling_protocol::cluster::StateStamp;
use starling_protocol::document::WriteKind;
use starling_protocol::operation::Seen;
use starling_telemetry::Scope;
use starling_types::Level;

/// The maximum number of writes in a round. A record has to keep the receipts of all of them.
const MAX_WRITES: usize = MOST_RECEIPTS / 2;

/// The largest body that joins a round. Each write of a round copies the record, with the value that it replaces.
const MAX_BODY_BYTES: usize = SMALL_BYTES / 2;

/// The most memory that the edits of a round may take when they are parsed. A round checks the limits of its document
/// only after its last edit.
const MAX_PARSING_BYTES: usize = 8 << 20;

/// A write that has dropped out of this many rounds continues alone, so that other writes can't starve it.
const MAX_LEFT_ROUNDS: u8 = 2;

/// The longest wait for earlier rounds. Their turn ends after that time anyway.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(1);

/// The longest wait of writes that need no turn, for a round that may be held up by its turn or its read.
const TURNLESS_TIMEOUT: Duration = Duration::from_millis(100);

/// The writes that have joined a leader.
pub(in crate::coordinator) struct WriteRound {
    kind: RoundKind,
    followers: Vec<WriteBundle>,
    /// The memory for parsing the round's edits.
    parsing_bytes: usize,
}

/// The settings that determine which replicas a write asks, and when it is done.
#[derive(PartialEq)]
struct RoundKind {
    at: StateStamp,
    level: Level,
    is_sloppy: bool,
    /// The address of the generation in which this node was chosen as the minter.
    generation: usize,
    needs_first_replica: bool,
    replaces_current: bool,
    needs_read: bool,
}

impl Round for WriteRound {
    type Write = WriteBundle;

    fn led_by(leader: &WriteBundle) -> Self {
        let parsing_bytes = leader.writes[0].memory_to_parse();
        Self { kind: leader.round_kind(), followers: Vec::new(), parsing_bytes }
    }

    fn takes(&self, bundle: &WriteBundle) -> bool {
        self.followers.len() + 1 < MAX_WRITES
            && bundle.round_kind() == self.kind
            && self.parsing_bytes + bundle.writes[0].memory_to_parse() <= MAX_PARSING_BYTES
    }

    fn add(&mut self, mut bundle: WriteBundle) {
        let pending = &mut bundle.writes[0];
        pending.joined = pending.scope.step("round", None);
        pending.set_waiting(true);
        self.parsing_bytes += pending.memory_to_parse();
        self.followers.push(bundle);
    }
}

impl PendingWrite {
    pub(super) fn is_large(&self) -> bool {
        self.write.mutation.content.value().is_some_and(|value| value.body.len() > MAX_BODY_BYTES)
    }

    pub(super) fn value_bytes(&self) -> usize {
        self.write.mutation.content.value().map_or(0, |value| value.memory_bytes())
    }

    /// A write goes alone if it has no ticket: it can't share a round on a busy key, or it reads a sick replica.
    pub(super) fn turn_kind(&self) -> TurnKind {
        if self.ticket.is_some() { TurnKind::Round } else { TurnKind::Alone }
    }

    fn may_share_round(&self) -> bool {
        let mutation = &self.write.mutation;
        // Of a document's writes, only edits without a context may join. A round creates a single version, so the
        // context returned to a PUT would also cover writes that its client has not seen.
        let is_plain_edit = self.write.kind == WriteKind::Edit && mutation.seen == Seen::OwnRead;
        // Conditional writes don't join: their error could expose an earlier write of the round that is not durable
        // yet.
        self.left_rounds < MAX_LEFT_ROUNDS
            && !self.is_large()
            && !self.has_demand()
            && mutation.conditions.is_empty()
            && (!self.is_document || is_plain_edit)
            && self.own_record != OwnRecord::Distrusted
    }
}

impl WriteBundle {
    /// Keeps the writes whose keys have no other write under way here. Each other write joins a round, whose leader then
    /// completes it, or goes on alone. A write with companions does neither, because they would wait with it.
    pub(super) fn enter_queues(&mut self) {
        let coordinator = Arc::clone(&self.coordinator);
        let tickets = coordinator.queues.enter_free(self.writes.iter().map(PendingWrite::path));
        self.writes.iter_mut().zip(tickets).for_each(|(pending, ticket)| pending.ticket = ticket);
        let mut busy =
            Vec::with_capacity(self.writes.iter().filter(|it| it.ticket.is_none()).count());
        busy.extend(self.writes.extract_if(.., |it| it.ticket.is_none()));
        for pending in busy {
            if pending.origin.has_companions {
                pending.send_back();
                continue;
            }
            let (path, may_share) = (pending.path().clone(), pending.may_share_round());
            let alone = self.with(vec![pending]);
            if !may_share {
                alone.write_here();
            } else if let Some((mut leader, ticket)) = coordinator.queues.clone().enter(path, alone)
            {
                leader.writes[0].ticket = Some(ticket);
                leader.write_here();
            }
        }
    }

    fn round_kind(&self) -> RoundKind {
        let pending = &self.writes[0];
        RoundKind {
            at: self.terms.at,
            level: pending.level,
            is_sloppy: pending.is_sloppy,
            generation: Arc::as_ptr(&self.generation).addr(),
            needs_first_replica: self.needs_first_replica(pending),
            replaces_current: pending.write.mutation.seen == Seen::OwnRead,
            needs_read: pending.needs_read(),
        }
    }

    pub(super) fn time_left(&self) -> Duration {
        self.terms.deadline.saturating_duration_since(Instant::now())
    }

    /// Waits for the earlier rounds of the key, takes the turn and reads. Afterwards the bundle has all writes of the
    /// round.
    ///
    /// No write may join once the read has begun. Otherwise the read could miss a write that was acknowledged before
    /// the late joiner arrived.
    pub(super) async fn begin_round(&mut self) {
        let generation = Arc::clone(&self.generation);
        generation.interrupt(self.wait_in_queue()).await;
        let joins_late = self.coordinator.runtime.instruments.has(PlantedBug::RunningReadJoined);
        let ticket = self.writes[0].ticket.as_ref().expect("only a write with a ticket waits");
        let mut followers = if joins_late { Vec::new() } else { followers_of(ticket) };
        if followers.is_empty() && !joins_late && self.writes[0].left_rounds == 0 {
            // Two overlapping batches leave many such writes, which can share a bundle again.
            let mut pending = self.writes.remove(0);
            (pending.ticket, pending.left_rounds) = (None, 1);
            return self.with(vec![pending]).gather();
        }
        if generation.has_ended() {
            self.is_round = true;
            self.writes.extend(followers.into_iter().flat_map(|follower| follower.writes));
            for index in 0..self.writes.len() {
                self.end_wait(index);
                self.writes[index].exit.get_or_insert(ExitReason::Again);
            }
            return self.handle_exits();
        }
        self.writes[0].set_waiting(!followers.is_empty());
        self.share_deadline(&followers);
        self.pre_read().await;
        if joins_late && let Some(PendingWrite { ticket: Some(ticket), .. }) = self.writes.first() {
            followers = followers_of(ticket);
            self.share_deadline(&followers);
        }
        self.writes.reserve(followers.len());
        for mut bundle in followers {
            let mut pending = bundle.writes.pop().expect("a follower is one write");
            match self.writes.first() {
                Some(leader) => {
                    self.pass_read(leader, &mut pending);
                    self.writes.push(pending);
                }
                None => bundle.start_again(pending),
            }
        }
        debug_assert!(self.writes.len() <= MAX_WRITES, "the record must keep all receipts");
        self.fail_late_writes();
        self.is_round = self.writes.len() > 1;
    }

    /// Keeps the round open until it can begin. A round that closed earlier would leave the next writes to yet another
    /// one, and rounds would form faster than they end.
    async fn wait_in_queue(&mut self) {
        let _step = Scope::begin_step("queue", None);
        let until = Instant::now() + QUEUE_TIMEOUT.min(self.time_left() / 2);
        let needs_turn = self.needs_turn(&self.writes[0]);
        let leader = &mut self.writes[0];
        let ticket = leader.ticket.as_mut().expect("only a write with a ticket waits");
        if needs_turn {
            return ticket.wait(until).await;
        }
        ticket.wait(until.min(Instant::now() + TURNLESS_TIMEOUT)).await;
        let place = Place::new(leader.set.vnode, leader.path().clone());
        drop(timeout_at(until, self.coordinator.replica.locks.lock(place.key())).await);
    }

    /// Removes the writes whose own deadlines have passed, and those with another exit reason. The turn stays in the round.
    fn fail_late_writes(&mut self) {
        for index in 0..self.writes.len() {
            self.end_wait(index);
        }
        if let Some(first) = self.writes.iter().position(|it| it.exit.is_none()) {
            self.pass_turn_to(first);
        }
        self.handle_exits();
        self.use_latest_deadline();
    }

    fn end_wait(&mut self, index: usize) {
        self.writes[index].set_waiting(false);
        let is_planted = self.coordinator.runtime.instruments.has(PlantedBug::DeadlinesBundled);
        if self.writes[index].exit.is_none() && !is_planted {
            self.writes[index].exit = self.timeout_of(&self.writes[index]);
        }
    }

    /// Lets the calls of a round run for as long as one of its clients waits.
    pub(super) fn use_latest_deadline(&mut self) {
        let deadlines = self.writes.iter().map(|pending| pending.write.terms.deadline);
        self.terms.deadline = deadlines.max().unwrap_or(self.terms.deadline);
    }

    fn share_deadline(&mut self, followers: &[Self]) {
        for bundle in followers {
            self.terms.deadline = self.terms.deadline.max(bundle.terms.deadline);
            self.suspended = self.suspended.min(bundle.suspended);
        }
    }

    /// Gives a follower the result of the leader's read. The follower leaves the round if the read shows that its
    /// `Idempotency-Key` was already used.
    fn pass_read(&self, leader: &PendingWrite, follower: &mut PendingWrite) {
        let now_ms = || self.coordinator.runtime.shared_ms();
        let known = |read| refuse_known(read, &follower.write, now_ms).err();
        follower.exit = leader.pre_read.read.as_ref().and_then(known).map(|exit| match exit {
            ExitReason::Done(_) => exit,
            _ => ExitReason::LeftRound,
        });
        follower.pre_read.clone_from(&leader.pre_read);
        follower.own_record = leader.own_record;
    }

    /// Moves the round's turn and ticket to the last minted write, because only that write's record is sent to the replicas.
    pub(super) fn pass_turn(&mut self) {
        let last = self.writes.iter().rposition(|pending| pending.exit.is_none());
        self.pass_turn_to(last.unwrap_or(0));
    }

    fn pass_turn_to(&mut self, index: usize) {
        debug_assert!(
            self.writes[1..].iter().all(|it| it.ticket.is_none()),
            "a round has one ticket"
        );
        self.writes[index].turn = std::mem::take(&mut self.writes[0].turn);
        self.writes[index].ticket = self.writes[0].ticket.take();
    }

    /// Restarts a write that has left a round.
    pub(super) fn start_again(&self, mut pending: PendingWrite) {
        pending.left_rounds += 1;
        pending.joined = None;
        pending.set_waiting(false);
        self.with(vec![pending]).start();
    }
}

fn followers_of(ticket: &Ticket<WriteRound>) -> Vec<WriteBundle> {
    ticket.close().map(|round| round.followers).unwrap_or_default()
}
