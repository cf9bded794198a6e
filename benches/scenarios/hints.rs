//! The cost of hinted handoff: three nodes, one of them down while 100,000 values are written. Shows how long it takes
//! to deliver all hints, with and without client load, and the effect on client latency. `STARLING_BENCH_HINTS`
//! overrides the number of values.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context as _;
use tokio::time::{Instant, sleep};

use super::load::generator::fill;
use super::load::plan::Mix;
use super::nodes::{Cluster, metric};
use super::paced::{Pacing, clients};
use super::{number_or, show};

/// How long the clients' baseline latency is measured, while no hints are delivered.
const ALONE: Duration = Duration::from_secs(15);
/// Long enough for the peers to declare a node dead, and for the writes to settle.
const SETTLE: Duration = Duration::from_secs(6);
/// The clients write keys that have no hints.
const CLIENTS: Pacing =
    Pacing { mix: Mix::Put, first_key: 50_000_000, keys: 10_000, per_second: None };

pub(super) fn main() -> anyhow::Result<()> {
    tokio::runtime::Runtime::new()?.block_on(bring())
}

async fn bring() -> anyhow::Result<()> {
    let hints = number_or("STARLING_BENCH_HINTS", 100_000)?;
    println!("three nodes, {hints} writes of 1 KiB while one is down\n");
    let mut cluster = Cluster::start(3).await?;
    let all = cluster.addresses.clone();
    let live = &all[..2];
    let capacity = fill(&all, CLIENTS.first_key, 30_000).await?;
    show("limit: quorum PUTs over 64 connections", format!("{capacity:.0}/s"));
    let pacing = Pacing { per_second: Some(capacity / 5.0), ..CLIENTS };
    sleep(SETTLE).await;
    let alone = clients(live, pacing, sleep(ALONE)).await?;
    show("clients at a fifth of that, alone", alone.to_string());

    keep(&mut cluster, live, hints).await?;
    cluster.start_node(2).await?;
    show("delivered on an idle cluster", drained(live).await?);

    keep(&mut cluster, live, hints).await?;
    cluster.start_node(2).await?;
    let mut brought = None;
    let during = clients(live, pacing, async { brought = Some(drained(live).await) }).await?;
    show("delivered under that load", brought.context("it has ended")??);
    show("the clients meanwhile", during.to_string());
    show("p99 relative to the baseline", during.compared(&alone));
    cluster.stop().await
}

/// Stops the third node, and writes until its peers hold `hints` hints for it.
async fn keep(cluster: &mut Cluster, live: &[SocketAddr], hints: u64) -> anyhow::Result<()> {
    cluster.stop_node(2).await?;
    sleep(SETTLE).await;
    fill(live, 0, hints).await?;
    sleep(SETTLE).await;
    Ok(())
}

/// Waits until no hints are left; returns how many there were, and how long it took.
async fn drained(nodes: &[SocketAddr]) -> anyhow::Result<String> {
    let begun = Instant::now();
    let most = metric(nodes, "starling_hints_stored").await?;
    while metric(nodes, "starling_hints_stored").await? > 0.0 {
        sleep(Duration::from_millis(20)).await;
    }
    Ok(format!("{most:.0} hints in {:.1} s", begun.elapsed().as_secs_f64()))
}
