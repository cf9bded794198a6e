//! P14: a list at quorum reflects every write that a majority acknowledged before the list began. It includes the
//! write's key, unless the key may have been deleted since. It shows no version that the write replaced.

use std::collections::BTreeMap;

use crate::evidence::{Acknowledged, Evidence, KeyEvidence, Violation};
use crate::history::{Attempt, ClientOutcome, Mint};
use crate::scenario::KeyKind;
use starling_protocol::causality::Dot;

const NAME: &str = "P14 whole lists";

/// The versions that a list showed, by key.
type Shown = BTreeMap<String, Vec<Dot>>;

pub(super) fn check(evidence: &Evidence, violations: &mut Vec<Violation>) {
    if !evidence.promises.are_visible() {
        return;
    }
    for asked in &evidence.keys {
        for (number, list) in &asked.attempts {
            let ClientOutcome::Listed { shown, is_quorum: true } = &list.outcome else { continue };
            let of_bucket = |key: &&KeyEvidence| key.plan.bucket == asked.plan.bucket;
            let wrong = evidence.keys.iter().filter(of_bucket).find_map(|key| {
                let sure = |write: &Acknowledged<'_>| {
                    write.reach.is_quorum()
                        && evidence.promises.keep(write.reach)
                        && write.attempt.ended.is_some_and(|ended| ended < list.begun)
                };
                let text = wrong(key, list, shown, sure)?;
                Some(format!("the list #{number} {text}"))
            });
            violations.extend(wrong.map(|text| Violation::new(NAME, text)));
        }
    }
}

/// Describes the error, if a list shows a key incorrectly.
fn wrong(
    key: &KeyEvidence,
    list: &Attempt,
    shown: &Shown,
    sure: impl Fn(&Acknowledged<'_>) -> bool,
) -> Option<String> {
    let mut writes = key.acknowledged().filter(sure);
    let Some(shown) = shown.get(&key.plan.name) else {
        let lacking = writes.find(|write| !may_be_gone(key, write.dot, list))?;
        let story = key.story(|number, _| number == lacking.number);
        return Some(format!("lacks {}\n{story}", key.name()));
    };
    let replaces = |write: &Acknowledged<'_>, dot: Dot| {
        dot != write.dot && mint(key, write.dot).is_some_and(|mint| mint.seen.contains(dot))
    };
    let newer = writes.find(|write| shown.iter().any(|dot| replaces(write, *dot)))?;
    let story = key.story(|number, _| number == newer.number);
    Some(format!(
        "shows {shown:?} of {}, which #{} had replaced\n{story}",
        key.name(),
        newer.number
    ))
}

fn mint(key: &KeyEvidence, dot: Dot) -> Option<&Mint> {
    key.mints.iter().find(|mint| mint.dot == dot)
}

/// Whether a version, or one that came after it, may have been deleted or expired before a list ended.
fn may_be_gone(key: &KeyEvidence, dot: Dot, list: &Attempt) -> bool {
    let began = |mint: &Mint| {
        let attempt = key.attempts.iter().find(|(number, _)| *number == mint.attempt);
        attempt.is_none_or(|(_, attempt)| Some(attempt.begun) < list.ended)
    };
    // Follow the replacements transitively, because a context may omit versions that were replaced earlier.
    let mut later = vec![dot];
    for mint in &key.mints {
        let has_seen = later.iter().any(|seen| mint.seen.contains(*seen));
        if has_seen || key.plan.kind == KeyKind::Lww {
            later.push(mint.dot);
        }
    }
    let ends = |mint: &&Mint| later.contains(&mint.dot) && key.may_be_deleted(mint.dot);
    key.mints.iter().filter(ends).any(began)
}
