//! The index rows of an ordinary bucket. They depend only on the record, not on a clock or the bucket's `resolve`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::definition::MAX_FIELDS;
use super::term::{MAX_ELEMENTS, PositionEnd, SORTED_BYTES};
use super::{DeclaredIndex, IndexDefinition, IndexId, Term, ValueTerms};
use crate::causality::{EXPIRED_AT_ONCE_MS, Record, Shown, Value, Version};
use crate::view::{ReadPolicy, RecordView};
use starling_types::Key;

/// The bytes that a row takes beside its position.
const ROW_OVERHEAD: usize = 96;

/// A value that has rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexedValue {
    pub value: Value,
    /// In ms since 1970, or `u64::MAX` for never.
    pub expires_ms: u64,
}

impl IndexedValue {
    /// The values of all versions, including expired ones and the losers in an `lww` bucket. A document's JSON changes
    /// whenever one of its versions expires, so a document has the JSON that it shows before and after each expiry.
    pub fn all_of(record: &Record, is_document: bool) -> Vec<Self> {
        let of = |version: &Version| {
            let expires_ms = version.expires_ms().unwrap_or(u64::MAX);
            Some(Self { value: version.value()?.clone(), expires_ms })
        };
        if !is_document {
            return record.versions().iter().filter_map(of).collect();
        }
        let expiries = record.versions().iter().filter_map(Version::expires_ms);
        let mut all = Vec::new();
        for time_ms in BTreeSet::from_iter(expiries.chain([EXPIRED_AT_ONCE_MS])) {
            let view = RecordView::of(record, ReadPolicy::Document, time_ms);
            all.extend(view.shown.versions().iter().filter_map(of));
        }
        all
    }
}

/// The terms of some values of one key. They tell the size of the rows before the rows are built.
pub struct RecordTerms {
    /// Each term with its index, and the expiry of its value.
    terms: Vec<(IndexId, Term, u64)>,
    key: Key,
    end: PositionEnd,
    /// The size of the rows, at most.
    pub row_bytes: usize,
    is_skipped: bool,
}

impl RecordTerms {
    /// Begins without terms.
    pub fn new(key: &Key) -> Self {
        let end = PositionEnd::of(key);
        Self { terms: Vec::new(), key: key.clone(), end, row_bytes: 0, is_skipped: false }
    }

    /// Adds the terms of a value.
    pub fn add(&mut self, indexed: &IndexedValue, indexes: &[DeclaredIndex]) {
        let definitions = Vec::from_iter(indexes.iter().map(|it| &it.definition));
        let found = ValueTerms::of_key(&self.key, &indexed.value, &definitions);
        self.is_skipped |= found.is_skipped;
        for (index, terms) in indexes.iter().zip(found.by_index) {
            for term in terms {
                self.row_bytes += ROW_OVERHEAD + term.position_bytes(&self.end);
                self.terms.push((index.id, term, indexed.expires_ms));
            }
        }
    }

    /// Builds the rows.
    pub fn into_rows(self) -> RecordRows {
        let mut expiries = BTreeMap::new();
        for (id, term, expires_ms) in self.terms {
            let latest = expiries.entry((id, term.position_with(&self.end))).or_default();
            *latest = expires_ms.max(*latest);
        }
        RecordRows { expiries, is_skipped: self.is_skipped }
    }
}

/// Guesses the size of the rows that a write changes in one index, without parsing its JSON. The old value may have had
/// an array, so the guess is high.
pub fn guess_row_bytes(key: &Key, json: &[u8]) -> usize {
    let has_array = json.contains(&b'[');
    let term_bytes = if has_array { json.len().min(MAX_FIELDS * SORTED_BYTES) } else { 0 };
    // A zero byte takes two bytes in a position.
    MAX_ELEMENTS * (ROW_OVERHEAD + 2 * key.as_bytes().len() + term_bytes)
}

/// The rows of one record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordRows {
    /// Maps each row's index and position to the latest expiry among the values with that term. In ms since 1970, or
    /// `u64::MAX` for never.
    pub expiries: BTreeMap<(IndexId, Bytes), u64>,
    /// A value could not be parsed, or an array was truncated.
    pub is_skipped: bool,
}

impl RecordRows {
    /// Computes all rows of a record at once. Many siblings can have a gigabyte of rows, so a node that serves uses
    /// [`RecordTerms`] instead.
    pub fn of(record: &Record, key: &Key, indexes: &[DeclaredIndex], is_document: bool) -> Self {
        let mut terms = RecordTerms::new(key);
        IndexedValue::all_of(record, is_document).iter().for_each(|it| terms.add(it, indexes));
        terms.into_rows()
    }
}

/// The positions of a key with these values. They are built one at a time, and may repeat.
pub fn positions_of<'a, V: Iterator<Item = &'a Value>>(
    values: V,
    key: &Key,
    index: &'a IndexDefinition,
) -> impl Iterator<Item = Bytes> + use<'a, V> {
    let values = index.covers(key).then_some(values).into_iter().flatten();
    let terms = values.flat_map(move |value| ValueTerms::of(value, &[index]).by_index).flatten();
    let end = PositionEnd::of(key);
    terms.map(move |term| term.position_with(&end))
}

/// The positions of the versions that a reader sees, as [`positions_of`] builds them.
pub fn positions_shown<'a>(
    shown: &'a Shown,
    key: &Key,
    index: &'a IndexDefinition,
) -> impl Iterator<Item = Bytes> + use<'a> {
    positions_of(shown.versions().iter().filter_map(Version::value), key, index)
}
