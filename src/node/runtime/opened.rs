//! What a data directory contained when it was opened.

use serde::{Deserialize, Serialize};
use starling_peer::PeerAddress;
use starling_peer::messages::{Mark, PastBoot, Recovery};
use starling_protocol::cluster::renewal::{CopiedFolder, Renewal};
use starling_protocol::cluster::{ClusterState, StateStamp};
use starling_storage::Durability;
use starling_types::{BootNumber, ClusterId, DataIncarnation, FeatureLevel, NodeId};

/// The directory's owner; written once, with the directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The node's name.
    pub node: NodeId,
    /// The directory's own identity.
    pub incarnation: DataIncarnation,
}

/// One start of a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Boot {
    /// The number and nonce of this start.
    pub this: PastBoot,
    /// Those before it, the latest first.
    pub history: Vec<PastBoot>,
    /// The durability that it ran with: this decides what an unclean stop may have lost.
    pub durability: Durability,
    /// An earlier stop may have lost acknowledged data, and the vnodes are not yet marked.
    pub may_lack_writes: bool,
}

/// What a directory knows of its own past beyond its starts (correctness, section 11).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// The keys that prove the directory's address to its peers are derived from this.
    pub secret: u128,
    /// Where the earlier starts ended, the latest first.
    pub ends: Vec<Mark>,
    /// See [`StartReport::restored`](starling_peer::messages::StartReport::restored).
    pub restored: BootNumber,
    pub behind: Option<Behind>,
    /// The last start stopped before it had compared all vnodes.
    pub is_uncompared: bool,
    /// A running process of this directory went back in time.
    pub has_forgotten: bool,
}

/// How far a directory has recovered that turned out to be an older copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Behind {
    /// Its data can't be used yet. The next start has to be greater than this one, which a peer knows.
    Found(BootNumber),
    /// Its vnodes are emptied or marked as incomplete. The node votes again in a state after this one.
    Sorted(StateStamp),
}

/// What a node keeps of a peer's data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerNote {
    pub node: NodeId,
    pub incarnation: DataIncarnation,
    /// The greatest start, at its greatest position.
    pub mark: Mark,
    /// The start that was known before that one.
    pub before: Option<PastBoot>,
    /// The greatest start lacks something that an earlier one had.
    pub is_lacking: bool,
    /// The last address that has answered for the directory, if that is not the listed one.
    pub address: Option<PeerAddress>,
    /// Checks the directory's proofs.
    pub key: Option<u128>,
}

impl PeerNote {
    /// The note of a directory of which only a start is known.
    pub fn new(node: NodeId, incarnation: DataIncarnation, start: PastBoot) -> Self {
        let mark = Mark { start, position: 0 };
        Self { node, incarnation, mark, before: None, is_lacking: false, address: None, key: None }
    }
}

/// Since when only releases that support a feature level have opened a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgraded {
    /// The level.
    level: FeatureLevel,
    /// The date of the first such start.
    pub since_ms: u64,
    /// The last start. Older releases count theirs elsewhere, so it shows if one ran since.
    boot: BootNumber,
    /// No older release ever opened the directory.
    pub is_first: bool,
}

impl Upgraded {
    /// What holds from this start on.
    pub fn at_start(
        kept: Option<Self>,
        previous: Option<&Boot>,
        this: BootNumber,
        (level, now_ms): (FeatureLevel, u64),
    ) -> Self {
        let Some(previous) = previous else {
            return Self { level, since_ms: now_ms, boot: this, is_first: true };
        };
        match kept.filter(|kept| kept.boot == previous.this.number && kept.level == level) {
            Some(kept) => Self { boot: this, ..kept },
            None => Self { level, since_ms: now_ms, boot: this, is_first: false },
        }
    }
}

/// What was found when a directory was opened.
#[derive(Clone, Debug)]
pub struct Opened {
    /// Whose it is.
    pub identity: Identity,
    /// Nothing was ever written to it.
    pub is_new: bool,
    /// This start.
    pub boot: Boot,
    /// The start before this one.
    pub previous: Option<Boot>,
    /// The previous start stopped cleanly, as far as the directory can tell.
    pub is_clean: bool,
    /// The cluster whose formation was promised.
    pub promised: Option<ClusterId>,
    /// The cluster state, once formed.
    pub state: Option<ClusterState>,
    /// A forced recovery that is stored here and not confirmed by all survivors yet.
    pub recovery: Option<Recovery>,
    /// The state of the last recovery that all survivors have confirmed.
    pub recovered: Option<StateStamp>,
    /// Actors drawn before this start are retired.
    pub actor_era: BootNumber,
    /// Since when no older release has opened it; `None` for release 0.1.0.
    pub upgraded: Option<Upgraded>,
    /// Its past, up to this start.
    pub lineage: Lineage,
    /// What it knew of its peers.
    pub peers: Vec<PeerNote>,
    /// Set if it was ever started with `--new-cluster`.
    pub renewal: Option<Renewal>,
}

impl Opened {
    /// What the directory brings into a new cluster, if that was not merged before this start.
    pub fn copied_folder(&self) -> Option<&CopiedFolder> {
        self.renewal.as_ref()?.folder.as_ref()
    }
}
