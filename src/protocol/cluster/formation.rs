//! How founding nodes agree on epoch 1 (correctness, section 7, rule 5). Each node does this:
//!
//! 1. It asks every founder for its *offer*, which has its founding settings and the id of its data directory (its
//!    *incarnation*). The settings must be equal.
//! 2. It computes the first cluster state, and promises that state's hash. The promise is fsynced, and a data directory
//!    makes only one.
//! 3. It starts serving once every founder reports the same promise.
//!
//! A node that has finished forming the cluster keeps reporting its promised hash, so a late or crashed node can still
//! finish. Two different hashes can't both be confirmed, because each node promises only one.
//!
//! In a large cluster, the first founder passes on the offers that it has heard, so that the others need to ask only it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::renewal::{Folders, inherit};
use super::{ClusterNode, ClusterState, Features, Role};
use crate::ring::{Member, Table};
use starling_types::{
    ClusterId, DataIncarnation, Epoch, FeatureLevel, LayoutVersion, NodeId, PartitionCount,
    RecoveryNumber, ReplicationFactor, Weight, Zone,
};

/// An entry in the list of founding nodes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Founder {
    pub id: NodeId,
    /// `host:port` of the node's peer port.
    pub peer: String,
    pub zone: Zone,
    /// The node's share of the data.
    pub weight: Weight,
}

/// The settings that must be the same on all founding nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundingTerms {
    founders: Vec<Founder>,
    partitions: PartitionCount,
    replication_factor: ReplicationFactor,
}

/// The message that founding nodes exchange.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The sender.
    pub from: NodeId,
    pub incarnation: DataIncarnation,
    pub terms: FoundingTerms,
    /// The id of the cluster that the sender has committed to forming, or has formed.
    pub promised: Option<ClusterId>,
    /// The sender has formed the cluster, and may be serving.
    pub is_formed: bool,
}

/// The parts of a founder's [`Offer`] that the first founder passes on to the others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeardOffer {
    pub from: NodeId,
    pub incarnation: DataIncarnation,
    pub promised: Option<ClusterId>,
}

/// The nodes can't form a cluster, and retrying does not help. If the cluster already exists, a node can wait to be
/// sent its state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormationError {
    /// The founding settings differ.
    #[error(
        "{0} was started with other initial_nodes, partitions or replication_factor, or its cluster has gone on without this \
         node. If {0} has ever served, keep its data directory, and start this node with --join. Otherwise give all \
         founding nodes the same settings, move their data directories aside, and start them again"
    )]
    OtherTerms(NodeId),
    /// The sender is not a listed founder.
    #[error("{0} answers at the address of another node; correct initial_nodes")]
    Stranger(NodeId),
    /// Two founders have committed to different cluster ids: their releases differ, or a data directory was replaced while
    /// the cluster formed.
    #[error(
        "{0} has promised another cluster than this node; if this cluster never served, move the \
         data directories of all founding nodes aside, and start them again, all with the same release"
    )]
    OtherPromise(NodeId),
    /// The cluster exists already, formed with another data directory of this node.
    #[error(
        "{0} is in a cluster that was formed with another data directory of this node, which is \
         not mounted, lost or exchanged; stop this node, and put the right one back. If it is lost, start this node with --rebuild, which \
         copies all data from the peers"
    )]
    FormedWithout(NodeId),
    /// The cluster that this node committed to forming exists already, but its ring has changed since, or a founder has
    /// lost its disk.
    #[error(
        "{0} is in the cluster that this node has promised, but that cluster has changed since"
    )]
    FormedSince(NodeId),
}

impl FoundingTerms {
    /// Creates the founding settings. Sorts the founders, so that their order does not matter.
    pub fn new(
        mut founders: Vec<Founder>,
        partitions: PartitionCount,
        replication_factor: ReplicationFactor,
    ) -> Self {
        founders.sort();
        Self { founders, partitions, replication_factor }
    }

    /// The founding nodes, in the order of their ids.
    pub fn founders(&self) -> &[Founder] {
        &self.founders
    }

    /// Computes the first cluster state, once the ids of all founders' data directories are known. All nodes compute
    /// the same state. The cluster id is its hash, which covers the replica placement and the feature level. So nodes of
    /// different releases can't form a cluster.
    fn derive(
        &self,
        incarnations: &BTreeMap<NodeId, DataIncarnation>,
        folders: &Folders,
        level: FeatureLevel,
    ) -> Option<ClusterState> {
        let listed = |founder: &Founder| {
            Some(ClusterNode {
                id: founder.id.clone(),
                incarnation: *incarnations.get(&founder.id)?,
                peer: founder.peer.clone(),
                zone: founder.zone.clone(),
                weight: founder.weight,
                role: Role::Member,
            })
        };
        let nodes: Vec<ClusterNode> = self.founders.iter().map(listed).collect::<Option<_>>()?;
        let members: Vec<Member> = nodes
            .iter()
            .map(|n| Member { id: n.id.clone(), zone: n.zone.clone(), weight: n.weight })
            .collect();
        let table = Table::compute(None, &members, self.replication_factor, self.partitions);
        let mut state = ClusterState {
            cluster: ClusterId::new(0),
            recovery: RecoveryNumber::new(0),
            epoch: Epoch::new(1),
            layout_version: LayoutVersion::new(1),
            partitions: self.partitions,
            replication_factor: self.replication_factor,
            nodes,
            tables: vec![table],
            buckets: BTreeMap::new(),
            transition: None,
            former: Vec::new(),
            features: Features::default(),
        };
        inherit(&mut state, folders);
        state.features.set_level(level);
        let bytes = postcard::to_vec(&state).expect("plain data always encodes");
        let hash = blake3::hash(&bytes);
        let half = hash.as_bytes()[..16].try_into().expect("a hash has 32 bytes");
        state.cluster = ClusterId::new(u128::from_be_bytes(half));
        Some(state)
    }
}

/// The next step of the formation.
#[derive(Clone, Debug)]
pub enum Next {
    /// Keep polling these nodes.
    Ask(Vec<NodeId>),
    /// Commit to forming the cluster with this id: store and fsync the id, then call [`Formation::promised`].
    Promise(ClusterId),
    /// All founders made the same promise. Holds the state of epoch 1.
    Formed(Box<ClusterState>),
}

/// One node's view of the formation.
#[derive(Clone, Debug)]
pub struct Formation {
    me: NodeId,
    terms: FoundingTerms,
    /// With `--new-cluster`, the copied data directories that the cluster starts from. Otherwise empty.
    folders: Folders,
    /// The feature level of this node's release.
    level: FeatureLevel,
    incarnations: BTreeMap<NodeId, DataIncarnation>,
    /// The state of epoch 1, once all incarnations are known.
    derived: Option<Box<ClusterState>>,
    promises: BTreeMap<NodeId, ClusterId>,
    /// A peer that has finished forming the cluster named in this node's promise.
    formed: Option<NodeId>,
}

impl Formation {
    /// Starts the formation, or resumes it after a restart with the stored promise `promised`.
    pub fn new(
        me: NodeId,
        incarnation: DataIncarnation,
        terms: FoundingTerms,
        level: FeatureLevel,
        promised: Option<ClusterId>,
    ) -> Self {
        let incarnations = [(me.clone(), incarnation)].into();
        let promises = promised.map(|promise| (me.clone(), promise)).into_iter().collect();
        let folders = Folders::new();
        let derived = terms.derive(&incarnations, &folders, level).map(Box::new);
        Self { me, terms, folders, level, incarnations, derived, promises, formed: None }
    }

    /// Makes the cluster start from copied data directories.
    pub fn with_folders(self, folders: Folders) -> Self {
        let derived = self.terms.derive(&self.incarnations, &folders, self.level).map(Box::new);
        Self { folders, derived, ..self }
    }

    /// This node's offer to the other founders.
    pub fn offer(&self) -> Offer {
        Offer {
            from: self.me.clone(),
            incarnation: self.incarnations[&self.me],
            terms: self.terms.clone(),
            promised: self.promises.get(&self.me).copied(),
            is_formed: false,
        }
    }

    /// A peer that has finished forming the cluster named in this node's promise. If there is one, the cluster exists,
    /// whatever has happened to the other founders.
    pub fn formed(&self) -> Option<&NodeId> {
        self.formed.as_ref()
    }

    /// Processes another node's offer.
    ///
    /// # Errors
    /// [`FormationError`] if this formation can no longer succeed.
    pub fn take(&mut self, offer: &Offer) -> Result<(), FormationError> {
        if !self.terms.founders.iter().any(|founder| founder.id == offer.from) {
            return Err(FormationError::Stranger(offer.from.clone()));
        }
        if offer.terms != self.terms {
            return self.check_other_terms(offer);
        }
        let mine = self.promises.get(&self.me).copied();
        if offer.is_formed && mine.is_some() && offer.promised == mine {
            self.formed = Some(offer.from.clone());
        }
        let known = self.incarnations.insert(offer.from.clone(), offer.incarnation);
        if known != Some(offer.incarnation) {
            self.derived =
                self.terms.derive(&self.incarnations, &self.folders, self.level).map(Box::new);
        }
        match offer.promised {
            Some(promise) => self.promises.insert(offer.from.clone(), promise),
            None => self.promises.remove(&offer.from),
        };
        // If a peer has already formed this node's cluster, a mismatch only means that some founder lost its disk
        // afterwards.
        self.check_promises(offer).map_err(|error| match &self.formed {
            Some(node) => FormationError::FormedSince(node.clone()),
            None => error,
        })
    }

    /// The offers that this node has taken.
    pub fn heard(&self) -> Vec<HeardOffer> {
        let heard = |(from, incarnation): (&NodeId, &DataIncarnation)| HeardOffer {
            from: from.clone(),
            incarnation: *incarnation,
            promised: self.promises.get(from).copied(),
        };
        self.incarnations.iter().map(heard).collect()
    }

    /// Takes another founder's offer, and the offers that it has [heard](Self::heard). Changes nothing and returns
    /// false if they don't fit this formation. Only the founders' own offers can then tell why.
    pub fn take_heard(&mut self, offer: &Offer, heard: &[HeardOffer]) -> bool {
        let mut next = self.clone();
        let is_founder = |it: &&HeardOffer| {
            let founders = &self.terms.founders;
            it.from != self.me && founders.binary_search_by(|one| one.id.cmp(&it.from)).is_ok()
        };
        for HeardOffer { from, incarnation, promised } in heard.iter().filter(is_founder) {
            if next.incarnations.insert(from.clone(), *incarnation) != Some(*incarnation) {
                next.promises.remove(from);
            }
            next.promises.extend(promised.map(|promise| (from.clone(), promise)));
        }
        if next.incarnations != self.incarnations {
            next.derived =
                next.terms.derive(&next.incarnations, &next.folders, next.level).map(Box::new);
        }
        let derived = next.derived.as_ref().map(|state| state.cluster);
        let mut ids = next.promises.values().chain(&derived);
        let fits = ids.next().is_none_or(|first| ids.all(|id| id == first));
        let fits = fits && next.take(offer).is_ok();
        if fits {
            *self = next;
        }
        fits
    }

    /// Notes that the promise is on disk.
    pub fn promised(&mut self, promise: ClusterId) {
        self.promises.insert(self.me.clone(), promise);
    }

    /// The caller's next step.
    pub fn next(&self) -> Next {
        let Some(state) = &self.derived else {
            return Next::Ask(self.others_without(|id| self.incarnations.contains_key(id)));
        };
        let Some(promise) = self.promises.get(&self.me) else {
            return Next::Promise(state.cluster);
        };
        let agreed = |id: &NodeId| self.promises.get(id) == Some(promise);
        let open = self.others_without(agreed);
        if open.is_empty() && state.cluster == *promise {
            Next::Formed(state.clone())
        } else {
            Next::Ask(open)
        }
    }

    /// Checks that three cluster ids agree, as far as they are known: the peer's promise, this node's promise, and the
    /// id computed from the founders' current data directories. A mismatch means that a directory was replaced. The
    /// check also runs before this node promises, because a node can promise only once.
    fn check_promises(&self, offer: &Offer) -> Result<(), FormationError> {
        let derived = self.derived.as_ref().map(|state| state.cluster);
        let mine = self.promises.get(&self.me).copied();
        let theirs = offer.promised;
        let expected = [mine, derived];
        let fits = |promise: ClusterId| expected.iter().flatten().all(|e| *e == promise);
        match (theirs, mine) {
            (Some(promise), _) if !fits(promise) => Err(if offer.is_formed {
                FormationError::FormedWithout(offer.from.clone())
            } else {
                FormationError::OtherPromise(offer.from.clone())
            }),
            (None, Some(promise)) if !fits(promise) => {
                Err(FormationError::OtherPromise(offer.from.clone()))
            }
            _ => Ok(()),
        }
    }

    /// Chooses the error for an offer whose founding settings differ from this node's. The cause may be a wrong
    /// configuration, or a cluster that has formed and then changed its nodes. The error is:
    /// - `OtherTerms` if the sender has not formed a cluster, or its cluster does not list this node;
    /// - `FormedSince` if this node promised the sender's cluster, which has changed since;
    /// - otherwise `FormedWithout`: the cluster was formed with another data directory of this node.
    fn check_other_terms(&self, offer: &Offer) -> Result<(), FormationError> {
        let is_listed = offer.terms.founders.iter().any(|founder| founder.id == self.me);
        if !offer.is_formed || !is_listed {
            return Err(FormationError::OtherTerms(offer.from.clone()));
        }
        Err(match self.promises.get(&self.me).copied() {
            Some(promise) if offer.promised == Some(promise) => {
                FormationError::FormedSince(offer.from.clone())
            }
            _ => FormationError::FormedWithout(offer.from.clone()),
        })
    }

    fn others_without(&self, has: impl Fn(&NodeId) -> bool) -> Vec<NodeId> {
        let ids = self.terms.founders.iter().map(|founder| &founder.id);
        ids.filter(|id| **id != self.me && !has(id)).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn terms(names: &[&str]) -> FoundingTerms {
        let founder = |name: &&str| Founder {
            id: NodeId::new(name).expect("valid"),
            peer: format!("{name}:1"),
            zone: Zone::default(),
            weight: Weight::default(),
        };
        let partitions = PartitionCount::new(64).expect("a power of two");
        FoundingTerms::new(names.iter().map(founder).collect(), partitions, Default::default())
    }

    fn formation(name: &str, terms: &FoundingTerms, disk: u128) -> Formation {
        let id = NodeId::new(name).expect("valid");
        Formation::new(id, DataIncarnation::new(disk), terms.clone(), FeatureLevel::OLDEST, None)
    }

    fn promise(formation: &mut Formation) -> ClusterId {
        let Next::Promise(promise) = formation.next() else { panic!("all offers are known") };
        formation.promised(promise);
        promise
    }

    fn formed(formation: &Formation) -> Option<ClusterId> {
        match formation.next() {
            Next::Formed(state) => Some(state.cluster),
            _ => None,
        }
    }

    #[test]
    fn a_founder_is_not_held_up_by_one_that_has_lost_its_disk_since() {
        let terms = terms(&["a", "b", "c"]);
        let [mut a, b, c] = [("a", 1), ("b", 2), ("c", 3)].map(|(n, d)| formation(n, &terms, d));
        let fresh = formation("c", &terms, 4);
        a.take(&b.offer()).expect("same terms");
        a.take(&c.offer()).expect("same terms");
        let promised = Some(promise(&mut a));
        assert_eq!(a.formed(), None);
        let of_b = Offer { promised, is_formed: true, ..b.offer() };
        let mut a =
            Formation::new(a.me, DataIncarnation::new(1), terms, FeatureLevel::OLDEST, promised);
        assert_eq!(a.take(&of_b), Ok(()));
        assert_eq!(a.formed(), Some(&of_b.from), "c may still confirm");
        assert_eq!(a.take(&fresh.offer()), Err(FormationError::FormedSince(of_b.from)));
    }

    #[test]
    fn nodes_with_one_list_form_one_cluster() {
        let terms = terms(&["a", "b", "c"]);
        let mut nodes: Vec<_> =
            [("a", 1), ("b", 2), ("c", 3)].map(|(n, d)| formation(n, &terms, d)).into();
        for round in 0..2 {
            let offers: Vec<_> = nodes.iter().map(Formation::offer).collect();
            for node in &mut nodes {
                let me = node.me.clone();
                for offer in offers.iter().filter(|offer| offer.from != me) {
                    node.take(offer).expect("same terms");
                }
                if round == 0 {
                    promise(node);
                    assert_eq!(formed(node), None, "the others have not confirmed");
                }
            }
        }
        let ids: Vec<_> = nodes.iter().map(formed).collect();
        assert!(ids[0].is_some() && ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    }

    #[test]
    fn a_disk_exchanged_after_the_promise_stops_the_formation() {
        let terms = terms(&["a", "b"]);
        let mut a = formation("a", &terms, 1);
        a.take(&formation("b", &terms, 2).offer()).expect("same terms");
        promise(&mut a);
        let wiped = formation("b", &terms, 99);
        assert!(matches!(a.take(&wiped.offer()), Err(FormationError::OtherPromise(_))));
        assert_eq!(formed(&a), None);
    }

    #[test]
    fn a_new_disk_beside_a_formed_cluster_promises_nothing() {
        let terms = terms(&["a", "b"]);
        let mut b = formation("b", &terms, 99);
        let formed = Offer {
            promised: Some(ClusterId::new(5)),
            is_formed: true,
            ..formation("a", &terms, 1).offer()
        };
        assert!(matches!(b.take(&formed), Err(FormationError::FormedWithout(_))));
    }

    #[test]
    fn a_founder_finds_a_cluster_that_has_grown_since() {
        let founders = terms(&["a", "b"]);
        let grown = terms(&["a", "b", "c"]);
        let formed = |terms: &FoundingTerms| Offer {
            promised: Some(ClusterId::new(5)),
            is_formed: true,
            ..formation("a", terms, 1).offer()
        };
        let mut b = formation("b", &founders, 99);
        let without = Err(FormationError::FormedWithout(formation("a", &grown, 1).me));
        assert_eq!(b.take(&formed(&grown)), without, "with an empty disk");
        b.promised(ClusterId::new(6));
        assert_eq!(b.take(&formed(&grown)), without, "with another disk");
        b.promised(ClusterId::new(5));
        let since = b.take(&formed(&grown));
        assert!(matches!(since, Err(FormationError::FormedSince(_))), "with that of its promise");
        let without_b = terms(&["a", "c"]);
        let refused = b.take(&formed(&without_b));
        assert!(matches!(refused, Err(FormationError::OtherTerms(_))), "it is none of them");
        assert!(
            refused
                .unwrap_err()
                .to_string()
                .contains("If a has ever served, keep its data directory")
        );
    }

    #[test]
    fn a_different_founder_list_is_rejected() {
        let mut a = formation("a", &terms(&["a", "b"]), 1);
        let b = formation("b", &terms(&["b"]), 2);
        assert_eq!(a.take(&b.offer()), Err(FormationError::OtherTerms(b.me.clone())));
        let stranger = formation("x", &terms(&["a", "b"]), 2);
        assert_eq!(a.take(&stranger.offer()), Err(FormationError::Stranger(stranger.me.clone())));
    }

    #[test]
    fn one_node_forms_alone() {
        let mut a = formation("a", &terms(&["a"]), 1);
        let promised = promise(&mut a);
        assert_eq!(formed(&a), Some(promised));
    }

    #[test]
    fn a_restarted_node_keeps_its_promise() {
        let terms = terms(&["a", "b"]);
        let mut a = formation("a", &terms, 1);
        let mut b = formation("b", &terms, 2);
        a.take(&b.offer()).expect("same terms");
        b.take(&a.offer()).expect("same terms");
        let promised = promise(&mut a);
        promise(&mut b);
        let mut again = Formation::new(
            a.me.clone(),
            DataIncarnation::new(1),
            terms,
            FeatureLevel::OLDEST,
            Some(promised),
        );
        again.take(&b.offer()).expect("same terms");
        assert_eq!(formed(&again), Some(promised));
    }
}
