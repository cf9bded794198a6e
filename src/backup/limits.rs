//! Restores a bucket's quota and rate limits. They are set after the keys are written. Otherwise the rate limits would
//! slow the restore, and a bucket that was over its quota could not be restored.

use std::time::Duration;

use anyhow::Context as _;
use http::StatusCode;
use serde_json::{Map, Value, json};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::properties::send_between_transitions;
use starling_admin::client::{Client, json as json_of};
use starling_admin::note;
use starling_types::Bucket;

/// How often a share of a restore checks that the limits are still removed.
const LIFT_EVERY: Duration = Duration::from_secs(1);

/// The limits that a bucket has in a backup.
#[derive(Debug)]
pub struct SavedLimits {
    /// The field `limits`, or `null`.
    pub values: Value,
    /// Whether the cluster has `declared_only`. The bucket must then be declared when its limits are removed, because a
    /// bucket without any properties would reject writes.
    pub is_declared_only: bool,
}

impl SavedLimits {
    /// Removes the bucket's limits for the duration of the restore. If the token lacks that right but the limits
    /// already equal the backup's, leaves them in force instead of failing.
    pub async fn lift(&self, client: &Client, bucket: &Bucket) -> anyhow::Result<()> {
        if self.remove(client, bucket).await? && !self.values.is_null() {
            note!(
                client,
                "{bucket} has no limits until its keys are restored. If this command stops, run it again"
            );
        }
        Ok(())
    }

    /// Like [`Self::lift`], but silently. Returns whether it has removed any limits.
    pub async fn remove(&self, client: &Client, bucket: &Bucket) -> anyhow::Result<bool> {
        let path = format!("/v1/buckets/{bucket}");
        let present: Value = client.get_patiently(&path).await?;
        if present["limits"].is_null() {
            return Ok(false);
        }
        let mut body = json!({"limits": null});
        if self.is_declared_only {
            body["declared"] = true.into();
        }
        let request = || client.request("PATCH", &path).json(&body);
        let response = send_between_transitions(client, bucket, request).await?;
        if response.status == StatusCode::FORBIDDEN && present["limits"] == self.values {
            return Ok(false);
        }
        json_of(&response)
            .context("its limits can't be removed (`backup restore --keep-properties` restores only its keys)")?;
        Ok(true)
    }

    /// Runs `work`, and removes the limits again whenever another share of the restore has ended and set them.
    pub async fn kept_lifted<T>(
        &self,
        client: &Client,
        bucket: &Bucket,
        work: impl Future<Output = T>,
    ) -> T {
        let (ended, mut has_ended) = oneshot::channel::<()>();
        let working = async {
            let _ended = ended;
            work.await
        };
        // A running request is not cancelled: it could remove the limits after this share has set them.
        let lifting = async {
            while !self.values.is_null() && timeout(LIFT_EVERY, &mut has_ended).await.is_err() {
                // The next look tries again.
                drop(self.remove(client, bucket).await);
            }
        };
        tokio::join!(working, lifting).0
    }

    /// Gives the bucket exactly these limits.
    pub async fn set(&self, client: &Client, bucket: &Bucket) -> anyhow::Result<()> {
        let path = format!("/v1/buckets/{bucket}");
        let present: Value = client.get_patiently(&path).await?;
        if present["limits"] == self.values {
            return Ok(());
        }
        let both = [&present["limits"], &self.values];
        let patch: Map<String, Value> = both
            .into_iter()
            .filter_map(Value::as_object)
            .flat_map(Map::keys)
            .map(|name| (name.clone(), self.values[name].clone()))
            .collect();
        let body = json!({"limits": patch});
        let request = || client.request("PATCH", &path).json(&body);
        let response = send_between_transitions(client, bucket, request).await?;
        json_of(&response).map(drop).context("its keys are restored, but its limits can't be set")
    }
}
