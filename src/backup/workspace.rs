//! The local folder of a restore, an undo or a follower. It has downloads, temporary files, and the notes with which an
//! interrupted command continues.

use std::cell::{Cell, OnceCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use xxhash_rust::xxh3::xxh3_64;

use super::catalog::file_path;
use super::target::{BackupTarget, create_private};
use starling_admin::note;
use starling_admin::progress::Work;
use starling_api::checkpoints::{Manifest, SavedFile};
use starling_server::backup::ScratchMap;
use starling_server::backup::hashes;
use starling_types::{Bucket, NodeId};

const FOLDER_PREFIX: &str = "starling-restore-";

/// The file with a [`BegunRestore`].
const BEGUN: &str = "begun";

/// The file that identifies the moment of each source bucket.
const MOMENTS: &str = "buckets";

/// A restore counts as abandoned after a pause of this length.
const LONGEST_BREAK: Duration = Duration::from_hours(24);

/// How many files are fetched at once.
const AT_ONCE: usize = 4;

/// A restore that has begun to change a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BegunRestore {
    pub backup: String,
    pub cluster_id: String,
    /// Set if the restore writes to a single bucket.
    pub destination: Option<Bucket>,
    /// Set if it restores a moment: the prefix of its keys, which may be empty.
    pub moment_prefix: Option<Vec<u8>>,
}

impl BegunRestore {
    /// Whether it restores a moment into this cluster, and may write keys with this prefix.
    fn overlaps(&self, cluster_id: &str, prefix: &[u8]) -> bool {
        self.cluster_id == cluster_id
            && self
                .moment_prefix
                .as_ref()
                .is_some_and(|it| it.starts_with(prefix) || prefix.starts_with(it))
    }
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BucketProgress {
    /// It holds until the bucket is dropped again.
    Restore { stage: RestoreStage, last_drop: u64 },
    /// An undo has handled all keys up to `done`, and may have written those up to `begun`.
    UpTo { done: Vec<u8>, begun: Vec<u8> },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RestoreStage {
    Begun,
    /// The bucket has its properties except `changes`, and all keys except deleted and refused ones.
    LacksKeys,
    Finished,
}

#[derive(Debug, thiserror::Error)]
#[error("the same command is running already")]
pub(crate) struct InUse;

pub struct Workspace {
    folder: PathBuf,
    has_downloads: Cell<bool>,
    _lock: File,
}

impl Workspace {
    /// Opens the folder of the restore that `identity` describes. Deletes the folders of restores that were given up.
    pub fn open(parent: Option<&Path>, identity: &str) -> anyhow::Result<Self> {
        let variable = |name| std::env::var_os(name).filter(|it| !it.is_empty()).map(PathBuf::from);
        let parent = (parent.map(Path::to_owned).or_else(|| variable("XDG_CACHE_HOME")))
            .or_else(|| Some(variable("HOME")?.join(".cache")))
            .context("HOME is not set; name a folder for temporary files with --work-dir")?;
        remove_abandoned(&parent);
        let folder = parent.join(format!("{FOLDER_PREFIX}{:016x}", xxh3_64(identity.as_bytes())));
        create_private(&folder).context("name another folder with --work-dir")?;
        let lock = File::open(&folder)?;
        match lock.try_lock() {
            Err(TryLockError::WouldBlock) => return Err(InUse.into()),
            locked => locked
                .with_context(|| format!("can't lock {}; see --work-dir", folder.display()))?,
        }
        Ok(Self { folder, has_downloads: Cell::new(false), _lock: lock })
    }

    /// Puts each node's checkpoint into a folder, and checks all its files. Returns the folders.
    pub async fn fetch(
        &self,
        target: &BackupTarget,
        manifests: &[(NodeId, Manifest)],
    ) -> anyhow::Result<Vec<(NodeId, PathBuf)>> {
        self.has_downloads.set(target.folder().is_none());
        let mut folders = Vec::new();
        let mut files = Vec::new();
        for (node, manifest) in manifests {
            let folder = self.folder.join("nodes").join(node.as_str());
            create_private(&folder)?;
            files.extend(manifest.files.iter().map(|file| (node, file, folder.join(&file.name))));
            folders.push((node.clone(), folder));
        }
        let bar = &target
            .progress
            .meter(Work::Bytes("read", files.iter().map(|(_, file, _)| file.bytes).sum()));
        // A failure does not cancel running fetches: a cancelled fetch could still create its file while the folder is
        // being deleted.
        let failure = OnceCell::new();
        let files = files.into_iter().take_while(|_| failure.get().is_none());
        let fetched =
            stream::iter(files).for_each_concurrent(AT_ONCE, async |(node, file, local)| {
                match fetch_file(target, node, file, &local).await {
                    Ok(()) => bar.advance(file.bytes),
                    Err(error) => drop(failure.set(error)),
                }
            });
        fetched.await;
        failure.into_inner().map_or(Ok(folders), Err)
    }

    /// Notes that the restore begins to change the cluster.
    pub fn begin(&self, restore: &BegunRestore) -> anyhow::Result<()> {
        self.write(BEGUN, &serde_json::to_string(restore)?)
    }

    fn has_begun(&self) -> bool {
        self.folder.join(BEGUN).exists()
    }

    fn write(&self, name: &str, text: &str) -> anyhow::Result<()> {
        let stored = fs::write(self.folder.join(name), text);
        stored.with_context(|| format!("can't write in {}; see --work-dir", self.folder.display()))
    }

    /// The other restores that have begun and not ended, each with its folder.
    pub fn others(&self) -> Vec<(BegunRestore, PathBuf)> {
        let begun = |folder: PathBuf| {
            Some((serde_json::from_slice(&fs::read(folder.join(BEGUN)).ok()?).ok()?, folder))
        };
        let all = self.folder.parent().into_iter().flat_map(folders_in);
        all.filter(|folder| *folder != self.folder).filter_map(begun).collect()
    }

    /// Deletes the folders of other, unfinished restores, if the restore `own` has overwritten their buckets.
    pub fn remove_replaced(&self, own: &BegunRestore) {
        for (other, folder) in self.others() {
            if other.cluster_id == own.cluster_id
                && (own.destination.is_none() || own.destination == other.destination)
            {
                remove_unless_locked(&folder);
            }
        }
    }

    /// The buckets into which running restores write another moment of the same keys. Empty if `own` restores a backup.
    pub fn rivals(&self, own: &BegunRestore) -> BTreeSet<Bucket> {
        let ours = moments_in(&self.folder);
        let mut rivals = BTreeSet::new();
        for (other, folder) in self.others() {
            if own.moment_prefix.as_ref().is_some_and(|it| other.overlaps(&own.cluster_id, it))
                && is_locked(&folder)
            {
                let differing = moments_in(&folder)
                    .into_iter()
                    .filter(|(source, moment)| ours.get(source) != Some(moment));
                rivals.extend(
                    differing.map(|(source, _)| other.destination.clone().unwrap_or(source)),
                );
            }
        }
        rivals
    }

    /// Keeps interrupted restores of moments from continuing among the keys that this restore begins to write.
    /// `buckets` maps its sources to their destinations.
    pub fn displace_others(
        &self,
        cluster_id: &str,
        prefix: &[u8],
        buckets: &BTreeMap<&Bucket, &Bucket>,
    ) {
        let ours = moments_in(&self.folder);
        for (other, folder) in
            self.others().into_iter().filter(|(it, _)| it.overlaps(cluster_id, prefix))
        {
            let theirs = moments_in(&folder);
            for (&source, &destination) in buckets {
                let is_same_moment =
                    ours.get(source).is_some_and(|it| theirs.get(source) == Some(it));
                match &other.destination {
                    // One of the two restores a part of the other's keys, with the same values.
                    _ if is_same_moment && other.moment_prefix.as_deref() != Some(prefix) => {}
                    None => drop(fs::remove_file(folder.join(progress_name(destination)))),
                    Some(only) if only == destination => remove_unless_locked(&folder),
                    Some(_) => {}
                }
            }
        }
    }

    /// Notes how far the command has come in a bucket.
    pub fn advance(&self, bucket: &Bucket, progress: &BucketProgress) -> anyhow::Result<()> {
        self.write(&progress_name(bucket), &serde_json::to_string(progress)?)
    }

    /// `None` if no run of this command has begun the bucket, or if another restore has displaced it.
    pub fn progress(&self, bucket: &Bucket) -> Option<BucketProgress> {
        let stored = fs::read(self.folder.join(progress_name(bucket))).ok()?;
        serde_json::from_slice(&stored).ok()
    }

    /// Shares the progress that interrupted commands have made with the same work on single buckets. So `--bucket` can
    /// continue a restore of all buckets.
    pub fn adopt_progress(
        &self,
        identities: &BTreeMap<Bucket, String>,
        prefix: &[u8],
    ) -> anyhow::Result<()> {
        for (other, folder) in self.others() {
            if other.moment_prefix.as_deref() != Some(prefix) || is_locked(&folder) {
                continue;
            }
            let theirs = moments_in(&folder);
            for bucket in identities
                .keys()
                .filter(|it| theirs.get(*it) == identities.get(*it) && self.progress(it).is_none())
            {
                // With a link, both commands see when the bucket is finished. The other one may have been displaced.
                drop(fs::hard_link(
                    folder.join(progress_name(bucket)),
                    self.folder.join(progress_name(bucket)),
                ));
            }
        }
        self.write(MOMENTS, &serde_json::to_string(identities)?)
    }

    /// Stores the id of the follower that uses this folder. Returns that of the one before it.
    pub fn replace_owner(&self, id: u64) -> anyhow::Result<Option<u64>> {
        let before =
            fs::read_to_string(self.folder.join("owner")).ok().and_then(|it| it.parse().ok());
        self.write("owner", &id.to_string()).map(|()| before)
    }

    /// Creates an empty map. Only one can exist at a time.
    pub fn scratch(&self) -> anyhow::Result<ScratchMap> {
        // Somebody may have emptied the cache while a follower ran.
        create_private(&self.folder)?;
        ScratchMap::create(&self.folder.join("scratch")).context("see --work-dir")
    }

    pub fn temporary_file(&self) -> anyhow::Result<File> {
        tempfile::tempfile_in(&self.folder).context("can't create a temporary file; see --work-dir")
    }

    /// Keeps the folder so that a later run can resume, if the restore has begun or has downloaded files. Otherwise
    /// deletes it.
    pub fn leave(self, target: &BackupTarget) -> anyhow::Result<()> {
        if !self.has_begun() && !self.has_downloads.get() {
            return self.remove();
        }
        note!(target, "{} stays, so that this restore can continue", self.folder.display());
        Ok(())
    }

    pub fn remove(self) -> anyhow::Result<()> {
        let removed = fs::remove_dir_all(&self.folder);
        removed.with_context(|| format!("can't delete {}", self.folder.display()))
    }
}

/// Reads [`MOMENTS`]. The result is empty for the restore of a backup.
fn moments_in(folder: &Path) -> BTreeMap<Bucket, String> {
    serde_json::from_slice(&fs::read(folder.join(MOMENTS)).unwrap_or_default()).unwrap_or_default()
}

/// Downloads a file from S3, or links to it in a folder. Reuses an undamaged file from an earlier run.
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
    // The file may be a symlink, and writing through it would modify the backup.
    drop(fs::remove_file(local));
    let path = file_path(node, file);
    let stored = match target.folder() {
        Some(folder) => tokio::fs::symlink(folder.join(path.as_ref()), local).await,
        None => match target.get(&path).await? {
            Some(content) => tokio::fs::write(local, content).await,
            None => Ok(()),
        },
    };
    stored.with_context(|| format!("can't write {}; see --work-dir", local.display()))?;
    ensure!(
        is_sound().await,
        "{} is missing or damaged; --without {node} uses the other nodes",
        target.shown(&path)
    );
    Ok(())
}

/// Deletes the folders that no restore has used for [`LONGEST_BREAK`]. One that can't be deleted stays.
fn remove_abandoned(parent: &Path) {
    for folder in folders_in(parent) {
        let changed = folder.symlink_metadata().and_then(|found| found.modified());
        if changed.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > LONGEST_BREAK)) {
            remove_unless_locked(&folder);
        }
    }
}

/// The folders of all restores.
fn folders_in(parent: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    entries
        .filter(|it| it.file_name().to_string_lossy().starts_with(FOLDER_PREFIX))
        .map(|it| it.path())
}

fn remove_unless_locked(folder: &Path) {
    if !is_locked(folder) {
        drop(fs::remove_dir_all(folder));
    }
}

fn is_locked(folder: &Path) -> bool {
    !File::open(folder).is_ok_and(|folder| folder.try_lock().is_ok())
}

fn progress_name(bucket: &Bucket) -> String {
    format!("bucket-{bucket}")
}
