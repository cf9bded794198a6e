//! Waits for a transition that holds up a change of a bucket's properties.

use std::time::Duration;

use anyhow::bail;
use serde_json::Value;
use tokio::time::sleep;

use crate::client::Client;
use crate::output::tell;
use starling_api::cluster::{ClusterView, NodeState};
use starling_types::Bucket;

/// Returns a bucket's properties, once no transition changes its `n`. Such a transition may also change `r`, `w`,
/// `resolve` and `sloppy`, and the bucket shows the old values until its end.
pub(crate) async fn settled_properties(client: &Client, bucket: &Bucket) -> anyhow::Result<Value> {
    loop {
        let properties: Value = client.get_patiently(&format!("/v1/buckets/{bucket}")).await?;
        if properties["next_n"].is_null() {
            return Ok(properties);
        }
        wait_for_transition(client, bucket).await?;
    }
}

/// Waits until no transition runs. Fails if the transition waits for a node that is down.
pub(crate) async fn wait_for_transition(client: &Client, bucket: &Bucket) -> anyhow::Result<()> {
    tell!(
        "starling: the properties of {bucket} wait for a transition; `starling cluster status` shows it"
    );
    loop {
        sleep(Duration::from_millis(500)).await;
        let cluster: ClusterView = client.get_patiently("/v1/cluster").await?;
        let Some(transition) = cluster.transition else { return Ok(()) };
        let words = transition.waiting_for.iter().flat_map(|it| it.split([' ', ':', ',']));
        let awaited: Vec<&str> = words.collect();
        if let Some(node) = cluster
            .nodes
            .iter()
            .find(|it| it.state == NodeState::Down && awaited.contains(&it.id.as_str()))
        {
            bail!(
                "its properties wait for a transition, and that waits for {}, which is down",
                node.id
            );
        }
    }
}
