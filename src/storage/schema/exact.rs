//! The keys of exact buckets.

use std::ops::Range;

use bytes::Bytes;

use crate::{Batch, KeyRange, Space};
use starling_protocol::exact::{Dated, DatedRow, RowName};
use starling_protocol::index::IndexId;
use starling_types::{GroupId, Key};

/// The length of the prefix: group id and copy number.
const PREFIX_BYTES: usize = 12;

/// Builds the keys of one copy of a group's state and log. A node has a second copy while it receives a newer state.
///
/// Each key begins with the group's id (8 bytes) and the copy's number (4 bytes). Numbers are big-endian, and each
/// value is a [`frame`](crate::frame).
///
/// | space | rest of the key | value |
/// |---|---|---|
/// | `Exact` | `h` | the bucket-wide state, such as the last applied entry and the revision |
/// | `Exact` | `k`, key | the metadata of the key's last write |
/// | `Exact` | `v`, key | that metadata and the value |
/// | `Exact` | `c`, revision (8) | the key that this revision changed |
/// | `Exact` | `d`, kind (1), date (8), name | something to remove later |
/// | `Exact` | `s`, session (8) | a session |
/// | `Exact` | `r`, session (8), number (8) | the receipt of one of the session's requests |
/// | `Exact` | `n`, hash (16) | the receipt of an `Idempotency-Key` |
/// | `Exact` | `b`, hash (16) | the counted size of that receipt, and who pays for it |
/// | `Exact` | `a`, account (8) | the size of the receipts of one token prefix |
/// | `Exact` | `i` | the declarations of the indexes, and their progress |
/// | `Exact` | `i`, index (8), `k`, key | the key's positions in the index |
/// | `Exact` | `i`, index (8), `p`, position | the key at this position |
/// | `Exact` | `p` | how far an unfinished copy has got; from feature level 4 on |
/// | `Log` | `h` | term, vote, and where the log begins |
/// | `Log` | `l`, index (8) | an entry |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyKeys {
    pub group: GroupId,
    pub copy: u32,
}

impl CopyKeys {
    /// The key made of this copy's prefix and `parts`.
    pub fn key(self, parts: &[&[u8]]) -> Bytes {
        let mut key = Vec::with_capacity(64);
        key.extend_from_slice(&self.group.get().to_be_bytes());
        key.extend_from_slice(&self.copy.to_be_bytes());
        parts.iter().for_each(|part| key.extend_from_slice(part));
        key.into()
    }

    /// A key without its prefix of group id and copy number.
    pub fn rest_of(key: &Bytes) -> Bytes {
        key.slice(PREFIX_BYTES.min(key.len())..)
    }

    /// The copy that a key belongs to.
    pub fn of(key: &[u8]) -> Option<Self> {
        let (group, rest) = key.split_first_chunk()?;
        let group = GroupId::new(u64::from_be_bytes(*group));
        Some(Self { group, copy: u32::from_be_bytes(*rest.first_chunk()?) })
    }

    /// All keys of this copy.
    pub fn all(self) -> KeyRange {
        KeyRange::prefix(self.key(&[]))
    }

    /// All keys of all copies of a group.
    pub fn of_group(group: GroupId) -> KeyRange {
        KeyRange::new(Self { group, copy: 0 }.key(&[]), Self { group, copy: u32::MAX }.key(&[]))
    }

    /// The key of an unfinished copy's progress in `Space::Exact`.
    pub fn progress(self) -> Bytes {
        self.key(&[b"p"])
    }

    /// The key of the state's head in `Space::Exact`, and of the log's head in `Space::Log`.
    pub fn head(self) -> Bytes {
        self.key(&[b"h"])
    }

    /// The key of a row.
    pub fn row(self, name: &RowName) -> Bytes {
        match name {
            RowName::Key(key) => self.key(&[b"k", key.as_bytes()]),
            RowName::Value(key) => self.key(&[b"v", key.as_bytes()]),
            RowName::Change(revision) => self.key(&[b"c", &revision.to_be_bytes()]),
            RowName::Session(session) => self.key(&[b"s", &session.to_be_bytes()]),
            RowName::Receipt(session, number) => {
                self.key(&[b"r", &session.to_be_bytes(), &number.to_be_bytes()])
            }
            RowName::Named(hash) => self.key(&[b"n", &hash.to_be_bytes()]),
            RowName::NamedBytes(hash) => self.key(&[b"b", &hash.to_be_bytes()]),
            RowName::Account(account) => self.key(&[b"a", &account.0.to_be_bytes()]),
            RowName::Indexes => self.key(&[b"i"]),
            RowName::WholeIndex(id) => self.key(&[b"i", &id.0]),
            RowName::IndexPositions(id, key) => self.key(&[b"i", &id.0, b"k", key.as_bytes()]),
            RowName::IndexEntry(id, position) => self.key(&[b"i", &id.0, b"p", position]),
            RowName::Dated(Dated { row, ms }) => {
                let key =
                    |kind: u8, name: &[u8]| self.key(&[b"d", &[kind], &ms.to_be_bytes(), name]);
                match row {
                    DatedRow::Expiry(name) => key(0, name.as_bytes()),
                    DatedRow::Deletion(name) => key(1, name.as_bytes()),
                    DatedRow::Named(hash) => key(2, &hash.to_be_bytes()),
                    DatedRow::Session(session) => key(3, &session.to_be_bytes()),
                }
            }
        }
    }

    /// Whether a key of `Space::Exact` is that of a [`RowName::Key`].
    pub fn is_key_row(key: &[u8]) -> bool {
        key.get(PREFIX_BYTES) == Some(&b'k')
    }

    /// The rows that schedule something for removal, in one range for each kind. Each range is sorted by date.
    pub fn dated(self) -> [KeyRange; 4] {
        [0, 1, 2, 3].map(|kind| KeyRange::prefix(self.key(&[b"d", &[kind]])))
    }

    /// The rows that schedule the removal of values which expire at this time or earlier.
    pub fn expiries_up_to(self, ms: u64) -> KeyRange {
        let at = |ms: u64| self.key(&[b"d", &[0], &ms.to_be_bytes()]);
        KeyRange::new(at(0), at(ms.saturating_add(1)))
    }

    /// The values of a range of keys.
    pub fn values(self, keys: &KeyRange) -> KeyRange {
        let end = keys.end.as_ref().map_or_else(|| self.key(&[b"w"]), |end| self.key(&[b"v", end]));
        KeyRange::new(self.key(&[b"v", &keys.start]), end)
    }

    /// The entries of an index in a range of positions.
    pub fn index_entries(self, id: IndexId, positions: &KeyRange) -> KeyRange {
        let entry = |position| self.row(&RowName::IndexEntry(id, position));
        let end = positions.end.clone().unwrap_or(Bytes::from_static(&[u8::MAX]));
        KeyRange::new(entry(positions.start.clone()), entry(end))
    }

    /// Extracts the index position from the storage key of an index entry.
    pub fn position_of_entry(key: &Bytes) -> Bytes {
        key.slice((PREFIX_BYTES + size_of::<IndexId>() + 2).min(key.len())..)
    }

    /// Extracts the client's key from the storage key of a value.
    pub fn key_of_value(key: &Bytes) -> Option<Key> {
        Key::new(key.slice((PREFIX_BYTES + 1).min(key.len())..)).ok()
    }

    /// The changes after a revision.
    pub fn changes_after(self, revision: u64) -> KeyRange {
        KeyRange::prefix(self.key(&[b"c"])).resume_behind(&self.row(&RowName::Change(revision)))
    }

    /// Extracts the revision from the storage key of a change feed row.
    pub fn revision_of_change(key: &[u8]) -> Option<u64> {
        key.last_chunk().copied().map(u64::from_be_bytes)
    }

    /// The key of an entry of the log.
    pub fn entry(self, index: u64) -> Bytes {
        self.key(&[b"l", &index.to_be_bytes()])
    }

    /// The key range of the log entries with these log indexes.
    pub fn entries(self, indexes: Range<u64>) -> KeyRange {
        KeyRange::new(self.entry(indexes.start), self.entry(indexes.end))
    }

    /// Adds the deletion of this copy to a batch.
    pub fn delete(self, batch: &mut Batch) {
        for space in [Space::Exact, Space::Log] {
            batch.delete_range(space, self.key(&[]), Self { copy: self.copy + 1, ..self }.key(&[]));
        }
    }

    /// Adds the deletion of a group's copies to a batch. Keeps the copy `except`, if given.
    pub fn delete_all(group: GroupId, except: Option<u32>, batch: &mut Batch) {
        let begin = |copy| Self { group, copy }.key(&[]);
        let kept = except.map_or(0..0, |copy| copy..copy + 1);
        for space in [Space::Exact, Space::Log] {
            batch.delete_range(space, begin(0), begin(kept.start));
            batch.delete_range(space, begin(kept.end), begin(u32::MAX));
        }
    }
}
