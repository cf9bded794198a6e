//! Where backups are stored: a folder, or a bucket of S3.

use std::collections::BTreeSet;
use std::fs::{DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::{Bytes, BytesMut};

use futures_util::StreamExt;
use object_store::local::LocalFileSystem;
use object_store::path::{Path as ObjectPath, PathPart};
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt as _};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use walkdir::os::unix::MetadataExt as _;
use walkdir::{DirEntry, WalkDir};

use super::catalog::{BACKUPS, FILES, is_litter};
use super::history::HISTORY;
use super::s3::{Hanging, S3Call, S3Server};
use starling_admin::errors::WrongUsage;
use starling_admin::private;
use starling_admin::progress::Progress;
use starling_types::shell;

/// How often one object is written. Some servers keep every version, and refuse writes beyond a limit.
pub const MOST_VERSIONS: u64 = 500;

/// An upload that is slower than this, in bytes a second, counts as hanging.
const SLOWEST_UPLOAD: u64 = 256 << 10;

/// A target that is not open yet.
#[derive(Clone, Debug)]
pub struct TargetPlace {
    /// A folder, or `s3://BUCKET/PREFIX`.
    pub target: String,
    /// Without keys for S3, uses the role of this EC2 instance.
    pub instance_role: bool,
    pub progress: Progress,
}

/// An open target.
pub struct BackupTarget {
    pub storage: TargetStorage,
    /// The target as the user typed it.
    pub name: String,
    pub progress: Progress,
}

pub enum TargetStorage {
    Folder(PathBuf, Arc<dyn ObjectStore>),
    S3(S3Server),
}

impl TargetPlace {
    /// Opens the target. A folder has to exist.
    pub fn open(&self) -> anyhow::Result<BackupTarget> {
        let name = self.target.clone();
        let progress = Arc::clone(&self.progress);
        if let Some(place) = name.strip_prefix("s3://") {
            let storage = TargetStorage::S3(S3Server::open(place, self.instance_role, &progress)?);
            return Ok(BackupTarget { storage, name, progress });
        }
        let folder = self.folder()?.canonicalize();
        let folder = folder.with_context(|| format!("can't open the folder {name}"))?;
        anyhow::ensure!(folder.is_dir(), "{name} is not a folder");
        let store = LocalFileSystem::new_with_prefix(&folder)?;
        let store = Arc::new(store.with_fsync(true).with_automatic_cleanup(true));
        Ok(BackupTarget { storage: TargetStorage::Folder(folder, store), name, progress })
    }

    /// Opens the target for new data. A missing folder is created, readable only by its owner. An existing one keeps
    /// its mode, because it may be a mount point or have other files.
    pub fn create(&self) -> anyhow::Result<BackupTarget> {
        if !self.target.starts_with("s3://") {
            create_private(self.folder()?)?;
        }
        let target = self.open()?;
        target.refuse_other_owner()?;
        target.restrict_subfolders()?;
        Ok(target)
    }

    fn folder(&self) -> Result<&Path, WrongUsage> {
        let target = &self.target;
        // Path libraries turn `s3://` into `s3:/`. Reject that, so that the backup does not end up on the local disk.
        let is_mistyped = target.trim_start().split_once(':').is_some_and(|(scheme, rest)| {
            scheme.eq_ignore_ascii_case("s3") || (rest.starts_with('/') && !scheme.contains('/'))
        });
        if target.is_empty() || target.contains("://") || is_mistyped {
            return Err(WrongUsage(format!("{target:?} must be a folder or s3://BUCKET/PREFIX")));
        }
        Ok(Path::new(target))
    }
}

impl BackupTarget {
    /// `None` for S3.
    pub fn folder(&self) -> Option<&Path> {
        match &self.storage {
            TargetStorage::Folder(folder, _) => Some(folder),
            TargetStorage::S3(_) => None,
        }
    }

    /// Refuses to add private files to another user's backups, because that user could no longer use the target.
    fn refuse_other_owner(&self) -> anyhow::Result<()> {
        let Some(root) = self.folder() else { return Ok(()) };
        // A network file system may give new files another owner than the process has. If no file can be made, the
        // first write reports that.
        let Ok(probe) = tempfile::tempfile_in(root) else { return Ok(()) };
        let writer = probe.metadata()?.uid();
        for name in [BACKUPS, FILES, HISTORY] {
            let path = root.join(name);
            let Ok(owner) = path.metadata().map(|found| found.uid()) else { continue };
            anyhow::ensure!(
                owner == writer,
                "{} belongs to user {owner}, and only their owner can read backups. Run this command as that user, with \
                 `sudo -u '#{owner}'`, or take the target over with `sudo chown -R {writer} {}`",
                path.display(),
                shell::quote(root)
            );
        }
        Ok(())
    }

    /// Makes the existing subfolders private. A new backup shares the files that are there, whatever their modes are.
    fn restrict_subfolders(&self) -> anyhow::Result<()> {
        let Some(root) = self.folder() else { return Ok(()) };
        for name in [BACKUPS, FILES, HISTORY] {
            let path = root.join(name);
            let restricted = match File::open(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                opened => opened.and_then(|it| private::restrict(&it, &path, &self.progress)),
            };
            restricted.with_context(|| format!("can't open {}", path.display()))?;
        }
        Ok(())
    }

    /// Creates the subfolder of the target in which an object belongs. The library would rely on the umask, which
    /// does not apply in a folder with a default ACL.
    async fn create_subfolder(&self, object: &ObjectPath) -> std::io::Result<()> {
        let Some(root) = self.folder() else { return Ok(()) };
        let Some((name, _)) = object.as_ref().split_once('/') else { return Ok(()) };
        match tokio::fs::DirBuilder::new().mode(0o700).create(root.join(name)).await {
            Ok(()) => tokio::fs::File::open(root).await?.sync_all().await,
            // The folder exists, or the write that follows reports the cause.
            Err(_) => Ok(()),
        }
    }

    async fn call<T>(
        &self,
        kind: S3Call,
        request: impl AsyncFn(&dyn ObjectStore, Duration) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        match &self.storage {
            TargetStorage::Folder(_, store) => request(&**store, Duration::MAX).await,
            TargetStorage::S3(server) => server.call(kind, request).await,
        }
    }

    /// All objects below a folder.
    pub async fn list(&self, folder: &str) -> anyhow::Result<Vec<ObjectMeta>> {
        let all = self.list_as(folder, Some).await?;
        Ok(if self.folder().is_some() { all } else { without_folders(all, folder) })
    }

    /// Like [`Self::list`], but keeps only what `parse` makes of each object.
    pub async fn list_as<T: Send + 'static>(
        &self,
        folder: &str,
        parse: fn(ObjectMeta) -> Option<T>,
    ) -> anyhow::Result<Vec<T>> {
        let listed = match self.folder().map(Path::to_owned) {
            Some(root) => {
                let folder = root.join(folder);
                spawn_blocking(move || files_below(&root, &folder, parse)).await?
            }
            None => {
                self.call(S3Call::Other, async |store, patience| {
                    let mut objects = store.list(Some(&folder.into()));
                    let mut all = Vec::new();
                    while let Some(object) = within(patience, objects.next()).await? {
                        all.extend(parse(object?));
                    }
                    Ok(all)
                })
                .await
            }
        };
        listed.with_context(|| format!("can't list {}", self.name))
    }

    /// The names of the folders directly below a folder, sorted.
    pub async fn folders(&self, folder: &str) -> anyhow::Result<BTreeSet<String>> {
        let listed = self.call(S3Call::Other, async |store, patience| {
            let Some(root) = self.folder() else {
                let listed =
                    within(patience, store.list_with_delimiter(Some(&folder.into()))).await??;
                return Ok(listed
                    .common_prefixes
                    .iter()
                    .filter_map(|it| Some(it.filename()?.to_owned()))
                    .collect());
            };
            let entries = match std::fs::read_dir(root.join(folder)) {
                Err(error)
                    if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
                {
                    Vec::new()
                }
                entries => entries?.collect::<Result<_, _>>()?,
            };
            Ok(entries
                .iter()
                .filter(|it| it.path().is_dir())
                .filter_map(|it| it.file_name().into_string().ok())
                .collect())
        });
        listed.await.with_context(|| format!("can't list {}", self.name))
    }

    /// Deletes the temporary files that killed uploads have left below a local folder. [`Self::list`] hides them. Errors
    /// are ignored, because the next call tries again.
    pub fn remove_half_written(&self, folder: &str) {
        for file in self
            .folder()
            .into_iter()
            .flat_map(|root| WalkDir::new(root.join(folder)).follow_links(true).max_depth(2))
            .flatten()
        {
            if is_half_written(&file.file_name().to_string_lossy()) {
                drop(std::fs::remove_file(file.path()));
            }
        }
    }

    /// The bytes of an object; `None` if it does not exist.
    pub async fn get(&self, path: &ObjectPath) -> anyhow::Result<Option<Bytes>> {
        let read = self.call(S3Call::Other, async |store, patience| {
            let found = match within(patience, store.get(path)).await? {
                Err(object_store::Error::NotFound { .. }) => return Ok(None),
                found => found?,
            };
            if self.folder().is_some() {
                return Ok(Some(found.bytes().await?));
            }
            let mut pieces = found.into_stream();
            let mut content = BytesMut::new();
            while let Some(piece) = within(patience, pieces.next()).await? {
                content.extend_from_slice(&piece?);
            }
            Ok(Some(content.freeze()))
        });
        read.await.with_context(|| format!("can't read {}", self.shown(path)))
    }

    /// Stores an object. It appears whole or not at all.
    pub async fn put(&self, path: &ObjectPath, bytes: Bytes) -> anyhow::Result<()> {
        let stored = self.call(S3Call::Upload, async |store, patience| {
            self.create_subfolder(path).await?;
            // The library does not report upload progress, so scale the timeout by the size.
            let periods = 1 + bytes.len() as u64 / (30 * SLOWEST_UPLOAD);
            let patience = patience.saturating_mul(periods as u32);
            Ok(within(patience, store.put(path, bytes.clone().into())).await??)
        });
        stored.await.map(drop).with_context(|| format!("can't write {}", self.shown(path)))
    }

    /// Deletes an object, if it exists.
    pub async fn remove(&self, path: &ObjectPath) -> anyhow::Result<()> {
        let removed = self.call(S3Call::Other, async |store, patience| {
            Ok(within(patience, store.delete(path)).await??)
        });
        match removed.await {
            Err(error)
                if matches!(error.downcast_ref(), Some(object_store::Error::NotFound { .. })) =>
            {
                Ok(())
            }
            removed => removed.with_context(|| format!("can't delete {}", self.shown(path))),
        }
    }

    /// Formats an object's full path for messages.
    pub fn shown(&self, path: &ObjectPath) -> String {
        format!("{}/{path}", self.name.trim_end_matches('/'))
    }
}

/// Leaves out the empty objects with which some tools mark a folder in S3.
fn without_folders(mut objects: Vec<ObjectMeta>, listed: &str) -> Vec<ObjectMeta> {
    let parent = |it: &ObjectMeta| Some(it.location.as_ref().rsplit_once('/')?.0.to_owned());
    let folders: BTreeSet<String> =
        objects.iter().filter_map(parent).chain([listed.into()]).collect();
    objects.retain(|it| it.size > 0 || !folders.contains(it.location.as_ref()));
    objects
}

/// Lists a folder of the target at `root`. The library's listing would stop at the first invalid object name, such as
/// the `Icon\r` of macOS. Blocks.
fn files_below<T>(
    root: &Path,
    folder: &Path,
    parse: fn(ObjectMeta) -> Option<T>,
) -> anyhow::Result<Vec<T>> {
    let is_listed = |entry: &DirEntry| {
        let name = entry.file_name().to_str();
        name.is_some_and(|name| {
            PathPart::parse(name).is_ok() && !is_litter(name) && !is_half_written(name)
        })
    };
    let mut all = Vec::new();
    for entry in WalkDir::new(folder).follow_links(true).into_iter().filter_entry(is_listed) {
        let (found, entry) = match entry.and_then(|entry| Ok((entry.metadata()?, entry))) {
            Err(error) if error.io_error().is_some_and(|it| it.kind() == ErrorKind::NotFound) => {
                continue;
            }
            found => found?,
        };
        if found.is_file() {
            all.extend(parse(ObjectMeta {
                location: ObjectPath::parse(entry.path().strip_prefix(root)?.to_string_lossy())?,
                last_modified: found.modified()?.into(),
                size: found.len(),
                e_tag: Some(found.ino().to_string()),
                version: None,
            }));
        }
    }
    Ok(all)
}

/// Whether this is the temporary file of an upload into a folder. Its name ends in `#` and a number.
fn is_half_written(name: &str) -> bool {
    name.rsplit_once('#').is_some_and(|(_, number)| number.parse::<u32>().is_ok())
}

pub(super) async fn within<T>(
    patience: Duration,
    work: impl Future<Output = T>,
) -> Result<T, Hanging> {
    timeout(patience, work).await.map_err(|_| Hanging)
}

/// Creates a folder that only its owner can read, unless it exists.
pub fn create_private(folder: &Path) -> anyhow::Result<()> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(folder);
    created.with_context(|| format!("can't create the folder {}", folder.display()))
}
