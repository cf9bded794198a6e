//! Restores the properties of a bucket. They pass as JSON, so new ones need no code here.

use std::time::Duration;

use anyhow::Context as _;
use http::StatusCode;
use serde_json::{Map, Value, json};
use tokio::time::sleep;

use crate::client::{Client, json as json_of};
use crate::output::tell;
use crate::pages::send_again;
use starling_api::buckets::BucketPatch;
use starling_api::cluster::ClusterView;
use starling_types::Bucket;

/// Gives a bucket the properties that the API has shown as `saved`, and waits until its data has moved.
pub(super) async fn restore(client: &Client, bucket: &Bucket, saved: &Value) -> anyhow::Result<()> {
    let path = format!("/v1/buckets/{bucket}");
    let restored = async {
        loop {
            let mut patch = difference(&client.get_patiently(&path).await?, saved);
            if patch.is_empty() {
                return anyhow::Ok(());
            }
            // An exact bucket can't have its own value for some properties. So `exact` changes first, and resets those.
            let is_last = !patch.contains_key("exact");
            if let Some(exact) = patch.remove("exact") {
                let reset =
                    ["r", "w", "resolve", "sloppy"].map(|name| (name.to_owned(), Value::Null));
                patch = reset.into_iter().chain([("exact".to_owned(), exact)]).collect();
            }
            let answer = send_again(|| Ok(client.request("PATCH", &path).json(&patch))).await?;
            if answer.header("starling-error") != Some("transition-running") {
                json_of(&answer)?;
                match answer.status {
                    StatusCode::ACCEPTED => {}
                    _ if is_last => return Ok(()),
                    _ => continue,
                }
            }
            wait_for_transition(client, bucket).await?;
        }
    };
    restored.await.with_context(|| {
        format!(
            "can't restore the properties of {bucket} (--keep-properties restores only its keys)"
        )
    })
}

/// Has an exact bucket give out only revisions above those of the backup, whatever the clocks say.
pub(super) async fn raise_revisions(
    client: &Client,
    bucket: &Bucket,
    revision: u64,
) -> anyhow::Result<()> {
    let path = format!("/v1/buckets/{bucket}");
    let present: Value = client.get_patiently(&path).await?;
    if present["exact"] != true || present["group"]["revision"].as_u64() >= Some(revision) {
        return Ok(());
    }
    let patch = json!({"min_revision": revision});
    let response = send_again(|| Ok(client.request("PATCH", &path).json(&patch))).await?;
    match json_of(&response) {
        // An older cluster, or a token that may only write.
        Err(error) if response.status.is_client_error() => {
            tell!("starling: new revisions of {bucket} may be below those in the backup: {error}");
            Ok(())
        }
        done => done.map(drop).with_context(|| format!("can't raise the revisions of {bucket}")),
    }
}

/// The patch that turns `present` into `saved`. It leaves out fields that only describe a bucket.
fn difference(present: &Value, saved: &Value) -> Map<String, Value> {
    let names = [present, saved].into_iter().filter_map(Value::as_object).flat_map(Map::keys);
    let is_property =
        |name: &&String| serde_json::from_value::<BucketPatch>(json!({*name: null})).is_ok();
    let differing = names.filter(|name| present[name] != saved[name]).filter(is_property);
    differing.map(|name| (name.clone(), saved[name].clone())).collect()
}

async fn wait_for_transition(client: &Client, bucket: &Bucket) -> anyhow::Result<()> {
    tell!(
        "starling: the properties of {bucket} wait for a transition; `starling cluster status` shows it"
    );
    loop {
        sleep(Duration::from_millis(500)).await;
        if client.get_patiently::<ClusterView>("/v1/cluster").await?.transition.is_none() {
            return Ok(());
        }
    }
}
