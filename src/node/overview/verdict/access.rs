//! Nodes that let in more than the cluster should.

use super::words::list;
use super::{Facts, Finding};
use crate::view::Severity;
use starling_types::{AuthMode, NodeId};

/// Reports the nodes whose `auth` is below that of another node.
pub(super) fn more_open(facts: &Facts) -> Option<Finding> {
    let strictest = strictest(facts)?;
    let laxer = facts.auth.iter().filter(|(_, auth)| *auth < strictest);
    let laxer: Vec<NodeId> = laxer.map(|(node, _)| node.clone()).collect();
    if laxer.is_empty() {
        return None;
    }
    let nodes = list(&laxer, "and");
    let mode = strictest.name();
    let act = format!("Set auth = \"{mode}\" on {nodes}: other nodes are less open.");
    let why = format!(
        "Whoever reaches {} needs no token, and can read and delete the data of all nodes.",
        list(&laxer, "or")
    );
    Some(Finding::new(Severity::Warn, "auth-differs", facts.data(), act).because(why))
}

/// Reports the members without credentials, in a cluster that enforces tokens.
pub(super) fn without_credentials(facts: &Facts) -> Option<Finding> {
    let is_enforced = strictest(facts) == Some(AuthMode::Enforce);
    if !is_enforced || facts.nodes.len() < 2 || facts.without_credentials.is_empty() {
        return None;
    }
    let act = format!("Give {} a cluster.secret.", list(&facts.without_credentials, "and"));
    let why = "Until all nodes have credentials, they can't prove who they are, and no node can join or be replaced.";
    let step = "Set cluster.secret = [\"\", \"SECRET\"] on all nodes, and restart one after the other. This makes a secret:";
    let finding = Finding::new(Severity::Warn, "no-credentials", facts.data(), act).because(why);
    Some(finding.advise("Now", step, Some("head -c 32 /dev/urandom | base64".into())))
}

fn strictest(facts: &Facts) -> Option<AuthMode> {
    facts.auth.iter().map(|(_, auth)| *auth).max()
}
