//! The names of a history's files. A listing alone shows their order, missing files, and the times that they cover.
//!
//! ```text
//! NUMBER-changes-FOLLOWED-FROM-UNTIL-PREVIOUS-CHECKSUM    or `reset`, if it begins a copy of all keys
//! NUMBER-copy-REPLACED-PART-PREVIOUS-CHECKSUM             or `lastcopy`
//! ```

use std::fmt;

use serde::{Deserialize, Serialize};

/// Identifies a file. Two followers may give two files the same number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FileId {
    pub number: u64,
    pub checksum: u64,
}

/// A time without gaps, from one mark to another. Both ends are included, and are in ms since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimeSpan {
    pub from_ms: u64,
    pub until_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileName {
    pub id: FileId,
    /// The checksum of its predecessor.
    pub previous: u64,
    pub kind: FileKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    Changes {
        /// It needs no earlier file.
        is_reset: bool,
        /// How long followers had run on this history. Unlike a date, this can't make a file look older than it is.
        followed_ms: u64,
        /// Begins at the last mark of an earlier file, unless a gap lies between. `None` if it has no mark.
        span: Option<TimeSpan>,
    },
    /// A part of the state after the file `replaces`. The parts are numbered from 1, and have each key once.
    Copy { replaces: FileId, is_last: bool },
}

impl FileName {
    /// Names the successor of a file. The checksum covers the folder and the name too, so a moved file counts as damaged.
    pub fn after(previous: FileId, kind: FileKind, folder: &str, content: &[u8]) -> Self {
        let id = FileId { number: previous.number + 1, checksum: 0 };
        let mut name = Self { id, previous: previous.checksum, kind };
        let (mut hasher, mut checksum) = (blake3::Hasher::new(), [0; 8]);
        hasher
            .update(format!("{folder}/{name}").as_bytes())
            .update(content)
            .finalize_xof()
            .fill(&mut checksum);
        name.id.checksum = u64::from_be_bytes(checksum);
        name
    }

    pub fn matches(&self, folder: &str, content: &[u8]) -> bool {
        Self::after(self.predecessor(), self.kind, folder, content) == *self
    }

    /// `None` for a foreign file.
    pub fn parse(text: &str) -> Option<Self> {
        let hex = |text| u64::from_str_radix(text, 16).ok();
        let [first, kind, ref middle @ .., previous, checksum] =
            text.split('-').collect::<Vec<_>>()[..]
        else {
            return None;
        };
        let (number, kind) = match *middle {
            [followed, from, until] => {
                let span = TimeSpan { from_ms: from.parse().ok()?, until_ms: until.parse().ok()? };
                let (followed_ms, span) =
                    (followed.parse().ok()?, (span.until_ms > 0).then_some(span));
                (first, FileKind::Changes { is_reset: kind == "reset", followed_ms, span })
            }
            [replaced, part] => {
                let replaces = FileId { number: first.parse().ok()?, checksum: hex(replaced)? };
                (part, FileKind::Copy { replaces, is_last: kind == "lastcopy" })
            }
            _ => return None,
        };
        let id = FileId { number: number.parse().ok()?, checksum: hex(checksum)? };
        let name = Self { id, previous: hex(previous)?, kind };
        (id.number > 0 && name.to_string() == text).then_some(name)
    }

    pub const fn predecessor(&self) -> FileId {
        FileId { number: self.id.number - 1, checksum: self.previous }
    }

    pub const fn is_reset(&self) -> bool {
        matches!(self.kind, FileKind::Changes { is_reset: true, .. })
    }

    /// For a part of a copy: the last file that the copy replaces.
    pub const fn replaces(&self) -> Option<FileId> {
        match self.kind {
            FileKind::Changes { .. } => None,
            FileKind::Copy { replaces, .. } => Some(replaces),
        }
    }

    pub const fn span(&self) -> Option<TimeSpan> {
        match self.kind {
            FileKind::Changes { span, .. } => span,
            FileKind::Copy { .. } => None,
        }
    }

    pub const fn followed_ms(&self) -> u64 {
        match self.kind {
            FileKind::Changes { followed_ms, .. } => followed_ms,
            FileKind::Copy { .. } => 0,
        }
    }

    /// Sorts older files first. A copy comes right after the files that it replaces.
    pub fn rank(&self) -> (u64, bool) {
        self.replaces().map_or((self.id.number, false), |replaced| (replaced.number, true))
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let number = self.id.number;
        match self.kind {
            FileKind::Changes { is_reset, followed_ms, span } => {
                let kind = if is_reset { "reset" } else { "changes" };
                let TimeSpan { from_ms, until_ms } = span.unwrap_or_default();
                write!(f, "{number:010}-{kind}-{followed_ms}-{from_ms}-{until_ms}")?;
            }
            FileKind::Copy { replaces, is_last } => {
                let kind = if is_last { "lastcopy" } else { "copy" };
                write!(f, "{:010}-{kind}-{:016x}-{number:06}", replaces.number, replaces.checksum)?;
            }
        }
        write!(f, "-{:016x}-{:016x}", self.previous, self.id.checksum)
    }
}
