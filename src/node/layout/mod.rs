//! The cluster state as a node works with it: its peers and their condition, and each key's replica
//! set.
//!
//! While a transition runs, a key has a present and a next replica set. Its [`ReplicaSet`] holds both: first the
//! present replicas, then those that are only in the next set. Each replication factor has its own partition table, so
//! a bucket whose n changes moves to another table. A node in both sets then holds the key in two vnodes, and appears
//! twice in the [`ReplicaSet`].

mod current;
mod guard;
mod health;
pub(crate) mod latency;
mod place;
mod ring;

pub(crate) use self::current::of_documents;
pub(crate) use current::CurrentLayout;
pub(crate) use guard::Unproven;
pub(crate) use place::Place;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use smallvec::SmallVec;

use self::health::StatedHealth;
use self::ring::OwnRing;
use crate::layout::latency::Latency;
use crate::view::NodeState;
use starling_peer::PeerAddress;
use starling_protocol::causality::Record;
use starling_protocol::cluster::{
    ClusterNode, ClusterState, Features, Role, StampedState, StateDelta, StateStamp,
    TransitionPhase,
};
use starling_protocol::document::memory_for_record;
use starling_protocol::quorum::{Places, Quorum, ReplicaIndex};
use starling_protocol::ring::Table;
use starling_types::{Bucket, DataIncarnation, KeyPath, Level, NodeId, PartitionId, VnodeId};

/// The number of [`Layout::first_voters`].
pub(crate) const FIRST_VOTERS: usize = 5;

/// One node of the cluster, as this one sees it.
#[derive(Debug)]
pub(crate) struct Peer {
    pub id: NodeId,
    /// The address in the cluster state.
    pub listed: PeerAddress,
    address: ArcSwap<PeerAddress>,
    pub incarnation: DataIncarnation,
    pub latency: Latency,
    pub health: StatedHealth,
    /// Held while a cluster state is sent to the peer or fetched from it. If many requests hit an epoch mismatch at
    /// once, only the first does that work. Holds the last state sent.
    pub sent_state: tokio::sync::Mutex<Option<StateStamp>>,
    /// How many times a state was sent to the peer.
    pub state_sends: AtomicU64,
    state: AtomicU8,
    /// The peer will never run again.
    is_gone: bool,
}

/// The cluster state of one epoch, ready for use.
#[derive(Debug)]
pub(crate) struct Layout {
    pub state: Arc<ClusterState>,
    pub stamp: StateStamp,
    delta: Option<Arc<StateDelta>>,
    /// The stamp of this node's previous layout, and the buckets whose features differ from that layout's.
    changed: Option<(StateStamp, Arc<BTreeSet<Bucket>>)>,
    ring: Arc<OwnRing>,
    /// All nodes that requests are sent to, in the order of their ids.
    pub peers: Vec<Arc<Peer>>,
    /// This node's index in `peers`.
    pub me: usize,
    /// The peers for `state.nodes`, in the same order.
    present: Vec<Arc<Peer>>,
    /// The peers for the nodes that the cluster has after the running transition, in the same order.
    next: Vec<Arc<Peer>>,
}

/// The nodes that hold a key.
#[derive(Clone, Debug)]
pub(crate) struct ReplicaSet {
    /// The cluster state in which this set is valid.
    pub at: StateStamp,
    /// The vnode that reads use and writes are minted in.
    pub vnode: VnodeId,
    /// The primary first, replicas that are only in the next set last.
    pub peers: SmallVec<Arc<Peer>, 3>,
    /// This node's index in `peers`, if it is a current replica.
    pub local: Option<ReplicaIndex>,
    /// The vnode of the replicas that are only in the next set.
    next_vnode: VnodeId,
    /// The size of the present set.
    present: u8,
    /// The indexes in `peers` of the replicas after the running transition. `None` without a transition.
    next: Option<Places>,
    /// The transition is in its switch phase, so reads need a quorum of both the current and the next replicas.
    is_switched: bool,
    /// The indexes at which this node appears in `peers`.
    here: Places,
    /// The indexes in `peers` at which a fallback replaces a replica that is down.
    stand_ins: Places,
    /// Nodes that may stand in for further replicas that do not answer.
    spares: Vec<Arc<Peer>>,
}

/// Why a node can't work with a cluster state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LayoutError {
    /// The state does not list this node.
    #[error(
        "this node is not in the cluster's layout; it keeps its data and serves nothing. To join \
         again, move its data directory aside. If the node was declared lost or dead, that directory may hold writes \
         that no other node has"
    )]
    NotListed,
    /// The state lists this node with another data directory.
    #[error(
        "the cluster knows this node with another data directory, which is lost or was exchanged; \
         it serves nothing. Put the right one back. If that is lost, keep a copy of this one, and start with \
         --rebuild, which replaces all data with that of the peers"
    )]
    OtherIncarnation,
    /// This node was declared lost or dead.
    #[error(
        "the cluster has declared this node lost or dead. If that change is aborted, start it again as it is. \
         Otherwise its data directory may hold writes that no other node has: keep a copy before you use --rebuild"
    )]
    GivenUp,
    /// An address that can't be used.
    #[error("{0} has no usable peer address in the cluster state")]
    BadAddress(NodeId),
}

impl Peer {
    /// Where the peer is reached now.
    pub(crate) fn address(&self) -> PeerAddress {
        PeerAddress::clone(&self.address.load())
    }

    /// Like [`Self::address`], without a copy.
    pub(crate) fn with_address<T>(&self, read: impl FnOnce(&PeerAddress) -> T) -> T {
        read(&self.address.load())
    }

    /// Sends all further requests to another address.
    pub(crate) fn move_to(&self, address: PeerAddress) {
        self.address.store(Arc::new(address));
    }

    /// The peer's state according to the failure detector.
    pub(crate) fn state(&self) -> NodeState {
        if self.is_gone {
            return NodeState::Down;
        }
        match self.state.load(Ordering::Relaxed) {
            0 => NodeState::Up,
            1 => NodeState::Suspect,
            _ => NodeState::Down,
        }
    }

    /// Whether the peer gets requests. True unless it is known to be down.
    pub(crate) fn is_up(&self) -> bool {
        self.state() != NodeState::Down
    }

    /// Whether it will never run again.
    pub(crate) fn is_gone(&self) -> bool {
        self.is_gone
    }

    /// Sets the failure detector's view of the peer. Returns whether it changed.
    pub(crate) fn set_state(&self, state: NodeState) -> bool {
        let code = match state {
            NodeState::Up => 0,
            NodeState::Suspect => 1,
            NodeState::Down | NodeState::Unknown => 2,
        };
        self.state.swap(code, Ordering::Relaxed) != code
    }
}

impl Layout {
    /// The memory that parsing takes when a record is shown or indexed.
    pub(crate) fn memory_to_show(&self, path: &KeyPath, record: &Record) -> usize {
        if self.state.features.has_documents(&path.bucket) { memory_for_record(record) } else { 0 }
    }

    /// Builds the layout for the node `id` with the data directory `incarnation`. The peers' runtime state carries over
    /// from the previous layout.
    pub(crate) fn new(
        StampedState { state, stamp, delta }: StampedState,
        id: &NodeId,
        incarnation: DataIncarnation,
        before: Option<&Self>,
    ) -> Result<Self, LayoutError> {
        if !state.lists(id, incarnation) {
            return Err(match state.nodes.iter().find(|node| node.id == *id) {
                Some(node) if node.incarnation == incarnation => LayoutError::GivenUp,
                Some(_) => LayoutError::OtherIncarnation,
                None => LayoutError::NotListed,
            });
        }
        let known = |node: &ClusterNode| {
            let known = before.and_then(|layout| layout.peer(&node.id)).filter(|peer| {
                peer.incarnation == node.incarnation && peer.listed.as_str() == node.peer
            });
            match known {
                Some(peer) => Ok(Arc::clone(peer)),
                None => Peer::new(node, false),
            }
        };
        let mut peers: Vec<Arc<Peer>> = state.all_nodes().map(known).collect::<Result<_, _>>()?;
        peers.sort_by(|a, b| a.id.cmp(&b.id));
        let of = |node: &ClusterNode, gone: &[Arc<Peer>]| {
            let mut found = [&peers[..], gone].into_iter().filter_map(|it| find(it, &node.id));
            let found = found.find(|peer| peer.incarnation == node.incarnation);
            found.map_or_else(|| Peer::new(node, true), |peer| Ok(Arc::clone(peer)))
        };
        let present = state.nodes.iter().map(|node| of(node, &[]));
        let present: Vec<Arc<Peer>> = present.collect::<Result<_, _>>()?;
        let after = state.transition.iter().flat_map(|transition| &transition.nodes);
        let next = after.map(|node| of(node, &present)).collect::<Result<_, _>>()?;
        let me = peers.iter().position(|peer| peer.id == *id);
        let me = me.expect("the state lists this node");
        let changed = before.map(|before| {
            (before.stamp, Arc::new(state.features.changed_buckets(&before.state.features)))
        });
        let ring = OwnRing::of(&state, peers[me].as_ref(), before);
        Ok(Self { state, stamp, delta, changed, ring, peers, me, present, next })
    }

    pub(crate) fn stamped(&self) -> StampedState {
        let state = Arc::clone(&self.state);
        let delta = self.delta.clone();
        StampedState { state, stamp: self.stamp, delta }
    }

    /// The buckets whose features differ from those in an earlier state. Without one, all buckets that have features.
    pub(crate) fn changed_buckets(&self, before: Option<&StampedState>) -> Arc<BTreeSet<Bucket>> {
        let features = &self.state.features;
        Arc::new(match (before, &self.changed) {
            (Some(before), Some((stamp, changed))) if before.stamp == *stamp => {
                return Arc::clone(changed);
            }
            (Some(before), _) => features.changed_buckets(&before.state.features),
            (None, _) => features.changed_buckets(&Features::default()),
        })
    }

    /// The first voters that are up, in the order of their names. They do the work that involves all nodes, so that
    /// not every node asks every other.
    pub(crate) fn first_voters(&self) -> impl Iterator<Item = &Arc<Peer>> {
        // A node that reuses a voter's name with a new data directory is not that voter.
        let peer_of = |voter: &ClusterNode| {
            self.peer(&voter.id).filter(|peer| peer.incarnation == voter.incarnation)
        };
        self.state.voters().filter_map(peer_of).filter(|peer| self.is_up(peer)).take(FIRST_VOTERS)
    }

    /// Whether this node is the very first of the [`Self::first_voters`], and so should propose.
    pub(crate) fn is_first_voter(&self) -> bool {
        self.first_voters().next().is_some_and(|first| Arc::ptr_eq(first, self.this()))
    }

    pub(crate) fn is_among_first_voters(&self) -> bool {
        self.first_voters().any(|voter| Arc::ptr_eq(voter, self.this()))
    }

    /// Whether this node may soon be removed: it is leaving and holds nothing, or is joining in a transition that may
    /// be aborted.
    pub(crate) fn may_go(&self) -> bool {
        let me = self.this();
        let listed = self.state.node(&me.id).filter(|node| node.incarnation == me.incarnation);
        listed.is_none_or(|it| it.role == Role::Leaving && self.state.transition.is_none())
    }

    /// The node of this name that requests are sent to.
    pub(crate) fn peer(&self, id: &NodeId) -> Option<&Arc<Peer>> {
        find(&self.peers, id)
    }

    /// This node, as others see it.
    pub(crate) fn this(&self) -> &Arc<Peer> {
        &self.peers[self.me]
    }

    /// Whether requests are sent to a node; this node itself always counts as up.
    pub(crate) fn is_up(&self, peer: &Arc<Peer>) -> bool {
        Arc::ptr_eq(peer, self.this()) || peer.is_up()
    }

    /// All nodes except this one.
    pub(crate) fn others(&self) -> impl Iterator<Item = &Arc<Peer>> {
        let me = self.me;
        self.peers.iter().enumerate().filter(move |(i, _)| *i != me).map(|(_, peer)| peer)
    }

    /// The replica set of a key.
    pub(crate) fn replica_set(&self, path: &KeyPath) -> ReplicaSet {
        self.set_in(&path.bucket, self.state.vnode_of(path).partition)
    }

    /// The replica set of a bucket's keys in a partition.
    pub(crate) fn set_in(&self, bucket: &Bucket, partition: PartitionId) -> ReplicaSet {
        let vnode = VnodeId { table: self.state.factor_of(bucket), partition };
        match self.state.transition {
            None => self.set_of(vnode, vnode),
            Some(_) => {
                let table = self.state.next_factor_of(bucket);
                self.set_of(vnode, VnodeId { table, partition })
            }
        }
    }

    /// The replica set of a vnode, now and after the running transition.
    pub(crate) fn replicas_of(&self, vnode: VnodeId) -> ReplicaSet {
        self.set_of(vnode, vnode)
    }

    fn set_of(&self, vnode: VnodeId, next_vnode: VnodeId) -> ReplicaSet {
        let mut peers: SmallVec<Arc<Peer>, 3> = match self.state.table(vnode.table) {
            Some(table) => row(table, vnode, &self.present).cloned().collect(),
            None => SmallVec::new(),
        };
        let present = peers.len() as u8;
        let mut next = None;
        if let Some(transition) = &self.state.transition {
            let mut places = Places::default();
            if let Some(table) = transition.table(next_vnode.table) {
                for peer in row(table, next_vnode, &self.next) {
                    let known = peers.iter().position(|known| Arc::ptr_eq(known, peer));
                    let at = known.filter(|_| vnode == next_vnode).unwrap_or(peers.len());
                    if at == peers.len() {
                        peers.push(Arc::clone(peer));
                    }
                    places.insert(ReplicaIndex(at as u8));
                }
            }
            next = Some(places);
        }
        let mine = self.this();
        let mut here = Places::default();
        for (i, _) in peers.iter().enumerate().filter(|(_, peer)| Arc::ptr_eq(peer, mine)) {
            here.insert(ReplicaIndex(i as u8));
        }
        let local = (0..present).map(ReplicaIndex).find(|replica| here.has(*replica));
        let phase = self.state.transition.as_ref().map(|transition| transition.phase);
        ReplicaSet {
            at: self.stamp,
            vnode,
            peers,
            local,
            next_vnode,
            present,
            next,
            is_switched: phase == Some(TransitionPhase::Switch),
            here,
            stand_ins: Places::default(),
            spares: Vec::new(),
        }
    }

    /// The present holders of a vnode, without those that will never run again. This node may be
    /// one.
    pub(crate) fn present_holders(&self, vnode: VnodeId) -> Vec<Arc<Peer>> {
        let table = self.state.table(vnode.table);
        let holders = table.into_iter().flat_map(|table| row(table, vnode, &self.present));
        holders.filter(|peer| !peer.is_gone).cloned().collect()
    }

    /// Whether a vnode is assigned to this node, now or after the running transition.
    pub(crate) fn has_role(&self, vnode: VnodeId) -> bool {
        self.is_present(vnode) || self.is_next(vnode)
    }

    /// Whether a vnode is assigned to this node only after the running transition, so that it has
    /// to receive the data.
    pub(crate) fn is_incoming(&self, vnode: VnodeId) -> bool {
        !self.is_present(vnode) && self.is_next(vnode)
    }

    fn is_present(&self, vnode: VnodeId) -> bool {
        self.is_in(self.state.table(vnode.table), vnode, &self.present)
    }

    fn is_next(&self, vnode: VnodeId) -> bool {
        let transition = self.state.transition.as_ref();
        self.is_in(transition.and_then(|it| it.table(vnode.table)), vnode, &self.next)
    }

    /// Whether a table assigns a vnode to this node. False if the ring has no such partition.
    fn is_in(&self, table: Option<&Table>, vnode: VnodeId, peers: &[Arc<Peer>]) -> bool {
        let table = table.filter(|_| vnode.partition.get() < self.state.partitions.get());
        let this = self.this();
        // A node that replaces itself is listed under one name with two data directories.
        table.is_some_and(|table| table.contains(vnode.partition, &this.id))
            && peers.iter().any(|peer| Arc::ptr_eq(peer, this))
    }

    /// Whether the keys of this bucket go to another table in the running transition.
    pub(crate) fn is_moving(&self, path: &KeyPath) -> bool {
        self.state.transition.is_some()
            && self.state.factor_of(&path.bucket) != self.state.next_factor_of(&path.bucket)
    }

    /// The live nodes outside a set, in ring order and with the sick ones last. They may stand in for its replicas.
    pub(crate) fn fallbacks(&self, set: &ReplicaSet) -> Vec<Arc<Peer>> {
        let Some(table) = self.state.table(set.vnode.table) else { return Vec::new() };
        let all = table.replicas(set.vnode.partition).chain(table.fallbacks(set.vnode.partition));
        let peers = all.filter_map(|id| self.peer(id));
        let is_outside = |peer: &&Arc<Peer>| !set.peers.iter().any(|p| Arc::ptr_eq(p, peer));
        let mine = self.this();
        let may = |peer: &&Arc<Peer>| peer.is_up() || Arc::ptr_eq(peer, mine);
        let mut fallbacks: Vec<Arc<Peer>> = peers.filter(is_outside).filter(may).cloned().collect();
        fallbacks.sort_by_cached_key(|peer| peer.health.is_sick());
        fallbacks
    }

    /// The set with a fallback in place of each replica that is down, as long as there are
    /// fallbacks (sloppy quorum: Dynamo, section 4.6).
    pub(crate) fn with_stand_ins(&self, set: &ReplicaSet) -> ReplicaSet {
        let mine = self.this();
        let mut sloppy = set.clone();
        let mut fallbacks = self.fallbacks(set).into_iter();
        for replica in set.indices().filter(|replica| !set.is_up(*replica)) {
            let Some(fallback) = fallbacks.next() else { break };
            sloppy.stand_ins.insert(replica);
            if Arc::ptr_eq(&fallback, mine) {
                sloppy.here.insert(replica);
            }
            sloppy.peers[replica.index()] = fallback;
        }
        sloppy.spares = fallbacks.filter(|peer| !Arc::ptr_eq(peer, mine)).collect();
        sloppy
    }
}

fn find<'a>(peers: &'a [Arc<Peer>], id: &NodeId) -> Option<&'a Arc<Peer>> {
    peers.binary_search_by(|peer| peer.id.cmp(id)).ok().map(|at| &peers[at])
}

fn row<'a>(
    table: &'a Table,
    vnode: VnodeId,
    peers: &'a [Arc<Peer>],
) -> impl Iterator<Item = &'a Arc<Peer>> {
    let replicas = table.replicas(vnode.partition);
    replicas.map(|id| find(peers, id).expect("tables name nodes of their own state"))
}

impl Peer {
    fn new(node: &ClusterNode, is_gone: bool) -> Result<Arc<Self>, LayoutError> {
        let listed =
            PeerAddress::new(&node.peer).map_err(|_| LayoutError::BadAddress(node.id.clone()))?;
        Ok(Arc::new(Self {
            id: node.id.clone(),
            address: ArcSwap::from_pointee(listed.clone()),
            listed,
            incarnation: node.incarnation,
            latency: Latency::default(),
            health: StatedHealth::default(),
            sent_state: tokio::sync::Mutex::default(),
            state_sends: AtomicU64::new(0),
            state: AtomicU8::new(0),
            is_gone,
        }))
    }
}

impl ReplicaSet {
    /// The size of the present set, which is the N of consistency levels.
    pub(crate) fn n(&self) -> u8 {
        self.present
    }

    /// The number of replicas, including those that the running transition adds.
    pub(crate) fn places(&self) -> u8 {
        self.peers.len() as u8
    }

    /// The node at this replica index.
    #[inline]
    pub(crate) fn peer(&self, replica: ReplicaIndex) -> &Arc<Peer> {
        &self.peers.as_slice()[replica.index()]
    }

    /// The vnode in which this replica stores the key.
    pub(crate) fn vnode_at(&self, replica: ReplicaIndex) -> VnodeId {
        if replica.0 < self.present { self.vnode } else { self.next_vnode }
    }

    /// All replica indexes.
    pub(crate) fn indices(&self) -> impl Iterator<Item = ReplicaIndex> + use<> {
        (0..self.places()).map(ReplicaIndex)
    }

    /// The quorums that a write must reach.
    pub(crate) fn write_quorums(&self, level: Level) -> SmallVec<Quorum, 2> {
        let of = |members: Places| Quorum { members, required: level.clamped(members.count()) };
        let mut quorums = SmallVec::from([of(Places::first(self.present))]);
        quorums.extend(self.next.map(of));
        quorums
    }

    /// The quorums that a read must reach.
    pub(crate) fn read_quorums(&self, level: Level) -> SmallVec<Quorum, 2> {
        let mut quorums = self.write_quorums(level);
        if !self.is_switched {
            quorums.truncate(1);
        }
        quorums
    }

    /// The replica sets in which a read repair must reach a majority: the current set and, during a transition, the
    /// next one.
    pub(crate) fn mended(&self) -> SmallVec<Places, 2> {
        let mut sets = SmallVec::from([Places::first(self.present)]);
        sets.extend(self.next);
        sets
    }

    /// Whether requests are sent to a replica; this node itself always counts as up.
    #[inline]
    pub(crate) fn is_up(&self, replica: ReplicaIndex) -> bool {
        self.is_here(replica) || self.peer(replica).is_up()
    }

    /// Whether the node at this index has stepped aside.
    #[inline]
    pub(crate) fn is_sick(&self, replica: ReplicaIndex) -> bool {
        self.peer(replica).health.is_sick()
    }

    /// Whether this index refers to the local node, as a replica or as a fallback.
    pub(crate) fn is_here(&self, replica: ReplicaIndex) -> bool {
        self.here.has(replica)
    }

    /// Whether the node at this index is a fallback for a replica that is down.
    pub(crate) fn is_stand_in(&self, replica: ReplicaIndex) -> bool {
        self.stand_ins.has(replica)
    }

    /// The nodes that may stand in for further replicas, best first.
    pub(crate) fn spares(&self) -> &[Arc<Peer>] {
        &self.spares
    }

    /// Whether any node stands in for a replica.
    pub(crate) fn has_stand_ins(&self) -> bool {
        self.stand_ins != Places::default()
    }
}
