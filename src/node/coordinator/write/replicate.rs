//! The last step: sends minted writes to their replicas, while this node makes its own copies durable.
//!
//! Each client gets its response as soon as the level is reached or has become unreachable. Only acknowledgements from
//! one epoch count. If the epoch changes first, the same records are resent in the new epoch; they are never minted
//! again.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep_until};

use super::bundle::{Step, WriteBundle, WriteDriver};
use super::document::DocumentOutcome;
use super::pending::PendingWrite;
use super::response::SendsEnd;
use super::round::{HeldTurn, KeyHold};
use crate::coordinator::{Reports, required_of};
use crate::layout::{Peer, Place};
use crate::memory::Share;
use crate::peers::calls::PeerFailure;
use crate::reach::{Answered, CallAnswer, Calls, Question, RecordSource};
use crate::replica::edit::Committing;
use crate::runtime::Phase;
use crate::runtime::generations::MintGuard;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{Carried, KeyAnswer, Refusal, Request};
use starling_protocol::causality::{Dot, Record, Summary};
use starling_protocol::operation::{Acks, Reached, ReplicaOutcome};
use starling_protocol::quorum::{Places, Put, PutProgress, ReplicaIndex};
use starling_types::{KeyPath, NodeId, PurgeNumber, VnodeId};

/// A minted write, whose batch is on its way to the disk.
pub(super) struct NewVersion {
    pub pending: Box<PendingWrite>,
    pub dot: Dot,
    /// The vnode that has minted it.
    pub vnode: VnodeId,
    /// The record with the new version.
    pub record: Box<Record>,
    /// `record` in its stored form.
    pub stored: Carried,
    /// The replaced versions, found locally or by the read before the write.
    pub replaced: Vec<Dot>,
    /// The replicas that were down at the mint. Their hints are stored in the same batch as the write.
    pub hinted: Vec<NodeId>,
    /// The memory reserved for the record, if it is large.
    pub share: Option<Share>,
    /// Set in a document bucket.
    pub document: Option<DocumentOutcome>,
}

/// The minted writes of a round. Only the last record is sent, because it includes the earlier writes.
pub(super) struct MintedRound {
    pub last: NewVersion,
    /// The earlier writes whose clients still wait.
    pub earlier: Vec<NewVersion>,
    pub hold: KeyHold,
    /// The heads that the read before the round has found.
    pub read: Option<Summary>,
}

impl Step for MintedRound {
    fn pending(&self) -> &PendingWrite {
        &self.last.pending
    }
}

impl MintedRound {
    pub(super) fn writes(&self) -> impl Iterator<Item = &PendingWrite> {
        self.earlier.iter().chain([&self.last]).map(|version| &*version.pending)
    }

    fn is_awaited(&self) -> bool {
        self.last.pending.client.is_waiting() || !self.earlier.is_empty()
    }

    /// Responds to the clients of the writes that `is_meant` selects.
    fn answer(
        &mut self,
        driver: &WriteDriver,
        end: &SendsEnd,
        is_meant: impl Fn(&PendingWrite) -> bool,
    ) {
        let earlier: Vec<_> = self.earlier.extract_if(.., |it| is_meant(&it.pending)).collect();
        for mut version in earlier {
            let outcome = self.outcome(driver, &version, end);
            version.pending.client.answer(outcome);
        }
        if is_meant(&self.last.pending) {
            let outcome = self.outcome(driver, &self.last, end);
            self.last.pending.client.answer(outcome);
        }
    }
}

/// The sends of a bundle in one epoch.
struct Sends<'a> {
    driver: &'a WriteDriver,
    rounds: &'a mut [MintedRound],
    /// One entry for each round.
    copies: Vec<Copies>,
    calls: Calls<SendCall>,
    /// False when resending in a later epoch. On the first attempt, the mint's commit stores the local copy, so this
    /// node sends nothing to itself.
    is_first: bool,
    /// For how many of the rounds a client waits.
    unanswered: usize,
    /// A round has failed, and the cluster has moved to another epoch.
    is_overtaken: bool,
}

/// Where one round is stored so far.
struct Copies {
    put: Put,
    /// The number of acknowledgements required from the current replica set.
    required: u8,
    reports: Reports,
    /// Nodes that may stand in for replicas that do not take the write. Empty unless the write is sloppy.
    fallbacks: VecDeque<Arc<Peer>>,
}

/// Identifies the round and the replica that a response belongs to.
#[derive(Clone, Copy)]
struct SendCall {
    round: usize,
    replica: ReplicaIndex,
    /// This call follows a failed send: it is a resend after a concurrent purge, or it goes to a fallback instead.
    is_second: bool,
}

/// This node's copy of all writes of a bundle.
struct OwnCopy {
    /// `None` once the batch has ended.
    committing: Option<Committing>,
    is_stored: bool,
    /// A new minter waits for this, until all clients have their responses.
    unfinished: Option<MintGuard>,
}

impl WriteBundle<MintedRound> {
    /// Returns when every send has ended, and hints are stored for the replicas that missed a write. If the node stops,
    /// waits only until the clients have their responses and the local copy is stored.
    pub(super) async fn replicate(mut self, committing: Committing, unfinished: MintGuard) {
        if self.writes.is_empty() {
            return;
        }
        let mut own = OwnCopy {
            committing: Some(committing),
            is_stored: false,
            unfinished: Some(unfinished),
        };
        let mut is_first = true;
        let copies = loop {
            let mut sends = Sends::begin(&self.driver, &mut self.writes, is_first);
            sends.run(&mut own).await;
            if !sends.is_overtaken {
                break sends.copies;
            }
            // Sends under way go on, but their results no longer count.
            drop(sends);
            let layout = self.driver.coordinator.layout.get();
            let versions =
                self.writes.iter_mut().flat_map(|it| it.earlier.iter_mut().chain([&mut it.last]));
            let writes = versions.map(|version| &mut *version.pending);
            self.driver.move_to(layout.expect("a node that has moved on has a layout"), writes);
            is_first = false;
        };
        own.unfinished = None;
        let mut hinting = Vec::new();
        for (MintedRound { last, .. }, copies) in self.writes.iter().zip(&copies) {
            let set = &last.pending.set;
            let missed = set.indices().filter(|it| !copies.put.has(*it) && !set.is_here(*it));
            let targets: Vec<NodeId> = missed.map(|replica| set.peer(replica).id.clone()).collect();
            if !targets.is_empty() {
                hinting.push(keep_hints(&self.driver, last, targets, own.is_stored));
            }
        }
        if !hinting.is_empty() {
            Box::pin(join_all(hinting)).await;
        }
    }
}

/// Stores hints for `targets`: the replicas that missed a write, and for which no fallback keeps it.
async fn keep_hints(
    driver: &WriteDriver,
    version: &NewVersion,
    targets: Vec<NodeId>,
    is_stored_here: bool,
) {
    let path = version.pending.path();
    let mut late = targets.clone();
    late.retain(|target| !version.hinted.contains(target));
    let place = || Place::new(version.vnode, path.clone());
    let is_kept = late.is_empty() || driver.coordinator.hint_store.keep_for(&place(), &late).await;
    if is_kept && is_stored_here {
        driver.coordinator.replica.hints.note_untaken(&targets, path, version.dot);
    }
}

impl<'a> Sends<'a> {
    fn begin(driver: &'a WriteDriver, rounds: &'a mut [MintedRound], is_first: bool) -> Self {
        let mut sends = Self {
            driver,
            copies: Vec::with_capacity(rounds.len()),
            calls: driver.calls(rounds.len()),
            is_first,
            unanswered: rounds.iter().filter(|round| round.is_awaited()).count(),
            is_overtaken: false,
            rounds,
        };
        for round in 0..sends.rounds.len() {
            sends.send(round);
        }
        sends
    }

    /// Sends a round's record to all replicas that are up, and to fallbacks for the others.
    fn send(&mut self, round: usize) {
        let driver = self.driver;
        let NewVersion { pending, vnode, stored, .. } = &mut self.rounds[round].last;
        let set = &pending.set;
        if set.vnode != *vnode {
            // Purge numbers are per vnode. The replicas of the new vnode will report their own.
            stored.purge = PurgeNumber::default();
        }
        let mut fallbacks = VecDeque::new();
        if pending.is_sloppy {
            fallbacks.extend(driver.layout.fallbacks(set));
        }
        let mut reports = Reports::new(set);
        let mut hopeless = Places::default();
        for replica in set.indices() {
            let call = SendCall { round, replica, is_second: false };
            if set.is_up(replica) {
                reports.set(replica, ReplicaOutcome::Timeout);
                if !(self.is_first && set.local == Some(replica)) {
                    let merge =
                        Question::merge((set, replica), pending.path().clone(), stored.clone());
                    self.calls.ask_replica((set, replica), call, driver.question(pending, merge));
                }
            } else if let Some(fallback) = fallbacks.pop_front() {
                let hint = hint_for(pending, replica, stored);
                self.calls.ask(&fallback, call, driver.question(pending, hint));
            } else {
                hopeless.insert(replica);
            }
        }
        let mut quorums = set.write_quorums(pending.level);
        let required = required_of(&quorums);
        if driver.has(PlantedBug::EarlyAcknowledgement) && required > 1 {
            for quorum in &mut quorums {
                quorum.required -= 1;
            }
        }
        let put = Put::start(quorums, set.places(), |replica| hopeless.has(replica));
        self.copies.push(Copies { put, required, reports, fallbacks });
    }

    async fn run(&mut self, own: &mut OwnCopy) {
        let phase = self.driver.runtime().phase();
        let deadline = self.driver.terms.deadline;
        while (own.committing.is_some() || !self.calls.is_empty()) && !self.is_overtaken {
            let is_committing = own.committing.is_some();
            let is_calling = !self.calls.is_empty();
            if self.unanswered == 0 {
                own.unfinished = None;
            }
            let early = self.next_deadline_in_round();
            tokio::select! {
                biased;
                committed = async { own.committing.as_mut().expect("it is under way").await },
                    if is_committing =>
                {
                    own.committing = None;
                    own.is_stored = committed.is_ok();
                    self.take_own_copy(own.is_stored);
                }
                Some((call, answer)) = self.calls.next(), if is_calling => self.take(call, answer),
                () = async { Box::pin(sleep_until(early.unwrap_or(deadline))).await },
                    if early.is_some() => self.time_out_in_round(early),
                // Calls end at the deadline by themselves. The local disk does not.
                () = async { Box::pin(sleep_until(deadline)).await },
                    if self.unanswered > 0 && !is_calling => self.give_up(),
                () = phase.wait_for(|phase| *phase == Phase::Stopping),
                    if self.unanswered == 0 && !is_committing => return,
            }
        }
        self.give_up();
    }

    /// The next deadline of a waiting client that comes before the deadline of its shared round.
    fn next_deadline_in_round(&self) -> Option<Instant> {
        let shared = self.rounds.first().filter(|round| !round.earlier.is_empty())?;
        let waiting = shared.writes().filter(|pending| pending.client.is_waiting());
        let next = waiting.map(PendingWrite::deadline).min();
        next.filter(|next| *next < self.driver.terms.deadline)
    }

    /// Fails the writes with this deadline. The sends go on for the others.
    fn time_out_in_round(&mut self, deadline: Option<Instant>) {
        let end = SendsEnd::Late(self.reached(0));
        self.rounds[0].answer(self.driver, &end, |pending| Some(pending.deadline()) == deadline);
        debug_assert!(self.rounds[0].is_awaited(), "one client has the deadline of the round");
    }

    /// Ends this node's turns and the places in its queues, and counts its copies.
    fn take_own_copy(&mut self, is_stored: bool) {
        let coordinator = &self.driver.coordinator;
        coordinator.replica.turns.end_own(self.rounds.iter_mut().filter_map(|round| {
            let HeldTurn::Own(turn) = std::mem::take(&mut round.hold.turn) else { return None };
            Some(turn)
        }));
        coordinator.queues.leave(self.rounds.iter_mut().filter_map(|it| it.hold.ticket.take()));
        for round in 0..self.rounds.len() {
            if let Some(own) = self.rounds[round].pending().set.local.filter(|_| self.is_first) {
                let failure = PeerFailure::Refused(Refusal::StoreFailed);
                self.count(round, own, if is_stored { Ok(()) } else { Err(failure) });
            }
        }
    }

    fn take(&mut self, call: SendCall, answer: Answered) {
        let SendCall { round, replica, is_second } = call;
        let failure = match answer {
            Ok(CallAnswer::Key(KeyAnswer::Merged)) => return self.count(round, replica, Ok(())),
            Ok(_) => PeerFailure::WrongAnswer,
            Err(failure) => failure,
        };
        let NewVersion { pending, stored, .. } = &self.rounds[round].last;
        let second = SendCall { is_second: true, ..call };
        if matches!(failure, PeerFailure::Refused(Refusal::StalePurge(_)))
            && !is_second
            && pending.set.is_up(replica)
            && let Some(source) = self.source_after_purge(call)
        {
            return self.send_after_purge(second, source, failure);
        }
        match self.copies[round].fallbacks.pop_front() {
            Some(fallback) => {
                let hint = hint_for(pending, replica, stored);
                self.calls.ask(&fallback, second, self.driver.question(pending, hint));
            }
            None => self.count(round, replica, Err(failure)),
        }
    }

    /// Where to get the record for a resend, after a replica rejected it because of a newer purge. `None` if this node
    /// no longer has a copy to reread.
    fn source_after_purge(&self, call: SendCall) -> Option<RecordSource> {
        let version = &self.rounds[call.round].last;
        let set = &version.pending.set;
        // In two cases the write can't have been purged, so the same record is resent. First, the target is local: the
        // purge then began after the mint, and did not include the write. Second, the key has moved to another vnode
        // and former holders still have the partition's data: no purge runs in that time.
        let has_moved = set.vnode != version.vnode;
        if set.is_here(call.replica)
            || (has_moved && self.driver.layout.state.has_former(set.vnode.partition))
        {
            return Some(RecordSource::Unpurged);
        }
        let has_copy = set.indices().any(|replica| set.is_here(replica));
        has_copy.then_some(RecordSource::Replica(set.vnode))
    }

    fn send_after_purge(&mut self, call: SendCall, source: RecordSource, refusal: PeerFailure) {
        let NewVersion { ref pending, ref stored, dot, .. } = self.rounds[call.round].last;
        let peer = Arc::clone(pending.set.peer(call.replica));
        let vnode = pending.set.vnode_at(call.replica);
        let records = vec![(pending.path().clone(), stored.clone())];
        let reach = self.driver.coordinator.reach.clone();
        let terms = self.driver.terms.clone();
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

    /// Records the result of a send, and responds to the clients once the outcome is decided.
    fn count(&mut self, round: usize, replica: ReplicaIndex, sent: Result<(), PeerFailure>) {
        let Copies { put, reports, .. } = &mut self.copies[round];
        let (progress, outcome) = match sent {
            Ok(()) => (put.acknowledged(replica), ReplicaOutcome::Ok),
            Err(failure) => (put.failed(replica), failure.outcome()),
        };
        reports.set(replica, outcome);
        match progress {
            PutProgress::Waiting => {}
            PutProgress::Reached
                if self.driver.is_gathered
                    && self.driver.has(PlantedBug::BundleSharesAcknowledgement) =>
            {
                self.answer_all(true);
            }
            progress => self.answer(round, progress == PutProgress::Reached),
        }
    }

    /// Fails the rounds whose clients still wait.
    fn give_up(&mut self) {
        if self.unanswered > 0 {
            self.answer_all(false);
        }
    }

    fn answer_all(&mut self, is_reached: bool) {
        for round in 0..self.rounds.len() {
            self.answer(round, is_reached);
        }
    }

    fn answer(&mut self, round: usize, is_reached: bool) {
        if !self.rounds[round].is_awaited() {
            return;
        }
        let end = if is_reached {
            let Copies { put, required, .. } = &self.copies[round];
            let n = self.rounds[round].pending().set.n();
            SendsEnd::Reached(Acks { got: put.got(), required: *required, n })
        } else if Instant::now() >= self.driver.terms.deadline {
            SendsEnd::Late(self.reached(round))
        } else if self.driver.is_epoch_past() {
            self.is_overtaken = true;
            return;
        } else {
            SendsEnd::Failed(self.reached(round))
        };
        // Release all reserved memory except for the encoded record, which slower replicas still need.
        let NewVersion { share, stored, .. } = &mut self.rounds[round].last;
        if let Some(share) = share {
            share.shrink_to(stored.record.len());
        }
        self.rounds[round].answer(self.driver, &end, |_| true);
        self.unanswered -= 1;
    }

    fn reached(&self, round: usize) -> Reached {
        let Copies { put, required, reports, .. } = &self.copies[round];
        reports.reached(&self.rounds[round].pending().set, put.got(), *required)
    }
}

/// Asks a fallback to keep a record for a replica.
pub(super) fn hint_for(pending: &PendingWrite, replica: ReplicaIndex, record: &Carried) -> Request {
    let target = pending.set.peer(replica).id.clone();
    Request::Hint { target, path: pending.path().clone(), record: record.clone() }
}
