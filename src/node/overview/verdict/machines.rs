//! Findings about one machine: a starting or sick node, a slow disk, a wrong clock, a dead link, differing settings or releases.

use super::words::{are, list, milliseconds};
use super::{DifferingSetting, Facts, Finding, SickNode, UNREACHED};
use crate::view::Severity;
use starling_peer::messages::{Resource, StartStage};
use starling_types::NodeId;

fn starting(facts: &Facts) -> Option<Finding> {
    let is_stuck = |(_, stage): &&(NodeId, StartStage)| matches!(stage, StartStage::Stuck(_));
    let (id, stage) = facts.starting.iter().find(is_stuck).or(facts.starting.first())?;
    let alike = facts.starting.iter().filter(|(_, other)| other == stage);
    let nodes: Vec<NodeId> = alike.map(|(node, _)| node.clone()).collect();
    let names = list(&nodes, "and");
    let is = are(nodes.len());
    let its = if nodes.len() == 1 { "its" } else { "their" };
    let (severity, data) = match facts.copies.without_quorum {
        0 => (Severity::Warn, facts.data()),
        _ => (Severity::Bad, UNREACHED),
    };
    let of = |code, act| Finding::new(severity, code, data, act);
    let wait = Some(format!("starling cluster wait {id}"));
    let meanwhile = facts.with_stop_warning("Wait until the start has ended", &nodes);
    Some(match stage {
        StartStage::Opening => of("node-opening", format!("{names} {is} opening {its} data, nothing to do."))
            .because("That takes long only after a crash, or with a slow disk. A restart would begin it again.")
            .advise("Wait", meanwhile, wait),
        StartStage::Waiting(why) => of("node-starting", format!("{names} {is} starting."))
            .because(format!("{id} says: {why}."))
            .advise("First", format!("If {id} names a step that applies, take it."), None)
            .advise("Otherwise", meanwhile, wait),
        StartStage::Stuck(why) => of("node-stuck", format!("{names} can't open {its} data yet: remove the cause."))
            .because(format!("{id} says: {why}."))
            .advise("Do", "Unless the node names another remedy, free space on the disk, or connect it again. That needs no restart.", None),
    })
}

/// Reports starting nodes if they are the only reason that data is unreachable.
pub(super) fn quorum_is_starting(facts: &Facts) -> Option<Finding> {
    starting(facts).filter(|_| facts.waits_for_starts())
}

/// Reports starting nodes in all other cases.
pub(super) fn node_starting(facts: &Facts) -> Option<Finding> {
    starting(facts).filter(|_| !facts.waits_for_starts())
}

const CHECK_DISK: &str = "On that machine, see whether another program uses the disk, or whether it is throttled or failing.";
const CHECK_NETWORK: &str = "Look for delays or packet loss between that machine and the others. A node in a distant zone stays aside until it is moved closer.";
const CHECK_PROCESSOR: &str = "On that machine, see whether another program uses the processor, whether a container's CPU limit is reached, or whether it swaps.";

/// Names a sick node and its slow resource.
fn symptom_of(SickNode { node, resource, delays }: &SickNode) -> String {
    let (part, unit) = match resource {
        Resource::DiskWrites => ("disk", "a sync"),
        Resource::DiskReads => ("disk", "a read"),
        Resource::Network => ("network", "a round trip"),
        Resource::Processor => ("processor", "a stall"),
    };
    let Some((own, others)) = delays else {
        return format!("The {part} of {node} is slow or hangs.");
    };
    let own = milliseconds(own.as_millis() as u64);
    let others = milliseconds(others.as_millis().max(1) as u64);
    format!("The {part} of {node} is slow: {own} {unit}, against {others} on other nodes.")
}

pub(super) fn sick_node(facts: &Facts) -> Option<Finding> {
    let first = facts.sick.first()?;
    let nodes: Vec<NodeId> = facts.sick.iter().map(|sick| sick.node.clone()).collect();
    let (code, label, check) = match first.resource {
        Resource::DiskWrites | Resource::DiskReads => ("disk-slow", "The disk", CHECK_DISK),
        Resource::Network => ("network-slow", "The network", CHECK_NETWORK),
        Resource::Processor => ("processor-slow", "The processor", CHECK_PROCESSOR),
    };
    let symptoms: Vec<String> = facts.sick.iter().take(3).map(symptom_of).collect();
    let warning =
        facts.stop_warning(&nodes).map(|it| format!(" Meanwhile, {it}.")).unwrap_or_default();
    let why = format!(
        "Requests go around {}, unless their consistency level needs that copy.{warning} A node returns by itself, within a minute after it has recovered.",
        list(&nodes, "and")
    );
    let finding = Finding::new(Severity::Warn, code, facts.data(), symptoms.join(" "));
    let finding = finding.because(why).advise(label, check, None);
    if !first.resource.is_disk() {
        return Some(finding);
    }
    let stop =
        "If it hangs, stop the node before you replace it. Transitions wait for a running node.";
    Some(finding.advise("Otherwise", stop, None))
}

/// Reports the slow disks of nodes that have not stepped aside.
pub(super) fn slow_disk(facts: &Facts) -> Option<Finding> {
    let mut slow = facts.slow_disks.clone();
    slow.retain(|(id, _)| !facts.is_sick(id));
    let (_, ms) = slow.iter().max_by_key(|(_, ms)| *ms)?;
    let took = milliseconds(*ms);
    let act = match &nodes_of(&slow)[..] {
        [one] => format!("The disk of {one} is slow: {took} a sync."),
        several => format!("The disks of {} are slow: up to {took} a sync.", list(several, "and")),
    };
    let finding = Finding::new(Severity::Warn, "disk-slow", facts.data(), act);
    let finding = finding
        .because("Writes that need this disk wait for it, and so do reads of the same keys.");
    Some(finding.advise("The disk", CHECK_DISK, None))
}

pub(super) fn dead_link(facts: &Facts) -> Option<Finding> {
    let (one, other) = facts.dead_links.first()?;
    let act = format!("The link between {one} and {other} is dead: check the network.");
    let rest = facts
        .dead_links
        .iter()
        .skip(1)
        .map(|(one, other)| format!(" So is the link between {one} and {other}."));
    let why = format!(
        "Both nodes run, and requests go through the other nodes.{}",
        rest.take(4).collect::<String>()
    );
    let look = format!(
        "The routes and firewalls between the peer ports of {one} and {other}, in both directions."
    );
    let finding = Finding::new(Severity::Warn, "dead-link", facts.data(), act);
    Some(finding.because(why).advise("Look at", look, None))
}

pub(super) fn wrong_clock(facts: &Facts) -> Option<Finding> {
    let (_, ms) = facts.wrong_clocks.iter().max_by_key(|(_, ms)| ms.unsigned_abs())?;
    let by = milliseconds(ms.unsigned_abs());
    let way = if *ms > 0 { "ahead" } else { "behind" };
    let act = match &nodes_of(&facts.wrong_clocks)[..] {
        [one] => format!("The clock of {one} is {by} {way}: correct it."),
        several => {
            format!("The clocks of {} are wrong by up to {by}: correct them.", list(several, "and"))
        }
    };
    let why = "Most nodes outvote a clock that is wrong by more than half a second. Otherwise values with a ttl expire at the \
               wrong time, and in buckets that use lww, an older write can win.";
    let finding = Finding::new(Severity::Warn, "clock-wrong", facts.data(), act).because(why);
    let check = match facts.nodes.len() - facts.down.len().min(facts.nodes.len()) {
        0..=2 => {
            "Of two clocks, either can be the wrong one. On both machines, see whether the time is synchronised."
        }
        _ => "On that machine, see whether the time is synchronised.",
    };
    Some(finding.advise("The clock", check, Some("timedatectl".into())))
}

/// The most settings whose values a finding shows.
const MAX_SHOWN_SETTINGS: usize = 4;

pub(super) fn settings_differ(facts: &Facts) -> Option<Finding> {
    let settings = &facts.differing_settings;
    if settings.is_empty() {
        return None;
    }
    let names: Vec<&String> = settings.iter().map(|setting| &setting.name).collect();
    let act = format!("The nodes differ in {}: give all the same value.", list(&names, "and"));
    let values: Vec<String> = settings.iter().take(MAX_SHOWN_SETTINGS).map(values_of).collect();
    let why = format!("{} So the cluster behaves differently from node to node.", values.join(" "));
    let finding = Finding::new(Severity::Warn, "settings-differ", facts.data(), act).because(why);
    Some(finding.advise(
        "The settings",
        "Correct them, and restart those nodes one at a time.",
        None,
    ))
}

fn values_of(DifferingSetting { name, values }: &DifferingSetting) -> String {
    let each = values.iter().map(|(value, nodes)| format!("{value} on {}", list(nodes, "and")));
    format!("{name} is {}.", each.collect::<Vec<_>>().join("; "))
}

fn nodes_of<T>(all: &[(NodeId, T)]) -> Vec<NodeId> {
    all.iter().map(|(node, _)| node.clone()).collect()
}

pub(super) fn long_work(facts: &Facts) -> Option<Finding> {
    let ((id, work), others) = facts.long_work.split_first()?;
    let mut others: Vec<&NodeId> = others.iter().map(|(it, _)| it).filter(|it| *it != id).collect();
    others.dedup();
    let also = match others.len() {
        0 => String::new(),
        count => format!(" {} {} busy too.", list(&others, "and"), are(count)),
    };
    let why = "Requests are still served. Comparisons of replicas may wait for this work.";
    let finding =
        Finding::new(Severity::Info, "long-work", facts.data(), format!("{id} is {work}.{also}"));
    let command = Some("starling cluster status --tasks".into());
    Some(finding.because(why).advise("Details", "Each node lists its own work.", command))
}

/// Reports the nodes whose release can't work with this node's.
pub(super) fn other_release(facts: &Facts) -> Option<Finding> {
    if facts.other_releases.is_empty() {
        return None;
    }
    let nodes = list(&facts.other_releases, "and");
    let act = format!("The release on {nodes} can't work with that on {}: upgrade.", facts.this());
    let (severity, data) = match facts.copies.without_quorum {
        0 => (Severity::Warn, facts.data()),
        _ => (Severity::Bad, UNREACHED),
    };
    let why = "These releases refuse each other's calls. At consistency=one, each side still serves its own copies.";
    let finding = Finding::new(severity, "other-release", data, act).because(why);
    let how = "Stop each node that has the older release, and start it with the newer one. See docs/upgrades.md.";
    Some(finding.advise("Now", how, None))
}
