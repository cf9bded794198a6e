//! Gathers the facts for the verdict.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::copies::Copies;
use super::groups::ReportedGroup;
use super::needed::StopRule;
use super::verdict::{
    Away, Change, ExpiredBytes, ExpiringToken, Facts, PullFacts, SickNode, UnreadyIndex,
};
use super::{Overview, ReportedStatus, clocks, settings};
use crate::buckets::REMOVAL_TASK;
use crate::exact::COPY_TASK;
use crate::layout::{Layout, Peer};
use crate::links::Pull;
use crate::repair::{REPAIR_TASK, may_hurry};
use crate::replica::trees::TREE_TASK;
use crate::transfer::REFILL_TASK;
use crate::view::{ClusterView, NodeRole, NodeState, PhaseView, TaskState};
use starling_peer::messages::{BuildReport, Refusal, StartStage, Status, Task};
use starling_protocol::cluster::{ClusterNode, Moves, Role};
use starling_protocol::index::BuildState;
use starling_types::{AuthMode, Bucket, NodeId, Weight};

/// Replicas are reported if they were not compared for this long, or for three repair intervals if that is longer.
const LONG_UNCOMPARED: Duration = Duration::from_secs(600);

/// Work is reported once it has run for this many seconds.
const LONG_WORK_SECONDS: f64 = 3.0;

/// A node whose status is at most this old is certainly running.
pub(super) const FRESH: Duration = Duration::from_secs(3);

/// Younger hints are not reported: a write may just be a little late.
const OLD_HINT_SECONDS: u64 = 2;

/// Certificates that expire within this time are reported, as in the alert rule.
const SOON_SECONDS: i64 = 30 * 86_400;

/// A disk is slow if most of its last syncs took this long, in ms.
const SLOW_SYNC_MS: u64 = 250;

/// A node that has just started may be silent for this long.
const JUST_STARTED: Duration = Duration::from_secs(10);

/// The maximum number of other nodes to which a verdict refers the operator.
const MAX_OTHERS: usize = 4;

/// The inputs from which the facts are gathered.
pub(super) struct Look<'a> {
    pub(super) layout: &'a Arc<Layout>,
    pub(super) view: &'a ClusterView,
    pub(super) reported: &'a BTreeMap<NodeId, ReportedStatus>,
    pub(super) groups: &'a [ReportedGroup<'a>],
    /// Why this node's view of its peers is not reliable yet.
    pub(super) unready: Option<String>,
}

/// The processes that wait to be added.
struct Candidates {
    /// Their names are not in the cluster.
    new: Vec<NodeId>,
    /// A running member has their name.
    namesakes: Vec<NodeId>,
    /// They are members that have lost their disks.
    emptied: Vec<NodeId>,
}

impl Look<'_> {
    /// The peer for a node of the cluster state. `None` if that name now belongs to a node with another data directory.
    fn peer(&self, node: &ClusterNode) -> Option<&Arc<Peer>> {
        self.layout.peer(&node.id).filter(|peer| peer.incarnation == node.incarnation)
    }

    fn is_down(&self, id: &NodeId) -> bool {
        let peer = self.layout.peer(id).filter(|peer| !Arc::ptr_eq(peer, self.layout.this()));
        peer.is_some_and(|peer| !peer.is_up())
    }

    /// The statuses of the live nodes.
    fn statuses(&self) -> impl Iterator<Item = (&NodeId, &Status)> {
        let up = self.reported.iter().filter(|(id, _)| !self.is_down(id));
        up.map(|(id, reported)| (id, &*reported.status))
    }

    pub(super) fn those(&self, is_so: impl Fn(&Status) -> bool) -> Vec<NodeId> {
        self.statuses().filter(|(_, status)| is_so(status)).map(|(id, _)| id.clone()).collect()
    }

    fn in_role(&self, role: NodeRole) -> Vec<NodeId> {
        let nodes = self.view.nodes.iter().filter(|node| node.role == role);
        nodes.map(|node| node.id.clone()).collect()
    }

    fn candidates(&self) -> Candidates {
        let all = self.in_role(NodeRole::Candidate).into_iter();
        let (known, new): (Vec<_>, _) = all.partition(|id| self.layout.state.node(id).is_some());
        // A candidate with a member's name is usually that member after a disk loss. But if the member still sends its
        // status, the candidate is a second node with the same name.
        let (mut namesakes, emptied): (Vec<_>, _) = known.into_iter().partition(|id| {
            self.reported.get(id).is_some_and(|reported| reported.at.elapsed() < FRESH)
        });
        // At the member's own address, it was the member itself before it got its disk back.
        namesakes.retain(|id| {
            let mut addresses = self.view.nodes.iter().filter(|it| it.id == *id).map(|it| &it.peer);
            addresses.next() != addresses.next()
        });
        Candidates { new, namesakes, emptied }
    }

    /// The current nodes that are not declared dead, this one first.
    fn nodes(&self) -> Vec<&ClusterNode> {
        let state = &self.layout.state;
        let mut nodes: Vec<_> = state.nodes.iter().filter(|node| state.may_live(node)).collect();
        nodes.sort_by_key(|node| node.id != self.layout.this().id);
        nodes
    }

    fn elsewhere(&self) -> Vec<String> {
        let others = self.view.nodes.iter().filter(|node| node.id != self.view.this_node);
        let mut others: Vec<_> =
            others.filter_map(|node| Some((node, node.http.as_ref()?))).collect();
        others.sort_by_key(|(node, _)| node.state != NodeState::Up);
        others.truncate(MAX_OTHERS);
        others.into_iter().map(|(node, http)| format!("{} ({http})", node.id)).collect()
    }

    /// A node, and another one that rejects its context tokens.
    fn at_odds(&self) -> Option<(NodeId, NodeId)> {
        self.statuses().find_map(|(id, status)| {
            let (other, _) = self.statuses().find(|(_, other)| !other.takes_contexts_of(status))?;
            Some((id.clone(), other.clone()))
        })
    }

    fn unready_indexes(&self) -> Vec<UnreadyIndex> {
        let features = &self.layout.state.features;
        let mut unready = Vec::new();
        let mut by_bucket: BTreeMap<&Bucket, Vec<&BuildReport>> = BTreeMap::new();
        for report in self.statuses().flat_map(|(_, status)| &status.builds) {
            by_bucket.entry(&report.bucket).or_default().push(report);
        }
        for (bucket, reports) in by_bucket {
            for index in features.indexes(bucket) {
                let states = reports.iter().filter_map(|report| report.state_of(index.id));
                let state = BuildState::of_nodes(states, features.exact(bucket).is_some());
                let state = state.filter(|state| *state != BuildState::Built);
                unready.extend(state.map(|state| UnreadyIndex {
                    bucket: bucket.clone(),
                    index: index.clone(),
                    state,
                    has_former: features.former_index(bucket, &index.name).is_some(),
                }));
            }
        }
        unready
    }

    fn files(&self) -> Vec<(NodeId, String)> {
        let mut all = Vec::new();
        for (id, status) in self.statuses() {
            all.extend(status.files.iter().map(|sentence| (id.clone(), sentence.clone())));
        }
        all
    }

    /// Counts distinct lost keys. Several nodes may report the same key.
    fn lost_keys(&self) -> u64 {
        let named: BTreeSet<u64> =
            self.statuses().flat_map(|(_, status)| &status.lost).copied().collect();
        let most = self.statuses().map(|(_, status)| status.lost_keys).max();
        most.unwrap_or_default().max(named.len() as u64)
    }

    /// The work of each node that takes the longer the more data there is, with its progress.
    fn long_work(&self) -> Vec<(NodeId, String)> {
        let is_long = |task: &&Task| {
            [TREE_TASK, REMOVAL_TASK, REFILL_TASK, COPY_TASK].contains(&&*task.name)
                && runs_long(task)
        };
        let of_node = self.statuses().flat_map(|(id, status)| {
            status
                .tasks
                .iter()
                .filter(is_long)
                .filter_map(|it| Some((id.clone(), it.detail.clone()?)))
        });
        // Not every detail is a progress.
        of_node.filter(|(_, detail)| detail.contains(" %")).collect()
    }

    /// The long repairs and their progress, beginning with those that have their turn.
    fn repairs(&self) -> Vec<(NodeId, String)> {
        let mut running = Vec::new();
        let mut waiting = Vec::new();
        for (id, status) in self.statuses() {
            let is_long = |it: &&Task| it.name == REPAIR_TASK && it.since >= LONG_WORK_SECONDS;
            for task in status.tasks.iter().filter(is_long) {
                let detail = task.detail.clone().unwrap_or_default();
                match runs_long(task) {
                    true => running.push((id.clone(), detail)),
                    false => waiting.push((id.clone(), format!("waiting for {detail}"))),
                }
            }
        }
        [running, waiting].concat()
    }

    /// Nodes that are receiving missing copies: they have lost data, or replace a node that is gone.
    fn filling(&self) -> Vec<NodeId> {
        let state = &self.layout.state;
        let mut filling = self.those(|status| status.incomplete.count() > 0);
        let is_gone = |node: &ClusterNode| !state.may_live(node) || self.peer(node).is_none();
        if state.transition.is_some() && state.nodes.iter().any(is_gone) {
            let receiving = Moves::of(state).receivers().map(|node| node.id.clone());
            filling.extend(receiving.filter(|id| !self.is_down(id)));
        }
        filling.sort();
        filling.dedup();
        filling
    }

    fn change(&self) -> Option<Change> {
        let running = self.view.transition.as_ref()?;
        let state = &self.layout.state;
        let waited = running.waiting_for.iter().filter_map(|name| NodeId::new(name).ok());
        let sent_away = state.transition.as_ref().map(|transition| &transition.leaving);
        let leaves = |node: &&ClusterNode| {
            let is_leaving = node.role == Role::Leaving
                || sent_away.is_some_and(|leaving| leaving.contains(&node.id));
            is_leaving && state.may_live(node) && self.peer(node).is_some()
        };
        Some(Change {
            joining: state.joining().map(|node| node.id.clone()).collect(),
            leaving: state.nodes.iter().filter(leaves).map(|node| node.id.clone()).collect(),
            waits_for: waited.filter(|id| self.is_down(id)).collect(),
            is_ending: running.phase == PhaseView::Finish,
            is_comparing: running.phase == PhaseView::Switch,
            partitions_done: running.partitions_done,
            partitions_total: running.partitions_total,
            bytes_moved: running.bytes_moved,
            eta_seconds: running.eta_seconds,
        })
    }

    /// How many more nodes the largest N needs, after the running transition.
    fn nodes_lacking(&self) -> usize {
        let state = &self.layout.state;
        let after = state.transition.as_ref().map_or(&state.nodes, |transition| &transition.nodes);
        let holds = |node: &&ClusterNode| node.role == Role::Member && node.weight != Weight::ZERO;
        let widest = state.tables.iter().map(|table| usize::from(table.factor().get())).max();
        widest.unwrap_or_default().saturating_sub(after.iter().filter(holds).count())
    }

    fn catching_up(&self) -> Vec<NodeId> {
        let hints = self.statuses().flat_map(|(_, status)| &status.hints);
        let old = hints.filter(|hints| hints.oldest_seconds >= OLD_HINT_SECONDS);
        let targets: BTreeSet<NodeId> =
            old.filter_map(|hints| NodeId::new(&hints.target).ok()).collect();
        let is_up =
            |id: &NodeId| self.layout.peer(id).is_some_and(|peer| peer.state() == NodeState::Up);
        targets.into_iter().filter(is_up).collect()
    }

    fn expired_bytes(&self) -> Option<ExpiredBytes> {
        let reported = self.statuses().filter_map(|(_, status)| status.expired.clone());
        let (bucket, bytes) = reported.max_by_key(|(_, bytes)| *bytes)?;
        let features = &self.layout.state.features;
        Some(ExpiredBytes {
            bytes,
            sites: features.sites().of(&bucket).map(|(name, _)| name.clone()).collect(),
            has_documents: features.has_documents(&bucket),
            may_hurry: may_hurry(self.layout, &bucket),
            bucket,
        })
    }

    /// The certificates that expire soon, with the seconds left. Includes down nodes, because an expired certificate
    /// makes a running node look down.
    fn certificates(&self, now_ms: u64) -> Vec<(NodeId, i64)> {
        let now = (now_ms / 1_000).cast_signed();
        let ends = self.reported.iter().filter_map(|(id, reported)| {
            let left = reported.status.certificates_end?.saturating_sub(now);
            (left < SOON_SECONDS).then(|| (id.clone(), left))
        });
        ends.collect()
    }

    /// Pairs of nodes in which one can't reach the other. Excludes a node that nobody reaches: it will soon count as
    /// down.
    pub(super) fn dead_links(&self) -> Vec<(NodeId, NodeId)> {
        let fresh = || {
            self.reported
                .iter()
                .filter(|(id, reported)| reported.at.elapsed() < FRESH && !self.is_down(id))
        };
        let is_reached = |id: &NodeId| {
            fresh().any(|(other, reported)| other != id && !reported.status.unreached.contains(id))
        };
        let is_up =
            |id: &NodeId| self.layout.peer(id).is_some_and(|it| it.state() == NodeState::Up);
        let mut links = BTreeSet::new();
        for (id, reported) in fresh() {
            let others = reported.status.unreached.iter().filter(|it| is_up(it) && is_reached(it));
            links.extend(others.map(|other| (id.min(other).clone(), id.max(other).clone())));
        }
        links.into_iter().collect()
    }

    fn wrong_clocks(&self) -> Vec<(NodeId, i64)> {
        let fresh = self.reported.iter().filter(|(_, reported)| reported.at.elapsed() < FRESH);
        clocks::wrong(
            fresh
                .filter_map(|(id, reported)| Some((id.clone(), reported.clock_ahead_ms?)))
                .collect(),
        )
    }

    /// A node with a hanging disk can't adopt a new epoch, and then sends no status. Its notices still arrive.
    pub(super) fn sick_nodes(&self) -> Vec<SickNode> {
        let sick = |peer: &Arc<Peer>| {
            let reported = self.reported.get(&peer.id).filter(|it| it.at.elapsed() < FRESH);
            let (resource, delays) = match reported {
                Some(fresh) => {
                    fresh.status.symptom.map(|it| (it.resource, Some((it.own, it.others))))?
                }
                None => (peer.health.slow()?, None),
            };
            Some(SickNode { node: peer.id.clone(), resource, delays })
        };
        self.layout.peers.iter().filter(|peer| self.layout.is_up(peer)).filter_map(sick).collect()
    }

    pub(super) fn slow_disks(&self) -> Vec<(NodeId, u64)> {
        let is_slow =
            |status: &Status| status.sync_ms >= SLOW_SYNC_MS && status.refuses_writes.is_none();
        let slow = self.statuses().filter(|(_, status)| is_slow(status));
        slow.map(|(id, status)| (id.clone(), status.sync_ms)).collect()
    }

    fn expiring_tokens(&self, now_ms: u64) -> Vec<ExpiringToken> {
        let tokens = self.layout.state.features.tokens();
        let mut by_holder: BTreeMap<_, Vec<_>> = BTreeMap::new();
        tokens
            .iter()
            .for_each(|(_, entry)| by_holder.entry(&entry.holder).or_default().push(entry));
        let soon = tokens.iter().filter(|(_, entry)| entry.expires_soon(now_ms));
        soon.map(|(id, entry)| ExpiringToken {
            id,
            name: entry.name(),
            seconds: entry.expires_ms.unwrap_or(now_ms).saturating_sub(now_ms) / 1_000,
            is_renewed: by_holder[&entry.holder].iter().any(|other| other.outlives(entry)),
        })
        .collect()
    }
}

impl Overview {
    /// The facts as this node knows them now.
    pub(super) fn facts(&self, look: &Look<'_>, copies: &Copies, rule: &StopRule<'_>) -> Facts {
        let state = &look.layout.state;
        let Candidates { new: candidates, namesakes, emptied } = look.candidates();
        let lost = state.nodes.iter().filter(|node| node.role == Role::Lost);
        let lost = lost.filter(|_| state.transition.is_none());
        let raised = look.statuses().filter(|(_, status)| !status.alarms.is_empty());
        let is_full = |status: &Status| status.refuses_writes == Some(Refusal::DiskFull);
        let suspects = look.layout.others().filter(|peer| peer.state() == NodeState::Suspect);
        let starts = &self.peers.starts;
        let away = || look.layout.others().filter(|peer| !peer.is_up());
        let restored = away().filter(|peer| starts.is_behind(peer));
        let restored: Vec<NodeId> = restored.map(|peer| peer.id.clone()).collect();
        let moved =
            away().filter_map(|peer| Some((peer.id.clone(), starts.claimed_address(peer)?.into())));
        let other_releases = away().filter(|peer| self.peers.has_other_release(peer));
        let down = self.down(look, &emptied);
        let mut starting = self.starting();
        // Don't also report a node with a lost disk as starting: that status comes from its empty replacement at the
        // same address. An older copy has its own finding too.
        starting.retain(|(id, _)| !emptied.contains(id) && !restored.contains(id));
        let mut copies = copies.left.clone();
        // A node that has lost its disk can't restore a quorum.
        copies.rescuers.retain(|id| down.iter().any(|away| away.node == *id));
        let dead_links = look.dead_links();
        Facts {
            this: Some(look.layout.this().id.clone()),
            nodes: look.nodes().into_iter().map(|node| node.id.clone()).collect(),
            may_stop: look
                .nodes()
                .into_iter()
                .map(|node| node.id.clone())
                .filter(|id| rule.may_stop(id))
                .collect(),
            unready: look.unready.clone(),
            elsewhere: look.elsewhere(),
            down,
            to_rebuild: emptied.iter().find(|id| self.topology.must_rebuild(state, id)).cloned(),
            emptied,
            restored,
            moved: moved.collect(),
            other_releases: other_releases.map(|peer| peer.id.clone()).collect(),
            namesakes,
            given_up: lost.map(|node| node.id.clone()).collect(),
            lacks_consent: !state.features.is_loss_accepted(),
            copies,
            damaged_keys: look.statuses().map(|(_, it)| it.damaged_keys).max().unwrap_or_default(),
            lost_keys: look.lost_keys(),
            alarms: raised.map(|(id, status)| (id.clone(), status.alarms.clone())).collect(),
            files: look.files(),
            full: look.those(is_full),
            expired: look.expired_bytes(),
            history: look.history(self.runtime.agreed_ms()),
            failing: look.those(|status| status.refuses_writes.is_some() && !is_full(status)),
            change: look.change(),
            filling: look.filling(),
            has_too_few_places: look.view.under_replicated > 0,
            nodes_lacking: look.nodes_lacking(),
            uncompared: self.uncompared(look),
            overloaded: look.those(|status| status.is_overloaded),
            candidates,
            suspects: suspects.map(|peer| peer.id.clone()).collect(),
            catching_up: look.catching_up(),
            long_work: look.long_work(),
            repairs: look.repairs(),
            open: look.those(|status| status.is_open),
            auth: look
                .statuses()
                .filter_map(|(id, status)| Some((id.clone(), AuthMode::named(&status.auth)?)))
                .collect(),
            without_credentials: look.those(|status| status.lacks_credentials),
            at_odds: look.at_odds(),
            certificates: look.certificates(self.runtime.agreed_ms()),
            silent: self.silent(look, &starting),
            starting,
            wrong_clocks: look.wrong_clocks(),
            exact: look.statuses().flat_map(|(_, status)| status.exact.clone()).collect(),
            groups: look.groups.iter().map(|group| group.facts(&dead_links)).collect(),
            dead_links,
            slow_disks: look.slow_disks(),
            sick: look.sick_nodes(),
            expiring_tokens: look.expiring_tokens(self.runtime.agreed_ms()),
            differing_settings: settings::differing(look.statuses()),
            indexes: look.unready_indexes(),
            over_quota: self.buckets.quotas.exceeded(look.layout),
            pulls: self.pulls(look.layout),
            is_rolled_back: self.links.rollback.is_halted(look.layout),
            dropping: state.features.drops().running().cloned(),
        }
    }

    fn pulls(&self, layout: &Layout) -> Vec<PullFacts> {
        let facts = |Pull { id, name, .. }| PullFacts {
            site: name.clone(),
            note: self.links.notes.get(&id),
            link: self.links.notes.link(&id),
            bucket: id.bucket,
        };
        self.links.pulls(layout).into_iter().map(facts).collect()
    }

    /// The nodes that have been up for a while, but have never sent a status.
    fn silent(&self, look: &Look<'_>, starting: &[(NodeId, StartStage)]) -> Vec<NodeId> {
        let peers = look.nodes().into_iter().filter_map(|node| look.peer(node));
        let up = peers
            .filter(|peer| peer.state() == NodeState::Up && self.in_its_state(peer) > JUST_STARTED);
        let has_spoken = |id: &NodeId| {
            look.reported.contains_key(id) || starting.iter().any(|(node, _)| node == id)
        };
        up.map(|peer| peer.id.clone()).filter(|id| !has_spoken(id)).collect()
    }

    /// For how long a peer has been up, or down, as far as this node has seen.
    pub(super) fn in_its_state(&self, peer: &Peer) -> Duration {
        self.peers.membership.since(peer).map_or(self.begun, |changed| changed.at).elapsed()
    }

    /// The nodes that are down, and could be started again.
    fn down(&self, look: &Look<'_>, emptied: &[NodeId]) -> Vec<Away> {
        let holds = |node: &ClusterNode| {
            let mut tables = look.layout.state.tables.iter();
            node.role == Role::Member
                || tables.any(|table| table.vnodes_of(&node.id).next().is_some())
        };
        let away = look
            .nodes()
            .into_iter()
            .filter(|node| look.is_down(&node.id) && !emptied.contains(&node.id) && holds(node));
        let away = away.filter_map(|node| look.peer(node));
        away.map(|peer| {
            let since = self.peers.membership.since(peer);
            let seconds = since.map(|changed| changed.at.elapsed().as_secs());
            Away { node: peer.id.clone(), seconds }
        })
        .collect()
    }

    /// Pairs of nodes whose comparison is overdue.
    fn uncompared(&self, look: &Look<'_>) -> Vec<(NodeId, NodeId)> {
        let long = LONG_UNCOMPARED.max(3 * self.runtime.settings.repair.interval);
        let is_busy = |it: &Task| it.name == TREE_TASK && runs_long(it) || it.name == REPAIR_TASK;
        let busy = look.those(|status| status.tasks.iter().any(is_busy));
        let is_long_up = |id: &NodeId| {
            let peer = look.layout.peer(id).filter(|_| !look.is_down(id));
            peer.is_some_and(|peer| self.in_its_state(peer) > long) && !busy.contains(id)
        };
        let mut found: Vec<(NodeId, NodeId)> = Vec::new();
        for (id, status) in look.statuses().filter(|(id, _)| is_long_up(id)) {
            let old = status.comparisons.iter().filter(|it| it.oldest_proof > long.as_secs_f64());
            for other in old.map(|it| &it.node).filter(|other| is_long_up(other)) {
                let pair = (id.clone(), other.clone());
                if !found.contains(&(pair.1.clone(), pair.0.clone())) {
                    found.push(pair);
                }
            }
        }
        found
    }
}

fn runs_long(task: &Task) -> bool {
    task.state == TaskState::Running.to_string() && task.since >= LONG_WORK_SECONDS
}
