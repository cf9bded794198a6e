//! The index rows of an ordinary bucket. They depend only on the record, not on a clock or the bucket's `resolve`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{DeclaredIndex, IndexDefinition, IndexId, ValueTerms};
use crate::causality::{EXPIRED_AT_ONCE_MS, Record, Shown, Value, Version};
use crate::view::{ReadPolicy, RecordView};
use starling_types::Key;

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
    /// Computes the rows of all versions, including expired ones and the losers in an `lww` bucket. A document's JSON
    /// changes whenever one of its versions expires, so the record also gets the rows of the JSON that it will show
    /// after each expiry.
    pub fn of(record: &Record, key: &Key, indexes: &[DeclaredIndex], is_document: bool) -> Self {
        let mut rows = Self::default();
        let mut add = |versions: &[Version]| {
            for (value, expires_ms) in values_of(versions) {
                rows.add(value, expires_ms, key, indexes);
            }
        };
        if !is_document {
            add(record.versions());
            return rows;
        }
        let expiries = record.versions().iter().filter_map(Version::expires_ms);
        for time_ms in BTreeSet::from_iter(expiries.chain([EXPIRED_AT_ONCE_MS])) {
            add(RecordView::of(record, ReadPolicy::Document, time_ms).shown.versions());
        }
        rows
    }

    fn add(&mut self, value: &Value, expires_ms: u64, key: &Key, indexes: &[DeclaredIndex]) {
        let terms = ValueTerms::of(value, &Vec::from_iter(indexes.iter().map(|it| &it.definition)));
        self.is_skipped |= terms.is_skipped;
        for (index, terms) in indexes.iter().zip(terms.by_index) {
            for term in terms {
                let latest = self.expiries.entry((index.id, term.position(key))).or_default();
                *latest = expires_ms.max(*latest);
            }
        }
    }
}

fn values_of(versions: &[Version]) -> impl Iterator<Item = (&Value, u64)> {
    versions.iter().filter_map(|it| Some((it.value()?, it.expires_ms().unwrap_or(u64::MAX))))
}

/// The index positions of a key, computed only from the versions that a reader sees.
pub fn positions_shown(shown: &Shown, key: &Key, index: &IndexDefinition) -> BTreeSet<Bytes> {
    let terms = values_of(shown.versions()).map(|(value, _)| ValueTerms::of(value, &[index]));
    terms.flat_map(|terms| terms.by_index).flatten().map(|term| term.position(key)).collect()
}
