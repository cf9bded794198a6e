//! Readers of the metadata that only earlier releases have written.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::directory::{Directory, DirectoryError};
use crate::runtime::opened::PeerNote;
use starling_peer::messages::PastBoot;
use starling_protocol::cluster::register::{Acceptor, Ballot};
use starling_protocol::cluster::{ClusterNode, ClusterState, Features, StateStamp};
use starling_protocol::ring::Table;
use starling_storage::Space;
use starling_storage::schema::MetaKey;
use starling_types::{
    ClusterId, Epoch, FeatureLevel, LayoutVersion, NodeId, PartitionCount, RecoveryNumber,
    ReplicationFactor,
};

/// From this stored level on, every purge has left a fence on the nodes that it asked.
const FENCES_SINCE: FeatureLevel = FeatureLevel::new(4);

/// Whether a directory with this state can prove by its fences that it has missed no purge.
pub(super) fn has_fences(state: &ClusterState) -> bool {
    state.features.stored_level() >= FENCES_SINCE
}

/// Format 1 of an [`Acceptor`], from releases whose ballots had no `attempt` field.
#[derive(Deserialize)]
pub(super) struct EarlierAcceptor {
    base: StateStamp,
    promised: Option<EarlierBallot>,
    accepted: Option<(EarlierBallot, Box<ClusterState>)>,
}

#[derive(Deserialize)]
struct EarlierBallot {
    round: u64,
    proposer: NodeId,
}

impl From<EarlierBallot> for Ballot {
    fn from(EarlierBallot { round, proposer }: EarlierBallot) -> Self {
        Self { round, proposer, attempt: 0 }
    }
}

impl From<EarlierAcceptor> for Acceptor {
    fn from(EarlierAcceptor { base, promised, accepted }: EarlierAcceptor) -> Self {
        let accepted = accepted.map(|(ballot, state)| (ballot.into(), state));
        Self::restored(base, promised.map(Ballot::from), accepted)
    }
}

/// Format 1 of the cluster state, from releases that could not change the ring.
#[derive(Deserialize)]
pub(super) struct FormedState {
    cluster: ClusterId,
    recovery: RecoveryNumber,
    epoch: Epoch,
    layout_version: LayoutVersion,
    partitions: PartitionCount,
    replication_factor: ReplicationFactor,
    nodes: Vec<ClusterNode>,
    tables: Vec<Table>,
}

impl From<FormedState> for ClusterState {
    fn from(formed: FormedState) -> Self {
        let FormedState { cluster, recovery, epoch, layout_version, .. } = formed;
        let FormedState { partitions, replication_factor, nodes, tables, .. } = formed;
        Self {
            cluster,
            recovery,
            epoch,
            layout_version,
            partitions,
            replication_factor,
            nodes,
            tables,
            buckets: BTreeMap::new(),
            transition: None,
            former: Vec::new(),
            features: Features::default(),
        }
    }
}

/// A peer's starts, as they were stored below feature level 2.
#[derive(Deserialize)]
struct PeerBoot {
    last: PastBoot,
    before: Option<PastBoot>,
}

impl Directory<'_> {
    /// The notes about peers in a directory that has no [`MetaKey::PeerNotes`].
    pub(super) async fn peer_boots(self) -> Result<Vec<PeerNote>, DirectoryError> {
        let stored = self.store.scan_each(Space::Meta, vec![MetaKey::peer_boots()], 1).await?;
        let mut notes = Vec::new();
        for key in stored.iter().flatten().filter_map(|(key, _)| MetaKey::from_bytes(key)) {
            if let Some(PeerBoot { last, before }) = self.read(&key).await?
                && let MetaKey::PeerBoot(node, disk) = key
            {
                notes.push(PeerNote { before, ..PeerNote::new(node, disk, last) });
            }
        }
        Ok(notes)
    }
}
