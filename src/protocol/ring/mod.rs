//! Tokens, partitions, and which nodes hold which partition.
//!
//! The ring is cut into equal partitions, and their number never changes (Dynamo, section 6.2, strategy 3). A [`Table`]
//! gives each partition its replica set. Replica sets are computed, instead of being found by walking along the ring. A
//! walk would give the nodes random shares, and would move more data than necessary.
//!
//! # Guarantees for every computed table
//! - Each set has min(n, nodes with weight above zero) distinct nodes.
//! - Each set spans min(its size, zones) distinct zones, as evenly as possible. So losing a zone costs as few replicas
//!   as possible.
//! - Each node holds its ideal share, rounded down or up. The ideal (`ideal`) is proportional to the weights, as far as
//!   the two rules above allow.
//! - No other table with these properties keeps more of the previous table's replicas.
//! - Each node is the primary of one n-th of its sets, rounded down or up.
//!
//! # Algorithm
//! Placement is a min-cost flow. Each partition emits one unit per replica. The unit passes through a (partition, zone)
//! pair with the zone's bounds, then a (partition, node) pair with capacity 1, and ends at a node bounded by the floor
//! and ceiling of its ideal share. A (partition, node) pair costs 1 unless the previous table has it. The fractional
//! ideal is a valid flow and all bounds are integers, so an integral flow exists. The table is computed in three steps:
//!
//! 1. `fill`: each partition independently keeps as many old replicas as the zones allow. Missing replicas go to the
//!    zone, and then the node, with the largest deficit. This is optimal if loads are ignored, so it leaves no
//!    negative-cost cycle.
//! 2. `rebalance`: successive shortest paths move load from overloaded to underloaded nodes. Shortest paths create no
//!    negative cycles, so the result is optimal. The search visits only nodes (`search`: about 1,000 vertices instead
//!    of 65 million pairs), and one search serves many paths (`walk`).
//! 3. `primaries`: more shortest paths choose the first node of each set.
//!
//! Ties are broken by hashing, so each node shares replica sets with many different nodes. When a node dies, its load
//! then falls on many others instead of on one neighbour.
//!
//! Garage solves the same problem (see its "optimal layout" report) with a maximum flow, followed by negative-cycle
//! cancelling on the explicit graph of pairs. Starting from the result of `fill` makes cancelling unnecessary.

use xxhash_rust::xxh3::xxh3_64;

use starling_types::{Bucket, KeyPath, NodeId, Token, Weight, Zone};

mod fill;
mod ideal;
mod measure;
mod plan;
mod primaries;
mod ranking;
mod rebalance;
mod search;
mod table;
mod walk;

#[cfg(test)]
mod tests;

pub use table::{Table, TableError};

/// A node as the ring sees it.
#[derive(
    Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
pub struct Member {
    pub id: NodeId,
    pub zone: Zone,
    /// The node's share of the data. With zero it holds nothing.
    pub weight: Weight,
}

/// Where a key lies on the ring: xxh3-64 of bucket, a zero byte, key.
pub fn token_of(path: &KeyPath) -> Token {
    token_of_key(&path.bucket, path.key.as_bytes())
}

/// Like [`token_of`], for a bucket and a key or key prefix.
pub fn token_of_key(bucket: &Bucket, key: &[u8]) -> Token {
    // Hash one contiguous buffer: incremental hashing costs several times as much.
    let bucket = bucket.as_str().as_bytes();
    let mut short = [0; 128];
    let Some(path) = short.get_mut(..bucket.len() + 1 + key.len()) else {
        return token_of_bytes(&[bucket, &[0], key].concat());
    };
    path[..bucket.len()].copy_from_slice(bucket);
    path[bucket.len() + 1..].copy_from_slice(key);
    token_of_bytes(path)
}

/// The token of a path that is encoded already.
pub fn token_of_bytes(path: &[u8]) -> Token {
    Token::new(xxh3_64(path))
}
