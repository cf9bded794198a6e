//! The cluster as operators see it: its nodes, a running transition, and the data that a planned one would move.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::cluster::Topology;
use crate::cluster::transitions::LOOK_EVERY;
use crate::layout::{Layout, Peer};
use crate::view::{
    BalanceView, ClusterView, LastBackupView, LimitsView, MoveView, NodeRole, NodeState, NodeView,
    PhaseView, PlanView, TransitionView,
};
use starling_api::cluster::PlaceView;
use starling_peer::messages::Candidate;
use starling_peer::messages::Progress;
use starling_protocol::cluster::{ClusterNode, ClusterState, Role, TransitionPhase};
use starling_protocol::operation::OperationError;
use starling_protocol::ring::{Member, Table};
use starling_types::dates;
use starling_types::{NodeId, PartitionId};
use starling_types::{ReplicationFactor, VnodeId};

/// The transfer rate that a plan's time estimate assumes if no rate limit is set, in bytes per second.
const EXPECTED_RATE: u64 = 64 << 20;

impl Topology {
    pub(super) fn plan_view(&self, layout: &Layout, after: &ClusterState) -> PlanView {
        let state = &layout.state;
        let Some(transition) = &after.transition else {
            return PlanView::empty(state.epoch.get());
        };
        let bytes_of_vnode = self.bytes_of_vnode(layout);
        let mut moves: BTreeMap<NodeId, MoveView> = BTreeMap::new();
        let mut count = |node: &NodeId, comes: bool| {
            let entry = moves.entry(node.clone()).or_insert_with(|| MoveView::of(node.clone()));
            let (vnodes, bytes) = match comes {
                true => (&mut entry.vnodes_in, &mut entry.bytes_in),
                false => (&mut entry.vnodes_out, &mut entry.bytes_out),
            };
            *vnodes += 1;
            *bytes += bytes_of_vnode;
        };
        let before = holdings(&state.tables, &state.nodes);
        let next = holdings(&transition.tables, &transition.nodes);
        next.difference(&before).for_each(|(node, ..)| count(node, true));
        before.difference(&next).for_each(|(node, ..)| count(node, false));
        // Lost nodes count, and so do leaving ones for as long as the table assigns vnodes to them.
        let balance = |table: &Table, nodes: &[ClusterNode]| {
            let counts = |node: &&ClusterNode| {
                node.role != Role::Leaving || table.vnodes_of(&node.id).next().is_some()
            };
            table.balance(&Vec::from_iter(nodes.iter().filter(counts).map(ClusterNode::member)))
        };
        let moves: Vec<MoveView> = moves.into_values().collect();
        let streaming = &self.runtime.settings.streaming;
        let eta_seconds = seconds_at_max_rate(&moves, streaming.max_bytes_per_second);
        let slowest = seconds_at_min_rate(&moves, streaming.min_bytes_per_second);
        PlanView {
            epoch: state.epoch.get(),
            balance: BalanceView {
                before: balance(state.main_table(), &state.nodes),
                after: main_table(transition.tables.as_slice(), state.replication_factor)
                    .map_or(1.0, |table| balance(table, &transition.nodes)),
            },
            violations: violations(&transition.tables, &members(&transition.nodes), state)
                .into_iter()
                .chain(self.waited_for(layout, &transition.dead))
                .collect(),
            moves,
            eta_seconds,
            // The speed limit also holds if the minimum is above it.
            min_rate_eta_seconds: slowest.map(|seconds| seconds.max(eta_seconds)),
        }
    }

    /// Warnings about nodes that are down but not declared dead. A transition waits for them if they hold or receive
    /// data that it moves.
    fn waited_for(&self, layout: &Layout, dead: &BTreeSet<NodeId>) -> Vec<String> {
        let is_down = |id: &NodeId| {
            let peer = layout.peer(id).filter(|peer| !Arc::ptr_eq(peer, layout.this()));
            peer.is_some_and(|peer| peer.state() == NodeState::Down)
        };
        let nodes = layout.state.nodes.iter().filter(|node| node.role != Role::Lost);
        let down = nodes.filter(|node| !dead.contains(&node.id) && is_down(&node.id));
        let note = |node: &ClusterNode| {
            format!(
                "{} is down, and the change may have to wait until it is back; if it never will be, \
                 replace it, or name it as dead",
                node.id
            )
        };
        down.map(note).collect()
    }

    /// Roughly how much a vnode holds, judged by this node's own vnodes.
    fn bytes_of_vnode(&self, layout: &Layout) -> u64 {
        let own = layout.own_vnodes().len() as u64;
        let figures = self.disk.store.statistics();
        (figures.disk_bytes + figures.memtable_bytes).checked_div(own).unwrap_or_default()
    }

    /// The cluster, as far as this node knows.
    pub(crate) fn cluster_view(&self) -> Result<ClusterView, OperationError> {
        let layout = self.layout.serving()?;
        let state = &layout.state;
        let mut nodes: BTreeMap<(NodeId, u8), NodeView> = BTreeMap::new();
        for node in &state.nodes {
            let peer = layout.peer(&node.id).filter(|peer| peer.incarnation == node.incarnation);
            let role = match node.role {
                Role::Member => NodeRole::Member,
                Role::Leaving | Role::Lost => NodeRole::Leaving,
            };
            let view = self.node_view(&layout, node, role, peer);
            nodes.insert((node.id.clone(), 0), view);
        }
        for node in state.joining() {
            let view = self.node_view(&layout, node, NodeRole::Joining, layout.peer(&node.id));
            nodes.insert((node.id.clone(), 1), view);
        }
        for candidate in self.candidates.all().into_values() {
            let joiner = &candidate.joiner;
            if !state.lists(&joiner.id, joiner.incarnation) {
                nodes.insert((joiner.id.clone(), 2), candidate_view(&candidate));
            }
        }
        // Check every partition table, because buckets can have different replication factors.
        let is_short = |partition: &PartitionId| {
            let factor = |table: &Table| table.factor().get() as usize;
            state.tables.iter().any(|table| table.replica_count(*partition) < factor(table))
        };
        let short = state.partitions.iter().filter(is_short).count();
        let settings = &self.runtime.settings;
        let limits = LimitsView {
            max_value_bytes: settings.max_value_bytes as u64,
            max_siblings: settings.max_siblings as u64,
            max_siblings_bytes: settings.max_siblings_bytes() as u64,
        };
        Ok(ClusterView {
            cluster_id: state.cluster.to_string(),
            recovery: state.recovery.get(),
            epoch: state.epoch.get(),
            layout_version: state.layout_version.get(),
            replication_factor: state.replication_factor.get(),
            partitions: state.partitions.get(),
            this_node: settings.id.clone(),
            nodes: nodes.into_values().collect(),
            transition: self.transition_view(state),
            under_replicated: short as u32,
            feature_level: state.features.level().get(),
            upgrade: self.upgrades.view(&layout),
            verdict: None,
            copies: None,
            bucket_copies: Vec::new(),
            limits,
            declared_only: state.features.is_declared_only(),
            finished_drops: state.features.drops().finished(),
            history: None,
            last_backup: state.features.last_backup_ms().map(|ms| LastBackupView {
                finished: dates::short_rfc3339(ms),
                age_seconds: self.runtime.clock.wall_ms().saturating_sub(ms) / 1_000,
            }),
            time: dates::short_rfc3339(self.runtime.shared_ms()),
        })
    }

    fn node_view(
        &self,
        layout: &Layout,
        node: &ClusterNode,
        role: NodeRole,
        peer: Option<&Arc<Peer>>,
    ) -> NodeView {
        let is_me = peer.is_some_and(|peer| Arc::ptr_eq(peer, layout.this()));
        let announcement =
            self.peers.membership.announcement_of(&node.id).filter(|_| peer.is_some());
        let hello = is_me.then(|| self.peers.hello());
        let details = announcement.map(|announcement| (announcement.http, announcement.software));
        let (http, software) = hello.map(|hello| (hello.http, hello.software)).or(details).unzip();
        let address = match is_me {
            true => Some(self.runtime.settings.advertise_peer.clone()),
            false => self.peers.starts.address_of(node),
        };
        let state = &layout.state;
        let held = |table: &Table| table.vnodes_of(&node.id).count();
        let next = state.transition.iter().flat_map(|transition| &transition.tables);
        NodeView {
            id: node.id.clone(),
            zone: node.zone.to_string(),
            http,
            peer: address.map_or_else(|| node.peer.clone(), String::from),
            weight: node.weight.as_f64(),
            state: match peer {
                Some(_) if is_me => NodeState::Up,
                Some(peer) => peer.state(),
                None => NodeState::Down,
            },
            starting: false,
            role,
            vnodes: match role {
                NodeRole::Joining => next.map(held).sum(),
                _ => state.tables.iter().map(held).sum(),
            },
            software,
            since: peer
                .and_then(|peer| self.peers.membership.since(peer))
                .map(|changed| dates::short_rfc3339(changed.wall_ms)),
            may_stop: false,
            stop_waits_while: None,
            auth: None,
            status: None,
            tls: None,
        }
    }

    fn transition_view(&self, state: &ClusterState) -> Option<TransitionView> {
        let progress = self.transitions.progress();
        let reported: Vec<&Progress> = progress.values().flatten().collect();
        // After the switch to the new replica sets, wait only for nodes that still have former data to drop.
        let is_waited_for = |id: &NodeId| {
            state.transition.is_some()
                || state.former.iter().any(|former| former.node == *id)
                || state.node(id).is_some_and(|node| node.role == Role::Leaving)
        };
        let silent =
            progress.iter().filter(|(id, reported)| reported.is_none() && is_waited_for(id));
        let silent = silent.map(|(id, _)| id.clone());
        let mut waiting_for: BTreeSet<String> = silent.map(String::from).collect();
        waiting_for
            .extend(reported.iter().flat_map(|reported| reported.waiting_for.iter().cloned()));
        let sum =
            |of: fn(&Progress) -> u64| reported.iter().map(|reported| of(reported)).sum::<u64>();
        let is_leaving = |node: &ClusterNode| node.role == Role::Leaving;
        let is_finishing = !state.former.is_empty() || state.nodes.iter().any(is_leaving);
        let (phase, to) = match &state.transition {
            Some(transition) => (transition.phase.into(), state.layout_version.get() + 1),
            // The new replica sets are in effect, and former holders are dropping their data. A node that held nothing
            // leaves once it reports that it has no hints.
            None if is_finishing => (PhaseView::Finish, state.layout_version.get()),
            None => return None,
        };
        let moving = matches!(&state.transition, Some(t) if t.phase == TransitionPhase::Prepare);
        let total = sum(|reported| u64::from(reported.vnodes_total));
        let done = sum(|reported| u64::from(reported.vnodes_done));
        let bytes = sum(|reported| reported.bytes);
        let eta = (moving && waiting_for.is_empty()).then(|| seconds_to_go(&reported)).flatten();
        Some(TransitionView {
            from_layout: to.saturating_sub(1),
            to_layout: to,
            phase,
            partitions_total: total as u32,
            partitions_done: done as u32,
            bytes_moved: bytes,
            eta_seconds: eta,
            waiting_for: waiting_for.into_iter().collect(),
            nodes: places_after(state),
            dead: declared_dead(state),
        })
    }
}

fn most_bytes_in(moves: &[MoveView]) -> u64 {
    moves.iter().map(|entry| entry.bytes_in).max().unwrap_or_default()
}

fn seconds_at_max_rate(moves: &[MoveView], max_bytes_per_second: u64) -> u64 {
    let rate = if max_bytes_per_second == 0 { EXPECTED_RATE } else { max_bytes_per_second };
    most_bytes_in(moves).div_ceil(rate)
}

/// The receivers share the minimum rate in equal parts. `None` without a minimum.
fn seconds_at_min_rate(moves: &[MoveView], min_bytes_per_second: u64) -> Option<u64> {
    let receivers = moves.iter().filter(|entry| entry.vnodes_in > 0).count() as u64;
    let bytes = most_bytes_in(moves) * receivers;
    (min_bytes_per_second > 0).then(|| bytes.div_ceil(min_bytes_per_second))
}

fn places_after(state: &ClusterState) -> Vec<PlaceView> {
    let nodes = state.transition.as_ref().map_or(&state.nodes, |transition| &transition.nodes);
    let place = |node: &ClusterNode| PlaceView {
        id: node.id.clone(),
        zone: node.zone.to_string(),
        weight: node.weight.as_f64(),
    };
    nodes.iter().filter(|node| node.role != Role::Leaving).map(place).collect()
}

/// The dead nodes of the running transition. A node that replaces itself is alive, although its old disk is not.
fn declared_dead(state: &ClusterState) -> Vec<NodeId> {
    let Some(transition) = &state.transition else { return Vec::new() };
    let removed = transition.dead.iter().filter(|id| transition.node(id).is_none());
    let lost = transition.nodes.iter().filter(|node| node.role == Role::Lost);
    removed.chain(lost.map(|node| &node.id)).cloned().collect()
}

/// Estimates a transition's remaining time from the vnodes moved so far. `None` if any node has no estimate.
fn seconds_to_go(all: &[&Progress]) -> Option<u64> {
    let mut longest = None;
    for progress in all.iter().filter(|progress| progress.vnodes_total > 0) {
        let left = u64::from(progress.vnodes_total.saturating_sub(progress.vnodes_done));
        let bytes = progress.bytes.checked_mul(left)?.checked_div(progress.vnodes_done.into())?;
        let seconds = if left == 0 { 0 } else { bytes.checked_div(progress.bytes_per_second)? };
        longest = longest.max(Some(seconds));
    }
    // The two later phases move little data, so each takes one polling interval.
    Some(longest? + 2 * LOOK_EVERY.as_secs())
}

fn candidate_view(candidate: &Candidate) -> NodeView {
    let Candidate { joiner, http, software, .. } = candidate;
    NodeView {
        id: joiner.id.clone(),
        zone: joiner.zone.to_string(),
        http: Some(http.clone()),
        peer: joiner.peer.clone(),
        weight: joiner.weight.as_f64(),
        state: NodeState::Up,
        starting: false,
        role: NodeRole::Candidate,
        vnodes: 0,
        software: Some(software.clone()),
        since: None,
        may_stop: true,
        stop_waits_while: None,
        auth: None,
        status: None,
        tls: None,
    }
}

fn members(nodes: &[ClusterNode]) -> Vec<Member> {
    nodes.iter().filter(|node| node.role == Role::Member).map(ClusterNode::member).collect()
}

fn main_table(tables: &[Table], factor: ReplicationFactor) -> Option<&Table> {
    tables.iter().find(|table| table.factor() == factor)
}

/// Lists every replica in `tables`: its node's name, its node's data directory, and the vnode.
fn holdings(
    tables: &[Table],
    nodes: &[ClusterNode],
) -> BTreeSet<(NodeId, starling_types::DataIncarnation, VnodeId)> {
    let mut held = BTreeSet::new();
    for table in tables {
        for node in nodes {
            for partition in table.vnodes_of(&node.id) {
                let vnode = VnodeId { table: table.factor(), partition };
                held.insert((node.id.clone(), node.incarnation, vnode));
            }
        }
    }
    held
}

/// Warnings about the weaknesses of a planned layout.
fn violations(tables: &[Table], members: &[Member], state: &ClusterState) -> Vec<String> {
    let mut found = Vec::new();
    let n = usize::from(state.replication_factor.get());
    let holders = members.iter().filter(|m| m.weight != starling_types::Weight::ZERO).count();
    if holders < n {
        found.push(format!(
            "{holders} nodes hold data: every partition has {holders} of {n} replicas; add nodes"
        ));
    }
    if members.len() > 1 && members.len().is_multiple_of(2) {
        found.push(format!(
            "{} nodes vote: an even number tolerates no more failures than one node fewer",
            members.len()
        ));
    }
    for table in tables {
        let crowded = table.zone_violations(members).len();
        if crowded > 0 {
            found.push(format!(
                "{crowded} partitions of the table for n = {} span fewer zones than there are",
                table.factor().get()
            ));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node that has received `vnodes_done` of 100 vnodes, of 1,000 bytes each.
    fn receiver(vnodes_done: u32, bytes_per_second: u64) -> Progress {
        Progress {
            has_bulk: vnodes_done == 100,
            has_passed: false,
            has_dropped: false,
            has_hints: false,
            vnodes_total: 100,
            vnodes_done,
            bytes: 1_000 * u64::from(vnodes_done),
            bytes_per_second,
            waiting_for: Vec::new(),
        }
    }

    #[test]
    fn the_slowest_receiver_sets_the_remaining_time_and_a_stalled_one_makes_it_unknown() {
        let done = receiver(100, 0);
        let quick = receiver(50, 10_000);
        let slow = receiver(10, 1_000);
        assert_eq!(seconds_to_go(&[&done, &quick, &slow]), Some(92));
        assert_eq!(seconds_to_go(&[&done, &receiver(10, 0)]), None);
        assert_eq!(seconds_to_go(&[&quick, &receiver(0, 0)]), None);
        assert_eq!(seconds_to_go(&[]), None);
    }

    #[test]
    fn the_receivers_share_the_minimum_rate() {
        let of = |name, vnodes_in: u32| MoveView {
            vnodes_in,
            bytes_in: u64::from(vnodes_in) * 1_000,
            ..MoveView::of(NodeId::new(name).expect("valid"))
        };
        let moves = [of("a", 0), of("b", 2), of("c", 3)];
        assert_eq!(seconds_at_min_rate(&moves, 100), Some(60));
        assert_eq!(seconds_at_min_rate(&moves, 0), None);
    }
}
