//! Restores the limits of a bucket. They are set after the keys, because a bucket may have been over its quota, and its
//! rates are meant for its clients.

use anyhow::Context as _;
use http::StatusCode;
use serde_json::{Map, Value, json};

use super::properties::send_between_transitions;
use crate::client::{Client, json as json_of};
use crate::features::LIMITS;
use crate::output::tell;
use starling_types::Bucket;

/// The limits that a bucket has in a backup.
#[derive(Debug)]
pub(super) struct SavedLimits {
    /// The field `limits`, or `null`.
    pub values: Value,
    /// With `declared_only`, a bucket that loses its last property rejects writes.
    pub is_declared_only: bool,
}

impl SavedLimits {
    /// Removes the bucket's limits. If the token may not do that and they equal the backup's, the restore runs within
    /// them.
    pub(super) async fn lift(&self, client: &Client, bucket: &Bucket) -> anyhow::Result<()> {
        let path = format!("/v1/buckets/{bucket}");
        let present: Value = client.get_patiently(&path).await?;
        if present["limits"].is_null() {
            return Ok(());
        }
        let mut body = json!({"limits": null});
        if self.is_declared_only {
            body["declared"] = true.into();
        }
        let request = || client.request("PATCH", &path).json(&body);
        let response = send_between_transitions(client, bucket, request).await?;
        if response.status == StatusCode::FORBIDDEN && present["limits"] == self.values {
            return Ok(());
        }
        json_of(&response)
            .context("its limits can't be removed (--keep-properties restores only its keys)")?;
        if !self.values.is_null() {
            tell!(
                "starling: {bucket} has no limits until its keys are restored. If this command stops, run it again"
            );
        }
        Ok(())
    }

    /// Gives the bucket exactly these limits.
    pub(super) async fn set(&self, client: &Client, bucket: &Bucket) -> anyhow::Result<()> {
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
        let changed = LIMITS.explain(client, json_of(&response)).await;
        changed.map(drop).context("its keys are restored, but its limits can't be set")
    }
}
