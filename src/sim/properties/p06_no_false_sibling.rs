//! P6: a write is minted once, and sequential writes never become siblings.
//!
//! A *chain* is a series of writes by one client, each with the context of the previous write. No response shows two
//! values of one chain. So a key with two chains ends with exactly two values, even with retries.

use std::collections::BTreeSet;

use crate::evidence::{KeyEvidence, Promises, Violation};
use crate::history::value_id;
use crate::history::{Attempt, ClientOutcome, Request};
use crate::scenario::KeyKind;

const NAME: &str = "P6 no false sibling";

pub(super) fn check(key: &KeyEvidence, promises: Promises, violations: &mut Vec<Violation>) {
    minted_once(key, violations);
    match &key.plan.kind {
        KeyKind::Chains { writers } => chains(key, promises, writers, violations),
        KeyKind::Register { writer } => chains(key, promises, &[*writer], violations),
        KeyKind::Free | KeyKind::Lww => {}
    }
}

fn minted_once(key: &KeyEvidence, violations: &mut Vec<Violation>) {
    let mut minted = BTreeSet::new();
    if let Some(second) = key.mints.iter().find(|mint| !minted.insert(mint.attempt)) {
        let number = second.attempt;
        let text = format!("#{number} was minted twice\n{}", key.story(|other, _| other == number));
        violations.push(Violation::new(NAME, text));
    }
}

/// Checks that the key has one value per chain. Skips the key if a writer lost its context.
fn chains(
    key: &KeyEvidence,
    promises: Promises,
    writers: &[usize],
    violations: &mut Vec<Violation>,
) {
    // A write that only one replica acknowledged may be lost with that replica's disk.
    if !promises.is_durable || promises.may_lose_a_disk || has_lost_track(key) {
        return;
    }
    if let Some(read) = key.answered().find(|read| read.shown.len() > writers.len()) {
        let text = format!(
            "the read #{} shows {} values of {} chains\n{}",
            read.number,
            read.shown.len(),
            writers.len(),
            key.story(|_, _| true)
        );
        return violations.push(Violation::new(NAME, text));
    }
    let siblings = |outcome: &ClientOutcome| match outcome {
        ClientOutcome::Written { siblings, .. } => *siblings,
        _ => 0,
    };
    let wrote_beside = |attempt: &Attempt| siblings(&attempt.outcome) > writers.len();
    if let Some((number, _)) = key.attempts.iter().find(|(_, attempt)| wrote_beside(attempt)) {
        let text = format!(
            "the write #{number} left more values than there are chains\n{}",
            key.story(|_, _| true)
        );
        return violations.push(Violation::new(NAME, text));
    }
    let is_write = |request: &Request| matches!(request, Request::Write { .. });
    let wrote = |writer: &&usize| {
        key.attempts.iter().any(|(_, attempt)| {
            attempt.client == **writer
                && is_write(&attempt.request)
                && matches!(attempt.outcome, ClientOutcome::Written { .. })
        })
    };
    let expected = writers.iter().filter(wrote).count();
    for (node, record) in &key.finals {
        let values: BTreeSet<_> = record.versions().iter().map(value_id).collect();
        if values.len() != expected {
            let text = format!(
                "{expected} chains ended in {} values on node-{}\n{}",
                values.len(),
                node + 1,
                key.story(|_, attempt| is_write(&attempt.request))
            );
            return violations.push(Violation::new(NAME, text));
        }
    }
}

/// Whether some write got no response, or its outcome was never resolved.
fn has_lost_track(key: &KeyEvidence) -> bool {
    key.attempts.iter().enumerate().any(|(at, (_, attempt))| {
        let Request::Write { value, .. } = &attempt.request else { return false };
        match attempt.outcome {
            ClientOutcome::Unknown => true,
            ClientOutcome::InDoubt(_) => !key.attempts[at + 1..].iter().any(|(_, later)| {
                let is_retry = matches!(&later.request,
                    Request::Write { value: again, attempt, .. } if again == value && *attempt > 1);
                is_retry && matches!(later.outcome, ClientOutcome::Written { .. })
            }),
            _ => false,
        }
    })
}
