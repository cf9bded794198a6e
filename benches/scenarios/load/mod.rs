//! Shared parts of the HTTP benchmarks: the load generator of `starling bench`, a baseline, and the table of results.
//! The baseline, called the *limit*, is the speed of an HTTP server that stores nothing. Absolute figures differ
//! between machines, so compare the ratios to the limit.

pub(super) mod generator;
pub(super) mod limit;
pub(super) mod plan;
pub(super) mod table;

/// Runs a benchmark on a single-threaded runtime.
///
/// # Errors
/// If the benchmark fails.
pub(super) fn run(benchmark: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(benchmark)
}
