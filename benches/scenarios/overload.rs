//! Loads three nodes at twice their capacity, in an open loop. Reports throughput, latency, rejections, memory and the
//! recovery afterwards.
//!
//! The nodes run on one half of the processors, and the clients on the other. So the clients take no processor time
//! from the nodes when they send excess requests and read the rejections.

use std::num::NonZeroU32;
use std::time::Duration;

use anyhow::ensure;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use starling_load::{Length, Pace, Plan};
use tokio_util::sync::CancellationToken;

use super::load::generator::{Measured, fill, finish, running};
use super::load::plan::Mix;
use super::nodes::{Cluster, metric};

const KEYS: u64 = 10_000;
const LASTS: Duration = Duration::from_secs(15);
/// Enough that no request has to wait for a connection.
const CONNECTIONS: NonZeroU32 = NonZeroU32::new(2_000).expect("some");

pub(super) fn main() -> anyhow::Result<()> {
    let (nodes, clients) = halves(&sched_getaffinity(None)?);
    ensure!(nodes.count() > 0, "nodes and clients need a processor each");
    println!(
        "three nodes on {} processors, clients on {}; 1 KiB, half reads and half writes at quorum\n",
        nodes.count(),
        clients.count()
    );
    // Threads and processes inherit the processors of the thread that starts them.
    sched_setaffinity(None, &clients)?;
    let runtime = tokio::runtime::Runtime::new()?;
    sched_setaffinity(None, &nodes)?;
    let cluster = runtime.block_on(Cluster::start(3))?;
    sched_setaffinity(None, &clients)?;
    runtime.block_on(overload(cluster))
}

/// Divides the processors into halves; the first may have one less.
fn halves(all: &CpuSet) -> (CpuSet, CpuSet) {
    let mut first = CpuSet::new();
    let mut second = CpuSet::new();
    let there = (0..CpuSet::MAX_CPU).filter(|cpu| all.is_set(*cpu));
    for (nth, cpu) in there.enumerate() {
        if nth % 2 == 0 { second.set(cpu) } else { first.set(cpu) }
    }
    (first, second)
}

async fn overload(cluster: Cluster) -> anyhow::Result<()> {
    fill(&cluster.addresses, 0, KEYS).await?;
    let mut plan = running(Mix::Half, &cluster.addresses, (0, KEYS));
    plan.warm_up = Duration::from_secs(3);
    plan.length = Length::For(LASTS);
    let able = run("capacity, over 64 connections", plan.clone()).await?;
    let capacity = able.per_second;

    plan.connections = CONNECTIONS;
    plan.warm_up = Duration::from_secs(1);
    plan.pace = Pace::Open(capacity * 0.2);
    plan.length = Length::For(Duration::from_secs(5));
    run("a fifth of that, open loop", plan.clone()).await?;
    memory(&cluster).await?;

    plan.pace = Pace::Open(capacity);
    plan.length = Length::For(LASTS);
    let all = run("as much as that, open loop", plan.clone()).await?;
    memory(&cluster).await?;

    plan.pace = Pace::Open(capacity * 2.0);
    let over = run("twice as much, open loop", plan.clone()).await?;
    memory(&cluster).await?;

    plan.pace = Pace::Open(capacity * 0.2);
    plan.warm_up = Duration::ZERO;
    plan.length = Length::For(Duration::from_secs(1));
    run("a fifth again, the first second after", plan.clone()).await?;
    run("and the second", plan).await?;
    memory(&cluster).await?;

    // "Quick" means within twice the p99 at full capacity.
    let p99 = |measured: &Measured| measured.latency.value_at_quantile(0.99);
    let quick = over.per_second * over.latency.quantile_below(2 * p99(&all));
    println!(
        "\nat twice the capacity: {:.2} of that is answered, {:.2} within twice the p99 of an open loop of \
         just that rate; the p99 is {:.2} times that one",
        over.per_second / capacity,
        quick / capacity,
        p99(&over) as f64 / p99(&all) as f64,
    );
    cluster.stop().await
}

async fn run(what: &str, plan: Plan) -> anyhow::Result<Measured> {
    let measured: Measured = finish(plan, CancellationToken::new()).await?.into();
    let ms = |quantile| measured.latency.value_at_quantile(quantile) as f64 / 1e6;
    println!(
        "{what:<40} {:>7.0}/s answered, p50 {:.2} ms, p99 {:.2} ms; errors: {:?}",
        measured.per_second,
        ms(0.5),
        ms(0.99),
        measured.errors,
    );
    Ok(measured)
}

async fn memory(cluster: &Cluster) -> anyhow::Result<()> {
    let bytes = metric(&cluster.addresses, "starling_process_resident_memory_bytes").await? / 3.0;
    println!("{:<40} {:>7.0} MiB a node", "memory", bytes / f64::from(1 << 20));
    Ok(())
}
