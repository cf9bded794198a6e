//! `/v1/repair`.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use starling_types::{Bucket, NodeId};

/// The anti-entropy state and the hints of the responding node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Repair")]
pub struct RepairView {
    /// The greatest of `oldest_proof_seconds`.
    pub debt_seconds: f64,
    /// The hints that this node keeps.
    pub hints: Vec<HintsView>,
    /// Every other node that shares vnodes with this one.
    pub pairs: Vec<PairView>,
    /// The hints and pairs of every node that has reported recently, including this one.
    pub nodes: Vec<NodeRepairView>,
}

/// The anti-entropy state and the hints of one node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct NodeRepairView {
    /// The reporting node.
    pub node: NodeId,
    /// The age of the report.
    pub age_seconds: u64,
    /// The hints that it keeps.
    pub hints: Vec<HintsView>,
    /// Every other node that shares vnodes with it.
    pub pairs: Vec<PairView>,
}

/// The hints of one target.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct HintsView {
    /// A node, or `any` for whichever replica is back first.
    pub target: String,
    /// The number of hints.
    pub count: u64,
    /// The size of the hints, including their keys.
    pub bytes: u64,
    /// The age of the oldest.
    pub oldest_seconds: u64,
}

/// The anti-entropy state between a node and one peer.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct PairView {
    /// The other node.
    pub node: NodeId,
    /// How many vnodes both hold.
    #[schemars(with = "u64")]
    pub vnodes: usize,
    /// The longest time since any shared vnode was last proven equal on both nodes.
    pub oldest_proof_seconds: f64,
    /// The number of records exchanged with the peer since this node started.
    pub records_repaired: u64,
    /// Bytes of hashes, keys and records that this node has exchanged with the peer for repair.
    pub bytes_moved: u64,
}

/// The response to a request that starts a repair.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RepairBegun {
    /// Keys that were given up because their only copies were damaged.
    pub released: u64,
}

/// The copy of an exact bucket that an operator chooses, written as `BUCKET=NODE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChosenCopy {
    /// The bucket's name.
    pub bucket: Bucket,
    /// The node that has the copy.
    pub node: NodeId,
}

impl FromStr for ChosenCopy {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = text.split_once('=').and_then(|(bucket, node)| {
            Some(Self { bucket: Bucket::new(bucket).ok()?, node: NodeId::new(node).ok()? })
        });
        parsed.ok_or("a copy is named by its bucket and its node, as in tickets=node-2")
    }
}

impl fmt::Display for ChosenCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.bucket, self.node)
    }
}
