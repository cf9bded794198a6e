//! The promises of indexes.

mod key_writes;
mod moments;
mod results;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use self::key_writes::KeyWrites;
use super::Evidence;
use crate::history::{Item, Operation, Outcome, Query};
use crate::indexed::{IndexedValue, Term};
use crate::report::{Anomaly, Finding};

/// The successful pages of one query, from the first one on.
struct QueryPages<'a> {
    query: &'a Query,
    pages: Vec<&'a Operation>,
    /// The client has read the last page.
    is_finished: bool,
}

/// A broken promise, before it becomes a finding.
struct Violation<'a> {
    anomaly: Anomaly,
    detail: String,
    operations: Vec<&'a Operation>,
}

pub(crate) fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    let keys = evidence.keys.iter().map(|(key, uses)| KeyWrites::of(key, uses));
    let keys: Vec<KeyWrites> = keys.collect();
    let mut groups: BTreeMap<&str, Vec<&KeyWrites>> = BTreeMap::new();
    for key in &keys {
        key.groups().into_iter().for_each(|group| groups.entry(group).or_default().push(key));
    }
    let finding = |key, Violation { anomaly, detail, operations }| Finding {
        detail: Some(detail),
        ..evidence.finding(anomaly, key, operations)
    };
    let of_keys = keys.iter().filter_map(|it| Some(finding(Some(it.key), it.wrong_read()?)));
    let mut findings: Vec<Finding> = of_keys.collect();
    for query in queries(evidence) {
        let keys = groups.get(query.query.group.as_str()).map_or(&[][..], Vec::as_slice);
        findings.extend(results::check(&query, keys).map(|it| finding(None, it)));
    }
    if evidence.workload.is_exact() {
        findings.extend(moments::check(evidence).into_iter().map(|it| finding(None, it)));
    }
    findings
}

/// Returns a reason for the verdict "not proved" if some kind of query never finished. Each kind is needed, because
/// some guarantees apply to one kind only.
pub(super) fn doubt(evidence: &Evidence<'_>) -> Option<String> {
    let mut finished = queries(evidence);
    finished.retain(|query| query.is_finished);
    let kinds = [
        ("with one page", finished.iter().any(|it| it.pages.len() == 1)),
        ("with several pages", finished.iter().any(|it| it.pages.len() > 1)),
        ("in reverse", finished.iter().any(|it| it.query.reverse)),
    ];
    let (kind, _) = kinds.into_iter().find(|(_, is_there)| !is_there)?;
    Some(format!("no query {kind} was finished"))
}

fn queries<'a>(evidence: &Evidence<'a>) -> Vec<QueryPages<'a>> {
    let mut all = BTreeMap::new();
    for operation in evidence.operations.iter().filter(|it| it.outcome == Outcome::Ok) {
        let Some(page) = &operation.page else { continue };
        let empty = QueryPages { query: &page.query, pages: Vec::new(), is_finished: false };
        let query = all.entry(page.query.id).or_insert(empty);
        query.pages.push(*operation);
        query.is_finished = page.is_last;
    }
    all.into_values().collect()
}

/// The matching terms of all siblings that a result shows.
fn terms_shown(query: &Query, result: &Item) -> BTreeSet<Term> {
    result.values.iter().flat_map(|json| query.terms(&IndexedValue::parse(json))).collect()
}

fn describe(term: Term) -> String {
    term.map_or("null".into(), |number| number.to_string())
}
