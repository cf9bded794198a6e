//! What nodes tell one another before the cluster's feature level rises.

use serde::{Deserialize, Serialize};

use starling_protocol::bearer::AdminToken;
use starling_types::FeatureLevel;

/// What is asked of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradeAsk {
    /// What do you support?
    Tell,
    /// Promise that no release will run on your data directory that does not support this level.
    Promise(FeatureLevel),
    /// What do you bring into the cluster? Asked of a node that is to be taken in.
    Introduce,
}

/// What a node supports, and whether it could still go back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Abilities {
    /// The release that it runs.
    pub release: String,
    /// The highest level that it supports.
    pub level: FeatureLevel,
    /// The highest level that it has promised.
    pub promised: FeatureLevel,
    /// For how long its data directory has been used by such releases alone, in milliseconds.
    pub upgraded_ms: u64,
    /// It has founded the cluster, and no older release ever ran on its data directory.
    pub is_first: bool,
    /// The token of its machine's administrator.
    pub admin: Option<AdminToken>,
}
