//! The two sources of a restore: a backup, and a moment of the history.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::task::spawn_blocking;

use super::RestoreOptions;
use super::keys::{EntrySender, KeyFilter, send_keys};
use super::past::PastBucket;
use crate::contents::BackupContents;
use crate::properties::SavedProperties;
use crate::workspace::Workspace;
use starling_types::Bucket;

pub(super) enum RestoreSource<'a> {
    Backup(Arc<BackupContents>),
    History(BTreeMap<Bucket, PastBucket<'a>>),
}

impl RestoreSource<'_> {
    /// The buckets, each with its number of steps for the progress bar.
    pub(super) fn buckets(&self) -> Vec<(&Bucket, u64)> {
        match self {
            Self::Backup(contents) => {
                contents.buckets.iter().map(|(name, parts)| (name, parts.len() as u64)).collect()
            }
            Self::History(buckets) => {
                buckets.iter().map(|(name, past)| (name, past.files)).collect()
            }
        }
    }

    pub(super) fn properties(&self, bucket: &Bucket) -> SavedProperties<'_> {
        match self {
            Self::Backup(it) => {
                SavedProperties { own: it.plan.buckets.get(bucket), defaults: &it.plan.defaults }
            }
            Self::History(all) => SavedProperties {
                own: Some(&all[bucket].moment.properties),
                defaults: &all[bucket].defaults,
            },
        }
    }

    /// The revision of an exact bucket.
    pub(super) fn revision(&self, bucket: &Bucket) -> Option<u64> {
        match self {
            Self::Backup(contents) => contents.merged.revisions().get(bucket).copied(),
            Self::History(buckets) => buckets[bucket].moment.mark.revision,
        }
    }

    /// Sends the keys of the filter's bucket to the channel, and then its error if there is one. Returns how many keys
    /// the filter has refused.
    pub(super) async fn send(
        &self,
        options: &RestoreOptions,
        workspace: &Workspace,
        mut filter: KeyFilter,
        sender: EntrySender,
    ) -> anyhow::Result<u64> {
        let errors = sender.entries.clone();
        let (sent, filter) = match self {
            Self::Backup(contents) => {
                let contents = Arc::clone(contents);
                spawn_blocking(move || (send_keys(&contents, &mut filter, sender), filter)).await?
            }
            Self::History(all) => (
                all[&filter.bucket].send(options, workspace.scratch()?, &mut filter, sender).await,
                filter,
            ),
        };
        if let Err(error) = sent {
            // The receiver has an error of its own if it is gone.
            drop(errors.send(Err(error)).await);
        }
        Ok(filter.refused)
    }
}
