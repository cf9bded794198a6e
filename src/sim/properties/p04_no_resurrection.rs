//! P4: once a write is acknowledged, the versions that it covers never reappear in a read with R+W > n. Purged versions
//! never reach a disk again. No read shows a value that has expired by its coordinator's clock.

use crate::evidence::{Evidence, KeyEvidence, Promises, Violation};
use crate::history::Reach;
use crate::observer::Observer;

const NAME: &str = "P4 no resurrection";

pub(super) fn check(key: &KeyEvidence, promises: Promises, violations: &mut Vec<Violation>) {
    expired(key, violations);
    if !promises.are_visible() {
        return;
    }
    for write in
        key.acknowledged().filter(|write| write.reach.is_all() || promises.keep(write.reach))
    {
        let Some(mint) = key.mints.iter().find(|mint| mint.dot == write.dot) else { continue };
        // Check only strict reads: a fallback's copy may be older than the replica's.
        let risen = key.answered().filter(|read| meets(write.reach, read.reach)).find(|read| {
            write.attempt.ended.is_some_and(|ended| ended < read.attempt.begun)
                && read.shown.iter().any(|(dot, _)| mint.seen.contains(*dot))
        });
        if let Some(read) = risen {
            let text = format!(
                "#{} was acknowledged, and the later read #{} shows a version that it replaced\n{}",
                write.number,
                read.number,
                key.story(|number, _| number == write.number || number == read.number)
            );
            return violations.push(Violation::new(NAME, text));
        }
    }
}

/// Checks that no final record has a value that was purged, or replaced by an acknowledged write, at any site.
pub(super) fn check_finals(key: &KeyEvidence, promises: Promises, violations: &mut Vec<Violation>) {
    let mut gone = key.purged.clone();
    for write in key.acknowledged().filter(|write| promises.keep(write.reach)) {
        for mint in key.mints.iter().filter(|mint| mint.dot == write.dot) {
            gone.join(&mint.seen);
        }
    }
    let mut held = key.finals.iter().flat_map(|(_, record)| record.versions());
    if let Some(version) = held.find(|it| !it.is_tombstone() && gone.contains(it.dot())) {
        let text =
            format!("{} is back in a final record\n{}", version.dot(), key.story(|_, _| true));
        violations.push(Violation::new(NAME, text));
    }
}

fn meets(write: Reach, read: Reach) -> bool {
    write.meets(read) || (write.is_all() && read.is_strict)
}

/// Checks that no read shows an expired value.
fn expired(key: &KeyEvidence, violations: &mut Vec<Violation>) {
    for read in key.answered() {
        let is_over = |dot| {
            let expires_ms = key.versions.get(dot).map_or(0, |version| version.expires_ms);
            expires_ms > 0 && expires_ms <= read.clock_ms
        };
        let shown = read.shown.iter().find(|(dot, value)| value.is_some() && is_over(dot));
        if let Some((dot, _)) = shown {
            let story = key.story(|number, _| number == read.number);
            let text = format!("the read #{} shows {dot}, which had expired\n{story}", read.number);
            return violations.push(Violation::new(NAME, text));
        }
    }
}

/// Checks that no purged value reached a disk again.
pub(super) fn check_purged(
    evidence: &Evidence,
    observer: &Observer,
    violations: &mut Vec<Violation>,
) {
    if evidence.promises.is_honest {
        violations.extend(observer.risen().into_iter().map(|text| Violation::new(NAME, text)));
    }
}
