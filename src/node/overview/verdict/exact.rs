//! Findings about exact buckets.

use super::losses::{AT_RISK, NEWEST};
use super::troubles::{REFILLED, SEND_LOST_AWAY};
use super::words::{count, list};
use super::{Facts, Finding, GroupFacts, OfferedCopy, UNREACHED};
use crate::view::Severity;
use starling_peer::messages::ExactTrouble;
use starling_types::Bucket;

impl GroupFacts {
    fn is_disputed(&self) -> bool {
        !self.differing.is_empty() || !self.offers.is_empty()
    }
}

/// Reports diverged copies: each may lack writes that another one has.
pub(super) fn disputed(facts: &Facts) -> Option<Finding> {
    let GroupFacts { bucket, differing, offers, .. } =
        facts.groups.iter().find(|it| it.is_disputed())?;
    let act = format!("The copies of exact bucket {bucket} differ: choose one.");
    let why = match &differing[..] {
        [] if offers.iter().any(|copy| copy.is_damaged) => "It has lost its majority, and its latest copy is damaged.".into(),
        [] => "Its nodes have acknowledged different writes, probably because disks were restored from snapshots.".into(),
        nodes => format!(
            "The writes on {} differ from those on the other nodes, probably because a disk was restored from a snapshot.",
            list(nodes, "and")
        ),
    };
    let why = format!(
        "{why} All copies are kept until you choose. Writes that only the other copies have are lost then."
    );
    let save = "To keep a copy, stop its node, copy the data directory, and start the node again. \
                `starling server --new-cluster` opens the copied directory.";
    let mut finding = Finding::new(Severity::Bad, "exact-copies-differ", AT_RISK, act)
        .because(why)
        .advise("First", save, None);
    for OfferedCopy { node, revision, keys, is_damaged } in offers {
        let state =
            if *is_damaged { "is damaged, and may lack any key. It" } else { "is whole, and" };
        let text = format!("This copy {state} has {} at revision {revision}.", count(*keys, "key"));
        let command = format!("starling cluster repair --accept-loss --from {bucket}={node}");
        finding = finding.advise(&format!("Go on from {node}"), text, Some(command));
    }
    if offers.is_empty() {
        let text = "The copies are shown here once all nodes that hold the bucket respond.";
        finding = finding.advise("Then", text, None);
    }
    Some(finding)
}

pub(super) fn lost(facts: &Facts) -> Option<Finding> {
    let is_disputed =
        |bucket: &Bucket| facts.groups.iter().any(|it| it.bucket == *bucket && it.is_disputed());
    let mut lost = facts.exact.iter().filter(|(_, it)| *it == ExactTrouble::Lost);
    let (bucket, trouble) = lost.find(|(bucket, _)| !is_disputed(bucket))?;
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

/// The groups that would serve again if their nodes were started.
fn waiting_for_nodes(facts: &Facts) -> impl Iterator<Item = &GroupFacts> {
    facts.groups.iter().filter(|group| !group.has_majority && !group.down.is_empty())
}

fn do_not_serve(facts: &Facts) -> Option<String> {
    let buckets: Vec<&Bucket> = waiting_for_nodes(facts).map(|group| &group.bucket).collect();
    match &buckets[..] {
        [] => None,
        [one] => Some(format!("Exact bucket {one} does not serve")),
        several => Some(format!("Exact buckets {} don't serve", list(several, "and"))),
    }
}

/// Adds the buckets that don't serve to a finding about partitions without a quorum.
pub(super) fn name_unreached(finding: &mut Finding, facts: &Facts) {
    if let Some(named) = do_not_serve(facts).filter(|_| facts.copies.without_quorum > 0) {
        finding.why = format!("{} {named}.", finding.why);
    }
}

/// Reports a Raft group whose voters are mostly down although every partition has a quorum. This happens if the group
/// has not yet moved to its new replicas after a transition.
pub(super) fn without_majority(facts: &Facts) -> Option<Finding> {
    let group = waiting_for_nodes(facts).min_by_key(|group| group.has_all_writes);
    let group = group.filter(|_| facts.copies.without_quorum == 0)?;
    let names = list(&group.down, "and");
    let act = format!("{}: start {names}.", do_not_serve(facts)?);
    let start = format!("Start the process of {names}. If it runs, repair the network.");
    let dead: String = group.down.iter().map(|node| format!("--dead {node} ")).collect();
    if group.has_all_writes {
        let why = format!(
            "Half of the voters of {} are down. The others have all its writes.",
            group.bucket
        );
        let finding = Finding::new(Severity::Bad, "exact-bucket-down", UNREACHED, act).because(why);
        return Some(finding.advise("Now", start, None).advise(
            "They are gone for good",
            "Stop the machines first. The bucket goes on from its latest other copy.",
            Some(format!("starling cluster apply {dead}--yes")),
        ));
    }
    let why = format!(
        "Most voters of {} are down. Its last acknowledged writes may be only there.",
        group.bucket
    );
    let gone = "Stop the machines first. The bucket goes on from its latest other copy, and those writes are lost.";
    let finding = Finding::new(Severity::Bad, "exact-bucket-down", AT_RISK, act).because(why);
    Some(finding.advise("Now", start, None).advise("Don't", NEWEST, None).advise(
        "They are gone for good",
        gone,
        Some(format!("starling cluster apply {dead}--accept-loss --yes")),
    ))
}

pub(super) fn cut_apart(facts: &Facts) -> Option<Finding> {
    let group = facts.groups.iter().find(|group| group.is_cut_apart)?;
    let act = format!("Exact bucket {} does not serve: check the network.", group.bucket);
    let links: Vec<String> =
        facts.dead_links.iter().map(|(one, other)| format!("{one} and {other}")).collect();
    let why = format!(
        "None of its voters reaches a majority. These links are dead: {}.",
        links.join("; ")
    );
    Some(Finding::new(Severity::Bad, "exact-bucket-cut-apart", UNREACHED, act).because(why))
}

pub(super) fn too_few_copies(facts: &Facts) -> Option<Finding> {
    let group = facts.groups.iter().find(|group| group.lacks_copies)?;
    let act = format!("Exact bucket {} is on too few nodes.", group.bucket);
    let why = "It has lost most of its copies. It serves reads, and takes writes again once other nodes have copied it.";
    let finding = Finding::new(Severity::Bad, "exact-bucket-copying", "Writes are refused.", act)
        .because(why);
    Some(match facts.given_up.is_empty() {
        true => finding.advise("Wait", "Start the nodes that are down, and stop none.", None),
        false => finding.advise("Do", REFILLED, Some(SEND_LOST_AWAY.into())),
    })
}

pub(super) fn unsettled(facts: &Facts) -> Option<Finding> {
    let is_reported = |bucket: &Bucket| {
        let has_worse = |it: &GroupFacts| it.is_disputed() || it.lacks_copies || !it.has_majority;
        facts.groups.iter().any(|it| it.bucket == *bucket && has_worse(it))
    };
    let is_open = |(bucket, trouble): &&(Bucket, ExactTrouble)| match trouble {
        ExactTrouble::Lost => false,
        ExactTrouble::NoLeader => {
            facts.copies.without_quorum == 0
                && !facts.groups.iter().any(|it| it.bucket == *bucket && it.is_cut_apart)
                && waiting_for_nodes(facts).all(|it| it.bucket != *bucket)
        }
        ExactTrouble::Joining | ExactTrouble::Changing | ExactTrouble::Leaving => {
            !is_reported(bucket)
        }
    };
    let (bucket, trouble) = match facts.exact.iter().find(is_open) {
        Some((bucket, trouble)) => (bucket, trouble.to_string()),
        None => {
            let lags = |it: &GroupFacts| it.catching_up.iter().any(|id| !facts.is_sick(id));
            let group = facts.groups.iter().find(|it| lags(it) && !is_reported(&it.bucket))?;
            (&group.bucket, "a member is catching up".into())
        }
    };
    let act = facts.with_stop_warning(&format!("Exact bucket {bucket} is not settled yet"), &[]);
    let why = format!("At the moment {trouble}. This ends by itself.");
    Some(Finding::new(Severity::Info, "exact-bucket-unsettled", facts.data(), act).because(why))
}
