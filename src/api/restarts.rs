//! Explains from a cluster's view what a restart waits for.

use super::cluster::{ClusterView, NodeRole, NodeState, NodeView};

impl ClusterView {
    /// All nodes except the candidates.
    pub fn members(&self) -> impl Iterator<Item = &NodeView> {
        self.nodes.iter().filter(|node| node.role != NodeRole::Candidate)
    }

    /// The responding node. A node with a new disk is listed twice, and its present entry comes last.
    pub fn own_entry(&self) -> Option<&NodeView> {
        self.nodes.iter().rfind(|node| node.id == self.this_node)
    }

    /// The reason why quorums can't rely on the node yet.
    pub fn why_unhealthy(&self, node: &NodeView) -> Option<String> {
        node.refusal().or_else(|| self.why_incomplete(node))
    }

    /// The reason why the node's stop would cost a quorum, if a wait can change that. In a healthy cluster of one or
    /// two nodes, `may_stop` stays false for ever.
    pub fn why_needed(&self, node: &NodeView) -> Option<String> {
        if node.may_stop {
            return None;
        }
        // Nodes before release 0.7.0 name no cause.
        let cause = node.stop_waits_while.clone().or_else(|| self.unhealthy_beside(node))?;
        Some(format!("{} can't stop while {cause}", node.id))
    }

    /// Names another node that is unhealthy, or a dead link. A node that refuses writes does not wait for others that do.
    pub fn unhealthy_beside(&self, node: &NodeView) -> Option<String> {
        let takes_writes = node.refusal().is_none();
        let why = |other: &NodeView| {
            other.refusal().filter(|_| takes_writes).or_else(|| self.why_incomplete(other))
        };
        let mut others = self.members().filter(|other| other.id != node.id);
        others.find_map(why).or_else(|| self.members().find_map(NodeView::dead_link))
    }

    fn why_incomplete(&self, node: &NodeView) -> Option<String> {
        node.why_lacking().or_else(|| node.unreported()).or_else(|| self.damaged(node))
    }

    /// Names a node whose damaged keys count towards no read yet. No wait helps while a node is down, or if a key is lost.
    fn damaged(&self, node: &NodeView) -> Option<String> {
        let keys = node.status.as_ref()?.damaged_keys;
        let is_under_way = self.members().all(|it| it.state == NodeState::Up)
            && self.verdict.as_ref().is_some_and(|it| it.code != "damaged-keys");
        (keys > 0 && is_under_way).then(|| format!("{} is replacing damaged records", node.id))
    }
}

impl NodeView {
    /// Whether the node is down, and not starting either.
    pub fn needs_start(&self) -> bool {
        self.state == NodeState::Down && !self.starting
    }

    /// The reason why the node is not a full replica yet.
    pub fn why_behind(&self) -> Option<String> {
        self.refusal().or_else(|| self.why_lacking())
    }

    fn refusal(&self) -> Option<String> {
        let refuses = self.state == NodeState::Up && !self.status.as_ref()?.takes_writes;
        refuses.then(|| format!("{} refuses writes", self.id))
    }

    fn why_lacking(&self) -> Option<String> {
        let status = self.status.as_ref();
        let has_alarm = |kind: &str| status.is_some_and(|it| it.alarms.iter().any(|it| it == kind));
        let why = match self.role {
            _ if self.state != NodeState::Up => "is not up",
            NodeRole::Candidate => "has not been added to the cluster",
            NodeRole::Joining => "is receiving its data",
            _ if status.is_some_and(|it| it.incomplete_partitions > 0) => "is being filled",
            _ if has_alarm("missing-file") => "lacks a file",
            _ if has_alarm("forbidden-file") => "has a file with a wrong owner or mode",
            _ if self.http.is_none() => "has not announced its address yet",
            _ if status.is_some_and(|it| !it.indexing.is_empty()) => "is building an index",
            _ => &format!("has not caught up in exact bucket {}", status?.behind_in.first()?),
        };
        Some(format!("{} {why}", self.id))
    }

    /// Names a node that has sent no status since its start, so that nobody knows what it lacks.
    fn unreported(&self) -> Option<String> {
        self.status.is_none().then(|| format!("{} has not reported yet", self.id))
    }

    fn dead_link(&self) -> Option<String> {
        Some(format!("{} does not reach {}", self.id, self.status.as_ref()?.unreached.first()?))
    }
}
