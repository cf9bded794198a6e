//! Leftover data from earlier layouts. A node must drop such data before it is assigned the same keys again. The
//! exception is a whole vnode, which keeps its data when reassigned (correctness, section 7, rules 14 and 15).

use std::collections::BTreeMap;

use super::moves::Moves;
use super::state::{ClusterNode, ClusterState, Former, Transition, find};
use crate::ring::Table;
use starling_types::{Bucket, DataIncarnation, NodeId, PartitionId, ReplicationFactor};

impl ClusterState {
    /// The data that nodes hold now and will not hold after the transition.
    pub(super) fn left_behind(&self, transition: &Transition) -> Vec<Former> {
        let moved = Moves::of(self).buckets(transition);
        let mut left: BTreeMap<(NodeId, ReplicationFactor, Option<Bucket>), Former> =
            BTreeMap::new();
        for table in &self.tables {
            let factor = table.factor();
            for partition in self.partitions.iter() {
                for id in table.replicas(partition) {
                    let Some(node) = self.node(id).filter(|node| self.may_live(node)) else {
                        continue;
                    };
                    let keeps = transition
                        .node(id)
                        .is_some_and(|after| after.incarnation == node.incarnation)
                        && transition
                            .table(factor)
                            .is_some_and(|table| table.contains(partition, id));
                    let buckets: Vec<Option<Bucket>> = if keeps {
                        let left = moved.iter().filter(|(_, from)| *from == factor);
                        left.map(|(bucket, _)| Some(bucket.clone())).collect()
                    } else {
                        vec![None]
                    };
                    for bucket in buckets {
                        let key = (id.clone(), factor, bucket.clone());
                        let former = left.entry(key).or_insert_with(|| Former {
                            node: id.clone(),
                            incarnation: node.incarnation,
                            table: factor,
                            bucket,
                            partitions: Vec::new(),
                        });
                        former.partitions.push(partition);
                    }
                }
            }
        }
        left.into_values().collect()
    }

    /// For each bucket whose `n` changes, lists its old records in vnodes that are waiting to be dropped whole. This
    /// includes the vnodes that the transition put back into use (`transition.resumed`).
    ///
    /// A waiting vnode keeps its data if it is assigned to its node again. So the bucket's records need their own
    /// `Former` entry, which ensures that they are dropped even then. Otherwise they could resurrect keys that were
    /// purged elsewhere.
    pub(super) fn left_within(&self, former: &[Former], transition: &Transition) -> Vec<Former> {
        let moved = Moves::of(self).buckets(transition);
        let of_bucket = |vnodes: &Former, bucket: &Bucket| Former {
            bucket: Some(bucket.clone()),
            ..vnodes.clone()
        };
        let whole = former.iter().chain(&transition.resumed).filter(|f| f.bucket.is_none());
        let left = whole.flat_map(|vnodes| {
            let leave = moved.iter().filter(|(_, from)| *from == vnodes.table);
            leave.map(move |(bucket, _)| of_bucket(vnodes, bucket))
        });
        left.collect()
    }

    /// The data to drop after an aborted change of a bucket's `n`: the bucket's records that were already copied into
    /// vnodes that remain in use.
    pub(super) fn brought_in_vain(&self, transition: &Transition) -> Vec<Former> {
        let mut brought = Vec::new();
        for (bucket, from) in Moves::of(self).buckets(transition) {
            let to = self.next_factor_of(&bucket);
            let (Some(present), Some(next)) = (self.table(to), transition.table(to)) else {
                continue;
            };
            debug_assert_ne!(from, to, "a moved bucket changes its table");
            for node in self.nodes.iter().filter(|node| self.may_live(node)) {
                let stays = transition.node(&node.id);
                if stays.is_none_or(|after| after.incarnation != node.incarnation) {
                    continue;
                }
                let is_in_both = |p: &PartitionId| present.contains(*p, &node.id);
                let partitions: Vec<PartitionId> =
                    next.vnodes_of(&node.id).filter(is_in_both).collect();
                if !partitions.is_empty() {
                    brought.push(Former {
                        node: node.id.clone(),
                        incarnation: node.incarnation,
                        table: to,
                        bucket: Some(bucket.clone()),
                        partitions,
                    });
                }
            }
        }
        brought
    }

    /// Like `brought_in_vain`, for the vnodes in `transition.resumed`. After the abort these vnodes are to be dropped
    /// whole, but a later transition may put them back into use first. So the bucket's copied records need their own
    /// `Former` entry.
    pub(super) fn brought_to_resumed(&self, transition: &Transition) -> Vec<Former> {
        let moved = Moves::of(self).buckets(transition);
        let brought = transition.resumed.iter().flat_map(|vnodes| {
            let comes =
                moved.iter().filter(|(bucket, _)| self.next_factor_of(bucket) == vnodes.table);
            comes.map(|(bucket, _)| Former { bucket: Some(bucket.clone()), ..vnodes.clone() })
        });
        brought.collect()
    }
}

/// Removes from `former` the vnodes that are to be held again, and returns them.
pub(super) fn resumed(
    former: &mut Vec<Former>,
    tables: &[Table],
    nodes: &[ClusterNode],
) -> Vec<Former> {
    let mut resumed = Vec::new();
    for entry in former.iter_mut().filter(|entry| entry.bucket.is_none()) {
        let Some(table) = tables.iter().find(|table| table.factor() == entry.table) else {
            continue;
        };
        if find(nodes, &entry.node).is_none_or(|node| node.incarnation != entry.incarnation) {
            continue;
        }
        let is_back = |partition: &PartitionId| table.contains(*partition, &entry.node);
        let back: Vec<PartitionId> = entry.partitions.iter().copied().filter(is_back).collect();
        if !back.is_empty() {
            entry.partitions.retain(|partition| !is_back(partition));
            resumed.push(Former { partitions: back, ..entry.clone() });
        }
    }
    former.retain(|entry| !entry.partitions.is_empty());
    resumed
}

/// Joins both lists: one entry for each holder, table and bucket, with its partitions in order.
pub(super) fn merged(one: Vec<Former>, other: Vec<Former>) -> Vec<Former> {
    let mut all: BTreeMap<(NodeId, DataIncarnation, ReplicationFactor, Option<Bucket>), Former> =
        BTreeMap::new();
    for former in one.into_iter().chain(other) {
        let key = (former.node.clone(), former.incarnation, former.table, former.bucket.clone());
        match all.get_mut(&key) {
            Some(known) => {
                known.partitions.extend(former.partitions);
                known.partitions.sort_unstable();
                known.partitions.dedup();
            }
            None => drop(all.insert(key, former)),
        }
    }
    all.into_values().collect()
}
