//! Peer messages that prepare to raise the cluster's feature level.

use serde::{Deserialize, Serialize};

use starling_protocol::bearer::AdminToken;
use starling_types::FeatureLevel;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradeAsk {
    /// Asks which feature levels the receiver supports.
    Tell,
    /// Asks the receiver to mark its data directory, so that releases without this feature level refuse to open it.
    Promise(FeatureLevel),
    /// Asks a founding or joining node for its supported feature levels and its admin token.
    Introduce,
}

/// The feature levels that a node supports, and whether it could still be downgraded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Abilities {
    /// The release that the node runs.
    pub release: String,
    /// The highest supported level.
    pub level: FeatureLevel,
    /// The highest level accepted through `UpgradeAsk::Promise`. Releases without it can't open the data directory.
    pub promised: FeatureLevel,
    /// How long the data directory has been used only by releases that support `level`.
    pub upgraded_ms: u64,
    /// Always false. Kept because the fields of a message never change.
    pub is_first: bool,
    /// The token of the node's local administrator.
    pub admin: Option<AdminToken>,
}
