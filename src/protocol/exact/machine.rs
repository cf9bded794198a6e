//! Applies commands to the state of an exact bucket.
//!
//! The machine does no I/O. Its caller asks which rows a command [lacks](StateMachine::lacks), loads them, applies the
//! command, and finally stores the changed rows in one batch.

mod draft;
mod indexes;
mod receipts;
#[cfg(test)]
mod tests;
mod unready;

use std::collections::{BTreeMap, BTreeSet};

use self::draft::Draft;
pub use self::indexes::MOST_ROW_BYTES;
use self::indexes::{Duplicate, has_room};
use super::command::{
    KeyAction, KeyHead, KeyOperation, KeyState, LogCommand, MOST_READ_BYTES, MOST_READ_MEMORY,
    RequestNumber, Transaction, TransactionEnd, TransactionOutcome, TransactionTerms, Work,
};
use super::era::{CLOCK_STEP_MS, ReceiptClock};
use super::rows::{Dated, DatedRow, RowName, StateHead, StateRow};
use crate::causality::{Hlc, Value};
use crate::document::{FieldNote, memory_for_source};
use starling_types::{GroupId, HlcStamp, Key};

/// The interval at which an active session's date is refreshed.
const REDATE_MS: u64 = 3_600_000;

#[derive(Debug)]
pub struct StateMachine {
    group: GroupId,
    /// The caller keeps `applied` and `members` up to date.
    pub head: StateHead,
    /// The rows that were loaded or changed.
    rows: BTreeMap<RowName, KnownRow>,
    /// The number of values indexed incompletely, because they are not JSON or an array was truncated.
    pub skipped_values: u64,
    /// The approximate size of the changed index rows.
    pub index_bytes: u64,
}

#[derive(Debug)]
struct KnownRow {
    /// `None` for a row that does not exist. It is boxed, because each insertion into a map moves its neighbours.
    content: Option<Box<StateRow>>,
    is_changed: bool,
}

impl StateMachine {
    /// A machine for the state with this head.
    pub fn new(group: GroupId, head: StateHead) -> Self {
        Self { group, head, rows: BTreeMap::new(), skipped_values: 0, index_bytes: 0 }
    }

    /// The rows to load before a command can be applied. Ask again after loading them, until there are none.
    pub fn lacks(&self, command: &LogCommand) -> BTreeSet<RowName> {
        let mut needed = BTreeSet::new();
        match &command.work {
            Work::BeginEra(_) | Work::AdvanceClock(_) | Work::DeclareIndexes(..) => {}
            Work::BuildIndex(step) => {
                needed.extend(step.keys.iter().map(|(key, _)| RowName::Key(key.clone())));
            }
            Work::Tidy(all) => needed.extend(all.iter().flat_map(|dated| match &dated.row {
                DatedRow::Expiry(key) | DatedRow::Deletion(key) => vec![RowName::Key(key.clone())],
                DatedRow::Named(key) => {
                    let own = [RowName::Dated(dated.clone()), RowName::NamedBytes(*key)];
                    own.into_iter().chain(self.account_row_of(*key)).collect()
                }
                DatedRow::Session(session) => vec![RowName::Session(*session)],
            })),
            Work::Transaction(Transaction { request, intent, operations, terms }) => {
                needed.insert(RowName::Session(request.session));
                needed.extend(self.receipt_name(request));
                needed.extend(intent.map(|intent| RowName::Named(intent.key)));
                needed.extend(intent.and(terms.account).map(RowName::Account));
                needed.extend(operations.iter().map(|it| RowName::Key(it.key.clone())));
                if !self.reads_too_much(operations, *terms) {
                    let live = |it: &&KeyOperation| self.key(&it.key).is_live();
                    let read = operations.iter().filter(|it| it.needs_value()).filter(live);
                    needed.extend(read.map(|it| RowName::Value(it.key.clone())));
                }
            }
        }
        needed.extend(self.head.has_indexes().then_some(RowName::Indexes));
        needed.retain(|name| !self.rows.contains_key(name));
        if needed.is_empty() {
            self.add_index_rows(command, &mut needed);
            needed.retain(|name| !self.rows.contains_key(name));
        }
        needed
    }

    /// Supplies a row that the caller has read from the store.
    pub fn load(&mut self, name: RowName, row: Option<StateRow>) {
        self.rows.insert(name, KnownRow { content: row.map(Box::new), is_changed: false });
    }

    /// Applies a command. Returns a transaction's response, unless it is a late duplicate of a finished request.
    pub fn apply(&mut self, command: LogCommand) -> Option<TransactionOutcome> {
        match command.work {
            Work::Transaction(transaction) => return self.once(transaction, command.time_ms),
            Work::Tidy(mut all) => {
                // Skip expired keys beyond the size limit for index rows. The leader proposes them again later.
                let left_out = self.left_out_of_tidying(&all);
                all.retain(|it| {
                    it.expiring_key().is_none_or(|key| has_room(key, left_out.as_ref()))
                });
                all.into_iter().for_each(|dated| self.tidy(dated));
            }
            Work::BeginEra(era) => self.head.begin_era(era, command.time_ms),
            Work::DeclareIndexes(stamp, declared) => self.declare_indexes(stamp, declared),
            Work::BuildIndex(step) => self.build_index(&step, command.time_ms),
            Work::AdvanceClock(from_ms) => {
                if let Some(era) = self.head.era.as_mut().filter(|era| era.clock.ms == from_ms) {
                    era.clock =
                        ReceiptClock { ms: from_ms + CLOCK_STEP_MS, wall_ms: command.time_ms };
                }
            }
        }
        None
    }

    /// Returns the head, and each changed row with its new content.
    pub fn into_changes(self) -> (StateHead, Vec<(RowName, Option<StateRow>)>) {
        let mut changes = Vec::with_capacity(self.rows.len());
        for (name, row) in self.rows {
            if row.is_changed {
                changes.push((name, row.content.map(|content| *content)));
            }
        }
        (self.head, changes)
    }

    fn row(&self, name: &RowName) -> Option<&StateRow> {
        self.rows.get(name)?.content.as_deref()
    }

    fn set(&mut self, name: RowName, row: Option<StateRow>) {
        self.rows.insert(name, KnownRow { content: row.map(Box::new), is_changed: true });
    }

    fn set_dated(&mut self, dated: Dated) {
        self.set(RowName::Dated(dated.clone()), Some(StateRow::Dated(dated)));
    }

    fn key(&self, key: &Key) -> KeyHead {
        match self.row(&RowName::Key(key.clone())) {
            Some(StateRow::Key(head)) => *head,
            _ => KeyHead::default(),
        }
    }

    /// Converts a leader's wall time to the date stored with a receipt or a session.
    fn receipt_date_ms(&self, time_ms: u64) -> u64 {
        self.head.era.as_ref().map_or(time_ms, |era| era.clock.date_ms(time_ms))
    }

    /// The row with the response to a request, if its session lists one.
    fn receipt_name(&self, request: &RequestNumber) -> Option<RowName> {
        let Some(StateRow::Session { receipts, .. }) = self.row(&RowName::Session(request.session))
        else {
            return None;
        };
        let name = RowName::Receipt(request.session, request.number);
        receipts.contains(&request.number).then_some(name)
    }

    /// Whether the stored values that the operations read or edit exceed `MOST_READ_BYTES`. Touches are exempt from
    /// this limit.
    ///
    /// From feature level 4 on, `MOST_READ_MEMORY` applies too. Only loaded values count for it, but all members come
    /// to the same result: they load values until the limit is exceeded, or until none is left.
    fn reads_too_much(&self, operations: &[KeyOperation], terms: TransactionTerms) -> bool {
        let reads = operations
            .iter()
            .filter(|it| matches!(it.action, KeyAction::Get | KeyAction::Edit { .. }));
        let memory = reads.clone().filter_map(|it| self.value(&it.key)).map(Value::memory_bytes);
        reads.filter_map(|it| self.key(&it.key).bytes).sum::<u64>() > MOST_READ_BYTES
            || (terms.rules().counts_memory() && memory.sum::<usize>() > MOST_READ_MEMORY)
    }

    fn value(&self, key: &Key) -> Option<&Value> {
        match self.row(&RowName::Value(key.clone()))? {
            StateRow::Value(_, value) => Some(value),
            _ => None,
        }
    }

    /// The memory that parsing takes when a command is prepared or applied, as far as its values are loaded.
    pub fn memory_for(&self, command: &LogCommand) -> usize {
        let Work::Transaction(transaction) = &command.work else { return 0 };
        let of_operation = |KeyOperation { key, action, .. }: &KeyOperation| match action {
            KeyAction::Edit { source, .. } => {
                memory_for_source(source)
                    + self.value(key).map_or(0, |it| memory_for_source(&it.body))
            }
            // A later edit may parse this value.
            KeyAction::Put(value, _) => memory_for_source(&value.body),
            _ => 0,
        };
        let mut operations = transaction.operations.iter();
        let last_edit = operations.rposition(|it| matches!(it.action, KeyAction::Edit { .. }));
        last_edit.map_or(0, |last| transaction.operations[..=last].iter().map(of_operation).sum())
    }

    /// Executes a transaction unless it is a duplicate, and stores its receipt.
    fn once(&mut self, transaction: Transaction, time_ms: u64) -> Option<TransactionOutcome> {
        let request = transaction.request;
        let receipt = self.receipt_name(&request).and_then(|name| self.row(&name));
        if let Some(StateRow::Receipt(outcome)) = receipt {
            return Some(outcome.clone());
        }
        if !self.enter_in_session(&request, self.receipt_date_ms(time_ms)) {
            return None;
        }
        let outcome = self.named_once(transaction, time_ms);
        let receipt = StateRow::Receipt(outcome.clone());
        self.set(RowName::Receipt(request.session, request.number), Some(receipt));
        Some(outcome)
    }

    /// Registers a request in its coordinator's session, and drops the receipts that the coordinator no longer waits
    /// for. Returns false if it no longer waits for this request either.
    fn enter_in_session(&mut self, request: &RequestNumber, time_ms: u64) -> bool {
        let session = request.session;
        let name = RowName::Session(request.session);
        let known = self.rows.get_mut(&name).and_then(|row| row.content.as_deref_mut());
        let (dated_ms, lowest, mut receipts) = match known {
            Some(StateRow::Session { lowest_open, .. }) if request.number < *lowest_open => {
                return false;
            }
            Some(StateRow::Session { dated_ms, lowest_open, receipts }) => {
                (Some(*dated_ms), *lowest_open, std::mem::take(receipts))
            }
            _ => (None, 0, BTreeSet::new()),
        };
        let lowest_open = lowest.max(request.lowest_open);
        while let Some(&number) = receipts.first().filter(|number| **number < lowest_open) {
            receipts.remove(&number);
            self.set(RowName::Receipt(session, number), None);
        }
        receipts.insert(request.number);
        let dated = |ms| Dated { row: DatedRow::Session(session), ms };
        let dated_ms = dated_ms.filter(|ms| time_ms < ms + REDATE_MS).unwrap_or_else(|| {
            dated_ms.inspect(|old| self.set(RowName::Dated(dated(*old)), None));
            self.set_dated(dated(time_ms));
            time_ms
        });
        self.set(name, Some(StateRow::Session { dated_ms, lowest_open, receipts }));
        true
    }

    /// Executes a transaction, and stores the notes of its edits in `notes`.
    fn transact(
        &mut self,
        transaction: Transaction,
        time_ms: u64,
        notes: &mut Vec<(u32, FieldNote)>,
    ) -> TransactionEnd {
        if self.reads_too_much(&transaction.operations, transaction.terms) {
            return TransactionEnd::TooLarge;
        }
        if self.have_too_many_rows(&transaction.operations, time_ms) {
            return TransactionEnd::TooManyTerms;
        }
        let unready = self.unready_indexes(&transaction, time_ms);
        let Transaction { terms, operations, intent, .. } = transaction;
        // Remove expired values even if the transaction is then rejected, because its response shows that they are
        // gone.
        for operation in &operations {
            if self.key(&operation.key).has_expired(time_ms) {
                self.expire(&operation.key);
            }
        }
        // These two lists are only needed to report which operation violates a unique index.
        let writes = (0..).zip(&operations).take_while(|_| self.head.has_indexes());
        let writes = writes.filter(|(_, it)| !matches!(it.action, KeyAction::Get));
        let with_key = |(place, it): (u32, &KeyOperation)| (place, it.key.clone());
        let untouched = writes.clone().filter(|(_, it)| !matches!(it.action, KeyAction::Touch(_)));
        let new_values: Vec<(u32, Key)> = untouched.map(with_key).collect();
        let writes: Vec<(u32, Key)> = writes.map(with_key).collect();
        let mut draft = Draft::new(self, time_ms, terms);
        let performed = draft.perform_all(operations);
        *notes = std::mem::take(&mut draft.notes);
        let done = match performed {
            Ok(done) => done,
            Err(refused) => return refused,
        };
        if let Some(Err(refused)) = intent.map(|_| self.check_receipt(&done, terms)) {
            return refused;
        }
        let Draft { revision, written, .. } = draft;
        let positions = self.positions_of(&written);
        if positions.left_out.is_some() {
            return TransactionEnd::TooManyTerms;
        }
        if positions.skipped > 0
            && terms.rules().guards_unique_indexes()
            && let Some(refused) = self.refuse_hidden_terms(&new_values, &written)
        {
            return refused;
        }
        let checked = self.check_claims(&positions, time_ms);
        if let Some(index) = unready.awaited(&positions, checked.as_ref().err()) {
            return TransactionEnd::IndexBuilding(index);
        }
        let expired = match checked {
            Ok(expired) => expired,
            Err(Duplicate { index, holder, key, .. }) => {
                let is_to_blame =
                    |it: &Key| (*it == key || *it == holder) && written.contains_key(it);
                let place = writes.iter().rfind(|(_, it)| is_to_blame(it));
                return TransactionEnd::NotUnique(place.map_or(0, |(place, _)| *place), index);
            }
        };
        self.head.revision = revision;
        expired.iter().for_each(|holder| self.expire(holder));
        self.set_positions(positions);
        written.into_iter().for_each(|(key, state)| self.replace(&key, state));
        done
    }

    /// Replaces an expired value by a deletion that is dated at its expiry.
    fn expire(&mut self, key: &Key) {
        self.remove_positions(key);
        self.head.revision += 1;
        let before = self.key(key);
        let stamp = stamp_after(&before, before.expires_ms);
        let revision = self.head.revision;
        let salt = self.head.salt();
        let head = KeyHead { revision, stamp, salt, ..KeyHead::default() };
        self.replace(key, KeyState { head, value: None });
    }

    /// Changes all rows of a key. The default state removes them.
    fn replace(&mut self, key: &Key, KeyState { head, value }: KeyState) {
        let before = self.key(key);
        if before.revision > 0 {
            self.set(RowName::Change(before.revision), None);
        }
        if let Some(dated) = Dated::of_key(key, &before) {
            self.set(RowName::Dated(dated), None);
        }
        let is_known = head.revision > 0;
        if is_known {
            self.set(RowName::Change(head.revision), Some(StateRow::Change(key.clone())));
        }
        if let Some(dated) = Dated::of_key(key, &head) {
            self.set_dated(dated);
        }
        if before.is_live() || head.is_live() {
            self.set(RowName::Value(key.clone()), value.map(|value| StateRow::Value(head, value)));
        }
        self.set(RowName::Key(key.clone()), is_known.then_some(StateRow::Key(head)));
        let size =
            |head: KeyHead| head.bytes.map_or(0, |bytes| bytes + key.as_bytes().len() as u64);
        let StateHead { keys, bytes, .. } = &mut self.head;
        *keys = (*keys + u64::from(head.is_live())).saturating_sub(u64::from(before.is_live()));
        *bytes = (*bytes + size(head)).saturating_sub(size(before));
    }

    /// Removes the expired value, deletion, receipt or session that `dated` names, unless it has changed since the
    /// leader proposed the removal.
    fn tidy(&mut self, dated: Dated) {
        match &dated.row {
            DatedRow::Expiry(key) | DatedRow::Deletion(key) => {
                let head = self.key(key);
                let is_unchanged = Dated::of_key(key, &head).as_ref() == Some(&dated);
                if is_unchanged && head.is_live() {
                    self.expire(key);
                } else if is_unchanged {
                    self.head.complete_after = self.head.complete_after.max(head.revision);
                    self.replace(key, KeyState::default());
                }
            }
            DatedRow::Named(key) if self.row(&RowName::Dated(dated.clone())).is_some() => {
                self.remove_named(*key);
            }
            DatedRow::Named(_) => {}
            DatedRow::Session(session) => {
                let name = RowName::Session(*session);
                if let Some(StateRow::Session { dated_ms, receipts, .. }) = self.row(&name)
                    && *dated_ms == dated.ms
                {
                    for number in receipts.clone() {
                        self.set(RowName::Receipt(*session, number), None);
                    }
                    self.set(name, None);
                }
            }
        }
        self.set(RowName::Dated(dated), None);
    }
}

/// The stamp of a key's next write. It is later than the last one, even if this leader's clock is behind.
fn stamp_after(before: &KeyHead, time_ms: u64) -> HlcStamp {
    let before_s = (before.revision > 0).then(|| before.stamp.wall_ms() / 1_000);
    Hlc::new(before.stamp).tick_after(time_ms, before_s)
}
