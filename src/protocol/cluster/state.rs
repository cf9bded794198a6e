//! The cluster state, and how two versions of it compare.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::bucket::BucketProperties;
use super::features::Features;
use super::groups::token_of;
use crate::ring::{Member, Table};
use starling_types::{
    Bucket, ClusterId, DataIncarnation, Epoch, KeyPath, LayoutVersion, NodeId, PartitionCount,
    PartitionId, RecoveryNumber, ReplicationFactor, VnodeId, Weight, Zone,
};

/// A node's role in the layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// Holds replicas, and votes.
    Member,
    /// Hands over its replicas. Votes until the transition that removes it has finished.
    Leaving,
    /// Removed by a forced recovery, or declared dead during a transition. Does not vote, and gets no requests. The
    /// tables name it until the next transition.
    Lost,
}

/// One node of the cluster state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterNode {
    pub id: NodeId,
    /// The node's registered data directory. With any other directory, the node neither votes nor serves.
    pub incarnation: DataIncarnation,
    /// `host:port` of the node's peer port.
    pub peer: String,
    pub zone: Zone,
    /// The node's share of the data.
    pub weight: Weight,
    pub role: Role,
}

impl ClusterNode {
    /// The node as an input to ring placement.
    pub fn member(&self) -> Member {
        Member { id: self.id.clone(), zone: self.zone.clone(), weight: self.weight }
    }
}

/// The phase of a transition (correctness, section 7, rules 10 to 13).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransitionPhase {
    /// Reads use the old replica sets. Writes must meet their consistency level in both the old and the new sets. New
    /// replicas copy the bulk of the data.
    Prepare,
    /// Reads must also meet their level in both sets. Each new replica compares its data with every old one.
    Switch,
}

impl TransitionPhase {
    /// The phase's name in the API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Prepare => "prepare",
            Self::Switch => "switch",
        }
    }
}

/// Identifies a transition. The epoch alone is not unique, because a forced recovery may return to an earlier epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransitionId {
    /// Compared before the epoch.
    pub recovery: RecoveryNumber,
    /// The epoch in which the transition began.
    pub begun: Epoch,
}

/// A running change of the ring.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transition {
    /// The epoch in which the transition began.
    pub begun: Epoch,
    pub phase: TransitionPhase,
    /// The nodes after the transition, including joining ones, sorted by id.
    pub nodes: Vec<ClusterNode>,
    /// The tables after the transition, sorted by replication factor.
    pub tables: Vec<Table>,
    /// The bucket properties after the transition.
    pub buckets: BTreeMap<Bucket, BucketProperties>,
    /// Nodes of the old layout that were declared dead: their processes will never run again.
    pub dead: BTreeSet<NodeId>,
    /// The members that the transition removes.
    pub leaving: BTreeSet<NodeId>,
    /// Vnodes that a node was about to drop, and that this transition assigns to it again. They keep their actor and
    /// data.
    pub resumed: Vec<Former>,
}

/// Data that a node held in an earlier layout and has not yet dropped (rule 15).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Former {
    pub node: NodeId,
    /// The node's data directory.
    pub incarnation: DataIncarnation,
    /// The replication factor of the table.
    pub table: ReplicationFactor,
    /// If set, only this bucket's records are dropped, and the node keeps the vnodes. Otherwise whole vnodes are
    /// dropped.
    pub bucket: Option<Bucket>,
    /// In ascending order.
    pub partitions: Vec<PartitionId>,
}

impl Former {
    /// Whether this entry covers all or part of `vnode`.
    pub fn has(&self, vnode: VnodeId) -> bool {
        self.table == vnode.table && self.partitions.binary_search(&vnode.partition).is_ok()
    }
}

/// One version of the cluster state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterState {
    pub cluster: ClusterId,
    /// The number of forced recoveries. Compared before the epoch.
    pub recovery: RecoveryNumber,
    /// The version of this document.
    pub epoch: Epoch,
    /// The version of the tables.
    pub layout_version: LayoutVersion,
    /// How many partitions the ring has.
    pub partitions: PartitionCount,
    /// The cluster's default replication factor (N).
    pub replication_factor: ReplicationFactor,
    /// Sorted by id.
    pub nodes: Vec<ClusterNode>,
    /// One replica placement table for each replication factor in use, in ascending order.
    pub tables: Vec<Table>,
    /// Buckets with properties of their own.
    pub buckets: BTreeMap<Bucket, BucketProperties>,
    /// The running transition.
    pub transition: Option<Box<Transition>>,
    /// Data from earlier layouts that has yet to be dropped; sorted.
    pub former: Vec<Former>,
    /// The fields added after release 0.1.0.
    pub features: Features,
}

/// Changes whenever data has to move or to be removed, and not with the properties of buckets or with tokens. After an
/// aborted transition it is as before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingVersion {
    layout: (RecoveryNumber, LayoutVersion),
    /// The transition's first epoch, its phase, and how many nodes it has lost.
    transition: Option<(Epoch, TransitionPhase, usize)>,
    /// The number of finished drops, and whether one runs.
    drops: (u64, bool),
}

/// Identifies a cluster state. Every peer message carries its sender's stamp (rule 1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StateStamp {
    pub cluster: ClusterId,
    /// Compared before the epoch.
    pub recovery: RecoveryNumber,
    pub epoch: Epoch,
    /// The hash of the whole state.
    pub hash: u64,
}

/// How a peer's state compares with this node's (rule 2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The states are identical.
    Same,
    /// The peer is behind: send it this node's state.
    Behind,
    /// The peer is ahead: adopt its state first.
    Ahead,
    /// Another cluster altogether: refuse.
    Foreign,
    /// Same epoch but different content: reject the request, raise an alarm, and never adopt the state.
    Forked,
}

impl StateStamp {
    /// How the state of a peer with the stamp `other` compares with this one.
    pub fn standing_of(&self, other: &Self) -> Standing {
        let version = |stamp: &Self| (stamp.recovery, stamp.epoch);
        match version(other).cmp(&version(self)) {
            _ if other.cluster != self.cluster => Standing::Foreign,
            std::cmp::Ordering::Less => Standing::Behind,
            std::cmp::Ordering::Greater => Standing::Ahead,
            std::cmp::Ordering::Equal if other.hash == self.hash => Standing::Same,
            std::cmp::Ordering::Equal => Standing::Forked,
        }
    }
}

impl Transition {
    /// Looks up a node in the layout after the transition.
    pub fn node(&self, id: &NodeId) -> Option<&ClusterNode> {
        find(&self.nodes, id)
    }

    /// Looks up a table in the layout after the transition.
    pub fn table(&self, factor: ReplicationFactor) -> Option<&Table> {
        self.tables.iter().find(|table| table.factor() == factor)
    }
}

impl ClusterState {
    /// Whether this is the state in which the cluster has formed.
    pub const fn is_first(&self) -> bool {
        self.epoch.get() == 1
    }

    /// The stamp of this document.
    pub fn stamp(&self) -> StateStamp {
        let bytes = postcard::to_vec(self).expect("plain data always encodes");
        StateStamp {
            cluster: self.cluster,
            recovery: self.recovery,
            epoch: self.epoch,
            hash: xxh3_64(&bytes),
        }
    }

    pub fn ring_version(&self) -> RingVersion {
        let of = |transition: &Transition| {
            let lost = transition.nodes.iter().filter(|node| node.role == Role::Lost);
            (transition.begun, transition.phase, transition.dead.len() + lost.count())
        };
        let drops = self.features.drops();
        RingVersion {
            layout: (self.recovery, self.layout_version),
            transition: self.transition.as_deref().map(of),
            drops: (drops.finished(), drops.running().is_some()),
        }
    }

    /// The id of the running transition. A transition never outlasts a forced recovery.
    pub fn transition_id(&self) -> Option<TransitionId> {
        let id = |transition: &Transition| TransitionId {
            recovery: self.recovery,
            begun: transition.begun,
        };
        self.transition.as_deref().map(id)
    }

    /// Looks up a node in the current layout.
    pub fn node(&self, id: &NodeId) -> Option<&ClusterNode> {
        find(&self.nodes, id)
    }

    /// All nodes that get requests: current nodes that are neither lost nor dead, and joining nodes.
    pub fn all_nodes(&self) -> impl Iterator<Item = &ClusterNode> {
        let present = self.nodes.iter().filter(|node| self.may_live(node));
        present.chain(self.joining())
    }

    /// Whether this data directory is a part of the cluster.
    pub fn lists(&self, id: &NodeId, incarnation: DataIncarnation) -> bool {
        let is_it = |node: &&ClusterNode| node.incarnation == incarnation;
        match self.node(id).filter(is_it) {
            Some(present) => self.may_live(present),
            None => {
                let next = self.transition.as_ref().and_then(|transition| transition.node(id));
                next.filter(is_it).is_some_and(|joining| joining.role != Role::Lost)
            }
        }
    }

    /// Whether a node of the current layout is neither lost nor declared dead.
    pub fn may_live(&self, node: &ClusterNode) -> bool {
        let is_dead = self.transition.as_ref().is_some_and(|t| t.dead.contains(&node.id));
        node.role != Role::Lost && !is_dead
    }

    /// The nodes that the running transition adds, except those that were declared dead since it began.
    pub fn joining(&self) -> impl Iterator<Item = &ClusterNode> {
        let after = self.transition.iter().flat_map(|transition| &transition.nodes);
        after.filter(|node| node.role != Role::Lost).filter(|node| {
            self.node(&node.id).is_none_or(|present| present.incarnation != node.incarnation)
        })
    }

    /// The voters for the next epoch (rule 6): members, and the nodes that the running transition removes. Dead nodes
    /// count too, because the size of a majority must not depend on who is alive.
    pub fn voters(&self) -> impl Iterator<Item = &ClusterNode> {
        let sent_away = self.transition.as_ref().map(|transition| &transition.leaving);
        self.nodes.iter().filter(move |node| match node.role {
            Role::Member => true,
            Role::Leaving => sent_away.is_some_and(|leaving| leaving.contains(&node.id)),
            Role::Lost => false,
        })
    }

    /// The table for a replication factor, if it is in use.
    pub fn table(&self, factor: ReplicationFactor) -> Option<&Table> {
        self.tables.iter().find(|table| table.factor() == factor)
    }

    /// The placement table for the cluster's default replication factor.
    pub fn main_table(&self) -> &Table {
        self.table(self.replication_factor).expect("a state always has the table of its N")
    }

    /// A bucket's replication factor in the current layout.
    pub fn factor_of(&self, bucket: &Bucket) -> ReplicationFactor {
        self.buckets.get(bucket).and_then(|own| own.n).unwrap_or(self.replication_factor)
    }

    /// A bucket's replication factor after the running transition, or the current one without a transition.
    pub fn next_factor_of(&self, bucket: &Bucket) -> ReplicationFactor {
        let Some(transition) = &self.transition else { return self.factor_of(bucket) };
        transition.buckets.get(bucket).and_then(|own| own.n).unwrap_or(self.replication_factor)
    }

    /// A key's vnode in the current layout.
    pub fn vnode_of(&self, path: &KeyPath) -> VnodeId {
        let partition = self.partitions.partition_of(token_of(self, path));
        VnodeId { table: self.factor_of(&path.bucket), partition }
    }

    /// A key's vnode after the running transition.
    pub fn next_vnode_of(&self, path: &KeyPath) -> VnodeId {
        VnodeId { table: self.next_factor_of(&path.bucket), ..self.vnode_of(path) }
    }

    /// Whether some node has yet to drop data of this partition. If so, the partition can't be purged. Checks all
    /// tables, because a bucket may have moved between them.
    pub fn has_former(&self, partition: PartitionId) -> bool {
        self.former.iter().any(|former| former.partitions.binary_search(&partition).is_ok())
    }
}

/// Finds a node in a list that is sorted by id.
pub(super) fn find<'a>(nodes: &'a [ClusterNode], id: &NodeId) -> Option<&'a ClusterNode> {
    nodes.binary_search_by(|node| node.id.cmp(id)).ok().map(|at| &nodes[at])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stamp(cluster: u128, recovery: u64, epoch: u64, hash: u64) -> StateStamp {
        StateStamp {
            cluster: ClusterId::new(cluster),
            recovery: RecoveryNumber::new(recovery),
            epoch: Epoch::new(epoch),
            hash,
        }
    }

    #[test]
    fn states_order_by_recovery_then_epoch_and_forks_are_seen() {
        let mine = stamp(1, 1, 5, 9);
        let cases = [
            (stamp(1, 1, 5, 9), Standing::Same),
            (stamp(1, 1, 5, 8), Standing::Forked),
            (stamp(1, 1, 6, 9), Standing::Ahead),
            (stamp(1, 0, 9, 9), Standing::Behind),
            (stamp(1, 2, 1, 9), Standing::Ahead),
            (stamp(2, 1, 5, 9), Standing::Foreign),
        ];
        for (theirs, expected) in cases {
            assert_eq!(mine.standing_of(&theirs), expected, "{theirs:?}");
        }
    }
}
