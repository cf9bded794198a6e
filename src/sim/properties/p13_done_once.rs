//! P13: a write with an `Idempotency-Key` that was acknowledged by a majority is not done again when it is sent again.
//!
//! An earlier try that was left in doubt may have been done besides, as another version. Later answers may name that one.

use crate::evidence::{Acknowledged, KeyEvidence, Promises, Violation};
use crate::history::Request;

pub(super) fn check(key: &KeyEvidence, promises: Promises, violations: &mut Vec<Violation>) {
    if !promises.are_visible() {
        return;
    }
    let is_sure = |write: &Acknowledged<'_>| {
        write.is_named && write.reach.is_quorum() && promises.keep(write.reach)
    };
    let writes: Vec<Acknowledged<'_>> = key.acknowledged().filter(is_sure).collect();
    for first in &writes {
        let again = writes.iter().find(|again| {
            first.attempt.ended.is_some_and(|ended| ended < again.attempt.begun)
                && value(first) == value(again)
                && first.dot != again.dot
                && is_new(key, first, again)
        });
        if let Some(again) = again {
            let text = format!(
                "#{} had been done as {}, and was done again for #{} as {}\n{}",
                first.number,
                first.dot,
                again.number,
                again.dot,
                key.story(|number, _| number == first.number || number == again.number)
            );
            return violations.push(Violation::new("P13 done once", text));
        }
    }
}

/// Whether a version was made for a try that began once the write had been acknowledged as another one.
fn is_new(key: &KeyEvidence, first: &Acknowledged<'_>, again: &Acknowledged<'_>) -> bool {
    let mint = key.mints.iter().find(|mint| mint.dot == again.dot);
    let tried = mint.and_then(|mint| {
        let (_, attempt) = key.attempts.iter().find(|(number, _)| *number == mint.attempt)?;
        Some(attempt.begun)
    });
    tried.is_none_or(|begun| first.attempt.ended.is_some_and(|ended| ended < begun))
}

/// What sets one write apart from all others.
fn value(write: &Acknowledged<'_>) -> Option<usize> {
    match write.attempt.request {
        Request::Write { value, .. } => value,
        Request::Read | Request::List => None,
    }
}
