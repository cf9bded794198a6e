//! The local folder of a restore. It has the nodes' checkpoints and the progress, so that an interrupted restore continues.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use futures_util::{TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::catalog::file_path;
use super::target::{BackupTarget, create_private};
use starling_api::checkpoints::{Manifest, SavedFile};
use starling_server::backup::hashes;
use starling_types::{Bucket, NodeId};

const FOLDER_PREFIX: &str = "starling-restore-";

/// After so long, a restore is a new one: what it has written may have been deleted since.
const LONGEST_BREAK: Duration = Duration::from_secs(24 * 3_600);

/// How often the progress is stored.
const KEEP_EVERY: Duration = Duration::from_secs(1);

/// How many files are fetched at once.
const AT_ONCE: usize = 4;

/// How far a restore is. Buckets are restored in the order of their names.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct RestoredUpTo {
    pub bucket: Bucket,
    /// How many of its first keys are written.
    pub keys: u64,
}

/// See the module's head.
pub(super) struct Workspace {
    pub folder: PathBuf,
    progress: PathBuf,
    kept_at: Instant,
    _lock: File,
}

impl Workspace {
    /// Opens the folder of the restore that `identity` describes. Deletes the folders of restores that were given up.
    /// `selection` describes what else decides which keys are written. With another one, only the files are used again.
    pub(super) fn open(
        parent: Option<&Path>,
        identity: &str,
        selection: &str,
    ) -> anyhow::Result<Self> {
        let variable = |name| std::env::var_os(name).filter(|it| !it.is_empty()).map(PathBuf::from);
        let parent = (parent.map(Path::to_owned).or_else(|| variable("XDG_CACHE_HOME")))
            .or_else(|| Some(variable("HOME")?.join(".cache")))
            .context("HOME is not set; name a folder for temporary files with --work-dir")?;
        remove_abandoned(&parent);
        let hash = |text: &str| format!("{:016x}", xxh3_64(text.as_bytes()));
        let folder = parent.join(format!("{FOLDER_PREFIX}{}", hash(identity)));
        let progress = folder.join(format!("progress-{}", hash(selection)));
        create_private(&folder).context("name another folder with --work-dir")?;
        let lock = File::open(&folder)?;
        lock.try_lock().map_err(|_| anyhow!("the same restore is running already"))?;
        Ok(Self { folder, progress, kept_at: Instant::now(), _lock: lock })
    }

    /// Puts each node's checkpoint into a folder, and checks all its files. Returns the folders.
    pub(super) async fn fetch(
        &self,
        target: &BackupTarget,
        manifests: &[(NodeId, Manifest)],
    ) -> anyhow::Result<Vec<(NodeId, PathBuf)>> {
        let (mut folders, mut files) = (Vec::new(), Vec::new());
        for (node, manifest) in manifests {
            let folder = self.folder.join("nodes").join(node.as_str());
            create_private(&folder)?;
            files.extend(manifest.files.iter().map(|file| (node, file, folder.join(&file.name))));
            folders.push((node.clone(), folder));
        }
        let bar = &super::bytes_bar("read", files.iter().map(|(_, file, _)| file.bytes).sum());
        let fetched = stream::iter(files.into_iter().map(anyhow::Ok)).try_for_each_concurrent(
            AT_ONCE,
            |(node, file, local)| async move {
                fetch_file(target, node, file, &local).await?;
                bar.inc(file.bytes);
                Ok(())
            },
        );
        fetched.await.map(|()| folders)
    }

    /// How far an earlier command has come.
    pub(super) fn progress(&self) -> Option<RestoredUpTo> {
        serde_json::from_slice(&fs::read(&self.progress).ok()?).ok()
    }

    /// Stores the progress, unless that was done a moment ago.
    pub(super) fn keep_now_and_then(&mut self, progress: &RestoredUpTo) {
        if self.kept_at.elapsed() >= KEEP_EVERY {
            self.keep(progress);
        }
    }

    /// Stores the progress. If that fails, the next command writes some keys again.
    pub(super) fn keep(&mut self, progress: &RestoredUpTo) {
        self.kept_at = Instant::now();
        let (new, path) = (self.progress.with_extension("new"), &self.progress);
        let progress = serde_json::to_vec(progress).expect("a name and a number");
        drop(fs::write(&new, progress).and_then(|()| fs::rename(new, path)));
    }

    /// Deletes the folder.
    pub(super) fn remove(self) -> anyhow::Result<()> {
        let removed = fs::remove_dir_all(&self.folder);
        removed.with_context(|| format!("can't delete {}", self.folder.display()))
    }
}

/// Downloads a file from S3, or links to it in a folder. A sound file of an earlier command stays.
async fn fetch_file(
    target: &BackupTarget,
    node: &NodeId,
    file: &SavedFile,
    local: &Path,
) -> anyhow::Result<()> {
    let is_sound = async || {
        let local = local.to_owned();
        let hash = spawn_blocking(move || hashes::of_file(&local)).await;
        matches!(hash, Ok(Ok(hash)) if hash == file.hash)
    };
    if is_sound().await {
        return Ok(());
    }
    // It may be a link, through which a write would change a backup.
    drop(fs::remove_file(local));
    let path = file_path(node, file);
    let stored = match &target.folder {
        Some(folder) => tokio::fs::symlink(folder.join(path.as_ref()), local).await,
        None => match target.get(&path).await? {
            Some(content) => tokio::fs::write(local, content).await,
            None => Ok(()),
        },
    };
    stored.with_context(|| format!("can't write {}; see --work-dir", local.display()))?;
    ensure!(
        is_sound().await,
        "{} is missing or damaged; --without {node} restores from the other nodes",
        target.shown(&path)
    );
    Ok(())
}

/// Deletes the folders that no restore has used for [`LONGEST_BREAK`]. One that can't be deleted stays.
fn remove_abandoned(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let changed = entry.metadata().and_then(|found| found.modified());
        if entry.file_name().to_string_lossy().starts_with(FOLDER_PREFIX)
            && changed.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > LONGEST_BREAK))
            && File::open(entry.path()).is_ok_and(|folder| folder.try_lock().is_ok())
        {
            drop(fs::remove_dir_all(entry.path()));
        }
    }
}
