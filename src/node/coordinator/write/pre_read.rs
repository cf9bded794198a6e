//! The step before the mint: a round takes its turn, and reads the versions that it replaces.
//!
//! `protocol/quorum/pre_read.rs` decides whom each round asks. This file makes the calls, takes this node's own turns, and
//! keeps the time.

use std::iter::once;
use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;
use tokio::time::Instant;

use super::bundle::{Step, WriteBundle, WriteDriver};
use super::exit::{Exit, ExitReason};
use super::local::LocalRound;
use super::mint::{FinishedRead, ReadRound};
use super::minter::leave_to_first_replica;
use super::pending::PendingWrite;
use super::retried::refuse_known;
use super::round::{HeldTurn, KeyHold, Round};
use crate::coordinator::FAIL_OVER_AFTER;
use crate::coordinator::fetched::summary_of;
use crate::coordinator::read::Found;
use crate::memory::Growing;
use crate::peers::calls::{CallOptions, PeerFailure};
use crate::reach::{Answered, CallAnswer, Calls};
use crate::replica::turns::{NoTurn, OwnTurn, TurnKind};
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{KeyAnswer, KeyAsk, Refusal};
use starling_protocol::causality::Summary;
use starling_protocol::operation::OperationError;
use starling_protocol::quorum::{
    KnownReplicas, Mergeable, Places, PreRead, PreReadAnswer, PreReadCommand, PreReadCommands,
    PreReadPlan, RepairMode, ReplicaIndex, TurnSource,
};
use starling_storage::Space;
use starling_storage::schema::record_key;

/// How long rounds that have their turns and heads wait for the rest of their bundle.
const READY_WAIT: Duration = Duration::from_millis(5);

/// A minter ignores probed heads for this long after a node has stepped aside or returned. They may have been read
/// while the old minter's writes were still on their way.
const SETTLED_AFTER: Duration = Duration::from_secs(5);

/// A round that takes its turn and reads.
struct ReadingRound {
    /// Names the round in the calls. The numbers rise within a bundle.
    number: usize,
    round: Round,
    hold: KeyHold,
    core: PreRead,
    is_on_arrival: bool,
    /// Set if the leader leaves at the end of this step.
    exit: Option<ExitReason>,
}

impl Step for ReadingRound {
    fn pending(&self) -> &PendingWrite {
        self.round.leader()
    }
}

/// The requests that are under way, each tagged with the round's number and the replica asked.
struct PreReadCalls {
    calls: Calls<(usize, ReplicaIndex)>,
    /// The time within which the replicas that were asked usually respond.
    usual: Duration,
}

/// The replicas of one key, as this node knows them now.
struct ReplicasNow<'a> {
    driver: &'a WriteDriver,
    pending: &'a PendingWrite,
    open: &'a PreReadCalls,
}

impl KnownReplicas for ReplicasNow<'_> {
    fn is_healthy(&self, replica: ReplicaIndex) -> bool {
        self.driver.coordinator.is_healthy(&self.pending.set, replica)
    }

    fn candidates(&self) -> SmallVec<ReplicaIndex, 5> {
        self.driver.coordinator.candidates(&self.pending.set)
    }

    fn has_unsent_message(&self, replica: ReplicaIndex) -> bool {
        self.open.calls.has_unsent(self.pending.set.peer(replica))
    }

    fn has_stand_ins(&self) -> bool {
        let set = &self.pending.set;
        self.pending.is_sloppy && set.indices().any(|replica| !set.is_up(replica))
    }
}

impl WriteBundle<LocalRound> {
    /// Gets each round its turn and its heads, and returns the rounds that may be minted. Meanwhile this node's disk fetches
    /// their records.
    pub(super) async fn pre_read(self) -> WriteBundle<ReadRound> {
        let Self { driver, writes } = self;
        let store = Arc::clone(&driver.coordinator.disk.store);
        let keys = writes.iter().map(|it| record_key(it.pending().set.vnode, it.pending().path()));
        let keys = keys.collect();
        let prefetch = async {
            store.warm(Space::Records, keys).await;
            std::future::pending().await
        };
        let mut bundle = WriteBundle { writes: ReadingRound::of_all(&driver, writes), driver };
        let read = async {
            bundle.read().await;
            bundle.finish().await
        };
        tokio::select! {
            biased;
            read = read => read,
            never = prefetch => never,
        }
    }
}

impl WriteBundle<ReadingRound> {
    /// Runs until no round waits. A round whose turn does not come in time goes on without one. If a replica is slow, the
    /// rounds that don't wait for it go on in a bundle of their own.
    async fn read(&mut self) {
        let begun = Instant::now();
        let mut terms = self.driver.half_time();
        if self.may_wait() {
            terms.deadline = self.writes[0].turn_deadline(&self.driver, terms.deadline);
        }
        let mut open = PreReadCalls { calls: self.new_calls(terms), usual: Duration::ZERO };
        for reading in &mut self.writes {
            reading.step(&self.driver, &mut open, |core, replicas| core.begin(replicas));
        }
        self.driver.coordinator.hedging.earn(self.writes.len());
        let mut checked_at: Option<Instant> = None;
        // The end of the time for which ready rounds wait for the others.
        let mut ready_until: Option<Instant> = None;
        loop {
            let must_wait = self.take_own_turns();
            if must_wait {
                Box::pin(self.writes[0].wait_for_own_turn(&self.driver)).await;
            }
            let is_delayed = must_wait || checked_at.is_some();
            if is_delayed && self.may_wait() {
                self.writes[0].take_waiting_writes(&mut self.driver);
            }
            // The wait for a turn may have used up the time of the calls. Further ones get half of what is left.
            if must_wait || (is_delayed && open.calls.is_empty()) {
                open.calls = self.new_calls(self.driver.half_time());
            }
            for reading in &mut self.writes {
                reading.step(&self.driver, &mut open, |core, replicas| core.proceed(replicas));
            }
            let ready = self.writes.iter().filter(|reading| !reading.core.is_waiting()).count();
            if ready == self.writes.len() || (ready > 0 && shares_read(&self.driver)) {
                return;
            }
            let check_at = checked_at.map_or(begun + open.usual, |at| at + FAIL_OVER_AFTER);
            let mut until = check_at;
            if ready > 0 {
                until = until.min(*ready_until.get_or_insert_with(|| Instant::now() + READY_WAIT));
            }
            match open.calls.next_until(until).await {
                Some(first) => self.take_message(first, &mut open),
                None if until == check_at || open.calls.is_empty() => {
                    self.check_silent(&mut open, checked_at.is_none());
                    checked_at = Some(Instant::now());
                }
                None => self.split_off_ready(),
            }
        }
    }

    /// A replica lets a request wait for its turn only in [`Calls`] about one key. So other calls count as about two at least.
    fn new_calls(&self, terms: CallOptions) -> Calls<(usize, ReplicaIndex)> {
        let may_wait = self.may_wait() && !self.writes[0].is_on_arrival;
        let keys = if may_wait { 1 } else { self.writes.len().max(2) };
        Calls::new(&self.driver.coordinator.peers, terms, keys)
    }

    /// Takes the free turns that this node is to give. True if the only round has to wait for its turn.
    fn take_own_turns(&mut self) -> bool {
        let is_due = |reading: &ReadingRound| reading.core.is_own_turn_due();
        if !self.writes.iter().any(is_due) {
            return false;
        }
        let paths = self.writes.iter().filter(|it| is_due(it)).map(|it| it.pending().path());
        let taken = self.driver.coordinator.replica.turns.take_own_free(paths);
        if self.may_wait() && taken[0].is_none() {
            return true;
        }
        for (reading, turn) in self.writes.iter_mut().filter(|it| is_due(it)).zip(taken) {
            match turn {
                Some(turn) => reading.hold_own_turn(turn),
                None => reading.leave(ExitReason::Alone),
            }
        }
        false
    }

    /// Passes on all responses of one message. Those of rounds that were split off are ignored.
    fn take_message(&mut self, first: ((usize, ReplicaIndex), Answered), open: &mut PreReadCalls) {
        let mut next = Some(first);
        while let Some(((number, replica), answer)) = next {
            if let Ok(index) = self.writes.binary_search_by_key(&number, |it| it.number) {
                self.writes[index].step(&self.driver, open, |core, replicas| {
                    core.answered(replica, parse(answer), replicas)
                });
            }
            next = open.calls.next_of_message();
        }
    }

    /// Turns from silent replicas to others. A read does so after the usual time if the hedging budget allows it, and
    /// later in any case.
    fn check_silent(&mut self, open: &mut PreReadCalls, is_hedge: bool) {
        let coordinator = &self.driver.coordinator;
        let reads_more = self.writes.iter().any(|reading| reading.core.awaits_heads())
            && (!is_hedge || coordinator.hedging.spend());
        for reading in &mut self.writes {
            reading.step(&self.driver, open, |core, replicas| {
                let commands = core.heard_nothing(reads_more, replicas);
                if matches!(commands.first(), Some(PreReadCommand::AskForHeads(_))) {
                    coordinator.count_extra_read(is_hedge);
                }
                commands
            });
        }
    }

    fn split_off_ready(&mut self) {
        let ready = self.writes.extract_if(.., |reading| !reading.core.is_waiting()).collect();
        self.driver.split_off(ready).spawn(|bundle| async move {
            bundle.finish().await.store(Growing::default()).await;
        });
    }

    /// Checks what each round has read, and handles the writes that leave.
    async fn finish(self) -> WriteBundle<ReadRound> {
        let may_wait = self.may_wait();
        let is_shared = self.writes[0].round.is_shared();
        let Self { mut driver, writes } = self;
        let mut ready = Vec::with_capacity(writes.len());
        let mut exits = Vec::new();
        for ReadingRound { round, mut hold, core, is_on_arrival, exit, .. } in writes {
            if let Some(giver) = core.giver() {
                hold.turn = HeldTurn::Given(giver);
            }
            let leader = round.leader();
            let read = match exit {
                Some(reason) => Err(reason),
                None if is_enough(&driver, leader, &core) => Ok(FinishedRead::from(core)),
                None if may_wait => Box::pin(read_alone(&driver, leader, core)).await,
                None => Err(ExitReason::Alone),
            };
            let skips_receipts = shares_read(&driver)
                || (is_on_arrival && driver.has(PlantedBug::OnlyOwnReceiptsChecked));
            let checked = read.and_then(|read| match known_write(&driver, leader, &read) {
                Some(reason) if !skips_receipts => Err(reason),
                _ => Ok(read),
            });
            match checked {
                Ok(read) if is_shared => {
                    ready.extend(share_read(&driver, ReadRound { round, hold, read }, &mut exits));
                }
                Ok(read) => ready.push(ReadRound { round, hold, read }),
                Err(reason) => {
                    hold.release(&driver, leader);
                    // The followers start again.
                    let reasons = once(reason).chain(std::iter::repeat(ExitReason::LeftRound));
                    let leaving = round.into_writes().zip(reasons);
                    exits.extend(leaving.map(|(pending, reason)| Exit { pending, reason }));
                }
            }
        }
        if is_shared {
            driver.is_gathered = false;
            driver.handle_exits_singly(exits);
            driver
                .use_latest_deadline(ready.iter().flat_map(|it| it.round.writes()).map(|it| &**it));
        } else {
            driver.handle_exits(exits);
        }
        WriteBundle { driver, writes: ready }
    }
}

impl ReadingRound {
    fn of_all(driver: &WriteDriver, all: Vec<LocalRound>) -> Vec<Self> {
        let replica = &driver.coordinator.replica;
        let vnodes = replica.vnodes.view();
        let of_one = |(number, local): (usize, LocalRound)| {
            let LocalRound { round, ticket, heads, is_on_arrival } = local;
            let leader = round.leader();
            let is_whole = replica.is_whole_in(&vnodes, leader.set.vnode);
            let mut heads = heads.map(|heads| *heads).unwrap_or_default();
            if heads.is_probed && driver.generation.is_younger_than(SETTLED_AFTER) {
                heads.forget_probe();
            }
            let core = PreRead::new(plan(driver, leader, is_on_arrival, is_whole), heads);
            let hold = KeyHold { turn: HeldTurn::None, ticket };
            Self { number, round, hold, core, is_on_arrival, exit: None }
        };
        all.into_iter().enumerate().map(of_one).collect()
    }

    /// Gives the core an event, and carries out its commands.
    fn step(
        &mut self,
        driver: &WriteDriver,
        open: &mut PreReadCalls,
        event: impl FnOnce(&mut PreRead, &ReplicasNow<'_>) -> PreReadCommands,
    ) {
        let replicas = ReplicasNow { driver, pending: self.round.leader(), open };
        for command in event(&mut self.core, &replicas) {
            self.carry_out(driver, open, command);
        }
    }

    fn carry_out(
        &mut self,
        driver: &WriteDriver,
        open: &mut PreReadCalls,
        command: PreReadCommand,
    ) {
        let leader = self.round.leader();
        let (replica, question) = match command {
            PreReadCommand::AskForTurn(giver) => {
                (giver, driver.question(leader, self.turn_request()))
            }
            PreReadCommand::AskForHeads(replica) => {
                (replica, driver.heads_request(leader, replica))
            }
            PreReadCommand::LeaveBusyKey if self.is_on_arrival => {
                let reason = leave_to_first_replica(driver, self.round.leader_mut());
                return self.leave(reason);
            }
            PreReadCommand::LeaveBusyKey => return self.leave(ExitReason::Alone),
            PreReadCommand::Refuse => return self.leave(leader.unminted_timeout().into()),
        };
        let peer = leader.set.peer(replica);
        open.usual = open.usual.max(peer.latency.hedge_after()).min(FAIL_OVER_AFTER);
        open.calls.ask(peer, (self.number, replica), question);
    }

    fn leave(&mut self, reason: ExitReason) {
        self.core.leave();
        self.exit = Some(reason);
    }

    /// A write goes alone if it can't share a round, or has gone past the queue.
    fn turn_kind(&self) -> TurnKind {
        if self.hold.ticket.is_some() && self.pending().may_share_round() {
            TurnKind::Round
        } else {
            TurnKind::Alone
        }
    }

    fn turn_request(&self) -> KeyAsk {
        let path = self.pending().path().clone();
        let table = self.pending().set.vnode.table;
        match self.turn_kind() {
            TurnKind::Round => KeyAsk::Turn { path, table, is_over: false },
            TurnKind::Alone => KeyAsk::LoneTurn { path, table },
        }
    }

    /// The end of the wait for a turn. A round of a busy key waits beyond `half_time`, because the other minters' turns are
    /// ahead of it. Without a turn, it would delay them all at the key's lock.
    fn turn_deadline(&mut self, driver: &WriteDriver, half_time: Instant) -> Instant {
        if self.turn_kind() == TurnKind::Alone {
            return half_time;
        }
        let leader = self.round.leader_mut();
        let key = record_key(leader.set.vnode, leader.path());
        if driver.coordinator.replica.locks.is_any_locked(once(&key[..])) {
            leader.note_busy_key();
        }
        leader.past.busy_until.map_or(half_time, |until| until.max(half_time))
    }

    /// Lets the key's rounds pass a write that goes alone and has to wait for its turn.
    fn leave_queue_if_alone(&mut self) {
        if self.turn_kind() == TurnKind::Alone {
            self.hold.ticket = None;
        }
    }

    fn hold_own_turn(&mut self, turn: OwnTurn) {
        self.hold.turn = HeldTurn::Own(turn);
        self.core.settle_own_turn(true);
    }

    async fn wait_for_own_turn(&mut self, driver: &WriteDriver) {
        self.leave_queue_if_alone();
        // The write ahead may be acknowledged meanwhile, and yet never arrive here.
        if !driver.has(PlantedBug::RoundSharesProbe) {
            self.core.forget_probe();
        }
        let until = self.turn_deadline(driver, driver.half_time().deadline);
        let turns = &driver.coordinator.replica.turns;
        let taking = turns.take_own(self.pending().path(), self.turn_kind(), until);
        match driver.generation.interrupt(taking).await {
            Some(Ok(turn)) => {
                self.hold_own_turn(turn);
                self.return_useless_turn(driver).await;
            }
            Some(Err(NoTurn::TimedOut)) => self.core.settle_own_turn(false),
            Some(Err(NoTurn::Excess)) => self.leave(self.pending().unminted_timeout().into()),
            None => self.leave(ExitReason::Alone),
        }
    }

    /// Ends the turn if the local record fails the write's conditions. The write still has to read before it is refused,
    /// and the next write need not wait for that.
    async fn return_useless_turn(&mut self, driver: &WriteDriver) {
        let leader = self.round.leader_mut();
        if leader.past.has_returned_turn || !leader.has_conditions() {
            return;
        }
        let place = leader.place();
        let reading = driver.coordinator.replica.inspect(&place);
        let Some(Some(here)) = driver.generation.interrupt(reading).await else { return };
        if !leader.holds_for_record(&here, driver.runtime().shared_ms()) {
            self.hold.turn = HeldTurn::Returned;
            leader.past.has_returned_turn = true;
        }
    }

    /// Takes the writes that have queued up while this round waited for its turn. Otherwise they would wait for the turns
    /// of all other minters once more.
    fn take_waiting_writes(&mut self, driver: &mut WriteDriver) {
        if self.core.awaits_giver() {
            return self.leave_queue_if_alone();
        }
        if !self.core.takes_more_writes() || !self.pending().may_share_round() {
            return;
        }
        let Some(ticket) = &self.hold.ticket else { return };
        let fit = self.round.fit(driver, self.is_on_arrival);
        let Some(waiting) = ticket.take_waiting(|other| fit.takes(&other.fit)) else { return };
        self.round.join(driver, waiting);
        if driver.has(PlantedBug::RoundSharesProbe) {
            return;
        }
        self.core.forget_probe();
        if !driver.has(PlantedBug::RunningReadJoined) {
            self.core.took_more_writes();
        }
    }
}

fn plan(
    driver: &WriteDriver,
    leader: &PendingWrite,
    is_on_arrival: bool,
    is_vnode_whole: bool,
) -> PreReadPlan {
    let needs_read = leader.needs_read();
    let quorums = needs_read.then(|| driver.coordinator.read_quorums(&leader.set, leader.level));
    let turn = if leader.belongs_to_first_replica() && !is_on_arrival {
        TurnSource::Minter
    } else if leader.needs_turn() {
        TurnSource::FirstReplica
    } else {
        TurnSource::Nowhere
    };
    PreReadPlan {
        quorums: quorums.unwrap_or_default(),
        minter: leader.set.local.expect("only a replica mints"),
        counts_own_record: needs_read && is_vnode_whole && !leader.past.distrusts_own_record,
        turn,
    }
}

fn parse(answer: Answered) -> PreReadAnswer {
    match answer {
        Ok(CallAnswer::Key(KeyAnswer::Heads(heads))) => PreReadAnswer::Heads(summary_of(heads)),
        Ok(CallAnswer::Key(KeyAnswer::Turn(Some(heads)))) => {
            PreReadAnswer::TurnGiven(heads.ok().and_then(summary_of))
        }
        Ok(CallAnswer::Key(KeyAnswer::Turn(None))) => PreReadAnswer::TurnTaken,
        Err(PeerFailure::Refused(Refusal::Later)) => PreReadAnswer::TurnRefused,
        Err(PeerFailure::Refused(Refusal::DiskFull)) => PreReadAnswer::DiskFull,
        Ok(_) | Err(_) => PreReadAnswer::Failed,
    }
}

fn shares_read(driver: &WriteDriver) -> bool {
    driver.is_gathered && driver.has(PlantedBug::BundleSharesRead)
}

/// Whether a read has met the write's level, and has found the versions that its session has seen.
fn is_enough(driver: &WriteDriver, leader: &PendingWrite, core: &PreRead) -> bool {
    let covers = |dots| core.heads().merged.as_ref().is_some_and(|read| read.covers(&dots));
    let is_covered = || driver.demand_of(leader).is_none_or(|demand| covers(demand.dots));
    (core.has_met_level() && is_covered()) || shares_read(driver)
}

/// Completes a read with the read driver, which knows fallbacks and sessions, and says why a read fails. A write with a
/// demand reads all heads again, because that driver itself must see the records to check the demand.
async fn read_alone(
    driver: &WriteDriver,
    leader: &PendingWrite,
    core: PreRead,
) -> Result<FinishedRead, ExitReason> {
    let coordinator = &driver.coordinator;
    let demand = driver.demand_of(leader);
    let supplied = if demand.is_some() { Places::default() } else { core.heard() };
    let set = leader.counted_set(&driver.layout);
    let quorums = coordinator.read_quorums(&leader.set, leader.level);
    let terms = driver.read_terms(leader);
    let found = async {
        let plan =
            coordinator.plan_read(set, quorums, RepairMode::Off, supplied)?.demanding(demand);
        coordinator.read_one(&terms, leader.path(), plan, &mut Growing::default()).await
    };
    let Found::<Summary> { finished, reached, .. } =
        found.await.map_err(OperationError::of_a_write)?;
    let mut read = FinishedRead::from(core);
    read.counts_own_record &= !leader.has_demand();
    read.heads.merge(finished.merged);
    read.reached = Some(Box::new(reached));
    Ok(read)
}

/// The reason to leave, if the read shows that the write's `Idempotency-Key` was already used.
fn known_write(
    driver: &WriteDriver,
    pending: &PendingWrite,
    read: &FinishedRead,
) -> Option<ExitReason> {
    let heads = read.heads.merged.as_ref()?;
    refuse_known(heads, &pending.write, || driver.runtime().shared_ms()).err()
}

/// Lets the followers share their leader's read. Late and repeated writes leave the round.
fn share_read(driver: &WriteDriver, shared: ReadRound, exits: &mut Vec<Exit>) -> Option<ReadRound> {
    let ReadRound { round, hold, read } = shared;
    let reason_of = |pending: &PendingWrite| match known_write(driver, pending, &read)? {
        done @ ExitReason::Done(_) => Some(done),
        _ => Some(ExitReason::LeftRound),
    };
    let Some(round) = round.end_wait(driver, exits, reason_of) else {
        hold.release(driver, &exits[0].pending);
        return None;
    };
    Some(ReadRound { round, hold, read })
}
