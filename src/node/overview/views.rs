//! Builds the API's cluster-wide views.

use super::facts::Look;
use super::groups::{self, ReportedGroup};
use super::needed::StopRule;
use super::verdict::verdict;
use super::{ASK_TIMEOUT, Overview, ReportedStatus};
use crate::layout::Layout;
use crate::view::{
    ClusterView, HintsView, LatencyView, NodeRepairView, NodeRole, NodeView, PairView, RepairView,
    RequestsView, StatusView, TaskState, TaskView, TasksView,
};
use starling_peer::messages::{Comparison, KeptHints, Requests, Task};
use starling_protocol::operation::OperationError;
use starling_types::dates;
use starling_types::{Bucket, NodeId};

impl Overview {
    /// The cluster with the status of all nodes, and the verdict. `unready` is the reason why this node's view of its
    /// peers is not reliable yet.
    ///
    /// # Errors
    /// [`OperationError::NotReady`].
    pub(crate) async fn cluster_view(
        &self,
        unready: Option<String>,
    ) -> Result<ClusterView, OperationError> {
        let layout = self.layout.coordinating()?;
        tokio::join!(biased; self.ask_all(&layout), self.topology.refresh(&layout, ASK_TIMEOUT));
        let bare = self.topology.cluster_view()?;
        let layout = self.layout.serving()?;
        let reported = self.all_reported(&layout);
        let groups = &groups::reported(&layout, &reported);
        let look = Look { layout: &layout, view: &bare, reported: &reported, groups, unready };
        let lacking = look.lacking();
        let copies = self.copies.of(&layout, lacking.clone());
        let rule = StopRule::new(&look, &lacking, &copies);
        let facts = self.facts(&look, &copies, &rule);
        let mut view = bare.clone();
        view.verdict = Some(verdict(&facts));
        view.history = facts.history.clone();
        for node in &mut view.nodes {
            let is_listed = is_live(&layout, node);
            node.may_stop = !is_listed || rule.may_stop(&node.id);
            node.starting = is_listed && facts.starting.iter().any(|(id, _)| *id == node.id);
            let reported = reported.get(&node.id).filter(|_| is_listed);
            node.tls = reported.and_then(|reported| reported.status.tls);
            node.auth = reported
                .map(|reported| reported.status.auth.clone())
                .filter(|auth| !auth.is_empty());
            node.status = reported.map(|reported| StatusView {
                clock_ahead_ms: of_node(&facts.wrong_clocks, &node.id),
                slow_sync_ms: of_node(&facts.slow_disks, &node.id),
                behind_in: behind_in(groups, &node.id),
                unreached: reported.status.unreached.clone(),
                ..status_view(reported)
            });
        }
        explain_stops(&mut view, &rule);
        let mut tables = copies.tables.iter().cloned();
        view.copies = tables.next();
        view.bucket_copies = tables.collect();
        Ok(view)
    }

    /// Adds the comparisons and hints of all nodes to this one's.
    ///
    /// # Errors
    /// [`OperationError::NotReady`].
    pub(crate) async fn repair_view(&self, own: RepairView) -> Result<RepairView, OperationError> {
        let layout = self.layout.coordinating()?;
        self.ask_all(&layout).await;
        let nodes = self.all_reported(&layout).into_iter().map(|(node, reported)| NodeRepairView {
            node,
            age_seconds: reported.at.elapsed().as_secs(),
            hints: reported.status.hints.iter().cloned().map(hints_view).collect(),
            pairs: reported.status.comparisons.iter().cloned().map(pair_view).collect(),
        });
        Ok(RepairView { nodes: nodes.collect(), ..own })
    }
}

impl Overview {
    /// Fetches another node's background tasks; `None` if it does not respond.
    ///
    /// # Errors
    /// [`OperationError::NotReady`].
    pub(crate) async fn tasks_of(
        &self,
        node: &NodeId,
    ) -> Result<Option<TasksView<String>>, OperationError> {
        let layout = self.layout.coordinating()?;
        self.ask_all(&layout).await;
        if !layout.peer(node).is_some_and(|peer| layout.is_up(peer)) {
            return Ok(None);
        }
        let all = self.all_reported(&layout);
        let view = |reported: &ReportedStatus| {
            let tasks = reported.status.tasks.iter().cloned().map(task_view).collect();
            TasksView { node: node.clone(), tasks }
        };
        Ok(all.get(node).map(view))
    }
}

/// Says of each node that may not stop what its stop waits for.
fn explain_stops(view: &mut ClusterView, rule: &StopRule<'_>) {
    for index in 0..view.nodes.len() {
        let node = &view.nodes[index];
        if !node.may_stop {
            let cause = view.unhealthy_beside(node).or_else(|| rule.unreliable_beside(&node.id));
            view.nodes[index].stop_waits_while = cause;
        }
    }
}

fn task_view(Task { name, state, since, detail }: Task) -> TaskView<String> {
    let state = serde_json::from_value(state.into()).unwrap_or(TaskState::Unknown);
    TaskView { name, state, since_seconds: since, detail }
}

/// Whether this entry is the node's current data directory. A node that has lost its disk has two entries.
fn is_live(layout: &Layout, node: &NodeView) -> bool {
    let Some(peer) = layout.peer(&node.id) else { return false };
    let listed = layout.state.node(&node.id).map(|listed| listed.incarnation);
    match node.role {
        NodeRole::Candidate => false,
        NodeRole::Joining => true,
        _ => listed == Some(peer.incarnation),
    }
}

fn behind_in(groups: &[ReportedGroup<'_>], node: &NodeId) -> Vec<Bucket> {
    groups.iter().filter(|it| it.is_behind(node)).map(|it| it.bucket.clone()).collect()
}

fn of_node<T: Copy>(all: &[(NodeId, T)], id: &NodeId) -> Option<T> {
    all.iter().find(|(node, _)| node == id).map(|(_, value)| *value)
}

fn status_view(reported: &ReportedStatus) -> StatusView {
    let status = &*reported.status;
    let Requests { reads, writes, refused, failed } = status.requests;
    let ms = |us: Option<u32>| us.map(|us| f64::from(us) / 1_000.0);
    let [read_p50, read_p99, write_p50, write_p99] = status.latencies_us.map(ms);
    StatusView {
        age_seconds: reported.at.elapsed().as_secs(),
        started: dates::short_rfc3339(status.started_ms),
        disk_bytes: status.disk_bytes,
        free_bytes: status.free_bytes,
        takes_writes: status.refuses_writes.is_none(),
        incomplete_partitions: status.incomplete.count(),
        damaged_keys: status.damaged_keys,
        alarms: status.alarms.clone(),
        hints: status.hints.iter().map(|hints| hints.count).sum(),
        hint_bytes: status.hints.iter().map(|hints| hints.bytes).sum(),
        oldest_proof_seconds: status
            .comparisons
            .iter()
            .map(|it| it.oldest_proof)
            .fold(0.0, f64::max),
        overloaded: status.is_overloaded,
        requests: RequestsView { reads, writes, refused, failed },
        latency_ms: LatencyView { read_p50, read_p99, write_p50, write_p99 },
        clock_ahead_ms: None,
        slow_sync_ms: None,
        sick: status.symptom.map(|symptom| symptom.resource.name().into()),
        behind_in: Vec::new(),
        indexing: status
            .builds
            .iter()
            .filter(|it| it.is_building())
            .map(|it| it.bucket.clone())
            .collect(),
        unreached: Vec::new(),
    }
}

fn hints_view(KeptHints { target, count, bytes, oldest_seconds }: KeptHints) -> HintsView {
    HintsView { target, count, bytes, oldest_seconds }
}

fn pair_view(Comparison { node, vnodes, oldest_proof, records, bytes }: Comparison) -> PairView {
    PairView {
        node,
        vnodes: vnodes as usize,
        oldest_proof_seconds: oldest_proof,
        records_repaired: records,
        bytes_moved: bytes,
    }
}
