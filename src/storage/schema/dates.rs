//! The index of records by purge date, in `Space::Deletes`. It is sorted by vnode, then date, so a scan reads only the
//! records that are due.
//!
//! Dated keys begin with a zero byte. All other keys of the space begin with n, which is at least 1.

use bytes::{BufMut, Bytes, BytesMut};

use super::{ForeignKey, parse_record_key, vnode_key};
use crate::KeyRange;
use starling_types::{KeyPath, VnodeId};

/// A parsed key of `Space::Deletes`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Noted {
    pub vnode: VnodeId,
    pub path: KeyPath,
    /// The earliest time at which the record may be purged, in ms since 1970; 0 if it has no date.
    pub from_ms: u64,
}

/// The index key of a record with a purge date. It consists of a zero byte, n, the partition, the date in ms since 1970
/// (8 bytes, big-endian), the bucket, a zero byte, and the client's key.
///
/// # Panics
/// If the argument is too short to be a [`record_key`](super::record_key).
pub fn dated_key(from_ms: u64, record_key: &[u8]) -> Bytes {
    let (vnode, path) = record_key.split_at(super::VNODE_PREFIX_BYTES);
    let mut bytes = BytesMut::with_capacity(1 + record_key.len() + 8);
    bytes.put_u8(0);
    bytes.put_slice(vnode);
    bytes.put_u64(from_ms);
    bytes.put_slice(path);
    bytes.freeze()
}

/// The reverse of [`dated_key`], and of [`record_key`](super::record_key).
///
/// # Errors
/// [`ForeignKey`] if the bytes are neither kind of key.
pub fn parse_noted_key(bytes: &[u8]) -> Result<Noted, ForeignKey> {
    let Some(dated) = bytes.strip_prefix(&[0]) else {
        let (vnode, path) = parse_record_key(bytes)?;
        return Ok(Noted { vnode, path, from_ms: 0 });
    };
    let parsed = dated.split_at_checked(super::VNODE_PREFIX_BYTES).and_then(|(vnode, rest)| {
        let (from_ms, path) = rest.split_first_chunk::<8>()?;
        let vnode = super::parse_vnode_key(vnode)?;
        let path = KeyPath::from_bytes(path)?;
        Some(Noted { vnode, path, from_ms: u64::from_be_bytes(*from_ms) })
    });
    parsed.ok_or_else(|| ForeignKey(Bytes::copy_from_slice(bytes)))
}

/// All entries of records without a date.
pub fn undated() -> KeyRange {
    KeyRange { start: Bytes::from_static(&[1]), end: None }
}

/// All entries of records with a date.
pub fn dated() -> KeyRange {
    KeyRange::prefix(&[0][..])
}

/// The entries of a vnode's records with a date.
pub fn dated_of(vnode: VnodeId) -> KeyRange {
    KeyRange::prefix(dated_prefix(vnode))
}

/// The entries of a vnode's records whose purge date is `until_ms` or earlier.
pub fn dated_until(vnode: VnodeId, until_ms: u64) -> KeyRange {
    let prefix = dated_prefix(vnode);
    let behind = until_ms.saturating_add(1).to_be_bytes();
    KeyRange::new(prefix.clone(), [&prefix[..], &behind[..]].concat())
}

/// The prefix of a vnode's dated keys.
pub fn dated_prefix(vnode: VnodeId) -> Bytes {
    [&[0][..], &vnode_key(vnode)[..]].concat().into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop_assert, prop_assert_eq, proptest};

    use super::super::tests::{paths, vnodes};
    use super::super::{record_key, vnode_range};
    use super::*;

    proptest! {
        #[test]
        fn keys_round_trip_and_sort_by_vnode_and_date(
            vnode in vnodes(), other in vnodes(), path in paths(), from_ms: u32, until_ms: u32,
        ) {
            let record = record_key(vnode, &path);
            let from_ms = u64::from(from_ms);
            let until_ms = u64::from(until_ms);
            let key = dated_key(from_ms, &record);
            prop_assert_eq!(
                parse_noted_key(&key),
                Ok(Noted { vnode, path: path.clone(), from_ms })
            );
            prop_assert_eq!(parse_noted_key(&record), Ok(Noted { vnode, path, from_ms: 0 }));
            prop_assert!(parse_record_key(&key).is_err());
            prop_assert!(dated().contains(&key) && !undated().contains(&key));
            prop_assert!(undated().contains(&record) && !dated().contains(&record));
            prop_assert!(!vnode_range(vnode).contains(&key));
            prop_assert_eq!(dated_of(other).contains(&key), vnode == other);
            prop_assert_eq!(dated_until(vnode, until_ms).contains(&key), from_ms <= until_ms);
        }
    }
}
