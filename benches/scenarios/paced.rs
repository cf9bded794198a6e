//! Client load that runs during other work. At a fixed rate, each latency counts from when its request was due.

use std::fmt;
use std::net::SocketAddr;
use std::num::NonZeroU32;

use anyhow::ensure;
use hdrhistogram::Histogram;
use starling_load::Pace;
use starling_load::run::{Measured as Run, Second};
use tokio_util::sync::CancellationToken;

use super::load::generator::{finish, running};
use super::load::plan::Mix;

/// How many connections share the work.
const CONNECTIONS: NonZeroU32 = NonZeroU32::new(64).expect("some");

/// The clients' workload and rate.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pacing {
    pub mix: Mix,
    pub first_key: u64,
    pub keys: u64,
    /// The total request rate of all clients. `None` for full speed.
    pub per_second: Option<f64>,
}

/// The clients' latencies, in nanoseconds.
#[derive(Debug)]
pub(super) struct Felt {
    /// Covers all requests.
    latency: Histogram<u64>,
    /// The p99 of each second, in ascending order.
    seconds: Vec<u64>,
}

impl Felt {
    /// Formats the ratio of this p99 to the p99 of `before`.
    pub(super) fn compared(&self, before: &Self) -> String {
        let all = self.p99() as f64 / before.p99() as f64;
        let typical = self.typical_p99() as f64 / before.typical_p99() as f64;
        format!("{all:.2} (in a typical second {typical:.2})")
    }

    fn p99(&self) -> u64 {
        self.latency.value_at_quantile(0.99)
    }

    /// The median of the per-second p99s. A shared disk occasionally stalls the fsyncs of all nodes for many
    /// milliseconds, so the p99 of a whole minute is noisy.
    fn typical_p99(&self) -> u64 {
        self.seconds.get(self.seconds.len() / 2).copied().unwrap_or_default()
    }
}

impl From<Run> for Felt {
    fn from(run: Run) -> Self {
        let p99 = |second: &Second| second.interval.latency().value_at_quantile(0.99);
        let mut seconds: Vec<u64> = run.seconds.iter().map(p99).collect();
        seconds.sort_unstable();
        Self { latency: run.all.latency(), seconds }
    }
}

impl fmt::Display for Felt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = |nanoseconds: u64| nanoseconds as f64 / 1e6;
        write!(
            f,
            "p50 {:.2} ms, p99 {:.2} ms (in a typical second {:.2} ms), {} requests",
            ms(self.latency.value_at_quantile(0.5)),
            ms(self.p99()),
            ms(self.typical_p99()),
            self.latency.len()
        )
    }
}

/// Runs clients until the future `until` completes. The benchmark fails if any request does.
///
/// # Errors
/// A request that failed.
pub(super) async fn clients(
    addresses: &[SocketAddr],
    pacing: Pacing,
    until: impl Future<Output = ()>,
) -> anyhow::Result<Felt> {
    let mut plan = running(pacing.mix, addresses, (pacing.first_key, pacing.keys));
    plan.pace = pacing.per_second.map_or(Pace::Closed, Pace::Open);
    plan.connections = CONNECTIONS;
    let stop = CancellationToken::new();
    let clients = tokio::spawn(finish(plan, stop.clone()));
    until.await;
    stop.cancel();
    let run = clients.await??;
    ensure!(run.all.errors.is_empty(), "requests failed: {:?}", run.all.errors);
    Ok(run.into())
}
