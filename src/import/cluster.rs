//! Fetches the facts about a cluster that an import or a restore needs.

use anyhow::Context as _;

use tokio::time::Instant;

use super::check::Limits;
use starling_admin::client::{Client, json};
use starling_admin::node_clock::{NodeClock, TOLERANCE};
use starling_admin::note;
use starling_admin::supported::read_supported;
use starling_admin::words::span;
use starling_api::cluster::{ClusterView, NodeView};
use starling_types::NodeId;
use starling_types::dates;

pub struct Cluster {
    pub cluster_id: String,
    pub limits: Limits,
    pub clock: NodeClock,
}

impl Cluster {
    /// Fetches the cluster view, and warns about each node whose clock is wrong. Refuses an unsupported cluster.
    pub async fn fetch(client: &Client) -> anyhow::Result<Self> {
        let asked = Instant::now();
        let response = client.send_again(|| client.request("GET", "/v1/cluster")).await?;
        let ClusterView { cluster_id, limits, time, nodes, .. } =
            read_supported(&json(&response)?)?;
        let time = dates::parse(&time).context("the node's time can't be read")?;
        let clock = NodeClock::of_response(time, asked.elapsed(), &client.progress);
        let mut limits = Limits::new(limits, clock.now());
        for (node, seconds) in nodes.iter().filter_map(wrong_clock) {
            note!(client, " warning: the clock of {node} is wrong by {}", span(seconds));
            limits = limits.with_wrong_clock();
        }
        Ok(Self { cluster_id, limits, clock })
    }
}

/// The id of a node whose clock is far from the other nodes' clocks, and the difference in seconds.
fn wrong_clock(node: &NodeView) -> Option<(&NodeId, u64)> {
    let seconds = node.status.as_ref()?.clock_ahead_ms?.unsigned_abs() / 1_000;
    (seconds > TOLERANCE.as_secs()).then_some((&node.id, seconds))
}
