//! The names of a history's files. A listing alone shows their order, missing files, and the times that they cover.
//!
//! ```text
//! NUMBER-changes-FOLLOWED-FROM-UNTIL-PREVIOUS-CHECKSUM    or `reset`, if it begins a copy of all keys
//! NUMBER-copy-REPLACED-PART-PREVIOUS-CHECKSUM             or `lastcopy`
//! NUMBER-pack-FOLLOWED-FROM-UNTIL-FIRST-OWN-PREVIOUS-CHECKSUM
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
    /// The changes and marks of several files. It has the id of the last one, and the predecessor of the first one.
    Pack {
        /// The number of the first file.
        first: u64,
        followed_ms: u64,
        span: Option<TimeSpan>,
        /// The checksum of the pack itself.
        checksum: u64,
    },
}

impl FileName {
    /// Names the successor of a file. The checksum covers the folder and the name too, so a moved file counts as damaged.
    pub fn after(previous: FileId, kind: FileKind, folder: &str, content: &[u8]) -> Self {
        let id = FileId { number: previous.number + 1, checksum: 0 };
        let mut name = Self { id, previous: previous.checksum, kind };
        name.id.checksum = name.checksum_with(folder, content);
        name
    }

    /// Names the pack of the files from `first` to `last`.
    pub fn of_pack(
        first: &Self,
        last: &Self,
        span: Option<TimeSpan>,
        folder: &str,
        content: &[u8],
    ) -> Self {
        let named = |checksum| Self {
            id: last.id,
            previous: first.previous,
            kind: FileKind::Pack {
                first: first.first_number(),
                followed_ms: last.followed_ms(),
                span,
                checksum,
            },
        };
        named(named(0).checksum_with(folder, content))
    }

    fn checksum_with(&self, folder: &str, content: &[u8]) -> u64 {
        let mut checksum = [0; 8];
        blake3::Hasher::new()
            .update(format!("{folder}/{self}").as_bytes())
            .update(content)
            .finalize_xof()
            .fill(&mut checksum);
        u64::from_be_bytes(checksum)
    }

    pub fn matches(&self, folder: &str, content: &[u8]) -> bool {
        *self
            == match self.kind {
                FileKind::Pack { span, .. } => Self::of_pack(self, self, span, folder, content),
                kind => Self::after(self.predecessor(), kind, folder, content),
            }
    }

    /// `None` for a foreign file.
    pub fn parse(text: &str) -> Option<Self> {
        let hex = |text| u64::from_str_radix(text, 16).ok();
        let [first, kind, ref middle @ .., previous, checksum] =
            text.split('-').collect::<Vec<_>>()[..]
        else {
            return None;
        };
        let span = |from: &str, until: &str| {
            let span = TimeSpan { from_ms: from.parse().ok()?, until_ms: until.parse().ok()? };
            Some((span.until_ms > 0).then_some(span))
        };
        let (number, kind) = match *middle {
            [followed, from, until] => (
                first,
                FileKind::Changes {
                    is_reset: kind == "reset",
                    followed_ms: followed.parse().ok()?,
                    span: span(from, until)?,
                },
            ),
            [followed, from, until, packed, own] => (
                first,
                FileKind::Pack {
                    first: packed.parse().ok()?,
                    followed_ms: followed.parse().ok()?,
                    span: span(from, until)?,
                    checksum: hex(own)?,
                },
            ),
            [replaced, part] => {
                let replaces = FileId { number: first.parse().ok()?, checksum: hex(replaced)? };
                (part, FileKind::Copy { replaces, is_last: kind == "lastcopy" })
            }
            _ => return None,
        };
        let id = FileId { number: number.parse().ok()?, checksum: hex(checksum)? };
        let name = Self { id, previous: hex(previous)?, kind };
        ((1..=id.number).contains(&name.first_number()) && name.to_string() == text).then_some(name)
    }

    pub const fn predecessor(&self) -> FileId {
        FileId { number: self.first_number() - 1, checksum: self.previous }
    }

    /// Differs from its own number only in a pack.
    pub const fn first_number(&self) -> u64 {
        match self.kind {
            FileKind::Pack { first, .. } => first,
            FileKind::Changes { .. } | FileKind::Copy { .. } => self.id.number,
        }
    }

    pub const fn is_pack(&self) -> bool {
        matches!(self.kind, FileKind::Pack { .. })
    }

    pub const fn is_reset(&self) -> bool {
        matches!(self.kind, FileKind::Changes { is_reset: true, .. })
    }

    /// For a part of a copy: the last file that the copy replaces.
    pub const fn replaces(&self) -> Option<FileId> {
        match self.kind {
            FileKind::Changes { .. } | FileKind::Pack { .. } => None,
            FileKind::Copy { replaces, .. } => Some(replaces),
        }
    }

    pub const fn span(&self) -> Option<TimeSpan> {
        match self.kind {
            FileKind::Changes { span, .. } | FileKind::Pack { span, .. } => span,
            FileKind::Copy { .. } => None,
        }
    }

    pub const fn followed_ms(&self) -> u64 {
        match self.kind {
            FileKind::Changes { followed_ms, .. } | FileKind::Pack { followed_ms, .. } => {
                followed_ms
            }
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
            FileKind::Pack { first, followed_ms, span, checksum } => {
                let TimeSpan { from_ms, until_ms } = span.unwrap_or_default();
                write!(
                    f,
                    "{number:010}-pack-{followed_ms}-{from_ms}-{until_ms}-{first}-{checksum:016x}"
                )?;
            }
            FileKind::Copy { replaces, is_last } => {
                let kind = if is_last { "lastcopy" } else { "copy" };
                write!(f, "{:010}-{kind}-{:016x}-{number:06}", replaces.number, replaces.checksum)?;
            }
        }
        write!(f, "-{:016x}-{:016x}", self.previous, self.id.checksum)
    }
}
