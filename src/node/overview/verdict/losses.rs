//! Situations in which data may be at risk, or can't be reached.

use super::troubles::{REFILLED, SEND_LOST_AWAY, name_expired, take_back};
use super::words::{are, count, list};
use super::{Facts, Finding, UNREACHED};
use crate::disk::alarms::LASTING_ALARMS;
use crate::disk::files::STANDING_ALARMS;
use crate::view::Severity;
use starling_types::NodeId;

/// The data exists, but has too few copies.
pub(super) const AT_RISK: &str = "Data is at risk.";

pub(super) const NEWEST: &str =
    "Empty, rebuild or replace any of them before that: the newest writes may be only there.";

pub(super) fn not_ready(facts: &Facts) -> Option<Finding> {
    let why = facts.unready.clone()?;
    let act = format!("{} is starting: open another node.", facts.this());
    let finding = Finding::new(Severity::Unknown, "not-ready", "Not known.", act).because(why);
    Some(finding.advise("Open", facts.elsewhere(), None))
}

/// Whether this node sees so few peers that it may be the one that is cut off.
fn is_cut_off(facts: &Facts) -> bool {
    facts.copies.without_quorum > 0 && 2 * facts.down.len() >= facts.nodes.len()
}

pub(super) fn cut_off(facts: &Facts) -> Option<Finding> {
    if !is_cut_off(facts) || facts.is_kept_apart() || facts.waits_for_starts() {
        return None;
    }
    let all = facts.nodes.len();
    let this = facts.this();
    let seen = all - facts.down.len();
    let act = format!("{this} sees {seen} of {all} nodes: is it cut off?");
    let finding = Finding::new(Severity::Bad, "cut-off", UNREACHED, act).because(refused(facts));
    let open =
        format!("{} If one of them sees more, repair the network of {this}.", facts.elsewhere());
    Some(start(finding.advise("Open", open, None), "If not", facts))
}

pub(super) fn no_quorum(facts: &Facts) -> Option<Finding> {
    let is_explained = is_cut_off(facts) || facts.is_kept_apart() || facts.waits_for_starts();
    if facts.copies.without_quorum == 0 || is_explained {
        return None;
    }
    let rescuers = &facts.copies.rescuers;
    let down: Vec<NodeId> = facts.down.iter().map(|away| away.node.clone()).collect();
    // If a forced recovery has declared nodes lost, they must be removed first. Only then advise refilling the nodes
    // with empty disks.
    let are_emptied_next = are_emptied_to_blame(facts) && facts.given_up.is_empty();
    let act = match (&rescuers[..], &down[..], &facts.filling[..]) {
        ([], [], []) if are_emptied_next => {
            format!("Refill {} from the other nodes.", list(&facts.emptied, "and"))
        }
        ([], [], []) => "Replace the nodes that are lost.".into(),
        ([], [], filling) => {
            format!("{} must be filled first: stop no node.", list(filling, "and"))
        }
        ([], down, _) => format!("Start {} now.", list(down, "and")),
        (rescuers, ..) => format!("Start {} now.", list(rescuers, "or")),
    };
    let mut finding =
        Finding::new(Severity::Bad, "no-quorum", AT_RISK, act).because(refused(facts));
    if down.is_empty() && !facts.given_up.is_empty() {
        finding.has_lost_disks = true;
        finding = finding.advise("Do", REFILLED, Some(SEND_LOST_AWAY.into()));
    }
    if are_emptied_next {
        let text = "If their disks are only not mounted, stop these nodes, mount the disks, and start them again instead.";
        finding = finding.advise("Check", text, None);
    }
    if are_emptied_next && 2 * facts.emptied.len() >= facts.nodes.len() {
        let text = "The other nodes are no majority. Run this through one of them, and then follow the status.";
        finding = finding.advise("First", text, Some(recover_without_emptied(facts)));
    } else if are_emptied_next {
        finding.has_lost_disks = true;
        let text = "The others fill them again. Data that was only on the lost disks is gone.";
        finding = finding.advise("Do", text, Some(take_back(&facts.emptied, " --accept-loss")));
    }
    Some(start(finding, "Now", facts))
}

fn recover_without_emptied(facts: &Facts) -> String {
    let names = |is_emptied: bool| {
        let nodes = facts.nodes.iter().filter(|node| facts.emptied.contains(node) == is_emptied);
        nodes.map(NodeId::as_str).collect::<Vec<_>>().join(",")
    };
    format!("starling cluster recover --survivors {} --lost {} --yes", names(false), names(true))
}

/// Whether data is unreachable only because nodes run with empty disks.
pub(super) fn are_emptied_to_blame(facts: &Facts) -> bool {
    let is_only_that = facts.down.is_empty() && facts.filling.is_empty();
    facts.copies.without_quorum > 0 && is_only_that && !facts.emptied.is_empty()
}

/// Describes which requests fail, and which nodes are down.
fn refused(facts: &Facts) -> String {
    let copies = &facts.copies;
    let share = 100.0 * f64::from(copies.without_quorum) / f64::from(copies.partitions.max(1));
    let share = if share < 1.0 { "less than 1".into() } else { format!("{share:.0}") };
    let (fewest, wanted) = copies.fewest;
    let why = format!(
        "Requests that need a quorum are refused for {share} % of the partitions: some have {fewest} of their \
         {wanted} copies. {}",
        facts.away()
    );
    why.trim_end().into()
}

/// Says how to bring back the nodes that are down.
fn start(finding: Finding, label: &str, facts: &Facts) -> Finding {
    if facts.down.is_empty() {
        return finding;
    }
    let one = match facts.copies.rescuers.len() {
        0 | 1 => "",
        _ => " One of them is enough to answer all requests again.",
    };
    let down: Vec<NodeId> = facts.down.iter().map(|away| away.node.clone()).collect();
    let how =
        format!("Start the process of {}, as it was started before.{one}", list(&down, "and"));
    finding.advise(label, how, None).advise("Don't", NEWEST, None)
}

pub(super) fn writes_blocked(facts: &Facts) -> Option<Finding> {
    let change = facts.change.as_ref().filter(|_| facts.copies.blocked > 0)?;
    let down: Vec<NodeId> = facts.down.iter().map(|away| away.node.clone()).collect();
    let named = [&change.waits_for, &change.joining, &down].into_iter().find(|ids| !ids.is_empty());
    let act = match named {
        Some(ids) => format!("The transition waits for {}: start it, or abort.", list(ids, "and")),
        None => "The transition waits for a node that is down: start it, or abort.".into(),
    };
    let finding = Finding::new(Severity::Bad, "writes-blocked", "Writes are refused.", act);
    let why = format!(
        "For {}, too few of their future replicas are up.",
        count(u64::from(facts.copies.blocked), "partition")
    );
    let abort = Some("starling cluster abort".into());
    Some(finding.because(why).advise("Go back", "The layout is then as it was before.", abort))
}

/// Too few disks take writes.
pub(super) fn disks_full(facts: &Facts) -> Option<Finding> {
    if facts.copies.unwritable == 0 {
        return None;
    }
    let nodes: Vec<NodeId> = facts.full.iter().chain(&facts.failing).cloned().collect();
    let what = if facts.failing.is_empty() { "Free" } else { "Look at" };
    let disks = if nodes.len() == 1 { "the disk" } else { "the disks" };
    let act = format!("{what} {disks} of {}.", list(&nodes, "and"));
    let finding = Finding::new(Severity::Bad, "writes-refused", "Writes are refused.", act);
    let has_all_copies =
        facts.down.is_empty() && facts.groups.iter().all(|it| it.catching_up.is_empty());
    let reads = match has_all_copies {
        true => "Reads go on.",
        false => "Reads may fail too, until the copies that are behind have space to catch up.",
    };
    let why = format!(
        "For {}, too few of the disks take writes. {reads}",
        count(u64::from(facts.copies.unwritable), "partition")
    );
    let text = if facts.failing.is_empty() {
        "Make room on them, or add a node: then each holds less."
    } else {
        "The nodes' logs have the error. Start any node that is down. Unless a disk hangs, check the free space, and the owner of the data directory (`chown -R`)."
    };
    Some(name_expired(finding.because(why).advise("The disks", text, None), facts))
}

pub(super) fn damaged_keys(facts: &Facts) -> Option<Finding> {
    let of = |act: String| Finding::new(Severity::Bad, "damaged-keys", AT_RISK, act);
    if facts.lost_keys > 0 {
        let has = if facts.lost_keys == 1 { "has" } else { "have" };
        let act = format!("{} {has} no undamaged copy.", count(facts.lost_keys, "key"));
        let why =
            "Requests for them are refused, and all other keys are served. The logs name them.";
        let accept = "Write them again with the header `Starling-Context: none`, or accept the loss: they then read as \
                      if never written.";
        let command = Some("starling cluster repair --accept-loss".into());
        let mut finding = name_files(of(act).because(why), facts);
        if !facts.pulls.is_empty() {
            let wait = "Keys of shared buckets are repaired within a minute from a site that had pulled them. Accepting \
                        the loss brings that site's older values of the others.";
            finding = finding.advise("First", wait, Some("starling site status".into()));
        }
        return Some(finding.advise("Decide", accept, command));
    }
    // Report nothing while all nodes are up, because damaged records are then repaired automatically.
    if facts.damaged_keys == 0 || facts.down.is_empty() {
        return None;
    }
    let down: Vec<NodeId> = facts.down.iter().map(|away| away.node.clone()).collect();
    let keys = count(facts.damaged_keys, "key");
    let are = are(facts.damaged_keys as usize);
    let act = format!("{keys} {are} damaged: start {}.", list(&down, "and"));
    let why = "A damaged record is replaced once all replicas of its key were asked. Until then requests for it may \
               be refused.";
    Some(start(of(act).because(why), "Now", facts))
}

pub(super) fn alarm(facts: &Facts) -> Option<Finding> {
    if facts.alarms.is_empty() {
        return None;
    }
    let nodes: Vec<NodeId> = facts.alarms.iter().map(|(node, _)| node.clone()).collect();
    let an = if nodes.len() == 1 { "an alarm" } else { "alarms" };
    let act = format!("{} raised {an}.", list(&nodes, "and"));
    let lines = facts.alarms.iter().map(|(node, kinds)| format!("{node}: {}.", kinds.join(", ")));
    let why = lines.collect::<Vec<_>>().join(" ");
    let read = "The node's log says what happened.";
    let finding = Finding::new(Severity::Warn, "alarm", "Data may be at risk.", act);
    let finding = name_files(finding.because(why), facts).advise("Read", read, None);
    let mut kinds = facts.alarms.iter().flat_map(|(_, kinds)| kinds);
    if kinds.clone().all(|kind| STANDING_ALARMS.contains(&kind.as_str())) {
        return Some(finding);
    }
    let done = match kinds.any(|kind| LASTING_ALARMS.contains(&kind.as_str())) {
        true => "Acknowledge the alarm. It does not expire.",
        false => "Acknowledge the alarm. Otherwise it is shown for an hour.",
    };
    let acknowledge = Some("starling cluster acknowledge".into());
    Some(finding.advise("The cause is gone", done, acknowledge))
}

fn name_files(mut finding: Finding, facts: &Facts) -> Finding {
    const MOST: usize = 9;
    for (node, sentence) in facts.files.iter().take(MOST) {
        finding = finding.advise(&format!("On {node}"), sentence, None);
    }
    finding
}
