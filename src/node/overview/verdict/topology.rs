//! Findings about transitions, and about situations that resolve themselves.

use super::words::{are, list, size, span};
use super::{Change, Facts, Finding};
use crate::view::{AdviceView, Severity};
use starling_types::NodeId;

/// The beginning of the command that declares a node dead.
const GIVE_UP: &str = "starling cluster apply --dead";

const GOES_ON: &str = "Declare it dead. The transition then goes on, and keeps what it has copied.";

impl Change {
    /// Whether the transition is worth finishing once a node is declared dead.
    fn goes_on_without(&self, node: &NodeId) -> bool {
        self.joining != [node.clone()]
    }
}

/// Replaces advice that would begin a transition while one runs: the cluster would refuse it.
pub(super) fn put_abort_first(advice: &mut Vec<AdviceView>, facts: &Facts) {
    let begins_transition = |advice: &AdviceView| {
        let command = advice.command.as_deref().unwrap_or_default();
        let gives_up = command.starts_with(GIVE_UP) && !command.contains("--replace");
        ["starling cluster apply", "starling server --rebuild"]
            .iter()
            .any(|it| command.starts_with(it))
            && !gives_up
    };
    let is_running = facts.change.as_ref().is_some_and(|change| !change.is_ending);
    let Some(last) = advice.iter().rposition(begins_transition).filter(|_| is_running) else {
        return;
    };
    let change = facts.change.as_ref().expect("it is running");
    let dead = change.waits_for.iter().find(|id| {
        let command = advice[last].command.as_deref().unwrap_or_default();
        change.goes_on_without(id) && command.contains(&format!("--dead {id} "))
    });
    let (text, command) = match dead {
        Some(id) => (format!("Stop its machine. {GOES_ON}"), format!("{GIVE_UP} {id} --yes")),
        None => (
            "A transition is running, and no other can begin. Wait for its end, or abort it if it is stuck. \
             The next step is then shown here."
                .into(),
            "starling cluster abort".into(),
        ),
    };
    advice[last].text = text;
    advice[last].command = Some(command);
    advice.retain(|advice| !begins_transition(advice));
}

pub(super) fn stuck(facts: &Facts) -> Option<Finding> {
    let change = facts.change.as_ref().filter(|change| !change.waits_for.is_empty())?;
    let names = list(&change.waits_for, "and");
    let id = change.waits_for.first()?;
    let act = format!("The transition waits for {names}.");
    let finding = Finding::new(Severity::Warn, "change-stuck", facts.data(), act);
    let why = format!("{names} {} down. Requests are still served.", are(change.waits_for.len()));
    let finding = finding.because(why).advise(
        "It will come back",
        "Start it, and the transition continues.",
        None,
    );
    Some(match change.is_ending {
        true => finding.advise(
            "It never will",
            "Declare it dead, so that the cluster no longer waits for it to drop its old data.",
            Some(format!("{GIVE_UP} {id} --yes")),
        ),
        false if change.goes_on_without(id) => {
            finding.advise("It never will", GOES_ON, Some(format!("{GIVE_UP} {id} --yes")))
        }
        false if change.joining.contains(id) => finding.advise(
            "It never will",
            "Go back: the layout is then as it was before.",
            Some("starling cluster abort".into()),
        ),
        false => finding.advise(
            "It never will",
            format!("Go back, and apply the change again with `--dead {id}`."),
            Some("starling cluster abort".into()),
        ),
    })
}

pub(super) fn node_filling(facts: &Facts) -> Option<Finding> {
    if facts.filling.is_empty() {
        return None;
    }
    let names = list(&facts.filling, "and");
    let count = facts.filling.len();
    let act =
        facts.with_stop_warning(&format!("{names} {} being filled", are(count)), &facts.filling);
    let (fewest, wanted) = facts.copies.fewest;
    let why = format!(
        "Until then some partitions have {fewest} of their {wanted} copies. {}",
        facts.change.as_ref().map_or_else(String::new, progress)
    );
    Some(Finding::new(Severity::Warn, "node-filling", facts.data(), act).because(why.trim_end()))
}

pub(super) fn running(facts: &Facts) -> Option<Finding> {
    let change = facts.change.as_ref().filter(|change| change.waits_for.is_empty())?;
    let joining: Vec<_> =
        change.joining.iter().filter(|node| !facts.filling.contains(node)).cloned().collect();
    let act = match (&joining[..], &change.leaving[..]) {
        // Another finding already reports this transition.
        ([], []) if !change.joining.is_empty() => return None,
        _ if change.is_ending => "A transition is ending".into(),
        ([], []) => "Data is moving".into(),
        ([], leaving) => format!("{} {} leaving", list(leaving, "and"), are(leaving.len())),
        (joining, _) => format!("{} {} joining", list(joining, "and"), are(joining.len())),
    };
    let act = format!("{act}, nothing to do.");
    let why = format!("{} Requests are still served.", progress(change));
    Some(Finding::new(Severity::Info, "change-running", facts.data(), act).because(why))
}

pub(super) fn dropping(facts: &Facts) -> Option<Finding> {
    let bucket = facts.dropping.as_ref()?;
    let down: Vec<_> = facts.down.iter().map(|away| away.node.clone()).collect();
    let (severity, act) = match &down[..] {
        [] => (Severity::Info, format!("Bucket {bucket} is being dropped, nothing to do.")),
        _ => (
            Severity::Warn,
            format!("The drop of bucket {bucket} waits for {}.", list(&down, "and")),
        ),
    };
    let why = "The bucket refuses all requests until every node has removed it.";
    Some(Finding::new(severity, "bucket-dropping", facts.data(), act).because(why))
}

fn progress(change: &Change) -> String {
    if change.is_ending {
        return "Former holders are dropping their data.".into();
    }
    let Change { partitions_done: done, partitions_total: total, .. } = change;
    if change.is_comparing {
        return "The data is copied. The new replicas are being compared with the old ones.".into();
    }
    if *total == 0 {
        return "It has just begun.".into();
    }
    let eta = change.eta_seconds.map_or_else(String::new, |s| format!(", about {} to go", span(s)));
    format!("{done} of {total} partitions are copied ({}){eta}.", size(change.bytes_moved))
}

pub(super) fn candidate(facts: &Facts) -> Option<Finding> {
    let names = list(&facts.candidates, "and");
    let finding = |act| Finding::new(Severity::Info, "candidate", facts.data(), act);
    let joins: Vec<String> = facts.candidates.iter().map(|id| format!("--join {id}")).collect();
    let command = Some(format!("starling cluster apply {} --yes", joins.join(" ")));
    match facts.candidates.len() {
        0 => None,
        1 => Some(
            finding(format!("{names} waits to be added."))
                .because("It holds nothing until then.")
                .advise("Add it", "Its share of the data then moves to it.", command),
        ),
        _ => Some(
            finding(format!("{names} wait to be added."))
                .because("They hold nothing until then.")
                .advise("Add them", "In one transition, the data moves only once.", command),
        ),
    }
}

pub(super) fn suspect(facts: &Facts) -> Option<Finding> {
    let count = facts.suspects.len();
    if count == 0 {
        return None;
    }
    let act =
        format!("{} {} slow to answer: wait 5 seconds.", list(&facts.suspects, "and"), are(count));
    let why = "By then it has answered, or counts as down.";
    Some(Finding::new(Severity::Info, "suspect", facts.data(), act).because(why))
}

pub(super) fn catching_up(facts: &Facts) -> Option<Finding> {
    let mut nodes = facts.catching_up.clone();
    nodes.retain(|id| !facts.is_sick(id));
    let count = nodes.len();
    if count == 0 {
        return None;
    }
    let act = format!("{} {} catching up, nothing to do.", list(&nodes, "and"), are(count));
    let why = "Other nodes are delivering the missed writes.";
    Some(Finding::new(Severity::Info, "catching-up", facts.data(), act).because(why))
}
