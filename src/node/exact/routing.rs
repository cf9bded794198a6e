//! Routes a client's request to the leader of a group.
//!
//! If a member is silent, the next one is asked too. The first call stays open, because with slow disks it may be the
//! only one that gets a response. All copies of a transaction have the same number, so it takes effect once. If a
//! member names a leader that this node can't reach, that member is asked to relay the request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until};

use super::disk_work::time_for;
use super::{Exact, disk_of, holders, peer_with};
use crate::layout::{Layout, Peer};
use crate::operation::RequestOptions;
use crate::peers::calls::PeerFailure;
use crate::runtime::instruments::PlantedBug;
use starling_peer::Condition;
use starling_peer::messages::{Answer, DiskRoom, ExactAnswer, ExactAsk, ExactRequest, Request};
use starling_protocol::exact::{DiskTag, RequestNumber};
use starling_protocol::operation::{
    Acks, ExactFailure, OperationError, Reached, ReplicaOutcome, ReplicaReport,
};
use starling_types::{Bucket, GroupId, RequestId};

/// How long a member may be silent before the next one is asked.
const ASK_NEXT_AFTER: Duration = Duration::from_millis(150);

/// The pause between calls once three calls have not served the request, as happens during an election.
const PAUSE: Duration = Duration::from_millis(20);

/// This coordinator's routing state for one group.
#[derive(Debug)]
pub(super) struct GroupRoute {
    session: u64,
    next_number: u64,
    /// The numbers of the transactions that wait for their responses.
    open: BTreeSet<u64>,
    /// The node that served the last write or leader read. It is asked first next time.
    leader: Option<DiskTag>,
}

/// A pending transaction's sequence number. Until this guard is dropped, the group keeps the transaction's result to
/// deduplicate retries.
pub(super) struct OpenRequest<'a> {
    exact: &'a Exact,
    group: GroupId,
    pub number: RequestNumber,
}

impl Drop for OpenRequest<'_> {
    fn drop(&mut self) {
        if let Some(route) = self.exact.routes.lock().get_mut(&self.group) {
            route.open.remove(&self.number.number);
        }
    }
}

/// The search for a member that serves one request.
struct LeaderSearch<'a> {
    exact: &'a Exact,
    bucket: &'a Bucket,
    /// How long a member may be silent before the next one is asked.
    patience: Duration,
    /// The member that should relay the request next.
    relay: Option<Arc<Peer>>,
    /// The earliest time for the next relay; `None` if relaying is not allowed.
    next_relay: Option<Instant>,
    /// The member to ask next, if a leader was named.
    hint: Option<DiskTag>,
    calls: usize,
    /// Members that have not responded, each with the time of its next retry and its last timeout.
    silent: BTreeMap<DiskTag, (Instant, Duration)>,
    outcomes: BTreeMap<DiskTag, ReplicaOutcome>,
    next_call: Instant,
    may_be_applied: bool,
    /// A member's reason for rejecting the request. It is returned if no other member serves.
    refusal: Option<OperationError>,
}

impl Exact {
    /// Calls a node about a bucket, as background work.
    pub(super) async fn call(
        &self,
        layout: &Layout,
        peer: &Peer,
        bucket: &Bucket,
        ask: ExactAsk,
        deadline: Instant,
    ) -> Result<ExactAnswer, PeerFailure> {
        self.call_for(layout, peer, ExactRequest { bucket: bucket.clone(), ask }, deadline, None)
            .await
    }

    pub(super) async fn call_for(
        &self,
        layout: &Layout,
        peer: &Peer,
        request: ExactRequest,
        deadline: Instant,
        request_id: Option<RequestId>,
    ) -> Result<ExactAnswer, PeerFailure> {
        let request = Request::Exact(Box::new(request));
        match self.peers.call(&layout.stamp, peer, request, deadline, request_id).await? {
            Answer::Exact(answer) => Ok(*answer),
            _ => Err(PeerFailure::WrongAnswer),
        }
    }

    fn with_route<T>(&self, group: GroupId, work: impl FnOnce(&mut GroupRoute) -> T) -> T {
        let session = || self.runtime.random.u64();
        let new = || GroupRoute {
            session: session(),
            next_number: 0,
            open: BTreeSet::new(),
            leader: None,
        };
        work(self.routes.lock().entry(group).or_insert_with(new))
    }

    /// Numbers a transaction.
    pub(super) fn open_request(&self, group: GroupId) -> OpenRequest<'_> {
        let number = self.with_route(group, |route| {
            let number = route.next_number;
            route.next_number += 1;
            route.open.insert(number);
            let lowest_open = route.open.first().copied().unwrap_or(number);
            RequestNumber { session: route.session, number, lowest_open }
        });
        OpenRequest { exact: self, group, number }
    }

    /// Asks members until one serves the transaction or read.
    pub(super) async fn ask_group(
        &self,
        bucket: &Bucket,
        group: GroupId,
        ask: &ExactAsk,
        terms: &RequestOptions,
    ) -> Result<ExactAnswer, OperationError> {
        let is_write = matches!(ask, ExactAsk::Transact(_));
        let is_stale = matches!(ask, ExactAsk::ReadStale(_));
        let mut layout = self.layout.serving()?;
        let leader = self.with_route(group, |route| route.leader);
        let is_near = is_stale && self.member(&layout, bucket).is_some();
        let hint = if is_near { Some(self.own_disk()) } else { leader };
        let mut search = LeaderSearch::new(self, bucket, hint, ask.value_bytes());
        search.next_relay = (!is_stale).then(Instant::now);
        let mut open = FuturesUnordered::new();
        while Instant::now() < terms.deadline {
            if Instant::now() >= search.next_call {
                layout = self.layout.get().unwrap_or(layout);
                let is_same = layout.state.features.exact(bucket).is_some_and(|it| it.id == group);
                let is_hopeless = !is_stale && lacks_majority(&layout, bucket);
                if !is_same || self.layout.serving().is_err() || (is_hopeless && open.is_empty()) {
                    break;
                }
                if self.runtime.instruments.has(PlantedBug::FirstCallGivenUp) {
                    search.may_be_applied |= is_write && !open.is_empty();
                    open.clear();
                }
                if let Some((peer, ask)) = search.next_call(&layout, ask) {
                    let is_relay = matches!(ask, ExactAsk::Relay(_));
                    let request = ExactRequest { bucket: bucket.clone(), ask };
                    let layout = Arc::clone(&layout);
                    let id = Some(terms.request_id.clone());
                    open.push(async move {
                        let answer =
                            self.call_for(&layout, &peer, request, terms.deadline, id).await;
                        (answer, peer, is_relay)
                    });
                }
            }
            tokio::select! {
                biased;
                Some((answer, peer, is_relay)) = open.next() => match search.handle_response(&layout, &peer, is_relay, answer, is_write) {
                    Some(Ok(answer)) => {
                        if !is_stale {
                            self.with_route(group, |route| route.leader = Some(disk_of(&peer)));
                        }
                        return Ok(answer);
                    }
                    Some(Err(error)) if open.is_empty() && !search.may_be_applied => return Err(error),
                    _ => {}
                },
                () = sleep_until(search.next_call.min(terms.deadline)) => {}
            }
        }
        search.may_be_applied |= is_write && !open.is_empty();
        Err(search.failure(&layout, is_stale))
    }
}

/// Whether too few replicas are up for a majority. Always false while the partition has former holders, because they
/// may still be voters.
fn lacks_majority(layout: &Layout, bucket: &Bucket) -> bool {
    let set = holders(layout, bucket);
    let present = set.peers.iter().take(usize::from(set.n())).filter(|peer| !peer.is_gone());
    let (up, down): (Vec<_>, Vec<_>) = present.partition(|peer| layout.is_up(peer));
    up.len() <= down.len() && !layout.state.has_former(set.vnode.partition)
}

/// The replica report for a response: each replica's outcome, and the number of required copies.
pub(super) fn reached(
    layout: &Layout,
    bucket: &Bucket,
    is_stale: bool,
    outcome: impl Fn(&Arc<Peer>) -> ReplicaOutcome,
) -> Reached {
    let set = holders(layout, bucket);
    let required = if is_stale { 1 } else { set.n() / 2 + 1 };
    let report = |peer: &Arc<Peer>| {
        let outcome = if layout.is_up(peer) { outcome(peer) } else { ReplicaOutcome::Down };
        ReplicaReport { node: peer.id.clone(), outcome }
    };
    let replicas = set.peers.iter().take(usize::from(set.n())).map(report).collect();
    Reached { acks: Acks { got: required, required, n: set.n() }, replicas }
}

impl<'a> LeaderSearch<'a> {
    /// Gives a large request more time per member: resending it would only slow the leader down.
    fn new(exact: &'a Exact, bucket: &'a Bucket, hint: Option<DiskTag>, bytes: usize) -> Self {
        Self {
            exact,
            bucket,
            patience: ASK_NEXT_AFTER + time_for(bytes),
            relay: None,
            next_relay: None,
            hint,
            calls: 0,
            silent: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            next_call: Instant::now(),
            may_be_applied: false,
            refusal: None,
        }
    }

    /// Whether a member still has time to respond. A call may have been lost, so it is repeated after a while.
    fn is_awaited(&self, disk: DiskTag) -> bool {
        self.silent.get(&disk).is_some_and(|(again, _)| Instant::now() < *again)
    }

    /// Whether this node's last calls to a node have failed, or are not answered.
    fn is_unreached(&self, layout: &Layout, peer: &Arc<Peer>) -> bool {
        !Arc::ptr_eq(peer, layout.this())
            && self.exact.peers.transport.condition(&peer.address()) != Condition::Good
    }

    /// The next node to ask, and the request for it.
    fn next_call(&mut self, layout: &Layout, ask: &ExactAsk) -> Option<(Arc<Peer>, ExactAsk)> {
        let Some(relay) = self.relay.take() else {
            return Some((self.choose(layout)?, ask.clone()));
        };
        self.next_call = Instant::now() + self.patience;
        self.next_relay = Some(Instant::now() + 4 * self.patience);
        Some((relay, ask.relayed()?))
    }

    /// Schedules a relay through a member if it names a leader that this node has not reached.
    fn consider_relay(&mut self, layout: &Layout, member: &Arc<Peer>, leader: DiskTag) {
        let has_failed = self.outcomes.get(&leader).is_some_and(|it| *it != ReplicaOutcome::Ok);
        let is_unreached =
            |peer: &Arc<Peer>| !layout.is_up(peer) || self.is_unreached(layout, peer);
        if self.next_relay.is_some_and(|at| at <= Instant::now())
            && !Arc::ptr_eq(member, layout.this())
            && (has_failed || peer_with(layout, leader).is_some_and(is_unreached))
        {
            self.relay = Some(Arc::clone(member));
        }
    }

    /// The member to ask now: the named leader, or the next in turn. Unreachable members come last.
    fn choose(&mut self, layout: &Layout) -> Option<Arc<Peer>> {
        let set = holders(layout, self.bucket);
        let in_turn = set
            .peers
            .iter()
            .cycle()
            .skip(self.calls % set.peers.len().max(1))
            .take(set.peers.len());
        let named = self.hint.take().and_then(|disk| peer_with(layout, disk));
        let up = in_turn.filter(|peer| layout.is_up(peer));
        let is_first_call = self.calls == 0;
        // A sick leader hands over. If it could not, the other members name it.
        let named = named.filter(|peer| !(is_first_call && peer.health.is_sick()));
        let healthy = up.clone().filter(|peer| is_first_call && !peer.health.is_sick());
        let candidates = named.into_iter().chain(healthy).chain(up);
        let mut candidates = candidates.filter(|peer| !self.is_awaited(disk_of(peer)));
        let first = candidates.next();
        let is_reached = |peer: &&Arc<Peer>| !self.is_unreached(layout, peer);
        let is_untried = |peer: &&Arc<Peer>| !self.outcomes.contains_key(&disk_of(peer));
        let reached =
            first.filter(is_reached).or_else(|| candidates.filter(is_untried).find(is_reached));
        let peer = reached.or(first).cloned();
        self.next_call = Instant::now() + self.patience;
        let disk = disk_of(peer.as_ref()?);
        let patience = 2 * self.silent.get(&disk).map_or(self.patience, |(_, patience)| *patience);
        self.silent.insert(disk, (Instant::now() + patience, patience));
        self.outcomes.insert(disk, ReplicaOutcome::Timeout);
        self.calls += 1;
        peer
    }

    /// Handles a response. Returns the result if it ends the search.
    fn handle_response(
        &mut self,
        layout: &Layout,
        peer: &Arc<Peer>,
        is_relay: bool,
        answer: Result<ExactAnswer, PeerFailure>,
        is_write: bool,
    ) -> Option<Result<ExactAnswer, OperationError>> {
        let disk = disk_of(peer);
        if !is_relay {
            self.silent.remove(&disk);
            let outcome = answer.as_ref().map_or_else(PeerFailure::outcome, |_| ReplicaOutcome::Ok);
            self.outcomes.insert(disk, outcome);
        }
        match answer {
            Ok(
                done @ (ExactAnswer::Ended(_)
                | ExactAnswer::Found(_)
                | ExactAnswer::Stored(..)
                | ExactAnswer::Confirmed(..)
                | ExactAnswer::Indexed(..)),
            ) => return Some(Ok(done)),
            Ok(ExactAnswer::Elsewhere(leader)) => {
                self.hint = leader.map(|id| id.disk());
                if let Some(leader) = self.hint.filter(|_| !is_relay) {
                    self.consider_relay(layout, peer, leader);
                }
            }
            // Retry at the same leader: a learner may soon catch up and provide the missing copy.
            Ok(ExactAnswer::TooFewCopies(acks)) => {
                let reached = reached(layout, self.bucket, false, |_| ReplicaOutcome::NotSent);
                self.refusal = Some(ExactFailure::TooFewCopies(Reached { acks, ..reached }).into());
                self.hint = Some(disk);
                self.next_call = Instant::now() + ASK_NEXT_AFTER;
                return None;
            }
            Ok(ExactAnswer::Closed) => {
                let why = format!(
                    "the properties of bucket {} are being changed; retry in a moment",
                    self.bucket
                );
                self.refusal = Some(OperationError::NotReady(why));
            }
            // A leader with a full disk transfers its leadership, so retry. Give up at the second `DiskFull`.
            Ok(ExactAnswer::DiskFull) => {
                let is_final = matches!(self.refusal, Some(OperationError::DiskFull { .. }));
                let set = holders(layout, self.bucket);
                let full = set.peers.iter().find(|it| it.health.room() != DiskRoom::ForValues);
                self.refusal =
                    Some(OperationError::DiskFull { node: full.unwrap_or(peer).id.clone() });
                self.next_call = Instant::now() + ASK_NEXT_AFTER;
                return self.refusal.clone().filter(|_| is_final).map(Err);
            }
            Ok(_) => self.may_be_applied |= is_write,
            Err(failure) => self.may_be_applied |= is_write && !failure.is_unbegun(),
        }
        if self.relay.is_some() {
            self.next_call = Instant::now();
        } else if !self.hint.is_some_and(|leader| self.is_awaited(leader)) {
            self.next_call = Instant::now() + if self.calls < 3 { Duration::ZERO } else { PAUSE };
        }
        None
    }

    fn failure(self, layout: &Layout, is_stale: bool) -> OperationError {
        let outcome = |peer: &Arc<Peer>| {
            self.outcomes.get(&disk_of(peer)).copied().unwrap_or(ReplicaOutcome::NotSent)
        };
        let mut reached = reached(layout, self.bucket, is_stale, outcome);
        reached.acks.got = 0;
        match self.refusal {
            _ if self.may_be_applied => ExactFailure::Undecided(reached).into(),
            Some(refusal) => refusal,
            None => ExactFailure::NoMajority(reached).into(),
        }
    }
}
