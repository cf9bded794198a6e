//! The rows of `Space::Changes`.

use bytes::Bytes;

use super::{VNODE_PREFIX_BYTES, parse_vnode_key, vnode_key};
use crate::KeyRange;
use starling_protocol::changes::{ChangeStamp, FeedId};
use starling_types::{Key, VnodeId};

/// The length of a row key's prefix: the change feed's id, and one letter for the kind of row.
const HEAD_BYTES: usize = 9;

/// Builds and parses the row keys of one bucket's change feed. Each key begins with the feed's id (8 bytes) and a
/// letter for the kind of row.
///
/// | letter | rest of the key | value |
/// |---|---|---|
/// | `e` | stamp (boot and count, 8 bytes each) | [`frame`](crate::frame): vnode and key of an entry |
/// | `k` | n, partition, key | [`frame`](crate::frame): the stamp of the key's entry, and its expiries |
/// | `x` | date (8), n, partition, key | empty: a value of the key expires then |
/// | `l` | n, partition, stamp | empty: the greatest stamp is the vnode's limit |
/// | `m` | nothing | [`frame`](crate::frame): a date that no expiry mark exceeds |
/// | `s` | n, partition | one byte: whether the vnode's records need new entries |
/// | `b` | nothing | [`frame`](crate::frame): the stamp at which the feed began. Written once the feed knows all expiries |
#[derive(Clone, Copy, Debug)]
pub struct FeedRows(pub FeedId);

impl FeedRows {
    /// The `l` and `s` rows that hold for all feeds. No feed has this id.
    pub const COMMON: Self = Self(FeedId([0; 8]));

    /// The change feed that a row belongs to.
    pub fn of_row(row: &[u8]) -> Option<Self> {
        row.first_chunk().map(|id| Self(FeedId(*id)))
    }

    /// All rows.
    pub fn all(self) -> (Bytes, Bytes) {
        (self.row(0, &[]), self.row(0xff, &[]))
    }

    /// The row key of the feed entry with this stamp.
    pub fn entry(self, stamp: ChangeStamp) -> Bytes {
        self.row(b'e', &[&stamp_bytes(stamp)])
    }

    /// The entries after the first stamp, up to and including the second.
    pub fn entries(self, after: ChangeStamp, until: ChangeStamp) -> KeyRange {
        let behind = |stamp| self.row(b'e', &[&stamp_bytes(stamp), &[0]]);
        KeyRange::new(behind(after), behind(until))
    }

    /// The reverse of [`Self::entry`].
    pub fn parse_entry(row: &[u8]) -> Option<ChangeStamp> {
        parse_stamp(row.get(HEAD_BYTES..)?)
    }

    /// The row that maps a key to its entry.
    pub fn key(self, vnode: VnodeId, key: &Key) -> Bytes {
        self.row(b'k', &[&vnode_key(vnode), key.as_bytes()])
    }

    /// All rows that map keys to entries.
    pub fn keys(self) -> KeyRange {
        KeyRange::prefix(self.row(b'k', &[]))
    }

    /// The rows that map one vnode's keys to entries.
    pub fn keys_of(self, vnode: VnodeId) -> KeyRange {
        KeyRange::prefix(self.row(b'k', &[&vnode_key(vnode)]))
    }

    /// The rows that map keys to entries, except those of some vnodes. The vnodes have to be in ascending order.
    pub fn keys_outside(self, vnodes: impl IntoIterator<Item = VnodeId>) -> Vec<KeyRange> {
        let mut ranges = Vec::new();
        let mut rest = self.keys();
        for KeyRange { start, end } in vnodes.into_iter().map(|vnode| self.keys_of(vnode)) {
            ranges.push(KeyRange::new(rest.start.clone(), start));
            rest = rest.resume_at(end.unwrap_or_default());
        }
        ranges.push(rest);
        ranges
    }

    /// The reverse of [`Self::key`].
    pub fn parse_key(row: &[u8]) -> Option<(VnodeId, Key)> {
        parse_place(row.get(HEAD_BYTES..)?)
    }

    /// The row of a value that expires at this date, in ms since 1970.
    pub fn expiry(self, date_ms: u64, vnode: VnodeId, key: &Key) -> Bytes {
        self.row(b'x', &[&date_ms.to_be_bytes(), &vnode_key(vnode), key.as_bytes()])
    }

    /// The rows of the values that expire at this date or later.
    pub fn expiries_from(self, date_ms: u64) -> KeyRange {
        KeyRange::prefix(self.row(b'x', &[])).resume_at(self.row(b'x', &[&date_ms.to_be_bytes()]))
    }

    /// The reverse of [`Self::expiry`].
    pub fn parse_expiry(row: &[u8]) -> Option<(u64, VnodeId, Key)> {
        let (date, place) = row.get(HEAD_BYTES..)?.split_first_chunk()?;
        let (vnode, key) = parse_place(place)?;
        Some((u64::from_be_bytes(*date), vnode, key))
    }

    /// The row for a vnode's *limit*: the stamp up to which the vnode's feed entries may be missing. The stamp is part
    /// of the row key and the greatest one wins, so two batches can raise the limit in either order.
    pub fn limit(self, vnode: VnodeId, stamp: ChangeStamp) -> Bytes {
        self.row(b'l', &[&vnode_key(vnode), &stamp_bytes(stamp)])
    }

    /// The limit rows of all vnodes.
    pub fn limits(self) -> KeyRange {
        KeyRange::prefix(self.row(b'l', &[]))
    }

    /// The reverse of [`Self::limit`].
    pub fn parse_limit(row: &[u8]) -> Option<(VnodeId, ChangeStamp)> {
        let (vnode, stamp) = row.get(HEAD_BYTES..)?.split_at_checked(VNODE_PREFIX_BYTES)?;
        Some((parse_vnode_key(vnode)?, parse_stamp(stamp)?))
    }

    /// The row with a date that no expiry mark exceeds.
    pub fn latest_mark(self) -> Bytes {
        self.row(b'm', &[])
    }

    /// The row with the stamp at which the feed began.
    pub fn birth(self) -> Bytes {
        self.row(b'b', &[])
    }

    /// The row that tracks the scan that adds a vnode's existing records to the feed.
    pub fn scan(self, vnode: VnodeId) -> Bytes {
        self.row(b's', &[&vnode_key(vnode)])
    }

    /// The scan rows of all vnodes.
    pub fn scans(self) -> KeyRange {
        KeyRange::prefix(self.row(b's', &[]))
    }

    /// The reverse of [`Self::scan`].
    pub fn parse_scan(row: &[u8]) -> Option<VnodeId> {
        parse_vnode_key(row.get(HEAD_BYTES..)?)
    }

    fn row(self, letter: u8, parts: &[&[u8]]) -> Bytes {
        let length = HEAD_BYTES + parts.iter().map(|part| part.len()).sum::<usize>();
        let mut row = Vec::with_capacity(length);
        row.extend_from_slice(&self.0.0);
        row.push(letter);
        parts.iter().for_each(|part| row.extend_from_slice(part));
        row.into()
    }
}

fn stamp_bytes(ChangeStamp { start, count }: ChangeStamp) -> [u8; 16] {
    (u128::from(start) << 64 | u128::from(count)).to_be_bytes()
}

fn parse_stamp(bytes: &[u8]) -> Option<ChangeStamp> {
    let both = u128::from_be_bytes(bytes.try_into().ok()?);
    Some(ChangeStamp { start: (both >> 64) as u64, count: both as u64 })
}

fn parse_place(bytes: &[u8]) -> Option<(VnodeId, Key)> {
    let (vnode, key) = bytes.split_at_checked(VNODE_PREFIX_BYTES)?;
    Some((parse_vnode_key(vnode)?, Key::new(key.to_vec()).ok()?))
}
