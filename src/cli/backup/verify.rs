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
use super::history::overview::{self, HistorySummary};
use super::list::seconds_since;
use super::order::StoredBackup;
use super::target::{BackupTarget, TargetArgs};
use crate::exit::Outcome;
use crate::import::counted;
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
    /// The backup, as `starling backup list` names it [default: the latest, and all histories]
    backup: Option<String>,
    /// Fail if the backup is partial, or if it or a history's latest moment is older than this, such as 26h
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

/// The result of the check of one backup. The paths are formatted for messages.
#[derive(Default)]
struct VerifiedBackup {
    /// `None` if the target has only histories.
    name: Option<String>,
    plan: Option<BackupPlan>,
    files: usize,
    bytes: u64,
    missing: Vec<String>,
    damaged: Vec<String>,
    foreign: Vec<String>,
}

pub(super) async fn run(args: VerifyArgs) -> anyhow::Result<Outcome> {
    let target = args.target.open()?;
    let histories = match args.backup {
        Some(_) => Vec::new(),
        None => overview::summaries(&target, true).await?,
    };
    let backup = match !histories.is_empty() && !target.expects_backups().await? {
        true => {
            tell!("starling: {} has histories, but no backup", target.name);
            VerifiedBackup::default()
        }
        false => VerifiedBackup::of(&target, &args).await?,
    };
    print(&backup, &histories, args.json)?;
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
        target.name
    );
    if let Some(most) = args.max_age {
        backup.plan.iter().try_for_each(|plan| check_age(name, plan, most))?;
        overview::check_ages(&histories, most)?;
    }
    Ok(if backup.foreign.is_empty() || args.allow_foreign {
        Outcome::Done
    } else {
        Outcome::Code(4)
    })
}

impl VerifiedBackup {
    async fn of(target: &BackupTarget, args: &VerifyArgs) -> anyhow::Result<Self> {
        let StoredBackup { name, folder, plan, .. } = target.choose(args.backup.as_deref()).await?;
        let (missing, damaged) = Default::default();
        let mut check = Verification { target, name: &name, missing, damaged };
        let (nodes, files) = check.documents(folder).await?;
        let bytes = check.contents(&files, args.jobs).await?;
        let [foreign, missing, damaged] =
            [check.foreign(&nodes).await?, check.missing, check.damaged]
                .map(|paths| paths.iter().map(|path| target.shown(path)).collect());
        Ok(Self { name: Some(name), plan, files: files.len(), bytes, missing, damaged, foreign })
    }

    const fn is_sound(&self) -> bool {
        self.missing.is_empty() && self.damaged.is_empty()
    }
}

fn print(
    backup: &VerifiedBackup,
    histories: &[HistorySummary<'_>],
    as_json: bool,
) -> std::io::Result<()> {
    let found: [(&str, Vec<&String>); 3] = [
        (
            "missing",
            backup.missing.iter().chain(histories.iter().flat_map(|it| &it.missing)).collect(),
        ),
        (
            "damaged",
            backup.damaged.iter().chain(histories.iter().flat_map(|it| &it.damaged)).collect(),
        ),
        ("foreign", backup.foreign.iter().collect()),
    ];
    if as_json {
        let is_sound = backup.is_sound() && histories.iter().all(HistorySummary::is_sound);
        let mut result = json!({"name": backup.name, "sound": is_sound, "files": backup.files, "bytes": backup.bytes});
        result["histories"] = histories.iter().map(HistorySummary::describe).collect();
        found.iter().for_each(|(kind, paths)| result[kind] = json!(paths));
        return output::write_json(&result);
    }
    for (kind, paths) in found {
        paths.iter().try_for_each(|path| output::write_line(&format!("{kind}: {path}")))?;
    }
    if let Some(name) = backup.name.as_ref().filter(|_| backup.is_sound()) {
        output::write_line(&format!(
            "backup {name} is sound: {} files, {}",
            backup.files,
            HumanBytes(backup.bytes)
        ))?;
    }
    for HistorySummary { history, files, bytes, .. } in histories.iter().filter(|it| it.is_sound())
    {
        let size = format!("{}, {}", counted(*files as u64, "file", "files"), HumanBytes(*bytes));
        output::write_line(&format!(
            "the history of {} from cluster {} is sound: {size}",
            history.bucket,
            history.short_cluster()
        ))?;
    }
    Ok(())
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
