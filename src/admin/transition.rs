//! Waits for a transition that holds up a change of a bucket's properties.

use std::time::Duration;

use anyhow::bail;

use tokio::time::sleep;

use crate::client::Client;
use crate::note;
use starling_api::buckets::BucketView;
use starling_api::cluster::{ClusterView, NodeState};
use starling_types::Bucket;

/// Returns a bucket's properties, once no transition changes its `n`. Such a transition may also change `r`, `w`,
/// `resolve` and `sloppy`, and the bucket shows the old values until its end.
pub async fn settled_properties(
    client: &Client,
    bucket: &Bucket,
) -> anyhow::Result<BucketView<String>> {
    loop {
        let properties = client.bucket_view(bucket).await?;
        if properties.next_n.is_none() {
            return Ok(properties);
        }
        wait_for_transition(client, bucket).await?;
    }
}

/// Waits until no transition runs. Fails if the transition waits for a node that is down.
pub async fn wait_for_transition(client: &Client, bucket: &Bucket) -> anyhow::Result<()> {
    note!(
        client,
        "the properties of {bucket} wait for a transition; `starling cluster status` shows it"
    );
    loop {
        sleep(Duration::from_millis(500)).await;
        let cluster: ClusterView = client.get_patiently("/v1/cluster").await?;
        let Some(transition) = cluster.transition else { return Ok(()) };
        if let Some(node) = cluster.nodes.iter().find(|it| {
            it.state == NodeState::Down && transition.waiting_for.contains(&it.id.to_string())
        }) {
            bail!(
                "its properties wait for a transition, and that waits for {}, which is down",
                node.id
            );
        }
    }
}
