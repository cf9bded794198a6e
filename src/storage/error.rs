//! The errors of a store, with one enum per operation.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::Space;
use super::files::PERMISSION_CURE;

/// On Linux, the path of an open folder is this text and the number of its descriptor.
pub const HELD_FOLDERS: &str = "/proc/self/fd/";

/// The error message of the storage engine or the operating system. Shared, because one failed write fails every batch
/// of its group commit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct EngineError(Arc<str>);

impl EngineError {
    /// Makes paths through a descriptor relative to the data directory, because they mean nothing to an operator.
    pub fn new(cause: &impl ToString) -> Self {
        let cause = cause.to_string();
        let mut parts = cause.split(HELD_FOLDERS);
        let mut text = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            text.push('.');
            text.push_str(part.trim_start_matches(|it: char| it.is_ascii_digit()));
        }
        Self(text.into())
    }
}

/// Why a commit failed. The caller has to know whether the batch may have been applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommitError {
    /// Nothing of the batch was written, and nothing will be.
    #[error("nothing was written: {cause}")]
    NotApplied {
        /// The reason, which shows whether a retry can help.
        cause: NotAppliedCause,
    },
    /// The batch is on disk either whole or not at all, and may become visible after a restart. A retry with the same
    /// store rarely helps: after a failed write, RocksDB refuses all writes until it is reopened, unless the disk was
    /// full.
    #[error("the write failed and may or may not be there after a restart: {cause}")]
    Unknown {
        #[source]
        cause: EngineError,
    },
}

/// Why a store did not even try to write a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotAppliedCause {
    /// The store was closed. No retry helps.
    #[error("the store is closed")]
    Closed,
    /// The commit queue is full. A later retry may succeed.
    #[error("the store's queue is full: the disk does not keep up")]
    QueueFull,
}

impl CommitError {
    /// The store was closed before the batch was submitted.
    pub const CLOSED: Self = Self::NotApplied { cause: NotAppliedCause::Closed };

    /// The batch may have been written.
    pub fn may_be_applied(&self) -> bool {
        matches!(self, Self::Unknown { .. })
    }
}

/// Why a read failed. The key may or may not exist.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// A checksum of the engine failed: the data must not be served. No retry helps.
    #[error("corrupt data in {space:?}: {cause}")]
    Corrupt {
        space: Space,
        #[source]
        cause: EngineError,
    },
    /// The disk or the engine failed. A retry may help.
    #[error("reading {space:?} failed: {cause}")]
    Io {
        space: Space,
        #[source]
        cause: EngineError,
    },
    /// The store was closed. No retry helps.
    #[error("the store is closed")]
    Closed,
}

/// Why a data directory can't be opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// Another process, or another store in this process, uses the directory.
    #[error(
        "{dir} is in use by another process; stop that node, or give this one a `data_dir` of its \
         own", dir = dir.display()
    )]
    Locked { dir: PathBuf },
    /// The file system can't lock files, so nothing would keep two nodes out of one directory.
    #[error(
        "{dir} is on a file system that can't lock files ({cause}); keep `data_dir` on a local disk, or \
         mount this one with locks (for NFS: with `lockd` running, and without `nolock`)",
        dir = dir.display()
    )]
    NoLocks {
        dir: PathBuf,
        #[source]
        cause: EngineError,
    },
    /// RocksDB found a file corrupt.
    #[error(
        "the data in {dir} is damaged and was not opened: {cause}. If files are missing, put them back, \
         and start again. Otherwise keep a copy of the directory. If other nodes have its \
         keys, `starling server --rebuild`, with this node's settings, empties it and copies \
         all data from the other replicas", dir = dir.display()
    )]
    Corrupt {
        dir: PathBuf,
        /// Names the file and its defect.
        #[source]
        cause: EngineError,
    },
    /// A file lies on a bad sector.
    #[error(
        "{dir} can't be read: {cause}. The disk fails: give this node a `data_dir` on another one; then \
         `starling server --rebuild`, with its other settings, copies all data from the other replicas",
        dir = dir.display()
    )]
    Unreadable {
        dir: PathBuf,
        /// Names the file.
        #[source]
        cause: EngineError,
    },
    /// The directory was written by a newer release.
    #[error(
        "{dir} was written by a newer release ({cause}); start that release, or restore a backup \
         made before the upgrade", dir = dir.display()
    )]
    Newer {
        dir: PathBuf,
        /// Names the part that this release does not know.
        #[source]
        cause: EngineError,
    },
    /// The system refused: permissions, a full or failing disk, too many open files.
    #[error(
        "{dir} can't be opened: {cause}; check that it is writable and belongs to the node's user (`chown -R`), that \
         the disk has room, and the limit of open files (`ulimit -n`)", dir = dir.display()
    )]
    Io {
        dir: PathBuf,
        #[source]
        cause: EngineError,
    },
    /// This process may not use one of the files.
    #[error("{} has a wrong owner or mode: {PERMISSION_CURE}", dir.join(file).display())]
    Forbidden { dir: PathBuf, file: String },
    /// One store was copied over another one.
    #[error(
        "{dir} has files of two stores, or of two states of one store: {file} does not fit. Nothing was deleted. Move \
         this directory away and keep it, and copy the node's files into an empty one while the node is stopped. If you have \
         added only {file}, move it out instead", dir = dir.display()
    )]
    Mixed { dir: PathBuf, file: String },
    /// A folder was mounted or renamed over the directory's path while it was in use.
    #[error(
        "{dir} is no longer the folder in which this node has started: a disk was mounted or unmounted, or folders \
         were renamed. Check that it has this node's data now, and start the node again. If the node has taken writes, \
         they are in the earlier folder: see \"A disk is mounted late\" in docs/topology.md", dir = dir.display()
    )]
    Replaced { dir: PathBuf },
}

impl OpenError {
    /// Names the directory by another path.
    #[must_use]
    pub fn in_dir(mut self, path: &Path) -> Self {
        let (Self::Locked { dir }
        | Self::NoLocks { dir, .. }
        | Self::Corrupt { dir, .. }
        | Self::Unreadable { dir, .. }
        | Self::Newer { dir, .. }
        | Self::Io { dir, .. }
        | Self::Forbidden { dir, .. }
        | Self::Mixed { dir, .. }
        | Self::Replaced { dir }) = &mut self;
        *dir = path.into();
        self
    }
}
