//! Sends minted writes to their replicas, while this node makes its own copies durable.
//!
//! Each client gets its response as soon as the level is reached or has become unreachable. Only acknowledgements from
//! one epoch count. If the epoch changes first, the same records are resent in the new epoch; they are never minted
//! again.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep_until};

use crate::coordinator::write::bundle::{
    PendingWrite, WriteBundle, WriteOutcome, WriteTurn, begun,
};
use crate::coordinator::write::increment::counters_of;
use crate::coordinator::write::mint::NewVersion;
use crate::coordinator::{Reports, required_of};
use crate::layout::{Peer, Place};
use crate::peers::calls::PeerFailure;
use crate::reach::CallAnswer;
use crate::reach::{Answered, Calls, Question, RecordSource};
use crate::replica::edit::Committing;
use crate::runtime::Phase;
use crate::runtime::generations::MintGuard;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::KeyAnswer;
use starling_peer::messages::{Carried, Refusal, Request};
use starling_protocol::causality::{
    Context, ContextToken, Liveness, Summary, token_cover_after_write,
};
use starling_protocol::operation::{
    Acks, EtagSet, OperationError, ReplicaOutcome, Seen, WriteAnswer,
};
use starling_protocol::quorum::{Places, Put, PutProgress, ReplicaIndex};
use starling_types::{KeyPath, NodeId, PurgeNumber};

/// The sends of a bundle in one epoch.
struct Sends<'a> {
    bundle: &'a mut WriteBundle,
    /// One entry for each write of the bundle, like `copies`.
    versions: &'a mut [NewVersion],
    /// The earlier writes of a round. The last write's record includes them, so they share its outcome.
    earlier: &'a mut Vec<(PendingWrite, NewVersion)>,
    copies: Vec<Copies>,
    calls: Calls<SendCall>,
    /// False when resending in a later epoch. On the first attempt, the mint's commit stores the local copy, so this
    /// node sends nothing to itself.
    is_first: bool,
    /// For how many of the bundle's writes a client waits.
    unanswered: usize,
    /// A write has failed, and the cluster has moved to another epoch.
    is_overtaken: bool,
}

/// Where one write is stored so far.
struct Copies {
    put: Put,
    /// The number of acknowledgements required from the current replica set.
    required: u8,
    reports: Reports,
    /// Nodes that may stand in for replicas that do not take the write. Empty unless the write is sloppy.
    fallbacks: VecDeque<Arc<Peer>>,
}

/// Identifies the write and the replica that a response belongs to.
#[derive(Clone, Copy)]
struct SendCall {
    write: usize,
    replica: ReplicaIndex,
    /// This call follows a failed send: it is a resend after a concurrent purge, or it goes to a fallback instead.
    is_second: bool,
}

/// How the sends of a write have ended.
#[derive(Clone, Copy)]
struct WriteEnd {
    write: usize,
    is_reached: bool,
    /// The deadline has passed.
    is_late: bool,
}

/// This node's copy of all writes of a bundle.
struct OwnCopy {
    /// `None` once the batch has ended.
    committing: Option<Committing>,
    is_stored: bool,
    /// A new minter waits for this, until all clients have their responses.
    unfinished: Option<MintGuard>,
}

impl WriteBundle {
    /// Returns when every send has ended, and hints are stored for the replicas that missed a write. If the node stops,
    /// waits only until the clients have their responses and the local copy is stored.
    pub(super) async fn replicate(
        &mut self,
        mut versions: Vec<NewVersion>,
        committing: Committing,
        unfinished: MintGuard,
    ) {
        debug_assert_eq!(versions.len(), self.writes.len(), "each write has one version");
        if versions.is_empty() {
            return;
        }
        if self.is_round {
            self.use_latest_deadline();
        }
        let count = if self.is_round { versions.len() - 1 } else { 0 };
        let mut earlier = self.writes.drain(..count).zip(versions.drain(..count)).collect();
        let mut own = OwnCopy {
            committing: Some(committing),
            is_stored: false,
            unfinished: Some(unfinished),
        };
        let mut is_first = true;
        let copies = loop {
            let mut sends = Sends::begin(self, &mut versions, &mut earlier, is_first);
            sends.run(&mut own).await;
            if !sends.is_overtaken {
                break sends.copies;
            }
            // Sends under way go on, but their results no longer count.
            drop(sends);
            let layout =
                self.coordinator.layout.get().expect("a node that has moved on has a layout");
            self.move_to(layout);
            is_first = false;
        };
        own.unfinished = None;
        let writes = self.writes.iter().zip(&versions).zip(&copies);
        let untaken = writes.filter_map(|((pending, version), copies)| {
            let set = &pending.set;
            let lacks =
                |replica: &ReplicaIndex| !copies.put.has(*replica) && !set.is_here(*replica);
            let targets: Vec<NodeId> =
                set.indices().filter(lacks).map(|replica| set.peer(replica).id.clone()).collect();
            (!targets.is_empty()).then_some((pending.path(), version, targets))
        });
        let untaken: Vec<_> = untaken.collect();
        if !untaken.is_empty() {
            let keep =
                |(path, version, targets)| self.keep_hints(path, version, targets, own.is_stored);
            Box::pin(join_all(untaken.into_iter().map(keep))).await;
        }
    }

    /// Stores hints for `targets`: the replicas that missed a write, and for which no fallback keeps it.
    async fn keep_hints(
        &self,
        path: &KeyPath,
        version: &NewVersion,
        targets: Vec<NodeId>,
        is_stored_here: bool,
    ) {
        let mut late = targets.clone();
        late.retain(|target| !version.hinted.contains(target));
        let place = || Place::new(version.vnode, path.clone());
        let is_kept =
            late.is_empty() || self.coordinator.hint_store.keep_for(&place(), &late).await;
        if is_kept && is_stored_here {
            self.coordinator.replica.hints.note_untaken(&targets, path, version.dot);
        }
    }
}

impl<'a> Sends<'a> {
    fn begin(
        bundle: &'a mut WriteBundle,
        versions: &'a mut [NewVersion],
        earlier: &'a mut Vec<(PendingWrite, NewVersion)>,
        is_first: bool,
    ) -> Self {
        let count = versions.len();
        let calls = Calls::new(&bundle.coordinator.peers, bundle.terms.clone(), count);
        let copies = Vec::with_capacity(count);
        let mut sends = Self {
            bundle,
            versions,
            earlier,
            copies,
            calls,
            is_first,
            unanswered: 0,
            is_overtaken: false,
        };
        for write in 0..count {
            sends.unanswered += usize::from(sends.is_awaited(write));
            sends.send(write);
        }
        sends
    }

    /// Whether a client waits for the outcome of this write's sends.
    fn is_awaited(&self, write: usize) -> bool {
        self.bundle.writes[write].client.is_some() || !self.earlier.is_empty()
    }

    /// Sends a write to all replicas that are up, and to fallbacks for the others.
    fn send(&mut self, write: usize) {
        let (pending, version) = (&self.bundle.writes[write], &mut self.versions[write]);
        let set = &pending.set;
        if set.vnode != version.vnode {
            // Purge numbers are per vnode. The replicas of the new vnode will report their own.
            version.stored.purge = PurgeNumber::default();
        }
        let mut fallbacks = VecDeque::new();
        if pending.is_sloppy {
            fallbacks.extend(self.bundle.layout.fallbacks(set));
        }
        let (mut reports, mut hopeless) = (Reports::new(set), Places::default());
        for replica in set.indices() {
            let call = SendCall { write, replica, is_second: false };
            if set.is_up(replica) {
                reports.set(replica, ReplicaOutcome::Timeout);
                if !(self.is_first && set.local == Some(replica)) {
                    let (path, record) = (pending.path().clone(), version.stored.clone());
                    let merge = self
                        .bundle
                        .question(pending, Question::merge((set, replica), path, record));
                    self.calls.ask_replica((set, replica), call, merge);
                }
            } else if let Some(fallback) = fallbacks.pop_front() {
                let hint = hint_for(pending, replica, &version.stored);
                self.calls.ask(&fallback, call, self.bundle.question(pending, hint));
            } else {
                hopeless.insert(replica);
            }
        }
        let mut quorums = set.write_quorums(pending.level);
        let required = required_of(&quorums);
        let instruments = &self.bundle.coordinator.runtime.instruments;
        if instruments.has(PlantedBug::EarlyAcknowledgement) && required > 1 {
            quorums.iter_mut().for_each(|quorum| quorum.required -= 1);
        }
        let put = Put::start(quorums, set.places(), |replica| hopeless.has(replica));
        self.copies.push(Copies { put, required, reports, fallbacks });
    }

    async fn run(&mut self, own: &mut OwnCopy) {
        let (phase, deadline) =
            (self.bundle.coordinator.runtime.phase(), self.bundle.terms.deadline);
        while (own.committing.is_some() || !self.calls.is_empty()) && !self.is_overtaken {
            let (is_committing, is_calling) = (own.committing.is_some(), !self.calls.is_empty());
            if self.unanswered == 0 {
                own.unfinished = None;
            }
            let early = self.next_deadline_in_round();
            tokio::select! {
                biased;
                committed = async { own.committing.as_mut().expect("it is under way").await },
                    if is_committing =>
                {
                    (own.committing, own.is_stored) = (None, committed.is_ok());
                    self.take_own_copy(own.is_stored);
                }
                Some((call, answer)) = self.calls.next(), if is_calling => self.take(call, answer),
                () = async { Box::pin(sleep_until(early.unwrap_or(deadline))).await },
                    if early.is_some() => self.time_out_in_round(),
                // Calls end at the deadline by themselves. The local disk does not.
                () = async { Box::pin(sleep_until(deadline)).await },
                    if self.unanswered > 0 && !is_calling => self.give_up(),
                () = phase.wait_for(|phase| *phase == Phase::Stopping),
                    if self.unanswered == 0 && !is_committing => return,
            }
        }
        self.give_up();
    }

    /// The next deadline of a waiting client that comes before the deadline of its round.
    fn next_deadline_in_round(&self) -> Option<Instant> {
        if !self.bundle.is_round {
            return None;
        }
        let all = self.earlier.iter().map(|(pending, _)| pending).chain(&self.bundle.writes);
        let waiting = all.filter(|pending| pending.client.is_some());
        let next = waiting.map(|pending| pending.write.terms.deadline).min();
        next.filter(|next| *next < self.bundle.terms.deadline)
    }

    /// Fails the writes that have the next deadline. The sends go on for the others.
    fn time_out_in_round(&mut self) {
        let next = self.next_deadline_in_round();
        let is_late = |pending: &PendingWrite| Some(pending.write.terms.deadline) == next;
        let end = WriteEnd { write: 0, is_reached: false, is_late: true };
        let late: Vec<_> = self.earlier.extract_if(.., |(pending, _)| is_late(pending)).collect();
        for (mut pending, version) in late {
            let outcome = self.outcome(&pending, &version, end);
            pending.answer(outcome);
        }
        if is_late(&self.bundle.writes[0]) {
            let outcome = self.outcome(&self.bundle.writes[0], &self.versions[0], end);
            self.bundle.writes[0].answer(outcome);
        }
        debug_assert!(self.is_awaited(0), "one client has the deadline of the round");
    }

    fn take_own_copy(&mut self, is_stored: bool) {
        let WriteBundle { coordinator, writes, .. } = &mut *self.bundle;
        coordinator.replica.turns.end_own(writes.iter_mut().filter_map(|pending| {
            let WriteTurn::Own(turn) = std::mem::take(&mut pending.turn) else { return None };
            Some(turn)
        }));
        coordinator.queues.leave(writes.iter_mut().filter_map(|pending| pending.ticket.take()));
        for write in 0..self.copies.len() {
            let pending = &self.bundle.writes[write];
            if let Some(own) = pending.set.local.filter(|_| self.is_first) {
                let failure = PeerFailure::Refused(Refusal::StoreFailed);
                self.count(write, own, if is_stored { Ok(()) } else { Err(failure) });
            }
        }
    }

    fn take(&mut self, call: SendCall, answer: Answered) {
        let SendCall { write, replica, is_second } = call;
        let failure = match answer {
            Ok(CallAnswer::Key(KeyAnswer::Merged)) => return self.count(write, replica, Ok(())),
            Ok(_) => PeerFailure::WrongAnswer,
            Err(failure) => failure,
        };
        let pending = &self.bundle.writes[write];
        let second = SendCall { is_second: true, ..call };
        if matches!(failure, PeerFailure::Refused(Refusal::StalePurge(_)))
            && !is_second
            && pending.set.is_up(replica)
            && let Some(source) = self.source_after_purge(call)
        {
            return self.send_after_purge(second, source, failure);
        }
        match self.copies[write].fallbacks.pop_front() {
            Some(fallback) => {
                let hint = hint_for(pending, replica, &self.versions[write].stored);
                self.calls.ask(&fallback, second, self.bundle.question(pending, hint));
            }
            None => self.count(write, replica, Err(failure)),
        }
    }

    /// Where to get the record for a resend, after a replica rejected it because of a newer purge. `None` if this node
    /// no longer has a copy to reread.
    fn source_after_purge(&self, call: SendCall) -> Option<RecordSource> {
        let set = &self.bundle.writes[call.write].set;
        // In two cases the write can't have been purged, so the same record is resent. First, the target is local: the
        // purge then began after the mint, and did not include the write. Second, the key has moved to another vnode
        // and former holders still have the partition's data: no purge runs in that time.
        let has_moved = set.vnode != self.versions[call.write].vnode;
        if set.is_here(call.replica)
            || (has_moved && self.bundle.layout.state.has_former(set.vnode.partition))
        {
            return Some(RecordSource::Unpurged);
        }
        set.indices()
            .any(|replica| set.is_here(replica))
            .then_some(RecordSource::Replica(set.vnode))
    }

    fn send_after_purge(&mut self, call: SendCall, source: RecordSource, refusal: PeerFailure) {
        let (pending, version) = (&self.bundle.writes[call.write], &self.versions[call.write]);
        let (peer, vnode) =
            (Arc::clone(pending.set.peer(call.replica)), pending.set.vnode_at(call.replica));
        let (records, dot) = (vec![(pending.path().clone(), version.stored.clone())], version.dot);
        let (reach, terms) = (self.bundle.coordinator.reach.clone(), self.bundle.terms.clone());
        self.calls.run(call, async move {
            let taken =
                reach.give(&terms.at, (&peer, vnode), source, records, terms.deadline).await?;
            // The reread record contains the write or a later version, unless the local commit has failed.
            let has_seen = |(_, taken): &(KeyPath, Carried)| {
                Summary::from_stored_bytes(&taken.record).is_ok_and(|it| it.context().contains(dot))
            };
            if taken.iter().any(has_seen) {
                Ok(CallAnswer::Key(KeyAnswer::Merged))
            } else {
                Err(refusal)
            }
        });
    }

    /// Records the result of a send, and responds to the client once the outcome is decided.
    fn count(&mut self, write: usize, replica: ReplicaIndex, sent: Result<(), PeerFailure>) {
        let Copies { put, reports, .. } = &mut self.copies[write];
        reports
            .set(replica, sent.as_ref().map_or_else(PeerFailure::outcome, |()| ReplicaOutcome::Ok));
        match if sent.is_ok() { put.acknowledged(replica) } else { put.failed(replica) } {
            PutProgress::Waiting => {}
            PutProgress::Reached
                if self.bundle.is_gathered
                    && self
                        .bundle
                        .coordinator
                        .runtime
                        .instruments
                        .has(PlantedBug::BundleSharesAcknowledgement) =>
            {
                (0..self.copies.len()).for_each(|write| self.answer(write, true));
            }
            progress => self.answer(write, progress == PutProgress::Reached),
        }
    }

    /// Fails the writes whose clients still wait.
    fn give_up(&mut self) {
        if self.unanswered > 0 {
            (0..self.copies.len()).for_each(|write| self.answer(write, false));
        }
    }

    fn answer(&mut self, write: usize, is_reached: bool) {
        if !self.is_awaited(write) {
            return;
        }
        let is_late = !is_reached && Instant::now() >= self.bundle.terms.deadline;
        if !is_reached && !is_late && self.bundle.coordinator.layout.is_past(&self.bundle.terms.at)
        {
            self.is_overtaken = true;
            return;
        }
        let end = WriteEnd { write, is_reached, is_late };
        for (mut pending, version) in std::mem::take(self.earlier) {
            let outcome = self.outcome(&pending, &version, end);
            pending.answer(outcome);
        }
        let outcome = self.outcome(&self.bundle.writes[write], &self.versions[write], end);
        // Release all reserved memory except for the encoded record, which slower replicas still need.
        let NewVersion { share, stored, .. } = &mut self.versions[write];
        share.iter_mut().for_each(|share| share.shrink_to(stored.record.len()));
        self.bundle.writes[write].answer(outcome);
        self.unanswered -= 1;
    }

    fn outcome(&self, pending: &PendingWrite, version: &NewVersion, end: WriteEnd) -> WriteOutcome {
        let WriteBundle { coordinator, layout, writes, .. } = &*self.bundle;
        let WriteEnd { write, is_reached, is_late } = end;
        let (set, Copies { put, required, reports, .. }) =
            (&writes[write].set, &self.copies[write]);
        let session = self.bundle.session_after(pending, &version.record);
        let context = self.context(pending, version, session.as_deref());
        if !is_reached {
            let reached = reports.reached(set, put.got(), *required);
            // Return a context, so that the client's retry replaces this attempt. Not for documents: there a context
            // acts as a precondition instead.
            let (maybe_applied, context) = (true, version.document.is_none().then_some(context));
            return Err(begun(match is_late {
                true => OperationError::Timeout { reached, maybe_applied, context },
                false => OperationError::LevelNotReached { reached, maybe_applied, context },
            }));
        }
        let record = version.record.at(coordinator.runtime.shared_ms());
        let policy = coordinator.layout.bucket_settings(layout, &pending.path().bucket).resolve;
        let siblings = record.shown(policy).sibling_count();
        coordinator.runtime.metrics.siblings_after_write(siblings);
        let document = version.document.as_ref();
        let is_current = document.is_none_or(|it| it.is_current);
        Ok(WriteAnswer {
            version: version.dot,
            siblings,
            set: (siblings == 1 && is_current).then(|| EtagSet(record.etag_set())),
            context,
            acks: Acks { got: put.got(), required: *required, n: set.n() },
            epoch: layout.state.epoch,
            is_replay: document.is_some_and(|it| it.is_replay),
            expires_ms: record.expires_ms(policy),
            revision: None,
            counters: match document {
                Some(document) => document.counters.clone(),
                None => counters_of(&pending.write, &version.record, version.dot),
            },
            session,
            unused_bound: None,
        })
    }

    /// The token for the writer. It covers exactly this write and the versions that the writer has seen.
    fn context(
        &self,
        pending: &PendingWrite,
        version: &NewVersion,
        session: Option<&str>,
    ) -> String {
        let WriteBundle { coordinator, layout, .. } = &*self.bundle;
        let instruments = &coordinator.runtime.instruments;
        let nothing = Context::empty();
        let (seen, replaced) = match &pending.write.mutation.seen {
            _ if self.bundle.is_round && instruments.has(PlantedBug::RoundSharesContext) => {
                (self.versions[0].record.context(), &[][..])
            }
            _ if instruments.has(PlantedBug::HistoryLeftOutOfToken) => (&nothing, &[][..]),
            Seen::Token(context) => (context, &version.replaced[..]),
            Seen::OwnRead | Seen::Nothing => (&nothing, &version.replaced[..]),
        };
        let room = instruments.token_room().beside_session(session);
        let cover = match &version.document {
            Some(outcome) => version.document_cover(outcome, self.bundle, room),
            None => token_cover_after_write(&version.record, seen, replaced, version.dot, room),
        };
        ContextToken::seal(&cover, pending.path(), coordinator.layout.token_key_of(layout))
    }
}

/// Asks a fallback to keep a record for a replica.
pub(super) fn hint_for(pending: &PendingWrite, replica: ReplicaIndex, record: &Carried) -> Request {
    let target = pending.set.peer(replica).id.clone();
    Request::Hint { target, path: pending.path().clone(), record: record.clone() }
}
