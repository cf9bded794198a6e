//! Changes the ring of a running cluster, and watches the transition.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

/// A change that lets candidates join.
pub(super) fn join(candidates: &[&(String, SocketAddr)]) -> Value {
    let joiner = |(id, peer): &&(String, SocketAddr)| json!({"id": id, "peer": peer.to_string()});
    json!({"join": candidates.iter().map(joiner).collect::<Vec<_>>()})
}

/// A change that lets nodes leave.
pub(super) fn leave(nodes: &[&(String, SocketAddr)]) -> Value {
    json!({"leave": nodes.iter().map(|(id, _)| id).collect::<Vec<_>>()})
}

/// The measurements of one transition.
pub(super) struct Changed {
    /// The time until only the new replica sets are read.
    switched: Duration,
    /// The time until the former holders have dropped their data.
    settled: Duration,
    /// The size of the moved records.
    bytes: u64,
    /// The time spent moving records.
    moving: Duration,
    /// The cluster's estimates: when each was reported, and the remaining seconds.
    told: Vec<(Duration, u64)>,
}

impl Changed {
    /// Formats the estimated and the actual remaining time at each fifth of the transition.
    pub(super) fn forecasts(&self) -> String {
        let at_fifth = |fifth: u32| {
            let found = self.told.iter().find(|(at, _)| *at >= self.settled * fifth / 5);
            let pair = |(at, told): &(Duration, u64)| {
                format!("{told} / {:.0} s", (self.settled - *at).as_secs_f64())
            };
            found.map_or_else(|| "none".into(), pair)
        };
        [1, 2, 3, 4].map(at_fifth).join(", ")
    }
}

impl std::fmt::Display for Changed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let rate = self.bytes as f64 / 1e6 / self.moving.as_secs_f64();
        write!(
            f,
            "{:.1} s until the new sets are read, {:.1} s in all; {:.0} MB at {rate:.1} MB/s",
            self.switched.as_secs_f64(),
            self.settled.as_secs_f64(),
            self.bytes as f64 / 1e6,
        )
    }
}

/// Changes the ring, and waits until the transition has left nothing to do.
pub(super) async fn change(address: SocketAddr, change: Value) -> anyhow::Result<Changed> {
    let client = reqwest::Client::builder()
        .tls_backend_preconfigured(starling_tls::trust::nobody())
        .no_proxy()
        .build()?;
    let url = format!("http://{address}/v1/cluster");
    let cluster = async || -> anyhow::Result<Value> {
        let answer = client.get(&url).send().await?.error_for_status()?;
        Ok(serde_json::from_str(&answer.text().await?)?)
    };
    let layout = cluster().await?["layout_version"].as_u64();
    let asked = Instant::now();
    loop {
        let apply = client.post(format!("{url}/apply")).body(change.to_string());
        let apply = apply.header("Content-Type", "application/json");
        let answer = apply.send().await?;
        if answer.status() == 202 {
            break;
        }
        // The cluster has to hear from a candidate first.
        let text = answer.text().await?;
        ensure!(asked.elapsed() < Duration::from_secs(30), "refused: {text}");
        sleep(Duration::from_millis(50)).await;
    }
    let begun = Instant::now();
    let mut changed = Changed {
        switched: Duration::ZERO,
        settled: Duration::ZERO,
        bytes: 0,
        moving: Duration::ZERO,
        told: Vec::new(),
    };
    loop {
        let now = cluster().await?;
        let transition = &now["transition"];
        let bytes = transition["bytes_moved"].as_u64().unwrap_or_default();
        if bytes > changed.bytes {
            changed.bytes = bytes;
            changed.moving = begun.elapsed();
        }
        changed.told.extend(transition["eta_seconds"].as_u64().map(|told| (begun.elapsed(), told)));
        if now["layout_version"].as_u64() != layout && changed.switched.is_zero() {
            changed.switched = begun.elapsed();
        }
        let nodes = now["nodes"].as_array().context("nodes")?;
        if transition.is_null()
            && !changed.switched.is_zero()
            && nodes.iter().all(|node| node["role"] == "member")
        {
            changed.settled = begun.elapsed();
            return Ok(changed);
        }
        ensure!(
            begun.elapsed() < Duration::from_secs(1_800),
            "the transition timed out: {transition}"
        );
        sleep(Duration::from_millis(100)).await;
    }
}
