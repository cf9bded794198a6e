//! Whether a store takes writes, and what has to be known to reopen one that does not.

use std::io;

use bytes::Bytes;

use super::{EngineError, Space};

/// Whether a store takes writes now. Reads go on in all of these states, as far as the disk answers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Health {
    /// The store takes writes.
    #[default]
    Sound,
    /// The disk has no room for them: no bytes, no inodes, or a quota is used up.
    NoRoom(EngineError),
    /// Writes fail for another reason.
    Failing(EngineError),
    /// A write has begun and does not end.
    Hanging,
}

impl Health {
    /// What a failed write says about the disk.
    #[doc(hidden)]
    pub fn of_failure(error: &io::Error) -> Self {
        let cause = EngineError::new(error);
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::NoRoom(cause),
            _ => Self::Failing(cause),
        }
    }

    /// Classifies an error of the engine, which reports the system's error only as text.
    #[doc(hidden)]
    pub fn of_text(cause: EngineError) -> Self {
        let text = cause.to_string();
        let says = |system: &str| text.contains(system);
        match says("No space left on device") || says("Disk quota exceeded") {
            true => Self::NoRoom(cause),
            false => Self::Failing(cause),
        }
    }
}

/// With less free space than this, in bytes, a disk counts as full. `floor` is the least that the operator wants; 0: the disk
/// is never full. Half of it has to be left once all that was written lately is compacted ([`Store::compaction_bytes`]).
///
/// [`Store::compaction_bytes`]: super::Store::compaction_bytes
pub fn least_free_bytes(floor: u64, compaction_bytes: u64) -> u64 {
    if floor == 0 { 0 } else { floor.max(floor / 2 + compaction_bytes) }
}

/// A store that refuses writes until it is reopened, and that reopening will repair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broken {
    /// Why the last write failed.
    pub cause: EngineError,
    /// The number of the damaged data file, if that is the reason.
    pub damaged: Option<u64>,
}

/// A key range whose damaged data file was replaced by what could be read of it. Values may be missing, and
/// overwritten or deleted ones may be back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Doubtful {
    /// Where the keys are.
    pub space: Space,
    /// The first of them.
    pub first: Bytes,
    /// The last of them, inclusive.
    pub last: Bytes,
}
