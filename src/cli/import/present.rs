//! Compares the writes of a batch with the values that the bucket has now.

use anyhow::bail;
use serde_json::json;

use super::batches::Batch;
use super::newer::parse;
use super::write::WriteCondition;
use crate::client::Client;
use crate::pages::run_batch;
use starling_api::batch::{FoundSiblings, FoundValue, KeyName, OperationResult};
use starling_types::{Bucket, Key, Level};

/// Which present values are replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replacing {
    Everything,
    /// Only values that are not newer than the imported entry.
    Older,
    /// Like `Everything`, but compares the first `among_first` entries with the bucket, and skips those that are
    /// already stored unchanged. Used to resume a restore.
    Differing {
        among_first: u64,
    },
    Nothing,
}

impl Replacing {
    /// Removes unneeded writes from a batch, and adds conditions to the rest. Returns how many keys were removed.
    /// `before` is the number of entries before the batch.
    pub(super) async fn select(
        self,
        (client, bucket, level): (&Client, &Bucket, Option<Level>),
        before: u64,
        batch: &mut Batch,
    ) -> anyhow::Result<u64> {
        let count = batch.writes.len();
        match self {
            Self::Older => {
                leave_out_newer(read(client, bucket, Level::Quorum, batch).await?, batch)?
            }
            Self::Differing { among_first } if before < among_first => {
                let level = level.filter(|level| *level != Level::Any).unwrap_or(Level::Quorum);
                for (key, result) in read(client, bucket, level, batch).await? {
                    let is_there = match (&result, batch.writes.get(&key)) {
                        (OperationResult::Found(found), Some(all)) => {
                            all.len() == 1 && all[0].is_stored_as(found)
                        }
                        _ => false,
                    };
                    if is_there {
                        batch.writes.remove(&key);
                    }
                }
            }
            Self::Nothing => {
                let firsts = batch.writes.values_mut().filter_map(|all| all.front_mut());
                firsts.for_each(|first| first.condition = Some(WriteCondition::NoValue));
            }
            Self::Everything | Self::Differing { .. } => {}
        }
        Ok((count - batch.writes.len()) as u64)
    }
}

type ReadKeys = Vec<(Key, OperationResult<'static>)>;

async fn read(
    client: &Client,
    bucket: &Bucket,
    level: Level,
    batch: &Batch,
) -> anyhow::Result<ReadKeys> {
    let keys: Vec<Key> = batch.writes.keys().cloned().collect();
    let read = |key: &Key| {
        let mut read = json!(KeyName::of(key.as_bytes()));
        (read["method"], read["bucket"]) = ("GET".into(), bucket.as_str().into());
        read
    };
    let results =
        run_batch(client, &format!("consistency={level}"), keys.iter().map(read).collect()).await?;
    Ok(keys.into_iter().zip(results).collect())
}

/// Removes a key's writes from the batch if the bucket has a newer value. Each other key is written only if it has not
/// changed since it was read.
fn leave_out_newer(present: ReadKeys, batch: &mut Batch) -> anyhow::Result<()> {
    for (key, result) in present {
        let Some(first) = batch.writes.get_mut(&key).and_then(|all| all.front_mut()) else {
            continue;
        };
        match result {
            OperationResult::Found(FoundValue { modified, etag, .. })
            | OperationResult::Siblings(FoundSiblings { modified, etag, .. }) => {
                if Some(parse(&modified)?) > first.modified {
                    batch.writes.remove(&key);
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
    Ok(())
}
