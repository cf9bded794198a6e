//! Holds a data directory open, so that a disk that is later mounted over its path is never touched.
//!
//! RocksDB addresses its files by path, and deletes the data files that it does not know. On Linux it gets a path that
//! leads through the held descriptor. Other systems rely on [`DataFolder::check`] alone.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;

use crate::file_names::{CURRENT, follows_current};
use crate::open::{io_error, sync_dir};
use crate::operator_files::names;
use crate::parking;
use starling_storage::{HELD_FOLDERS, OpenError};

/// The most files that are reported as saved.
const MOST_SAVED: usize = 4;

/// A data directory that is held open until the last clone is dropped.
#[derive(Clone)]
pub struct DataFolder(Arc<HeldFolder>);

struct HeldFolder {
    named: PathBuf,
    held: PathBuf,
    identity: FileIdentity,
    /// The reason why this process has to leave the folder alone.
    abandoned: OnceLock<OpenError>,
    /// The last files that were saved from memory. They are kept here, so that their alarm outlasts a reopening.
    saved: Mutex<Vec<String>>,
    _descriptor: File,
}

/// Tells a file or folder from all others, whatever its name is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileIdentity {
    device: u64,
    inode: u64,
}

impl FileIdentity {
    pub(crate) fn of(metadata: &fs::Metadata) -> Self {
        Self { device: metadata.dev(), inode: metadata.ino() }
    }

    pub(crate) fn at(path: &Path) -> io::Result<Self> {
        Ok(Self::of(&fs::metadata(path)?))
    }
}

impl DataFolder {
    /// Opens a directory, and creates it if necessary. Blocks on the disk.
    ///
    /// # Errors
    /// [`OpenError::Io`].
    pub fn hold(path: &Path) -> Result<Self, OpenError> {
        let failed = |error: io::Error| io_error(path, &error);
        create_durably(path).map_err(failed)?;
        let descriptor = File::open(path).map_err(failed)?;
        let identity = FileIdentity::of(&descriptor.metadata().map_err(failed)?);
        let mut held = PathBuf::from(format!("{HELD_FOLDERS}{}", descriptor.as_raw_fd()));
        if FileIdentity::at(&held).ok() != Some(identity) {
            held = path.into();
        }
        Ok(Self(Arc::new(HeldFolder {
            named: path.into(),
            held,
            identity,
            abandoned: OnceLock::new(),
            saved: Mutex::default(),
            _descriptor: descriptor,
        })))
    }

    /// The path for all calls to the file system. It is valid only while a clone of `self` exists.
    pub fn held(&self) -> &Path {
        &self.0.held
    }

    /// The path that the operator has given, for messages.
    pub fn named(&self) -> &Path {
        &self.0.named
    }

    /// Checks that this process may still use the folder. Blocks on the disk.
    ///
    /// # Errors
    /// The path names another folder, or another store was copied in. The error is final, and the process has to exit.
    /// The store is then never flushed or closed.
    pub fn check(&self) -> Result<(), OpenError> {
        if FileIdentity::at(self.named()).is_ok_and(|found| found != self.0.identity) {
            self.abandon(OpenError::Replaced { dir: self.named().into() });
        }
        self.0.abandoned.get().cloned().map_or(Ok(()), Err)
    }

    /// Whether the folder has a store, or a part of one. Blocks on the disk.
    ///
    /// # Errors
    /// [`OpenError::Io`].
    pub fn has_data(&self) -> Result<bool, OpenError> {
        let names = names(self.held()).map_err(|error| self.error(&error))?;
        Ok(names.iter().any(|name| name == CURRENT || follows_current(name)))
    }

    /// The subfolders into which somebody has put a store. Blocks on the disk.
    pub fn nested_stores(&self) -> Vec<PathBuf> {
        let mut names = names(self.held()).unwrap_or_default();
        names.retain(|name| {
            !name.starts_with(parking::FOLDER) && self.held().join(name).join(CURRENT).exists()
        });
        names.iter().map(|name| self.named().join(name)).collect()
    }

    pub(crate) fn note_saved(&self, name: &str) {
        let mut saved = self.0.saved.lock();
        saved.insert(0, name.into());
        saved.truncate(MOST_SAVED);
    }

    pub(crate) fn saved(&self) -> Vec<String> {
        self.0.saved.lock().clone()
    }

    /// Makes [`Self::check`] fail.
    pub(crate) fn abandon(&self, reason: OpenError) {
        self.0.abandoned.get_or_init(|| reason);
    }

    /// Keeps all other stores out, also before RocksDB takes its own lock. Blocks on the disk.
    ///
    /// # Errors
    /// [`OpenError::Locked`], or the folder can't be read.
    pub fn lock(&self) -> Result<FolderLock, OpenError> {
        let locked = OpenError::Locked { dir: self.named().into() };
        let file = File::open(self.held()).map_err(|error| self.error(&error))?;
        // RocksDB reports a file system without locks.
        if let Err(TryLockError::WouldBlock) = file.try_lock() {
            return Err(locked);
        }
        let lock = FolderLock(file);
        // Releases before 0.6.0 take only RocksDB's lock.
        match File::options().write(true).open(self.held().join("LOCK")) {
            Ok(file) => match fcntl_lock(file, FlockOperation::NonBlockingLockExclusive) {
                Err(Errno::AGAIN | Errno::ACCESS) => Err(locked),
                _ => Ok(lock),
            },
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(lock),
            Err(error) => Err(self.error_of("LOCK", &error)),
        }
    }

    pub(crate) fn error(&self, error: &io::Error) -> OpenError {
        io_error(self.named(), error)
    }

    /// The error of a call for one file.
    pub(crate) fn error_of(&self, name: &str, error: &io::Error) -> OpenError {
        if error.kind() == ErrorKind::PermissionDenied {
            return OpenError::Forbidden { dir: self.named().into(), file: name.into() };
        }
        self.error(&io::Error::other(format!("{name}: {error}")))
    }
}

/// Unlocks a [`DataFolder`] when it is dropped.
pub struct FolderLock(File);

impl Drop for FolderLock {
    fn drop(&mut self) {
        // A child process that is just being started shares the descriptor, and would keep the lock.
        drop(self.0.unlock());
    }
}

/// Creates a directory and its missing parents. A new directory is durable only once its parent is fsynced.
pub(crate) fn create_durably(dir: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = dir.ancestors().take_while(|path| is_missing(path)).collect();
    fs::create_dir_all(dir)?;
    for created in missing {
        let parent = created.parent().filter(|parent| !parent.as_os_str().is_empty());
        sync_dir(parent.unwrap_or(Path::new(".")))?;
    }
    Ok(())
}

/// The empty path stands for the working directory.
fn is_missing(path: &Path) -> bool {
    !path.as_os_str().is_empty() && !path.exists()
}
