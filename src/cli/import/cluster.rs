//! Fetches the facts about a cluster that an import or a restore needs.

use anyhow::Context as _;
use serde::Deserialize;
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::time::Instant;

use super::check::Limits;
use crate::client::{Client, json};
use crate::node_clock::{NodeClock, TOLERANCE};
use crate::output::{span, tell};
use crate::pages::send_again;
use starling_api::cluster::LimitsView;
use starling_types::{WRITTEN_SINCE, YIELDING_SINCE};

pub(crate) struct Cluster {
    pub cluster_id: String,
    pub limits: Limits,
    pub clock: NodeClock,
    /// The cluster stores the date of a value's original write.
    pub keeps_dates: bool,
}

/// Some fields of the cluster view. Older releases lack the optional ones.
#[derive(Deserialize)]
struct ClusterFields {
    cluster_id: String,
    limits: Option<LimitsView>,
    time: Option<String>,
    #[serde(default)]
    feature_level: u8,
    #[serde(default)]
    nodes: Vec<Value>,
}

impl Cluster {
    /// Fetches the cluster view, and warns about each node whose clock is wrong.
    pub(crate) async fn fetch(client: &Client) -> anyhow::Result<Self> {
        let asked = Instant::now();
        let response = send_again(|| Ok(client.request("GET", "/v1/cluster"))).await?;
        let ClusterFields { cluster_id, limits, time, feature_level, nodes } =
            serde_json::from_value(json(&response)?)?;
        let clock = match time {
            Some(time) => {
                let time = OffsetDateTime::parse(&time, &Rfc3339)
                    .context("the node's time can't be read")?;
                NodeClock::of_response(time, asked.elapsed())
            }
            None => NodeClock::local(),
        };
        let mut limits = Limits::new(limits, clock.now());
        limits.can_yield = feature_level >= YIELDING_SINCE.get();
        for (node, seconds) in nodes.iter().filter_map(wrong_clock) {
            tell!("starling: warning: the clock of {node} is wrong by {}", span(seconds));
            limits = limits.with_wrong_clock();
        }
        Ok(Self { cluster_id, limits, clock, keeps_dates: feature_level >= WRITTEN_SINCE.get() })
    }
}

/// The id of a node whose clock is far from the other nodes' clocks, and the difference in seconds.
fn wrong_clock(node: &Value) -> Option<(&str, u64)> {
    let seconds = node["status"]["clock_ahead_ms"].as_i64()?.unsigned_abs() / 1_000;
    (seconds > TOLERANCE.as_secs()).then_some((node["id"].as_str()?, seconds))
}
