//! `starling backup delete`.
//!
//! A `create` may run at the same time, and rely on a file that only the deleted backup uses so far. So a deletion first
//! stores a marker, and then reads the manifests. A `create` first stores its manifests, then waits until no marker is
//! left, and only then looks which files exist. Whichever comes first, no file that a backup needs is lost.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use futures_util::future::try_join_all;
use indicatif::HumanBytes;
use object_store::path::Path;
use rand::rngs::{StdRng, SysRng};
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::catalog::{FILES, UsedFiles, completion_path, manifest_path, node_of_file, plan_path};
use super::coverage;
use super::documents::Completion;
use super::target::{BackupTarget, TargetArgs};
use crate::exit::Outcome;
use crate::output::{self, tell};

const MARKERS: &str = "deleting";

/// A deletion stores its marker again before each step. A marker that stays unchanged for so long was left by a command
/// that has died.
const MARKER_LASTS: Duration = Duration::from_secs(60);

/// How many files are deleted in one step.
const AT_ONCE: usize = 16;

#[derive(Args, Debug)]
pub(crate) struct DeleteBackupArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// The backup, as `starling backup list` names it
    #[arg(required_unless_present = "keep", conflicts_with = "keep")]
    backup: Option<String>,
    /// Keep the latest N complete backups, and delete all that are older
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// Write the result as JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(args: DeleteBackupArgs) -> anyhow::Result<Outcome> {
    let target = args.target.open()?;
    let names = match args.keep {
        Some(keep) => older_than_latest(&target, keep as usize).await?,
        None => vec![target.choose(args.backup.as_deref()).await?.0],
    };
    // From here on they are unfinished backups, which nobody restores.
    for name in &names {
        target.remove(&completion_path(name)).await?;
    }
    let freed_bytes = remove_unfinished(&target, &names).await?;
    if args.json {
        output::write_json(&json!({"deleted": names, "freed_bytes": freed_bytes}))?;
    } else {
        let names = if names.is_empty() { "no backup".into() } else { names.join(", ") };
        output::write_line(&format!("deleted {names}; freed {}", HumanBytes(freed_bytes)))?;
    }
    Ok(Outcome::Done)
}

/// The backups that are older than the latest `keep` good ones. A partial or damaged backup must not displace a good one.
async fn older_than_latest(target: &BackupTarget, keep: usize) -> anyhow::Result<Vec<String>> {
    let (mut kept, mut older) = (0, Vec::new());
    for name in target.backups().await?.into_keys().rev() {
        if kept == keep {
            older.insert(0, name);
        } else if let Some(done) = target.read::<Completion>(&completion_path(&name)).await?.sound()
        {
            kept += usize::from(coverage::gaps(&done.plan).is_empty());
        }
    }
    Ok(older)
}

/// Deletes these backups unless they are complete, and all files that no other backup uses. Returns the size of the files.
pub(super) async fn remove_unfinished(
    target: &BackupTarget,
    names: &[String],
) -> anyhow::Result<u64> {
    let id: u64 = StdRng::try_from_rng(&mut SysRng)?.random();
    let mut sweep =
        Sweep { target, marker: Path::from_iter([MARKERS, &format!("{id:016x}")]), steps: 0 };
    let freed = sweep.run(names).await;
    let unmarked = target.remove(&sweep.marker).await;
    freed.and_then(|freed| unmarked.map(|()| freed))
}

/// A deletion under its marker.
struct Sweep<'a> {
    target: &'a BackupTarget,
    marker: Path,
    steps: u64,
}

impl Sweep<'_> {
    async fn run(&mut self, names: &[String]) -> anyhow::Result<u64> {
        self.mark().await?;
        let files = self.target.files().await?;
        let (mut used, mut doomed) = (UsedFiles::default(), Vec::new());
        let mut is_any_running = false;
        for (name, folder) in self.target.backups().await? {
            if !folder.is_complete && names.contains(&name) {
                doomed.push((name, folder));
            } else {
                is_any_running |= !folder.is_complete;
                self.mark().await?;
                self.target.add_used(&mut used, &name, &folder).await?;
            }
        }
        let is_unused = |path: &Path| node_of_file(path).is_some() && !used.may_have(path);
        let unused: Vec<(Path, u64)> = files.into_iter().filter(|(it, _)| is_unused(it)).collect();
        let freed = unused.iter().map(|(_, bytes)| bytes).sum();
        let bar = super::bytes_bar("deleted", freed);
        for some in unused.chunks(AT_ONCE) {
            self.mark().await?;
            try_join_all(some.iter().map(|(path, _)| self.target.remove(path))).await?;
            bar.inc(some.iter().map(|(_, bytes)| bytes).sum());
        }
        if let Some(folder) = self.target.folder.as_ref().filter(|_| !is_any_running) {
            remove_half_written(&folder.join(FILES));
        }
        for (name, folder) in doomed {
            self.mark().await?;
            for node in &folder.manifests {
                self.target.remove(&manifest_path(&name, node)).await?;
            }
            self.target.remove(&plan_path(&name)).await?;
        }
        Ok(freed)
    }

    async fn mark(&mut self) -> anyhow::Result<()> {
        self.steps += 1;
        self.target.put(&self.marker, self.steps.to_string().into()).await
    }
}

/// Deletes the temporary files that a killed `create` has left in a folder. Their names end in `#` and a number, and
/// no list shows them. If that fails, the next deletion tries again.
fn remove_half_written(files: &std::path::Path) {
    let entries =
        |folder: &std::path::Path| std::fs::read_dir(folder).into_iter().flatten().flatten();
    for file in entries(files).flat_map(|node| entries(&node.path())) {
        let name = file.file_name().to_string_lossy().into_owned();
        if name.rsplit_once('#').is_some_and(|(_, number)| number.parse::<u32>().is_ok()) {
            drop(std::fs::remove_file(file.path()));
        }
    }
}

/// Waits until no command deletes files.
pub(super) async fn wait_for_deletions(target: &BackupTarget) -> anyhow::Result<()> {
    let mut unchanged_since = BTreeMap::new();
    loop {
        let markers = target.list(MARKERS).await?;
        if markers.is_empty() {
            return Ok(());
        }
        if unchanged_since.is_empty() {
            tell!("starling: waiting for another command that deletes a backup");
        }
        for marker in markers {
            let version = (marker.location.clone(), marker.last_modified, marker.e_tag);
            if unchanged_since.entry(version).or_insert_with(Instant::now).elapsed() > MARKER_LASTS
            {
                target.remove(&marker.location).await?;
            }
        }
        sleep(Duration::from_millis(500)).await;
    }
}
