//! P13: once a majority has acknowledged a write with an `Idempotency-Key`, a retry does not apply it again.
//!
//! Attempts with an unknown outcome may each create a version, but these versions act as one write. No read shows two
//! of them. Once another write has replaced one of them, no quorum read shows the others.

use std::collections::BTreeSet;

use crate::evidence::{Acknowledged, Answered, KeyEvidence, Promises, Violation};
use crate::history::{Claim, Mint, Request};
use starling_protocol::causality::Dot;

const NAME: &str = "P13 done once";

pub(super) fn check(key: &KeyEvidence, promises: Promises, violations: &mut Vec<Violation>) {
    if !promises.are_visible() {
        return;
    }
    violations.extend(key.answered().find_map(|read| shown_again(key, &read)));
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
                "#{} was applied as {}, and applied again for #{} as {}\n{}",
                first.number,
                first.dot,
                again.number,
                again.dot,
                key.story(|number, _| number == first.number || number == again.number)
            );
            return violations.push(Violation::new(NAME, text));
        }
    }
}

/// Checks that a read shows at most one attempt of a retried write. If the read shows a later write that replaced one
/// attempt, it must not show another attempt either.
fn shown_again(key: &KeyEvidence, read: &Answered<'_>) -> Option<Violation> {
    let is_named = |dot: &Dot| key.versions.get(dot).is_some_and(|version| version.is_done_once);
    let is_shown = |dot: Dot| read.shown.iter().any(|(shown, _)| *shown == dot);
    let is_seen = |dot: &Dot| read.context.contains(*dot);
    // Find the writes of which the read's context covers several attempts. Replaced attempts are checked only if there
    // is exactly one such write. With two, a late attempt of either write may rightly have replaced the other write.
    let repeated = key
        .versions
        .keys()
        .filter(|dot| is_seen(dot) && key.other_attempts(**dot).any(|it| is_seen(&it)));
    let writes: BTreeSet<_> = repeated.map(|dot| key.versions[dot].value).collect();
    let (shown, other) =
        read.shown.iter().filter(|(dot, _)| is_named(dot)).find_map(|(dot, _)| {
            let has_replaced = |mint: &Mint, other: Dot| {
                mint.seen.contains(other)
                    && !key.are_twins(mint.dot, *dot)
                    && is_shown(mint.dot)
                    && (key.claim(mint).is_some_and(Claim::is_blind)
                        || was_on_a_quorum(key, other, read))
            };
            let is_replaced = |other: Dot| {
                writes.len() == 1 && key.mints.iter().any(|it| has_replaced(it, other))
            };
            let mut others = key.other_attempts(*dot).filter(is_named);
            Some((*dot, others.find(|other| is_shown(*other) || is_replaced(*other))?))
        })?;
    let text = format!(
        "the read #{} shows {shown}, although the same write was applied as {other}\n{}",
        read.number,
        key.story(|_, _| true)
    );
    Some(Violation::new(NAME, text))
}

/// Whether a majority had acknowledged a version before a quorum read began.
fn was_on_a_quorum(key: &KeyEvidence, dot: Dot, read: &Answered<'_>) -> bool {
    key.acknowledged().any(|write| {
        write.dot == dot
            && write.reach.meets(read.reach)
            && write.attempt.ended.is_some_and(|ended| ended < read.attempt.begun)
    })
}

/// Whether the retry `again` returned a new version: one minted by an attempt that began after `first` was
/// acknowledged.
fn is_new(key: &KeyEvidence, first: &Acknowledged<'_>, again: &Acknowledged<'_>) -> bool {
    let mint = key.mints.iter().find(|mint| mint.dot == again.dot);
    let tried = mint.and_then(|mint| {
        let (_, attempt) = key.attempts.iter().find(|(number, _)| *number == mint.attempt)?;
        Some(attempt.begun)
    });
    tried.is_none_or(|begun| first.attempt.ended.is_some_and(|ended| ended < begun))
}

/// The id of the written value, which identifies a write across retries.
fn value(write: &Acknowledged<'_>) -> Option<usize> {
    match write.attempt.request {
        Request::Write { value, .. } => value,
        Request::Read | Request::List => None,
    }
}
