//! Compares the writes of a batch with the values that the bucket has now.

use std::collections::VecDeque;

use anyhow::{anyhow, bail};
use time::OffsetDateTime;

use super::batches::Batch;
use super::newer::parse;
use super::write::{Write, WriteCondition};
use crate::client::Client;
use crate::output;
use crate::pages::{read_of, run_batch, run_batch_with};
use starling_api::batch::OperationResult;
use starling_api::siblings::Sibling;
use starling_types::{Bucket, Key, Level};

/// Which present values are replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replacing {
    Everything,
    /// Only values that are not newer than the imported entry, and half-written keys.
    Older,
    /// Only values that differ from the entry.
    Differing,
    /// Only half-written keys.
    Nothing,
    /// Like `Nothing`, but deleted keys stay deleted. Lists the keys that differ.
    NothingButListing,
}

pub(super) const DIFFERS: &str = "differs";

/// The start of the error for a deleted key. Results of batches have no field for that.
const WAS_DELETED: &str = "the value was deleted";

/// The state of a key that has a value.
struct PresentKey {
    etag: String,
    versions: Vec<Sibling>,
}

impl Replacing {
    /// Removes unneeded writes from a batch, and adds conditions to the rest. Returns how many keys were removed.
    pub(super) async fn select(
        self,
        (client, bucket, level): (&Client, &Bucket, Option<Level>),
        batch: &mut Batch,
    ) -> anyhow::Result<u64> {
        let count = batch.writes.len();
        let keys = batch.writes.keys().cloned();
        match self {
            Self::Older => {
                leave_out_newer(read(client, bucket, Level::Quorum, keys.collect()).await?, batch)?
            }
            Self::Differing => {
                let level = level.filter(|level| *level != Level::Any).unwrap_or(Level::Quorum);
                let keys: Vec<Key> = keys.collect();
                let reads = keys.iter().map(|key| read_of(bucket, key)).collect();
                let leave_out_if_equal = |at: usize, result| {
                    let present = PresentKey::of(result).ok().flatten();
                    if present.is_some_and(|it| it.equals(&batch.writes[&keys[at]])) {
                        batch.writes.remove(&keys[at]);
                    }
                    Ok(())
                };
                run_batch_with(client, &format!("consistency={level}"), reads, leave_out_if_equal)
                    .await?;
            }
            Self::Nothing => {
                let with_siblings = keys.filter(|key| batch.writes[key].len() > 1).collect();
                let found = read(client, bucket, Level::Quorum, with_siblings).await?;
                keep_present(found, batch);
            }
            Self::NothingButListing => {
                let keys: Vec<Key> = keys.collect();
                let results = get_all(client, bucket, Level::Quorum, &keys).await?;
                add_missing(keys.into_iter().zip(results), batch)?;
            }
            Self::Everything => {}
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
                    modified: found.modified,
                    written: found.written,
                    expires: found.expires,
                    value: Some(found.value),
                };
                Self { etag: found.etag, versions: vec![version] }
            }
            OperationResult::Siblings(found) => Self { etag: found.etag, versions: found.versions },
            OperationResult::Failed(failed) if failed.status == 404 => return Ok(None),
            OperationResult::Failed(failed) => bail!("{} ({})", failed.detail, failed.code),
            OperationResult::Done(_) => bail!("the response has no value"),
        }))
    }

    /// The date of the latest write. A restored or imported value counts with its original date.
    fn modified(&self) -> anyhow::Result<Option<OffsetDateTime>> {
        let dates =
            self.versions.iter().map(|it| parse(it.written.as_ref().unwrap_or(&it.modified)));
        Ok(dates.collect::<anyhow::Result<Vec<_>>>()?.into_iter().max())
    }

    /// Whether the key holds exactly what the first few of these writes would store, or all of them.
    fn begins(&self, writes: &VecDeque<Write>) -> bool {
        let is_stored = |write: &Write| self.versions.iter().any(|it| write.is_stored_as(it));
        self.versions.len() <= writes.len()
            && writes.iter().take(self.versions.len()).all(is_stored)
    }

    /// Whether the key holds exactly what these writes would store.
    fn equals(&self, writes: &VecDeque<Write>) -> bool {
        let is_written = |version| {
            writes.iter().any(|write| write.is_stored_as(version) && !write.outlasts(version))
        };
        self.versions.len() == writes.len()
            && self.begins(writes)
            && self.versions.iter().all(is_written)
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
    let results = get_all(client, bucket, level, &keys).await?;
    Ok(keys.into_iter().zip(results.into_iter().map(PresentKey::of)).collect())
}

async fn get_all(
    client: &Client,
    bucket: &Bucket,
    level: Level,
    keys: &[Key],
) -> anyhow::Result<Vec<OperationResult<'static>>> {
    let read = |key| read_of(bucket, key);
    run_batch(client, &format!("consistency={level}"), keys.iter().map(read).collect()).await
}

/// Keeps the writes of keys that were never written, or are half written. Lists the other keys unless they are equal.
fn add_missing(
    results: impl Iterator<Item = (Key, OperationResult<'static>)>,
    batch: &mut Batch,
) -> anyhow::Result<()> {
    for (key, result) in results {
        let Some(writes) = batch.writes.get_mut(&key) else { continue };
        let is_deleted =
            matches!(&result, OperationResult::Failed(it) if it.detail.starts_with(WAS_DELETED));
        let condition = match PresentKey::of(result)
            .map_err(|error| anyhow!("{}: {error}", writes[0].place))?
        {
            None if is_deleted => list_key("deleted", &writes[0]).map(|()| None)?,
            None => Some(WriteCondition::NoValue),
            Some(present) if present.is_half_written(writes) => {
                Some(WriteCondition::Unchanged(present.etag))
            }
            Some(present) if present.begins(writes) => None,
            Some(_) => list_key(DIFFERS, &writes[0]).map(|()| None)?,
        };
        match condition {
            Some(_) => writes[0].condition = condition,
            None => drop(batch.writes.remove(&key)),
        }
    }
    Ok(())
}

/// Writes a line about a key that `--only-missing` leaves alone.
pub(super) fn list_key(reason: &str, write: &Write) -> anyhow::Result<()> {
    Ok(output::write_line(&format!("{reason} {}", write.quoted_key()))?)
}

/// Removes a key's writes from the batch if the bucket has a newer value. Each other key is written only if it has not
/// changed since it was read.
fn leave_out_newer(found: ReadKeys, batch: &mut Batch) -> anyhow::Result<()> {
    for (key, present) in found {
        let Some(writes) = batch.writes.get_mut(&key) else { continue };
        match present.map_err(|error| anyhow!("{}: {error}", writes[0].place))? {
            None => writes[0].condition = Some(WriteCondition::NoValue),
            Some(present)
                if present.modified()? <= writes[0].modified || present.is_half_written(writes) =>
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
