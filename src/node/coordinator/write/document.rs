//! Writes in document buckets (correctness, section 15).
//!
//! They pass the same steps as other writes, with three differences. First, the minter fetches the whole records that
//! it lacks. Second, the new version is computed from the stored versions, and replaces only those. Third, the edits of
//! a round become one version.

use super::edit::{MintError, WriteEdit};
use super::exit::ExitReason;
use super::pending::PendingWrite;
use crate::replica::edit::{Next, Stored};
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::Refusal;
use starling_protocol::causality::{
    Context, Dot, Liveness, New, Record, Summary, TokenRoom, token_cover_for_get,
};
use starling_protocol::document::{
    Counters, DocumentDraft, DocumentError, DocumentWrite, DocumentWriter, NO_ACTOR, Replay,
    memory_for_record, memory_for_source,
};
use starling_protocol::operation::{EtagSet, OperationError};
use starling_types::ActorId;

/// The result of one write that is part of a new version.
#[derive(Clone, Debug)]
pub(super) struct DocumentOutcome {
    pub counters: Counters,
    pub is_replay: bool,
    /// Whether the document is still exactly as this write left it. Only then may the client use the version's context
    /// and ETag. That holds for the last edit of a round, and for a retry only if it is a PUT or a DELETE.
    pub is_current: bool,
}

impl DocumentOutcome {
    /// The context for the write's token. `record` has the new version.
    pub(super) fn cover(&self, record: &Record, now_ms: u64, room: TokenRoom) -> Context {
        let mut cover = Context::empty();
        if !self.is_current {
            // No record covers this dot, so the context holds nowhere. The context of the previous version would hold on
            // a replica that lacks this one.
            cover.insert(Dot::new(NO_ACTOR, 1).expect("a counter begins at 1"));
        } else if record.at(now_ms).has_live_value() {
            cover = token_cover_for_get(record, room);
        }
        cover
    }
}

impl PendingWrite {
    /// The memory for parsing and applying this write of a document.
    pub(super) fn memory_to_parse(&self) -> usize {
        let value = self.value().filter(|_| self.is_document);
        value.map_or(0, |value| memory_for_source(&value.body))
    }
}

impl WriteEdit<'_> {
    /// The memory that [`Self::next_document`] takes.
    pub(super) fn memory_for_document(&self, here: &Record) -> usize {
        memory_for_record(here)
            + self.writes.iter().map(|pending| pending.memory_to_parse()).sum::<usize>()
    }

    /// Merges the stored versions into one document, applies the writes to it, and records the outcome of each write.
    pub(super) fn next_document(mut self, now: &Stored) -> Result<Next, MintError> {
        let coordinator = &self.driver.coordinator;
        let runtime = &coordinator.runtime;
        let here = &*now.record;
        let mut seen = here.context().clone();
        match self.read() {
            Some(read) if self.driver.has(PlantedBug::UnjoinedVersionsReplaced) => {
                seen.join(read.context());
            }
            _ => self.refuse_if_lacking(here)?,
        }
        if self.lacks_turn() && self.pending().holds_for_record(here, self.now_ms) {
            return Err(MintError::Exit(ExitReason::Again));
        }
        self.reserve_memory(here)?;
        let mut actor = now.actor.ok_or(Refusal::StoreFailed)?;
        if self.driver.has(PlantedBug::SlotKeptByNewActor) {
            actor =
                ActorId::new(xxhash_rust::xxh3::xxh3_64(runtime.settings.id.as_str().as_bytes()));
        }
        let ttl = coordinator
            .layout
            .ttl_of(&self.pending().path().bucket)
            .map(|ttl| ttl.prolonged(self.tie_ms));
        let writer =
            DocumentWriter { actor, new_slot: runtime.random.u64(), now_ms: self.now_ms, ttl };
        let new = self.draft(here, writer)?;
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
            self.writes.iter().map(|pending| parse(pending)).collect();
        let mut draft = match DocumentDraft::open(here, writer) {
            Err(_) if writes[0].as_ref().is_ok_and(DocumentWrite::is_whole) => {
                DocumentDraft::open(&Record::absent(), writer)
            }
            opened => opened,
        }?;
        // Look up replays first: the round's new receipts may evict the receipts that its later writes need.
        let look_up = |write: &Result<_, _>| draft.replay(write.as_ref().ok()?).ok()?;
        let replays: Vec<Option<Replay>> = writes.iter().map(look_up).collect();
        let mut apply = |pending, write: Result<_, _>, replay: Option<Replay>| {
            let write: DocumentWrite = write?;
            if let Some(Replay { counters, is_current }) =
                replay.map_or_else(|| draft.replay(&write), |it| Ok(Some(it)))?
            {
                return Ok(DocumentOutcome { counters, is_replay: true, is_current });
            }
            self.check_document(pending, here)?;
            let counters = draft.apply(&write)?;
            Ok(DocumentOutcome { counters, is_replay: false, is_current: true })
        };
        let mut outcomes: Vec<Result<DocumentOutcome, OperationError>> = Vec::new();
        for ((pending, write), replay) in self.writes.iter().zip(writes).zip(replays) {
            outcomes.push(apply(&**pending, write, replay));
        }
        if let Err(first) = &outcomes[0]
            && !outcomes.iter().any(Result::is_ok)
        {
            return Err(first.clone());
        }
        if !self.driver.has(PlantedBug::RoundSharesContext) {
            // The writer of an earlier edit has not seen the later ones, so its tokens must not cover the version.
            let applied = outcomes.iter_mut().flatten().filter(|outcome| !outcome.is_replay);
            for earlier in applied.rev().skip(1) {
                earlier.is_current = false;
            }
        }
        self.resources.documents = outcomes.into_iter().map(Result::ok).collect();
        Ok(draft.finish(self.driver.runtime().settings.max_value_bytes)?)
    }

    /// Checks a write's preconditions.
    fn check_document(&self, pending: &PendingWrite, here: &Record) -> Result<(), OperationError> {
        if !pending.has_conditions() || pending.holds_for_record(here, self.now_ms) {
            return Ok(());
        }
        let current = here.at(self.now_ms);
        let is_live = current.has_live_value();
        let set = is_live.then(|| EtagSet(current.etag_set()));
        let versions = if is_live { Summary::from(here) } else { Summary::absent() };
        let (context, reached) = self.rejection_details(&versions);
        let epoch = self.driver.layout.state.epoch;
        Err(OperationError::PreconditionFailed { set, context, reached, epoch })
    }
}
