//! The driver of quorum reads, for one key or many. GETs, batches, lists and the read before a write all use it.
//!
//! Each [`Reading`] has a core (`protocol/quorum/get.rs`) that decides which requests to send. The driver makes the
//! calls, hedges against slow replicas, and repairs stale ones.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use smallvec::SmallVec;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::coordinator::fetched::Fetched;
use crate::coordinator::freshness::Demand;
use crate::coordinator::{Coordinator, FAIL_OVER_AFTER, Reports, refuse_unavailable, required_of};
use crate::layout::ReplicaSet;
use crate::memory::Growing;
use crate::peers::calls::{CallOptions, PeerFailure};
use crate::reach::CallAnswer;
use crate::reach::{Answered, Calls, Question};
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::KeyAnswer;
use starling_peer::messages::{DiskRoom, KeyAsk, Refusal, Resource};
use starling_protocol::operation::{OperationError, Reached, ReplicaOutcome};
use starling_protocol::quorum::{
    Finished, Get, GetCommand, GetPlan, Places, Quorum, RepairMode, ReplicaAnswer, ReplicaIndex,
    Want,
};
use starling_types::RequestId;

/// One in this many reads is also sent to a replica that has stepped aside because its disk reads slowly.
const READS_PER_SAMPLE: u64 = 10;

/// The replicas that a read asks, and how many of them have to respond.
pub(super) struct ReadPlan<'a> {
    set: Cow<'a, ReplicaSet>,
    core: GetPlan,
    supplied: Places,
    /// See [`ReadPlan::demanding`].
    demand: Option<Box<Demand>>,
}

/// The read of one key, or of one page of a partition.
pub(super) struct Reading<'a, D: Fetched> {
    subject: &'a D::Subject,
    set: Cow<'a, ReplicaSet>,
    /// The memory reserved for the values that were read. The read fails if too little is available.
    pub share: Growing,
    /// Replicas that count toward the quorum without a request, because the caller gets and merges their data itself.
    supplied: Places,
    core: Get<D>,
    required: u8,
    reports: Reports,
    /// The number of restarts. Responses to an earlier attempt are ignored.
    attempt: u32,
    /// When the attempt began, in ms since 1970.
    begun_ms: u64,
    /// A replica has refused a repair, because it knows of a purge that is newer than the record that was read.
    is_overtaken: bool,
    /// The replicas whose full disks have refused a repair.
    full: Places,
    /// Repairs may use the reserved space of those disks.
    uses_reserve: bool,
    /// A replica has only a damaged copy.
    is_damaged: bool,
    /// See [`Demand::may_be_purged`].
    may_be_purged: bool,
    /// See [`Found::replaced`].
    replaced: SmallVec<ReplicaIndex, 2>,
    is_done: bool,
    outcome: Option<Result<Found<D>, OperationError>>,
    /// Set if a client's request shares the driver with others.
    client: Option<ReadClient<D>>,
}

/// A request that gets its outcome, and the memory reserved for it, without waiting for the driver's other reads.
pub(super) struct ReadClient<D> {
    pub request_id: RequestId,
    pub outcome: oneshot::Sender<(Result<Found<D>, OperationError>, Growing)>,
}

/// The result of a successful read.
pub(super) struct Found<D> {
    pub finished: Finished<D>,
    pub reached: Reached,
    /// The time for expiry checks, in ms since 1970. All responding replicas have received it, so no later quorum read
    /// uses an earlier time.
    pub time_ms: u64,
    /// A reachable replica is stale.
    pub needs_repair: bool,
    /// The unreachable replicas for which a fallback was asked instead. Entry `i` belongs to `ReplicaSet::spares()[i]`.
    pub replaced: SmallVec<ReplicaIndex, 2>,
}

/// Identifies the read and the replica that a response belongs to.
#[derive(Clone, Copy)]
struct ReadCall {
    reading: usize,
    attempt: u32,
    replica: ReplicaIndex,
    purpose: Purpose,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Ask(Want),
    /// The whole record, in a message of its own.
    AskAlone,
    Repair,
    /// Gives a sick replica's disk work, so that the replica can tell when it has recovered. The response is ignored.
    Sample,
}

/// Reads under way.
struct ReadDriver<'r, 'a, D: Fetched> {
    coordinator: &'r Coordinator,
    terms: &'r CallOptions,
    readings: &'r mut [Reading<'a, D>],
    /// How many readings have no outcome yet.
    open: usize,
    has_failed: bool,
    calls: Calls<ReadCall>,
    /// When to ask one more replica because the others are slow.
    race_at: Instant,
    /// Whether the next extra request is a hedge, which needs hedging budget. Later extra requests replace a silent
    /// replica, and need no budget.
    is_hedge: bool,
}

impl Coordinator {
    /// Prepares a read that must meet each of the quorums.
    ///
    /// # Errors
    /// Too few replicas are up.
    pub(super) fn plan_read<'a>(
        &self,
        set: Cow<'a, ReplicaSet>,
        quorums: SmallVec<Quorum, 2>,
        repair: RepairMode,
        supplied: Places,
    ) -> Result<ReadPlan<'a>, OperationError> {
        refuse_unavailable(&set, &quorums)?;
        let mut candidates = self.candidates(&set);
        if supplied != Places::default() {
            candidates.sort_by_key(|replica| !supplied.has(*replica));
        }
        let mended = set.mended();
        let places = set.places();
        let core = GetPlan { groups: quorums, mended, places, candidates, digests: false, repair };
        Ok(ReadPlan { set, core, supplied, demand: None })
    }

    /// Reads until each reading has an outcome. Non-blocking repairs continue in the background.
    pub(super) async fn read<D: Fetched>(
        &self,
        terms: &CallOptions,
        readings: &mut [Reading<'_, D>],
    ) {
        let open = readings.len();
        // A batch exceeds a peer's usual latency anyway, so only the reads of single keys are hedged.
        let is_hedge = D::IS_HEDGED && (open == 1 || readings.iter().any(|it| it.client.is_some()));
        let mut driver = ReadDriver {
            coordinator: self,
            terms,
            readings,
            open,
            has_failed: false,
            calls: Calls::new(&self.peers, terms.clone(), open),
            race_at: Instant::now() + FAIL_OVER_AFTER,
            is_hedge,
        };
        if is_hedge {
            self.hedging.earn(open);
        }
        let now_ms = self.runtime.shared_ms();
        (0..open).for_each(|index| driver.begin(index, now_ms));
        while driver.open > 0 {
            match driver.calls.next_until(driver.race_at.min(terms.deadline)).await {
                Some((call, answer)) => driver.take(call, answer),
                None if driver.calls.is_empty() || driver.is_over() => driver.fail_all(),
                None => driver.race(),
            }
        }
        if !driver.calls.is_empty() {
            let metrics = Arc::clone(&self.runtime.metrics);
            driver.calls.finish_elsewhere(move |call, answer| {
                if call.purpose == Purpose::Repair {
                    metrics.read_repair(if answer.is_ok() { "ok" } else { "failed" });
                }
            });
        }
    }

    /// Reads one key. If `share` could not get enough memory, the caller waits for memory and reads again.
    pub(super) async fn read_one<'a, D: Fetched>(
        &self,
        terms: &CallOptions,
        subject: &'a D::Subject,
        plan: ReadPlan<'a>,
        share: &mut Growing,
    ) -> Result<Found<D>, OperationError> {
        let mut reading = plan.of(subject, None);
        reading.share = std::mem::take(share);
        self.read(terms, std::slice::from_mut(&mut reading)).await;
        *share = std::mem::take(&mut reading.share);
        reading.take_outcome()
    }
}

/// Only nodes of feature level 6 say so, and those know [`KeyAsk::MergeFromReserve`].
fn has_only_reserve(set: &ReplicaSet, replica: ReplicaIndex) -> bool {
    set.peer(replica).health.room() == DiskRoom::ForDeletions
}

impl<'a> ReadPlan<'a> {
    /// Makes the read fail with [`OperationError::SessionAhead`] unless its result covers a demand.
    pub(super) fn demanding(mut self, demand: Option<Demand>) -> Self {
        self.demand = demand.map(Box::new);
        self
    }

    /// Whether the read begins with a message to another node.
    pub(super) fn asks_peers(&self) -> bool {
        self.core.groups.iter().any(|quorum| quorum.required > 1)
            || self.core.candidates.first() != self.set.local.as_ref()
    }

    pub(super) fn of<D: Fetched>(
        self,
        subject: &'a D::Subject,
        client: Option<ReadClient<D>>,
    ) -> Reading<'a, D> {
        let Self { set, core, supplied, demand } = self;
        let mut reading = Reading {
            subject,
            reports: Reports::new(&set),
            set,
            share: Growing::default(),
            supplied,
            required: required_of(&core.groups),
            core: Get::new(GetPlan { digests: D::DIGESTS, ..core }),
            attempt: 0,
            begun_ms: 0,
            is_overtaken: false,
            full: Places::default(),
            uses_reserve: false,
            is_damaged: false,
            may_be_purged: false,
            replaced: SmallVec::new(),
            is_done: false,
            outcome: None,
            client,
        };
        if let Some(demand) = demand {
            reading.core.demand(demand.dots);
            reading.may_be_purged = demand.may_be_purged;
        }
        reading
    }
}

impl<D: Fetched> Reading<'_, D> {
    fn request_id(&self) -> Option<&RequestId> {
        self.client.as_ref().map(|client| &client.request_id)
    }

    /// Whether the result lacks a demanded version. An old version is assumed purged only if all replicas responded
    /// themselves, because a fallback knows nothing of their purges.
    fn lacks_its_demand(&self) -> bool {
        let has_heard_all =
            || self.core.has_heard_all() && !self.set.has_stand_ins() && self.replaced.is_empty();
        self.core.is_uncovered() && !(self.may_be_purged && has_heard_all())
    }

    /// Takes the outcome. Call this once, after [`Coordinator::read`].
    pub(super) fn take_outcome(&mut self) -> Result<Found<D>, OperationError> {
        self.outcome.take().expect("the driver gives each reading an outcome")
    }
}

impl<D: Fetched> ReadDriver<'_, '_, D> {
    fn begin(&mut self, index: usize, now_ms: u64) {
        let reading = &mut self.readings[index];
        reading.share.begin();
        reading.begun_ms = now_ms;
        let commands = reading.core.begin();
        let set = &reading.set;
        let reads_slowly =
            |it: &ReplicaIndex| set.peer(*it).health.slow() == Some(Resource::DiskReads);
        if D::IS_HEDGED
            && let Some(sick) = set.indices().find(reads_slowly)
        {
            self.sample(index, sick);
        }
        self.carry_out(index, commands);
    }

    fn sample(&mut self, index: usize, replica: ReplicaIndex) {
        let Reading { subject, set, .. } = &self.readings[index];
        let count = self.coordinator.spared_reads.fetch_add(1, Ordering::Relaxed);
        if count.is_multiple_of(READS_PER_SAMPLE) && set.is_up(replica) {
            let request =
                D::request(subject, set.vnode_at(replica), Want::Digest, set.is_stand_in(replica));
            let call = self.call(index, replica, Purpose::Sample);
            self.calls.ask_alone(set.peer(replica), call, request);
        }
    }

    /// Begins a read again, unless its time or its epoch is over.
    fn begin_again(&mut self, index: usize) -> bool {
        if Instant::now() >= self.terms.deadline || self.coordinator.layout.is_past(&self.terms.at)
        {
            return false;
        }
        let reading = &mut self.readings[index];
        reading.attempt += 1;
        reading.reports = Reports::new(&reading.set);
        reading.is_overtaken = false;
        reading.is_damaged = false;
        reading.replaced.clear();
        self.begin(index, self.coordinator.runtime.shared_ms());
        true
    }

    /// Begins a read again after full disks have refused its repair: with only those replicas, if they are enough for its
    /// level, and otherwise with repairs from their reserves.
    fn pass_full_disks(&mut self, index: usize) -> bool {
        let reading = &mut self.readings[index];
        if reading.supplied != Places::default()
            || self.coordinator.runtime.instruments.has(PlantedBug::FullReplicasAwaited)
        {
            return false;
        }
        if !reading.core.limit_to(reading.full) {
            let has_reserve = |it| reading.full.has(it) && has_only_reserve(&reading.set, it);
            if reading.uses_reserve || !reading.set.indices().any(has_reserve) {
                return false;
            }
            reading.uses_reserve = true;
        }
        self.begin_again(index)
    }

    /// Whether to stop waiting: the deadline has passed, or the epoch has changed and a read has failed. That read has
    /// to be retried in the new epoch, and should not wait for slower reads.
    fn is_over(&self) -> bool {
        Instant::now() >= self.terms.deadline
            || (self.has_failed && self.coordinator.layout.is_past(&self.terms.at))
    }

    fn carry_out(&mut self, index: usize, commands: Vec<GetCommand>) {
        for command in commands {
            match command {
                GetCommand::Ask(replica, want) => self.ask(index, replica, Purpose::Ask(want)),
                GetCommand::Repair(replica) => self.repair_now(index, replica),
                GetCommand::Finish => self.finish(index),
                // If a purge happened between the responses and the repair, read again instead of failing.
                GetCommand::Fail
                    if self.readings[index].is_overtaken && self.begin_again(index) => {}
                GetCommand::Fail if self.pass_full_disks(index) => {}
                GetCommand::Fail => self.fail(index),
            }
        }
    }

    fn call(&self, index: usize, replica: ReplicaIndex, purpose: Purpose) -> ReadCall {
        ReadCall { reading: index, attempt: self.readings[index].attempt, replica, purpose }
    }

    fn ask(&mut self, index: usize, replica: ReplicaIndex, purpose: Purpose) {
        let call = self.call(index, replica, purpose);
        let reading = &mut self.readings[index];
        if reading.supplied.has(replica) {
            return self.count(index, replica, Ok(ReplicaAnswer::Full(D::default())));
        }
        reading.reports.set(replica, ReplicaOutcome::Timeout);
        let set = &reading.set;
        let peer = reading.set.peer(replica);
        if self.is_hedge {
            self.race_at = self.race_at.min(Instant::now() + peer.latency.hedge_after());
        }
        let want = if let Purpose::Ask(want) = purpose { want } else { Want::Full };
        let request =
            D::request(reading.subject, set.vnode_at(replica), want, set.is_stand_in(replica))
                .of(reading.request_id());
        match purpose {
            Purpose::AskAlone => self.calls.ask_alone(peer, call, request),
            _ => self.calls.ask(peer, call, request),
        }
    }

    /// Asks a fallback for its hints, in place of a replica that does not answer. False if no fallback is left.
    fn ask_spare(&mut self, index: usize, replica: ReplicaIndex) -> bool {
        let call = self.call(index, replica, Purpose::AskAlone);
        let reading = &mut self.readings[index];
        let Some(spare) = reading.set.spares().get(reading.replaced.len()) else { return false };
        reading.replaced.push(replica);
        let request = D::request(reading.subject, reading.set.vnode, Want::Full, true);
        self.calls.ask_alone(spare, call, request.of(reading.request_id()));
        true
    }

    /// Sends the merged record to a replica, as a blocking read repair.
    fn repair_now(&mut self, index: usize, replica: ReplicaIndex) {
        let call = self.call(index, replica, Purpose::Repair);
        let reading = &mut self.readings[index];
        if reading.replaced.contains(&replica) {
            // The replica can't be reached. It is repaired once it is back.
            let commands = reading.core.repaired(replica);
            return self.carry_out(index, commands);
        }
        // An earlier command of the same step may have finished the read.
        let Some(merged) = reading.core.merged() else { return };
        let (path, mut record) = merged.repair(reading.subject).expect("only records repair");
        record.record = self.coordinator.runtime.memory.clients.count(record.record);
        let to = (&*reading.set, replica);
        let question = if reading.uses_reserve && has_only_reserve(&reading.set, replica) {
            let table = reading.set.vnode_at(replica).table;
            KeyAsk::MergeFromReserve { path, table, record }.into()
        } else {
            Question::merge(to, path, record)
        };
        self.calls.ask_replica(to, call, question.of(reading.request_id()));
    }

    fn take(&mut self, call: ReadCall, answer: Answered) {
        let ReadCall { reading: index, attempt, replica, purpose } = call;
        if purpose == Purpose::Repair {
            self.coordinator.runtime.metrics.read_repair(if answer.is_ok() {
                "ok"
            } else {
                "failed"
            });
        }
        let is_packed = self.readings.len() > 1;
        let reading = &mut self.readings[index];
        if reading.attempt != attempt || reading.is_done || purpose == Purpose::Sample {
            return;
        }
        match (purpose, answer) {
            (Purpose::Repair, answer) => {
                let commands = match answer {
                    Ok(CallAnswer::Key(KeyAnswer::Merged)) => reading.core.repaired(replica),
                    other => {
                        let failure = other.err().unwrap_or(PeerFailure::WrongAnswer);
                        reading.is_overtaken |=
                            matches!(failure, PeerFailure::Refused(Refusal::StalePurge(_)));
                        if failure == PeerFailure::Refused(Refusal::DiskFull) {
                            reading.full.insert(replica);
                        }
                        reading.reports.set(replica, failure.outcome());
                        reading.core.repair_failed(replica)
                    }
                };
                self.carry_out(index, commands);
            }
            (Purpose::Ask(Want::Digest), Ok(CallAnswer::Key(KeyAnswer::Digest(digest)))) => {
                self.count(index, replica, Ok(ReplicaAnswer::Digest(digest)));
            }
            (_, answer) => {
                let parsed = answer.and_then(|answer| D::parse(reading.subject, answer));
                let room = &self.coordinator.runtime.memory.clients;
                match parsed {
                    Ok(read) if !reading.share.has_room(room, read.memory_bytes()) => {
                        self.end(index, Err(OperationError::Overloaded));
                    }
                    // The record did not fit into a batch response, or is damaged. Request it alone: the replica then
                    // detects any damage too.
                    Err(PeerFailure::Refused(Refusal::TooLate) | PeerFailure::WrongAnswer)
                        if is_packed && purpose == Purpose::Ask(Want::Full) =>
                    {
                        self.ask(index, replica, Purpose::AskAlone);
                    }
                    Err(PeerFailure::Transport(_)) if self.ask_spare(index, replica) => {}
                    parsed => self.count(index, replica, parsed.map(ReplicaAnswer::Full)),
                }
            }
        }
    }

    /// Passes a replica's response to the reading's core.
    fn count(
        &mut self,
        index: usize,
        replica: ReplicaIndex,
        answer: Result<ReplicaAnswer<D>, PeerFailure>,
    ) {
        let reading = &mut self.readings[index];
        let commands = match answer {
            Ok(answer) => {
                reading.reports.set(replica, ReplicaOutcome::Ok);
                reading.core.answered(replica, answer)
            }
            Err(failure) => {
                reading.is_damaged |= failure == PeerFailure::Refused(Refusal::Quarantined);
                reading.reports.set(replica, failure.outcome());
                reading.core.failed(replica)
            }
        };
        self.carry_out(index, commands);
    }

    /// Asks one more replica for each open reading.
    fn race(&mut self) {
        self.race_at = Instant::now() + FAIL_OVER_AFTER;
        let is_hedge = std::mem::take(&mut self.is_hedge);
        for index in 0..self.readings.len() {
            let reading = &mut self.readings[index];
            // A sick replica may respond first with a stale record, and the read would then wait for its repair.
            let set = &reading.set;
            let healthy = set.indices().filter(|it| set.is_up(*it) && !set.is_sick(*it));
            let has_healthy_spare = healthy.count() > usize::from(reading.required);
            if reading.is_done
                || (is_hedge && !(has_healthy_spare && self.coordinator.hedging.spend()))
            {
                continue;
            }
            let commands = reading.core.hedge();
            if !commands.is_empty() {
                self.coordinator.count_extra_read(is_hedge);
            }
            self.carry_out(index, commands);
        }
    }

    fn finish(&mut self, index: usize) {
        let runtime = &self.coordinator.runtime;
        let reading = &self.readings[index];
        let is_planted = || {
            runtime.instruments.has(PlantedBug::MajorityEndsSession)
                && reading.core.got() > reading.set.n() / 2
        };
        if reading.lacks_its_demand() && !is_planted() {
            return self.fail(index);
        }
        // Restart if a value has expired since the read began, by this node's clock or a replica's.
        let has_expired =
            |merged: &D| merged.expires_between(reading.begun_ms, runtime.shared_ms());
        if reading.core.merged().is_some_and(has_expired) && self.begin_again(index) {
            return;
        }
        let reading = &mut self.readings[index];
        let finished = reading.core.finish();
        let set = &*reading.set;
        // A replica that a fallback stands in for is repaired once it is back.
        let mut stale =
            finished.stale.iter().filter(|replica| !set.is_stand_in(**replica)).peekable();
        let needs_repair = stale.peek().is_some();
        if needs_repair && let Some((path, mut record)) = finished.merged.repair(reading.subject) {
            record.record = runtime.memory.clients.count(record.record);
            for &replica in stale {
                let attempt = reading.attempt;
                let purpose = Purpose::Repair;
                let call = ReadCall { reading: index, attempt, replica, purpose };
                let merge = Question::merge((set, replica), path.clone(), record.clone());
                self.calls.ask_replica((set, replica), call, merge.of(reading.request_id()));
            }
        }
        let reached = reading.reports.reached(set, finished.got, reading.required);
        let time_ms = reading.begun_ms;
        let replaced = std::mem::take(&mut reading.replaced);
        self.end(index, Ok(Found { finished, reached, time_ms, needs_repair, replaced }));
    }

    fn fail(&mut self, index: usize) {
        let reading = &self.readings[index];
        let reached = reading.reports.reached(&reading.set, reading.core.got(), reading.required);
        let maybe_applied = false;
        let context = None;
        // Calls also end at the deadline, so a failure then is a timeout.
        let error = if reading.lacks_its_demand() {
            OperationError::SessionAhead(reached)
        } else if Instant::now() >= self.terms.deadline {
            OperationError::Timeout { reached, maybe_applied, context }
        } else if reading.is_damaged {
            OperationError::Damaged(reached)
        } else {
            OperationError::LevelNotReached { reached, maybe_applied, context }
        };
        self.end(index, Err(error));
    }

    fn fail_all(&mut self) {
        for index in 0..self.readings.len() {
            if !self.readings[index].is_done {
                self.fail(index);
            }
        }
    }

    fn end(&mut self, index: usize, outcome: Result<Found<D>, OperationError>) {
        let reading = &mut self.readings[index];
        reading.core.forget();
        self.has_failed |= outcome.is_err();
        self.open -= usize::from(!std::mem::replace(&mut reading.is_done, true));
        match reading.client.take() {
            Some(client) => {
                drop(client.outcome.send((outcome, std::mem::take(&mut reading.share))))
            }
            None => reading.outcome = Some(outcome),
        }
    }
}
