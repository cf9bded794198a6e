//! The metadata found in a data directory when it was opened.

use serde::{Deserialize, Serialize};

use super::copied_in::CopiedIn;
use starling_peer::PeerAddress;
use starling_peer::messages::{Mark, PastBoot, Recovery};
use starling_protocol::cluster::renewal::{CopiedFolder, Renewal};
use starling_protocol::cluster::{ClusterState, StateStamp};
use starling_storage::Durability;
use starling_types::{BootNumber, ClusterId, DataIncarnation, FeatureLevel, NodeId};

/// The directory's owner; written once, with the directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub node: NodeId,
    /// The directory's own identity.
    pub incarnation: DataIncarnation,
}

/// One start of a node on this data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Boot {
    /// The number and nonce of this start.
    pub this: PastBoot,
    /// The earlier starts, the latest first.
    pub history: Vec<PastBoot>,
    /// The durability setting of this start. It determines what an unclean stop may have lost.
    pub durability: Durability,
    /// An earlier stop may have lost acknowledged data, and the vnodes are not yet marked as incomplete.
    pub may_lack_writes: bool,
}

/// A directory's history, in addition to its list of starts (correctness, section 11).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lineage {
    /// The source of the keys with which the node proves its address to peers.
    pub secret: u128,
    /// The final disk position of each earlier boot, the latest first.
    pub ends: Vec<Mark>,
    /// See [`StartReport::restored`](starling_peer::messages::StartReport::restored).
    pub restored: BootNumber,
    pub behind: Option<Behind>,
    /// The previous run stopped before it had compared all vnodes with their other replicas.
    pub is_uncompared: bool,
    /// A peer has seen a higher disk position in the same boot, so the running process was rolled back along with its
    /// disk. The directory then needs `--rebuild`.
    pub has_forgotten: bool,
}

/// The recovery progress of a directory that turned out to be an old copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Behind {
    /// The data can't be used yet. Holds the boot number that a peer has seen, which the next start has to exceed.
    Found(BootNumber),
    /// The vnodes have been emptied or marked as incomplete. The node may vote again in later cluster states.
    Sorted(StateStamp),
}

/// A node's stored knowledge of a peer's data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerNote {
    pub node: NodeId,
    pub incarnation: DataIncarnation,
    /// The peer's latest known boot, and the highest disk position seen during it.
    pub mark: Mark,
    /// The peer's start that was known before the one in `mark`.
    pub before: Option<PastBoot>,
    /// At its latest boot, the peer's directory lacked writes that it had before.
    pub is_lacking: bool,
    /// The last address at which the peer responded, if it differs from the address in the cluster state.
    pub address: Option<PeerAddress>,
    /// The key that verifies the peer's address proofs.
    pub key: Option<u128>,
}

impl PeerNote {
    /// Creates a note for a peer when only one start is known.
    pub(crate) fn new(node: NodeId, incarnation: DataIncarnation, start: PastBoot) -> Self {
        let mark = Mark { start, position: 0 };
        Self { node, incarnation, mark, before: None, is_lacking: false, address: None, key: None }
    }
}

/// The period in which a directory was opened only by releases that support `level`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Upgraded {
    level: FeatureLevel,
    /// The date of the first start in this period.
    pub since_ms: u64,
    /// The last boot that updated this value. Older releases don't update it. So if it is not the previous boot, an
    /// older release has run since.
    boot: BootNumber,
    /// Always false. Kept because the fields of a stored value never change.
    is_first: bool,
}

impl Upgraded {
    /// Computes the value to store for this start.
    pub(crate) fn at_start(
        kept: Option<Self>,
        previous: Option<&Boot>,
        this: BootNumber,
        (level, now_ms): (FeatureLevel, u64),
    ) -> Self {
        let previous = previous.map(|previous| previous.this.number);
        match kept.filter(|kept| Some(kept.boot) == previous && kept.level == level) {
            Some(kept) => Self { boot: this, ..kept },
            None => Self { level, since_ms: now_ms, boot: this, is_first: false },
        }
    }
}

/// The state of a data directory when it was opened.
#[derive(Clone, Debug)]
pub(crate) struct Opened {
    pub identity: Identity,
    /// The directory was never written to.
    pub is_new: bool,
    /// This start.
    pub boot: Boot,
    /// The start before this one.
    pub previous: Option<Boot>,
    /// The previous start stopped cleanly, as far as the directory can tell.
    pub is_clean: bool,
    /// The cluster that this node has promised to form.
    pub promised: Option<ClusterId>,
    /// The cluster state, once formed.
    pub state: Option<ClusterState>,
    /// A forced recovery that is stored here and not confirmed by all survivors yet.
    pub recovery: Option<Recovery>,
    /// The state of the last recovery that all survivors have confirmed.
    pub recovered: Option<StateStamp>,
    /// Actors that were created before the boot with this number are retired.
    pub actor_era: BootNumber,
    /// The period in which no older release has opened the directory.
    pub upgraded: Upgraded,
    /// The directory's history up to this start.
    pub lineage: Lineage,
    /// The stored notes about peers.
    pub peers: Vec<PeerNote>,
    /// The end of the last start that a majority has accepted. If the directory is a copy, it counts as made then.
    /// `None` if the stored feature level is below 4.
    pub last_accepted: Option<CopiedIn>,
    /// Set if the directory was ever started with `--new-cluster`.
    pub renewal: Option<Renewal>,
}

impl Opened {
    /// Describes this directory's data from its old cluster, if that data has yet to be merged into the new cluster.
    pub(crate) fn copied_folder(&self) -> Option<&CopiedFolder> {
        self.renewal.as_ref()?.folder.as_ref()
    }
}
