//! The steps before the mint: a write takes its turn, and reads the versions that it replaces (correctness, section 2,
//! "Writes meet").
//!
//! The key's first live replica grants the turns, so the second of two concurrent writes sees the first. A plain write
//! asks that replica for a turn and for its heads. If the replica dies or hangs, the next one is asked. That is safe,
//! because the request writes nothing. A write with a condition or an `Idempotency-Key` is minted by the first live
//! replica, and takes its turn there.

use std::time::Duration;

use tokio::time::Instant;

use crate::coordinator::fetched::summary_of;
use crate::coordinator::read::{Found, Reading};
use crate::coordinator::write::bundle::{OwnRecord, Setback, WriteBundle, WriteTurn, Writing};
use crate::coordinator::write::retried::refuse_known;
use crate::peers::calls::CallTerms;
use crate::reach::Calls;
use starling_peer::messages::{Answer, Request};
use starling_protocol::causality::Summary;
use starling_protocol::operation::{OperationError, Seen};
use starling_protocol::quorum::{Mergeable, Places, Quorum, RepairMode, ReplicaIndex};
use starling_types::Lifespan;

/// How often to check whether a replica that was asked for a turn is still live.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// The timeout of a request to end a turn. If the request is lost, the turn expires a little later anyway.
const END_TIMEOUT: Duration = Duration::from_millis(500);

/// The maximum time reserved for an error to travel back to the forwarding node.
const REFUSAL_TIME: Duration = Duration::from_millis(100);

/// The pending requests for turns, each tagged with the write's index and the replica asked.
type TurnCalls = Calls<(usize, ReplicaIndex)>;

impl WriteBundle {
    /// Call options whose deadline is half of the remaining time, which leaves the other half to later steps.
    pub(super) fn half_time(&self) -> CallTerms {
        let now = Instant::now();
        let deadline = now + self.terms.deadline.saturating_duration_since(now) / 2;
        CallTerms { deadline, ..self.terms.clone() }
    }

    /// The call options for the read before the mint. With a session, the read times out slightly early, so that its
    /// error reaches the forwarding node in time. Otherwise that node would tell the client that the write may have
    /// been applied.
    pub(super) fn read_terms(&self) -> CallTerms {
        let mut terms = if self.may_wait() { self.terms.clone() } else { self.half_time() };
        if self.writes.iter().any(Writing::has_demand) {
            terms.deadline -= (self.time_left() / 10).min(REFUSAL_TIME);
        }
        terms
    }

    /// Gets each write its turn. A write whose turn has not come within half of its time goes on without one.
    pub(super) async fn take_turns(&mut self) {
        if !self.writes_meet() {
            return;
        }
        let mut calls = None;
        let mut asked = 0;
        for index in 0..self.writes.len() {
            let writing = &self.writes[index];
            if writing.write.mutation.seen == Seen::OwnRead && !self.needs_first_replica(writing) {
                asked += usize::from(self.ask_next_giver(index, &mut calls));
            }
        }
        while asked > 0 {
            asked -= self.await_turns(&mut calls).await;
        }
        for index in 0..self.writes.len() {
            let writing = &self.writes[index];
            let needs_turn =
                writing.write.mutation.seen == Seen::OwnRead || self.needs_first_replica(writing);
            if !needs_turn || !matches!(writing.turn, WriteTurn::None) || writing.setback.is_some()
            {
                continue;
            }
            let (turns, writer) =
                (&self.coordinator.replica.turns, &writing.write.terms.request_id);
            let turn = match turns.take_own_now(writing.path(), writer) {
                None if self.may_wait() => {
                    let until = self.half_time().deadline;
                    Box::pin(turns.take_own(writing.path(), writer, until)).await
                }
                None => {
                    self.writes[index].setback = Some(Setback::MustWait);
                    continue;
                }
                turn => turn,
            };
            self.writes[index].turn =
                turn.map_or(WriteTurn::None, |_turn| WriteTurn::Own { _turn });
        }
    }

    /// Requests a write's turn from the next live replica. Only replicas that precede this node in the replica set are
    /// asked. Returns false if none is left.
    fn ask_next_giver(&mut self, index: usize, calls: &mut Option<TurnCalls>) -> bool {
        let writing = &self.writes[index];
        let after = if let WriteTurn::Asked(replica) = writing.turn { Some(replica) } else { None };
        let giver = self.coordinator.earlier_live(&writing.set).find(|next| Some(*next) > after);
        if let Some(giver) = giver {
            let peers = &self.coordinator.peers;
            let calls =
                calls.get_or_insert_with(|| Calls::new(peers, self.half_time(), self.writes.len()));
            calls.ask(writing.set.peer(giver), (index, giver), turn_request(writing, false));
        }
        self.writes[index].turn = giver.map_or(WriteTurn::None, WriteTurn::Asked);
        giver.is_some()
    }

    /// Handles one response, or skips the replicas that are no longer live. Returns how many writes have stopped
    /// waiting for a turn.
    async fn await_turns(&mut self, calls: &mut Option<TurnCalls>) -> usize {
        let open = calls.as_mut().expect("a replica was asked");
        let Some(((index, giver), answer)) = open.next_until(Instant::now() + LOOK_EVERY).await
        else {
            let mut stopped = 0;
            for index in 0..self.writes.len() {
                let Writing { turn, set, .. } = &self.writes[index];
                if matches!(turn, WriteTurn::Asked(giver) if !self.coordinator.is_live(set, *giver))
                {
                    stopped += usize::from(!self.ask_next_giver(index, calls));
                }
            }
            return stopped;
        };
        let writing = &mut self.writes[index];
        if !matches!(writing.turn, WriteTurn::Asked(asked) if asked == giver) {
            return 0;
        }
        match answer {
            Ok(Answer::Turn(Some(heads))) => {
                (writing.turn, writing.read) =
                    (WriteTurn::Given(giver), heads.ok().and_then(summary_of));
            }
            Ok(Answer::Turn(None)) => {
                (writing.turn, writing.setback) = (WriteTurn::None, Some(Setback::MustWait));
            }
            _ => return usize::from(!self.ask_next_giver(index, calls)),
        }
        1
    }

    /// Ends the turns of writes that leave the bundle, and discards their read results.
    pub(super) fn end_turns(&self, leaving: &mut [Writing]) {
        let terms = CallTerms { deadline: Instant::now() + END_TIMEOUT, ..self.terms.clone() };
        let mut calls = Calls::new(&self.coordinator.peers, terms, leaving.len());
        for writing in leaving {
            if let WriteTurn::Given(giver) = std::mem::take(&mut writing.turn) {
                calls.ask(writing.set.peer(giver), (), turn_request(writing, true));
            }
            (writing.read, writing.reached) = (None, None);
        }
        // If a call fails, its turn ends by itself.
        calls.finish_elsewhere(|(), _| {});
    }

    /// Reads the heads of each key at the write's own level, if the write has no context or depends on the stored
    /// state.
    ///
    /// Two replicas count toward the quorum without a request, which is often enough. One is this node, whose record
    /// the mint reads under the key's lock. The other is the replica that sent its heads when it granted the turn. A
    /// write with a demand skips this shortcut, because the read itself must see the records to check the demand.
    pub(super) async fn read_before(&mut self) {
        for writing in &mut self.writes {
            if writing.own_record != OwnRecord::Distrusted {
                let counts = needs_read(writing)
                    && !writing.has_demand()
                    && self.coordinator.replica.is_whole(writing.set.vnode);
                writing.own_record =
                    if counts { OwnRecord::Counted } else { OwnRecord::NotCounted };
            }
        }
        let (mut readings, mut outcomes) = (Vec::new(), Vec::new());
        for (index, writing) in self.writes.iter().enumerate() {
            match self.reading_for(writing) {
                Some(Ok(reading)) => {
                    readings.push(reading);
                    outcomes.push((index, None));
                }
                Some(Err(error)) => outcomes.push((index, Some(Err(error)))),
                None => {}
            }
        }
        if !readings.is_empty() {
            let terms = self.read_terms();
            Box::pin(self.coordinator.read(&terms, &mut readings)).await;
            let open = outcomes.iter_mut().filter(|(_, outcome)| outcome.is_none());
            open.zip(&mut readings)
                .for_each(|((_, it), reading)| *it = Some(reading.take_outcome()));
        }
        drop(readings);
        for (index, outcome) in outcomes {
            self.take_read(index, outcome.expect("each was read"));
        }
    }

    /// Prepares the read before a write. `None` if no replica has to be asked.
    fn reading_for<'a>(
        &self,
        writing: &'a Writing,
    ) -> Option<Result<Reading<'a, Summary>, OperationError>> {
        let mut supplied = Places::default();
        if let (Some(own), OwnRecord::Counted) = (writing.set.local, writing.own_record) {
            supplied.insert(own);
        }
        if let (WriteTurn::Given(giver), Some(_)) = (&writing.turn, &writing.read)
            && !writing.has_demand()
        {
            supplied.insert(*giver);
        }
        let quorums = self.coordinator.read_quorums(&writing.set, writing.level);
        let is_met = |quorum: &Quorum| quorum.members.among(supplied).count() >= quorum.required;
        if !needs_read(writing) || quorums.iter().all(is_met) {
            return None;
        }
        let set = writing.counted_set(&self.layout);
        let mut reading =
            self.coordinator.reading(writing.path(), set, quorums, RepairMode::Off, supplied);
        reading.iter_mut().for_each(|reading| reading.demand(self.demand_of(writing)));
        Some(reading)
    }

    fn take_read(&mut self, index: usize, outcome: Result<Found<Summary>, OperationError>) {
        let may_wait = self.may_wait();
        let writing = &mut self.writes[index];
        match outcome {
            Ok(Found { finished, reached, .. }) => {
                let mut read = finished.merged;
                writing.read.iter().for_each(|heads| read.merge_in(heads));
                let now_ms = || self.coordinator.runtime.shared_ms();
                writing.setback = refuse_known(&read, &writing.write, now_ms).err();
                (writing.read, writing.reached) = (Some(read), Some(reached));
            }
            Err(OperationError::Timeout { .. }) if !may_wait => {
                writing.setback = Some(Setback::MustWait);
            }
            Err(error) => writing.setback = Some(error.of_a_write().into()),
        }
    }
}

pub(super) fn needs_read(writing: &Writing) -> bool {
    let write = &writing.write;
    writing.is_document
        || writing.has_demand()
        || write.mutation.seen == Seen::OwnRead
        || !write.mutation.conditions.is_empty()
        || write.intent.is_some()
        || write.lifespan == Lifespan::Kept
}

/// Builds the request that asks a current replica for a write's turn. With `is_over`, the request ends the turn.
fn turn_request(writing: &Writing, is_over: bool) -> Request {
    Request::Turn { path: writing.path().clone(), table: writing.set.vnode.table, is_over }
}
