//! A bucket's own properties, as a part of the cluster state.

use serde::{Deserialize, Serialize};

use crate::causality::Resolve;
use starling_types::{Level, ReplicationFactor};

/// A bucket's properties. An unset property uses the node's default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketProperties {
    /// The number of replicas per key. Changing it moves data.
    pub n: Option<ReplicationFactor>,
    /// The default consistency level of reads.
    pub r: Option<Level>,
    /// The default consistency level of writes.
    pub w: Option<Level>,
    /// How reads present concurrent versions.
    pub resolve: Option<Resolve>,
    /// Whether fallbacks may stand in for replicas by default.
    pub sloppy: Option<bool>,
}
