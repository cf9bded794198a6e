//! Checks whether the change lists received from some nodes contain all changes of a bucket. For that, these nodes must
//! include a majority of each partition's replicas.

use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;

use super::{DiskId, ListedChanges, Stamps};
use starling_types::VnodeId;

/// The replicas of a partition or of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holders {
    /// The current replicas, followed by the replicas that the running transition adds.
    pub places: SmallVec<(DiskId, VnodeId), 3>,
    /// The number of current replicas.
    pub present: usize,
    /// The size of a majority of the current replicas.
    pub majority: usize,
}

impl Holders {
    fn count(&self, is: impl Fn(DiskId, VnodeId) -> bool) -> usize {
        self.places[..self.present].iter().filter(|(disk, vnode)| is(*disk, *vnode)).count()
    }
}

/// The change lists that nodes have sent, and the partitions whose changes the reader needs.
#[derive(Clone, Copy, Debug)]
pub struct Coverage<'a> {
    /// The replicas of each partition.
    pub partitions: &'a [Holders],
    /// The lists of the nodes that responded.
    pub lists: &'a BTreeMap<DiskId, ListedChanges>,
}

impl Coverage<'_> {
    /// Whether the nodes that satisfy the predicate are a majority in each partition.
    pub fn has_majority(self, is: impl Fn(DiskId) -> bool) -> bool {
        let counts = |disk, vnode| is(disk) && self.counts(disk, vnode);
        self.partitions.iter().all(|holders| holders.count(counts) >= holders.majority)
    }

    /// The nodes whose change lists may have gaps that the reader must not skip. The reader's position in these lists
    /// must not advance. Each vnode has a stamp, its *limit*, before which its changes may be missing from the list.
    ///
    /// Returns `None` if the reader can't continue at all. That happens if, in some partition, the replicas that may
    /// have a gap after `position` are so many that the rest is not a majority.
    ///
    /// Once the reader has advanced past a gap, the gap can no longer be detected. So that is allowed only if a
    /// majority of the partition's replicas sent lists without gaps after `position`.
    pub fn left_out(self, position: &Stamps) -> Option<BTreeSet<DiskId>> {
        let mut left_out = BTreeSet::new();
        if !self.has_unreached_limits(position) {
            return Some(left_out);
        }
        let is_short = |disk, vnode| self.is_short(position, disk, vnode);
        for holders in self.partitions {
            if holders.present - holders.count(is_short) < holders.majority {
                return None;
            }
            let vouches = |disk, vnode| self.counts(disk, vnode) && !is_short(disk, vnode);
            if holders.count(vouches) < holders.majority {
                let short = holders.places.iter().filter(|(disk, vnode)| is_short(*disk, *vnode));
                left_out.extend(short.map(|(disk, _)| *disk));
            }
        }
        Some(left_out)
    }

    fn has_unreached_limits(self, position: &Stamps) -> bool {
        let mut lists = self.lists.iter();
        lists.any(|(disk, list)| list.limits.iter().any(|(_, limit)| *limit > position.of(*disk)))
    }

    fn counts(self, disk: DiskId, vnode: VnodeId) -> bool {
        self.lists.get(&disk).is_some_and(|list| list.uncounted.binary_search(&vnode).is_err())
    }

    /// Whether the node sent a change list that may lack changes of `vnode` after `position`.
    fn is_short(self, position: &Stamps, disk: DiskId, vnode: VnodeId) -> bool {
        self.lists.get(&disk).is_some_and(|ListedChanges { limits, .. }| {
            let found = limits.binary_search_by_key(&vnode, |(vnode, _)| *vnode);
            found.is_ok_and(|at| limits[at].1 > position.of(disk))
        })
    }
}
