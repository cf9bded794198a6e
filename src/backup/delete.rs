//! Deletes backups. The `marker` module keeps it from removing files that a concurrent `create` needs.

use std::cell::Cell;
use std::collections::BTreeMap;

use anyhow::{Context as _, bail};

use futures_util::future::try_join_all;

use object_store::path::Path;

use super::catalog::{FILES, UsedFiles, completion_path, manifest_path, node_of_file, plan_path};

use super::marker::Marker;
use super::target::BackupTarget;
use starling_admin::note;
use starling_admin::progress::Work;

/// How many files are deleted in one step.
const AT_ONCE: usize = 16;

/// The maximum number of times that a deletion scans the target.
const ATTEMPTS: u32 = 20;

/// Deletes one backup on purpose, and returns the size of its files.
pub async fn delete_named(target: &BackupTarget, name: &str) -> anyhow::Result<u64> {
    let freed_bytes = delete(target, &[target.choose(Some(name)).await?.name]).await?;
    if target.backups().await?.is_empty() {
        target.note_backups(false).await?;
    }
    Ok(freed_bytes)
}

/// The backups that are older than the latest `keep` intact ones of their cluster. A partial or damaged backup must not
/// displace a good one.
pub async fn older_than_latest(target: &BackupTarget, keep: usize) -> anyhow::Result<Vec<String>> {
    let backups = target.backups_in_order().await?;
    let files = target.files().await?;
    if backups.is_empty() {
        note!(target, "warning: {} has no backups", target.name);
    }
    let mut kept: BTreeMap<&str, usize> =
        backups.iter().filter_map(|backup| Some((backup.cluster()?, 0))).collect();
    let mut older = Vec::new();
    for backup in backups.iter().rev() {
        let is_older = match backup.cluster().and_then(|cluster| kept.get_mut(cluster)) {
            Some(count) if *count < keep => {
                *count += usize::from(target.is_whole(backup, &files).await?);
                false
            }
            Some(_) => true,
            // The backup's cluster is unknown, so delete it only if every cluster has `keep` newer backups.
            None => !kept.is_empty() && kept.values().all(|count| *count == keep),
        };
        older.extend(is_older.then(|| backup.name.clone()));
    }
    older.reverse();
    Ok(older)
}

/// Deletes these backups, and all files that no other backup uses. Returns the size of the files.
pub async fn delete(target: &BackupTarget, names: &[String]) -> anyhow::Result<u64> {
    let sweep = Sweep { target, names, takes_complete: true, freed: Cell::new(0) };
    let marker = Marker::new(target)?;
    match marker.store().await {
        Ok(()) => sweep.under(marker).await,
        // The marker that blocks a concurrent `create` can't be stored, perhaps because the target is full. A backup
        // that is older than an intact one can safely be deleted without the marker. If the newer backup no longer
        // lists a file, the node has discarded that file for good, so no `create` relies on it.
        Err(refusal) => {
            let replaced = older_than_latest(target, 1).await?;
            if names.iter().any(|name| !replaced.contains(name)) {
                return Err(refusal.context(
                    "nothing was deleted: while the target takes no uploads, only backups that are older than a \
                     complete one can be deleted",
                ));
            }
            sweep.run(None).await.map(|_| sweep.freed.get())
        }
    }
}

/// Like [`delete`], but keeps a backup that has been completed meanwhile.
pub async fn remove_unfinished(target: &BackupTarget, names: &[String]) -> anyhow::Result<()> {
    let marker = Marker::new(target)?;
    marker.store().await?;
    Sweep { target, names, takes_complete: false, freed: Cell::new(0) }
        .under(marker)
        .await
        .map(drop)
}

/// One deletion.
struct Sweep<'a> {
    target: &'a BackupTarget,
    names: &'a [String],
    takes_complete: bool,
    freed: Cell<u64>,
}

impl Sweep<'_> {
    /// Deletes while the marker is valid, and starts over whenever it has expired.
    async fn under(&self, marker: Marker<'_>) -> anyhow::Result<u64> {
        let swept = async {
            for _ in 0..ATTEMPTS {
                let is_done = tokio::select! {
                    biased;
                    () = marker.until_lapsed() => false,
                    is_done = self.run(Some(&marker)) => is_done?,
                };
                if is_done {
                    return Ok(self.freed.get());
                }
                note!(self.target, "the deletion has stalled, so it looks at the backups again");
                marker.store().await.context("start the command again to continue")?;
            }
            bail!("the deletion has stalled {ATTEMPTS} times; start the command again to continue")
        };
        let freed = swept.await;
        let unmarked = marker.remove().await;
        freed.and_then(|freed| unmarked.map(|()| freed))
    }

    /// Scans the target, and deletes. Returns false if the marker has expired. Without a marker, it deletes only files
    /// that the deleted backups list.
    async fn run(&self, marker: Option<&Marker<'_>>) -> anyhow::Result<bool> {
        let target = self.target;
        let has_lapsed = || marker.is_some_and(|it| it.time_left().is_none());
        for name in self.names.iter().filter(|_| self.takes_complete) {
            // From here on it is an unfinished backup, which nobody restores.
            target.remove(&completion_path(name)).await?;
        }
        let files = target.files().await?;
        let mut used = UsedFiles::default();
        let mut given_up = UsedFiles::default();
        let mut doomed = Vec::new();
        let mut is_any_running = false;
        for (name, folder) in target.backups().await? {
            if folder.is_complete || !self.names.contains(&name) {
                is_any_running |= !folder.is_complete;
                target.add_used(&mut used, &name, &folder).await?;
            } else {
                if marker.is_none() {
                    target.add_used(&mut given_up, &name, &folder).await?;
                }
                doomed.push((name, folder));
            }
        }
        let is_unused = |path: &Path| {
            node_of_file(path).is_some()
                && !used.may_have(path)
                && (marker.is_some() || given_up.names(path))
        };
        let unused: Vec<(Path, u64)> = files.into_iter().filter(|(it, _)| is_unused(it)).collect();
        let bar = target
            .progress
            .meter(Work::Bytes("deleted", unused.iter().map(|(_, bytes)| bytes).sum()));
        for some in unused.chunks(AT_ONCE) {
            if has_lapsed() {
                return Ok(false);
            }
            try_join_all(some.iter().map(|(path, _)| target.remove(path))).await?;
            let bytes = some.iter().map(|(_, bytes)| bytes).sum();
            self.freed.set(self.freed.get() + bytes);
            bar.advance(bytes);
        }
        if !is_any_running && !has_lapsed() {
            target.remove_half_written(FILES);
        }
        for (name, folder) in doomed {
            if has_lapsed() {
                return Ok(false);
            }
            for node in &folder.manifests {
                target.remove(&manifest_path(&name, node)).await?;
            }
            target.remove(&plan_path(&name)).await?;
        }
        Ok(true)
    }
}
