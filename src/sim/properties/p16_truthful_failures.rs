//! P16: a write whose error says that it was not applied is never read, and is on no replica in the end.

use crate::evidence::{KeyEvidence, Promises, Violation};
use crate::history::ClientOutcome;

pub(super) fn check(key: &KeyEvidence, _promises: Promises, violations: &mut Vec<Violation>) {
    let has_failed = |number: usize| {
        key.attempts.iter().any(|(it, attempt)| {
            *it == number && matches!(attempt.outcome, ClientOutcome::Failed(_))
        })
    };
    for mint in key.mints.iter().filter(|mint| has_failed(mint.attempt)) {
        let is_read = key.answered().any(|read| read.shown.iter().any(|(dot, _)| *dot == mint.dot));
        if is_read || key.finals.iter().any(|(_, record)| record.version(mint.dot).is_some()) {
            let story = key.story(|number, _| number == mint.attempt);
            let text = format!(
                "#{} was reported as not applied, but exists as {}\n{story}",
                mint.attempt, mint.dot
            );
            return violations.push(Violation::new("P16 truthful failures", text));
        }
    }
}
