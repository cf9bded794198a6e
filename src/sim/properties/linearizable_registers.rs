//! A key that one client writes and others read, all at quorum, is an atomic register (Attiya,
//! Bar-Noy, Dolev, *Sharing Memory Robustly in Message-Passing Systems*, 1995): P2 and P3 together.

use crate::evidence::{KeyEvidence, Promises, Violation};
use crate::history::{Attempt, ClientOutcome, Moment, Request, ValueId};
use crate::linearizability::{Call, Register, RegisterCall, is_linearizable};
use crate::scenario::KeyKind;

pub(super) fn check(key: &KeyEvidence, promises: Promises, violations: &mut Vec<Violation>) {
    let is_register = matches!(key.plan.kind, KeyKind::Register { .. });
    if !is_register || !promises.are_visible() || key.is_thin() {
        return;
    }
    let calls: Vec<Call<Moment, RegisterCall<ValueId>>> =
        key.attempts.iter().filter_map(|(_, attempt)| call(attempt)).collect();
    if !is_linearizable(&Register::default(), &calls) {
        let text = format!("the history is not linearizable\n{}", key.story(|_, _| true));
        violations.push(Violation::new("P2 and P3: linearizable registers", text));
    }
}

/// Converts an attempt into a call for the checker. Skips failed requests, which have no effect.
fn call(attempt: &Attempt) -> Option<Call<Moment, RegisterCall<ValueId>>> {
    let (what, ended) = match (&attempt.request, &attempt.outcome) {
        (Request::Read, ClientOutcome::Read { shown, .. }) => {
            // A read shows several values if the writer lost its context. Any of them may be the current one.
            let values = shown.iter().filter_map(|(_, value)| *value).collect();
            (RegisterCall::Read(values), attempt.ended)
        }
        (Request::Write { value: Some(value), .. }, ClientOutcome::Written { .. }) => {
            (RegisterCall::Write(*value), attempt.ended)
        }
        (
            Request::Write { value: Some(value), .. },
            ClientOutcome::InDoubt(_) | ClientOutcome::Unknown,
        ) => (RegisterCall::Write(*value), None),
        _ => return None,
    };
    Some(Call { begun: attempt.begun, ended, what })
}
