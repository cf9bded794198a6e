//! Situations in which all data is safe, and someone should do something.

use super::losses::are_emptied_to_blame;
use super::words::{are, count, list, size, span};
use super::{ExpiredBytes, Facts, Finding, TOO_FEW};
use crate::view::Severity;
use starling_types::NodeId;

pub(super) fn writes_refused(facts: &Facts) -> Option<Finding> {
    let (nodes, what, text) = match (&facts.full[..], &facts.failing[..]) {
        ([], []) => return None,
        // `losses::disks_full` already reports this.
        _ if facts.copies.unwritable > 0 => return None,
        ([], failing) => (
            failing,
            "look at",
            "The node's log says whether the disk fails or hangs. Reads of its data go on.",
        ),
        (full, _) => (
            full,
            "free",
            "Make room on it, or add a node: then each holds less. Reads of its data go on.",
        ),
    };
    let (refuse, disk) =
        if nodes.len() == 1 { ("refuses", "its disk") } else { ("refuse", "their disks") };
    let act = format!("{} {refuse} writes: {what} {disk}.", list(nodes, "and"));
    let finding = Finding::new(Severity::Warn, "writes-refused", facts.data(), act);
    let why = "Writes go on as long as the other replicas of a partition are a quorum.";
    Some(name_expired(finding.because(why).advise("The disk", text, None), facts))
}

/// Adds the expired values to the advice for a full disk.
pub(super) fn name_expired(finding: Finding, facts: &Facts) -> Finding {
    let Some(expired) = facts.expired.as_ref().filter(|_| !facts.full.is_empty()) else {
        return finding;
    };
    let ExpiredBytes { bucket, sites, .. } = expired;
    let when = if expired.has_documents {
        "within two days"
    } else if expired.may_hurry {
        "within minutes"
    } else {
        "after gc_grace"
    };
    let mut text =
        format!("They take {} in bucket {bucket}, and are freed {when}.", size(expired.bytes));
    let down = facts.stopped();
    if !down.is_empty() {
        text += &format!(" That waits for {}, which {} down.", list(&down, "and"), are(down.len()));
    }
    let behind = facts.wrong_clocks.iter().filter(|(_, ahead_ms)| *ahead_ms < 0);
    let behind = Vec::from_iter(behind.map(|(node, _)| node));
    if !behind.is_empty() {
        text += &format!(
            " A clock that is behind delays that: correct the clock of {}.",
            list(&behind, "and")
        );
    }
    let mut everywhere = String::new();
    if !sites.is_empty() {
        let sites = list(sites, "and");
        text +=
            &format!(" It needs all nodes at {sites} too: see `starling cluster status` there.");
        everywhere = format!(", here and at {sites}");
    }
    text += &format!(
        " With --yes, this command frees them now, but it also deletes the bucket's live keys{everywhere}."
    );
    finding.advise("Expired values", &text, Some(format!("starling bucket clear {bucket}")))
}

pub(super) fn history_stopped(facts: &Facts) -> Option<Finding> {
    let history = facts.history.as_ref().filter(|history| !history.stopped.is_empty())?;
    let act = format!(
        "The history of {} has stopped: see whether its recorder runs.",
        list(&history.stopped, "and")
    );
    let why = format!(
        "The latest moment is at least {} old. Later mistakes can't be undone, and a lost cluster would lack later writes.",
        span(history.age_seconds)
    );
    let finding = Finding::new(Severity::Warn, "history-stopped", facts.data(), act).because(why);
    let finding = finding.advise("Look at", "The log of `starling backup follow`. It needs a token with the right admin to report to the cluster.", None);
    Some(finding.advise(
        "It was stopped for good",
        "The cluster then expects no history until a recorder reports one.",
        Some("starling cluster acknowledge".into()),
    ))
}

pub(super) fn node_down(facts: &Facts) -> Option<Finding> {
    let mut down = facts.stopped();
    down.retain(|id| {
        !facts.restored.contains(id) && facts.moved.iter().all(|(moved, _)| moved != id)
    });
    down.retain(|node| !facts.is_starting(node));
    let id = down.first().filter(|_| facts.copies.without_quorum == 0)?;
    let act = format!("Start {} again.", list(&down, "and"));
    let (fewest, wanted) = facts.copies.fewest;
    let why = format!(
        "{} Requests are still served: every partition has at least {fewest} of its {wanted} copies.",
        facts.away()
    );
    let replace = format!("starling cluster apply --replace {id}=NEW --dead {id} --yes");
    let finding = Finding::new(Severity::Warn, "node-down", facts.data(), act).because(why);
    let finding = finding.advise(
        "It has stopped",
        "Start its process, as it was started before. It receives the missed writes by itself. If the process runs, \
         the node is cut off: repair the network.",
        None,
    );
    let finding = finding.advise(
        "Its disk is lost",
        "Start it on its machine with its usual settings and --rebuild. That empties its data directory, so first read \
         its log, and keep a copy of what is left. The others fill it again. A node that joined by invitation needs \
         a new invitation instead of --rebuild.",
        Some("starling server --rebuild".into()),
    );
    let new = "Stop its machine. Then start a new node with `--join`, and give it the place.";
    Some(finding.advise("It is gone for good", new, Some(replace)))
}

/// Reports a node that has a new address, but is unreachable there.
pub(super) fn node_moved(facts: &Facts) -> Option<Finding> {
    let (id, address) = facts.moved.first()?;
    let act = format!("{id} runs at {address}, and is not reached there: check the network.");
    let why = format!(
        "{id} calls from a new address. The others use that address once it has answered there."
    );
    let look = format!(
        "The setting advertise_peer of {id}, and the firewalls between {} and {address}.",
        facts.this()
    );
    Some(
        Finding::new(Severity::Warn, "node-moved", facts.data(), act)
            .because(why)
            .advise("Look at", look, None),
    )
}

/// A node that was started from a snapshot, and waits for the others.
pub(super) fn node_restored(facts: &Facts) -> Option<Finding> {
    let id = facts.restored.first()?;
    let act = format!("{id} runs on an older copy of its data: keep all other nodes running.");
    let why = format!(
        "{id} serves once the other replicas have answered. Then it receives what it lacks."
    );
    let look = format!("The log of {id} names the nodes that it waits for.");
    Some(
        Finding::new(Severity::Warn, "node-restored", facts.data(), act)
            .because(why)
            .advise("Look at", look, None),
    )
}

/// A process that was started with the name of a node that runs.
pub(super) fn same_name(facts: &Facts) -> Option<Finding> {
    let id = facts.namesakes.first()?;
    let act = format!("A second node calls itself {id}: start it with an --id of its own.");
    let finding = Finding::new(Severity::Warn, "same-name", facts.data(), act);
    let why = format!(
        "{id} is up, and keeps its data. The second one holds nothing, and waits to be added."
    );
    Some(finding.because(why))
}

/// The command that reassigns the partitions of nodes that a forced recovery has declared lost.
pub(super) const SEND_LOST_AWAY: &str = "starling cluster apply --accept-loss --yes --wait";
/// Describes the effect of `SEND_LOST_AWAY`.
pub(super) const REFILLED: &str = "All partitions get their copies again.";

/// The command with which nodes that have lost their disks replace themselves.
pub(super) fn take_back(emptied: &[NodeId], more: &str) -> String {
    let places: Vec<String> = emptied.iter().map(|id| format!("--replace {id}={id}")).collect();
    format!("starling cluster apply {}{more} --yes", places.join(" "))
}

/// Reports nodes whose data is gone, so that a restart does not help.
pub(super) fn node_lost(facts: &Facts) -> Option<Finding> {
    let of = |act: String| Finding::new(Severity::Warn, "node-lost", facts.data(), act);
    if let Some(id) = &facts.to_rebuild {
        let why = format!(
            "{id} was declared dead with the data directory that it runs on. --rebuild empties it, so keep a copy."
        );
        return Some(of(format!("Start {id} once with --rebuild.")).because(why));
    }
    if let Some(id) = facts.emptied.first() {
        // A finding in `losses` already reports this.
        if are_emptied_to_blame(facts) {
            return None;
        }
        let command = Some(take_back(&facts.emptied, ""));
        let act = match facts.emptied.len() {
            1 => format!("Give {id} back its place: its disk was lost."),
            _ => format!(
                "Give {} back their places: their disks were lost.",
                list(&facts.emptied, "and")
            ),
        };
        let why = format!(
            "{id} runs with an empty data directory, and serves nothing until then. If its disk is only not mounted, \
             stop {id} instead, mount the disk, and start {id} again."
        );
        return Some(of(act).because(why).advise("Do", "The others then fill it again.", command));
    }
    let given_up = &facts.given_up;
    if given_up.is_empty() {
        return None;
    }
    let act = format!(
        "Remove {}: {} lost.",
        list(given_up, "and"),
        if given_up.len() == 1 { "it is" } else { "they are" }
    );
    let command = match facts.lacks_consent {
        true => format!("starling cluster apply --dead {} --yes --wait", given_up[0]),
        false => SEND_LOST_AWAY.into(),
    };
    let why = "Partitions are still assigned to the lost nodes.";
    Some(of(act).because(why).advise("Do", REFILLED, Some(command)))
}

pub(super) fn too_few_nodes(facts: &Facts) -> Option<Finding> {
    if facts.nodes_lacking == 0 {
        return None;
    }
    let act = format!("Add {}.", count(facts.nodes_lacking as u64, "more node"));
    let (fewest, wanted) = facts.copies.fewest;
    let risk = match fewest {
        0 | 1 => "If a disk is lost, so is data.",
        _ => "The data survives fewer disk failures than intended.",
    };
    let why = format!("Some data has only {fewest} of {wanted} copies. {risk}");
    let finding = Finding::new(Severity::Warn, "too-few-nodes", TOO_FEW, act).because(why);
    let command = Some("starling cluster apply --join NAME --yes".into());
    let how = "Start a node with an empty data directory, with `--join`, and without `initial_nodes`. Then add it to the \
               cluster. With TLS, it needs a certificate: see `starling cluster invite`.";
    Some(finding.advise("How", how, command))
}

pub(super) fn repairing(facts: &Facts) -> Option<Finding> {
    let (id, work) = facts.repairs.first()?;
    let why = "Until that ends, some writes have only the copies that their consistency level required. Requests are \
               still served.";
    let finding =
        Finding::new(Severity::Info, "repairing", "Copies differ.", format!("{id} is {work}."));
    let command = Some("starling cluster repair --wait".into());
    Some(finding.because(why).advise("Wait", "It ends when all copies are equal.", command))
}

pub(super) fn not_compared(facts: &Facts) -> Option<Finding> {
    let (one, other) = facts.uncompared.first()?;
    let act = format!("{one} can't compare with {other}.");
    let more = match facts.uncompared.len() - 1 {
        0 => String::new(),
        more => format!(" The same applies to {}.", count(more as u64, "more pair")),
    };
    let why = format!(
        "Both are up, and their copies were not proven to be the same for more than ten minutes.{more}"
    );
    let finding =
        Finding::new(Severity::Warn, "not-compared", "Copies may differ.", act).because(why);
    let look = format!("The log of {one}, and the network between the two.");
    let command = Some("starling cluster repair --wait".into());
    Some(finding.advise("Look at", look, None).advise(
        "Try again",
        "It compares all nodes now.",
        command,
    ))
}

pub(super) fn overloaded(facts: &Facts) -> Option<Finding> {
    let nodes = &facts.overloaded;
    if nodes.is_empty() {
        return None;
    }
    let (turn, it) = if nodes.len() == 1 { ("turns", "it") } else { ("turn", "they") };
    let act = format!(
        "{} {turn} requests away: {it} {} overloaded.",
        list(nodes, "and"),
        are(nodes.len())
    );
    let why = "Clients get 429 for a part of their requests. Those that try again after a pause lose nothing. This warning stays for up to a minute after the last 429.";
    let finding = Finding::new(Severity::Warn, "overloaded", facts.data(), act).because(why);
    let finding = finding.advise("Spread", "Spread the clients evenly over all nodes.", None);
    Some(finding.advise("Grow", "Add nodes, or faster disks.", None))
}
