//! Increments in `lww` buckets (correctness, section 2, "Increments").
//!
//! The minter does under the key's lock what a client would do with a read and a conditional write. So simultaneous
//! increments don't make each other start again.

use crate::coordinator::write::bundle::{ExitReason, PendingWrite, WriteBundle};
use crate::coordinator::write::mint::{MintError, WriteEdit};
use crate::operation::{Write, WriteKind};
use starling_protocol::causality::{Dot, Record, Value, Version};
use starling_protocol::document::{Counters, DocumentEdit, DocumentError, increment_value};
use starling_protocol::operation::OperationError;
use starling_types::Level;

impl WriteBundle {
    /// Refuses an increment that its bucket or its level does not allow.
    pub(super) fn check_increment(&self, pending: &PendingWrite) -> Result<(), OperationError> {
        if !pending.is_lww && !pending.is_document {
            return Err(DocumentError::Off(pending.path().bucket.clone()).into());
        }
        if pending.level == Level::Any {
            let why = "only a replica can increment; use another level than any";
            return Err(OperationError::Level(why.into()));
        }
        Ok(())
    }
}

impl WriteEdit<'_> {
    /// The local value with the write's increments.
    pub(super) fn incremented(&self, here: &Record) -> Result<Value, MintError> {
        self.refuse_if_lacking(here)?;
        let refused = |error: OperationError| MintError::Exit(ExitReason::from(error));
        let value = self.own_value(here).map_err(refused)?;
        let most_bytes = self.bundle.coordinator.runtime.settings.max_value_bytes;
        let edit = edit_of(&self.pending().write);
        let incremented = edit.and_then(|edit| increment_value(value, &edit, most_bytes));
        incremented.map_err(|error| refused(error.into()))
    }
}

/// The numbers that an increment has stored as the version `dot`. Empty for other writes, and if a later write has
/// replaced that version.
pub(super) fn counters_of(write: &Write, record: &Record, dot: Dot) -> Counters {
    if write.kind != WriteKind::Increment {
        return Counters::new();
    }
    match (edit_of(write), record.version(dot).and_then(Version::value)) {
        (Ok(edit), Some(value)) => edit.counters_in(value),
        _ => Counters::new(),
    }
}

fn edit_of(write: &Write) -> Result<DocumentEdit, DocumentError> {
    DocumentEdit::parse(write.mutation.content.value().map_or(&[][..], |value| &value.body))
}
