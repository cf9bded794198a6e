//! The step in which writes change this node's records, in one batch. A write that has its dot is *minted*.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::poll_immediate;
use tokio::time::{Instant, timeout};

use super::bundle::{Step, WriteBundle, WriteDriver};
use super::edit::{EditResources, MintError, WriteEdit};
use super::exit::{Exit, ExitReason};
use super::pending::PendingWrite;
use super::replicate::{MintedRound, NewVersion};
use super::round::{KeyHold, Round};
use crate::coordinator::Reports;
use crate::coordinator::fetched::{Fetched, ReadRecord};
use crate::layout::Place;
use crate::memory::{Growing, PATIENCE};
use crate::peers::calls::PeerFailure;
use crate::replica::edit::{ChangeOptions, Changed, Committing, Wrote};
use crate::replica::reading::{COLD_WAIT, warm_with_rows};
use crate::runtime::instruments::{MintedWrite, PlantedBug};
use starling_peer::messages::Refusal;
use starling_protocol::operation::{OperationError, Reached, ReplicaOutcome};
use starling_protocol::quorum::{Places, PreRead, ReadHeads, RepairMode};

/// How long a write waits before it starts again, after this replica has refused the other replicas' records.
const REFUSED_RECORD_PAUSE: Duration = Duration::from_millis(20);

/// A round that has its turn, and has read.
pub(super) struct ReadRound {
    pub round: Round,
    pub hold: KeyHold,
    pub read: FinishedRead,
}

impl Step for ReadRound {
    fn pending(&self) -> &PendingWrite {
        self.round.leader()
    }
}

/// The result of the read before a round.
pub(super) struct FinishedRead {
    /// The heads of other replicas.
    pub heads: ReadHeads,
    /// The level is met only with the local record, which the mint reads under the key's lock.
    pub counts_own_record: bool,
    /// The replicas' outcomes, if the read driver has read the key.
    pub reached: Option<Box<Reached>>,
}

impl From<PreRead> for FinishedRead {
    fn from(core: PreRead) -> Self {
        Self {
            counts_own_record: core.counts_own_record(),
            heads: core.into_heads(),
            reached: None,
        }
    }
}

impl FinishedRead {
    /// The replicas that have responded, for the error of a refused write.
    pub(super) fn reached(&self, pending: &PendingWrite) -> Reached {
        if let Some(reached) = &self.reached {
            return (**reached).clone();
        }
        let set = &pending.set;
        let mut reports = Reports::new(set);
        let mut got = 0;
        for replica in
            set.indices().filter(|it| self.heads.replicas.has(*it) || Some(*it) == set.local)
        {
            reports.set(replica, ReplicaOutcome::Ok);
            got += u8::from(replica.0 < set.n());
        }
        reports.reached(set, got, pending.required())
    }
}

/// The result of one edit.
type EditResult = (Result<Changed, MintError>, EditResources);

impl WriteBundle<ReadRound> {
    /// Mints and replicates. `lacked` is the memory that the only write has lacked in a gathered bundle.
    pub(super) async fn store(mut self, lacked: Growing) {
        if self.writes.len() > 1 {
            Box::pin(self.warm_own_records()).await;
        }
        if self.writes.is_empty() {
            return;
        }
        self.assert_ready();
        let unfinished = self.driver.generation.begin_mint();
        let (results, committing) = self.change_records(lacked).await;
        let minted = self.take_results(results);
        let paths = minted.writes.iter().map(|round| round.pending().path().clone());
        let _sending = minted.driver.coordinator.replica.sending.begin(paths.collect());
        minted.replicate(committing, unfinished).await;
    }

    fn assert_ready(&self) {
        let paths = self.writes.iter().map(|it| it.pending().path());
        debug_assert_eq!(paths.collect::<BTreeSet<_>>().len(), self.writes.len(), "keys differ");
        debug_assert!(
            self.writes
                .iter()
                .flat_map(|it| it.round.writes())
                .all(|it| !it.client.waits_in_round()),
            "the client of a waiting write is told that it was not applied"
        );
    }

    /// Stores some rounds in a task of their own.
    fn store_apart(driver: &WriteDriver, rounds: Vec<ReadRound>, lacked: Growing) {
        driver.split_off(rounds).spawn(|bundle| bundle.store(lacked));
    }

    /// Waits until the records are in memory, so that the mint holds no lock while it waits for the disk. Requests whose
    /// records are cached don't wait long for the others, which then go on in a bundle of their own.
    async fn warm_own_records(&mut self) {
        let WriteDriver { coordinator, generation, is_gathered, .. } = &self.driver;
        let replica = &coordinator.replica;
        let places: Vec<Place> = self.writes.iter().map(|it| it.pending().place()).collect();
        // If the generation has ended, the mint is refused.
        let mut warming = pin!(generation.interrupt(warm_with_rows(replica, places.iter())));
        if *is_gathered {
            if poll_immediate(&mut warming).await.is_some() {
                return;
            }
            let are_cached: Vec<bool> =
                places.iter().map(|it| replica.is_cached(it.key())).collect();
            if are_cached.contains(&true) && are_cached.contains(&false) {
                if timeout(COLD_WAIT, warming).await.is_err() {
                    let mut are_cached = are_cached.into_iter();
                    let cold = self.writes.extract_if(.., |_| are_cached.next() == Some(false));
                    Self::store_apart(&self.driver, cold.collect(), Growing::default());
                }
                return;
            }
        }
        warming.await;
    }

    /// The time after which nothing is minted.
    fn mint_deadline(&self) -> Instant {
        let deadline = self.driver.terms.deadline;
        match &self.writes[..] {
            [only] if only.round.is_shared() && self.driver.has(PlantedBug::DeadlinesBundled) => {
                deadline
            }
            [only] if only.round.is_shared() => {
                only.round.writes().iter().map(|it| it.deadline()).fold(deadline, Ord::min)
            }
            // Writes that go alone can arrive faster than the disk stores them. Each would then get the key's lock
            // just before its deadline, and end in doubt. It may have to wait as long again on the other replicas.
            [only] if only.hold.ticket.is_none() => Instant::now() + self.driver.time_left() / 3,
            _ => deadline,
        }
    }

    /// Edits the records, and returns a result for each new version. If there is only one edit, and it lacks memory or
    /// other replicas' versions, waits for them and tries again. The key's lock is not held during the wait.
    async fn change_records(&mut self, lacked: Growing) -> (Vec<EditResult>, Committing) {
        let deadline = self.mint_deadline();
        let Self { driver, writes: rounds } = self;
        let runtime = driver.runtime();
        let mut resources = Vec::with_capacity(rounds.len());
        for writes in rounds.iter().flat_map(|it| it.round.by_version()) {
            resources.push(EditResources::new(driver, &writes[0]));
        }
        resources[0].share = lacked;
        let options = ChangeOptions {
            suspended: driver.suspended,
            generation: Some(Arc::clone(&driver.generation)),
            ..ChangeOptions::for_clients(driver.terms.at, deadline)
        };
        let mut patience = None;
        let (changed, committing) = loop {
            if let [EditResources { share, .. }] = &mut resources[..]
                && share.is_lacking()
            {
                let until = *patience.get_or_insert_with(|| Instant::now() + PATIENCE);
                if !Box::pin(share.wait(&runtime.memory.writes, until.min(deadline))).await {
                    break (vec![Err(MintError::NoRoom)], Committing::default());
                }
                share.begin();
            }
            let edits = WriteEdit::of_all(driver, rounds, &mut resources);
            let (changed, committing) =
                driver.coordinator.replica.change_all(edits, &options).await;
            match changed[..] {
                [Err(MintError::Lacking)] => {
                    let mut fetching = Box::pin(fetch_lacking(driver, &mut rounds[0]));
                    if let Ok(Err(exit)) = options.in_generation(fetching.as_mut()).await {
                        break (vec![Err(MintError::Exit(exit))], committing);
                    }
                }
                [Err(MintError::NoRoom)] if resources[0].share.is_lacking() => {}
                _ => break (changed, committing),
            }
        };
        (changed.into_iter().zip(resources).collect(), committing)
    }

    /// Returns the rounds with new versions, and handles all other writes.
    fn take_results(self, mut results: Vec<EditResult>) -> WriteBundle<MintedRound> {
        let may_wait = self.may_wait();
        let Self { mut driver, writes: rounds } = self;
        let is_shared = rounds[0].round.is_shared();
        if is_shared && rounds[0].pending().is_document {
            results = spread(results.remove(0), rounds[0].round.writes().len());
        }
        let mut results = results.into_iter().peekable();
        let mut minted = Vec::with_capacity(rounds.len());
        let mut exits = Vec::new();
        for read_round in rounds {
            // Such a write keeps its turn and its read. A restart would read the large record again on each replica.
            let may_keep_read = driver.is_gathered && !read_round.pending().origin.has_companions;
            if may_keep_read && let Some((_, resources)) = results.next_if(lacks_memory) {
                Self::store_apart(&driver, vec![read_round], resources.share);
                continue;
            }
            let ReadRound { round, hold, read } = read_round;
            let mut earlier = Vec::new();
            let mut last = None;
            for (mut pending, (changed, resources)) in round.into_writes().zip(&mut results) {
                let reason = match changed {
                    Ok(changed) => {
                        let version = new_version(&driver, pending, &read, changed, resources);
                        earlier.extend(last.replace(version));
                        continue;
                    }
                    Err(error) if is_shared => exit_from_round(&driver, &pending, error),
                    Err(error) => exit_alone(&driver, &mut pending, error, may_wait),
                };
                exits.push(Exit { pending, reason });
            }
            match last {
                Some(last) => {
                    minted.push(MintedRound { last, earlier, hold, read: read.heads.merged })
                }
                None => hold.release(&driver, &exits[exits.len() - 1].pending),
            }
        }
        if is_shared {
            driver.handle_exits_singly(exits);
            driver.use_latest_deadline(minted.iter().flat_map(MintedRound::writes));
        } else {
            driver.handle_exits(exits);
        }
        WriteBundle { driver, writes: minted }
    }
}

fn lacks_memory((changed, resources): &EditResult) -> bool {
    matches!(changed, Err(MintError::NoRoom)) && resources.share.is_lacking()
}

/// Gives each write of a document's round its part in the result of their one edit.
fn spread((changed, mut resources): EditResult, writes: usize) -> Vec<EditResult> {
    let changed = match changed {
        Ok(changed) => changed,
        Err(error) => {
            return (0..writes).map(|_| (Err(error.clone()), EditResources::default())).collect();
        }
    };
    let outcomes = std::mem::take(&mut resources.documents);
    // Only the last write is replicated, so it takes over the memory and the list of hinted replicas.
    let last = outcomes.iter().rposition(Option::is_some);
    let part_of = |(index, outcome): (usize, Option<_>)| {
        if outcome.is_none() {
            return (Err(MintError::Exit(ExitReason::LeftRound)), EditResources::default());
        }
        let own = if Some(index) == last {
            std::mem::take(&mut resources)
        } else {
            EditResources::default()
        };
        (Ok(changed.clone()), EditResources { documents: vec![outcome], ..own })
    };
    outcomes.into_iter().enumerate().map(part_of).collect()
}

fn new_version(
    driver: &WriteDriver,
    pending: Box<PendingWrite>,
    read: &FinishedRead,
    changed: Changed,
    mut resources: EditResources,
) -> NewVersion {
    let Wrote { dot, seen, mut replaced } = changed.wrote.expect("the edit writes a version");
    replaced.extend(read.heads.merged.iter().flat_map(|read| seen.intersect(read.dots())));
    let request_id = &pending.write.terms.request_id;
    tracing::trace!(%request_id, %dot, "minted");
    driver.runtime().instruments.minted(|| MintedWrite {
        request_id: request_id.clone(),
        path: pending.path().clone(),
        dot,
        seen,
    });
    NewVersion {
        dot,
        vnode: pending.set.vnode,
        record: changed.record,
        stored: changed.carried.expect("a version that was written is sent on"),
        replaced,
        hinted: resources.hinted,
        share: resources.share.take_share(),
        document: resources.documents.pop().flatten(),
        pending,
    }
}

/// A refusal in a shared round is not final, because it may depend on an earlier write.
fn exit_from_round(driver: &WriteDriver, pending: &PendingWrite, error: MintError) -> ExitReason {
    match error {
        // Respond from the receipt instead of starting again, because later writes may evict it.
        MintError::Exit(done @ ExitReason::Done(_)) => done,
        // These refusals don't depend on the other writes, so they don't count towards going alone.
        MintError::Refused(Refusal::Later | Refusal::TooLate) => {
            if driver.is_too_late(pending.deadline()) {
                pending.unminted_timeout().into()
            } else {
                ExitReason::Again
            }
        }
        _ => ExitReason::LeftRound,
    }
}

fn exit_alone(
    driver: &WriteDriver,
    pending: &mut PendingWrite,
    error: MintError,
    may_wait: bool,
) -> ExitReason {
    match error {
        MintError::Exit(reason) => reason,
        MintError::NoRoom | MintError::Lacking if !may_wait => ExitReason::Alone,
        MintError::NoRoom => OperationError::Overloaded.into(),
        MintError::Lacking | MintError::BehindProbe | MintError::Refused(Refusal::Later) => {
            ExitReason::Again
        }
        MintError::NotWhole => {
            pending.past.distrusts_own_record = true;
            ExitReason::Again
        }
        // The other replicas may be enough for the level.
        MintError::Refused(Refusal::DiskFull) => {
            let own = pending.set.local.expect("only a replica mints");
            let full = OperationError::DiskFull { node: driver.runtime().settings.id.clone() };
            pending.pass_minter(own, ReplicaOutcome::DiskFull, Some(Box::new(full)))
        }
        MintError::Refused(Refusal::NotServing) => {
            let failure = driver.coordinator.disk.failure();
            let why = failure.unwrap_or_else(|| "the node is stopping".into());
            OperationError::NotReady(format!("{why}; ask another one")).into()
        }
        // The deadline that has passed may be another request's.
        MintError::Refused(Refusal::TooLate) if pending.deadline() > driver.terms.deadline => {
            ExitReason::Alone
        }
        MintError::Refused(Refusal::TooLate) => pending.unminted_timeout().into(),
        MintError::Refused(other) => {
            let reached = pending.reached_only_here(PeerFailure::Refused(other).outcome());
            OperationError::LevelNotReached { reached, maybe_applied: false, context: None }.into()
        }
    }
}

/// Reads the whole records of a round's key at its level, and merges them into the local record.
async fn fetch_lacking(driver: &WriteDriver, lacking: &mut ReadRound) -> Result<(), ExitReason> {
    let coordinator = &driver.coordinator;
    let leader = lacking.round.leader();
    let set = &leader.set;
    let quorums = coordinator.read_quorums(set, leader.level);
    let plan =
        coordinator.plan_read(Cow::Borrowed(set), quorums, RepairMode::Off, Places::default())?;
    let plan = plan.demanding(driver.demand_of(leader));
    let mut share = Growing::default();
    let terms = driver.read_terms(leader);
    let found = coordinator.read_one::<ReadRecord>(&terms, leader.path(), plan, &mut share).await;
    let merged = found.map_err(OperationError::of_a_write)?.finished.merged;
    if let Some(own) = set.local
        && let Some((path, record)) = merged.repair(leader.path())
        && !merged.record.versions().is_empty()
    {
        let mut calls = driver.calls(1);
        calls.give((set, own), (), path, record);
        if !matches!(calls.next().await, Some(((), Ok(_)))) {
            // The local replica may have rejected the record because a purge ran after the read.
            tokio::time::sleep(REFUSED_RECORD_PAUSE).await;
            return Err(ExitReason::Again);
        }
    }
    lacking.read.heads.merged = None;
    Ok(())
}
