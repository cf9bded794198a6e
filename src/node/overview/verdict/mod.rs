//! Computes the verdict: whether all data is safe, and what the operator should do.
//!
//! Each situation is a function that returns a finding if it applies. They are ordered by importance. The first finding
//! becomes the verdict's sentence, and the others are listed after it.

mod access;
mod certificates;
mod exact;
mod facts;
mod indexes;
mod losses;
mod machines;
mod quotas;
mod sites;
#[cfg(test)]
mod tests;
mod tokens;
mod topology;
mod troubles;
mod words;

pub(super) use facts::{
    Away, Change, CopiesLeft, DifferingSetting, ExpiredBytes, ExpiringToken, Facts, GroupFacts,
    OfferedCopy, PullFacts, SickNode, UnreadyIndex,
};

use crate::view::{AdviceView, Severity, VerdictView};
use starling_types::NodeId;

const SAFE: &str = "All data is safe.";

/// The data's status if too few nodes are reachable.
const UNREACHED: &str = "Data can't be reached.";

/// The data's status while there are fewer nodes than N.
const TOO_FEW: &str = "Too few copies.";

/// The report about one situation.
struct Finding {
    severity: Severity,
    code: &'static str,
    /// The status of the data.
    data: &'static str,
    /// The action to take, or the current activity.
    act: String,
    why: String,
    advice: Vec<AdviceView>,
    has_lost_disks: bool,
}

/// All situations except a healthy cluster, the worst first.
const SITUATIONS: &[fn(&Facts) -> Option<Finding>] = &[
    losses::not_ready,
    certificates::expired,
    machines::other_release,
    machines::quorum_is_starting,
    losses::cut_off,
    losses::no_quorum,
    losses::writes_blocked,
    losses::disks_full,
    exact::disputed,
    exact::lost,
    exact::without_majority,
    exact::cut_apart,
    exact::too_few_copies,
    losses::damaged_keys,
    losses::alarm,
    troubles::writes_refused,
    troubles::node_down,
    troubles::node_moved,
    troubles::node_restored,
    troubles::same_name,
    troubles::node_lost,
    sites::rolled_back,
    machines::node_starting,
    topology::stuck,
    topology::node_filling,
    machines::dead_link,
    machines::wrong_clock,
    machines::sick_node,
    machines::slow_disk,
    machines::settings_differ,
    indexes::failed,
    topology::running,
    topology::dropping,
    exact::unsettled,
    troubles::too_few_nodes,
    troubles::repairing,
    troubles::not_compared,
    troubles::history_stopped,
    access::more_open,
    access::without_credentials,
    certificates::expires,
    tokens::expires,
    troubles::overloaded,
    quotas::exceeded,
    sites::stuck,
    sites::behind,
    sites::not_pulled,
    sites::wrong_clock,
    indexes::building,
    machines::long_work,
    topology::candidate,
    topology::suspect,
    topology::catching_up,
];

/// Computes the verdict from the facts.
pub(super) fn verdict(facts: &Facts) -> VerdictView {
    let mut findings = SITUATIONS.iter().filter_map(|situation| situation(facts));
    let mut first = findings.next().unwrap_or_else(|| healthy(facts));
    topology::put_abort_first(&mut first.advice, facts);
    exact::name_unreached(&mut first, facts);
    // If the first finding is `Unknown`, the others are unreliable.
    let others: Vec<Finding> =
        findings.take_while(|_| first.severity != Severity::Unknown).collect();
    let worst = others.iter().map(|finding| finding.severity).fold(first.severity, Ord::max);
    let mut also: Vec<String> = others.into_iter().map(|finding| finding.beside(facts)).collect();
    if !facts.silent.is_empty() && facts.unready.is_none() {
        let silent = words::list(&facts.silent, "and");
        also.push(format!("No status from {silent}, which may be busy."));
    }
    if !facts.open.is_empty() && facts.unready.is_none() {
        let open = words::list(&facts.open, "and");
        let serve = if facts.open.len() == 1 { "serves" } else { "serve" };
        also.push(format!(
            "{open} {serve} anyone who can connect, without a token: see the setting auth."
        ));
    }
    if let Some((one, other)) = &facts.at_odds {
        also.push(format!(
            "{other} refuses the contexts that clients have from {one}: give all nodes the same cluster.secret."
        ));
    }
    VerdictView {
        severity: first.severity,
        worst,
        code: first.code.into(),
        sentence: format!("{} {}", first.data, first.act),
        why: first.why,
        advice: first.advice,
        also,
        lost_disks: first.has_lost_disks,
    }
}

impl Finding {
    fn new(severity: Severity, code: &'static str, data: &'static str, act: String) -> Self {
        Self {
            severity,
            code,
            data,
            act,
            why: String::new(),
            advice: Vec::new(),
            has_lost_disks: false,
        }
    }

    fn because(mut self, why: impl Into<String>) -> Self {
        self.why = why.into();
        self
    }

    /// Adds a suggested action.
    fn advise(mut self, label: &str, text: impl Into<String>, command: Option<String>) -> Self {
        self.advice.push(AdviceView { label: label.into(), text: text.into(), command });
        self
    }

    /// The text for a secondary finding. It omits a default opening such as "All data is safe.", which would repeat or
    /// contradict the main finding.
    fn beside(self, facts: &Facts) -> String {
        let act = self.act.replace(", nothing to do", "");
        if self.data == facts.data() { act } else { format!("{} {act}", self.data) }
    }
}

impl Facts {
    /// The data's default status, if no finding has a worse one.
    fn data(&self) -> &'static str {
        if self.has_too_few_places { TOO_FEW } else { SAFE }
    }

    /// Whether a node has stepped aside. Its finding then also explains its lag.
    fn is_sick(&self, node: &NodeId) -> bool {
        self.sick.iter().any(|sick| sick.node == *node)
    }

    /// The nodes whose certificates have expired.
    fn expired(&self) -> impl Iterator<Item = &NodeId> {
        let expired = self.certificates.iter().filter(|(_, seconds)| *seconds <= 0);
        expired.map(|(node, _)| node)
    }

    /// The nodes that are down, except running nodes that are only cut off by expired certificates or by their release.
    fn stopped(&self) -> Vec<NodeId> {
        let has_expired = |node: &NodeId| self.expired().any(|expired| expired == node);
        if self.this.as_ref().is_some_and(has_expired) {
            return Vec::new();
        }
        let down = self.down.iter().map(|away| &away.node);
        down.filter(|node| !has_expired(node) && !self.other_releases.contains(node))
            .cloned()
            .collect()
    }

    /// Whether nodes count as down only because of expired certificates or of their release.
    fn is_kept_apart(&self) -> bool {
        !self.down.is_empty() && self.stopped().is_empty()
    }

    fn is_starting(&self, node: &NodeId) -> bool {
        self.starting.iter().any(|(starting, _)| starting == node)
    }

    /// Whether partitions lack a quorum, and will have it when the starting nodes serve.
    fn waits_for_starts(&self) -> bool {
        let are_all_starting =
            !self.down.is_empty() && self.down.iter().all(|away| self.is_starting(&away.node));
        let is_one_enough = self.copies.rescuers.iter().any(|node| self.is_starting(node));
        self.copies.without_quorum > 0 && (are_all_starting || is_one_enough)
    }

    /// Tells which running nodes have to stay, apart from the `subjects` of a finding. `None` if any of them may stop.
    fn stop_warning(&self, subjects: &[NodeId]) -> Option<String> {
        let is_down = |node: &NodeId| self.down.iter().any(|away| away.node == *node);
        let others = self.nodes.iter().filter(|node| !subjects.contains(node) && !is_down(node));
        let (free, needed): (Vec<_>, Vec<_>) =
            others.partition(|node| self.may_stop.contains(node));
        match (&free[..], &needed[..]) {
            (_, []) => None,
            ([], _) if subjects.is_empty() => Some("stop no node".into()),
            ([], _) => Some("stop no other node".into()),
            _ => Some(format!("keep {} running", words::list(&needed, "and"))),
        }
    }

    /// Ends a sentence with the warning against stops, if there is one.
    fn with_stop_warning(&self, sentence: &str, subjects: &[NodeId]) -> String {
        match self.stop_warning(subjects) {
            Some(warning) => format!("{sentence}: {warning}."),
            None => format!("{sentence}."),
        }
    }

    fn this(&self) -> &str {
        self.this.as_ref().map_or("this node", |node| node.as_str())
    }

    /// Lists the other nodes that the operator can ask.
    fn elsewhere(&self) -> String {
        match &self.elsewhere[..] {
            [] => "No other node is known.".into(),
            others => format!("{}.", others.join(", ")),
        }
    }

    /// Describes which nodes are down, and for how long.
    fn away(&self) -> String {
        let away = self.down.iter().map(|Away { node, seconds }| match seconds {
            Some(seconds) => format!("{node} has been down for {}.", words::span(*seconds)),
            None => format!("{node} is down."),
        });
        away.collect::<Vec<_>>().join(" ")
    }
}

fn healthy(facts: &Facts) -> Finding {
    let (_, wanted) = facts.copies.fewest;
    let nodes = words::count(facts.nodes.len() as u64, "node");
    let copies =
        if wanted == 1 { "its only copy".into() } else { format!("all its {wanted} copies") };
    let why = format!("Every partition has {copies}, on {nodes}.");
    Finding::new(Severity::Ok, "healthy", facts.data(), "Nothing to do.".into()).because(why)
}
