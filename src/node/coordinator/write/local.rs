//! Writes that this node mints, on the way to their read. A write whose key is busy waits in the key's queue, where it
//! may join a round.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::NewWrite;
use super::bundle::{Step, WriteBundle, WriteDriver};
use super::exit::{Exit, ExitReason};
use super::minter::leave_to_first_replica;
use super::pending::PendingWrite;
use super::queue::{Joinable, Ticket};
use super::round::{Round, RoundFit};
use crate::coordinator::fetched::summary_of;
use crate::layout::ReplicaSet;
use crate::memory::Growing;
use crate::reach::{CallAnswer, Calls};
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{KeyAnswer, Resource};
use starling_protocol::quorum::{ReadHeads, ReplicaIndex};
use starling_telemetry::Scope;

/// The longest wait for earlier rounds. Their turn ends after that time anyway.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(1);

/// The longest wait of writes that need no turn, for a round that may be held up by its turn or its read.
const TURNLESS_TIMEOUT: Duration = Duration::from_millis(100);

/// A round that has yet to take its turn.
pub(super) struct LocalRound {
    pub round: Round,
    /// `None` if the write goes past the queue.
    pub ticket: Option<Ticket<WaitingRound>>,
    /// The heads that came with the write, or that it has read from sick replicas.
    pub heads: Option<Box<ReadHeads>>,
    /// The write does not wait for a busy key, but goes to the first replica.
    pub is_on_arrival: bool,
}

impl Step for LocalRound {
    fn pending(&self) -> &PendingWrite {
        self.round.leader()
    }
}

impl LocalRound {
    pub(super) fn new(write: NewWrite, is_on_arrival: bool) -> Self {
        Self { round: Round::of(write.pending), ticket: None, heads: write.probed, is_on_arrival }
    }

    /// Takes back the round's only write.
    fn into_write(self) -> NewWrite {
        debug_assert!(!self.round.is_shared(), "the other writes would be lost");
        let pending = self.round.into_writes().next().expect("a round has a leader");
        NewWrite { pending, probed: self.heads }
    }
}

/// A round in its key's queue.
pub(in crate::coordinator) struct WaitingRound {
    driver: WriteDriver,
    local: LocalRound,
    pub(super) fit: RoundFit,
}

impl Joinable for WaitingRound {
    fn takes(&self, other: &Self) -> bool {
        self.fit.takes(&other.fit)
    }

    fn join(&mut self, other: Self) {
        self.fit.add(&other.fit);
        self.local.round.join(&mut self.driver, other);
        // The probe may be older than the further writes.
        if !self.driver.has(PlantedBug::RoundSharesProbe) {
            self.local.heads = None;
        }
    }
}

impl WriteBundle<LocalRound> {
    /// Starts a task for the writes whose keys have no other write under way here. Each other write waits in its key's
    /// queue, or goes on alone. A write with companions does neither, because they would wait with it.
    pub(super) fn enter_queues(self) {
        let Self { driver, mut writes } = self;
        for mut local in writes.extract_if(.., |local| has_slow_read(local.pending())) {
            if local.pending().origin.has_companions {
                local.round.leader_mut().client.send_back();
            } else {
                driver.bundle(vec![local]).spawn(Self::read_sick_replicas);
            }
        }
        let paths = writes.iter().map(|local| local.pending().path());
        let tickets = driver.coordinator.queues.enter_free(paths);
        for (local, ticket) in writes.iter_mut().zip(tickets) {
            local.ticket = ticket;
        }
        let mut exits = Vec::new();
        for local in writes.extract_if(.., |local| local.ticket.is_none() && local.is_on_arrival) {
            let mut pending = local.into_write().pending;
            let reason = leave_to_first_replica(&driver, &mut pending);
            exits.push(Exit { pending, reason });
        }
        driver.handle_exits(exits);
        for mut local in writes.extract_if(.., |local| local.ticket.is_none()) {
            if local.pending().origin.has_companions {
                local.round.leader_mut().client.send_back();
            } else if local.pending().may_share_round() {
                WaitingRound::enter(&driver, local);
            } else {
                driver.bundle(vec![local]).spawn(Self::write_here);
            }
        }
        if !writes.is_empty() {
            Self { driver, writes }.spawn(Self::write_here);
        }
    }

    /// Takes the turns, reads, mints and replicates.
    async fn write_here(self) {
        self.pre_read().await.store(Growing::default()).await;
    }

    /// Reads the sick replicas of the only write before it takes its turn, or all writes of its key would wait for them.
    /// Such a write leads no round, because later writes can't share its read.
    async fn read_sick_replicas(mut self) {
        let LocalRound { round, heads, .. } = &mut self.writes[0];
        let set = &round.leader().set;
        let mut calls = Calls::new(&self.driver.coordinator.peers, self.driver.half_time(), 1);
        for replica in set.indices().filter(|it| reads_slowly(set, *it)) {
            let request = self.driver.heads_request(round.leader(), replica);
            calls.ask(set.peer(replica), replica, request);
        }
        while let Some((replica, answer)) = calls.next().await {
            if let Ok(CallAnswer::Key(KeyAnswer::Heads(read))) = answer
                && let Some(read) = summary_of(read)
            {
                heads.get_or_insert_default().add(replica, read);
            }
        }
        self.spawn(Self::write_here);
    }
}

impl WaitingRound {
    /// Adds a write to a waiting round of its key, or starts the task of a new round.
    fn enter(driver: &WriteDriver, mut local: LocalRound) {
        let leader = local.round.leader_mut();
        let until = leader.note_busy_key().min(Instant::now() + QUEUE_TIMEOUT);
        let turnless = (!leader.needs_turn()).then(|| leader.place());
        let path = leader.path().clone();
        let scope = leader.scope.clone();
        let fit = local.round.fit(driver, local.is_on_arrival);
        let waiting = Self { driver: driver.alone(local.pending()), local, fit };
        let Some(mut ticket) = driver.coordinator.queues.enter(path, waiting) else { return };
        let replica = Arc::clone(&driver.coordinator.replica);
        let generation = Arc::clone(&driver.generation);
        // The round stays open until it can begin. Otherwise it would leave the next writes to yet another round, and
        // rounds would form faster than they end.
        let round = async move {
            let wait = async {
                let _step = Scope::begin_step("queue", None);
                let Some(place) = turnless else { return ticket.wait(until).await };
                ticket.wait(until.min(Instant::now() + TURNLESS_TIMEOUT)).await;
                drop(timeout_at(until, replica.locks.lock(place.key())).await);
            };
            generation.interrupt(wait).await;
            if let Some(waiting) = ticket.close() {
                waiting.begin(ticket).await;
            }
        };
        driver.runtime().tasks.spawn_in(scope, Box::pin(round));
    }

    async fn begin(self, ticket: Ticket<Self>) {
        let Self { driver, mut local, .. } = self;
        if !local.round.is_shared() && local.pending().past.spent_rounds == 0 {
            // Two overlapping batches leave many such writes, which can share a bundle again.
            drop(ticket);
            let mut write = local.into_write();
            write.pending.past.spent_rounds = 1;
            return WriteBundle { driver, writes: vec![write] }.gather();
        }
        if driver.generation.has_ended() {
            drop(ticket);
            let mut exits = Vec::new();
            let staying = local.round.end_wait(&driver, &mut exits, |_| None);
            let staying = staying.into_iter().flat_map(Round::into_writes);
            exits.extend(staying.map(|pending| Exit { pending, reason: ExitReason::Again }));
            return driver.handle_exits_singly(exits);
        }
        local.ticket = Some(ticket);
        WriteBundle { driver, writes: vec![local] }.write_here().await;
    }

    pub(super) fn into_parts(self) -> (WriteDriver, Round) {
        (self.driver, self.local.round)
    }
}

/// Whether the level of a single write needs the heads of a replica that is slow to send them.
fn has_slow_read(pending: &PendingWrite) -> bool {
    let set = &pending.set;
    let slow = set.indices().filter(|it| reads_slowly(set, *it)).count() as u8;
    slow > 0
        && set.n() - slow < pending.required()
        && pending.needs_read()
        && !pending.origin.is_of_batch
}

/// Whether another current replica has a sickness that delays its reads.
fn reads_slowly(set: &ReplicaSet, replica: ReplicaIndex) -> bool {
    set.peer(replica).health.slow().is_some_and(|slow| slow != Resource::DiskWrites)
        && replica.0 < set.n()
        && set.is_up(replica)
        && !set.is_here(replica)
}
