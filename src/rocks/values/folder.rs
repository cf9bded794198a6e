//! The names of value files, and the calls to the file system.

use std::fmt;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;

use rand::TryRng as _;
use rand::rngs::SysRng;
use rustix::fs::{AtFlags, Dir, Mode, OFlags, fstat, linkat, openat, statat, unlinkat};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

const EXTENSION: &str = ".values";

/// Names a value file. It is random, so that no name is used twice, even after a file was lost or a disk was restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct FileId(pub(super) [u8; 8]);

impl FileId {
    pub(super) fn draw() -> io::Result<Self> {
        Ok(Self(SysRng.try_next_u64().map_err(io::Error::other)?.to_be_bytes()))
    }

    /// `None` if this is not the name of a value file.
    pub(super) fn of_name(name: &str) -> Option<Self> {
        let id = Self(u64::from_str_radix(name.strip_suffix(EXTENSION)?, 16).ok()?.to_be_bytes());
        (id.to_string() == name).then_some(id)
    }
}

/// Whether a file of a store or of a checkpoint is a value file, which holds large records.
pub fn is_value_file(name: &str) -> bool {
    FileId::of_name(name).is_some()
}

/// Writes the file's name.
impl fmt::Display for FileId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}{EXTENSION}", u64::from_be_bytes(self.0))
    }
}

/// A directory that is held open. If it were addressed by its path, moving it would make all large records look lost.
pub(super) struct Folder(File);

impl Folder {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        File::open(path).map(Self)
    }

    /// All value files with their sizes.
    pub(super) fn list(&self) -> io::Result<Vec<(FileId, u64)>> {
        let mut files = Vec::new();
        for entry in Dir::read_from(&self.0)? {
            if let Some(file) = entry?.file_name().to_str().ok().and_then(FileId::of_name) {
                files.push((file, self.size_of(file)?));
            }
        }
        Ok(files)
    }

    /// 0 if the file is missing or unreadable.
    pub(super) fn size_of(&self, file: FileId) -> io::Result<u64> {
        match statat(&self.0, file.to_string(), AtFlags::empty()) {
            Err(error) if error == Errno::NOENT || is_bad_sector(&error.into()) => Ok(0),
            found => Ok(found?.st_size.unsigned_abs()),
        }
    }

    /// Whether an open file is still here under its name, and has this length.
    pub(super) fn has(&self, file: FileId, open: &File, bytes: u64) -> bool {
        let named = statat(&self.0, file.to_string(), AtFlags::empty());
        matches!((named, fstat(open)), (Ok(named), Ok(open)) if named.st_ino == open.st_ino && named.st_size.unsigned_abs() == bytes)
    }

    /// Whether a file has another name, as in a checkpoint. Removing it would then free nothing.
    pub(super) fn is_shared(&self, file: FileId) -> bool {
        statat(&self.0, file.to_string(), AtFlags::empty()).is_ok_and(|found| found.st_nlink > 1)
    }

    pub(super) fn read(&self, file: FileId) -> io::Result<File> {
        let flags = OFlags::RDONLY | OFlags::CLOEXEC;
        Ok(openat(&self.0, file.to_string(), flags, Mode::empty())?.into())
    }

    /// Creates a file whose name is durable.
    pub(super) fn create(&self, file: FileId) -> io::Result<File> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let created = openat(&self.0, file.to_string(), flags, Mode::from_raw_mode(0o644))?;
        super::step_done();
        self.0.sync_all()?;
        Ok(created.into())
    }

    /// Does nothing if the file is missing.
    pub(super) fn link(&self, file: FileId, into: &Self) -> io::Result<()> {
        let name = file.to_string();
        unless_missing(linkat(&self.0, &name, &into.0, &name, AtFlags::empty()))
            .map_err(|error| io::Error::new(error.kind(), format!("{name}: {error}")))
    }

    /// Does nothing if the file is missing. If a power cut brings the file back, the next sweep removes it again.
    pub(super) fn remove(&self, file: FileId) -> io::Result<()> {
        unless_missing(unlinkat(&self.0, file.to_string(), AtFlags::empty()))
    }
}

fn unless_missing(done: rustix::io::Result<()>) -> io::Result<()> {
    if done == Err(Errno::NOENT) { Ok(()) } else { Ok(done?) }
}

/// Whether a read has failed because the file is missing, too short or changed.
pub(super) fn is_damage(error: &io::Error) -> bool {
    is_absence(error) || error.kind() == ErrorKind::InvalidData
}

/// Whether a read has failed because the file is missing or too short.
pub(super) fn is_absence(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof)
}

/// Whether a read may have failed because of a bad sector or a damaged file system. A disk that is away for a moment
/// gives the same errors.
pub(super) fn is_bad_sector(error: &io::Error) -> bool {
    const OTHERS: [Errno; 6] =
        [Errno::NOENT, Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::ACCESS, Errno::PERM];
    Errno::from_io_error(error).is_some_and(|error| !OTHERS.contains(&error))
}
