//! The workloads and the duration of a benchmark.

use std::time::Duration;

use anyhow::Context;

/// The number of keys. Each request picks one uniformly at random.
const KEYS: u32 = 10_000;
/// The numbers of connections that each workload is measured with.
const CONNECTIONS: [u32; 3] = [1, 16, 64];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mix {
    Put,
    Get,
    /// Reads and writes, with equal probability.
    Half,
}

/// Requests of one kind.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Workload {
    /// The label in the table.
    pub name: &'static str,
    pub mix: Mix,
    /// The query of each request, without `?`; empty for the server's defaults.
    pub query: &'static str,
}

/// One measurement: a line of the table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Row {
    pub workload: Workload,
    pub connections: u32,
}

/// The duration, size and rows of a run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// Load before the measurement begins.
    pub warm_up: Duration,
    /// The duration of the measurement.
    pub measured: Duration,
    pub keys: u32,
    connections: Vec<u32>,
    filter: Option<String>,
}

impl Plan {
    /// Reads the plan from the arguments and the environment. Under `cargo bench`, a positional argument selects the
    /// rows that contain it, and `BENCH_WARM_UP_SECONDS` and `BENCH_SECONDS` override 2 s and 5 s. Other callers, such
    /// as `cargo test`, get a short smoke test.
    ///
    /// # Errors
    /// If a variable is not a number of seconds.
    pub(crate) fn from_environment() -> anyhow::Result<Self> {
        let arguments: Vec<String> = std::env::args().skip(1).collect();
        let is_given = |name: &str| arguments.iter().any(|argument| argument == name);
        let filter = arguments.iter().find(|argument| !argument.starts_with('-')).cloned();
        if cfg!(debug_assertions) || is_given("--test") || !is_given("--bench") {
            return Ok(Self::smoke(filter));
        }
        Ok(Self {
            warm_up: seconds("BENCH_WARM_UP_SECONDS", 2.0)?,
            measured: seconds("BENCH_SECONDS", 5.0)?,
            keys: KEYS,
            connections: CONNECTIONS.to_vec(),
            filter,
        })
    }

    fn smoke(filter: Option<String>) -> Self {
        Self {
            warm_up: Duration::ZERO,
            measured: Duration::from_millis(50),
            keys: 100,
            connections: vec![4],
            filter,
        }
    }
}

fn seconds(variable: &str, default: f64) -> anyhow::Result<Duration> {
    let Some(text) = std::env::var_os(variable) else {
        return Ok(Duration::from_secs_f64(default));
    };
    let parsed = text.to_str().and_then(|text| text.parse().ok());
    let duration = parsed.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    duration.with_context(|| format!("{variable} is not a number of seconds: {text:?}"))
}

/// Returns one row for each combination of workload and connection count. Skips workloads that don't match the plan's
/// filter.
pub(crate) fn rows(workloads: &[Workload], plan: &Plan) -> Vec<Row> {
    let wanted = |workload: &&Workload| {
        plan.filter.as_ref().is_none_or(|filter| workload.name.contains(filter.as_str()))
    };
    let each = |workload: &Workload| {
        let workload = *workload;
        plan.connections.iter().map(move |connections| Row { workload, connections: *connections })
    };
    workloads.iter().filter(wanted).flat_map(each).collect()
}
