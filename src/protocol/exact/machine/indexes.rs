//! Maintains an exact bucket's index rows, and enforces unique indexes (correctness, section 16).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::StateMachine;
use super::draft::Draft;
use crate::causality::Value;
use crate::cluster::StateStamp;
use crate::exact::command::{KeyAction, KeyOperation, KeyState, LogCommand, Transaction, Work};
use crate::exact::indexes::{BuildStep, GroupBuild, GroupIndexes};
use crate::exact::rows::{Dated, RowName, StateRow};
use crate::index::{DeclaredIndex, IndexId, ValueTerms};
use starling_types::{IndexName, Key};

/// A command processes no more keys once their old or their new index rows reach this size. The other limits are not
/// enough, because a small value can have megabytes of rows.
pub const MOST_ROW_BYTES: u64 = 8 << 20;

/// The bytes counted for a row in addition to its position.
const ROW_OVERHEAD: u64 = 64;

/// The new index positions of the keys that a command writes or indexes.
#[derive(Default)]
pub(super) struct NewPositions {
    all: Vec<KeyPositions>,
    /// The first key that exceeds the budget ([`MOST_ROW_BYTES`]). All later keys are omitted too.
    pub left_out: Option<Key>,
    /// The number of values that could not be parsed, or had an array truncated.
    pub skipped: u64,
}

/// The positions of one key in one index.
pub(super) struct KeyPositions {
    pub index: IndexName,
    pub id: IndexId,
    pub key: Key,
    /// Sorted.
    positions: Vec<Bytes>,
    /// The positions that no other key may have.
    claims: Vec<Bytes>,
}

/// Two keys that would share a unique term.
pub(super) struct Duplicate {
    pub index: IndexName,
    pub id: IndexId,
    pub holder: Key,
    pub key: Key,
}

impl NewPositions {
    pub(super) fn of<'a>(
        values: impl Iterator<Item = (&'a Key, Option<&'a Value>)>,
        indexes: &[&DeclaredIndex],
    ) -> Self {
        let mut new = Self::default();
        let definitions = indexes.iter().map(|it| &it.definition);
        let definitions: Vec<_> = definitions.collect();
        let mut bytes = 0;
        for (key, value) in values.take_while(|_| !indexes.is_empty()) {
            if bytes >= MOST_ROW_BYTES {
                return Self { left_out: Some(key.clone()), ..new };
            }
            let terms = value.map(|value| ValueTerms::of_key(key, value, &definitions));
            new.skipped += u64::from(terms.as_ref().is_some_and(|terms| terms.is_skipped));
            for (place, DeclaredIndex { name, id, definition }) in indexes.iter().enumerate() {
                let mut positions = Vec::new();
                let mut claims = Vec::new();
                for term in terms.iter().flat_map(|terms| &terms.by_index[place]) {
                    let claim = definition.is_unique().then(|| term.unique_position()).flatten();
                    claims.extend(claim.clone());
                    positions.push(claim.unwrap_or_else(|| term.position(key)));
                }
                bytes += row_bytes(&positions);
                let index = name.clone();
                let key = key.clone();
                new.all.push(KeyPositions { index, id: *id, key, positions, claims });
            }
        }
        new
    }

    pub(super) fn claims(&self) -> impl Iterator<Item = (&KeyPositions, &Bytes)> {
        self.all.iter().flat_map(|of_key| of_key.claims.iter().map(move |claim| (of_key, claim)))
    }
}

fn row_bytes(positions: &[Bytes]) -> u64 {
    positions.iter().map(|position| ROW_OVERHEAD + position.len() as u64).sum()
}

/// Whether `key` fits into the command's budget for index rows. `left_out` is the first key that does not.
pub(super) fn has_room(key: &Key, left_out: Option<&Key>) -> bool {
    left_out.is_none_or(|left_out| key < left_out)
}

impl StateMachine {
    /// Adds the index rows that a command needs. The command's other rows must already be loaded.
    pub(super) fn add_index_rows(&self, command: &LogCommand, needed: &mut BTreeSet<RowName>) {
        let indexes = self.kept_indexes();
        let time_ms = command.time_ms;
        if indexes.is_empty() {
            return;
        }
        let is_expired = |key: &&Key| self.key(key).has_expired(time_ms);
        let mut changed = match &command.work {
            Work::Transaction(transaction) => {
                self.keys_changed_by(&transaction.operations, time_ms)
            }
            Work::Tidy(all) => all.iter().filter_map(Dated::expiring_key).collect(),
            _ => BTreeSet::new(),
        };
        let left_out = self.first_without_room(&changed);
        changed.retain(|key| has_room(key, left_out));
        let new = match &command.work {
            Work::Transaction(transaction) => {
                let (compared, _) = self.keys_to_compare(transaction, time_ms);
                needed.extend(compared.into_iter().map(|key| RowName::Value(key.clone())));
                self.possible_claims(transaction, time_ms)
            }
            Work::BuildIndex(step) => {
                needed.extend(self.unchanged(step).map(|key| RowName::Value(key.clone())));
                changed.extend(self.unchanged(step).filter(is_expired));
                let new = self.positions_of_step(step);
                needed.extend(
                    new.all.iter().map(|it| RowName::IndexPositions(it.id, it.key.clone())),
                );
                new
            }
            _ => NewPositions::default(),
        };
        for (of_key, claim) in new.claims() {
            needed.insert(RowName::IndexEntry(of_key.id, claim.clone()));
            let holder = self.holder(of_key.id, claim);
            needed.extend(holder.map(|holder| RowName::Key(holder.clone())));
            changed.extend(holder.filter(is_expired));
        }
        for key in changed.into_iter().filter(|key| self.key(key).is_live()) {
            let covering = indexes.iter().filter(|it| it.definition.covers(key));
            needed.extend(covering.map(|it| RowName::IndexPositions(it.id, key.clone())));
        }
        // Don't load the rows of a removed index: the store still has them until the caller stores this machine's
        // changes.
        needed.retain(|name| {
            name.index().is_none_or(|id| !self.rows.contains_key(&RowName::WholeIndex(id)))
        });
    }

    /// Whether the existing index rows of the keys that a transaction may change exceed `MOST_ROW_BYTES`.
    pub(super) fn have_too_many_rows(&self, operations: &[KeyOperation], time_ms: u64) -> bool {
        self.head.has_indexes()
            && self.first_without_room(&self.keys_changed_by(operations, time_ms)).is_some()
    }

    /// The first expired key that a `Tidy` command skips, because the earlier keys have used up the row budget.
    pub(super) fn left_out_of_tidying(&self, all: &[Dated]) -> Option<Key> {
        self.first_without_room(&all.iter().filter_map(Dated::expiring_key).collect()).cloned()
    }

    fn keys_changed_by<'a>(
        &self,
        operations: &'a [KeyOperation],
        time_ms: u64,
    ) -> BTreeSet<&'a Key> {
        let may_change = |it: &&KeyOperation| {
            !matches!(it.action, KeyAction::Get) || self.key(&it.key).has_expired(time_ms)
        };
        operations.iter().filter(may_change).map(|it| &it.key).collect()
    }

    /// The first key to skip, because the index rows of the keys before it reach `MOST_ROW_BYTES`. Only loaded rows are
    /// counted, so the result may move to an earlier key as more are loaded. It is final, and the same on all members,
    /// once the rows of all earlier keys are loaded.
    fn first_without_room<'a>(&self, keys: &BTreeSet<&'a Key>) -> Option<&'a Key> {
        let indexes = self.kept_indexes();
        let mut bytes = 0;
        for key in keys {
            if bytes >= MOST_ROW_BYTES {
                return Some(key);
            }
            bytes += indexes.iter().map(|it| row_bytes(self.positions(it.id, key))).sum::<u64>();
        }
        None
    }

    fn positions(&self, id: IndexId, key: &Key) -> &[Bytes] {
        match self.row(&RowName::IndexPositions(id, key.clone())) {
            Some(StateRow::IndexPositions(positions)) => positions,
            _ => &[],
        }
    }

    /// The positions of the keys that a transaction has written.
    pub(super) fn positions_of(&self, written: &BTreeMap<Key, KeyState>) -> NewPositions {
        let values = written.iter().map(|(key, state)| (key, state.value.as_ref()));
        NewPositions::of(values, &self.kept_indexes())
    }

    /// Checks uniqueness as if all keys had their new positions. A key *claims* each term that it gets in a unique
    /// index. Returns the expired keys that still hold a claimed term.
    pub(super) fn check_claims(
        &self,
        new: &NewPositions,
        time_ms: u64,
    ) -> Result<BTreeSet<Key>, Duplicate> {
        let mut claimed = BTreeMap::new();
        let mut expired = BTreeSet::new();
        let changed: BTreeSet<&Key> = new.all.iter().map(|of_key| &of_key.key).collect();
        for (KeyPositions { index, id, key, .. }, claim) in new.claims() {
            let mut stored = self.holder(*id, claim).filter(|holder| !changed.contains(holder));
            expired.extend(stored.take_if(|holder| self.key(holder).has_expired(time_ms)).cloned());
            if let Some(holder) = claimed.insert((id, claim), key).or(stored) {
                return Err(Duplicate {
                    index: index.clone(),
                    id: *id,
                    holder: holder.clone(),
                    key: key.clone(),
                });
            }
        }
        Ok(expired)
    }

    /// Replaces the keys' index rows. All old rows are removed first, because one key may take over another's term.
    pub(super) fn set_positions(&mut self, new: NewPositions) {
        self.skipped_values += new.skipped;
        let mut changes = Vec::with_capacity(new.all.len());
        for KeyPositions { id, key, positions, .. } in new.all {
            let old = self.positions(id, &key).to_vec();
            self.index_bytes += row_bytes(&old) + row_bytes(&positions);
            for gone in old.iter().filter(|it| positions.binary_search(it).is_err()) {
                self.set(RowName::IndexEntry(id, gone.clone()), None);
            }
            changes.extend((old != positions).then_some((id, key, old, positions)));
        }
        for (id, key, old, positions) in changes {
            for added in positions.iter().filter(|it| old.binary_search(it).is_err()) {
                self.set(
                    RowName::IndexEntry(id, added.clone()),
                    Some(StateRow::IndexEntry(key.clone())),
                );
            }
            let row = (!positions.is_empty()).then_some(StateRow::IndexPositions(positions));
            self.set(RowName::IndexPositions(id, key), row);
        }
    }

    /// Removes the rows of a key from all indexes.
    pub(super) fn remove_positions(&mut self, key: &Key) {
        self.set_positions(NewPositions::of([(key, None)].into_iter(), &self.kept_indexes()));
    }

    /// Adopts a cluster state's index declarations, unless the group has newer ones.
    pub(super) fn declare_indexes(&mut self, stamp: StateStamp, declared: Vec<DeclaredIndex>) {
        let before = self.indexes().cloned().unwrap_or_default();
        let Some(era) =
            self.head.era.as_mut().filter(|_| before.are_replaced_by(&stamp, &declared))
        else {
            return;
        };
        era.has_indexes = true;
        for (gone, _) in before.all.iter().filter(|(index, _)| !declared.contains(index)) {
            self.remove_rows_of(gone.id);
        }
        let with_build = |index: DeclaredIndex| {
            let build = before.build_of(index.id).cloned();
            (index, build.unwrap_or(GroupBuild::Running { after: None, done: 0 }))
        };
        let all = declared.into_iter().map(with_build).collect();
        self.set(
            RowName::Indexes,
            Some(StateRow::Indexes(GroupIndexes { stamp: Some(stamp), all })),
        );
    }

    /// Indexes a step's keys, as far as the row budget allows. Ignores a step that does not continue the build.
    pub(super) fn build_index(&mut self, step: &BuildStep, time_ms: u64) {
        let Some(mut indexes) = self.indexes().cloned() else { return };
        let Some((_, build)) = indexes.all.iter_mut().find(|(it, _)| it.id == step.id) else {
            return;
        };
        let done = match build {
            GroupBuild::Running { after, done } if *after == step.after => *done,
            _ => return,
        };
        let mut new = self.positions_of_step(step);
        let taken = step.keys.partition_point(|(key, _)| has_room(key, new.left_out.as_ref()));
        let is_expired = |key: &&Key| self.key(key).has_expired(time_ms);
        let expired: Vec<Key> = self.unchanged(step).filter(is_expired).cloned().collect();
        expired.iter().for_each(|key| self.expire(key));
        new.all.retain(|it| !expired.contains(&it.key));
        *build = match self.check_claims(&new, time_ms) {
            Ok(expired) => {
                expired.iter().for_each(|key| self.expire(key));
                self.set_positions(new);
                let last = step.keys[..taken].last().map(|(key, _)| key.clone());
                let after = last.or(step.after.clone());
                let done = done + taken as u64;
                match step.is_last && taken == step.keys.len() {
                    true => GroupBuild::Ended,
                    false => GroupBuild::Running { after, done },
                }
            }
            Err(Duplicate { holder, key, .. }) => {
                self.remove_rows_of(step.id);
                GroupBuild::Failed(holder, key)
            }
        };
        self.set(RowName::Indexes, Some(StateRow::Indexes(indexes)));
    }

    pub(super) fn indexes(&self) -> Option<&GroupIndexes> {
        match self.head.has_indexes().then(|| self.row(&RowName::Indexes))? {
            Some(StateRow::Indexes(indexes)) => Some(indexes),
            _ => None,
        }
    }

    pub(super) fn kept_indexes(&self) -> Vec<&DeclaredIndex> {
        self.indexes().map(|indexes| indexes.kept().collect()).unwrap_or_default()
    }

    fn holder(&self, id: IndexId, claim: &Bytes) -> Option<&Key> {
        match self.row(&RowName::IndexEntry(id, claim.clone()))? {
            StateRow::IndexEntry(key) => Some(key),
            _ => None,
        }
    }

    /// The unique terms that a transaction would claim if it succeeded. The dry run skips the transaction's conditions,
    /// because they do not affect these terms.
    fn possible_claims(&self, transaction: &Transaction, time_ms: u64) -> NewPositions {
        let mut unique = self.kept_indexes();
        unique.retain(|index| index.definition.is_unique());
        if unique.is_empty() {
            return NewPositions::default();
        }
        let writes =
            transaction.operations.iter().filter(|it| !matches!(it.action, KeyAction::Get));
        let writes = writes.map(|it| KeyOperation { conditions: Vec::new(), ..it.clone() });
        let mut draft = Draft::new(self, time_ms, transaction.terms);
        if draft.perform_all(writes.collect()).is_err() {
            return NewPositions::default();
        }
        NewPositions::of(draft.written.iter().map(|(key, it)| (key, it.value.as_ref())), &unique)
    }

    /// The keys of a step that nobody has written since the leader read them.
    fn unchanged<'a>(&'a self, step: &'a BuildStep) -> impl Iterator<Item = &'a Key> {
        let is_unchanged = |(key, revision): &&(Key, u64)| self.key(key).revision == *revision;
        step.keys.iter().filter(is_unchanged).map(|(key, _)| key)
    }

    fn positions_of_step(&self, step: &BuildStep) -> NewPositions {
        let mut index = self.kept_indexes();
        index.retain(|index| index.id == step.id);
        let with_value = |key| match self.row(&RowName::Value(Key::clone(key)))? {
            StateRow::Value(_, value) => Some((key, Some(value))),
            _ => None,
        };
        NewPositions::of(self.unchanged(step).filter_map(with_value), &index)
    }

    fn remove_rows_of(&mut self, id: IndexId) {
        self.rows.retain(|name, _| name.index() != Some(id));
        self.set(RowName::WholeIndex(id), None);
    }
}
