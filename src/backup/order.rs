//! The backups of a target, in the order in which they were made.
//!
//! Backups are named by their start time, so names normally sort in creation order. A wrong clock breaks that. So each
//! backup's plan lists the older backups whose names sort after its own.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context as _;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;

use super::catalog::{BackupFolder, completion_path, file_path, manifest_path, plan_path};
use super::coverage;
use super::documents::{BackupPlan, Completion};
use super::target::BackupTarget;
use starling_api::checkpoints::Manifest;

/// How many backups are read at once.
const AT_ONCE: usize = 8;

/// A backup with its parsed JSON files.
#[derive(Debug)]
pub struct StoredBackup {
    pub name: String,
    pub folder: BackupFolder,
    /// `None` if it is missing or damaged.
    pub completion: Option<Completion>,
    /// `None` if both of its copies are missing or damaged.
    pub plan: Option<BackupPlan>,
}

impl StoredBackup {
    pub fn cluster(&self) -> Option<&str> {
        self.plan.as_ref().map(|plan| plan.cluster_id.as_str())
    }
}

impl BackupTarget {
    /// All backups, also unfinished ones, the oldest first.
    pub async fn backups_in_order(&self) -> anyhow::Result<Vec<StoredBackup>> {
        let all = stream::iter(self.backups().await?).map(|(name, folder)| self.load(name, folder));
        let all: Vec<StoredBackup> = all.buffered(AT_ONCE).try_collect().await?;
        let mut left: BTreeMap<_, _> = all.into_iter().map(|it| (it.name.clone(), it)).collect();
        let mut ordered = Vec::with_capacity(left.len());
        while let Some((_, first)) = left.pop_first() {
            append(first, &mut left, &mut ordered);
        }
        Ok(ordered)
    }

    /// The backup with this name, or the latest one that is finished.
    pub async fn choose(&self, name: Option<&str>) -> anyhow::Result<StoredBackup> {
        let target = &self.name;
        let Some(name) = name else {
            let latest =
                self.backups_in_order().await?.into_iter().rfind(|it| it.folder.is_complete);
            return latest.with_context(|| format!("{target} has no complete backup"));
        };
        let (name, folder) = self.backups().await?.remove_entry(name).with_context(|| {
            format!("{target} has no backup {name}; `starling backup list` shows its backups")
        })?;
        self.load(name, folder).await
    }

    /// The name and the plan of a cluster's latest backup that is not partial.
    pub async fn latest_complete(
        &self,
        cluster: &str,
    ) -> anyhow::Result<Option<(String, BackupPlan)>> {
        Ok(self.backups_in_order().await?.into_iter().rev().find_map(|backup| {
            let plan = backup.completion?.plan;
            (plan.cluster_id == cluster && coverage::gaps(&plan).is_empty())
                .then_some((backup.name, plan))
        }))
    }

    async fn load(&self, name: String, folder: BackupFolder) -> anyhow::Result<StoredBackup> {
        let completion = match folder.is_complete {
            true => self.read::<Completion>(&completion_path(&name)).await?.sound(),
            false => None,
        };
        let plan = match &completion {
            Some(completion) => Some(completion.plan.clone()),
            None => self.read(&plan_path(&name)).await?.sound(),
        };
        Ok(StoredBackup { name, folder, completion, plan })
    }

    /// Whether a backup is complete, not partial, and has all its files. Their contents are not read.
    pub async fn is_whole(
        &self,
        backup: &StoredBackup,
        files: &BTreeMap<Path, u64>,
    ) -> anyhow::Result<bool> {
        let Some(completion) = &backup.completion else { return Ok(false) };
        for node in completion.plan.nodes.keys() {
            let manifest = self.read::<Manifest>(&manifest_path(&backup.name, node)).await?.sound();
            let has_all = |manifest: Manifest| {
                manifest.files.iter().all(|it| files.get(&file_path(node, it)) == Some(&it.bytes))
            };
            if !manifest.is_some_and(has_all) {
                return Ok(false);
            }
        }
        Ok(coverage::gaps(&completion.plan).is_empty())
    }
}

/// Appends a backup to `ordered`, after its predecessors.
fn append(
    backup: StoredBackup,
    left: &mut BTreeMap<String, StoredBackup>,
    ordered: &mut Vec<StoredBackup>,
) {
    for name in backup.plan.iter().flat_map(|plan| &plan.follows) {
        if let Some(earlier) = left.remove(name) {
            append(earlier, left, ordered);
        }
    }
    ordered.push(backup);
}

/// The value of [`BackupPlan::follows`] for a new backup.
pub fn followed_by(name: &str, existing: impl Iterator<Item = String>) -> BTreeSet<String> {
    existing.filter(|other| other.as_str() > name).collect()
}
