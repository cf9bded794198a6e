//! Findings about other sites: rollbacks, pulls that are stuck or behind in either direction, and wrong clocks.

use super::words::{list, span};
use super::{CopiesLeft, Facts, Finding, PullFacts};
use crate::view::Severity;
use starling_protocol::pull::{Contact, PullNote, PullTrouble};

const WARN_AFTER_MS: u64 = 60_000;

/// The data's status while this site may lack another site's writes.
const MAY_DIFFER: &str = "Sites may differ.";

const STATUS: &str = "starling site status";

pub(super) fn rolled_back(facts: &Facts) -> Option<Finding> {
    let (who, place) = match facts.is_rolled_back {
        true => ("This site".to_owned(), "here".to_owned()),
        false => {
            let site =
                &facts.pulls.iter().find(|pull| pull.link.contact == Contact::RolledBack)?.site;
            (format!("Site {site}"), format!("at {site}"))
        }
    };
    let act = format!(
        "{who} was restored from older copies of its disks: run `starling site rejoin` {place}."
    );
    let why = "Sharing has stopped in both directions, because the restored disks may hold keys that were deleted since.";
    let rejoin = format!(
        "Run this {place}. It removes those keys, keeps the writes made since the restore, and resumes the sharing."
    );
    let finding = Finding::new(Severity::Warn, "site-rolled-back", MAY_DIFFER, act).because(why);
    Some(finding.advise("Do", rejoin, Some("starling site rejoin".into())))
}

/// The pulls that no rollback stops.
fn running(facts: &Facts) -> impl Iterator<Item = &PullFacts> + Clone {
    facts
        .pulls
        .iter()
        .filter(|pull| !facts.is_rolled_back && pull.link.contact != Contact::RolledBack)
}

fn is_stuck(note: &PullNote) -> bool {
    note.trouble.as_ref().is_some_and(|(_, age_ms)| *age_ms >= WARN_AFTER_MS)
}

/// How long a pull has been without the latest writes, if that needs a warning. A first copy counts from its start.
fn lag_ms(note: &PullNote) -> Option<u64> {
    note.behind_ms.or(note.copy_ms()).filter(|ms| *ms >= WARN_AFTER_MS)
}

pub(super) fn stuck(facts: &Facts) -> Option<Finding> {
    let troubled = running(facts).filter_map(|pull| Some((pull, pull.note.trouble.as_ref()?)));
    let stuck = troubled.filter(|(_, (_, age_ms))| *age_ms >= WARN_AFTER_MS);
    let (PullFacts { site, bucket, .. }, (trouble, age_ms)) =
        stuck.clone().max_by_key(|(_, (_, age_ms))| *age_ms)?;
    let others =
        stuck.map(|(pull, _)| pull).filter(|pull| pull.site == *site && pull.bucket != *bucket);
    let others: Vec<_> = others.map(|pull| &pull.bucket).collect();
    let (act, advice) = match trouble {
        PullTrouble::Waiting => (
            format!(
                "Site {site} does not share bucket {bucket} with this site: set its sites there."
            ),
            format!(
                "At {site}, add this site to the bucket's sites. If {site} has ended the sharing, end it here too."
            ),
        ),
        PullTrouble::Failing(_) => (
            format!(
                "Bucket {bucket} gets no changes from site {site}: {}.", remedy(facts)
            ),
            format!(
                "Fix the error, and the pull catches up by itself. Remove {site} only if it is lost for good: it can't share its buckets again."
            ),
        ),
        PullTrouble::Differs => (
            format!("Bucket {bucket} has another list of sites at {site}: make the lists equal."),
            "Add a new site to the bucket's sites everywhere. If one site has removed a name from that list, all others have to remove the name too.".into(),
        ),
    };
    let mut why = format!(
        "This has lasted {}. Meanwhile no site purges the bucket's deleted keys.",
        span(age_ms / 1_000)
    );
    if !others.is_empty() {
        why += &format!(" Pulls from {site} are also stuck for {}.", list(&others, "and"));
    }
    Some(
        Finding::new(Severity::Warn, "site-stuck", MAY_DIFFER, act)
            .because(why)
            .advise("First", "See the state and the error of each pull.", Some(STATUS.into()))
            .advise("Then", advice, None),
    )
}

pub(super) fn behind(facts: &Facts) -> Option<Finding> {
    let flowing = running(facts).filter(|pull| !is_stuck(&pull.note));
    let PullFacts { site, bucket, note, .. } = flowing.max_by_key(|pull| lag_ms(&pull.note))?;
    let behind = span(lag_ms(note)? / 1_000);
    let act = match note.is_copying() && note.trouble.is_none() {
        true => format!(
            "Bucket {bucket} is being copied from site {site}, and is {behind} behind: wait for the copy."
        ),
        false => format!("Bucket {bucket} is {behind} behind site {site}: {}.", remedy(facts)),
    };
    Some(
        Finding::new(Severity::Warn, "site-behind", MAY_DIFFER, act)
            .because(format!("Newer writes may exist only at {site}, and would be lost with it."))
            .advise(
                "First",
                "See whether the pull catches up. After an outage it does so by itself.",
                Some(STATUS.into()),
            ),
    )
}

/// Reports the other direction. If the other site does not respond, `stuck` reports that instead.
pub(super) fn not_pulled(facts: &Facts) -> Option<Finding> {
    let reached = running(facts).filter(|pull| pull.link.is_pulled());
    let late = reached.filter_map(|pull| {
        let note = pull.link.reverse.as_ref()?;
        let failing_ms =
            note.trouble.as_ref().filter(|_| is_stuck(note) && note.is_failing()).map(|it| it.1);
        Some((pull, note, lag_ms(note).or(failing_ms)?))
    });
    let (PullFacts { site, bucket, .. }, note, lag_ms) = late.max_by_key(|(.., lag_ms)| *lag_ms)?;
    let remedy = if note.trouble.is_none() && note.is_copying() {
        "wait for its copy"
    } else {
        "check its pull"
    };
    let act = format!(
        "Site {site} lacks the last {} of writes to bucket {bucket}: {remedy}.",
        span(lag_ms / 1_000)
    );
    let finding = Finding::new(Severity::Warn, "site-not-pulling", MAY_DIFFER, act)
        .because("These writes exist only here, and would be lost with this site.");
    Some(finding.advise(
        "First",
        format!("See the state and the error of the pull at {site}."),
        Some(STATUS.into()),
    ))
}

pub(super) fn wrong_clock(facts: &Facts) -> Option<Finding> {
    // The node that has compared the clocks may be the one that is wrong.
    let pulls = facts.pulls.iter().filter(|_| facts.wrong_clocks.is_empty());
    let wrong = pulls.filter_map(|pull| Some((&pull.site, pull.link.wrong_clock_ms()?)));
    let (site, ms) = wrong.max_by_key(|(_, ms)| ms.unsigned_abs())?;
    let by = span(ms.unsigned_abs() / 1_000);
    let way = if ms > 0 { "ahead of" } else { "behind" };
    let act = format!("The clock of site {site} is {by} {way} this site's: correct the wrong one.");
    let why = "The site whose clock is ahead wins concurrent writes with `lww`, and sees values expire early.";
    let finding = Finding::new(Severity::Warn, "site-clock-wrong", facts.data(), act).because(why);
    let check = "On the machines of both sites, see whether the time is synchronised.";
    Some(finding.advise("The clock", check, Some("timedatectl".into())))
}

/// The action for a pull that makes no progress. A pull writes to a quorum, so the cause may be at this site.
fn remedy(facts: &Facts) -> &'static str {
    let CopiesLeft { unwritable, without_quorum, blocked, .. } = facts.copies;
    if unwritable > 0 || without_quorum > 0 || blocked > 0 {
        "this site has to take writes again"
    } else {
        "check that site and the link"
    }
}
