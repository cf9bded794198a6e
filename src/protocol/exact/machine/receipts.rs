//! The receipts of `Idempotency-Key`s, and their size limit (correctness, section 12, rule 2).

use super::StateMachine;
use crate::causality::Intent;
use crate::document::{Counters, DocumentEdit, FieldNote};
use crate::exact::command::{
    KeyAction, KeyOperation, ReceiptAccount, Transaction, TransactionEnd, TransactionOutcome,
    TransactionTerms,
};
use crate::exact::rows::{Dated, DatedRow, RowName, StateRow};

/// A receipt without values counts only with the bytes beyond this allowance. The number of receipts bounds the rest.
/// So a single write is never refused for its receipt, and neither is a batch of plain writes.
const FREE_BYTES: usize = 2 << 10;

/// The further allowance for each operation: the size of a key's head.
const FREE_BYTES_PER_OPERATION: usize = 64;

impl StateMachine {
    /// Executes a transaction unless its `Idempotency-Key` is known.
    pub(super) fn named_once(
        &mut self,
        transaction: Transaction,
        time_ms: u64,
    ) -> TransactionOutcome {
        let intent = transaction.intent;
        let terms = transaction.terms;
        let known =
            intent.and_then(|intent| Some((intent, self.row(&RowName::Named(intent.key))?)));
        let (end, is_replay, notes) = match known {
            Some((intent, StateRow::Named(request, first))) if *request == intent.request => {
                (with_paths(first.end.clone(), &transaction.operations), true, first.notes.clone())
            }
            Some(_) => (TransactionEnd::KeyReused, false, Vec::new()),
            None => {
                let mut notes = Vec::new();
                let end = self.transact(transaction, time_ms, &mut notes);
                let is_kept = !matches!(
                    end,
                    TransactionEnd::ReceiptsFull
                        | TransactionEnd::AccountFull
                        | TransactionEnd::IndexBuilding(_)
                );
                if let Some(intent) = intent.filter(|_| is_kept) {
                    self.keep_named(intent, &end, notes.clone(), terms, time_ms);
                }
                (end, false, notes)
            }
        };
        TransactionOutcome { end, is_replay, keys: self.head.keys, notes }
    }

    /// Refuses a transaction whose receipt has no room. An account may never have more than it leaves to the others.
    pub(super) fn check_receipt(
        &self,
        end: &TransactionEnd,
        terms: TransactionTerms,
    ) -> Result<(), TransactionEnd> {
        let bytes = counted_bytes(&receipt_of(end, terms), terms);
        let Some(era) = self.head.era.as_ref().filter(|_| bytes > 0) else { return Ok(()) };
        let free = era.most_receipt_bytes.saturating_sub(era.receipt_bytes);
        match terms.account {
            _ if free == 0 => Err(TransactionEnd::ReceiptsFull),
            Some(account) if self.bytes_of(account) + bytes > free.saturating_sub(bytes) => {
                Err(TransactionEnd::AccountFull)
            }
            _ => Ok(()),
        }
    }

    /// The row of the account that pays for a receipt, once the receipt's size is loaded.
    pub(super) fn account_row_of(&self, key: u128) -> Option<RowName> {
        match self.row(&RowName::NamedBytes(key))? {
            StateRow::ChargedBytes(_, account) => Some(RowName::Account(*account)),
            _ => None,
        }
    }

    fn keep_named(
        &mut self,
        Intent { key, request }: Intent,
        end: &TransactionEnd,
        notes: Vec<(u32, FieldNote)>,
        terms: TransactionTerms,
        time_ms: u64,
    ) {
        let end = receipt_of(end, terms);
        let bytes = counted_bytes(&end, terms);
        if let Some(era) = self.head.era.as_mut().filter(|_| bytes > 0) {
            era.receipt_bytes += bytes;
            let row = match terms.account {
                Some(account) => {
                    self.set_bytes_of(account, self.bytes_of(account) + bytes);
                    StateRow::ChargedBytes(bytes, account)
                }
                None => StateRow::NamedBytes(bytes),
            };
            self.set(RowName::NamedBytes(key), Some(row));
        }
        let outcome = TransactionOutcome { end, is_replay: false, keys: self.head.keys, notes };
        self.set(RowName::Named(key), Some(StateRow::Named(request, outcome)));
        self.set_dated(Dated { row: DatedRow::Named(key), ms: self.receipt_date_ms(time_ms) });
        self.head.named += 1;
    }

    pub(super) fn remove_named(&mut self, key: u128) {
        let counted = match self.row(&RowName::NamedBytes(key)) {
            Some(&StateRow::NamedBytes(bytes)) => Some(bytes),
            Some(&StateRow::ChargedBytes(bytes, account)) => {
                self.set_bytes_of(account, self.bytes_of(account).saturating_sub(bytes));
                Some(bytes)
            }
            _ => None,
        };
        if let Some((bytes, era)) = counted.zip(self.head.era.as_mut()) {
            era.receipt_bytes = era.receipt_bytes.saturating_sub(bytes);
            self.set(RowName::NamedBytes(key), None);
        }
        self.set(RowName::Named(key), None);
        self.head.named = self.head.named.saturating_sub(1);
    }

    fn bytes_of(&self, account: ReceiptAccount) -> u64 {
        match self.row(&RowName::Account(account)) {
            Some(StateRow::AccountBytes(bytes)) => *bytes,
            _ => 0,
        }
    }

    fn set_bytes_of(&mut self, account: ReceiptAccount, bytes: u64) {
        self.set(RowName::Account(account), (bytes > 0).then_some(StateRow::AccountBytes(bytes)));
    }
}

/// The response as a receipt stores it. Counters get numbers instead of their paths, which can have a megabyte.
fn receipt_of(end: &TransactionEnd, terms: TransactionTerms) -> TransactionEnd {
    let numbered = |(place, counters): &(u32, Counters)| {
        (*place, (0..).map(|at| format!("{at:02}")).zip(counters.values().copied()).collect())
    };
    match end {
        TransactionEnd::Counted(states, counted) if terms.rules().counts_memory() => {
            TransactionEnd::Counted(states.clone(), counted.iter().map(numbered).collect())
        }
        _ => end.clone(),
    }
}

/// Gives the counters of a receipt their paths again. The retry has the same edits as the first attempt.
fn with_paths(mut end: TransactionEnd, operations: &[KeyOperation]) -> TransactionEnd {
    let TransactionEnd::Counted(_, counted) = &mut end else { return end };
    for (place, counters) in counted {
        if let Some(KeyAction::Edit { source, .. }) =
            operations.get(*place as usize).map(|it| &it.action)
            && let Ok(edit) = DocumentEdit::parse(source)
        {
            let mut paths: Vec<String> = edit.increments().map(|(path, _)| path.clone()).collect();
            paths.sort_unstable();
            *counters = paths.into_iter().zip(counters.values().copied()).collect();
        }
    }
    end
}

/// The bytes with which a receipt counts towards `max_receipt_bytes`.
fn counted_bytes(receipt: &TransactionEnd, terms: TransactionTerms) -> u64 {
    if !terms.rules().counts_memory() {
        return receipt.value_bytes();
    }
    let (TransactionEnd::Done(states) | TransactionEnd::Counted(states, _)) = receipt else {
        return 0;
    };
    let bytes = postcard::serialized_size(receipt);
    let free = match states.iter().any(|state| state.value.is_some()) {
        true => 0,
        false => FREE_BYTES + FREE_BYTES_PER_OPERATION * states.len(),
    };
    bytes.unwrap_or(0_usize).saturating_sub(free) as u64
}
