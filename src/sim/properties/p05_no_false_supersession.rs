//! P5: a version is replaced only by a write that had seen it, or had seen another attempt of the same write.

use std::collections::{BTreeMap, BTreeSet};

use crate::evidence::{KeyEvidence, Promises, Violation};
use crate::scenario::KeyKind;
use starling_protocol::causality::{Context, Dot};

const NAME: &str = "P5 no false supersession";

pub(super) fn check(key: &KeyEvidence, _promises: Promises, violations: &mut Vec<Violation>) {
    claims(key, violations);
    let writes_over = WritesOver::of(key);
    in_the_end(key, &writes_over, violations);
    reads(key, &writes_over, violations);
}

/// For each version of a key, the writes that claim to have seen it.
struct WritesOver(BTreeMap<Dot, Vec<Dot>>);

impl WritesOver {
    fn of(key: &KeyEvidence) -> Self {
        let over = |dot: Dot| {
            let over = key.mints.iter().filter(move |m| m.dot != dot && m.seen.contains(dot));
            over.map(|mint| mint.dot).collect()
        };
        Self(key.versions.keys().map(|dot| (*dot, over(*dot))).collect())
    }

    /// Whether `seen` covers a write that replaced `dot`.
    fn explain(&self, dot: Dot, seen: &Context) -> bool {
        self.0.get(&dot).is_some_and(|over| over.iter().any(|mint| seen.contains(*mint)))
    }
}

/// Checks that a write replaces only versions that its writer had seen, or that were already replaced.
fn claims(key: &KeyEvidence, violations: &mut Vec<Violation>) {
    let mut replaced = BTreeSet::new();
    for mint in &key.mints {
        let claimed = key.versions.keys().copied();
        for dot in claimed.filter(|dot| *dot != mint.dot && mint.seen.contains(*dot)) {
            if replaced.contains(&dot) {
                continue;
            }
            let is_done_with =
                |other: Dot| replaced.contains(&other) || key.may_replace(mint, other);
            if key.may_replace(mint, dot) || key.other_attempts(dot).any(is_done_with) {
                replaced.insert(dot);
                continue;
            }
            // Replicas add purged dots to the context of every later write, so a write may cover them without having
            // seen them.
            if key.purged.contains(dot) {
                continue;
            }
            let text = format!(
                "the write #{}, minted as {}, replaces {dot}, which it had not seen\n{}",
                mint.attempt,
                mint.dot,
                key.story(|number, _| number == mint.attempt || is_of(key, number, dot))
            );
            return violations.push(Violation::new(NAME, text));
        }
    }
}

/// Checks that each version missing from a final record was replaced by a write that the record covers.
fn in_the_end(key: &KeyEvidence, over: &WritesOver, violations: &mut Vec<Violation>) {
    for (node, record) in &key.finals {
        let gone = |dot: &&Dot| record.context().contains(**dot) && record.version(**dot).is_none();
        let settled = key.settled(record.context());
        let unexplained = |dot: &&Dot| !was_purged(key, **dot) && !over.explain(**dot, &settled);
        if let Some(dot) = key.versions.keys().filter(gone).find(unexplained) {
            let text = format!(
                "{dot} is gone from node-{}, but that node knows no write that replaced it\n{}",
                node + 1,
                key.story(|number, _| is_of(key, number, *dot))
            );
            return violations.push(Violation::new(NAME, text));
        }
    }
}

/// Checks that no read hides a version without reason. If a read's context covers a version that the read does not
/// show, the context must also cover a write that replaced that version.
fn reads(key: &KeyEvidence, over: &WritesOver, violations: &mut Vec<Violation>) {
    if key.plan.kind == KeyKind::Lww {
        return;
    }
    for read in key.answered() {
        let is_shown = |dot: Dot| {
            let is_hidden_tombstone = read.shown.is_empty() && key.may_be_deleted(dot);
            let twin = read.shown.iter().any(|(shown, _)| key.are_twins(*shown, dot));
            twin || is_hidden_tombstone
        };
        let hidden = |dot: &&Dot| read.context.contains(**dot) && !is_shown(**dot);
        let settled = key.settled(read.context);
        let unexplained = |dot: &&Dot| {
            let mut attempts = key.other_attempts(**dot).chain([**dot]);
            !was_purged(key, **dot) && !attempts.any(|attempt| over.explain(attempt, &settled))
        };
        if let Some(dot) = key.versions.keys().filter(hidden).find(unexplained) {
            let text = format!(
                "the read #{} covers but hides {dot}, and covers no write that replaced it\n{}",
                read.number,
                key.story(|number, _| number == read.number || is_of(key, number, *dot))
            );
            return violations.push(Violation::new(NAME, text));
        }
    }
}

/// Whether `dot` is a tombstone or an expiring value, and was purged.
fn was_purged(key: &KeyEvidence, dot: Dot) -> bool {
    key.may_be_deleted(dot) && key.purged.contains(dot)
}

fn is_of(key: &KeyEvidence, number: usize, dot: Dot) -> bool {
    key.mints.iter().any(|mint| mint.attempt == number && mint.dot == dot)
}
