//! Decides whether a node may stop. The API, the verdict and `shutdown_keeps_quorum` all use [`StopRule`].
//!
//! A node may stop if each quorum still holds among the other nodes that respond, and are as fit as it is. So a healthy
//! node stays beside a sick or full one, while that one may stop, and equally troubled nodes may stop in turn.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::copies::{Copies, Lacking};
use super::facts::{FRESH, Look};
use super::files::awaits_repair;
use super::verdict::SickNode;
use crate::layout::Peer;
use crate::view::NodeState;
use starling_peer::messages::{DiskRoom, Resource, StopStage};
use starling_types::NodeId;

/// A write waits for a replica several times. Below this delay, it ends well within the default timeout.
const STALL: Duration = Duration::from_millis(400);

/// A node that has died looks like the end of a dead link at first. After this time it would be suspect or down.
const DEATH_NOTICED_WITHIN: Duration = Duration::from_secs(10);

/// How much a node delays the requests that need it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Slowness {
    Slow,
    /// Requests may time out.
    Stalled,
}

impl Slowness {
    /// `None` for a node that is only far away. That never ends, so no stop could wait for it.
    fn of_sick(sick: &SickNode) -> Option<Self> {
        match sick.delays {
            Some((own, _)) if own < STALL && sick.resource == Resource::Network => None,
            Some((own, _)) => Some(Self::of_delay(own)),
            None => Some(Self::Stalled),
        }
    }

    fn of_delay(delay: Duration) -> Self {
        if delay < STALL { Self::Slow } else { Self::Stalled }
    }
}

impl Lacking {
    /// Whether `other` can take the place of `node` in a read quorum.
    pub(super) fn stands_in_for_reads(&self, other: &NodeId, node: &NodeId) -> bool {
        // The node that fell behind later has the writes that the other one has missed.
        self.keeps_up(other, node)
            && (!self.damaged.contains(other) || self.damaged.contains(node))
            && self.unrepairable.get(other) <= self.unrepairable.get(node)
    }

    /// Whether `other` can take the place of `node` in a write quorum.
    pub(super) fn stands_in_for_writes(&self, other: &NodeId, node: &NodeId) -> bool {
        self.keeps_up(other, node)
            && (!self.refusing.contains(other) || self.refusing.contains(node))
    }

    fn keeps_up(&self, other: &NodeId, node: &NodeId) -> bool {
        other != node && !self.silent.contains(other) && self.slow.get(other) <= self.slow.get(node)
    }
}

impl Look<'_> {
    pub(super) fn lacking(&self) -> Lacking {
        let mut lacking =
            Lacking { slow: self.slow(), silent: self.silent(), ..Lacking::default() };
        for (id, reported) in self.reported {
            lacking.incomplete.insert(id.clone(), reported.status.incomplete.clone());
            if reported.status.refuses_writes.is_some() {
                lacking.refusing.insert(id.clone());
            }
            if awaits_repair(&reported.status) {
                lacking.damaged.insert(id.clone());
            }
        }
        lacking.unrepairable = self.unrepairable();
        lacking
    }

    fn unrepairable(&self) -> BTreeMap<NodeId, usize> {
        let now = Instant::now();
        let seconds_behind = |peer: &Peer| {
            let ages = self.reported.values().filter_map(|reported| {
                let hints = reported
                    .status
                    .hints
                    .iter()
                    .find(|it| it.count > 0 && it.target == peer.id.as_str())?;
                Some(hints.oldest_seconds + (now - reported.at).as_secs())
            });
            Some((ages.max()?, peer.id.clone()))
        };
        let exhausted =
            self.layout.peers.iter().filter(|it| it.health.room() == DiskRoom::ForNothing);
        let behind: BTreeSet<(u64, NodeId)> =
            exhausted.filter_map(|it| seconds_behind(it)).collect();
        behind.into_iter().enumerate().map(|(place, (_, id))| (id, place)).collect()
    }

    /// A sick node names only one symptom, so the slow disk of a distant node shows only in its syncs.
    fn slow(&self) -> BTreeMap<NodeId, Slowness> {
        let mut slow = BTreeMap::new();
        for (id, sync_ms) in self.slow_disks() {
            slow.insert(id, Slowness::of_delay(Duration::from_millis(sync_ms)));
        }
        for sick in self.sick_nodes() {
            let worst = Slowness::of_sick(&sick).max(slow.get(&sick.node).copied());
            slow.extend(worst.map(|worst| (sick.node, worst)));
        }
        slow
    }

    /// The nodes that are not declared down, but may be.
    fn silent(&self) -> BTreeSet<NodeId> {
        let this = &self.layout.this().id;
        let dead_links = self.dead_links();
        let expects_statuses = !self.is_too_slow_to_poll();
        let is_behind_dead_link = |peer: &Peer| {
            let link = (this.min(&peer.id).clone(), this.max(&peer.id).clone());
            dead_links.contains(&link) && !peer.latency.has_responded_within(DEATH_NOTICED_WITHIN)
        };
        let is_overdue = |peer: &Peer| {
            let is_fresh = self.reported.get(&peer.id).is_some_and(|it| it.at.elapsed() < FRESH);
            expects_statuses && !is_fresh && !is_behind_dead_link(peer)
        };
        let silent = self.layout.others().filter(|peer| {
            peer.state() == NodeState::Suspect || (peer.is_up() && is_overdue(peer))
        });
        silent.map(|peer| peer.id.clone()).collect()
    }

    /// Whether this node's own sickness explains missing statuses. It has to be able to stop without them.
    fn is_too_slow_to_poll(&self) -> bool {
        let own = self.reported.get(&self.layout.this().id).and_then(|it| it.status.symptom);
        own.is_some_and(|symptom| !symptom.resource.is_disk() && symptom.own >= STALL)
    }
}

/// Answers for each node whether it may stop now.
pub(super) struct StopRule<'a> {
    look: &'a Look<'a>,
    lacking: &'a Lacking,
    copies: &'a Copies,
    dead_links: Vec<(NodeId, NodeId)>,
    /// The running nodes that have announced their stops.
    stopping: Vec<NodeId>,
}

impl<'a> StopRule<'a> {
    pub(super) fn new(look: &'a Look<'a>, lacking: &'a Lacking, copies: &'a Copies) -> Self {
        let stopping = look.those(|status| status.stop == Some(StopStage::Stopping));
        Self { look, lacking, copies, dead_links: look.dead_links(), stopping }
    }

    pub(super) fn may_stop(&self, node: &NodeId) -> bool {
        let is_needed = self.copies.left.without_quorum > 0
            || self.copies.needed.contains(node)
            || self.look.groups.iter().any(|group| group.needs(node, self.lacking))
            // If two other nodes can't reach each other, each of them may need this node for a quorum.
            || self.dead_links.iter().any(|(one, other)| ![one, other].contains(&node))
            || self.stopping.iter().any(|other| other != node);
        !is_needed
    }

    /// Names another node that is stopping, silent, beyond repair, or slower than this one.
    pub(super) fn unreliable_beside(&self, node: &NodeId) -> Option<String> {
        if let Some(other) = self.stopping.iter().find(|other| *other != node) {
            return Some(format!("{other} is stopping"));
        }
        if let Some(other) = self.lacking.silent.iter().find(|other| *other != node) {
            return Some(format!("{other} does not respond"));
        }
        let own = self.lacking.unrepairable.get(node);
        if let Some((other, _)) =
            self.lacking.unrepairable.iter().find(|(_, place)| Some(*place) > own)
        {
            return Some(format!("{other} has missed writes, and has no space for them"));
        }
        let own = self.lacking.slow.get(node);
        let (other, _) = self.lacking.slow.iter().find(|(_, slowness)| Some(*slowness) > own)?;
        Some(format!("{other} is slow"))
    }
}
