//! Writes in document buckets (correctness, section 15).
//!
//! They pass the same steps as other writes, with three differences. First, the minter fetches the whole records that
//! it lacks. Second, the new version is computed from the stored versions, and replaces only those. Third, the edits of
//! a round become one version.

use std::borrow::Cow;
use std::time::Duration;

use crate::coordinator::fetched::{Fetched, ReadRecord};
use crate::coordinator::write::bundle::{ExitReason, PendingWrite, WriteBundle};
use crate::coordinator::write::mint::{MintError, NewVersion, WriteEdit};
use crate::memory::Growing;
use crate::reach::Calls;
use crate::replica::edit::{Next, Stored};
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::Refusal;
use starling_protocol::causality::{
    Context, Dot, Liveness, New, Record, Summary, TokenRoom, token_cover_for_get,
};
use starling_protocol::document::{
    Counters, DocumentDraft, DocumentError, DocumentWrite, DocumentWriter, NO_ACTOR, Replay,
    WriteKind, memory_for_record, memory_for_source,
};
use starling_protocol::operation::{EtagSet, OperationError};
use starling_protocol::quorum::{Places, RepairMode};
use starling_types::{ActorId, Level};

/// How long a write waits before it starts again, after this replica has refused the other replicas' records.
const PAUSE: Duration = Duration::from_millis(20);

/// The result of one write that is part of a new version.
#[derive(Clone, Debug)]
pub(super) struct DocumentOutcome {
    pub counters: Counters,
    pub is_replay: bool,
    /// Whether the document is still exactly as this write left it. Only then may the client use the version's context
    /// and ETag. That holds for the last edit of a round, and for a retry only if it is a PUT or a DELETE.
    pub is_current: bool,
}

impl WriteBundle {
    /// Refuses a write that does not fit the kind of its bucket.
    pub(super) fn check_kind(&self, pending: &PendingWrite) -> Result<(), OperationError> {
        let bucket = &pending.path().bucket;
        if pending.is_document && (pending.is_sloppy || pending.level == Level::Any) {
            return Err(OperationError::Level(format!(
                "bucket {bucket} holds documents, which only replicas can write; leave out sloppy, and use another level than any"
            )));
        }
        match pending.write.kind {
            WriteKind::Increment => self.check_increment(pending),
            _ if pending.is_document => Ok(()),
            // The read could miss a newer value, even one that this node has just acknowledged.
            WriteKind::Touch if !pending.needs_majority() => {
                Err(OperationError::Level("a touch in one step needs a quorum".into()))
            }
            WriteKind::Whole | WriteKind::Yielding | WriteKind::Touch | WriteKind::Rewrite => {
                Ok(())
            }
            WriteKind::Edit => Err(DocumentError::Off(bucket.clone()).into()),
        }
    }

    /// Reads the whole records of the bundle's only key at the write's level, and merges them into the local record.
    pub(super) async fn fetch_lacking(&mut self) -> Result<(), ExitReason> {
        let (coordinator, pending) = (&self.coordinator, &self.writes[0]);
        let (path, set) = (pending.path(), &pending.set);
        let quorums = coordinator.read_quorums(set, pending.level);
        let (asked, supplied) = (Cow::Borrowed(set), Places::default());
        let mut reading = coordinator.reading(path, asked, quorums, RepairMode::Off, supplied)?;
        reading.demand(self.demand_of(pending));
        let mut share = Growing::default();
        let terms = if pending.has_demand() { self.read_terms() } else { self.terms.clone() };
        let found = coordinator.read_one::<ReadRecord>(&terms, &mut reading, &mut share).await;
        let merged = found.map_err(OperationError::of_a_write)?.finished.merged;
        drop(reading);
        if let (Some(own), Some((path, record))) = (set.local, merged.repair(path))
            && !merged.record.versions().is_empty()
        {
            let mut calls = Calls::new(&coordinator.peers, self.terms.clone(), 1);
            calls.give((set, own), (), path, record);
            if !matches!(calls.next().await, Some(((), Ok(_)))) {
                // The local replica may have rejected the record because a purge ran after the read.
                tokio::time::sleep(PAUSE).await;
                return Err(ExitReason::Again);
            }
        }
        self.writes.iter_mut().for_each(|pending| pending.pre_read.read = None);
        Ok(())
    }
}

/// Whether other replicas have writes that the local record lacks. False if they have only a husk, which has no content
/// to merge.
fn lacks(here: &Record, read: &Summary) -> bool {
    !read.versions().is_empty() && !here.context().covers(read.context())
}

impl PendingWrite {
    /// The memory for parsing and applying this write of a document.
    pub(super) fn memory_to_parse(&self) -> usize {
        let value = self.write.mutation.content.value().filter(|_| self.is_document);
        value.map_or(0, |value| memory_for_source(&value.body))
    }
}

impl WriteEdit<'_> {
    /// Fails if the read before the write has found versions that have to be fetched first.
    pub(super) fn refuse_if_lacking(&self, here: &Record) -> Result<(), MintError> {
        if self.pending().pre_read.read.as_ref().is_some_and(|read| lacks(here, read)) {
            // A full disk would refuse the merge, so the next replica has to mint.
            self.bundle.coordinator.disk.refuse_writes()?;
            return Err(MintError::Lacking);
        }
        Ok(())
    }

    /// The memory that [`Self::next_document`] takes.
    pub(super) fn memory_for_document(&self, here: &Record) -> usize {
        memory_for_record(here)
            + self.writes.iter().map(PendingWrite::memory_to_parse).sum::<usize>()
    }

    /// Merges the stored versions into one document, applies the writes to it, and records the outcome of each write.
    pub(super) fn next_document(mut self, now: &Stored) -> Result<Next, MintError> {
        let (coordinator, here) = (&self.bundle.coordinator, &*now.record);
        let (runtime, mut seen) = (&coordinator.runtime, here.context().clone());
        match &self.pending().pre_read.read {
            Some(read) if runtime.instruments.has(PlantedBug::UnjoinedVersionsReplaced) => {
                seen.join(read.context());
            }
            _ => self.refuse_if_lacking(here)?,
        }
        if self.pending().lacks_turn() && self.pending().holds_for_document(here, self.now_ms) {
            return Err(MintError::Exit(ExitReason::Again));
        }
        self.reserve_memory(here)?;
        let mut actor = now.actor.ok_or(Refusal::StoreFailed)?;
        if runtime.instruments.has(PlantedBug::SlotKeptByNewActor) {
            actor =
                ActorId::new(xxhash_rust::xxh3::xxh3_64(runtime.settings.id.as_str().as_bytes()));
        }
        let ttl = coordinator
            .layout
            .ttl_of(&self.pending().path().bucket)
            .map(|ttl| ttl.prolonged(self.tie_ms));
        let writer =
            DocumentWriter { actor, new_slot: runtime.random.u64(), now_ms: self.now_ms, ttl };
        let new = self.draft(here, writer).map_err(|error| MintError::Exit(error.into()))?;
        let after_s = here.modified(self.now_ms).map(|modified| modified.dated_s);
        Ok(Next::Write { new: New { after_s, ..new }, seen })
    }

    /// Applies the writes to the document, and returns the new version. Fails if every write fails.
    fn draft(&mut self, here: &Record, writer: DocumentWriter) -> Result<New, OperationError> {
        let parse = |PendingWrite { write, .. }: &PendingWrite| {
            let parsed = DocumentWrite::parse(
                self.kind_of(write),
                &write.mutation.content,
                write.lifespan.prolonged(self.tie_ms),
            )?;
            Ok(parsed.named(write.intent, write.sender))
        };
        let writes: Vec<Result<DocumentWrite, DocumentError>> =
            self.writes.iter().map(parse).collect();
        let mut draft = match DocumentDraft::open(here, writer) {
            Err(_) if writes[0].as_ref().is_ok_and(DocumentWrite::is_whole) => {
                DocumentDraft::open(&Record::absent(), writer)
            }
            opened => opened,
        }?;
        // Look up replays first: the round's new receipts may evict the receipts that its later writes need.
        let look_up = |write: &Result<_, _>| draft.replay(write.as_ref().ok()?).ok()?;
        let replays: Vec<Option<Replay>> = writes.iter().map(look_up).collect();
        let apply = |((pending, write), replay): ((_, Result<_, _>), Option<Replay>)| {
            let write: DocumentWrite = write?;
            if let Some(Replay { counters, is_current }) =
                replay.map_or_else(|| draft.replay(&write), |it| Ok(Some(it)))?
            {
                return Ok(DocumentOutcome { counters, is_replay: true, is_current });
            }
            self.check_document(pending, here)?;
            Ok(DocumentOutcome {
                counters: draft.apply(&write)?,
                is_replay: false,
                is_current: true,
            })
        };
        let mut outcomes: Vec<Result<DocumentOutcome, OperationError>> =
            self.writes.iter().zip(writes).zip(replays).map(apply).collect();
        if let (Err(first), false) = (&outcomes[0], outcomes.iter().any(Result::is_ok)) {
            return Err(first.clone());
        }
        if !self.bundle.coordinator.runtime.instruments.has(PlantedBug::RoundSharesContext) {
            // The writer of an earlier edit has not seen the later ones, so its tokens must not cover the version.
            let applied = outcomes.iter_mut().flatten().filter(|outcome| !outcome.is_replay);
            applied.rev().skip(1).for_each(|earlier| earlier.is_current = false);
        }
        self.reserved.documents = outcomes.into_iter().map(Result::ok).collect();
        Ok(draft.finish(self.bundle.coordinator.runtime.settings.max_value_bytes)?)
    }

    /// Checks a write's preconditions.
    fn check_document(&self, pending: &PendingWrite, here: &Record) -> Result<(), OperationError> {
        if !pending.has_conditions() || pending.holds_for_document(here, self.now_ms) {
            return Ok(());
        }
        let current = here.at(self.now_ms);
        let (is_live, set) = (current.has_live_value(), EtagSet(current.etag_set()));
        let (context, reached) =
            self.rejection_details(&if is_live { Summary::from(here) } else { Summary::absent() });
        let (set, epoch) = (is_live.then_some(set), self.bundle.layout.state.epoch);
        Err(OperationError::PreconditionFailed { set, context, reached, epoch })
    }
}

impl NewVersion {
    /// The context for the token that a document write returns.
    pub(super) fn document_cover(
        &self,
        outcome: &DocumentOutcome,
        bundle: &WriteBundle,
        room: TokenRoom,
    ) -> Context {
        let mut cover = Context::empty();
        if !outcome.is_current {
            // No record covers this dot, so the context holds nowhere. The context of the previous version would hold on
            // a replica that lacks this one.
            cover.insert(Dot::new(NO_ACTOR, 1).expect("a counter begins at 1"));
        } else if self.record.at(bundle.coordinator.runtime.shared_ms()).has_live_value() {
            cover = token_cover_for_get(&self.record, room);
        }
        cover
    }
}
