//! Reads the state of a bucket.

use crate::client::Client;
use starling_api::buckets::BucketView;
use starling_types::Bucket;

impl Client {
    /// Fetches a bucket's properties, also through a restart of the node.
    pub async fn bucket_view(&self, bucket: &Bucket) -> anyhow::Result<BucketView<String>> {
        self.get_patiently(&format!("/v1/buckets/{bucket}")).await
    }
}

/// The sequence number of the bucket's running or latest drop; 0 if there is none.
pub async fn last_drop(client: &Client, bucket: &Bucket) -> anyhow::Result<u64> {
    let view = client.bucket_view(bucket).await?;
    Ok(view.dropping.map(|it| it.number).or(view.last_drop).unwrap_or_default())
}
