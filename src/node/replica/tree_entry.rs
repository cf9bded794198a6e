//! A record's index entries: its digest in the hash tree and, if it will be purged, an entry with the time of its last
//! change. Which entries exist depends only on the record, never on the current time. Both are written in the record's
//! own batch (correctness, section 8), under the key's lock, so they match the record after any crash.
//!
//! From feature level 5 on, a record whose values expire before it may be purged has a third entry, at their expiry. It
//! only leads to values whose bytes can be freed, so no harm comes from a missing or a stale one.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::layout::Place;
use starling_protocol::causality::{Entry, Liveness, Survivors};
use starling_protocol::merkle::{LeafIndex, Shape, change_hash};
use starling_protocol::ring::token_of;
use starling_storage::frame;
use starling_storage::schema::dated_key;
use starling_types::KeyPath;

/// The format of [`Deleted`].
const DELETED_FORMAT: u8 = 1;

/// The kind of a key's record, and its digest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum TreeEntry {
    /// No record.
    #[default]
    Absent,
    /// A record with a value that never expires.
    Live(u64),
    /// A record that may be purged from a date on. Until then it has a live value, or the receipt of an
    /// `Idempotency-Key`.
    Dated(u64, Dates),
    /// A record whose versions are all tombstones.
    Tombstones(u64),
    /// A record without versions; not in the tree (correctness, section 6).
    Husk(u64),
}

/// The dates of a record, in ms since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Dates {
    /// The record may be purged from this date on.
    pub from_ms: u64,
    /// The expiry of its last value, which is never later; 0 if it has no value.
    pub expiry_ms: u64,
}

/// The kind of a record that will be purged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DeletedKind {
    Tombstones,
    Husk,
    /// Versions that may be purged from the date in the entry's key. Needs feature level 1.
    Dated,
    /// Like `Dated`, and that date is the expiry of a value. Needs feature level 5.
    DatedByExpiry,
    /// Values that expire at the date in the entry's key. The record has a `Dated` entry too. Needs feature level 5.
    Expiring,
}

/// An entry of `Space::Deletes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Deleted {
    pub kind: DeletedKind,
    /// The digest of the record that this entry describes.
    pub digest: u64,
    /// The entry's date, in this node's `LocalTime`.
    pub since_ms: u64,
}

impl Deleted {
    pub(crate) fn decode(value: &[u8]) -> Result<Self, frame::FrameError> {
        frame::decode(value, DELETED_FORMAT)
    }

    /// Whether a stored entry is of the kind [`DeletedKind::Expiring`].
    pub(crate) fn is_expiring(value: &[u8]) -> bool {
        Self::decode(value).is_ok_and(|deleted| deleted.kind == DeletedKind::Expiring)
    }

    pub(crate) fn encode(&self) -> Bytes {
        frame::encode(DELETED_FORMAT, self)
    }
}

impl TreeEntry {
    /// The tree entry of a record or its summary.
    pub(crate) fn of<E: Entry>(record: &Survivors<E>) -> Self {
        Self::with_digest(record, record.digest())
    }

    /// The tree entry of a record whose digest is known.
    pub(crate) fn with_digest<E: Entry>(record: &Survivors<E>, digest: u64) -> Self {
        if record.is_absent() {
            Self::Absent
        } else if record.is_husk() {
            Self::Husk(digest)
        } else {
            match record.may_go_from() {
                None => Self::Live(digest),
                Some(0) => Self::Tombstones(digest),
                Some(from_ms) => {
                    let expiry_ms = record.last_expiry_ms().unwrap_or_default();
                    Self::Dated(digest, Dates { from_ms, expiry_ms })
                }
            }
        }
    }

    /// The digest in the tree.
    pub(crate) const fn in_tree(self) -> Option<u64> {
        match self {
            Self::Live(digest) | Self::Dated(digest, _) | Self::Tombstones(digest) => Some(digest),
            Self::Absent | Self::Husk(_) => None,
        }
    }

    /// The kind and digest for the record's entry in `Space::Deletes`, if it has one.
    pub(crate) const fn deleted(self) -> Option<(DeletedKind, u64)> {
        match self {
            Self::Tombstones(digest) => Some((DeletedKind::Tombstones, digest)),
            Self::Dated(digest, _) => Some((DeletedKind::Dated, digest)),
            Self::Husk(digest) => Some((DeletedKind::Husk, digest)),
            Self::Absent | Self::Live(_) => None,
        }
    }

    /// The key of its entry in `Space::Deletes`, if it has one.
    pub(crate) fn entry_key(self, place: &Place) -> Option<Bytes> {
        match self {
            Self::Dated(_, dates) => Some(dated_key(dates.from_ms, place.key())),
            Self::Tombstones(_) | Self::Husk(_) => Some(place.key().clone()),
            Self::Absent | Self::Live(_) => None,
        }
    }

    /// When the record's last value expires. `None` if it has no value, or one that never expires.
    pub(crate) const fn expiry_ms(self) -> Option<u64> {
        match self {
            Self::Dated(_, Dates { expiry_ms, .. }) if expiry_ms > 0 => Some(expiry_ms),
            _ => None,
        }
    }

    /// Whether this key of `Space::Deletes` belongs to the record.
    pub(crate) fn has_entry(self, place: &Place, key: &Bytes) -> bool {
        [self.entry_key(place), self.expiry_key(place)].iter().flatten().any(|own| own == key)
    }

    /// The key of its entry of the kind [`DeletedKind::Expiring`], if it needs one.
    pub(crate) fn expiry_key(self, place: &Place) -> Option<Bytes> {
        let Self::Dated(_, Dates { from_ms, expiry_ms }) = self else { return None };
        (0 < expiry_ms && expiry_ms < from_ms).then(|| dated_key(expiry_ms, place.key()))
    }
}

/// A record's tree entry before and after a change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TreeEntryChange {
    pub before: TreeEntry,
    pub after: TreeEntry,
}

/// The leaf of a key in its vnode's tree.
pub(crate) fn leaf_of(shape: Shape, path: &KeyPath) -> LeafIndex {
    shape.leaf_of(token_of(path))
}

/// Encodes a digest for `Space::Trees`, with a checksum. `after_drop` is the number of the drop that has left old digests
/// of the bucket behind, or 0.
pub(crate) fn encode_digest(key: &[u8], digest: u64, after_drop: u64) -> Bytes {
    let mut value = Vec::with_capacity(if after_drop == 0 { 16 } else { 24 });
    value.extend_from_slice(&digest.to_be_bytes());
    value.extend_from_slice(&check_of(key, digest, after_drop).to_be_bytes());
    if after_drop != 0 {
        value.extend_from_slice(&after_drop.to_be_bytes());
    }
    value.into()
}

/// The digest in a value of `Space::Trees`; `None` if the value is damaged.
pub(crate) fn decode_digest(key: &[u8], value: &[u8]) -> Option<u64> {
    decode_digest_with_drop(key, value).map(|(digest, _)| digest)
}

/// The reverse of [`encode_digest`]: the digest and `after_drop`.
pub(crate) fn decode_digest_with_drop(key: &[u8], value: &[u8]) -> Option<(u64, u64)> {
    let (digest, rest) = value.split_first_chunk::<8>()?;
    let (check, rest) = rest.split_first_chunk::<8>()?;
    let digest = u64::from_be_bytes(*digest);
    let after_drop = if rest.is_empty() { 0 } else { u64::from_be_bytes(rest.try_into().ok()?) };
    (check_of(key, digest, after_drop).to_be_bytes() == *check).then_some((digest, after_drop))
}

fn check_of(key: &[u8], digest: u64, after_drop: u64) -> u64 {
    xxh3_64(key) ^ digest.rotate_left(31) ^ after_drop
}

impl TreeEntryChange {
    /// The value to XOR into the hash of the key's leaf; 0 if the digest is unchanged.
    pub(crate) fn of_leaf(self, place: &Place) -> u64 {
        let before = self.before.in_tree();
        let after = self.after.in_tree();
        if before == after { 0 } else { change_hash(place.path_bytes(), before, after) }
    }
}
