//! So many requests of one kind on three nodes in one process, for counting their instructions: see
//! `benches/instructions.sh`. The client is a process of its own, which is not counted: what it notes
//! each second would count with how long the requests take.
//!
//! `STARLING_BENCH_MIX` is `put`, `get`, `batch` or `batch-read`, at quorum. `STARLING_BENCH_REQUESTS` is their number. With
//! `STARLING_BENCH_NODE_DOWN=1`, the third node is stopped before the first request. The requests go to the
//! same keys again and again, each of which is written once before. What the nodes do by the clock and not
//! by the requests (gossip, metrics) would count, too: a run lasts `STARLING_BENCH_LASTS` seconds at
//! least, so that two runs can be made equally long, and their difference is that of the requests alone.

#[expect(dead_code, reason = "the benchmarks of HTTP use the rest of it")]
mod load;
mod together;

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::time::Duration;

use anyhow::{Context as _, bail};
use starling::load::workload::Workload;
use starling::load::{Length, Plan};
use tokio::process::Command;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use self::load::generator::{Measured, finish, running};
use self::load::plan::Mix;
use self::together::Cluster;

const KEYS: u64 = 500;

/// Nodes are many times slower while their instructions are counted. They must not take one another for down: what they
/// do about that would count.
const PATIENT: &str = "repair.interval = \"1h\"\nmembership.probe_period = \"5s\"\n\
                       membership.probe_timeout = \"2s\"\nmembership.suspicion = \"60s\"\n";

/// Tells the client's process where the nodes are.
const NODES: &str = "STARLING_BENCH_NODES";

fn main() -> anyhow::Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    match std::env::var(NODES) {
        Ok(nodes) => runtime.block_on(send(&nodes)),
        Err(_) => runtime.block_on(serve()),
    }
}

async fn serve() -> anyhow::Result<()> {
    let until = Instant::now() + Duration::from_secs(number("STARLING_BENCH_LASTS", 0)?);
    let cluster = Cluster::new(3, PATIENT)?;
    let mut running = cluster.start_all().await?;
    if number("STARLING_BENCH_NODE_DOWN", 0)? > 0 {
        running.remove(2).stop().await?;
    }
    let up = &cluster.places[..running.len()];
    let nodes: Vec<String> = up.iter().map(|place| place.http.to_string()).collect();
    let client =
        Command::new(std::env::current_exe()?).env(NODES, nodes.join(",")).status().await?;
    anyhow::ensure!(client.success(), "the client failed: {client}");
    sleep_until(until).await;
    for node in running {
        node.stop().await?;
    }
    Ok(())
}

async fn send(nodes: &str) -> anyhow::Result<()> {
    let addresses = nodes.split(',').map(str::parse).collect::<Result<Vec<SocketAddr>, _>>()?;
    let requests = number("STARLING_BENCH_REQUESTS", 500)?;
    store(&addresses, KEYS).await?;
    match std::env::var("STARLING_BENCH_MIX").as_deref() {
        Err(_) | Ok("put") => write(&addresses, requests).await,
        Ok("get") => read(&addresses, requests).await,
        Ok(mix @ ("batch" | "batch-read")) => batches(&addresses, mix, requests).await,
        Ok(other) => bail!("STARLING_BENCH_MIX is put, get, batch or batch-read, and not {other}"),
    }
}

fn number(variable: &str, default: u64) -> anyhow::Result<u64> {
    let Ok(text) = std::env::var(variable) else { return Ok(default) };
    text.parse().with_context(|| format!("{variable} is no number: {text}"))
}

/// One key after the other, so that no two writes of a key are under way at once.
async fn write(addresses: &[SocketAddr], requests: u64) -> anyhow::Result<()> {
    for written in (0..requests).step_by(KEYS as usize) {
        store(addresses, KEYS.min(requests - written)).await?;
    }
    Ok(())
}

async fn store(addresses: &[SocketAddr], keys: u64) -> anyhow::Result<()> {
    send_all(running(Mix::Put, addresses, (0, keys)).to_load(0, keys)).await
}

async fn read(addresses: &[SocketAddr], requests: u64) -> anyhow::Result<()> {
    let mut plan = running(Mix::Get, addresses, (0, KEYS));
    plan.length = Length::Count(requests);
    send_all(plan).await
}

/// One batch after the other, so that no two of them write a key at once.
async fn batches(addresses: &[SocketAddr], mix: &str, requests: u64) -> anyhow::Result<()> {
    let mut plan = running(Mix::Put, &addresses[..1], (0, KEYS));
    plan.workload = Workload::named(mix, 0)?;
    plan.connections = NonZeroU32::MIN;
    plan.length = Length::Count(requests);
    send_all(plan).await
}

async fn send_all(mut plan: Plan) -> anyhow::Result<()> {
    plan.target.read_query = "timeout=60s".into();
    plan.target.write_query = "timeout=60s".into();
    plan.patience = Duration::from_secs(60);
    let done: Measured = finish(plan, CancellationToken::new()).await?.into();
    anyhow::ensure!(done.errors.is_empty(), "requests failed: {:?}", done.errors);
    Ok(())
}
