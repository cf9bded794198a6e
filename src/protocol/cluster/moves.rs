//! The data that a transition moves.

use std::collections::BTreeSet;

use super::state::{ClusterNode, ClusterState, Transition};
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
        nodes.filter(move |node| self.takes_in(node))
    }

    /// Whether `node` receives data in the running transition. The transition waits only for such nodes (rule 13).
    pub fn takes_in(&self, node: &ClusterNode) -> bool {
        let Some(transition) = &self.0.transition else { return false };
        let stays = self.0.node(&node.id).is_some_and(|now| now.incarnation == node.incarnation);
        let comes: BTreeSet<ReplicationFactor> =
            self.buckets_now().iter().map(|bucket| self.0.next_factor_of(bucket)).collect();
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
        let named: BTreeSet<&Bucket> =
            self.0.buckets.keys().chain(transition.buckets.keys()).collect();
        let after = |bucket: &Bucket| {
            let own = transition.buckets.get(bucket).and_then(|own| own.n);
            own.unwrap_or(self.0.replication_factor)
        };
        let moved = named.into_iter().filter(|bucket| self.0.factor_of(bucket) != after(bucket));
        moved.map(|bucket| (bucket.clone(), self.0.factor_of(bucket))).collect()
    }
}
