//! The values of the workloads with indexes, and a naive model of their terms.
//!
//! Each index has two fields. The first field, `group`, has the same value for a few keys, and each query asks for
//! exactly one such value. Only the second field varies within a query, so "term" here means just the second field.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::history::Query;

/// An index of an array.
pub(crate) const BY_TAG: &str = "by-tag";

/// A unique index.
pub(crate) const BY_CLAIM: &str = "by-claim";

/// `None` is `null`, which comes before all numbers.
pub(crate) type Term = Option<i64>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct IndexedValue {
    pub group: String,
    /// Unique to this write.
    pub id: String,
    /// The value was written as a sibling, and has replaced nothing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub sibling: bool,
    pub tags: Vec<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claim: Term,
}

/// The property `indexes` of a bucket.
pub(crate) fn declarations(is_exact: bool) -> Value {
    let mut all = json!({BY_TAG: {"fields": ["/group", "/tags"]}});
    if is_exact {
        all[BY_CLAIM] = json!({"fields": ["/group", "/claim"], "unique": true});
    }
    all
}

impl IndexedValue {
    /// Invalid JSON gives a value that matches no query.
    pub(crate) fn parse(json: &str) -> Self {
        serde_json::from_str(json).unwrap_or_default()
    }

    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("plain data always encodes")
    }
}

impl Query {
    /// The path and the parameters of its first page.
    pub(crate) fn target(&self, bucket: &str) -> String {
        let Self { index, group, reverse, limit, .. } = self;
        let second = self.equal.map_or_else(String::new, |equal| format!(",{equal}"));
        let mut target = format!(
            "/v1/index/{bucket}/{index}?values=true&limit={limit}&reverse={reverse}&equal=%5B%22{group}%22{second}%5D"
        );
        target.extend(self.start.map(|start| format!("&start={start}")));
        target.extend(self.end.map(|end| format!("&end={end}")));
        target
    }

    /// Returns the terms of `value` that match this query.
    pub(crate) fn terms(&self, value: &IndexedValue) -> BTreeSet<Term> {
        let mut terms = match self.index.as_str() {
            BY_CLAIM => BTreeSet::from([value.claim]),
            _ if value.tags.is_empty() => BTreeSet::from([None]),
            _ => value.tags.iter().copied().map(Some).collect(),
        };
        terms.retain(|term| value.group == self.group && self.admits(*term));
        terms
    }

    fn admits(&self, term: Term) -> bool {
        let Some(number) = term else { return self.equal.or(self.start).or(self.end).is_none() };
        self.equal.is_none_or(|equal| number == equal)
            && self.start.is_none_or(|start| number >= start)
            && self.end.is_none_or(|end| number < end)
    }
}
