//! Counts the live copies of each partition, and finds the nodes that quorums depend on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;

use super::needed::Slowness;
use super::verdict::CopiesLeft;
use crate::layout::{Layout, ReplicaSet};
use crate::view::CopiesView;
use starling_peer::messages::VnodeSet;
use starling_protocol::cluster::StateStamp;
use starling_protocol::quorum::{Quorum, ReplicaIndex};
use starling_types::{Level, NodeId, ReplicationFactor, VnodeId};

/// The vnodes of each node that may lack acknowledged data.
pub(super) type Incomplete = BTreeMap<NodeId, VnodeSet>;

/// The reasons why quorums can't fully rely on running nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Lacking {
    pub incomplete: Incomplete,
    /// Nodes whose disks take no writes.
    pub refusing: BTreeSet<NodeId>,
    /// Nodes that can't read some of their keys. Those may be in any vnode.
    pub damaged: BTreeSet<NodeId>,
    /// Nodes that have missed writes, and have no space for a read repair. Each has its place in the order in which they
    /// fell behind, from 0 for the last.
    pub unrepairable: BTreeMap<NodeId, usize>,
    /// Nodes that are suspect, or have sent no recent status.
    pub silent: BTreeSet<NodeId>,
    pub slow: BTreeMap<NodeId, Slowness>,
}

/// The cache key of `Counted`: the cluster state, which nodes are up, and their reports.
type Cause = (StateStamp, Vec<bool>, Lacking);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Copies {
    /// For each table in use, the live copies of its partitions.
    pub tables: Vec<CopiesView>,
    pub left: CopiesLeft,
    /// Nodes whose place in some quorum the other nodes can't take.
    pub needed: BTreeSet<NodeId>,
}

/// Caches the numbers of live copies. They seldom change, and are slow to compute in a large ring.
#[derive(Debug, Default)]
pub(super) struct Counted(Mutex<Option<(Cause, Arc<Copies>)>>);

impl Counted {
    /// The current copies in a layout.
    pub(super) fn of(&self, layout: &Layout, lacking: Lacking) -> Arc<Copies> {
        let up = layout.peers.iter().map(|peer| layout.is_up(peer)).collect();
        let cause = (layout.stamp, up, lacking);
        let mut last = self.0.lock();
        if let Some((_, copies)) = last.as_ref().filter(|(before, _)| *before == cause) {
            return Arc::clone(copies);
        }
        let copies = Arc::new(Copies::count(layout, &cause.2));
        *last = Some((cause, Arc::clone(&copies)));
        copies
    }
}

/// The accumulator of a pass over all partitions.
struct Count<'a> {
    layout: &'a Layout,
    lacking: &'a Lacking,
    copies: Copies,
    /// The down nodes of which any one, if it returned, would restore all the missing quorums found so far.
    rescuers: Option<BTreeSet<NodeId>>,
    /// The worst partition so far: whether it has no quorum, and how many copies it lacks.
    most_lacking: (bool, u8),
}

impl Copies {
    fn count(layout: &Layout, lacking: &Lacking) -> Self {
        let copies = Self::default();
        let mut count = Count { layout, lacking, copies, rescuers: None, most_lacking: (false, 0) };
        for table in factors(layout) {
            count.add_table(table);
        }
        let Count { mut copies, rescuers, .. } = count;
        copies.left.rescuers = rescuers.into_iter().flatten().collect();
        copies
    }
}

/// The tables in use, starting with the cluster's N, and then the tables that the running transition adds.
fn factors(layout: &Layout) -> Vec<ReplicationFactor> {
    let state = &layout.state;
    let next = state.transition.iter().flat_map(|transition| &transition.tables);
    let mut factors = vec![state.replication_factor];
    for table in state.tables.iter().chain(next) {
        if !factors.contains(&table.factor()) {
            factors.push(table.factor());
        }
    }
    factors
}

impl Count<'_> {
    fn add_table(&mut self, table: ReplicationFactor) {
        let is_in_use = self.layout.state.table(table).is_some();
        let mut partitions = vec![0; usize::from(table.get()) + 1];
        for partition in self.layout.state.partitions.iter() {
            let set = self.layout.replicas_of(VnodeId { table, partition });
            let live = self.add_partition(&set, is_in_use);
            partitions[usize::from(live)] += 1;
            let lacking = (live < table.get() / 2 + 1, table.get() - live);
            let is_first = self.copies.left.fewest == (0, 0);
            if is_in_use && (is_first || lacking > self.most_lacking) {
                self.most_lacking = lacking;
                self.copies.left.fewest = (live, table.get());
            }
        }
        if is_in_use {
            self.copies.tables.push(CopiesView { wanted: table.get(), partitions });
        }
    }

    /// Counts one partition, and returns its number of live copies.
    fn add_partition(&mut self, set: &ReplicaSet, is_in_use: bool) -> u8 {
        let quorums = set.write_quorums(Level::Quorum);
        let (present, next) = quorums.split_first().expect("there is always a present set");
        let live = self.live(set, present, true);
        if is_in_use {
            self.copies.left.partitions += 1;
            if live.len() < usize::from(present.required) {
                self.copies.left.without_quorum += 1;
                self.note_rescuers(set, present, live.len());
            }
            let takes_writes =
                |replica: &ReplicaIndex| !self.lacking.refusing.contains(&set.peer(*replica).id);
            let writable: Vec<ReplicaIndex> = live.iter().copied().filter(takes_writes).collect();
            if writable.len() < usize::from(present.required)
                && live.len() >= usize::from(present.required)
            {
                self.copies.left.unwritable += 1;
            }
            self.note_needed(set, present, &live);
        }
        // During a transition, writes also need a quorum of the future replicas. Those count even before they have
        // received the data.
        for quorum in next {
            let ready = self.live(set, quorum, false);
            let is_served = live.len() >= usize::from(present.required) || !is_in_use;
            if ready.len() < usize::from(quorum.required) && is_served {
                self.copies.left.blocked += 1;
            }
            self.note_needed(set, quorum, &ready);
        }
        live.len() as u8
    }

    /// The live replicas of a quorum. If `with_data` is set, they must also be complete.
    fn live(&self, set: &ReplicaSet, quorum: &Quorum, with_data: bool) -> Vec<ReplicaIndex> {
        let lacks = |replica: &ReplicaIndex| {
            let of = self.lacking.incomplete.get(&set.peer(*replica).id);
            with_data && of.is_some_and(|vnodes| vnodes.has(set.vnode_at(*replica)))
        };
        let members = set.indices().filter(|replica| quorum.members.has(*replica));
        members.filter(|replica| set.is_up(*replica) && !lacks(replica)).collect()
    }

    fn note_needed(&mut self, set: &ReplicaSet, quorum: &Quorum, live: &[ReplicaIndex]) {
        let lacking = self.lacking;
        let required = usize::from(quorum.required);
        let nodes = || live.iter().map(|replica| &set.peer(*replica).id);
        for node in nodes() {
            let readers = nodes().filter(|other| lacking.stands_in_for_reads(other, node));
            let writers = nodes().filter(|other| lacking.stands_in_for_writes(other, node));
            if readers.count() < required || writers.count() < required {
                self.copies.needed.insert(node.clone());
            }
        }
    }

    /// Narrows `rescuers` to the down nodes whose return alone would also restore this quorum.
    fn note_rescuers(&mut self, set: &ReplicaSet, quorum: &Quorum, live: usize) {
        let is_one_enough = live + 1 == usize::from(quorum.required);
        let members = set.indices().filter(|replica| quorum.members.has(*replica) && is_one_enough);
        let away = members.map(|replica| set.peer(replica)).filter(|peer| !peer.is_up());
        let here = away.filter(|peer| !peer.is_gone()).map(|peer| peer.id.clone());
        let here: BTreeSet<NodeId> = here.collect();
        self.rescuers = Some(match self.rescuers.take() {
            None => here,
            Some(before) => before.intersection(&here).cloned().collect(),
        });
    }
}
