//! Describes an index, and waits for its build.

use std::time::Duration;

use anyhow::{anyhow, bail};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::client::{Client, problem, read};
use crate::note;
use starling_api::buckets::BucketView;
use starling_api::indexes::{IndexState, IndexView};
use starling_types::printable::escape_line;
use starling_types::{Bucket, IndexName};

const LOOK_EVERY: Duration = Duration::from_millis(500);

/// How long to tolerate a missing or different index declaration. A node that was down may briefly respond from an
/// outdated cluster state.
const CATCHING_UP: Duration = Duration::from_secs(3);

pub enum BuildEnd {
    /// The index is ready. Holds the bucket's properties.
    Ready(Value),
    /// The index is unique, and has found duplicates. The error names two keys.
    Failed(anyhow::Error),
}

/// Waits until an index that was just declared is ready, or has failed.
///
/// # Errors
/// The index was dropped or changed meanwhile, or no node has responded for a minute.
pub async fn wait(
    client: &Client,
    bucket: &Bucket,
    name: &IndexName,
    declaration: &IndexView,
) -> anyhow::Result<BuildEnd> {
    let mut differs_since = None;
    let mut has_warned = false;
    loop {
        let properties: Value = client.get_patiently(&format!("/v1/buckets/{bucket}")).await?;
        let view: BucketView<String> = read(&properties)?;
        let present = view.indexes.get(name);
        if present == Some(declaration) {
            differs_since = None;
            match view.index_states.get(name) {
                Some(IndexState::Ready) => return Ok(BuildEnd::Ready(properties)),
                Some(IndexState::Failed) => {
                    let why = match view.hint {
                        Some(hint) => anyhow!("{} (index-failed)", escape_line(&hint)),
                        None => why_failed(client, bucket, name).await,
                    };
                    return Ok(BuildEnd::Failed(why));
                }
                _ if std::mem::replace(&mut has_warned, true) => {}
                _ => note!(
                    client,
                    "index {name} of {bucket} is being built; `starling cluster status` shows the progress"
                ),
            }
        } else if differs_since.get_or_insert_with(Instant::now).elapsed() > CATCHING_UP {
            let Some(other) = present else {
                bail!("index {name} of {bucket} was dropped meanwhile")
            };
            bail!(
                "index {name} of {bucket} was changed meanwhile, to {}",
                describe(name.as_str(), other)
            );
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Gets the reason for a failed build by querying the index. A node of release 0.6.0 names the two keys only there.
async fn why_failed(client: &Client, bucket: &Bucket, name: &IndexName) -> anyhow::Error {
    let path = format!("/v1/index/{bucket}/{name}?limit=1");
    match client.send_patiently(|| client.request("GET", &path)).await {
        Ok(response) if response.header("starling-error") == Some("index-failed") => {
            problem(&response)
        }
        _ => anyhow!(
            "index {name} is unique, but two keys had the same values when it was built, so it enforces nothing; \
             `starling find {bucket} {name}` names them"
        ),
    }
}

/// Formats an index on one line, such as `by-mail(/mail, unique)`.
pub fn describe(name: &str, index: &IndexView) -> String {
    let mut parts = index.fields.join(" ");
    if index.unique {
        parts += ", unique";
    }
    if !index.prefix.is_empty() {
        parts += &format!(", prefix {:?}", index.prefix);
    }
    format!("{name}({parts})")
}
