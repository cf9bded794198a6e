//! Checks single-writer keys of an ordinary bucket as linearizable registers. Each write replaces what the key holds.

use std::collections::BTreeMap;

use starling_checkers::linearizability::{Call, RegisterCall, contradiction};

use super::{Evidence, KeyUse, writes_by_value};
use crate::history::{Kind, Outcome};
use crate::report::{Anomaly, Finding};

/// The content of a register. Each deletion is a distinct value, identified by its index.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Content<'a> {
    NeverWritten,
    Deleted(usize),
    Value(&'a str),
}

pub(crate) fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    let found = evidence.keys.iter().filter_map(|(key, uses)| {
        let counts = |it: &KeyUse| it.operation.may_have_written() || it.operation.is_fresh_read();
        let uses: Vec<KeyUse> = uses.iter().copied().filter(counts).collect();
        let (anomaly, uses) =
            out_of_order(&uses).or_else(|| came_back(&uses)).or_else(|| sibling_gone(&uses))?;
        Some(evidence.finding(anomaly, Some(key), uses.iter().map(|it| it.operation)))
    });
    found.collect()
}

/// Finds operations that are not linearizable. A read with siblings may count as a read of any of them.
fn out_of_order<'a>(uses: &[KeyUse<'a>]) -> Option<(Anomaly, Vec<KeyUse<'a>>)> {
    let is_write = |it: &KeyUse| it.operation.kind == Kind::Write;
    let deletions =
        (0..uses.len()).filter(|at| is_write(&uses[*at]) && uses[*at].values.is_empty());
    let empty: Vec<Content> =
        deletions.map(Content::Deleted).chain([Content::NeverWritten]).collect();
    let calls = uses.iter().enumerate().map(|(at, it)| {
        let mut values = it.values.iter().map(|value| Content::Value(value));
        let what = match (is_write(it), it.values.is_empty()) {
            (true, _) => RegisterCall::Write(values.next().unwrap_or(Content::Deleted(at))),
            (false, true) => RegisterCall::Read(empty.clone()),
            (false, false) => RegisterCall::Read(values.collect()),
        };
        let ended = (it.operation.outcome == Outcome::Ok).then_some(Some(it.operation.ended_us));
        Call { begun: Some(it.operation.begun_us), ended, what }
    });
    let first =
        Call { begun: None, ended: Some(None), what: RegisterCall::Write(Content::NeverWritten) };
    let places = contradiction(&calls.chain([first]).collect::<Vec<_>>())?;
    let found: Vec<KeyUse> = places.iter().filter_map(|at| uses.get(*at)).copied().collect();

    let (writes, reads): (Vec<&KeyUse>, Vec<_>) = found.iter().partition(|it| is_write(it));
    let last_read = reads.last()?;
    // Skip values that nobody wrote: `values.rs` already reports them.
    let is_written = |value| writes.iter().any(|write| write.values.contains(value));
    if !last_read.values.is_empty() && !last_read.values.iter().any(is_written) {
        return None;
    }
    let is_deleted = writes.last().is_some_and(|write| write.values.is_empty());
    let anomaly = match last_read.operation.kind {
        _ if reads.len() > 1 => Anomaly::WentBack,
        Kind::LastList if is_deleted && !last_read.values.is_empty() => Anomaly::CameBack,
        Kind::LastList => Anomaly::LostWrite,
        _ => Anomaly::StaleRead,
    };
    Some((anomaly, found))
}

/// Finds a value that a read shows as a sibling, although an acknowledged write had replaced it.
fn came_back<'a>(uses: &[KeyUse<'a>]) -> Option<(Anomaly, Vec<KeyUse<'a>>)> {
    // For each value, the earliest-ending operation that wrote or read it. Every later write must see the value.
    let mut established: BTreeMap<&String, KeyUse> = BTreeMap::new();
    for it in uses.iter().filter(|it| it.operation.outcome == Outcome::Ok) {
        for value in it.values {
            let first = established.entry(value).or_insert(*it);
            if it.operation.ended_us < first.operation.ended_us {
                *first = *it;
            }
        }
    }
    uses.iter().filter(|it| it.operation.is_fresh_read()).find_map(|read| {
        read.values.iter().find_map(|value| {
            let first = established[value];
            let mut writes = uses.iter().filter(|it| it.is_acknowledged());
            let write = writes.find(|write| first.precedes(write) && write.precedes(read))?;
            Some((Anomaly::CameBack, vec![first, *write, *read]))
        })
    })
}

/// Finds a sibling that vanished: one read shows several siblings, and a later read shows only some of them and no new
/// value. That is wrong, because siblings don't replace each other.
fn sibling_gone<'a>(uses: &[KeyUse<'a>]) -> Option<(Anomaly, Vec<KeyUse<'a>>)> {
    let writes = writes_by_value(uses);
    let reads: Vec<&KeyUse> = uses.iter().filter(|it| it.operation.is_fresh_read()).collect();
    reads.iter().filter(|both| both.values.len() > 1).find_map(|both| {
        // Ignore values whose write may still be retried: a retry can replace a sibling that the first attempt left
        // alone.
        let is_settled = |value| {
            writes.get(value).is_some_and(|write| {
                write.operation.attempts.len() <= 1
                    || (write.is_acknowledged() && write.precedes(both))
            })
        };
        let later = reads.iter().rev().find(|later| {
            let has_nothing_new =
                later.values.iter().all(|value| both.values.contains(value) && is_settled(value));
            both.precedes(later)
                && has_nothing_new
                && (1..both.values.len()).contains(&later.values.len())
        })?;
        let gone = both.values.iter().find(|value| !later.values.contains(value))?;
        let write = writes.get(gone)?;
        let is_lost = write.is_acknowledged() && later.operation.kind == Kind::LastList;
        Some((
            if is_lost { Anomaly::LostWrite } else { Anomaly::WentBack },
            vec![*write, **both, **later],
        ))
    })
}
