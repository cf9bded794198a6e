//! Declares nodes dead, and checks whether that could lose data.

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
            let joins = || state.transition.as_ref()?.node(id);
            state.node(id).or_else(joins).ok_or_else(|| ChangeError::UnknownNode(id.clone()))?;
        }
        let lost = state.nodes.iter().filter(|node| node.role == Role::Lost);
        let mut dead: BTreeSet<NodeId> = lost.map(|node| node.id.clone()).collect();
        dead.extend(self.dead.iter().cloned());
        dead.extend(state.transition.iter().flat_map(|transition| &transition.dead).cloned());
        // A node that is replaced by itself came back with another disk.
        dead.extend(self.replace.iter().filter(|(old, new)| **old == new.id).map(|r| r.0.clone()));
        Ok(dead)
    }

    /// The next state, in which the running transition goes on without more dead nodes (correctness, section 7,
    /// rule 21). Their places in the new ring stay empty until the next transition.
    pub(super) fn give_up_in_transition(
        &self,
        state: &ClusterState,
    ) -> Result<ClusterState, ChangeError> {
        let only_dead =
            Self { dead: self.dead.clone(), accept_loss: self.accept_loss, ..Self::default() };
        if self.dead.is_empty() || *self != only_dead {
            return Err(ChangeError::TransitionRunning);
        }
        let dead = self.dead(state)?;
        if !self.accept_loss {
            refuse_loss(state, &dead, |_, _| true)?;
        }
        let mut next = state.next();
        let transition = next.transition.as_mut().ok_or(ChangeError::NoTransition)?;
        transition.dead.extend(dead.into_iter().filter(|id| state.node(id).is_some()));
        for node in transition.nodes.iter_mut().filter(|node| self.dead.contains(&node.id)) {
            node.role = Role::Lost;
        }
        let is_lost = |id: &&NodeId| transition.node(id).is_some_and(|it| it.role == Role::Lost);
        for table in &transition.tables {
            let lacks_quorum = |partition: &PartitionId| {
                2 * table.replicas(*partition).filter(is_lost).count()
                    >= table.replica_count(*partition)
            };
            if table.partitions().iter().any(|partition| lacks_quorum(&partition)) {
                return Err(ChangeError::NoQuorumAfter);
            }
        }
        if next.ring_version() == state.ring_version() {
            return Err(ChangeError::Nothing);
        }
        next.features.give_up_nodes(self.accept_loss);
        Ok(next)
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
