//! Finds the writes that a unique index can't check: while it is built, or because it can't read the value (correctness,
//! section 16, rule 21).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::StateMachine;
use super::indexes::{Duplicate, NewPositions};
use crate::exact::command::{KeyAction, KeyState, MOST_READ_BYTES, Transaction, TransactionEnd};
use crate::index::{DeclaredIndex, IndexId, ValueTerms};
use starling_types::{IndexName, Key};

/// The unique indexes that can't check a new term of a transaction.
pub(super) struct UnreadyIndexes {
    ids: Vec<IndexId>,
    /// The terms that the transaction's keys have in them before it. Keeping a term makes no duplicate.
    held: BTreeSet<(IndexId, Key, Bytes)>,
}

impl UnreadyIndexes {
    /// The index that a transaction has to wait for. `duplicate` is what the rows so far have shown.
    ///
    /// A duplicate waits too: it may be an old one, and then the index fails and refuses nothing.
    pub(super) fn awaited(
        &self,
        new: &NewPositions,
        duplicate: Option<&Duplicate>,
    ) -> Option<IndexName> {
        if let Some(Duplicate { index, id, .. }) = duplicate {
            return self.ids.contains(id).then(|| index.clone());
        }
        let mut unchecked = new.claims().filter(|(of_key, _)| self.ids.contains(&of_key.id));
        let (of_key, _) = unchecked.find(|(of_key, claim)| {
            !self.held.contains(&(of_key.id, of_key.key.clone(), Bytes::clone(claim)))
        })?;
        Some(of_key.index.clone())
    }
}

impl StateMachine {
    /// Refuses the first new value that hides terms from a unique index. `writes` has the operations that store one.
    pub(super) fn refuse_hidden_terms(
        &self,
        writes: &[(u32, Key)],
        written: &BTreeMap<Key, KeyState>,
    ) -> Option<TransactionEnd> {
        let mut unique = self.kept_indexes();
        unique.retain(|it| it.definition.is_unique());
        let last_writes: BTreeMap<&Key, u32> =
            writes.iter().map(|(place, key)| (key, *place)).collect();
        last_writes.into_iter().find_map(|(key, place)| {
            let value = written.get(key)?.value.as_ref()?;
            let index = unique.iter().find(|it| {
                it.definition.covers(key) && ValueTerms::are_hidden(value, &it.definition)
            })?;
            Some(TransactionEnd::Unindexable(place, index.name.clone()))
        })
    }

    /// Call this before the transaction changes any row.
    pub(super) fn unready_indexes(
        &self,
        transaction: &Transaction,
        time_ms: u64,
    ) -> UnreadyIndexes {
        let (keys, indexes) = self.keys_to_compare(transaction, time_ms);
        let old = NewPositions::of(keys.into_iter().map(|key| (key, self.value(key))), &indexes);
        let held =
            old.claims().map(|(of_key, claim)| (of_key.id, of_key.key.clone(), claim.clone()));
        UnreadyIndexes { ids: indexes.iter().map(|it| it.id).collect(), held: held.collect() }
    }

    /// The keys whose old values show whether a transaction claims a new term, and the indexes for which that matters.
    /// If those values are too large to load, every term counts as new.
    pub(super) fn keys_to_compare<'a>(
        &self,
        transaction: &'a Transaction,
        time_ms: u64,
    ) -> (BTreeSet<&'a Key>, Vec<&DeclaredIndex>) {
        let indexes = self.indexes().filter(|_| transaction.terms.rules().guards_unique_indexes());
        let unready = indexes.map(|it| it.unready()).unwrap_or_default();
        let is_compared = |key: &&Key| {
            unready.iter().any(|it| it.definition.covers(key))
                && self.key(key).is_live()
                && !self.key(key).has_expired(time_ms)
        };
        let operations = transaction.operations.iter();
        let writes =
            operations.filter(|it| !matches!(it.action, KeyAction::Get | KeyAction::Delete));
        let mut keys: BTreeSet<&Key> = writes.map(|it| &it.key).filter(is_compared).collect();
        if keys.iter().filter_map(|key| self.key(key).bytes).sum::<u64>() > MOST_READ_BYTES {
            keys.clear();
        }
        (keys, unready)
    }
}
