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
    pub(super) fn candidates(&self, set: &ReplicaSet) -> SmallVec<ReplicaIndex, 5> {
        let mut best = SmallVec::new();
        let mut ailing: Vec<(Fitness, ReplicaIndex)> = Vec::new();
        let mut own = 0;
        let is_planted = self.runtime.instruments.has(PlantedBug::SickReplicaRead);
        for replica in set.indices().filter(|replica| set.is_up(*replica)) {
            if set.is_here(replica)
                && !set.peer(replica).health.slow().is_some_and(Resource::is_disk)
            {
                best.insert(own, replica);
                own += 1;
                continue;
            }
            match self.fitness(set, replica) {
                Fitness::Healthy => best.push(replica),
                Fitness::Sick if is_planted => best.push(replica),
                worse => ailing.push((worse, replica)),
            }
        }
        ailing.sort_unstable();
        for (_, replica) in ailing {
            best.push(replica);
        }
        best
    }
}
