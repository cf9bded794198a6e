//! Compares the writes of a batch with the values that the bucket has now.

use std::collections::VecDeque;

use anyhow::{anyhow, bail};
use serde_json::json;

use super::batches::Batch;
use super::newer::parse;
use super::write::{Write, WriteCondition};
use crate::client::Client;
use crate::pages::run_batch;
use starling_api::batch::{KeyName, OperationResult};
use starling_api::siblings::Sibling;
use starling_types::{Bucket, Key, Level};

/// Which present values are replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replacing {
    Everything,
    /// Only values that are not newer than the imported entry, and half-written keys.
    Older,
    /// Like `Everything`, but compares the first `among_first` entries with the bucket, and skips those that are
    /// already stored unchanged. Used to resume a restore.
    Differing {
        among_first: u64,
    },
    /// Only half-written keys.
    Nothing,
}

/// The state of a key that has a value.
struct PresentKey {
    etag: String,
    modified: String,
    versions: Vec<Sibling>,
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
        let keys = batch.writes.keys().cloned();
        match self {
            Self::Older => {
                leave_out_newer(read(client, bucket, Level::Quorum, keys.collect()).await?, batch)?
            }
            Self::Differing { among_first } if before < among_first => {
                let level = level.filter(|level| *level != Level::Any).unwrap_or(Level::Quorum);
                for (key, present) in read(client, bucket, level, keys.collect()).await? {
                    let writes = &batch.writes[&key];
                    if writes.len() == 1
                        && present.ok().flatten().is_some_and(|it| it.begins(writes))
                    {
                        batch.writes.remove(&key);
                    }
                }
            }
            Self::Nothing => {
                let with_siblings = keys.filter(|key| batch.writes[key].len() > 1).collect();
                let found = read(client, bucket, Level::Quorum, with_siblings).await?;
                keep_present(found, batch);
            }
            Self::Everything | Self::Differing { .. } => {}
        }
        Ok((count - batch.writes.len()) as u64)
    }
}

impl PresentKey {
    /// `None` if the key has no value.
    fn of(result: OperationResult<'_>) -> anyhow::Result<Option<Self>> {
        Ok(Some(match result {
            OperationResult::Found(found) => {
                let version = Sibling {
                    version: found.version,
                    deleted: false,
                    content_type: Some(found.content_type.into()),
                    content_encoding: found.content_encoding.map(Into::into),
                    meta: found
                        .meta
                        .into_iter()
                        .map(|(name, text)| (name.into(), text.into()))
                        .collect(),
                    modified: found.modified.clone(),
                    expires: found.expires,
                    value: Some(found.value),
                };
                Self { etag: found.etag, modified: found.modified, versions: vec![version] }
            }
            OperationResult::Siblings(found) => {
                Self { etag: found.etag, modified: found.modified, versions: found.versions }
            }
            OperationResult::Failed(failed) if failed.status == 404 => return Ok(None),
            OperationResult::Failed(failed) => bail!("{} ({})", failed.detail, failed.code),
            OperationResult::Done(_) => bail!("the response has no value"),
        }))
    }

    /// Whether the key holds exactly what the first few of these writes would store, or all of them.
    fn begins(&self, writes: &VecDeque<Write>) -> bool {
        let is_stored = |write: &Write| self.versions.iter().any(|it| write.is_stored_as(it));
        self.versions.len() <= writes.len()
            && writes.iter().take(self.versions.len()).all(is_stored)
    }

    /// Whether an earlier run seems to have stopped between two siblings, which are separate writes.
    ///
    /// A client that resolved the siblings in favour of the oldest one leaves the same state. Its value then gets the
    /// other siblings back, which loses nothing.
    fn is_half_written(&self, writes: &VecDeque<Write>) -> bool {
        self.versions.len() < writes.len() && self.begins(writes)
    }
}

type ReadKeys = Vec<(Key, anyhow::Result<Option<PresentKey>>)>;

async fn read(
    client: &Client,
    bucket: &Bucket,
    level: Level,
    keys: Vec<Key>,
) -> anyhow::Result<ReadKeys> {
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    let read = |key: &Key| {
        let mut read = json!(KeyName::of(key.as_bytes()));
        (read["method"], read["bucket"]) = ("GET".into(), bucket.as_str().into());
        read
    };
    let results =
        run_batch(client, &format!("consistency={level}"), keys.iter().map(read).collect()).await?;
    Ok(keys.into_iter().zip(results.into_iter().map(PresentKey::of)).collect())
}

/// Removes a key's writes from the batch if the bucket has a newer value. Each other key is written only if it has not
/// changed since it was read.
fn leave_out_newer(found: ReadKeys, batch: &mut Batch) -> anyhow::Result<()> {
    for (key, present) in found {
        let Some(writes) = batch.writes.get_mut(&key) else { continue };
        match present.map_err(|error| anyhow!("{}: {error}", writes[0].place))? {
            None => writes[0].condition = Some(WriteCondition::NoValue),
            Some(present)
                if Some(parse(&present.modified)?) <= writes[0].modified
                    || present.is_half_written(writes) =>
            {
                writes[0].condition = Some(WriteCondition::Unchanged(present.etag));
            }
            Some(_) => drop(batch.writes.remove(&key)),
        }
    }
    Ok(())
}

/// Adds conditions, so that a key is written only if it has no value, or is half written. `found` has the keys that may
/// be half written. A key that could not be read counts as whole.
fn keep_present(found: ReadKeys, batch: &mut Batch) {
    for writes in batch.writes.values_mut() {
        writes[0].condition = Some(WriteCondition::NoValue);
    }
    for (key, present) in found {
        if let (Some(writes), Ok(Some(present))) = (batch.writes.get_mut(&key), present)
            && present.is_half_written(writes)
        {
            writes[0].condition = Some(WriteCondition::Unchanged(present.etag));
        }
    }
}
