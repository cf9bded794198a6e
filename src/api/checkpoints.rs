//! `/v1/holds` and `/v1/checkpoints`: the calls with which `starling backup create` copies a node's data.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use starling_types::{Bucket, NodeId};

/// The maximum number of file bytes in one response.
pub const PIECE_BYTES: u64 = 4 << 20;

/// The report of a process that writes the history of buckets.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HistoryReport {
    /// For each bucket, the age of the latest moment that can be restored, in ms.
    #[schemars(with = "BTreeMap<String, u64>")]
    pub ages_ms: BTreeMap<Bucket, u64>,
}

/// A hold that is still in effect. During a hold, a node purges no keys and deletes no data that has moved. A backup
/// takes a hold on each node while it makes its checkpoints.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Hold")]
pub struct HoldView {
    /// The node that has the hold.
    pub node: NodeId,
    /// The id of the node's cluster.
    pub cluster_id: String,
    /// The version of its cluster state.
    pub epoch: u64,
    /// How many other holds the node has.
    pub other_holds: u64,
}

/// A checkpoint of a node's data.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Checkpoint")]
pub struct CheckpointView {
    /// The partition replicas in the checkpoint, with one item for each replication factor in use.
    pub tables: Vec<SavedTable>,
    /// All exact buckets of the cluster.
    pub groups: Vec<SavedGroup>,
    /// The checkpoint's files; null while the node computes their hashes.
    pub manifest: Option<Manifest>,
}

/// A checkpoint's partition replicas for one replication factor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct SavedTable {
    /// The replication factor.
    pub n: u8,
    /// How many replicas a partition has: `n`, or fewer in a small cluster.
    pub replicas: u8,
    /// The partitions of which the node has a complete replica.
    pub complete: Vec<u32>,
}

/// An exact bucket in a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct SavedGroup {
    /// The bucket's name.
    pub bucket: Bucket,
    /// The id of its group.
    pub id: String,
    /// Null unless the node is a member with a complete copy.
    pub member: Option<SavedMember>,
}

/// A member's copy of an exact bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct SavedMember {
    /// The member's id.
    pub id: String,
    /// How recent the copy is: the group's generation, then the Raft term and index of the last log entry. Compare them
    /// in this order.
    pub position: Vec<u64>,
    /// The ids of the voters. There are several sets while the members change.
    pub voters: Vec<Vec<String>>,
}

/// The files of a checkpoint, as a Merkle tree with BLAKE3.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Manifest {
    /// The root of the tree, in hex.
    pub hash: String,
    /// In the order of their names.
    pub files: Vec<SavedFile>,
}

/// One file of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct SavedFile {
    /// The file's name.
    pub name: String,
    /// The file's size.
    pub bytes: u64,
    /// The hash of its name and content, in hex.
    pub hash: String,
}
