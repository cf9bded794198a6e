//! Whether a store accepts writes, and the information needed to reopen a broken store.

use std::io;

use bytes::Bytes;

use super::{EngineError, Space};

/// Whether a store accepts writes now. Reads continue in all of these states, as long as the disk responds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Health {
    /// The store accepts writes.
    #[default]
    Sound,
    /// The disk is full: it is out of space or inodes, or a quota is used up.
    NoRoom(EngineError),
    /// Writes fail for another reason.
    Failing(EngineError),
    /// A write has begun and does not end.
    Hanging,
}

impl Health {
    /// Classifies the error of a failed write.
    pub fn of_failure(error: &io::Error) -> Self {
        let cause = EngineError::new(error);
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::NoRoom(cause),
            _ => Self::Failing(cause),
        }
    }

    /// Classifies an error of the engine, which reports the system's error only as text.
    pub fn of_text(cause: EngineError) -> Self {
        let text = cause.to_string();
        let says = |system: &str| text.contains(system);
        match says("No space left on device") || says("Disk quota exceeded") {
            true => Self::NoRoom(cause),
            false => Self::Failing(cause),
        }
    }
}

/// The free space in bytes below which a disk counts as full. `floor` is the configured minimum; 0 disables the check.
/// The threshold rises above `floor` if necessary, so that half of `floor` is still free after recent writes are
/// compacted ([`Store::compaction_bytes`]).
///
/// [`Store::compaction_bytes`]: super::Store::compaction_bytes
pub fn least_free_bytes(floor: u64, compaction_bytes: u64) -> u64 {
    if floor == 0 { 0 } else { floor.max(floor / 2 + compaction_bytes) }
}

/// A failure that reopening the store will repair: writes are refused, or a read has hit a damaged data file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broken {
    /// The error of the failed write or read.
    pub cause: EngineError,
    /// The number of the damaged data file, if that is the reason.
    pub damaged: Option<u64>,
}

/// The key range of a damaged data file, after the file was rebuilt from its readable parts. In this range, values may
/// be missing, and overwritten or deleted values may have reappeared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Doubtful {
    pub space: Space,
    pub first: Bytes,
    /// The last key, inclusive.
    pub last: Bytes,
}
