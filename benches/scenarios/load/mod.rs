//! Shared parts of the HTTP benchmarks: the load generator of `starling bench`, the machine's limit measured in the
//! same run, and the table that shows both. Absolute figures differ between machines, so compare the ratios to the
//! limit.

pub mod generator;
pub mod limit;
pub mod plan;
pub mod table;

/// Runs a benchmark on the one thread of the generator.
///
/// # Errors
/// If the benchmark fails.
pub fn run(benchmark: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(benchmark)
}
