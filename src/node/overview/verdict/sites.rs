//! Pulls from other sites that are stuck or behind.

use super::words::{list, span};
use super::{CopiesLeft, Facts, Finding, PullFacts};
use crate::view::Severity;
use starling_protocol::pull::PullTrouble;

const WARN_AFTER_MS: u64 = 60_000;

/// The data's status while this site may lack another site's writes.
const MAY_DIFFER: &str = "Sites may differ.";

const STATUS: &str = "starling site status";

pub fn stuck(facts: &Facts) -> Option<Finding> {
    let troubled = facts.pulls.iter().filter_map(|pull| Some((pull, pull.note.trouble.as_ref()?)));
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
            "Add a new site to the bucket's sites everywhere. If one site has dropped a name, all others have to drop it too.".into(),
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

pub fn behind(facts: &Facts) -> Option<Finding> {
    let is_stuck = |pull: &PullFacts| {
        pull.note.trouble.as_ref().is_some_and(|(_, age_ms)| *age_ms >= WARN_AFTER_MS)
    };
    let flowing = facts.pulls.iter().filter(|pull| !pull.note.is_copying() && !is_stuck(pull));
    let PullFacts { site, bucket, note } = flowing.max_by_key(|pull| pull.note.behind_ms)?;
    let behind = span(note.behind_ms.filter(|ms| *ms >= WARN_AFTER_MS)? / 1_000);
    let act = format!("Bucket {bucket} is {behind} behind site {site}: {}.", remedy(facts));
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

/// The action for a pull that makes no progress. A pull writes to a quorum, so the cause may be at this site.
fn remedy(facts: &Facts) -> &'static str {
    let CopiesLeft { unwritable, without_quorum, blocked, .. } = facts.copies;
    if unwritable > 0 || without_quorum > 0 || blocked > 0 {
        "this site has to take writes again"
    } else {
        "check that site and the link"
    }
}
