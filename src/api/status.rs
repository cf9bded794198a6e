//! The status that nodes report to one another, as `GET /v1/cluster` shows it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use starling_types::{Bucket, NodeId};

/// A node's latest status report.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct StatusView {
    /// The age of the report.
    pub age_seconds: u64,
    /// When the node started (RFC 3339).
    pub started: String,
    /// The size of its data files.
    pub disk_bytes: u64,
    /// The free space on its disk, if the system reports it.
    pub free_bytes: Option<u64>,
    /// Whether its disk takes writes.
    pub takes_writes: bool,
    /// The number of vnodes that may lack acknowledged data. They don't count towards reads.
    pub incomplete_partitions: u64,
    /// The number of damaged records that are not yet repaired from other replicas.
    pub damaged_keys: u64,
    /// The kinds of alarms that it has raised lately, as in the metric `starling_alarms_total`.
    pub alarms: Vec<String>,
    /// How many hints it keeps for other nodes.
    pub hints: u64,
    /// The size of the hints, including their keys.
    pub hint_bytes: u64,
    /// The longest time since any of its replicas was last proven equal to another.
    pub oldest_proof_seconds: f64,
    /// Whether it has rejected requests because of overload in the last minute.
    pub overloaded: bool,
    /// Clients' requests for keys since its start.
    pub requests: RequestsView,
    /// How long such requests took in the last minute or so.
    pub latency_ms: LatencyView,
    /// If its clock is wrong: how far it is ahead of most other clocks. Negative if it is behind.
    pub clock_ahead_ms: Option<i64>,
    /// If its disk is slow: how long a sync takes.
    pub slow_sync_ms: Option<u64>,
    /// If it has stepped aside: what is slow. One of `disk-writes`, `disk-reads`, `network` and `processor`.
    pub sick: Option<String>,
    /// The exact buckets that this node should hold, but whose writes it has not caught up with.
    pub behind_in: Vec<Bucket>,
    /// The buckets in which it is building an index.
    pub indexing: Vec<Bucket>,
    /// The nodes that are up, and that it does not reach.
    pub unreached: Vec<NodeId>,
}

/// The alarms that a node no longer reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Acknowledged {
    /// The kinds of the alarms. Empty if the node had none.
    pub alarms: Vec<String>,
}

/// How many requests for keys a node has answered since its start. A batch counts as one write, and a list as one read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct RequestsView {
    /// Read requests.
    pub reads: u64,
    /// Write requests.
    pub writes: u64,
    /// Reads and writes that were rejected with 429.
    pub refused: u64,
    /// Reads and writes that failed with 500 or above.
    pub failed: u64,
}

/// How long requests took, in milliseconds. `null` if there were none.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct LatencyView {
    /// Half of the reads were faster.
    pub read_p50: Option<f64>,
    /// 99 of 100 reads were faster.
    pub read_p99: Option<f64>,
    /// Half of the writes were faster.
    pub write_p50: Option<f64>,
    /// 99 of 100 writes were faster.
    pub write_p99: Option<f64>,
}

/// How many copies of the data are live: on nodes that are not down, and complete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct CopiesView {
    /// How many copies each partition should have: the replication factor.
    pub wanted: u8,
    /// How many partitions have 0, 1, 2, … live copies.
    pub partitions: Vec<u32>,
}
