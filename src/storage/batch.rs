//! Changes that are applied together or not at all.

use bytes::Bytes;

use super::{KeyRange, Space};

/// The overhead of an operation in the log, beyond its key and value.
const OVERHEAD_BYTES: usize = 16;

/// One change in a [`Batch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchEntry {
    /// Sets a key to a value.
    Put { space: Space, key: Bytes, value: Bytes },
    /// Removes a key.
    Delete { space: Space, key: Bytes },
    /// Removes the keys in `start..end`. Requires `start < end`.
    DeleteRange { space: Space, start: Bytes, end: Bytes },
}

impl BatchEntry {
    pub const fn space(&self) -> Space {
        let (Self::Put { space, .. }
        | Self::Delete { space, .. }
        | Self::DeleteRange { space, .. }) = self;
        *space
    }
}

/// Changes that are applied together or not at all, in the order they were added.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    changes: Vec<BatchEntry>,
    bytes: usize,
}

impl Batch {
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty batch with room for this many changes.
    pub fn with_capacity(changes: usize) -> Self {
        Self { changes: Vec::with_capacity(changes), bytes: 0 }
    }

    /// Sets a key.
    pub fn put(&mut self, space: Space, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.push(BatchEntry::Put { space, key: key.into(), value: value.into() });
    }

    /// Removes a key, present or not.
    pub fn delete(&mut self, space: Space, key: impl Into<Bytes>) {
        self.push(BatchEntry::Delete { space, key: key.into() });
    }

    /// Removes the keys in `start..end`. An empty or reversed range is ignored.
    pub fn delete_range(&mut self, space: Space, start: impl Into<Bytes>, end: impl Into<Bytes>) {
        let start = start.into();
        let end = end.into();
        if start < end {
            self.push(BatchEntry::DeleteRange { space, start, end });
        }
    }

    /// Removes all keys that begin with `prefix`.
    ///
    /// # Panics
    /// If the prefix is empty or all 0xff, because its range then has no upper bound.
    pub fn delete_prefix(&mut self, space: Space, prefix: impl Into<Bytes>) {
        let KeyRange { start, end } = KeyRange::prefix(prefix);
        self.delete_range(space, start, end.expect("a schema's prefix is neither empty nor 0xff"));
    }

    /// Appends the changes of another batch.
    pub fn append(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.changes.extend(other.changes);
    }

    /// Whether the batch changes nothing.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// The approximate size of the batch in the log, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The changes, in order.
    pub fn changes(&self) -> &[BatchEntry] {
        &self.changes
    }

    /// The changes, in order.
    pub fn into_changes(self) -> Vec<BatchEntry> {
        self.changes
    }

    /// Adds a change.
    #[inline]
    pub fn push(&mut self, change: BatchEntry) {
        self.bytes += OVERHEAD_BYTES
            + match &change {
                BatchEntry::Put { key, value, .. } => key.len() + value.len(),
                BatchEntry::Delete { key, .. } => key.len(),
                BatchEntry::DeleteRange { start, end, .. } => start.len() + end.len(),
            };
        self.changes.push(change);
    }
}
