//! Checks that a session always sees its own writes and never sees an older state than before. Also checks that no read
//! is staler than its `max_staleness`.
//!
//! Each operation of these workloads has one key, and none deletes it.

use std::collections::BTreeMap;

use super::{Evidence, KeyUse, writes_by_value};
use crate::history::{Guarantee, Kind, Operation, Outcome};
use crate::report::{Anomaly, Finding};

/// The writes of one key, by their values.
type ValueWrites<'a> = BTreeMap<&'a String, KeyUse<'a>>;

/// An anomaly, and the operations that show it.
type SessionFault<'a> = (Anomaly, Vec<&'a Operation>);

pub(crate) fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (key, uses) in &evidence.keys {
        let writes = writes_by_value(uses);
        let mut faults = Vec::from_iter(beyond_bound(uses, &writes));
        if !evidence.workload.is_exact() {
            faults.extend(by_session(uses.iter()).iter().find_map(|it| within_key(it, &writes)));
        }
        for (anomaly, operations) in faults {
            findings.push(evidence.finding(anomaly, Some(key), operations));
        }
    }
    if evidence.workload.is_exact() {
        for session in by_session(evidence.keys.values().flatten()) {
            if let Some((anomaly, operations)) = across_keys(evidence, &session) {
                findings.push(evidence.finding(anomaly, None, operations));
            }
        }
    }
    findings
}

/// Returns a reason for the verdict "not proved" if sessions or `max_staleness` were never exercised, for example
/// because a proxy drops the session tokens.
pub(super) fn doubt(evidence: &Evidence<'_>) -> Option<String> {
    let is_bounded =
        |it: &KeyUse<'_>| matches!(it.operation.guarantee, Some(Guarantee::MaxStalenessMs(_)));
    if by_session(evidence.keys.values().flatten()).iter().all(|session| session.len() < 2) {
        Some("no request with the token of a session succeeded".into())
    } else if !evidence.keys.values().flatten().any(is_bounded) {
        Some("no read with max_staleness succeeded".into())
    } else {
        None
    }
}

/// The successful operations of each session, sorted by end time. So a write whose outcome was only learned after the
/// run comes last.
fn by_session<'a: 'b, 'b>(uses: impl Iterator<Item = &'b KeyUse<'a>>) -> Vec<Vec<KeyUse<'a>>> {
    let mut sessions: BTreeMap<u64, Vec<KeyUse<'a>>> = BTreeMap::new();
    for used in uses.filter(|it| it.operation.outcome == Outcome::Ok) {
        if let Some(Guarantee::Session { id, .. }) = used.operation.guarantee {
            sessions.entry(id).or_default().push(*used);
        }
    }
    sessions.values_mut().for_each(|session| session.sort_by_key(|it| it.operation.ended_us));
    sessions.into_values().collect()
}

/// Whether `read` shows only values that are definitely older than `write`. A value from an unacknowledged write never
/// counts as older, because that write may have landed at any later time.
fn misses<'a>(read: &KeyUse<'a>, write: &KeyUse<'a>, writes: &ValueWrites<'a>) -> bool {
    let is_older = |shown: &KeyUse<'a>| shown.is_acknowledged() && shown.precedes(write);
    read.values.iter().all(|value| writes.get(value).is_some_and(is_older))
}

/// Chooses the anomaly for a read that shows an older state than `earlier`, a previous operation of its session.
fn behind(earlier: &KeyUse<'_>) -> Anomaly {
    if earlier.is_acknowledged() { Anomaly::StaleRead } else { Anomaly::WentBack }
}

/// Finds a read that misses a `quorum` write, although the write was acknowledged more than `max_staleness` before the
/// read. The final listing is checked too, with a bound of zero.
fn beyond_bound<'a>(uses: &[KeyUse<'a>], writes: &ValueWrites<'a>) -> Option<SessionFault<'a>> {
    uses.iter().rev().find_map(|read| {
        let (anomaly, bound_ms) = match (read.operation.kind, read.operation.guarantee) {
            (Kind::LastList, _) => (Anomaly::LostWrite, 0),
            (_, Some(Guarantee::MaxStalenessMs(bound_ms))) => (Anomaly::StaleRead, bound_ms),
            _ => return None,
        };
        let due_us = read.operation.begun_us.saturating_sub(bound_ms.saturating_mul(1_000));
        let write = uses.iter().rfind(|it| {
            let at_one =
                matches!(it.operation.guarantee, Some(Guarantee::Session { at_one: true, .. }));
            it.is_acknowledged() && !at_one && it.operation.ended_us < due_us
        })?;
        misses(read, write, writes).then(|| (anomaly, vec![write.operation, read.operation]))
    })
}

/// Checks the session of one key in an ordinary bucket.
fn within_key<'a>(session: &[KeyUse<'a>], writes: &ValueWrites<'a>) -> Option<SessionFault<'a>> {
    // For each replaced value, the last operation with it and the first one without it.
    let mut gone: BTreeMap<&String, [&'a Operation; 2]> = BTreeMap::new();
    for pair in session.windows(2) {
        let before = pair[0];
        let after = pair[1];
        for value in before.values.iter().filter(|value| !after.values.contains(value)) {
            let Some(write) = writes.get(value) else { continue };
            if misses(&after, write, writes) {
                return Some((behind(&before), vec![before.operation, after.operation]));
            }
            if write.is_acknowledged() {
                gone.insert(value, [before.operation, after.operation]);
            }
        }
        if let Some(&[had, lacked]) = after.values.iter().find_map(|value| gone.get(value)) {
            return Some((Anomaly::CameBack, vec![had, lacked, after.operation]));
        }
    }
    None
}

/// Checks a session in an exact bucket. Each read has to show all writes up to the greatest revision that the session has seen.
fn across_keys<'a>(evidence: &Evidence<'a>, session: &[KeyUse<'a>]) -> Option<SessionFault<'a>> {
    let mut newest = session.first()?;
    for used in session {
        let mut of_key = evidence.keys.get(used.operation.items.first()?.key.as_str())?.iter();
        if used.operation.kind != Kind::Write
            && let Some(missed) = of_key.rfind(|it| {
                it.is_acknowledged()
                    && used.revision < it.revision
                    && it.revision <= newest.revision
            })
        {
            let mut operations = vec![missed.operation, newest.operation, used.operation];
            operations.dedup();
            return Some((behind(newest), operations));
        }
        if used.revision > newest.revision {
            newest = used;
        }
    }
    None
}
