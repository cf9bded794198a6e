//! `starling backup verify`.

use std::collections::BTreeSet;

use anyhow::Context as _;
use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use indicatif::HumanBytes;
use object_store::path::Path;
use serde_json::json;
use tokio::task::spawn_blocking;

use super::catalog::{
    BACKUPS, BackupFolder, UsedFiles, completion_path, file_path, is_litter, manifest_path,
    plan_path,
};
use super::coverage;
use super::documents::{BackupPlan, Completion, Document};
use super::history::StoredBackup;
use super::list::age_seconds;
use super::target::{BackupTarget, TargetArgs};
use crate::exit::Outcome;
use crate::output::{self, span, tell};
use starling_api::checkpoints::{Manifest, SavedFile};
use starling_server::backup::hashes;
use starling_types::{NodeId, Ttl};

#[derive(Args, Debug)]
#[command(
    after_help = "Exit codes: 0 the backup is sound; 1 a file is missing or damaged, the backup is too old, or the target can't be read; \
                        2 wrong usage;\n4 the backup is sound, and there are foreign files"
)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// The backup, as `starling backup list` names it [default: the latest]
    backup: Option<String>,
    /// Fail if the backup is partial, or began longer ago than this, such as 26h
    #[arg(long, value_name = "TIME")]
    max_age: Option<Ttl>,
    /// Name foreign files, and exit with 0 anyway
    #[arg(long)]
    allow_foreign: bool,
    /// How many files are read at once. Each is held in memory
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = super::jobs())]
    jobs: u16,
    /// Write the result as JSON
    #[arg(long)]
    json: bool,
}

/// The check of one backup, and what it has found so far.
struct Verification<'a> {
    target: &'a BackupTarget,
    name: &'a str,
    missing: BTreeSet<Path>,
    damaged: BTreeSet<Path>,
}

pub(super) async fn run(args: VerifyArgs) -> anyhow::Result<Outcome> {
    let target = args.target.open()?;
    let StoredBackup { name, folder, plan, .. } = target.choose(args.backup.as_deref()).await?;
    let (missing, damaged) = Default::default();
    let mut check = Verification { target: &target, name: &name, missing, damaged };
    let (nodes, files) = check.documents(folder).await?;
    let bytes = check.contents(&files, args.jobs).await?;
    let foreign = check.foreign(&nodes).await?;
    let is_sound = check.missing.is_empty() && check.damaged.is_empty();
    let found = [("missing", &check.missing), ("damaged", &check.damaged), ("foreign", &foreign)];
    if args.json {
        let mut result =
            json!({"name": name, "sound": is_sound, "files": files.len(), "bytes": bytes});
        for (kind, paths) in found {
            result[kind] = paths.iter().map(|path| target.shown(path)).collect();
        }
        output::write_json(&result)?;
    } else {
        for (kind, path) in
            found.iter().flat_map(|(kind, all)| all.iter().map(move |it| (kind, it)))
        {
            output::write_line(&format!("{kind}: {}", target.shown(path)))?;
        }
        if is_sound {
            let size = format!("{} files, {}", files.len(), HumanBytes(bytes));
            output::write_line(&format!("backup {name} is sound: {size}"))?;
        }
    }
    anyhow::ensure!(
        is_sound,
        "backup {name} is not sound: {} missing, {} damaged. Delete the damaged files, because later backups would use \
         them too, and make a new backup",
        check.missing.len(),
        check.damaged.len()
    );
    if let (Some(most), Some(plan)) = (args.max_age, &plan) {
        check_age(&name, plan, most)?;
    }
    Ok(if foreign.is_empty() || args.allow_foreign { Outcome::Done } else { Outcome::Code(4) })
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
    let seconds = age_seconds(plan).with_context(future)?;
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
            tell!("starling: the backup is partial: {gap}");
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
        let (bar, target) = (super::bytes_bar("verified", bytes), self.target);
        let hashed = stream::iter(files).map(|(path, file)| async move {
            let (name, content) = (file.name.clone(), target.get(path).await?);
            let hash = spawn_blocking(move || Some(hashes::of_content(&name, &content?))).await?;
            anyhow::Ok((path, file, hash))
        });
        let mut hashed = hashed.buffer_unordered(usize::from(jobs));
        while let Some((path, file, hash)) = hashed.try_next().await? {
            bar.inc(file.bytes);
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
        let (files, mut used) = (self.target.files().await?, UsedFiles::default());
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
