//! The history of buckets in a target (correctness, section 20). `follow` writes it, and the other commands read it.
//!
//! ```text
//! history/CLUSTER/bucket-NAME/FILE    see `names` and `file`
//! history/CLUSTER/followers/ID        see `notes`
//! history/has-backups                 exists if the target should have a backup too
//! ```
//!
//! `timeline` orders a bucket's files by their names, `moment` finds a time in them, and `reading` reads their changes.

mod deleting;
pub mod feed;
pub mod file;
pub mod key;
pub mod moment;
pub mod names;
pub mod notes;
pub mod overview;
pub mod reading;
pub mod timeline;
pub mod times;

use std::collections::BTreeSet;

use anyhow::bail;

use object_store::path::Path;

use self::names::FileName;
use super::target::BackupTarget;
use starling_admin::errors::WrongUsage;
use starling_types::Bucket;

pub(crate) const HISTORY: &str = "history";
const HAS_BACKUPS: &str = "history/has-backups";

/// Keeps buckets apart from `followers`, and from the names that file systems treat specially.
const BUCKET_PREFIX: &str = "bucket-";

/// The history of one bucket of one cluster.
#[derive(Clone)]
pub struct History<'a> {
    pub target: &'a BackupTarget,
    pub cluster: String,
    pub bucket: Bucket,
}

impl History<'_> {
    pub fn folder(&self) -> String {
        format!("{HISTORY}/{}/{BUCKET_PREFIX}{}", self.cluster, self.bucket)
    }

    pub fn path(&self, name: &FileName) -> Path {
        format!("{}/{name}", self.folder()).into()
    }

    /// Formats a file's full path for messages.
    pub fn shown(&self, name: &FileName) -> String {
        self.target.shown(&self.path(name))
    }

    /// The start of the cluster's id, as `list` shows it.
    pub fn short_cluster(&self) -> String {
        self.cluster.chars().take(8).collect()
    }
}

impl BackupTarget {
    /// All histories, sorted by cluster and bucket. Includes those whose files are all missing.
    pub(super) async fn histories(&self) -> anyhow::Result<Vec<History<'_>>> {
        let mut all = Vec::new();
        for cluster in self.folders(HISTORY).await? {
            let ends = self.history_ends(&cluster).await?.into_iter();
            let mut buckets: BTreeSet<Bucket> =
                ends.filter(|(_, end)| end.expects_files()).map(|(bucket, _)| bucket).collect();
            for folder in self.folders(&format!("{HISTORY}/{cluster}")).await? {
                buckets
                    .extend(folder.strip_prefix(BUCKET_PREFIX).and_then(|it| Bucket::new(it).ok()));
            }
            all.extend(buckets.into_iter().map(|bucket| History {
                target: self,
                cluster: cluster.clone(),
                bucket,
            }));
        }
        Ok(all)
    }

    /// Notes beside the histories that the target has backups, or that the last one was deleted on purpose. `verify` accepts
    /// a target with only histories, and has to tell it from one that has lost its backups.
    pub(super) async fn note_backups(&self, has_backups: bool) -> anyhow::Result<()> {
        match has_backups {
            _ if self.folders(HISTORY).await?.is_empty() => Ok(()),
            true if self.get(&HAS_BACKUPS.into()).await?.is_some() => Ok(()),
            true => self.put(&HAS_BACKUPS.into(), "true".into()).await,
            false => self.remove(&HAS_BACKUPS.into()).await,
        }
    }

    /// Whether the target has backups, or has lost them.
    pub(super) async fn expects_backups(&self) -> anyhow::Result<bool> {
        Ok(!self.backups().await?.is_empty() || self.get(&HAS_BACKUPS.into()).await?.is_some())
    }
}

impl BackupTarget {
    /// The histories of the cluster whose id begins with `cluster`, or only that of one bucket. There is at least one.
    pub async fn choose_histories(
        &self,
        cluster: Option<&str>,
        bucket: Option<&Bucket>,
    ) -> anyhow::Result<Vec<History<'_>>> {
        let mut all = self.histories().await?;
        let name = &self.name;
        let what = bucket.map_or("history".into(), |bucket| format!("history of {bucket}"));
        all.retain(|history| bucket.is_none_or(|bucket| history.bucket == *bucket));
        if all.is_empty() {
            bail!(
                "{name} has no {what}. `starling backup list` shows what it has, and `starling backup follow` begins a history"
            );
        }
        let mut clusters: Vec<String> = all.iter().map(History::short_cluster).collect();
        clusters.dedup();
        let clusters = clusters.join(", ");
        let wanted = cluster.unwrap_or_default();
        all.retain(|history| history.cluster.starts_with(wanted));
        let Some(first) = all.first() else {
            bail!(
                "{name} has no {what} from cluster {wanted:.8}, only from another cluster: {clusters}. \
                 `starling backup restore --at` can restore that history"
            );
        };
        if all.iter().any(|history| history.cluster != first.cluster) {
            let mut ends = Vec::new();
            for of_cluster in all.chunk_by(|one, other| one.cluster == other.cluster) {
                let history = &of_cluster[0];
                let latest_ms = of_cluster[0].timeline().await?.latest_ms();
                let until = latest_ms.map_or("no moment".into(), times::shown_time);
                ends.push(format!(
                    "{} has {} up to {until}",
                    history.short_cluster(),
                    history.bucket
                ));
            }
            bail!(WrongUsage(format!(
                "{name} has a {what} from several clusters, so name one with --cluster: {}",
                ends.join("; ")
            )));
        }
        Ok(all)
    }
}
