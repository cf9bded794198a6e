//! Compares the writes of a batch with the values that the bucket has now.

use std::collections::VecDeque;

use anyhow::{anyhow, bail};
use chrono::{DateTime, Utc};

use super::batches::Batch;
use super::newer::parse;
use super::write::{Write, WriteCondition};
use starling_admin::client::Client;

use starling_admin::pages::{read_large, read_of, run_batch_with};
use starling_api::batch::OperationResult;
use starling_api::keys::KeyView;
use starling_api::siblings::Sibling;
use starling_types::{Bucket, Key, Level};

/// Which present values are replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replacing {
    Everything,
    /// Only values that are not newer than the imported entry, and half-written keys.
    Older,
    /// Only values that differ from the entry.
    Differing,
    /// Only half-written keys.
    Nothing,
    /// Like `Nothing`, but compares all keys, because an earlier run may have written them.
    Continuing {
        revives: bool,
    },
    /// Like `Nothing`, but deleted keys stay deleted, and all keys are compared.
    NothingButListing,
}

/// The state of a key that has a value.
struct PresentKey {
    etag: String,
    versions: Vec<Sibling>,
}

enum KeyInBucket {
    Present(PresentKey),
    Deleted,
    Unwritten,
}

/// The keys that were removed from a batch.
#[derive(Default)]
pub(super) struct RemovedKeys {
    pub count: u64,
    /// The keys among them that stay deleted.
    pub deleted: Vec<Key>,
    /// The keys among them that have another value.
    pub differing: Vec<Key>,
}

impl Replacing {
    /// Removes unneeded writes from a batch, and adds conditions to the rest.
    pub(super) async fn select(
        self,
        client: &Client,
        bucket: &Bucket,
        level: Option<Level>,
        batch: &mut Batch,
    ) -> anyhow::Result<RemovedKeys> {
        let mut keys = Vec::new();
        let mut removed = RemovedKeys::default();
        for (key, writes) in &mut batch.writes {
            match self {
                Self::Everything => break,
                // A single write can't be half done, so its condition is enough.
                Self::Nothing if writes.len() == 1 => {
                    writes[0].condition = Some(WriteCondition::NoValue)
                }
                _ => keys.push(key.clone()),
            }
        }
        let level = level
            .filter(|level| self == Self::Differing && *level != Level::Any)
            .unwrap_or(Level::Quorum);
        let decide = |key: &Key, mut found: anyhow::Result<KeyInBucket>| {
            let Some(writes) = batch.writes.get_mut(key) else { return Ok(()) };
            if let (Self::Continuing { .. }, Ok(KeyInBucket::Present(present))) = (self, &mut found)
            {
                // A sibling that an earlier run has written becomes a deletion when it expires.
                present.versions.retain(|it| !(it.deleted && writes[0].has_expired_sibling));
            }
            if !self.prepare(writes, &found)? {
                match found {
                    Ok(KeyInBucket::Deleted) => removed.deleted.push(key.clone()),
                    Ok(KeyInBucket::Present(it))
                        if self != Self::Differing && !it.begins(writes) =>
                    {
                        removed.differing.push(key.clone())
                    }
                    _ => {}
                }
                batch.writes.remove(key);
                removed.count += 1;
            }
            Ok(())
        };
        read_each(client, bucket, level, &keys, decide).await?;
        Ok(removed)
    }

    /// Gives the writes of a key their condition. Returns false if the key is left alone.
    fn prepare(
        self,
        writes: &mut VecDeque<Write>,
        found: &anyhow::Result<KeyInBucket>,
    ) -> anyhow::Result<bool> {
        if self == Self::Differing {
            return Ok(
                !matches!(found, Ok(KeyInBucket::Present(present)) if present.equals(writes)),
            );
        }
        let first = &writes[0];
        let lists = self == Self::NothingButListing;
        let condition = match found.as_ref().map_err(|error| anyhow!("{}: {error}", first.place))? {
            KeyInBucket::Deleted if lists || self == (Self::Continuing { revives: false }) => {
                return Ok(false);
            }
            KeyInBucket::Deleted | KeyInBucket::Unwritten => WriteCondition::NoValue,
            KeyInBucket::Present(present)
                if present.is_half_written(writes)
                    || (self == Self::Older && present.modified()? <= first.modified) =>
            {
                WriteCondition::Unchanged(present.etag.clone())
            }

            KeyInBucket::Present(_) => return Ok(false),
        };
        writes[0].condition = Some(condition);
        Ok(true)
    }
}

impl KeyInBucket {
    fn of_result(result: OperationResult<'_>) -> anyhow::Result<Self> {
        Ok(Self::Present(match result {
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
                PresentKey { etag: found.etag, versions: vec![version] }
            }
            OperationResult::Siblings(found) => {
                PresentKey { etag: found.etag, versions: found.versions }
            }
            OperationResult::Failed(failed) if failed.deleted == Some(true) => {
                return Ok(Self::Deleted);
            }
            OperationResult::Failed(failed) if failed.status == 404 => return Ok(Self::Unwritten),
            OperationResult::Failed(failed) => bail!("{} ({})", failed.detail, failed.code),
            OperationResult::Done(_) => bail!("the response has no value"),
        }))
    }

    fn of_view(view: KeyView) -> Self {
        let KeyView {
            content_type, content_encoding, meta, modified, written, expires, value, ..
        } = view;
        let only = Sibling {
            version: String::new(),
            deleted: false,
            content_type,
            content_encoding,
            meta,
            modified,
            written,
            expires,
            value,
        };
        Self::Present(PresentKey {
            etag: view.etag,
            versions: view.versions.unwrap_or_else(|| vec![only]),
        })
    }
}

impl PresentKey {
    /// The date of the latest write. A restored or imported value counts with its original date.
    fn modified(&self) -> anyhow::Result<Option<DateTime<Utc>>> {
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

/// Reads the keys, and gives each one to `found`. Their values together may not fit in memory.
async fn read_each(
    client: &Client,
    bucket: &Bucket,
    level: Level,
    keys: &[Key],
    mut found: impl FnMut(&Key, anyhow::Result<KeyInBucket>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let reads = keys.iter().map(|key| read_of(bucket, key)).collect();
    let mut large = Vec::new();
    let ended = |at: usize, result| match result {
        OperationResult::Failed(failed) if failed.status == 413 => {
            large.push(&keys[at]);
            Ok(())
        }
        result => found(&keys[at], KeyInBucket::of_result(result)),
    };
    run_batch_with(client, &format!("consistency={level}"), reads, ended).await?;
    for key in large {
        let view = read_large(client, bucket, key, level).await;
        found(key, view.map(|view| view.map_or(KeyInBucket::Deleted, KeyInBucket::of_view)))?;
    }
    Ok(())
}
