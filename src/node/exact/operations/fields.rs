//! Checks that the cluster can apply the edits of a transaction, and names the fields of their conditions in its results.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::memory::Memory;
use crate::operation::AtomicResult;
use starling_protocol::document::{DocumentEdit, FieldNote, memory_for_source};
use starling_protocol::exact::{KeyAction, KeyOperation};
use starling_protocol::operation::{ExactFailure, OperationError};

/// The JSON of each edit, by operation index.
pub(super) struct EditSources(BTreeMap<u32, Bytes>);

impl EditSources {
    pub(super) fn of(operations: &[KeyOperation]) -> Self {
        let mut sources = BTreeMap::new();
        for (place, operation) in (0..).zip(operations) {
            if let KeyAction::Edit { source, .. } = &operation.action {
                sources.insert(place, source.clone());
            }
        }
        Self(sources)
    }

    /// Adds the notes of a transaction's outcome to the results of its operations.
    pub(super) async fn add_reports(
        &self,
        memory: &Memory,
        notes: &[(u32, FieldNote)],
        results: &mut [AtomicResult],
    ) {
        for (place, note) in notes {
            let Some(source) = self.0.get(place) else { continue };
            let _parsing = memory.to_parse(memory_for_source(source)).await;
            let report = DocumentEdit::parse(source).ok().and_then(|edit| edit.report(*note));
            match (report.map(Box::new), results.get_mut(*place as usize)) {
                (report, Some(AtomicResult::Wrote(wrote))) => wrote.unused_bound = report,
                (Some(mut report), Some(AtomicResult::Refused(error))) => {
                    let OperationError::PreconditionFailed { set, .. } = error else { continue };
                    if set.is_none() {
                        report.text = format!("the key has no value: {}", report.text);
                    }
                    *error = ExactFailure::Field(report, Box::new(error.clone())).into();
                }
                _ => {}
            }
        }
    }
}
