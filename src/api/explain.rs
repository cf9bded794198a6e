//! `GET /v1/explain/{bucket}/{key}`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use starling_types::NodeId;

/// Where a key lies, and what each replica holds.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Explain")]
pub struct ExplainView {
    /// The key's token, 16 hex digits.
    pub token: String,
    /// The partition that the token lies in.
    pub partition: u32,
    /// The size of the replica set.
    pub n: u8,
    /// The primary first.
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
    /// What it holds; `null` where it did not answer.
    pub versions: Option<Vec<ExplainVersion>>,
    /// The hash of the key's leaf in its tree, 16 hex digits; `null` where there is none.
    pub leaf_hash: Option<String>,
    /// Hints that are kept for it, as far as this node knows.
    pub hints: u64,
}

/// One version that a replica holds.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ExplainVersion {
    /// Its public name.
    pub version: String,
    /// Whether it is a tombstone.
    pub deleted: bool,
    /// The size of its value.
    pub bytes: u64,
    /// RFC 3339.
    pub modified: String,
}
