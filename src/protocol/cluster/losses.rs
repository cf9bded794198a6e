//! Checks whether declaring nodes dead could lose data.

use std::collections::BTreeSet;

use super::change::{Change, ChangeError};
use super::state::{ClusterState, Role};
use crate::ring::Table;
use starling_types::{NodeId, PartitionId, VnodeId};

impl Change {
    /// All nodes whose process will never run again, those lost in a forced recovery included.
    ///
    /// # Errors
    /// [`ChangeError::UnknownNode`].
    pub fn dead(&self, state: &ClusterState) -> Result<BTreeSet<NodeId>, ChangeError> {
        for id in &self.dead {
            state.node(id).ok_or_else(|| ChangeError::UnknownNode(id.clone()))?;
        }
        let lost = state.nodes.iter().filter(|node| node.role == Role::Lost);
        let mut dead: BTreeSet<NodeId> = lost.map(|node| node.id.clone()).collect();
        dead.extend(self.dead.iter().cloned());
        // A node that is replaced by itself came back with another disk.
        dead.extend(self.replace.iter().filter(|(old, new)| **old == new.id).map(|r| r.0.clone()));
        Ok(dead)
    }
}

/// Rejects declaring these nodes dead if, in one of their partitions, fewer than half of the replicas would be both
/// alive and complete. `is_whole` says whether a replica is complete.
///
/// # Errors
/// [`ChangeError::MayLose`].
pub fn refuse_loss(
    state: &ClusterState,
    dead: &BTreeSet<NodeId>,
    is_whole: impl Fn(&NodeId, VnodeId) -> bool,
) -> Result<(), ChangeError> {
    let is_at_risk = |table: &&Table, partition: &PartitionId| {
        let vnode = VnodeId { table: table.factor(), partition: *partition };
        let row: Vec<&NodeId> = table.replicas(*partition).collect();
        let left = row.iter().filter(|id| !dead.contains(**id));
        left.clone().count() < row.len()
            && left.filter(|id| is_whole(id, vnode)).count() < row.len().div_ceil(2)
    };
    let at_risk: BTreeSet<PartitionId> = state
        .tables
        .iter()
        .flat_map(|table| table.partitions().iter().filter(move |p| is_at_risk(&table, p)))
        .collect();
    match at_risk.first() {
        Some(first) => Err(ChangeError::MayLose { partitions: at_risk.len(), first: *first }),
        None => Ok(()),
    }
}
