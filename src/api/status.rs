//! What nodes tell one another of themselves, as `GET /v1/cluster` shows it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use starling_types::{Bucket, NodeId};

/// What a node said of itself when it was last asked.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct StatusView {
    /// How long ago it said so.
    pub age_seconds: u64,
    /// When it was started (RFC 3339).
    pub started: String,
    /// The size of its data files.
    pub disk_bytes: u64,
    /// The free space of its disk, where the system tells it.
    pub free_bytes: Option<u64>,
    /// Whether its disk takes writes.
    pub takes_writes: bool,
    /// Its replicas of partitions that may lack acknowledged data. They count towards no read.
    pub incomplete_partitions: u64,
    /// Its records that are damaged and could not be replaced yet by those of other replicas.
    pub damaged_keys: u64,
    /// The kinds of alarms that it has raised lately, as in the metric `starling_alarms_total`.
    pub alarms: Vec<String>,
    /// How many hints it keeps for other nodes.
    pub hints: u64,
    /// Their size, with their keys.
    pub hint_bytes: u64,
    /// The age of the oldest proof that a replica of its own is the same as another.
    pub oldest_proof_seconds: f64,
    /// Whether it has turned requests away in the last minute because it had too many.
    pub overloaded: bool,
    /// Clients' requests for keys since its start.
    pub requests: RequestsView,
    /// How long such requests took in the last minute or so.
    pub latency_ms: LatencyView,
    /// If its clock is wrong: how far it is ahead of most other clocks. Negative if it is behind.
    #[serde(default)]
    pub clock_ahead_ms: Option<i64>,
    /// If its disk is slow: how long a sync takes.
    #[serde(default)]
    pub slow_sync_ms: Option<u64>,
    /// The exact buckets that it should hold, and in which it has not caught up.
    #[serde(default)]
    pub behind_in: Vec<Bucket>,
    /// The buckets in which it is building an index.
    #[serde(default)]
    pub indexing: Vec<Bucket>,
    /// The nodes that are up, and that it does not reach.
    #[serde(default)]
    pub unreached: Vec<NodeId>,
}

/// The alarms that a node no longer reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Acknowledged {
    /// Their kinds. Empty if the node had none.
    pub alarms: Vec<String>,
}

/// How many requests for keys a node has answered since its start. A batch counts as one write, and a list as one read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct RequestsView {
    /// Those that read.
    pub reads: u64,
    /// Those that write.
    pub writes: u64,
    /// Those of both that were turned away with 429.
    pub refused: u64,
    /// Those of both that failed with 500 or above.
    pub failed: u64,
}

/// How long requests took, in milliseconds. `null` where there were none.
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
    /// How many copies each partition should have: the `n` of these tables.
    pub wanted: u8,
    /// How many partitions have 0, 1, 2, … live copies.
    pub partitions: Vec<u32>,
}
