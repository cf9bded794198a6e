//! `import --keep-newer`: finds the keys that were modified after their entries.

use anyhow::{Context as _, bail};
use serde_json::json;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::batches::Batch;
use super::write::WriteCondition;
use crate::client::Client;
use crate::dump::Entry;
use crate::pages::run_batch;
use starling_api::batch::{FoundSiblings, FoundValue, KeyName, OperationResult};
use starling_types::{Bucket, Key};

/// When the latest version of an entry was written.
pub(super) fn modified(entry: &Entry) -> anyhow::Result<OffsetDateTime> {
    let dates = entry.versions.iter().chain([entry]).filter_map(|it| it.modified.as_deref());
    let dates = dates.map(parse).collect::<anyhow::Result<Vec<_>>>()?;
    dates.into_iter().max().context("--keep-newer needs the field modified, which exports have")
}

fn parse(date: &str) -> anyhow::Result<OffsetDateTime> {
    OffsetDateTime::parse(date, &Rfc3339).context("modified is no RFC 3339 date")
}

/// Removes the keys from a batch that are newer in the bucket, and returns their number. The other writes get the
/// condition that their keys are still as they were read.
pub(super) async fn leave_out(
    client: &Client,
    bucket: &Bucket,
    batch: &mut Batch,
) -> anyhow::Result<u64> {
    let keys: Vec<Key> = batch.writes.keys().cloned().collect();
    let read = |key: &Key| {
        let mut read = json!(KeyName::of(key.as_bytes()));
        (read["method"], read["bucket"]) = ("GET".into(), bucket.as_str().into());
        read
    };
    let results = run_batch(client, "consistency=quorum", keys.iter().map(read).collect()).await?;
    let mut newer = 0;
    for (key, result) in keys.iter().zip(results) {
        let Some(first) = batch.writes.get_mut(key).and_then(|all| all.front_mut()) else {
            continue;
        };
        match result {
            OperationResult::Found(FoundValue { modified, etag, .. })
            | OperationResult::Siblings(FoundSiblings { modified, etag, .. }) => {
                if Some(parse(&modified)?) > first.modified {
                    batch.writes.remove(key);
                    newer += 1;
                } else {
                    first.condition = Some(WriteCondition::Unchanged(etag));
                }
            }
            OperationResult::Failed(failed) if failed.status == 404 => {
                first.condition = Some(WriteCondition::NoValue);
            }
            OperationResult::Failed(failed) => {
                bail!("{}: {} ({})", first.place, failed.detail, failed.code)
            }
            OperationResult::Done(_) => bail!("{}: the response has no value", first.place),
        }
    }
    Ok(newer)
}
