//! A fourth node joins: without clients, with clients at a fixed rate, and with clients at full speed.
//!
//! `STARLING_BENCH_KEYS` sets the number of 1 KiB keys (default: 150,000). `STARLING_BENCH_RATE` sets the requests per
//! second (default: 1,500).

use std::time::Duration;

use anyhow::Context as _;
use tokio::time::{sleep, timeout};

use super::load::generator::fill;
use super::load::plan::Mix;
use super::nodes::Cluster;
use super::paced::{Pacing, clients};
use super::ring_change::{change, join, leave};
use super::{number_or, show};

/// How long the clients' baseline latency is measured, before the node joins.
const ALONE: Duration = Duration::from_secs(15);
/// How long compactions get to end before each measurement.
const SETTLES: Duration = Duration::from_secs(8);

pub(super) fn main() -> anyhow::Result<()> {
    tokio::runtime::Runtime::new()?.block_on(measure())
}

async fn measure() -> anyhow::Result<()> {
    let keys = number_or("STARLING_BENCH_KEYS", 150_000)?;
    let rate = number_or("STARLING_BENCH_RATE", 1_500)?;
    println!("three nodes become four, {keys} keys of 1 KiB, half reads and half writes\n");
    let mut cluster = Cluster::start(3).await?;
    let founders = cluster.addresses.clone();
    fill(&founders, 0, keys).await?;

    sleep(SETTLES).await;
    let fourth = cluster.add_candidate()?;
    show("without clients", change(founders[0], join(&[&fourth])).await?);
    change(founders[0], leave(&[&fourth])).await?;
    cluster.kill_node(3).await?;

    let pacing = Pacing { mix: Mix::Half, first_key: 0, keys, per_second: Some(rate as f64) };
    sleep(SETTLES).await;
    let alone = clients(&founders, pacing, sleep(ALONE)).await?;
    show(&format!("{rate} requests a second, alone"), &alone);
    let fourth = cluster.add_candidate()?;
    let mut changed = None;
    let joining = async { changed = Some(change(founders[0], join(&[&fourth])).await) };
    let during = clients(&founders, pacing, joining).await?;
    let changed = changed.context("it has ended")??;
    show("beside them", &changed);
    show("remaining time, estimated / actual", changed.forecasts());
    show("their requests meanwhile", &during);
    show("p99 relative to the baseline", during.compared(&alone));
    change(founders[0], leave(&[&fourth])).await?;
    cluster.kill_node(4).await?;

    let pacing = Pacing { per_second: None, ..pacing };
    sleep(SETTLES).await;
    let alone = clients(&founders, pacing, sleep(ALONE)).await?;
    show("64 connections without a pause, alone", &alone);
    let fourth = cluster.add_candidate()?;
    let mut changed = None;
    let joining = timeout(ALONE, change(founders[0], join(&[&fourth])));
    let during = clients(&founders, pacing, async { changed = joining.await.ok() }).await?;
    changed.transpose()?.inspect(|changed| show("beside them", changed));
    show("their requests in the first 15 s of the join", &during);
    show("p99 relative to the baseline", during.compared(&alone));
    Ok(())
}
