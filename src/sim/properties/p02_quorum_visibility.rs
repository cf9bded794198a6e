//! P2: with R+W > n, a read shows every write that completed before the read began, unless a later write has replaced
//! it. A write without a context begins with an internal read, at the write's consistency level. P2 holds for that read
//! too.

use crate::evidence::{Acknowledged, KeyEvidence, Promises, Violation};
use crate::history::{Claim, ClientOutcome};

const NAME: &str = "P2 quorum visibility";

pub(super) fn check(key: &KeyEvidence, promises: Promises, violations: &mut Vec<Violation>) {
    if !promises.are_visible() {
        return;
    }
    let writes: Vec<Acknowledged<'_>> =
        key.acknowledged().filter(|write| promises.keep(write.reach)).collect();
    for read in key.answered() {
        let missed = writes.iter().find(|write| {
            write.attempt.ended.is_some_and(|ended| ended < read.attempt.begun)
                && write.reach.meets(read.reach)
                && !key.settled(read.context).contains(write.dot)
        });
        if let Some(write) = missed {
            return violations.push(missed_by(key, write, read.number, "the read"));
        }
    }
    blind_writes(key, &writes, violations);
}

/// Checks the internal read of each *blind* write: a write without a context.
fn blind_writes(key: &KeyEvidence, writes: &[Acknowledged<'_>], violations: &mut Vec<Violation>) {
    for mint in key.mints.iter().filter(|mint| key.claim(mint).is_some_and(Claim::is_blind)) {
        let blind = key.attempts.iter().find(|(number, _)| *number == mint.attempt);
        let Some((number, attempt)) = blind else { continue };
        let ClientOutcome::Written { reach, .. } = attempt.outcome else { continue };
        let missed = writes.iter().find(|write| {
            write.attempt.ended.is_some_and(|ended| ended < attempt.begun)
                && write.reach.meets(reach)
                && !key.settled(&mint.seen).contains(write.dot)
        });
        if let Some(write) = missed {
            return violations.push(missed_by(key, write, *number, "the read of the blind write"));
        }
    }
}

fn missed_by(key: &KeyEvidence, write: &Acknowledged<'_>, number: usize, what: &str) -> Violation {
    let text = format!(
        "{what} #{number} began after the write #{} had completed as {}, and does not show it\n{}",
        write.number,
        write.dot,
        key.story(|other, _| other == write.number || other == number)
    );
    Violation::new(NAME, text)
}
