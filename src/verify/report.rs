//! The verdict on a history. `starling verify --json` prints these types.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::history::Operation;

/// The verdict, with its reasons and the figures of the run.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    pub verdict: Verdict,
    /// The verdict in one line.
    pub summary: String,
    /// How often each anomaly was found.
    pub anomalies: BTreeMap<Anomaly, usize>,
    /// The first findings of each anomaly in each workload.
    pub findings: Vec<Finding>,
    /// Why the run does not prove that the cluster is sound.
    pub doubts: Vec<String>,
    /// Further facts that break no promise.
    pub notes: Vec<String>,
    /// Keys whose replicas agreed only after a read at `all`.
    pub repaired_by_reads: u64,
    /// How long the workloads ran.
    pub seconds: f64,
    pub workloads: Vec<WorkloadFigures>,
    pub nodes: Vec<NodeFigures>,
    /// How many requests have failed with each error.
    pub errors: BTreeMap<String, u64>,
}

/// The result of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// All promises held, in enough operations.
    Sound,
    /// A promise was broken.
    Anomaly,
    /// No anomaly was found, but some check could not be made.
    NotProved,
}

/// The ways to break a promise, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Anomaly {
    LostWrite,
    UnknownValue,
    FailedWriteShown,
    CameBack,
    WrongOrder,
    WrongTotal,
    WrongCount,
    NotUnique,
    WrongResult,
    MissingResult,
    StaleRead,
    WentBack,
    ReplicasDiffer,
    SitesDiffer,
    FollowerWentBack,
    FollowerDiffers,
}

impl Anomaly {
    /// Says what happened.
    pub const fn describe(self) -> &'static str {
        match self {
            Self::LostWrite => "an acknowledged write is lost",
            Self::UnknownValue => "a read shows a value that nobody wrote",
            Self::FailedWriteShown => "a read shows a write that was reported as not applied",
            Self::CameBack => "a deleted or replaced value came back",
            Self::WrongOrder => "no order of the writes explains a response of an exact bucket",
            Self::WrongTotal => "the accounts have a wrong total",
            Self::WrongCount => "a counter differs from the sum of its increments",
            Self::NotUnique => "two keys have the same term in a unique index",
            Self::WrongResult => {
                "a query has a result that does not match, is out of order, or comes twice"
            }
            Self::MissingResult => "a query misses a key that matched all the time",
            Self::StaleRead => "a read misses a write that was acknowledged before it began",
            Self::WentBack => "a read shows an older state than a read before it",
            Self::ReplicasDiffer => "the replicas of a key differ in the end",
            Self::SitesDiffer => "the sites differ in the end",
            Self::FollowerWentBack => "a key went back to an older state for a follower",
            Self::FollowerDiffers => "a follower ends with another state than the bucket",
        }
    }
}

/// Operations that contradict each other.
#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    /// The broken promise.
    pub anomaly: Anomaly,
    /// The name of the workload.
    pub workload: String,
    /// The key, if the finding is about a single one. The operations then have only this key.
    pub key: Option<String>,
    /// The part of a value that shows the anomaly, if the values are long.
    pub detail: Option<String>,
    /// The operations, in the order in which they began.
    pub operations: Vec<Operation>,
}

/// The operations of one workload.
#[derive(Clone, Debug, Default, Serialize)]
pub struct WorkloadFigures {
    pub name: String,
    /// Whether it ran in an exact bucket.
    pub exact: bool,
    /// Whether it ran in a document bucket.
    pub documents: bool,
    /// Reads that succeeded.
    pub reads: u64,
    /// Writes that were acknowledged.
    pub writes: u64,
    /// Writes whose condition did not hold, or that a unique index has refused.
    pub refused: u64,
    /// Operations that failed without an effect.
    pub failed: u64,
    /// Writes that may have had an effect.
    pub unknown: u64,
    /// The median latency of the requests that succeeded.
    pub p50_ms: f64,
    /// The 99th percentile latency of the requests that succeeded.
    pub p99_ms: f64,
}

/// The requests to one node.
#[derive(Clone, Debug, Serialize)]
pub struct NodeFigures {
    /// The node's address.
    pub node: String,
    /// The requests that it got.
    pub requests: u64,
    /// The requests that failed.
    pub failed: u64,
    /// The longest outage for the ordinary bucket: the time from a request until the next success of the same kind.
    pub ordinary_outage_seconds: f64,
    /// The longest outage for the exact bucket.
    pub exact_outage_seconds: f64,
}
