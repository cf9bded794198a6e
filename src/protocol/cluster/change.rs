//! Derives the next cluster state: turns an operator's request into a transition, and moves the transition through its
//! phases (correctness, section 7, rules 10 to 16).
//!
//! ```text
//!            prepare                  switch                   finish
//! settled ───────────▶ preparing ───────────▶ switching ───────────────▶ settled, with former
//!    ▲                     │                      │                      holders ──drops──▶ settled
//!    └─────── abort ───────┴──────── abort ───────┘
//! ```
//!
//! These functions only compute the next epoch's state. The node determines when a phase may end, and Paxos
//! (`register.rs`) chooses among competing proposals.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::bucket::BucketProperties;
use super::invitations::InvitationError;
use super::leftovers::{merged, resumed};
use super::losses::refuse_loss;
use super::per_bucket;
use super::state::{
    ClusterNode, ClusterState, Role, Transition, TransitionId, TransitionPhase, find,
};
use super::tokens::TokenError;
use crate::ring::{Member, Table};
use starling_types::{
    Bucket, DataIncarnation, LayoutVersion, NodeId, PartitionId, ReplicationFactor, Weight, Zone,
};

/// An operator's request, carried out as one transition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// Nodes to add.
    pub join: Vec<Joiner>,
    /// Nodes to remove.
    pub leave: BTreeSet<NodeId>,
    /// Nodes to remove, each with its replacement. The replacement takes over the node's zone, weight and partitions.
    pub replace: BTreeMap<NodeId, Joiner>,
    /// Nodes whose process will never run again.
    pub dead: BTreeSet<NodeId>,
    /// New weights.
    pub weight: BTreeMap<NodeId, Weight>,
    /// New zones.
    pub zone: BTreeMap<NodeId, Zone>,
    /// New properties of buckets; `None` returns a bucket to the defaults.
    pub buckets: BTreeMap<Bucket, Option<BucketProperties>>,
    /// Whether to proceed even if some partitions have too few surviving holders.
    pub accept_loss: bool,
}

/// A node that is not in the cluster yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joiner {
    pub id: NodeId,
    /// The node's data directory, which is empty.
    pub incarnation: DataIncarnation,
    /// `host:port` of the node's peer port.
    pub peer: String,
    pub zone: Zone,
    /// The node's share of the data.
    pub weight: Weight,
}

/// A rejected update of the cluster state. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// Only one transition can run at a time.
    #[error(
        "a transition is running; wait for its end (see `starling cluster status`), or abort it with \
         `starling cluster abort` (POST /v1/cluster/abort)"
    )]
    TransitionRunning,
    /// Without the dead nodes, some partition would have no quorum after the running transition.
    #[error(
        "without these nodes, some partitions would have no quorum in the new layout, so the transition can't go on; \
         abort it with `starling cluster abort`, and then replace the nodes"
    )]
    NoQuorumAfter,
    /// There is no transition to abort or advance.
    #[error("no transition is running")]
    NoTransition,
    /// Former holders have yet to drop data that this change would move back to them.
    #[error(
        "the data that bucket {0} had under its earlier n is still being dropped; try again when \
         waiting_for in GET /v1/cluster is empty"
    )]
    StillDropping(Bucket),
    /// This replication factor was used before, and some nodes have not yet dropped the data from that time.
    #[error(
        "the old data with n = {0} is still being dropped; try again when waiting_for in GET \
         /v1/cluster is empty"
    )]
    StillDroppingTable(ReplicationFactor),
    /// The bucket is closed while its `group_by`, `exact` or `documents` is being changed.
    #[error("group_by or exact of bucket {0} is being changed; try again in a moment")]
    Closed(Bucket),
    /// This bucket is being dropped.
    #[error("bucket {0} is being dropped; retry when that has ended")]
    Dropping(Bucket),
    /// A name that the cluster does not have.
    #[error("the cluster has no node {0}")]
    UnknownNode(NodeId),
    /// A joining node is already in the cluster.
    #[error(
        "{0} is in the cluster already; if its disk was lost, replace it by itself: \"replace\": \
         {{\"{0}\": \"{0}\"}}"
    )]
    AlreadyThere(NodeId),
    /// The tables count this data directory as a replica, so it would receive no data.
    #[error(
        "{0} was declared dead with this data directory; keep a copy of that, and start the node once with --rebuild"
    )]
    DeclaredDead(NodeId),
    /// A node is named twice, or in two roles.
    #[error("{0} is named more than once")]
    NamedTwice(NodeId),
    /// No node with a weight would be left.
    #[error("no node with a weight would be left")]
    NobodyLeft,
    /// The request would change nothing.
    #[error("nothing would change")]
    Nothing,
    /// The bucket properties are invalid. The message says why.
    #[error("{0}")]
    Properties(String),
    /// An invalid update of a token.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// An invitation can't be created or used.
    #[error(transparent)]
    Invitation(#[from] InvitationError),
    /// The update violates a rule about sites.
    #[error(transparent)]
    Site(#[from] super::sites::SiteError),
    /// The list of revoked certificates is full.
    #[error("too many certificates are revoked; give the cluster a new certificate authority")]
    TooManyRevoked,
    /// The absent nodes could no longer tell which buckets they have to remove.
    #[error(
        "{0} buckets were set up with accept_loss while nodes were down, which is the limit; bring those nodes back, or \
         replace them"
    )]
    TooManyUnasked(usize),
    /// The request was based on a different cluster state.
    #[error(
        "the cluster state has changed meanwhile; review it, and retry if the request still applies"
    )]
    EpochChanged,
    /// Too few holders survive.
    #[error(
        "{partitions} partitions would keep fewer than half of their replicas (the first is \
         {first}): acknowledged writes may be lost. Bring the nodes back, or accept that with \
         --accept-loss (\"accept_loss\": true)"
    )]
    MayLose {
        /// The number of affected partitions.
        partitions: usize,
        /// The first affected partition.
        first: PartitionId,
    },
}

impl ClusterState {
    /// The next epoch, with nothing changed yet.
    pub fn next(&self) -> Self {
        Self { epoch: self.epoch.next(), ..self.clone() }
    }

    /// Returns `changed`, but turns `ChangeError::Nothing` into an unchanged next epoch, so that edits can be chained.
    pub(super) fn or_next(&self, changed: Result<Self, ChangeError>) -> Result<Self, ChangeError> {
        match changed {
            Err(ChangeError::Nothing) => Ok(self.next()),
            changed => changed,
        }
    }

    /// Begins the switch phase: new replicas have most of the data, and reads use both the old and the new replicas.
    ///
    /// # Errors
    /// [`ChangeError::NoTransition`] unless a transition is in its prepare phase.
    pub fn switched(&self) -> Result<Self, ChangeError> {
        let mut next = self.next();
        match &mut next.transition {
            Some(transition) if transition.phase == TransitionPhase::Prepare => {
                transition.phase = TransitionPhase::Switch;
                Ok(next)
            }
            _ => Err(ChangeError::NoTransition),
        }
    }

    /// Ends the transition, once each new replica has compared its data with all old ones. From then on only the new
    /// replicas are used.
    ///
    /// # Errors
    /// [`ChangeError::NoTransition`] unless a transition is in its switch phase.
    pub fn finished(&self) -> Result<Self, ChangeError> {
        let mut next = self.next();
        let transition = match next.transition.take() {
            Some(transition) if transition.phase == TransitionPhase::Switch => transition,
            _ => return Err(ChangeError::NoTransition),
        };
        // A dead node will never drop its data.
        next.former.retain(|former| !transition.dead.contains(&former.node));
        next.former = merged(next.former, self.left_behind(&transition));
        let left_within = self.left_within(&next.former, &transition);
        next.former = merged(next.former, left_within);
        let waits = |node: &ClusterNode| {
            node.role != Role::Lost
                && !transition.dead.contains(&node.id)
                && find(&transition.nodes, &node.id).is_none()
        };
        // A leaving node stays listed until it has dropped its data.
        let leaving = self.nodes.iter().filter(|node| waits(node)).cloned();
        let leaving = leaving.map(|node| ClusterNode { role: Role::Leaving, ..node });
        let mut nodes: Vec<ClusterNode> = leaving.chain(transition.nodes.iter().cloned()).collect();
        nodes.sort_by(|a, b| a.id.cmp(&b.id));
        next.nodes = nodes;
        next.tables = transition.tables;
        next.buckets = transition.buckets;
        next.layout_version = LayoutVersion::new(self.layout_version.get() + 1);
        Ok(next.without_strangers())
    }

    /// Aborts the running transition if its id is `asked`. Only the old replicas are used from then on.
    ///
    /// # Errors
    /// [`ChangeError::NoTransition`].
    pub fn aborted_if(&self, asked: Option<TransitionId>) -> Result<Self, ChangeError> {
        match self.transition_id() == asked {
            true => self.aborted(),
            false => Err(ChangeError::NoTransition),
        }
    }

    /// Aborts the running transition. Only the old replicas are used from then on.
    ///
    /// # Errors
    /// [`ChangeError::NoTransition`].
    fn aborted(&self) -> Result<Self, ChangeError> {
        let mut next = self.next();
        let Some(transition) = next.transition.take() else {
            return Err(ChangeError::NoTransition);
        };
        next.former = merged(next.former, self.brought_in_vain(&transition));
        next.former = merged(next.former, self.brought_to_resumed(&transition));
        next.former = merged(next.former, transition.resumed);
        for node in next.nodes.iter_mut().filter(|node| transition.leaving.contains(&node.id)) {
            node.role = Role::Member;
        }
        Ok(next.without_strangers())
    }

    /// Removes the nodes in `dropped` from the former holders, because they have dropped their data. Unless a
    /// transition is running, also removes the leaving nodes in `gone` from the cluster, provided they are no longer
    /// former holders.
    ///
    /// # Errors
    /// [`ChangeError::Nothing`].
    pub fn released(
        &self,
        dropped: &BTreeSet<NodeId>,
        gone: &BTreeSet<NodeId>,
    ) -> Result<Self, ChangeError> {
        let mut next = self.next();
        next.former.retain(|former| !dropped.contains(&former.node));
        let may_go = |node: &ClusterNode| {
            node.role == Role::Leaving
                && self.transition.is_none()
                && gone.contains(&node.id)
                && !next.former.iter().any(|former| former.node == node.id)
        };
        next.nodes.retain(|node| !may_go(node));
        let is_same = next.former.len() == self.former.len() && next.nodes == self.nodes;
        if is_same { Err(ChangeError::Nothing) } else { Ok(next.without_strangers()) }
    }

    /// The state after a majority of the voters was permanently lost: only the survivors vote, and a running transition
    /// is aborted (rule 9).
    pub fn recovered(&self, lost: &BTreeSet<NodeId>) -> Self {
        let settled = match self.aborted() {
            Ok(aborted) => aborted,
            Err(_) => self.next(),
        };
        let mut next = Self { recovery: self.recovery.next(), ..settled };
        for node in next.nodes.iter_mut().filter(|node| lost.contains(&node.id)) {
            node.role = Role::Lost;
        }
        next.former.retain(|former| !lost.contains(&former.node));
        next.features.give_up_nodes(true);
        // The lost nodes may have decided later epochs, in which other names took writes.
        next.features.set_used_names(None);
        next.without_strangers()
    }

    /// Whether a node was declared dead with the data directory that it now wants to join with.
    pub fn has_declared_dead(&self, joiner: &Joiner) -> bool {
        self.node(&joiner.id)
            .is_some_and(|it| it.role == Role::Lost && it.incarnation == joiner.incarnation)
    }

    /// The nodes after a change, in the order of their ids.
    fn nodes_after(
        &self,
        change: &Change,
        dead: &BTreeSet<NodeId>,
    ) -> Result<Vec<ClusterNode>, ChangeError> {
        let mut named = BTreeSet::new();
        let going = change.leave.iter().chain(change.replace.keys());
        for id in going.chain(change.weight.keys()).chain(change.zone.keys()) {
            self.node(id).ok_or_else(|| ChangeError::UnknownNode(id.clone()))?;
        }
        for id in change.leave.iter().chain(change.replace.keys()) {
            if !named.insert(id.clone()) {
                return Err(ChangeError::NamedTwice(id.clone()));
            }
        }
        let stays = |node: &&ClusterNode| {
            node.role == Role::Member && !named.contains(&node.id) && !dead.contains(&node.id)
        };
        let mut nodes: BTreeMap<NodeId, ClusterNode> =
            self.nodes.iter().filter(stays).map(|node| (node.id.clone(), node.clone())).collect();
        let mut joiners = change.join.clone();
        for (old, new) in &change.replace {
            let old = self.node(old).expect("looked for above");
            // The new node takes the zone and the weight of the old one.
            let place = Joiner { zone: old.zone.clone(), weight: old.weight, ..new.clone() };
            joiners.push(place);
        }
        for joiner in joiners {
            let is_itself = change.replace.get(&joiner.id).is_some_and(|new| new.id == joiner.id);
            if self.node(&joiner.id).is_some() && !is_itself {
                return Err(ChangeError::AlreadyThere(joiner.id));
            }
            if self.has_declared_dead(&joiner) {
                return Err(ChangeError::DeclaredDead(joiner.id));
            }
            let Joiner { id, incarnation, peer, zone, weight } = joiner;
            let node =
                ClusterNode { id: id.clone(), incarnation, peer, zone, weight, role: Role::Member };
            if nodes.insert(id.clone(), node).is_some() {
                return Err(ChangeError::NamedTwice(id));
            }
        }
        for (id, weight) in &change.weight {
            nodes.get_mut(id).ok_or_else(|| ChangeError::UnknownNode(id.clone()))?.weight = *weight;
        }
        for (id, zone) in &change.zone {
            let node = nodes.get_mut(id).ok_or_else(|| ChangeError::UnknownNode(id.clone()))?;
            node.zone = zone.clone();
        }
        if nodes.values().all(|node| node.weight == Weight::ZERO) {
            return Err(ChangeError::NobodyLeft);
        }
        let nodes: Vec<ClusterNode> = nodes.into_values().collect();
        let is_settled = self.nodes.iter().all(|node| node.role != Role::Lost);
        let present = self.nodes.iter().filter(|node| node.role == Role::Member);
        if is_settled
            && change.dead.is_empty()
            && nodes.iter().eq(present)
            && !self.moves_a_bucket(change)
        {
            return Err(ChangeError::Nothing);
        }
        Ok(nodes)
    }

    pub(super) fn tables_after(
        &self,
        nodes: &[ClusterNode],
        buckets: &BTreeMap<Bucket, BucketProperties>,
        renamed: &BTreeMap<NodeId, NodeId>,
    ) -> Vec<Table> {
        let members: Vec<Member> = nodes.iter().map(ClusterNode::member).collect();
        let own = buckets.values().filter_map(|bucket| bucket.n);
        let factors: BTreeSet<ReplicationFactor> = own.chain([self.replication_factor]).collect();
        let compute = |factor: ReplicationFactor| {
            let before = self.table(factor).unwrap_or_else(|| self.main_table()).renamed(renamed);
            Table::compute(Some(&before), &members, factor, self.partitions)
        };
        factors.into_iter().map(compute).collect()
    }

    /// Finds a replication factor that `tables` would bring back into use while live nodes still have data from its
    /// earlier use. That is unsafe: the other nodes have forgotten that table's purge numbers (correctness, section 6,
    /// rule 2), so the numbers of old and new holders would differ.
    fn still_dropped_of(
        &self,
        tables: &[Table],
        dead: &BTreeSet<NodeId>,
    ) -> Option<ReplicationFactor> {
        let mut comes = tables.iter().map(Table::factor).filter(|n| self.table(*n).is_none());
        let former = self.former.iter().filter(|former| !dead.contains(&former.node));
        comes.find(|n| former.clone().any(|former| former.table == *n))
    }

    fn buckets_after(
        &self,
        change: &Change,
    ) -> Result<BTreeMap<Bucket, BucketProperties>, ChangeError> {
        let mut buckets = self.buckets.clone();
        for (bucket, properties) in &change.buckets {
            if self.former.iter().any(|former| former.bucket.as_ref() == Some(bucket)) {
                return Err(ChangeError::StillDropping(bucket.clone()));
            }
            per_bucket::apply(&mut buckets, [(bucket.clone(), properties.clone())]);
        }
        Ok(buckets)
    }

    fn moves_a_bucket(&self, change: &Change) -> bool {
        change.buckets.iter().any(|(bucket, properties)| {
            let n = properties.as_ref().and_then(|own| own.n).unwrap_or(self.replication_factor);
            n != self.factor_of(bucket)
        })
    }

    /// Updates bucket properties that move no data. This takes one epoch, and is also allowed during a transition.
    fn with_buckets(&self, change: &Change) -> Result<Self, ChangeError> {
        let mut next = self.next();
        for (bucket, properties) in &change.buckets {
            per_bucket::apply(&mut next.buckets, [(bucket.clone(), properties.clone())]);
            if let Some(transition) = &mut next.transition {
                let n = transition.buckets.get(bucket).and_then(|own| own.n);
                let properties = properties.clone().map(|own| BucketProperties { n, ..own });
                let kept = n.map(|_| BucketProperties { n, ..BucketProperties::default() });
                per_bucket::apply(&mut transition.buckets, [(bucket.clone(), properties.or(kept))]);
            }
        }
        let is_same = change.buckets.keys().all(|it| next.buckets.get(it) == self.buckets.get(it));
        if is_same { Err(ChangeError::Nothing) } else { Ok(next) }
    }
}

impl Change {
    /// Returns the next state, which begins the transition for this request. A request that only edits bucket
    /// properties and moves no data takes effect at once, without a transition. A request that only declares nodes
    /// dead lets a running transition go on without them.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub fn begin(&self, state: &ClusterState) -> Result<ClusterState, ChangeError> {
        if self.names_only_buckets() && !state.moves_a_bucket(self) {
            return state.with_buckets(self);
        }
        if state.transition.is_some() {
            return self.give_up_in_transition(state);
        }
        let dead = self.dead(state)?;
        let nodes = state.nodes_after(self, &dead)?;
        if !self.accept_loss {
            refuse_loss(state, &dead, |_, _| true)?;
        }
        let buckets = state.buckets_after(self)?;
        let renamed = self.replace.iter().map(|(old, new)| (old.clone(), new.id.clone()));
        let tables = state.tables_after(&nodes, &buckets, &renamed.collect());
        let mut next = state.next();
        let mut leaving = BTreeSet::new();
        for node in next.nodes.iter_mut().filter(|node| node.role == Role::Member) {
            let stays = find(&nodes, &node.id).is_some_and(|n| n.incarnation == node.incarnation);
            if !stays {
                node.role = Role::Leaving;
                leaving.insert(node.id.clone());
            }
        }
        if let Some(factor) = state.still_dropped_of(&tables, &dead) {
            return Err(ChangeError::StillDroppingTable(factor));
        }
        let is_new = |id: &NodeId| state.node(id).is_some_and(|node| node.role != Role::Lost);
        if self.accept_loss || dead.iter().any(is_new) {
            next.features.give_up_nodes(self.accept_loss);
        }
        let resumed = resumed(&mut next.former, &tables, &nodes);
        next.transition = Some(Box::new(Transition {
            begun: next.epoch,
            phase: TransitionPhase::Prepare,
            nodes,
            tables,
            buckets,
            dead,
            leaving,
            resumed,
        }));
        Ok(next)
    }

    fn names_only_buckets(&self) -> bool {
        let Self { join, leave, replace, dead, weight, zone, buckets: _, accept_loss: _ } = self;
        join.is_empty()
            && leave.is_empty()
            && replace.is_empty()
            && dead.is_empty()
            && weight.is_empty()
            && zone.is_empty()
            && !self.buckets.is_empty()
    }
}

#[cfg(test)]
pub(super) mod tests;
