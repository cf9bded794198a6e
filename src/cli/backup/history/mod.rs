//! The history of buckets in a target (correctness, section 20). `follow` writes it, and the other commands read it.
//!
//! ```text
//! history/CLUSTER/bucket-NAME/FILE    see `names` and `file`
//! history/CLUSTER/followers/ID        see `notes`
//! ```
//!
//! `timeline` orders a bucket's files by their names, `moment` finds a time in them, and `reading` reads their changes.

pub mod file;
pub mod key;
pub mod moment;
pub mod names;
pub mod notes;
pub mod overview;
pub mod reading;
pub mod timeline;
pub mod times;

use anyhow::bail;
use clap::Args;
use object_store::path::Path;

use self::names::FileName;
use super::target::BackupTarget;
use crate::exit::WrongUsage;
use starling_types::Bucket;

const HISTORY: &str = "history";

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
    /// All histories, sorted by cluster and bucket.
    pub(super) async fn histories(&self) -> anyhow::Result<Vec<History<'_>>> {
        let mut all = Vec::new();
        for cluster in self.folders(HISTORY).await? {
            for folder in self.folders(&format!("{HISTORY}/{cluster}")).await? {
                let bucket = folder.strip_prefix(BUCKET_PREFIX).and_then(|it| Bucket::new(it).ok());
                all.extend(bucket.map(|bucket| History {
                    target: self,
                    cluster: cluster.clone(),
                    bucket,
                }));
            }
        }
        Ok(all)
    }
}

#[derive(Args, Debug, Default)]
pub struct ClusterChoice {
    /// The cluster whose history is meant, as `starling backup list` names it. Needed only if there are several
    #[arg(long, value_name = "ID")]
    pub cluster: Option<String>,
}

impl ClusterChoice {
    /// The histories of the chosen cluster, or only that of one bucket. There is at least one.
    pub async fn choose<'a>(
        &self,
        target: &'a BackupTarget,
        bucket: Option<&Bucket>,
    ) -> anyhow::Result<Vec<History<'a>>> {
        let (mut all, name) = (target.histories().await?, &target.name);
        let what = bucket.map_or("history".into(), |bucket| format!("history of {bucket}"));
        all.retain(|history| bucket.is_none_or(|bucket| history.bucket == *bucket));
        if all.is_empty() {
            bail!(
                "{name} has no {what}. `starling backup list` shows what it has, and `starling backup follow` begins a history"
            );
        }
        let mut clusters: Vec<String> = all.iter().map(History::short_cluster).collect();
        clusters.dedup();
        let (clusters, wanted) = (clusters.join(", "), self.cluster.as_deref().unwrap_or_default());
        all.retain(|history| history.cluster.starts_with(wanted));
        let Some(first) = all.first() else {
            bail!(
                "{name} has no {what} from cluster {wanted:.8}, only from another cluster: {clusters}. \
                 `starling backup restore --at` can restore that history"
            );
        };
        if all.iter().any(|history| history.cluster != first.cluster) {
            bail!(WrongUsage(format!(
                "{name} has a {what} from several clusters, so name one with --cluster: {clusters}. \
                 `starling backup list` shows their times"
            )));
        }
        Ok(all)
    }
}
