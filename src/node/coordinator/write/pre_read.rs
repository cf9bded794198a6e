//! The step before the mint: a write takes its turn, and reads the versions that it replaces (correctness, section 2,
//! "Writes meet").
//!
//! The key's first live replica grants the turns, so the second of two concurrent writes sees the first. A plain write
//! asks that replica for a turn and for its heads. If the replica dies, hangs or is full, the next one is asked. That is safe,
//! because the request writes nothing. A write with an `Idempotency-Key` does the same while its key is not busy. A write
//! with a condition is minted by the first live replica, and takes its turn there.
//!
//! A write that has its turn asks further replicas for their heads, until its level is met. The local record counts
//! without a request, because the mint reads it. So most bundles need one message to each replica.

use std::iter::once;
use std::time::Duration;

use tokio::time::Instant;

use crate::coordinator::fetched::summary_of;
use crate::coordinator::read::Found;
use crate::coordinator::write::bundle::{
    ExitReason, OwnRecord, PendingWrite, WriteBundle, WriteTurn,
};
use crate::coordinator::write::retried::refuse_known;
use crate::coordinator::{FAIL_OVER_AFTER, Reports};
use crate::layout::ReplicaSet;
use crate::peers::calls::{CallOptions, PeerFailure};
use crate::reach::CallAnswer;
use crate::reach::{Answered, Calls, Question};
use crate::replica::turns::{NoTurn, TurnKind};
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::KeyAnswer;
use starling_peer::messages::{KeyAsk, Part, Refusal, Resource};
use starling_protocol::causality::Summary;
use starling_protocol::operation::{OperationError, Reached, ReplicaOutcome, Seen};
use starling_protocol::quorum::{Mergeable, Places, Quorum, RepairMode, ReplicaIndex};
use starling_storage::schema::record_key;
use starling_types::Lifespan;

/// The timeout of a request to end a turn. If the request is lost, the turn expires a little later anyway.
const END_TIMEOUT: Duration = Duration::from_millis(500);

/// The maximum time reserved for an error to travel back to the forwarding node.
const REFUSAL_TIME: Duration = Duration::from_millis(100);

/// How long writes that have their turns and heads wait for the rest of their bundle.
const READY_WAIT: Duration = Duration::from_millis(5);

/// The read before a write.
#[derive(Clone, Default)]
pub(super) struct PreRead {
    /// Names the write in the calls of its bundle. The numbers rise within a bundle.
    number: usize,
    /// The heads that were found on other replicas.
    pub read: Option<Summary>,
    /// The replicas that count towards the level: those whose heads were read, and this one.
    pub heard: Places,
    /// Heads have come with the forwarded write. They count only if the local record has everything that they show.
    pub is_probed: bool,
    /// The replicas that were asked for their heads, and those of them that have responded or failed.
    asked: Places,
    ended: Places,
    /// The replicas' outcomes, if the read driver has read the key.
    reached: Option<Box<Reached>>,
    is_waiting: bool,
    /// The write goes on without the turn that it has asked for.
    has_missed_turn: bool,
}

/// The requests that are under way, each tagged with the write's number and the replica asked.
struct PreReadCalls {
    calls: Calls<(usize, ReplicaIndex)>,
    /// The time within which the replicas that were asked usually respond.
    usual: Duration,
}

impl WriteBundle {
    /// Call options whose deadline is half of the remaining time, which leaves the other half to later steps.
    pub(super) fn half_time(&self) -> CallOptions {
        let now = Instant::now();
        let deadline = now + self.terms.deadline.saturating_duration_since(now) / 2;
        CallOptions { deadline, ..self.terms.clone() }
    }

    /// The call options for a turn, and for the reads that follow it at once. A round of a busy key waits longer, because
    /// the other minters' turns are ahead of it. Without a turn, it would delay them all at the key's lock.
    fn turn_terms(&mut self) -> CallOptions {
        let mut terms = self.half_time();
        if !self.may_wait() || self.writes[0].turn_kind() == TurnKind::Alone {
            return terms;
        }
        let pending = &mut self.writes[0];
        let key = record_key(pending.set.vnode, pending.path());
        if self.coordinator.replica.locks.is_any_locked(once(&key[..])) {
            pending.note_busy_key();
        }
        terms.deadline = pending.busy_until.map_or(terms.deadline, |it| it.max(terms.deadline));
        terms
    }

    /// The call options for the read driver. With a session, the read times out slightly early, so that its error
    /// reaches the forwarding node in time. Otherwise that node would tell the client that the write may have been
    /// applied.
    pub(super) fn read_terms(&self) -> CallOptions {
        let mut terms = self.terms.clone();
        if self.writes.iter().any(PendingWrite::has_demand) {
            terms.deadline -= (self.time_left() / 10).min(REFUSAL_TIME);
        }
        terms
    }

    /// Gets each write its turn and its heads. A write whose turn does not come in time goes on without one. If a replica
    /// is slow, the writes that don't wait for it go on in a bundle of their own.
    pub(super) async fn pre_read(&mut self, followers: &mut Vec<Self>) {
        let (coordinator, begun) = (self.coordinator.clone(), Instant::now());
        let new_calls = |it: &Self, terms| {
            // Calls about one key may wait.
            let may_wait = it.may_wait() && !it.writes[0].search.mints_on_arrival;
            let keys = if may_wait { 1 } else { it.writes.len().max(2) };
            Calls::new(&coordinator.peers, terms, keys)
        };
        let terms = self.turn_terms();
        let mut open = PreReadCalls { calls: new_calls(self, terms), usual: Duration::ZERO };
        let vnodes = coordinator.replica.vnodes.view();
        for index in 0..self.writes.len() {
            let needs_own_turn = self.needs_first_replica(&self.writes[index]);
            let needs_turn = self.needs_turn(&self.writes[index]);
            let pending = &mut self.writes[index];
            pending.forget_probe_before(&self.generation);
            pending
                .begin_pre_read(index, coordinator.replica.is_whole_in(&vnodes, pending.set.vnode));
            if needs_own_turn {
                pending.turn = WriteTurn::Due;
            } else if needs_turn {
                self.ask_next_giver(index, &mut open);
            }
        }
        drop(vnodes);
        coordinator.hedging.earn(self.writes.len());
        let (mut checked, mut ready_until): (Option<Instant>, Option<Instant>) = (None, None);
        loop {
            let has_waited = self.take_own_turns().await;
            if has_waited || checked.is_some() {
                self.update_round(followers);
            }
            if has_waited || (checked.is_some() && open.calls.is_empty()) {
                open.calls = new_calls(self, self.half_time());
            }
            (0..self.writes.len()).for_each(|index| self.ask_for_heads(index, &mut open, false));
            let ready = self.writes.iter().filter(|pending| !pending.pre_read.is_waiting).count();
            let is_planted = coordinator.runtime.instruments.has(PlantedBug::BundleSharesRead);
            if is_planted && self.is_gathered && ready > 0 {
                return self.handle_exits();
            }
            if ready == self.writes.len() {
                break;
            }
            let mut until = checked.map_or(begun + open.usual, |at| at + FAIL_OVER_AFTER);
            let check_at = until;
            if ready > 0 {
                until = until.min(*ready_until.get_or_insert_with(|| Instant::now() + READY_WAIT));
            }
            let mut next = open.calls.next_until(until).await;
            if next.is_none() && (until == check_at || open.calls.is_empty()) {
                self.check_silent(&mut open, checked.is_none());
                checked = Some(Instant::now());
            } else if next.is_none() {
                let ready: Vec<_> =
                    self.writes.extract_if(.., |it| !it.pre_read.is_waiting).collect();
                if !ready.is_empty() {
                    self.split_off(ready);
                }
            }
            debug_assert!(
                self.writes.is_sorted_by_key(|it| it.pre_read.number),
                "the search needs that"
            );
            while let Some(((number, replica), answer)) = next {
                if let Ok(index) =
                    self.writes.binary_search_by_key(&number, |it| it.pre_read.number)
                {
                    self.take_pre_read(index, replica, answer, &mut open);
                }
                next = open.calls.next_of_message();
            }
        }
        self.end_pre_read().await;
    }

    /// Adds waiting writes to the round of a write whose turn was late, before its read begins.
    fn update_round(&mut self, followers: &mut Vec<Self>) {
        if !self.may_wait() {
            return;
        }
        let PendingWrite { turn, pre_read, exit, .. } = &self.writes[0];
        if matches!(turn, WriteTurn::Asked(_)) {
            return self.writes[0].leave_queue_if_alone();
        }
        let has_begun = pre_read.asked != Places::default();
        // Waiting writes may have enough time left to get their turn.
        let may_grow = !has_begun && !pre_read.has_missed_turn && exit.is_none();
        let has_grown = may_grow && self.take_waiting_round(followers);
        let instruments = &self.coordinator.runtime.instruments;
        let is_planted = instruments.has(PlantedBug::RunningReadJoined)
            || instruments.has(PlantedBug::RoundSharesProbe);
        if has_grown && !is_planted {
            // The heads that came with the turn are still replaced, but they are too old to count for the level.
            let pending = &mut self.writes[0];
            pending.pre_read.heard = pending.own_place();
        }
    }

    /// Reads the heads of the only write's sick replicas. [`Self::pre_read`] asks again if one does not respond.
    pub(super) async fn read_sick_replicas(&mut self) {
        let pending = &self.writes[0];
        let set = &pending.set;
        let mut calls = Calls::new(&self.coordinator.peers, self.half_time(), 1);
        for replica in set.indices().filter(|it| reads_slowly(set, *it)) {
            calls.ask(set.peer(replica), replica, self.heads_request(pending, replica));
        }
        while let Some((replica, answer)) = calls.next().await {
            if let Ok(CallAnswer::Key(KeyAnswer::Heads(heads))) = answer
                && let Some(heads) = summary_of(heads)
            {
                self.writes[0].pre_read.heard.insert(replica);
                self.writes[0].pre_read.add(heads);
            }
        }
    }

    /// Requests a write's turn from the next healthy replica. Only replicas that precede this node in the replica set are
    /// asked. After them, this node grants the turn itself.
    fn ask_next_giver(&mut self, index: usize, open: &mut PreReadCalls) {
        let pending = &self.writes[index];
        let after = if let WriteTurn::Asked(replica) = pending.turn { Some(replica) } else { None };
        let set = &pending.set;
        debug_assert!(set.local.is_some(), "only a replica mints");
        let mut earlier = set.indices().take_while(|next| Some(*next) < set.local);
        let giver =
            earlier.find(|next| Some(*next) > after && self.coordinator.is_healthy(set, *next));
        if let Some(giver) = giver {
            open.ask(pending, giver, self.question(pending, self.turn_request(pending)));
        }
        self.writes[index].turn = giver.map_or(WriteTurn::Due, WriteTurn::Asked);
    }

    fn turn_request(&self, pending: &PendingWrite) -> KeyAsk {
        let (path, table) = (pending.path().clone(), pending.set.vnode.table);
        if pending.turn_kind() == TurnKind::Alone {
            return KeyAsk::LoneTurn { path, table };
        }
        KeyAsk::Turn { path, table, is_over: false }
    }

    /// Takes the turns that this node grants. True if it had to wait.
    async fn take_own_turns(&mut self) -> bool {
        let is_due = |pending: &PendingWrite| matches!(pending.turn, WriteTurn::Due);
        if !self.writes.iter().any(is_due) {
            return false;
        }
        let due = self.writes.iter().filter(|it| is_due(it)).map(PendingWrite::path);
        let mut taken = self.coordinator.replica.turns.take_own_free(due);
        let has_to_wait = self.may_wait() && taken[0].is_none();
        let mut may_go_on = has_to_wait;
        if has_to_wait {
            self.writes[0].leave_queue_if_alone();
            // The write ahead may be acknowledged meanwhile, and yet never arrive here.
            self.forget_first_probe();
            let until = self.turn_terms().deadline;
            let pending = &self.writes[0];
            let turns = &self.coordinator.replica.turns;
            let taking = turns.take_own(pending.path(), pending.turn_kind(), until);
            match Box::pin(self.generation.interrupt(taking)).await {
                Some(Err(NoTurn::Excess)) => {
                    self.writes[0].refuse_as_excess();
                    return true;
                }
                Some(Err(NoTurn::TimedOut)) => self.writes[0].pre_read.has_missed_turn = true,
                Some(Ok(turn)) => taken[0] = Some(turn),
                None => may_go_on = false,
            }
        }
        for (pending, turn) in self.writes.iter_mut().filter(|it| is_due(it)).zip(taken) {
            pending.exit = (turn.is_none() && !may_go_on).then_some(ExitReason::MustWait);
            pending.turn = turn.map_or(WriteTurn::None, WriteTurn::Own);
        }
        if has_to_wait {
            Box::pin(self.return_useless_turn()).await;
        }
        has_to_wait
    }

    /// Once a write has its turn, asks as many replicas for their heads as its level still needs. `distrusts_open`
    /// leaves the replicas that have yet to respond out of that count. Fallbacks are left to the read driver.
    fn ask_for_heads(&mut self, index: usize, open: &mut PreReadCalls, distrusts_open: bool) {
        let pending = &self.writes[index];
        let PendingWrite { set, pre_read, turn, exit, .. } = pending;
        let awaits_turn = matches!(turn, WriteTurn::Asked(_) | WriteTurn::Due);
        let (mut asked, mut is_waiting) = (pre_read.asked, awaits_turn);
        let has_stand_ins = pending.is_sloppy && set.indices().any(|replica| !set.is_up(replica));
        if !awaits_turn
            && !has_stand_ins
            && exit.is_none()
            && !self.has_read(pending, pre_read.heard)
        {
            let is_open = |it: &ReplicaIndex| pre_read.asked.has(*it) && !pre_read.ended.has(*it);
            let mut expected = pre_read.heard;
            set.indices()
                .filter(|it| !distrusts_open && is_open(it))
                .for_each(|it| expected.insert(it));
            let mut untried = self.coordinator.candidates(set);
            untried.retain(|it| {
                !pre_read.asked.and(pre_read.heard).has(*it) && self.counts(pending, *it)
            });
            if let [first, second, ..] = untried[..]
                && !open.calls.has_unsent(set.peer(first))
                && open.calls.has_unsent(set.peer(second))
                && self.coordinator.is_healthy(set, second)
            {
                untried.swap(0, 1);
            }
            for replica in self.replicas_to_read(pending, expected, untried) {
                open.ask(pending, replica, self.heads_request(pending, replica));
                asked.insert(replica);
            }
            is_waiting |= asked != pre_read.ended;
        }
        let pre_read = &mut self.writes[index].pre_read;
        (pre_read.asked, pre_read.is_waiting) = (asked, is_waiting);
    }

    /// Takes from `candidates` as many replicas as a write needs to read, beside the `expected` ones.
    pub(super) fn replicas_to_read(
        &self,
        pending: &PendingWrite,
        mut expected: Places,
        candidates: impl IntoIterator<Item = ReplicaIndex>,
    ) -> impl Iterator<Item = ReplicaIndex> {
        candidates.into_iter().take_while(move |replica| {
            let is_needed = !self.has_read(pending, expected);
            expected.insert(*replica);
            is_needed
        })
    }

    pub(super) fn heads_request(&self, pending: &PendingWrite, replica: ReplicaIndex) -> Question {
        let path = pending.path().clone();
        let table = pending.set.vnode_at(replica).table;
        self.question(pending, KeyAsk::Read { path, table, part: Part::Heads })
    }

    /// Whether the heads of these replicas are enough for a write.
    fn has_read(&self, pending: &PendingWrite, heard: Places) -> bool {
        let is_met = |quorum: &Quorum| quorum.members.among(heard).count() >= quorum.required;
        !pending.needs_read()
            || self.coordinator.read_quorums(&pending.set, pending.level).iter().all(is_met)
    }

    pub(super) fn counts(
        &self,
        PendingWrite { set, level, .. }: &PendingWrite,
        replica: ReplicaIndex,
    ) -> bool {
        replica.0 < set.n()
            || self.coordinator.read_quorums(set, *level).iter().any(|it| it.members.has(replica))
    }

    fn take_pre_read(
        &mut self,
        index: usize,
        replica: ReplicaIndex,
        answer: Answered,
        open: &mut PreReadCalls,
    ) {
        let pending = &mut self.writes[index];
        let is_giver = matches!(pending.turn, WriteTurn::Asked(asked) if asked == replica);
        let heads = match answer {
            Ok(CallAnswer::Key(KeyAnswer::Heads(heads))) => {
                pending.pre_read.ended.insert(replica);
                summary_of(heads)
            }
            Ok(CallAnswer::Key(KeyAnswer::Turn(Some(heads)))) if is_giver => {
                pending.turn = WriteTurn::Given(replica);
                heads.ok().and_then(summary_of)
            }
            Ok(CallAnswer::Key(KeyAnswer::Turn(None)))
                if is_giver && pending.search.mints_on_arrival =>
            {
                return self.leave_to_first_replica(index);
            }
            Ok(CallAnswer::Key(KeyAnswer::Turn(None))) if is_giver => {
                (pending.turn, pending.exit) = (WriteTurn::None, Some(ExitReason::MustWait));
                None
            }
            Err(PeerFailure::Refused(Refusal::Later)) if is_giver => {
                return pending.refuse_as_excess();
            }
            Err(PeerFailure::Refused(Refusal::DiskFull)) if is_giver => {
                return self.ask_next_giver(index, open);
            }
            _ if is_giver => {
                pending.pre_read.has_missed_turn = true;
                return self.ask_next_giver(index, open);
            }
            _ if pending.pre_read.asked.has(replica) => {
                return pending.pre_read.ended.insert(replica);
            }
            _ => None,
        };
        if let Some(heads) = heads {
            pending.pre_read.heard.insert(replica);
            pending.pre_read.add(heads);
        }
    }

    /// Turns from silent replicas to others. A read does so after the usual time if the hedging budget allows it, and
    /// later in any case. A turn is asked of the next replica only once the silent one is sick or no longer live.
    fn check_silent(&mut self, open: &mut PreReadCalls, is_hedge: bool) {
        let coordinator = self.coordinator.clone();
        let is_reading =
            |it: &PendingWrite| it.pre_read.is_waiting && it.pre_read.asked != it.pre_read.ended;
        let asks_more =
            self.writes.iter().any(is_reading) && (!is_hedge || coordinator.hedging.spend());
        for index in 0..self.writes.len() {
            let PendingWrite { turn, set, pre_read, .. } = &self.writes[index];
            let asked = pre_read.asked;
            if matches!(turn, WriteTurn::Asked(giver) if !coordinator.is_healthy(set, *giver)) {
                self.ask_next_giver(index, open);
            } else if asks_more {
                self.ask_for_heads(index, open, true);
            }
            if self.writes[index].pre_read.asked != asked {
                coordinator.count_extra_read(is_hedge);
            }
        }
    }

    /// Checks what each write has read. If that is not enough, the write goes alone, and the read driver takes over:
    /// it knows fallbacks and sessions, and says why a read fails.
    pub(super) async fn end_pre_read(&mut self) {
        for index in 0..self.writes.len() {
            let pending = &self.writes[index];
            let covers =
                |demand| pending.pre_read.read.as_ref().is_some_and(|it| it.covers(&demand));
            let is_read = self.has_read(pending, pending.pre_read.heard)
                && self.demand_of(pending).is_none_or(|demand| covers(demand.dots));
            let outcome = match () {
                () if pending.exit.is_some() => continue,
                () if is_read => Ok(()),
                () if self.may_wait() => {
                    Box::pin(self.read_alone()).await.map_err(|it| it.of_a_write().into())
                }
                () => Err(ExitReason::MustWait),
            };
            let pending = &mut self.writes[index];
            if pending.search.mints_on_arrival
                && self.coordinator.runtime.instruments.has(PlantedBug::OnlyOwnReceiptsChecked)
            {
                pending.exit = outcome.err();
                continue;
            }
            let now_ms = || self.coordinator.runtime.shared_ms();
            let refuse = |read| refuse_known(read, &pending.write, now_ms);
            pending.exit =
                outcome.and_then(|()| pending.pre_read.read.as_ref().map_or(Ok(()), refuse)).err();
        }
        self.handle_exits();
    }

    /// Reads the heads of the bundle's only key with the read driver. A write with a demand reads all of them again,
    /// because the driver itself must see the records to check the demand.
    async fn read_alone(&mut self) -> Result<(), OperationError> {
        let (coordinator, pending) = (&self.coordinator, &self.writes[0]);
        let demand = self.demand_of(pending);
        let supplied = if demand.is_some() { Places::default() } else { pending.pre_read.heard };
        let (set, quorums) = (
            pending.counted_set(&self.layout),
            coordinator.read_quorums(&pending.set, pending.level),
        );
        let mut reading =
            coordinator.reading(pending.path(), set, quorums, RepairMode::Off, supplied)?;
        reading.demand(demand);
        coordinator.read(&self.read_terms(), std::slice::from_mut(&mut reading)).await;
        let Found::<Summary> { finished, reached, .. } = reading.take_outcome()?;
        drop(reading);
        let pending = &mut self.writes[0];
        if pending.has_demand() && pending.own_record == OwnRecord::Counted {
            pending.own_record = OwnRecord::NotCounted;
        }
        pending.pre_read.add(finished.merged);
        pending.pre_read.reached = Some(Box::new(reached));
        Ok(())
    }

    /// Ends the turns of writes that leave the bundle, and discards their read results.
    pub(super) fn end_turns(&self, leaving: &mut [PendingWrite]) {
        let terms = CallOptions { deadline: Instant::now() + END_TIMEOUT, ..self.terms.clone() };
        let mut calls = Calls::new(&self.coordinator.peers, terms, leaving.len());
        for pending in leaving {
            if let WriteTurn::Given(giver) = std::mem::take(&mut pending.turn) {
                let (path, table) = (pending.path().clone(), pending.set.vnode.table);
                let end = KeyAsk::Turn { path, table, is_over: true };
                calls.ask(pending.set.peer(giver), (), self.question(pending, end));
            }
            (pending.pre_read, pending.ticket) = (PreRead::default(), None);
        }
        // If a call fails, its turn ends by itself.
        calls.finish_elsewhere(|(), _| {});
    }
}

impl PreReadCalls {
    fn ask(&mut self, pending: &PendingWrite, replica: ReplicaIndex, question: Question) {
        let peer = pending.set.peer(replica);
        self.usual = self.usual.max(peer.latency.hedge_after()).min(FAIL_OVER_AFTER);
        self.calls.ask(peer, (pending.pre_read.number, replica), question);
    }
}

impl PreRead {
    pub(super) fn add(&mut self, heads: Summary) {
        match &mut self.read {
            Some(read) => read.merge_in(&heads),
            None => self.read = Some(heads),
        }
    }
}

impl PendingWrite {
    /// Whether the write has no context, or depends on the stored state.
    pub(super) fn needs_read(&self) -> bool {
        let write = &self.write;
        self.is_document
            || self.has_demand()
            || write.mutation.seen == Seen::OwnRead
            || write.is_conditional()
            || write.intent.is_some()
            || write.lifespan == Lifespan::Kept
    }

    /// Whether the level of this single write needs the heads of a replica that is slow to send them.
    pub(super) fn has_slow_read(&self) -> bool {
        let slow = self.set.indices().filter(|it| reads_slowly(&self.set, *it)).count() as u8;
        slow > 0
            && self.set.n() - slow < self.required()
            && self.needs_read()
            && !self.origin.is_of_batch
    }

    fn refuse_as_excess(&mut self) {
        self.turn = WriteTurn::None;
        self.exit = Some(self.unminted_timeout().into());
    }

    fn begin_pre_read(&mut self, number: usize, is_whole: bool) {
        self.pre_read.number = number;
        if self.own_record != OwnRecord::Distrusted {
            let counts = is_whole && self.needs_read();
            self.own_record = if counts { OwnRecord::Counted } else { OwnRecord::NotCounted };
        }
        self.pre_read.heard = self.pre_read.heard.and(self.own_place());
    }

    /// This replica, if it counts towards the level of the read.
    pub(super) fn own_place(&self) -> Places {
        let mut places = Places::default();
        if let (Some(own), OwnRecord::Counted) = (self.set.local, self.own_record) {
            places.insert(own);
        }
        places
    }

    /// The replicas that responded to the read before the write.
    pub(super) fn reached(&self) -> Reached {
        if let Some(reached) = &self.pre_read.reached {
            return (**reached).clone();
        }
        let (mut reports, mut heard) = (Reports::new(&self.set), self.pre_read.heard);
        self.set.local.into_iter().for_each(|own| heard.insert(own));
        self.set
            .indices()
            .filter(|it| heard.has(*it))
            .for_each(|it| reports.set(it, ReplicaOutcome::Ok));
        reports.reached(
            &self.set,
            heard.among(Places::first(self.set.n())).count(),
            self.required(),
        )
    }
}

/// Whether another current replica has a sickness that delays its reads.
fn reads_slowly(set: &ReplicaSet, replica: ReplicaIndex) -> bool {
    set.peer(replica).health.slow().is_some_and(|slow| slow != Resource::DiskWrites)
        && replica.0 < set.n()
        && set.is_up(replica)
        && !set.is_here(replica)
}
