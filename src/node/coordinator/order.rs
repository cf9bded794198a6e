//! The order in which a key's replicas are asked (correctness, section 21).

use smallvec::SmallVec;

use crate::coordinator::Coordinator;
use crate::layout::ReplicaSet;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::Resource;
use starling_protocol::quorum::ReplicaIndex;

/// How soon a replica is likely to respond, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fitness {
    Healthy,
    /// Live, but it has stepped aside.
    Sick,
    /// Down, unreachable or without recent responses.
    Silent,
}

impl Coordinator {
    pub(super) fn fitness(&self, set: &ReplicaSet, replica: ReplicaIndex) -> Fitness {
        if !set.is_here(replica) && !self.peers.is_live(set.peer(replica)) {
            Fitness::Silent
        } else if set.is_sick(replica) {
            Fitness::Sick
        } else {
            Fitness::Healthy
        }
    }

    pub(super) fn is_healthy(&self, set: &ReplicaSet, replica: ReplicaIndex) -> bool {
        self.fitness(set, replica) == Fitness::Healthy
    }

    /// The replicas that are up, by their fitness. This node goes first, unless its disk is slow: a peer would not spare
    /// it its own links or processor. Ties keep the order of the set. That order differs by partition, which spreads
    /// reads over all nodes.
    pub(super) fn candidates(&self, set: &ReplicaSet) -> SmallVec<[ReplicaIndex; 5]> {
        let mut all = SmallVec::new();
        // Where the entries of this node, the healthy replicas and the sick ones end.
        let mut ends = [0; 3];
        for replica in set.indices().filter(|replica| set.is_up(*replica)) {
            let has_slow_disk = || set.peer(replica).health.slow().is_some_and(Resource::is_disk);
            let group = match self.fitness(set, replica) {
                _ if set.is_here(replica) && !has_slow_disk() => 0,
                Fitness::Healthy => 1,
                Fitness::Sick if self.runtime.instruments.has(PlantedBug::SickReplicaRead) => 1,
                Fitness::Sick => 2,
                Fitness::Silent => {
                    all.push(replica);
                    continue;
                }
            };
            all.insert(ends[group], replica);
            for end in &mut ends[group..] {
                *end += 1;
            }
        }
        all
    }
}
