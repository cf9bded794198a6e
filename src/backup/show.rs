//! Counts the contents of a backup.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use crate::contents::{BackupContents, BackupDocuments, BackupPart};
use crate::documents::BackupPlan;
use crate::order::StoredBackup;
use crate::target::BackupTarget;
use crate::workspace::Workspace;
use starling_admin::node_clock::NodeClock;
use starling_types::{Bucket, Key};

/// One bucket of a backup.
#[derive(Debug, Default, Serialize)]
pub struct SavedBucket {
    pub keys: u64,
    /// The size of the values.
    pub bytes: u64,
    pub properties: Value,
}

/// Reads a part of a backup, and counts each bucket's keys. `found` gets each key, and returns whether to go on.
pub async fn count_keys(
    target: &BackupTarget,
    backup: &StoredBackup,
    part: &BackupPart,
    found: impl FnMut(&Key) -> std::io::Result<bool> + Send + 'static,
) -> anyhow::Result<(BackupPlan, BTreeMap<Bucket, SavedBucket>)> {
    let documents = BackupDocuments::read(target, backup, &part.without).await?;
    let plan = documents.plan.clone();
    let identity = json!(["show", plan.id.to_string(), std::process::id()]).to_string();
    let workspace = Workspace::open(part.work_dir.as_deref(), &identity)?;
    let counted = async {
        let contents = documents.open(target, &workspace, part, NodeClock::local()).await?;
        spawn_blocking(move || count(&contents, found)).await?
    };
    let counted = counted.await;
    let removed = workspace.remove();
    let buckets = counted?;
    removed.map(|()| (plan, buckets))
}

/// Blocks on the disk.
fn count(
    contents: &BackupContents,
    mut each: impl FnMut(&Key) -> std::io::Result<bool>,
) -> anyhow::Result<BTreeMap<Bucket, SavedBucket>> {
    let mut all = BTreeMap::new();
    for (bucket, partitions) in &contents.buckets {
        let properties = contents.plan.properties(bucket).clone();
        let mut saved = SavedBucket { properties, ..SavedBucket::default() };
        for found in partitions.iter().flat_map(|partition| contents.keys(bucket, *partition)) {
            let (key, versions) = found?;
            let values = versions.iter().filter_map(|version| version.value());
            saved.keys += 1;
            saved.bytes += values.map(|value| value.body.len() as u64).sum::<u64>();
            if !each(&key)? {
                return Ok(all);
            }
        }
        all.insert(bucket.clone(), saved);
    }
    Ok(all)
}
