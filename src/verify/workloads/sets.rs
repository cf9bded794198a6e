//! Adds to sets in an ordinary bucket: read, unite the siblings, and write with the context. No add may get lost.

use std::collections::{BTreeMap, BTreeSet};

use super::{BucketKind, Workload};
use crate::client::{Basis, Client};
use crate::history::{Kind, Operation, Outcome};
use crate::judge::{Evidence, KeyUse};
use crate::report::{Anomaly, Finding};

pub(super) const WORKLOAD: Workload = Workload {
    name: "sets",
    bucket: BucketKind::Ordinary,
    step: |client| Box::pin(step(client)),
    check,
};

const KEYS: u64 = 4;

/// Returns the elements of all siblings. Each value is a space-separated set.
fn elements(values: &[String]) -> BTreeSet<&str> {
    values.iter().flat_map(|value| value.split(' ')).collect()
}

async fn step(client: &mut Client<'_>) {
    let key = client.recent_key(KEYS);
    let Some(seen) = client.get(&key).await else { return };
    let new = client.unique();
    let all: Vec<&str> = elements(&seen.item.values).into_iter().chain([new.as_str()]).collect();
    client.write(&key, Some(all.join(" ")), Basis::Context(&seen)).await;
}

/// Finds the elements in the values of a read or a write.
type Elements = fn(&[String]) -> BTreeSet<&str>;

fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    check_growth(evidence, elements)
}

/// Checks a set that only grows: no read may miss an element, and the change feed may never show the set losing one.
pub(super) fn check_growth(evidence: &Evidence<'_>, elements: Elements) -> Vec<Finding> {
    let found = evidence.keys.iter().filter_map(|(key, uses)| {
        let (element, before, read) = missed_element(uses, elements)?;
        let anomaly = match (before.kind, read.kind) {
            (Kind::Write, Kind::LastList) => Anomaly::LostWrite,
            (Kind::Write, _) => Anomaly::StaleRead,
            _ => Anomaly::WentBack,
        };
        let detail = Some(format!("{element} is missing"));
        Some(Finding { detail, ..evidence.finding(anomaly, Some(key), [before, read]) })
    });
    let shrunk = evidence.keys.iter().filter_map(|(key, uses)| {
        let pages: Vec<&KeyUse> =
            uses.iter().filter(|it| it.operation.kind == Kind::Changes).collect();
        let pair = pages
            .windows(2)
            .find(|pair| !elements(pair[0].values).is_subset(&elements(pair[1].values)))?;
        Some(evidence.finding(
            Anomaly::FollowerWentBack,
            Some(key),
            pair.iter().map(|it| it.operation),
        ))
    });
    found.chain(shrunk).collect()
}

/// Finds the last read that lacks an element, although an earlier operation had already written or read that element.
/// Returns the element, the earlier operation and the read.
fn missed_element<'a>(
    uses: &[KeyUse<'a>],
    elements: Elements,
) -> Option<(&'a str, &'a Operation, &'a Operation)> {
    // For each element, the earliest-ending acknowledged write and the earliest-ending read that contain it.
    let mut first: BTreeMap<(bool, &str), &Operation> = BTreeMap::new();
    for KeyUse { operation, values, .. } in uses {
        let is_read = operation.is_fresh_read();
        if is_read || (operation.kind, operation.outcome) == (Kind::Write, Outcome::Ok) {
            for element in elements(values) {
                let known = first.entry((is_read, element)).or_insert(operation);
                if operation.ended_us < known.ended_us {
                    *known = operation;
                }
            }
        }
    }
    uses.iter().rev().filter(|read| read.operation.is_fresh_read()).find_map(|read| {
        let shown = elements(read.values);
        let ((_, element), before) = first.iter().find(|((_, element), before)| {
            before.ended_us < read.operation.begun_us && !shown.contains(element)
        })?;
        Some((*element, *before, read.operation))
    })
}
