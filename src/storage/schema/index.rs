//! The rows of `Space::Index`.

use bytes::Bytes;

use crate::KeyRange;
use starling_protocol::index::IndexId;
use starling_types::ReplicationFactor;

const ID_BYTES: usize = size_of::<IndexId>();

/// Names the rows of one index of an ordinary bucket.
///
/// Each key begins with the index's id (8 bytes), and each value is a [`frame`](crate::frame).
///
/// | rest of the key | value |
/// |---|---|
/// | 0 | the record at which building the index resumes, or `None` once the index is built |
/// | position, n (1) | the latest expiry of a value with this term |
///
/// The row key includes the replication factor `n`. While a bucket's `n` changes, a node can store a record under both
/// the old and the new `n`, and each copy needs its own row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexRows(pub IndexId);

impl IndexRows {
    /// The key of a marker that belongs to no index. If the marker is present at startup, the node sweeps the indexes
    /// to remove stale rows.
    pub const SWEEP_MARK: Bytes = Bytes::from_static(&[0]);

    /// The index that a key belongs to.
    pub fn of_row(row: &[u8]) -> Option<Self> {
        row.first_chunk().map(|id| Self(IndexId(*id)))
    }

    /// A range with all keys of the index.
    pub fn all(self) -> (Bytes, Bytes) {
        (self.key(&[]), self.key(&[u8::MAX]))
    }

    /// The key of the build's progress.
    pub fn progress(self) -> Bytes {
        self.key(&[0])
    }

    /// The key of a row.
    pub fn row(self, position: &[u8], table: ReplicationFactor) -> Bytes {
        [&self.0.0[..], position, &[table.get()]].concat().into()
    }

    /// Extracts the index position and the replication factor from a row key.
    pub fn parse(row: &Bytes) -> Option<(Bytes, ReplicationFactor)> {
        let (table, position) = row.get(ID_BYTES..)?.split_last()?;
        Some((row.slice_ref(position), ReplicationFactor::new(*table).ok()?))
    }

    /// The rows of a range of positions.
    pub fn rows(self, positions: &KeyRange) -> KeyRange {
        let end = positions.end.as_deref().unwrap_or(&[u8::MAX]);
        KeyRange::new(self.key(&positions.start), self.key(end)).resume_behind(&self.progress())
    }

    fn key(self, rest: &[u8]) -> Bytes {
        [&self.0.0[..], rest].concat().into()
    }
}
