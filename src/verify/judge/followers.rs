//! Checks that a change feed follower never sees a key return to an older state, and ends with the bucket's final
//! state.

use std::collections::BTreeMap;

use super::{Evidence, KeyUse, writes_by_value};
use crate::history::{Kind, Operation};
use crate::report::{Anomaly, Finding};
use crate::workloads::{BucketKind, Workload};

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    let found = evidence.keys.iter().filter_map(|(key, uses)| {
        let back =
            went_back(uses, evidence.workload).map(|pages| (Anomaly::FollowerWentBack, pages));
        let (anomaly, operations) =
            back.or_else(|| Some((Anomaly::FollowerDiffers, differs(uses)?)))?;
        Some(evidence.finding(anomaly, Some(key), operations))
    });
    found.collect()
}

/// Finds a page that shows an older state of the key than the previous page did. Workloads that create siblings get one
/// exception: a slow delete may remove a newer sibling and leave an older one, which only looks like going back.
fn went_back<'a>(uses: &[KeyUse<'a>], workload: &Workload) -> Option<Vec<&'a Operation>> {
    if workload.repeats_values() {
        return None;
    }
    let adds_siblings = workload.bucket == BucketKind::Indexed || workload.records_replaced();
    let writes = writes_by_value(uses);
    let is_deleted = uses.iter().any(|it| it.operation.may_have_written() && it.values.is_empty());
    // Whether every value in `state` was acknowledged before the write of `value` began.
    let is_older = |state: &[String], value: &String| {
        let is_before = |old| {
            Some(writes.get(old)?.is_acknowledged() && writes[old].precedes(writes.get(value)?))
        };
        state.iter().all(|old| is_before(old) == Some(true))
    };
    let pages: Vec<&KeyUse> = uses.iter().filter(|it| it.operation.kind == Kind::Changes).collect();
    // For each value that is gone, the last page with it and the first one without it.
    let mut gone: BTreeMap<&String, [&Operation; 2]> = BTreeMap::new();
    for pair in pages.windows(2) {
        let before = pair[0];
        let after = pair[1];
        if let Some([had, lacked]) = after.values.iter().find_map(|value| gone.get(value)) {
            return Some(vec![had, lacked, after.operation]);
        }
        let is_deletion_of = |value: &String| {
            let has_seen = |it: &&KeyUse| !workload.records_replaced() || it.replaces(value);
            let mut deletes = uses
                .iter()
                .filter(|it| it.is_acknowledged() && it.values.is_empty())
                .filter(has_seen);
            let write = writes.get(value).filter(|write| write.is_acknowledged());
            write.is_some_and(|write| {
                deletes.any(|delete| write.precedes(delete) && delete.precedes(before))
            })
        };
        let is_undeleted = before.values.is_empty() && after.values.iter().any(is_deletion_of);
        if is_undeleted || (1..before.revision).contains(&after.revision) {
            return Some(vec![before.operation, after.operation]);
        }
        for value in before.values.iter().filter(|value| !after.values.contains(value)) {
            let may_be_deleted = is_deleted && (after.values.is_empty() || adds_siblings);
            if !may_be_deleted && is_older(after.values, value) {
                return Some(vec![before.operation, after.operation]);
            }
            gone.insert(value, [before.operation, after.operation]);
        }
    }
    None
}

/// Returns the final key listing and the follower's final state, if they disagree about this key.
fn differs<'a>(uses: &[KeyUse<'a>]) -> Option<Vec<&'a Operation>> {
    let last = |kind| uses.iter().rev().find(|it| it.operation.kind == kind);
    let list = last(Kind::LastList)?;
    let copy = last(Kind::FollowerCopy)?;
    (list.values != copy.values).then(|| vec![list.operation, copy.operation])
}
