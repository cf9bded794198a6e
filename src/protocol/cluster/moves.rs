//! The data that a transition moves.

use std::collections::BTreeSet;

use super::per_bucket;
use super::state::{ClusterNode, ClusterState, Role, Transition};
use crate::ring::Table;
use starling_types::{Bucket, ReplicationFactor};

/// The differences between the current tables and the next ones.
#[derive(Clone, Copy, Debug)]
pub struct Moves<'a>(&'a ClusterState);

impl<'a> Moves<'a> {
    /// The moves of this state's transition.
    pub fn of(state: &'a ClusterState) -> Self {
        Self(state)
    }

    /// The nodes that receive data in the running transition.
    pub fn receivers(self) -> impl Iterator<Item = &'a ClusterNode> {
        let nodes = self.0.transition.iter().flat_map(|transition| &transition.nodes);
        let comes = self.tables_of_moved();
        nodes.filter(move |node| self.receives(node, &comes))
    }

    /// Whether `node` receives data in the running transition. The transition waits only for such nodes (rule 13).
    pub fn takes_in(&self, node: &ClusterNode) -> bool {
        self.receives(node, &self.tables_of_moved())
    }

    /// The tables to which buckets move.
    fn tables_of_moved(self) -> BTreeSet<ReplicationFactor> {
        self.buckets_now().iter().map(|bucket| self.0.next_factor_of(bucket)).collect()
    }

    fn receives(self, node: &ClusterNode, comes: &BTreeSet<ReplicationFactor>) -> bool {
        let transition = self.0.transition.as_ref().filter(|_| node.role != Role::Lost);
        let Some(transition) = transition else { return false };
        let stays = self.0.node(&node.id).is_some_and(|now| now.incarnation == node.incarnation);
        transition.tables.iter().any(|table| {
            let present = self.0.table(table.factor());
            table.vnodes_of(&node.id).any(|partition| {
                let holds = stays && present.is_some_and(|old| old.contains(partition, &node.id));
                let size = |table: &Table| table.replica_count(partition);
                let shrinks = present.is_some_and(|old| size(table) < size(old));
                !holds || shrinks || comes.contains(&table.factor())
            })
        })
    }

    /// The buckets whose replication factor changes in the running transition.
    pub fn buckets_now(&self) -> Vec<Bucket> {
        let Some(transition) = &self.0.transition else { return Vec::new() };
        self.buckets(transition).into_iter().map(|(bucket, _)| bucket).collect()
    }

    /// The buckets whose replication factor changes in `transition`, each with its current factor.
    pub fn buckets(&self, transition: &Transition) -> Vec<(Bucket, ReplicationFactor)> {
        let changes = per_bucket::changes(&self.0.buckets, &transition.buckets);
        let named = changes.iter().map(|(bucket, _)| bucket);
        let after = |bucket: &Bucket| {
            let own = transition.buckets.get(bucket).and_then(|own| own.n);
            own.unwrap_or(self.0.replication_factor)
        };
        let moved = named.filter(|bucket| self.0.factor_of(bucket) != after(bucket));
        moved.map(|bucket| (bucket.clone(), self.0.factor_of(bucket))).collect()
    }
}
