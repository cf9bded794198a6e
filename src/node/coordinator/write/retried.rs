//! Writes that are sent again with the same `Idempotency-Key`.
//!
//! A retry creates no new version. But the first attempt may have reached only one replica, whose disk can be lost. So
//! before responding, the record is read and repaired until as many replicas store the write as its consistency level
//! requires.

use std::borrow::Cow;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::bundle::WriteDriver;
use super::edit::counters_of;
use super::exit::ExitReason;
use super::pending::{PendingWrite, begun};
use super::replicate::hint_for;
use crate::coordinator::Reports;
use crate::coordinator::fetched::{Fetched, ReadRecord};
use crate::coordinator::read::Found;
use crate::layout::ReplicaSet;
use crate::memory::{Growing, PATIENCE};
use crate::operation::Write;
use crate::reach::CallAnswer;
use starling_peer::messages::KeyAnswer;
use starling_protocol::causality::{
    Content, Context, Dot, Entry, Liveness, Receipt, Record, Survivors, Version,
    token_cover_after_write,
};
use starling_protocol::operation::{Acks, EtagSet, OperationError, WriteAnswer};
use starling_protocol::quorum::{Places, Quorum, RepairMode, ReplicaIndex, majority};

/// The pause before reading again, if none of the responding replicas has the first attempt.
const PAUSE: Duration = Duration::from_millis(20);

/// Refuses a write that was done before, or whose `Idempotency-Key` was used for another write.
pub(super) fn refuse_known<E: Entry>(
    record: &Survivors<E>,
    write: &Write,
    now_ms: impl FnOnce() -> u64,
) -> Result<(), ExitReason> {
    let Some(intent) = write.intent else { return Ok(()) };
    match record.receipts().find(intent.key, now_ms()) {
        Some(receipt) if receipt.intent == intent => Err(ExitReason::Done(*receipt)),
        Some(_) => Err(OperationError::KeyReused.into()),
        None => Ok(()),
    }
}

/// Responds to a retry. Every failure is reported as possibly applied, because the first attempt is stored somewhere and
/// may or may not survive.
pub(super) async fn answer(driver: WriteDriver, mut pending: Box<PendingWrite>, receipt: Receipt) {
    // Drop the retry's value to free memory for the read. The first attempt has already stored it.
    if !pending.write.kind.is_edit() {
        pending.write.mutation.content = Content::Tombstone;
    }
    let found = read_written(&driver, &pending, receipt.dot).await;
    let outcome = match found.map_err(OperationError::of_a_write) {
        Ok(found) => Ok(replayed(&driver, &pending, &found.finished.merged.record, receipt.dot)),
        Err(error) if error.maybe_applied() => Err(begun(error)),
        Err(_) => {
            let reached = Reports::new(&pending.set).reached(&pending.set, 0, pending.required());
            Err(begun(OperationError::LevelNotReached {
                reached,
                maybe_applied: true,
                context: None,
            }))
        }
    };
    pending.client.answer(outcome);
}

/// The response for the earlier attempt with this dot.
fn replayed(driver: &WriteDriver, pending: &PendingWrite, found: &Record, dot: Dot) -> WriteAnswer {
    let record = &*found.at(driver.runtime().shared_ms());
    let tokens = driver.tokens(pending, found, None, |room| {
        token_cover_after_write(record, &Context::empty(), &[], dot, room)
    });
    // The read may have asked further replicas, which need not have the write.
    let acks = Acks { got: pending.required(), required: pending.required(), n: pending.set.n() };
    WriteAnswer {
        siblings: record.shown(pending.resolve).sibling_count(),
        set: record.dots().eq([dot]).then(|| EtagSet(record.etag_set())),
        is_replay: true,
        expires_ms: record.version(dot).and_then(Version::expires_ms),
        counters: counters_of(pending, found, dot),
        ..driver.answer(dot, tokens, acks)
    }
}

/// Reads until a replica returns the earlier attempt, then repairs replicas until the consistency level is met.
async fn read_written(
    driver: &WriteDriver,
    pending: &PendingWrite,
    dot: Dot,
) -> Result<Found<ReadRecord>, OperationError> {
    let WriteDriver { coordinator, terms, .. } = driver;
    let set = &*pending.counted_set(&driver.layout);
    let mut quorums = coordinator.read_quorums(set, pending.level);
    // A blocking read repair does not write to fallbacks. So for a sloppy write, `give_to_lacking` does the repair
    // below.
    let repair = if pending.is_sloppy { RepairMode::Async } else { RepairMode::Blocking };
    // A quorum read makes sure that a majority has the record. A higher level needs the other replicas too, and so
    // does a read that does not wait for repairs.
    let is_above_majority = |quorum: &Quorum| quorum.required > majority(quorum.members.count());
    let is_read_enough = !pending.is_sloppy && !quorums.iter().any(is_above_majority);
    let mut share = Growing::default();
    let mut has_missed = false;
    let found = loop {
        let plan = coordinator.plan_read(
            Cow::Borrowed(set),
            quorums.clone(),
            repair,
            Places::default(),
        )?;
        let plan = plan.demanding(driver.demand_of(pending));
        let found =
            coordinator.read_one::<ReadRecord>(terms, pending.path(), plan, &mut share).await;
        let until = (Instant::now() + PATIENCE).min(terms.deadline);
        if share.is_lacking() && share.wait(&coordinator.runtime.memory.clients, until).await {
            continue;
        }
        let found = found?;
        if found.finished.merged.record.context().contains(dot) {
            break found;
        }
        // The responding replicas all lack the write. Usually its batch is still on its way to this node's disk.
        let place = pending.place();
        let locking = coordinator.replica.locks.lock(place.key());
        drop(timeout_at(driver.half_time().deadline, locking).await);
        tokio::time::sleep(PAUSE).await;
        // Ask all healthy replicas next, and after that the sick ones too.
        let is_asked = |at: &ReplicaIndex| set.is_up(*at) && (has_missed || !set.is_sick(*at));
        for quorum in &mut quorums {
            let asked = set.indices().filter(|at| quorum.members.has(*at) && is_asked(at));
            quorum.required = quorum.required.max(asked.count() as u8);
        }
        has_missed = true;
    };
    if is_read_enough || give_to_lacking(driver, pending, set, &found).await {
        return Ok(found);
    }
    Err(OperationError::LevelNotReached {
        reached: found.reached,
        maybe_applied: true,
        context: None,
    })
}

/// Sends the record to all replicas that lack it, or to fallbacks for them. False if that fails for any replica.
async fn give_to_lacking(
    driver: &WriteDriver,
    pending: &PendingWrite,
    set: &ReplicaSet,
    found: &Found<ReadRecord>,
) -> bool {
    let Some((path, record)) = found.finished.merged.repair(pending.path()) else { return true };
    let mut calls = driver.calls(1);
    // A fallback that has answered for one replica must not count for another one too.
    let mut unasked = set.spares().iter().skip(found.replaced.len());
    for &replica in found.finished.stale.iter().chain(&found.finished.unrepaired) {
        if set.is_stand_in(replica) {
            calls.ask(set.peer(replica), (replica, None), hint_for(pending, replica, &record));
            continue;
        }
        let fallback = match found.replaced.iter().rposition(|it| *it == replica) {
            Some(its_own) => set.spares().get(its_own),
            None => unasked.next(),
        };
        calls.give((set, replica), (replica, fallback.cloned()), path.clone(), record.clone());
    }
    while let Some(((replica, fallback), answer)) = calls.next().await {
        if matches!(answer, Ok(CallAnswer::Key(KeyAnswer::Merged))) {
            continue;
        }
        let Some(fallback) = fallback else { return false };
        calls.ask(&fallback, (replica, None), hint_for(pending, replica, &record));
    }
    true
}
