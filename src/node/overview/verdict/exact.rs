//! Situations of exact buckets.

use super::{Facts, Finding, UNREACHED};
use crate::view::Severity;
use starling_peer::messages::ExactTrouble;

pub fn lost(facts: &Facts) -> Option<Finding> {
    let (bucket, trouble) = facts.exact.iter().find(|(_, it)| *it == ExactTrouble::Lost)?;
    let act = format!("Exact bucket {bucket} has lost its majority.");
    let finding = Finding::new(Severity::Bad, "exact-bucket-lost", UNREACHED, act);
    let text =
        "The bucket goes on from its latest copy. Writes that only the other copies had are lost.";
    let command = Some("starling cluster repair --accept-loss".into());
    Some(
        finding
            .because(format!("It takes no requests, because {trouble}."))
            .advise("Do", text, command),
    )
}

/// A group without a majority is told by the nodes that are down.
pub fn unsettled(facts: &Facts) -> Option<Finding> {
    let is_open = |trouble: ExactTrouble| match trouble {
        ExactTrouble::Lost => false,
        ExactTrouble::NoLeader => facts.copies.without_quorum == 0,
        ExactTrouble::Joining | ExactTrouble::Changing | ExactTrouble::Leaving => true,
    };
    let (bucket, trouble) = facts.exact.iter().find(|(_, it)| is_open(*it))?;
    let act = format!("Exact bucket {bucket} is not settled yet: stop no node.");
    let why = format!("At the moment {trouble}. This ends by itself.");
    Some(Finding::new(Severity::Info, "exact-bucket-unsettled", facts.data(), act).because(why))
}
