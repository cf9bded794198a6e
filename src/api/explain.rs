//! `GET /v1/explain/{bucket}/{key}`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use starling_types::NodeId;

/// A key's location in the ring, and the versions on each replica.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Explain")]
pub struct ExplainView {
    /// The key's token, 16 hex digits.
    pub token: String,
    /// The partition that the token lies in.
    pub partition: u32,
    /// The size of the replica set.
    pub n: u8,
    /// The key's replicas, the primary first.
    pub replicas: Vec<ExplainReplica>,
}

/// One replica of a key.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ExplainReplica {
    /// The node.
    pub node: NodeId,
    /// Whether it answered.
    pub reachable: bool,
    /// Whether it may lack acknowledged data.
    pub incomplete: bool,
    /// The versions that the replica holds; `null` if it did not respond.
    pub versions: Option<Vec<ExplainVersion>>,
    /// The hash of the key's leaf in its tree, 16 hex digits; `null` if there is none.
    pub leaf_hash: Option<String>,
    /// Hints that are kept for it, as far as this node knows.
    pub hints: u64,
}

/// One version that a replica holds.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ExplainVersion {
    /// The version's public name.
    pub version: String,
    /// Whether it is a tombstone.
    pub deleted: bool,
    /// The size of its value.
    pub bytes: u64,
    /// When it was written (RFC 3339).
    pub modified: String,
}
