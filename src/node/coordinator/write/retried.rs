//! Writes that are sent again with the same `Idempotency-Key`.
//!
//! A retry creates no new version. But the first attempt may have reached only one replica, whose disk can be lost. So
//! before responding, the record is read and repaired until as many replicas store the write as its consistency level
//! requires.

use std::borrow::Cow;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::coordinator::Reports;
use crate::coordinator::fetched::{Fetched, ReadRecord};
use crate::coordinator::read::Found;
use crate::coordinator::write::bundle::{ExitReason, PendingWrite, WriteBundle, begun};
use crate::coordinator::write::increment::counters_of;
use crate::coordinator::write::replicate::hint_for;
use crate::layout::{Place, ReplicaSet};
use crate::memory::{Growing, PATIENCE};
use crate::operation::Write;
use crate::reach::CallAnswer;
use crate::reach::Calls;
use starling_peer::messages::KeyAnswer;
use starling_protocol::causality::{
    Content, Context, ContextToken, Entry, Liveness, Receipt, Survivors, Version,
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

impl WriteBundle {
    /// Responds to the bundle's only write, which is a retry. Every failure is reported as possibly applied, because
    /// the first attempt is stored somewhere and may or may not survive.
    pub(super) async fn answer_retried(mut self, receipt: Receipt) {
        // Drop the retry's value to free memory for the read. The first attempt has already stored it.
        let write = &mut self.writes[0].write;
        if !write.kind.is_edit() {
            write.mutation.content = Content::Tombstone;
        }
        let pending = &self.writes[0];
        let outcome = match self.read_written(pending, receipt).await {
            Ok(found) => Ok(self.answer_of(pending, &found, receipt)),
            Err(error) => Err(begun(match error.of_a_write() {
                error if error.maybe_applied() => error,
                _ => {
                    let set = &pending.set;
                    let reached = Reports::new(set).reached(set, 0, pending.required());
                    OperationError::LevelNotReached { reached, maybe_applied: true, context: None }
                }
            })),
        };
        self.writes[0].answer(outcome);
    }

    fn answer_of(
        &self,
        pending: &PendingWrite,
        found: &Found<ReadRecord>,
        receipt: Receipt,
    ) -> WriteAnswer {
        let (current, runtime) = (&self.coordinator.layout, &self.coordinator.runtime);
        let record = &*found.finished.merged.record.at(runtime.shared_ms());
        let session = self.session_after(pending, &found.finished.merged.record);
        let room = runtime.instruments.token_room().beside_session(session.as_deref());
        let cover = token_cover_after_write(record, &Context::empty(), &[], receipt.dot, room);
        let policy = current.bucket_settings(&self.layout, &pending.path().bucket).resolve;
        WriteAnswer {
            version: receipt.dot,
            siblings: record.shown(policy).sibling_count(),
            set: record.dots().eq([receipt.dot]).then(|| EtagSet(record.etag_set())),
            context: ContextToken::seal(&cover, pending.path(), current.token_key_of(&self.layout)),
            // The read may have asked further replicas, which need not have the write.
            acks: Acks {
                got: pending.required(),
                required: pending.required(),
                n: pending.set.n(),
            },
            epoch: self.layout.state.epoch,
            is_replay: true,
            expires_ms: record.version(receipt.dot).and_then(Version::expires_ms),
            revision: None,
            counters: counters_of(&pending.write, &found.finished.merged.record, receipt.dot),
            session,
            unused_bound: None,
        }
    }

    /// Reads until a replica returns the earlier attempt, then repairs replicas until the consistency level is met.
    async fn read_written(
        &self,
        pending: &PendingWrite,
        receipt: Receipt,
    ) -> Result<Found<ReadRecord>, OperationError> {
        let (coordinator, set) = (&self.coordinator, &*pending.counted_set(&self.layout));
        let mut quorums = coordinator.read_quorums(set, pending.level);
        // A blocking read repair does not write to fallbacks. So for a sloppy write, `give_to_lacking` does the repair
        // below.
        let repair = if pending.is_sloppy { RepairMode::Async } else { RepairMode::Blocking };
        // A quorum read makes sure that a majority has the record. A higher level needs the other replicas too, and so
        // does a read that does not wait for repairs.
        let is_above_majority =
            |quorum: &Quorum| quorum.required > majority(quorum.members.count());
        let is_read_enough = !pending.is_sloppy && !quorums.iter().any(is_above_majority);
        let mut share = Growing::default();
        let mut has_missed = false;
        let found = loop {
            let (asked, supplied) = (Cow::Borrowed(set), Places::default());
            let mut reading =
                coordinator.reading(pending.path(), asked, quorums.clone(), repair, supplied)?;
            reading.demand(self.demand_of(pending));
            let found =
                coordinator.read_one::<ReadRecord>(&self.terms, &mut reading, &mut share).await;
            let until = (Instant::now() + PATIENCE).min(self.terms.deadline);
            if share.is_lacking() && share.wait(&coordinator.runtime.memory.clients, until).await {
                continue;
            }
            let found = found?;
            if found.finished.merged.record.context().contains(receipt.dot) {
                break found;
            }
            // The responding replicas all lack the write. Usually its batch is still on its way to this node's disk.
            let place = Place::new(pending.set.vnode, pending.path().clone());
            drop(
                timeout_at(self.half_time().deadline, coordinator.replica.locks.lock(place.key()))
                    .await,
            );
            tokio::time::sleep(PAUSE).await;
            // Ask all healthy replicas next, and after that the sick ones too.
            let is_asked = |at: &ReplicaIndex| set.is_up(*at) && (has_missed || !set.is_sick(*at));
            for quorum in &mut quorums {
                let asked = set.indices().filter(|at| quorum.members.has(*at) && is_asked(at));
                quorum.required = quorum.required.max(asked.count() as u8);
            }
            has_missed = true;
        };
        if is_read_enough || self.give_to_lacking(pending, set, &found).await {
            return Ok(found);
        }
        let (reached, maybe_applied, context) = (found.reached, true, None);
        Err(OperationError::LevelNotReached { reached, maybe_applied, context })
    }

    /// Sends the record to all replicas that lack it, or to fallbacks for them. False if that fails for any replica.
    async fn give_to_lacking(
        &self,
        pending: &PendingWrite,
        set: &ReplicaSet,
        found: &Found<ReadRecord>,
    ) -> bool {
        let Some((path, record)) = found.finished.merged.repair(pending.path()) else {
            return true;
        };
        let mut calls = Calls::new(&self.coordinator.peers, self.terms.clone(), 1);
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
            match (answer, fallback) {
                (Ok(CallAnswer::Key(KeyAnswer::Merged)), _) => {}
                (_, Some(peer)) => {
                    calls.ask(&peer, (replica, None), hint_for(pending, replica, &record))
                }
                (_, None) => return false,
            }
        }
        true
    }
}
