//! Opens a backup to read its buckets and keys.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};

use serde::Deserialize;
use tokio::task::spawn_blocking;

use super::documents::BackupPlan;
use super::order::StoredBackup;
use super::target::BackupTarget;
use super::workspace::Workspace;
use starling_admin::errors::WrongUsage;
use starling_admin::node_clock::NodeClock;
use starling_api::buckets::Resolve;
use starling_api::checkpoints::Manifest;
use starling_server::backup::ReadPolicy;
use starling_server::backup::merged::{MergedCheckpoints, Version};
use starling_types::{Bucket, GroupId, Key, NodeId, PartitionId};

/// Which part of a backup is read, and how.
#[derive(Clone, Debug, Default)]
pub struct BackupPart {
    pub bucket: Option<Bucket>,
    pub prefix: Option<OsString>,
    /// The nodes whose files are not read.
    pub without: Vec<NodeId>,
    /// The folder for the progress and for files from S3. The default is the user's cache.
    pub work_dir: Option<PathBuf>,
}

/// The plan and the manifests of a backup, excluding the nodes in `--without`.
pub struct BackupDocuments {
    pub plan: BackupPlan,
    manifests: Vec<(NodeId, Manifest)>,
}

impl BackupDocuments {
    pub async fn read(
        target: &BackupTarget,
        backup: &StoredBackup,
        without: &[NodeId],
    ) -> anyhow::Result<Self> {
        let name = &backup.name;
        ensure!(backup.folder.is_complete, "the backup {name} is unfinished, and can't be read");
        let damaged =
            || format!("both plan.json and complete.json of the backup {name} are damaged");
        let mut plan = backup.plan.clone().with_context(damaged)?;
        if let Some(node) = without.iter().find(|node| !plan.nodes.contains_key(node)) {
            return Err(WrongUsage(format!("--without {node}: the backup has no such node")).into());
        }
        plan.nodes.retain(|node, _| !without.contains(node));
        ensure!(!plan.nodes.is_empty(), WrongUsage("--without leaves no node to read from".into()));
        let mut manifests = Vec::new();
        for node in plan.nodes.keys() {
            let remedy =
                || format!("can't read the data of {node} (--without {node} uses the other nodes)");
            let manifest = target.manifest(name, node).await.with_context(remedy)?;
            let expected = backup.completion.as_ref().and_then(|it| it.manifests.get(node));
            let is_own = expected.is_none_or(|hash| *hash == manifest.hash);
            ensure!(is_own, "{}: its manifest belongs to another backup", remedy());
            manifests.push((node.clone(), manifest));
        }
        Ok(Self { plan, manifests })
    }

    /// Fetches and checks the files, and opens them.
    pub async fn open(
        self,
        target: &BackupTarget,
        workspace: &Workspace,
        part: &BackupPart,
        clock: NodeClock,
    ) -> anyhow::Result<BackupContents> {
        let folders = workspace.fetch(target, &self.manifests).await?;
        let part = part.clone();
        spawn_blocking(move || BackupContents::open(&folders, self.plan, &part, clock)).await?
    }
}

/// The selected buckets and keys of a backup. All calls block on the disk.
pub struct BackupContents {
    pub plan: BackupPlan,
    pub merged: MergedCheckpoints,
    /// The buckets that had keys or properties, each with its partitions that have records.
    pub buckets: BTreeMap<Bucket, BTreeSet<PartitionId>>,
    prefix: Vec<u8>,
    /// Values that had expired at this time are not in the backup.
    at_ms: u64,
}

impl BackupContents {
    fn open(
        folders: &[(NodeId, PathBuf)],
        plan: BackupPlan,
        part: &BackupPart,
        clock: NodeClock,
    ) -> anyhow::Result<Self> {
        let is_wanted = |bucket: &Bucket| {
            part.bucket.as_ref().is_none_or(|only| only == bucket) && !plan.was_dropping(bucket)
        };
        let exact = plan.exact_buckets();
        let n_of = |bucket: &Bucket| {
            plan.n_of(bucket).filter(|_| is_wanted(bucket) && !exact.contains_key(bucket))
        };
        let mut merged = MergedCheckpoints::open(folders, n_of)?;
        for (bucket, copies) in exact.iter().filter(|(bucket, _)| is_wanted(bucket)) {
            let group = GroupId::parse_hex(copies.id).context("the id of a group can't be read")?;
            // Nodes that are no longer members of the group may have damaged copies. Use those copies only if the
            // backup has none from a current member.
            let is_used =
                |node: &&NodeId| copies.members.is_empty() || copies.members.contains_key(node);
            let nodes: Vec<NodeId> = plan.nodes.keys().filter(is_used).cloned().collect();
            merged.add_exact((*bucket).clone(), group, &nodes)?;
        }
        let mut buckets = merged.buckets();
        for bucket in plan.buckets.keys().filter(|bucket| is_wanted(bucket)) {
            buckets.entry(bucket.clone()).or_default();
        }
        if let Some(bucket) = part.bucket.as_ref().filter(|_| buckets.is_empty()) {
            anyhow::bail!(
                "the backup has no bucket {bucket}; `starling backup show` lists its buckets"
            );
        }
        // Use the backup's start time, but no time later than now. If a fast clock dated the backup, live values would
        // otherwise count as expired.
        let at_ms = plan.begun_ms.min(clock.now_ms());
        let prefix = part.prefix.as_ref().map_or_else(Vec::new, |it| it.as_bytes().to_vec());
        let mut contents = Self { plan, merged, buckets: BTreeMap::new(), prefix, at_ms };
        buckets.retain(|bucket, partitions| {
            contents.plan.buckets.contains_key(bucket)
                || partitions.iter().any(|it| contents.keys(bucket, *it).next().is_some())
        });
        contents.buckets = buckets;
        Ok(contents)
    }

    /// The keys of a bucket in one partition, in their order, with the versions that a read would have shown.
    pub fn keys<'a>(
        &'a self,
        bucket: &'a Bucket,
        partition: PartitionId,
    ) -> impl Iterator<Item = anyhow::Result<(Key, Vec<Version>)>> {
        let properties = self.plan.properties(bucket);
        let policy = match properties["documents"] == true {
            true => ReadPolicy::Document,
            false => ReadPolicy::Versions(
                Resolve::deserialize(&properties["resolve"]).unwrap_or_default(),
            ),
        };
        let keys = self.merged.keys((bucket, partition), policy, self.at_ms);
        keys.filter(|found| {
            found.as_ref().ok().is_none_or(|(key, _)| key.as_bytes().starts_with(&self.prefix))
        })
    }
}
