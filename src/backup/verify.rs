//! Checks the files of backups and histories.

use std::collections::BTreeSet;

use anyhow::Context as _;

use futures_util::{StreamExt, TryStreamExt, stream};

use object_store::path::Path;

use tokio::task::spawn_blocking;

use super::catalog::{
    BACKUPS, BackupFolder, UsedFiles, completion_path, file_path, is_litter, manifest_path,
    plan_path,
};
use super::coverage;
use super::documents::{BackupPlan, Completion, Document};
use super::history::overview::{self, HistorySummary};
use super::naming::seconds_since;
use super::order::StoredBackup;
use super::target::BackupTarget;
use starling_admin::note;
use starling_admin::progress::Work;
use starling_admin::words::span;
use starling_api::checkpoints::{Manifest, SavedFile};
use starling_server::backup::hashes;
use starling_types::shell;
use starling_types::{NodeId, Ttl};

/// The check of one backup, and what it has found so far.
struct Verification<'a> {
    target: &'a BackupTarget,
    name: &'a str,
    missing: BTreeSet<Path>,
    damaged: BTreeSet<Path>,
}

/// The result of the check of one backup. The paths are formatted for messages.
#[derive(Default)]
pub struct VerifiedBackup {
    /// `None` if the target has only histories.
    pub name: Option<String>,
    pub plan: Option<BackupPlan>,
    pub files: usize,
    pub bytes: u64,
    pub missing: Vec<String>,
    pub damaged: Vec<String>,
    pub foreign: Vec<String>,
}

/// The result of the check of a target.
pub struct Verified<'a> {
    target: &'a BackupTarget,
    pub backup: VerifiedBackup,
    pub histories: Vec<HistorySummary<'a>>,
}

/// Reads all files of a backup, `jobs` at a time. Without a name, reads the latest backup and all histories.
pub async fn verify<'a>(
    target: &'a BackupTarget,
    name: Option<&str>,
    jobs: u16,
) -> anyhow::Result<Verified<'a>> {
    let histories = match name {
        Some(_) => Vec::new(),
        None => overview::summaries(target, true).await?,
    };
    let backup = if !histories.is_empty() && !target.expects_backups().await? {
        note!(target, "{} has histories, but no backup", target.name);
        VerifiedBackup::default()
    } else {
        VerifiedBackup::of(target, name, jobs).await?
    };
    Ok(Verified { target, backup, histories })
}

impl Verified<'_> {
    /// Fails unless all is sound, and at most this old.
    pub fn check(&self, max_age: Option<Ttl>) -> anyhow::Result<()> {
        let Self { target, backup, histories } = self;
        let name = backup.name.as_deref().unwrap_or_default();
        anyhow::ensure!(
            backup.is_sound(),
            "backup {name} is not sound: {} missing, {} damaged. Move the damaged files out of the target, because later \
         backups would use them too, and make a new backup",
            backup.missing.len(),
            backup.damaged.len()
        );
        anyhow::ensure!(
            histories.iter().all(HistorySummary::is_sound),
            "the history is not sound: moments after a damaged or missing file can't be restored. Put a good copy of the file \
         back. If there is none: move the damaged file out of the target, restart `starling backup follow` so that it copies \
         the bucket again, and then run `starling backup delete {} --history BUCKET --unusable`",
            shell::quote(&target.name)
        );
        if let Some(most) = max_age {
            backup.plan.iter().try_for_each(|plan| check_age(name, plan, most))?;
            overview::check_ages(histories, most)?;
        }
        Ok(())
    }
}

impl VerifiedBackup {
    async fn of(target: &BackupTarget, name: Option<&str>, jobs: u16) -> anyhow::Result<Self> {
        let StoredBackup { name, folder, plan, .. } = target.choose(name).await?;
        let (missing, damaged) = Default::default();
        let mut check = Verification { target, name: &name, missing, damaged };
        let (nodes, files) = check.documents(folder).await?;
        let bytes = check.contents(&files, jobs).await?;
        let [foreign, missing, damaged] =
            [check.foreign(&nodes).await?, check.missing, check.damaged]
                .map(|paths| paths.iter().map(|path| target.shown(path)).collect());
        Ok(Self { name: Some(name), plan, files: files.len(), bytes, missing, damaged, foreign })
    }

    pub const fn is_sound(&self) -> bool {
        self.missing.is_empty() && self.damaged.is_empty()
    }
}

fn check_age(name: &str, plan: &BackupPlan, most: Ttl) -> anyhow::Result<()> {
    anyhow::ensure!(
        coverage::gaps(plan).is_empty(),
        "backup {name} is partial, and --max-age needs a complete one"
    );
    let future = || {
        format!(
            "the age of backup {name} is not known: its date is in the future, so a clock is wrong"
        )
    };
    let seconds = seconds_since(plan.begun_ms).with_context(future)?;
    anyhow::ensure!(
        seconds.saturating_mul(1_000) <= most.ms(),
        "backup {name} is {} old, and --max-age allows {most}. See why no newer one was completed",
        span(seconds)
    );
    Ok(())
}

impl Verification<'_> {
    /// Checks the plan, the manifests and `complete.json`. Returns the nodes, and the files that undamaged manifests
    /// list.
    async fn documents(
        &mut self,
        folder: BackupFolder,
    ) -> anyhow::Result<(BTreeSet<NodeId>, Vec<(Path, SavedFile)>)> {
        let completion: Option<Completion> = self.document(completion_path(self.name)).await?;
        let plan: Option<BackupPlan> = self.document(plan_path(self.name)).await?;
        let plan = completion.as_ref().map(|completion| &completion.plan).or(plan.as_ref());
        for gap in plan.into_iter().flat_map(coverage::gaps) {
            note!(self.target, "the backup is partial: {gap}");
        }
        let nodes = plan.map_or(folder.manifests, |plan| plan.nodes.keys().cloned().collect());
        let mut files = Vec::new();
        for node in &nodes {
            let path = manifest_path(self.name, node);
            let Some(manifest) = self.document::<Manifest>(path.clone()).await? else { continue };
            // Compare with the hash in `complete.json`. The checksum alone would not detect a manifest from another
            // node or backup.
            if completion.as_ref().is_some_and(|it| it.manifests.get(node) != Some(&manifest.hash))
            {
                self.damaged.insert(path);
                continue;
            }
            files.extend(manifest.files.into_iter().map(|file| (file_path(node, &file), file)));
        }
        Ok((nodes, files))
    }

    async fn document<T: serde::de::DeserializeOwned>(
        &mut self,
        path: Path,
    ) -> anyhow::Result<Option<T>> {
        match self.target.read(&path).await? {
            Document::Sound(content) => return Ok(Some(content)),
            Document::Missing => self.missing.insert(path),
            Document::Damaged => self.damaged.insert(path),
        };
        Ok(None)
    }

    /// Reads and hashes the files. Returns their size.
    async fn contents(&mut self, files: &[(Path, SavedFile)], jobs: u16) -> anyhow::Result<u64> {
        let bytes = files.iter().map(|(_, file)| file.bytes).sum();
        let target = self.target;
        let bar = target.progress.meter(Work::Bytes("verified", bytes));
        let hashed = stream::iter(files).map(|(path, file)| async move {
            let name = file.name.clone();
            let content = target.get(path).await?;
            let hash = spawn_blocking(move || Some(hashes::of_content(&name, &content?))).await?;
            anyhow::Ok((path, file, hash))
        });
        let mut hashed = hashed.buffer_unordered(usize::from(jobs));
        while let Some((path, file, hash)) = hashed.try_next().await? {
            bar.advance(file.bytes);
            match hash {
                None => self.missing.insert(path.clone()),
                Some(hash) => hash != file.hash && self.damaged.insert(path.clone()),
            };
        }
        Ok(bytes)
    }

    /// Finds unexpected files in this backup's folder, and data files that no backup lists.
    async fn foreign(&self, nodes: &BTreeSet<NodeId>) -> anyhow::Result<BTreeSet<Path>> {
        // List the files before reading the manifests. A concurrent backup stores its manifests first, so its files
        // can't look foreign.
        let files = self.target.files().await?;
        let mut used = UsedFiles::default();
        for (name, folder) in self.target.backups().await? {
            self.target.add_used(&mut used, &name, &folder).await?;
        }
        let mut foreign: BTreeSet<Path> =
            files.into_keys().filter(|it| !used.may_have(it)).collect();
        let manifests = nodes.iter().map(|node| manifest_path(self.name, node));
        let own: Vec<Path> =
            manifests.chain([plan_path(self.name), completion_path(self.name)]).collect();
        let listed = self.target.list(&format!("{BACKUPS}/{}", self.name)).await?;
        foreign.extend(listed.into_iter().map(|it| it.location).filter(|it| !own.contains(it)));
        foreign.retain(|path| !path.as_ref().split('/').any(is_litter));
        Ok(foreign)
    }
}
