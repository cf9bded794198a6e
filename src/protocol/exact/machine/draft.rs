//! The operations of one transaction. They change a draft, which is dropped if one of them fails.

use std::collections::BTreeMap;

use super::{StateMachine, stamp_after};
use crate::causality::Value;
use crate::document::{
    Counters, DocumentEdit, DocumentError, EditOutcome, FieldNote, edit_with_note,
};
use crate::exact::command::{
    KeyAction, KeyHead, KeyOperation, KeyState, MOST_READ_BYTES, MOST_READ_MEMORY, TransactionEnd,
    TransactionTerms,
};
use crate::exact::rows::{RowName, StateRow};
use starling_types::{Key, Lifespan};

/// The keys that a transaction has written so far, before it is known to succeed.
pub(super) struct Draft<'a> {
    machine: &'a StateMachine,
    time_ms: u64,
    terms: TransactionTerms,
    pub revision: u64,
    pub written: BTreeMap<Key, KeyState>,
    /// The notes of edits, by operation index.
    pub notes: Vec<(u32, FieldNote)>,
    /// The total size of the values that edits have parsed. Limiting it bounds a transaction's run time on every
    /// member.
    edited_bytes: u64,
}

/// Why an operation failed.
enum OperationFailure {
    Condition,
    Edit(DocumentError),
    TooLarge,
}

impl From<DocumentError> for OperationFailure {
    fn from(error: DocumentError) -> Self {
        Self::Edit(error)
    }
}

impl KeyOperation {
    pub(super) const fn needs_value(&self) -> bool {
        matches!(self.action, KeyAction::Get | KeyAction::Touch(_) | KeyAction::Edit { .. })
    }
}

impl<'a> Draft<'a> {
    pub(super) fn new(machine: &'a StateMachine, time_ms: u64, terms: TransactionTerms) -> Self {
        let revision = machine.head.revision;
        Self {
            machine,
            time_ms,
            terms,
            revision,
            written: BTreeMap::new(),
            notes: Vec::new(),
            edited_bytes: 0,
        }
    }

    /// Executes the operations and returns the outcome. `Err` means that nothing may be written.
    pub(super) fn perform_all(
        &mut self,
        operations: Vec<KeyOperation>,
    ) -> Result<TransactionEnd, TransactionEnd> {
        let mut results = Vec::with_capacity(operations.len());
        let mut counted = Vec::new();
        let mut refused = Vec::new();
        let mut memory = 0;
        for (place, operation) in (0..).zip(operations) {
            let before = self.machine.key(&operation.key);
            match self.perform(place, operation) {
                Ok((result, counters)) => {
                    memory += result.memory_bytes();
                    if memory > MOST_READ_MEMORY && self.terms.rules().counts_memory() {
                        return Err(TransactionEnd::TooLarge);
                    }
                    results.push(result);
                    counted.extend((!counters.is_empty()).then_some((place, counters)));
                }
                Err(OperationFailure::Condition) => refused.push((place, before)),
                // An earlier operation failed its condition, which may have caused this error. Report only the failed
                // conditions.
                Err(_) if !refused.is_empty() => {}
                Err(OperationFailure::Edit(error)) => {
                    return Err(TransactionEnd::Uneditable(place, error));
                }
                Err(OperationFailure::TooLarge) => return Err(TransactionEnd::TooLarge),
            }
        }
        if !refused.is_empty() {
            return Err(TransactionEnd::Refused(refused));
        }
        let done = match counted.is_empty() {
            true => TransactionEnd::Done(results),
            false => TransactionEnd::Counted(results, counted),
        };
        if done.value_bytes() > MOST_READ_BYTES { Err(TransactionEnd::TooLarge) } else { Ok(done) }
    }

    fn perform(
        &mut self,
        place: u32,
        operation: KeyOperation,
    ) -> Result<(KeyState, Counters), OperationFailure> {
        let KeyOperation { key, conditions, action } = operation;
        let before = self.written.get(&key).map_or_else(|| self.stored(&key), |it| it.head);
        if !conditions.iter().all(|condition| before.meets(condition, self.machine.group)) {
            return Err(OperationFailure::Condition);
        }
        let mut counters = Counters::new();
        let (value, lifespan) = match action {
            KeyAction::Get => {
                return Ok((KeyState { head: before, value: self.value(&key) }, counters));
            }
            KeyAction::Put(value, lifespan) => (Some(value), lifespan),
            KeyAction::Touch(lifespan) => {
                (Some(self.value(&key).ok_or(OperationFailure::Condition)?.rewritten()), lifespan)
            }
            KeyAction::Delete => (None, Lifespan::Endless),
            KeyAction::Edit { source, lifespan, most_bytes } => {
                self.edited_bytes += before.bytes.unwrap_or(0);
                if self.edited_bytes > MOST_READ_BYTES {
                    return Err(OperationFailure::TooLarge);
                }
                let most_bytes = usize::try_from(most_bytes).unwrap_or(usize::MAX);
                let edit = DocumentEdit::parse_by(&source, self.terms.rules().json())?;
                let EditOutcome { result, note } =
                    edit_with_note(self.value(&key), &edit, most_bytes)?;
                if self.terms.rules().names_fields() {
                    self.notes.extend(note.map(|note| (place, note)));
                }
                // If an edit with a result has a note, the result lacks the field of a bound.
                let is_strict = self.terms.rules().has_strict_bounds();
                let result = result.filter(|_| !is_strict || note.is_none());
                let edited;
                (edited, counters) = result.ok_or(OperationFailure::Condition)?;
                if edit.is_check() && (is_strict || edit.has_expect()) {
                    return Ok((self.checked(before), counters));
                }
                (Some(edited), lifespan)
            }
        };
        self.revision += 1;
        let expires_ms = match lifespan {
            Lifespan::Kept if before.is_live() => before.expires_ms,
            lifespan => lifespan
                .first_end_ms(self.time_ms.saturating_add(self.terms.tie_ms), self.terms.ttl),
        };
        let head = KeyHead {
            revision: self.revision,
            stamp: stamp_after(&before, self.time_ms),
            expires_ms,
            bytes: value.as_ref().map(|value| value.body.len() as u64),
            salt: self.machine.head.salt(),
        };
        self.written.insert(key, KeyState { head, value });
        Ok((KeyState { head, value: None }, counters))
    }

    /// The result of a check. The response to an edit needs a version, so an unknown key counts as deleted at the
    /// present revision.
    fn checked(&self, mut head: KeyHead) -> KeyState {
        if head.revision == 0 {
            head.revision = self.revision.max(1);
            head.salt = self.machine.head.salt();
        }
        KeyState { head, value: None }
    }

    /// A key's head before the transaction. An expired value is treated as absent. Expired values occur only in the dry
    /// run for unique indexes (`possible_claims`), because a real run removes them first.
    fn stored(&self, key: &Key) -> KeyHead {
        Some(self.machine.key(key))
            .filter(|head| !head.has_expired(self.time_ms))
            .unwrap_or_default()
    }

    fn value(&self, key: &Key) -> Option<Value> {
        match (self.written.get(key), self.machine.row(&RowName::Value(key.clone()))) {
            (Some(written), _) => written.value.clone(),
            (None, Some(StateRow::Value(head, value))) if !head.has_expired(self.time_ms) => {
                Some(value.clone())
            }
            (None, _) => None,
        }
    }
}
