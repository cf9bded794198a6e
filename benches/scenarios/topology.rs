//! Ring transitions with many keys: duration, streaming rate and client latency. Clients run at a fifth of the
//! capacity. The capacity is measured just before each transition, because it falls as more nodes share the same
//! processors.
//!
//! Nodes are separate processes, on loopback, with RocksDB. `STARLING_BENCH_KEYS` sets the number of 1 KiB keys
//! (default: 1,000,000).

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context as _;
use serde_json::{Value, json};
use starling::storage::{Batch, RocksOptions, RocksStore, Space, Store, Syncing};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::load::generator::fill;
use super::load::plan::Mix;
use super::nodes::Cluster;
use super::paced::{Felt, Pacing, clients};
use super::ring_change::{change, join, leave};
use super::{number_or, show};

const VALUE_BYTES: usize = 1_024;
/// How long the clients' baseline latency is measured: about as long as a transition. A shorter measurement may miss
/// the occasional 10 ms fsync of a shared disk.
const ALONE: Duration = Duration::from_secs(60);
/// The pause in which writes settle.
const SETTLES: Duration = Duration::from_secs(10);
/// How many keys are written to measure the cluster's capacity.
const MEASURED_KEYS: u64 = 30_000;

pub fn main() -> anyhow::Result<()> {
    tokio::runtime::Runtime::new()?.block_on(grow())
}

async fn grow() -> anyhow::Result<()> {
    let keys = number_or("STARLING_BENCH_KEYS", 1_000_000)?;
    println!("a ring that changes, N = 3, {keys} keys of 1 KiB\n");
    let limit = store_limit().await?;
    show("limit: records into one store, 1 MiB a batch", format!("{:.0} MB/s", limit / 1e6));
    let mut cluster = Cluster::start(3).await?;
    let capacity = fill(&cluster.addresses, 0, keys).await?;
    show("limit: quorum PUTs over 64 connections", format!("{capacity:.0}/s"));

    let fourth = cluster.add_candidate()?;
    show("3 to 4, idle", change(cluster.addresses[0], join(&[&fourth])).await?.to_string());
    let left = change(cluster.addresses[0], leave(&[&fourth])).await?;
    show("4 to 3, idle", left.to_string());
    cluster.kill_node(3).await?;

    let pacing = Pacing { mix: Mix::Half, first_key: 0, keys, per_second: None };
    let founders = cluster.addresses[..3].to_vec();
    let mut scene = Scene { clients_ask: founders, pacing, before: None };
    scene.alone("three nodes").await?;
    let fourth = cluster.add_candidate()?;
    scene.changes("3 to 4", join(&[&fourth])).await?;
    scene.alone("four nodes").await?;
    let (fifth, sixth) = (cluster.add_candidate()?, cluster.add_candidate()?);
    scene.changes("4 to 6, both at once", join(&[&fifth, &sixth])).await?;
    scene.alone("six nodes").await?;
    scene.changes("6 to 5", leave(&[&fourth])).await?;
    cluster.kill_node(4).await?;
    scene.alone("five nodes").await?;
    scene.changes("5 to 3, both at once", leave(&[&fifth, &sixth])).await?;
    for gone in 5..=6 {
        cluster.kill_node(gone).await?;
    }
    scene.alone("three nodes again").await?;
    scene.clients_ask.truncate(2);
    cluster.kill_node(2).await?;
    cluster.wipe_node(2)?;
    let new = cluster.add_candidate()?;
    let replacing = json!({
        "join": [{"id": new.0, "peer": new.1.to_string()}],
        "replace": {"node-2": new.0},
        "dead": ["node-2"],
    });
    scene.changes("one killed, wiped and replaced", replacing).await?;
    scene.alone("three nodes, one of them new").await?;
    Ok(())
}

/// The clients that run during the transitions.
struct Scene {
    clients_ask: Vec<SocketAddr>,
    pacing: Pacing,
    /// The latencies before the current transition.
    before: Option<Felt>,
}

impl Scene {
    /// Measures the baseline: only clients, at a fifth of the cluster's current capacity.
    async fn alone(&mut self, when: &str) -> anyhow::Result<()> {
        let capacity = fill(&self.clients_ask, 0, self.pacing.keys.min(MEASURED_KEYS)).await?;
        show(&format!("quorum PUTs over 64 connections, {when}"), format!("{capacity:.0}/s"));
        self.pacing.per_second = Some(capacity / 5.0);
        sleep(SETTLES).await;
        let felt = clients(&self.clients_ask, self.pacing, sleep(ALONE)).await?;
        show(&format!("clients at a fifth of that, {when}"), felt.to_string());
        self.before = Some(felt);
        Ok(())
    }

    async fn changes(&self, what: &str, asked: Value) -> anyhow::Result<()> {
        let mut changed = None;
        let changing = async { changed = Some(change(self.clients_ask[0], asked).await) };
        let felt = clients(&self.clients_ask, self.pacing, changing).await?;
        show(&format!("{what}, beside them"), changed.context("it has ended")??.to_string());
        show("their requests meanwhile", felt.to_string());
        let before = self.before.as_ref().context("no baseline was measured")?;
        show("p99 relative to the baseline", felt.compared(before));
        Ok(())
    }
}

/// Measures the write throughput of one store, in bytes per second.
async fn store_limit() -> anyhow::Result<f64> {
    const BATCHES: u32 = 300;
    let folder = TempDir::new_in(env!("CARGO_TARGET_TMPDIR"))?;
    let store = RocksStore::open(folder.path(), &RocksOptions::default())?;
    let begun = Instant::now();
    let mut bytes = 0;
    for number in 0..BATCHES {
        let mut batch = Batch::new();
        while batch.bytes() < 1 << 20 {
            let key = format!("{:04}{number:04}{:08}", number % 1_024, batch.bytes());
            batch.put(Space::Records, key.into_bytes(), vec![number as u8; VALUE_BYTES]);
            bytes += VALUE_BYTES;
        }
        store.commit(batch, Syncing::Always).await?;
    }
    let rate = bytes as f64 / begun.elapsed().as_secs_f64();
    store.close().await?;
    Ok(rate)
}
