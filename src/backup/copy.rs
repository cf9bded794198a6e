//! Copies the files of checkpoints to the target, and completes the backup once all are there.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::anyhow;
use futures_util::future::try_join_all;
use futures_util::{TryStreamExt, stream};
use object_store::path::Path;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::catalog::{completion_path, file_path, manifest_path};
use super::documents::{BackupPlan, Completion};
use super::marker::wait_for_deletions;
use super::members::{BackupMember, BeginAgain};
use super::naming::now_ms;
use super::target::BackupTarget;
use starling_admin::progress::{Meter, Work};
use starling_api::checkpoints::{Manifest, SavedFile};
use starling_server::backup::hashes;

/// A backup that is being copied to the target.
pub(crate) struct Copying<'a> {
    pub target: &'a BackupTarget,
    pub name: &'a str,
    pub plan: &'a BackupPlan,
}

#[derive(Debug)]
pub struct Copied {
    pub files: u64,
    pub bytes: u64,
    /// The files that the target had already.
    pub shared: Vec<Path>,
}

impl Copying<'_> {
    /// Copies the files of these nodes that the target lacks, `jobs` at a time.
    pub(crate) async fn copy(&self, nodes: &[BackupMember], jobs: u16) -> anyhow::Result<Copied> {
        let manifests = self.wait_for_manifests(nodes).await?;
        for (node, manifest) in nodes.iter().zip(&manifests) {
            self.target.write(&manifest_path(self.name, &node.id), manifest).await?;
        }
        // A deletion that begins from now on sees the manifests, and keeps their files.
        wait_for_deletions(self.target).await?;
        let present = self.target.files().await?;
        let mut lacking = Vec::new();
        let mut shared = Vec::new();
        for (node, manifest) in nodes.iter().zip(&manifests) {
            let is_new =
                |file: &&SavedFile| present.get(&file_path(&node.id, file)) != Some(&file.bytes);
            let (new, old): (Vec<_>, Vec<_>) = manifest.files.iter().partition(is_new);
            lacking.extend(new.into_iter().enumerate().map(|(turn, file)| (turn, node, file)));
            shared.extend(old.into_iter().map(|file| file_path(&node.id, file)));
        }
        // Interleave the nodes, because a node deletes a checkpoint that is not read for a while.
        lacking.sort_by_key(|(turn, ..)| *turn);
        let bytes = lacking.iter().map(|(.., file)| file.bytes).sum();
        let bar = self.target.progress.meter(Work::Bytes("copied", bytes));
        stream::iter(lacking.iter().map(Ok))
            .try_for_each_concurrent(usize::from(jobs), |(_, node, file)| {
                self.copy_file(node, file, &*bar)
            })
            .await?;
        Ok(Copied { files: lacking.len() as u64, bytes, shared })
    }

    /// Waits until the nodes have hashed their files. Each round polls all nodes, which keeps their checkpoints alive.
    async fn wait_for_manifests(
        &self,
        nodes: &[BackupMember],
    ) -> Result<Vec<Manifest>, BeginAgain> {
        let bar = self.target.progress.meter(Work::Hashing(nodes.len() as u64));
        let mut hashed = 0;
        let mut wait = Duration::from_millis(20);
        loop {
            let views =
                try_join_all(nodes.iter().map(|node| node.checkpoint(self.plan.id))).await?;
            let manifests: Vec<Manifest> = views.into_iter().filter_map(|it| it.manifest).collect();
            if manifests.len() == nodes.len() {
                return Ok(manifests);
            }
            bar.advance(manifests.len().saturating_sub(hashed) as u64);
            hashed = manifests.len();
            sleep(wait).await;
            wait = (wait * 2).min(Duration::from_secs(3));
        }
    }

    async fn copy_file(
        &self,
        node: &BackupMember,
        file: &SavedFile,
        bar: &dyn Meter,
    ) -> anyhow::Result<()> {
        let content = node.download(self.plan.id, file, |bytes| bar.advance(bytes)).await?;
        let name = file.name.clone();
        let hashed = content.clone();
        if spawn_blocking(move || hashes::of_content(&name, &hashed)).await? != file.hash {
            let why = anyhow!("{} was damaged on the node's disk, or on the way", file.name);
            return Err(node.failed(&why).into());
        }
        self.target.put(&file_path(&node.id, file), content).await
    }

    /// Marks the backup as complete by storing `complete.json`. Returns `None` if some node's files are still missing.
    pub(crate) async fn complete(&self) -> anyhow::Result<Option<Completion>> {
        let Some(completion) = self.take_stock().await? else { return Ok(None) };
        // Credentials may be limited to the folders of backups.
        drop(self.target.note_backups(true).await);
        let path = completion_path(self.name);
        self.target.write(&path, &completion).await?;
        // Another command may have taken this backup for abandoned just before `complete.json` was stored. Wait for its
        // deletion to end, and check the files again.
        wait_for_deletions(self.target).await?;
        if self.take_stock().await?.is_none() {
            self.target.remove(&path).await?;
            return Ok(None);
        }
        Ok(Some(completion))
    }

    async fn take_stock(&self) -> anyhow::Result<Option<Completion>> {
        let present = self.target.files().await?;
        let mut manifests = BTreeMap::new();
        let mut files = 0;
        let mut bytes = 0;
        for node in self.plan.nodes.keys() {
            let manifest = self.target.read::<Manifest>(&manifest_path(self.name, node)).await?;
            let is_there =
                |file: &SavedFile| present.get(&file_path(node, file)) == Some(&file.bytes);
            let Some(manifest) = manifest.sound().filter(|it| it.files.iter().all(is_there)) else {
                return Ok(None);
            };
            files += manifest.files.len() as u64;
            bytes += manifest.files.iter().map(|file| file.bytes).sum::<u64>();
            manifests.insert(node.clone(), manifest.hash);
        }
        let plan = self.plan.clone();
        let finished_ms = now_ms();
        Ok(Some(Completion { plan, finished_ms, manifests, files, bytes }))
    }
}
