//! The parameters of a run.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use super::keys::{Distribution, Keys};
use super::request::Target;
use super::values::Values;
use super::workload::{BATCH_KEYS, Operation, Workload};

/// When requests are sent.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Pace {
    /// Sends a request as soon as the previous response arrives.
    Closed,
    /// Sends this many requests per second, regardless of responses.
    Open(f64),
}

/// The length of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Length {
    For(Duration),
    /// A total number of operations.
    Count(u64),
}

/// How long a rejected write is retried while the initial keys are loaded.
const LOADING_PERSISTENCE: Duration = Duration::from_secs(60);

/// The size limit, in bytes, for preloading values in batches. A batch of longer values would take much of a node's
/// memory.
const LONGEST_IN_BATCHES: u32 = 4_096;

#[derive(Clone, Debug)]
pub struct Plan {
    /// Connections are assigned to these nodes round-robin. Must not be empty.
    pub nodes: Arc<[SocketAddr]>,
    /// The bucket and the consistency levels.
    pub target: Target,
    pub workload: Workload,
    /// The existing keys.
    pub keys: Arc<Keys>,
    pub distribution: Distribution,
    pub values: Arc<Values>,
    /// Whether each value that is read is checked.
    pub is_verifying: bool,
    /// The number of connections. Each has one request in flight at most.
    pub connections: NonZeroU32,
    /// The connections are spread over this many threads.
    pub threads: NonZeroU32,
    pub pace: Pace,
    /// How long load is applied before the measurement begins.
    pub warm_up: Duration,
    pub length: Length,
    /// The response timeout. When it expires, the connection is closed.
    pub patience: Duration,
    /// How long to retry an operation that busy nodes reject, before it counts as failed. Use zero to measure
    /// rejections.
    pub persistence: Duration,
    /// The seed for the choice of keys and values.
    pub seed: u64,
}

impl Plan {
    /// Returns a plan that preloads `count` keys from `first` as fast as possible. It retries writes that busy nodes
    /// reject.
    pub fn to_load(&self, first: u64, count: u64) -> Self {
        self.to_insert(Operation::Insert, Keys::new(first, 0), count)
    }

    /// Like `to_load`, but with as few requests as possible: one plan for full batches, and one for the remaining keys.
    /// Each plan comes with its number of keys per request.
    pub fn to_load_in_batches(&self, first: u64, count: u64) -> Vec<(Self, u64)> {
        let is_small = self.values.sizes().longest() <= LONGEST_IN_BATCHES;
        let batches = if is_small { count / BATCH_KEYS } else { 0 };
        let in_batches = batches * BATCH_KEYS;
        let alone = count - batches * BATCH_KEYS;
        let keys = Keys::in_steps(first, 0, BATCH_KEYS);
        let runs = [
            (self.to_insert(Operation::InsertBatch, keys, batches), BATCH_KEYS),
            (self.to_load(first + in_batches, alone), 1),
        ];
        runs.into_iter().filter(|(run, _)| run.length != Length::Count(0)).collect()
    }

    fn to_insert(&self, operation: Operation, keys: Arc<Keys>, count: u64) -> Self {
        Self {
            workload: self.workload.of_inserts(operation),
            keys,
            distribution: Distribution::Uniform,
            pace: Pace::Closed,
            persistence: LOADING_PERSISTENCE,
            warm_up: Duration::ZERO,
            length: Length::Count(count),
            ..self.clone()
        }
    }

    /// The number of threads, capped at the number of connections.
    pub(super) fn thread_count(&self) -> u32 {
        self.threads.min(self.connections).get()
    }
}
