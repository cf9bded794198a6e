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

use crate::coordinator::Coordinator;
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

/// Writes that wait in their key's queue.
pub(in crate::coordinator) struct WriteRound {
    kind: RoundKind,
    leader: WriteBundle,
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

    fn led_by(leader: WriteBundle) -> Self {
        let parsing_bytes = leader.writes[0].memory_to_parse();
        Self { kind: leader.round_kind(), leader, followers: Vec::new(), parsing_bytes }
    }

    fn takes(&self, bundle: &WriteBundle) -> bool {
        bundle.round_kind() == self.kind && self.has_room(1, bundle.writes[0].memory_to_parse())
    }

    fn add(&mut self, mut bundle: WriteBundle) {
        bundle.writes[0].follow();
        self.parsing_bytes += bundle.writes[0].memory_to_parse();
        self.followers.push(bundle);
    }
}

impl WriteRound {
    const fn has_room(&self, writes: usize, parsing_bytes: usize) -> bool {
        self.followers.len() + writes < MAX_WRITES
            && self.parsing_bytes + parsing_bytes <= MAX_PARSING_BYTES
    }
}

/// The wait of a round for the earlier rounds of its key.
struct QueueWait {
    until: Instant,
    /// The key, if the writes need no turn.
    turnless: Option<Place>,
}

impl QueueWait {
    /// Keeps the round open until it can begin. A round that closed earlier would leave the next writes to yet another
    /// one, and rounds would form faster than they end.
    async fn wait(self, ticket: &mut Ticket<WriteRound>, coordinator: &Coordinator) {
        let _step = Scope::begin_step("queue", None);
        let Some(place) = self.turnless else { return ticket.wait(self.until).await };
        ticket.wait(self.until.min(Instant::now() + TURNLESS_TIMEOUT)).await;
        drop(timeout_at(self.until, coordinator.replica.locks.lock(place.key())).await);
    }
}

impl PendingWrite {
    pub(super) fn is_large(&self) -> bool {
        self.write.mutation.content.value().is_some_and(|value| value.body.len() > MAX_BODY_BYTES)
    }

    pub(super) fn value_bytes(&self) -> usize {
        self.write.mutation.content.value().map_or(0, |value| value.memory_bytes())
    }

    /// A write goes alone if it can't share a round. It has no ticket if it reads a sick replica.
    pub(super) fn turn_kind(&self) -> TurnKind {
        if self.ticket.is_some() && self.may_share_round() {
            TurnKind::Round
        } else {
            TurnKind::Alone
        }
    }

    /// Lets the key's rounds pass a write that goes alone and has to wait for its turn.
    pub(super) fn leave_queue_if_alone(&mut self) {
        if self.turn_kind() == TurnKind::Alone {
            self.ticket = None;
        }
    }

    /// Marks a write that has joined another write's round.
    fn follow(&mut self) {
        self.joined = self.scope.step("round", None);
        self.set_waiting(true);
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
    /// completes it, or goes on alone. A write with companions does neither, because they would wait with it. Nor does
    /// one that was to be minted on arrival.
    pub(super) fn enter_queues(&mut self) {
        let tickets =
            self.coordinator.queues.enter_free(self.writes.iter().map(PendingWrite::path));
        self.writes.iter_mut().zip(tickets).for_each(|(pending, ticket)| pending.ticket = ticket);
        for index in 0..self.writes.len() {
            if self.writes[index].ticket.is_none() && self.writes[index].search.mints_on_arrival {
                self.leave_to_first_replica(index);
            }
        }
        self.handle_exits();
        let mut busy =
            Vec::with_capacity(self.writes.iter().filter(|it| it.ticket.is_none()).count());
        busy.extend(self.writes.extract_if(.., |it| it.ticket.is_none()));
        for pending in busy {
            if pending.origin.has_companions {
                pending.send_back();
            } else if pending.may_share_round() {
                self.queue(pending);
            } else {
                self.with(vec![pending]).write_here();
            }
        }
    }

    /// Adds a write to a waiting round of its key, or starts the task of a new round.
    fn queue(&self, mut pending: PendingWrite) {
        let path = pending.path().clone();
        let scope = pending.scope.clone();
        let wait = QueueWait {
            until: pending.note_busy_key().min(Instant::now() + QUEUE_TIMEOUT),
            turnless: (!self.needs_turn(&pending))
                .then(|| Place::new(pending.set.vnode, path.clone())),
        };
        let Some(mut ticket) = self.coordinator.queues.enter(path, self.with(vec![pending])) else {
            return;
        };
        let coordinator = Arc::clone(&self.coordinator);
        let generation = Arc::clone(&self.generation);
        let round = async move {
            generation.interrupt(wait.wait(&mut ticket, &coordinator)).await;
            if let Some(WriteRound { mut leader, followers, .. }) = ticket.close() {
                leader.writes[0].ticket = Some(ticket);
                leader.begin_round(followers).await;
            }
        };
        self.coordinator.runtime.tasks.spawn_in(scope, Box::pin(round));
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

    /// Writes a round whose wait in the queue has ended. The bundle has the round's leader.
    async fn begin_round(mut self, followers: Vec<Self>) {
        if followers.is_empty() && self.writes[0].left_rounds == 0 {
            // Two overlapping batches leave many such writes, which can share a bundle again.
            let mut pending = self.writes.remove(0);
            (pending.ticket, pending.left_rounds) = (None, 1);
            return self.with(vec![pending]).gather();
        }
        if self.generation.has_ended() {
            self.is_round = true;
            self.writes.extend(followers.into_iter().flat_map(|follower| follower.writes));
            for index in 0..self.writes.len() {
                self.end_wait(index);
                self.writes[index].exit.get_or_insert(ExitReason::Again);
            }
            return self.handle_exits();
        }
        self.lead(&followers);
        self.read_and_store(followers).await;
    }

    /// Adds the writes that have queued up while the bundle's only write waited for its turn. Otherwise they would wait
    /// for the turns of all other minters once more. False if there are none.
    ///
    /// The read has to begin afterwards. An earlier one could miss a write that was acknowledged before they arrived.
    pub(super) fn take_waiting_round(&mut self, followers: &mut Vec<Self>) -> bool {
        let leader = &self.writes[0];
        let Some(ticket) = leader.ticket.as_ref().filter(|_| leader.may_share_round()) else {
            return false;
        };
        let kind = self.round_kind();
        let writes = followers.iter().map(|it| &it.writes[0]).chain([leader]);
        let parsing_bytes = writes.map(PendingWrite::memory_to_parse).sum();
        let fits =
            |it: &WriteRound| it.kind == kind && it.has_room(followers.len() + 1, parsing_bytes);
        let Some(mut waiting) = ticket.take_waiting(fits) else { return false };
        waiting.leader.writes[0].follow();
        followers.push(waiting.leader);
        followers.append(&mut waiting.followers);
        self.lead(followers);
        true
    }

    /// Lets the turn and the read go on for as long as one of the round's clients waits.
    fn lead(&mut self, followers: &[Self]) {
        if followers.is_empty() {
            return;
        }
        self.writes[0].set_waiting(true);
        // The probe may be older than the followers.
        self.forget_first_probe();
        for bundle in followers {
            self.terms.deadline = self.terms.deadline.max(bundle.terms.deadline);
            self.suspended = self.suspended.min(bundle.suspended);
        }
    }

    /// Moves the followers into the bundle, after its leader has read.
    pub(super) fn add_followers(&mut self, followers: Vec<Self>) {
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
        self.is_gathered = false;
        self.fail_late_writes();
        self.is_round = self.writes.len() > 1;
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
