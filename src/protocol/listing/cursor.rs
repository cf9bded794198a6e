//! The point at which a listing resumes. Clients see it as opaque text.
//!
//! A cursor names a partition and a key bound, never a node, so it stays valid while the ring changes. Its signature
//! covers the listing's parameters, so it can't be used for another listing.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::causality::TokenKey;
use starling_types::{Bucket, ClusterId, KeyRange, Order, PartitionId, Separator};

/// For how long a cursor can be used, in milliseconds.
const LIFETIME_MS: u64 = 24 * 60 * 60 * 1_000;

/// The version of cursors without a cluster tag. Releases up to 0.3.0 have issued it.
const FIRST_VERSION: u8 = 1;

const VERSION: u8 = 2;

const PURPOSE: &str = "starling 2026 cursors of listings";

/// The keys to list, and their order. It is the same for all pages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Selection {
    pub bucket: Bucket,
    /// Keys that begin with this.
    pub prefix: Bytes,
    /// The inclusive lower bound.
    pub start: Bytes,
    /// The exclusive upper bound.
    pub end: Option<Bytes>,
    /// The sort direction. A listing of one key group is sorted as a whole; other listings are sorted only within each
    /// partition.
    pub order: Order,
}

/// A decoded cursor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// The creation time, in ms since 1970.
    pub made_ms: u64,
    /// Partitions before this one are done.
    pub partition: PartitionId,
    /// The bound up to which this partition was scanned. `None` if its scan has not started.
    pub bound: Option<Bytes>,
}

/// The text is not a valid cursor for this listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CursorError {
    /// Altered, cut off, or made by another cluster or for another listing.
    #[error(
        "the cursor was not made for this list, or the bucket was dropped since: send `next` as it was, with the same \
         bucket, prefix, start, end and reverse, or start again without a cursor (`starling export`: with --fresh)"
    )]
    Foreign,
    /// Too old.
    #[error(
        "the cursor is older than 24 hours; start again without one (`starling export`: with --fresh)"
    )]
    Old,
}

impl Selection {
    /// The keys that may be listed.
    pub fn range(&self) -> KeyRange {
        let range = KeyRange::prefix(self.prefix.clone()).resume_at(self.start.clone());
        match &self.end {
            Some(end) => range.left_from(end.clone(), Order::Descending),
            None => range,
        }
    }

    /// The bytes that a cursor is bound to. They include the separator, so changing `group_by` invalidates cursors.
    fn to_bytes(&self, separator: Option<&Separator>) -> Vec<u8> {
        postcard::to_vec(&(self, separator)).expect("plain data always encodes")
    }
}

impl Cursor {
    /// Encodes and signs the cursor. `separator` is the bucket's `group_by` setting.
    pub fn seal(
        &self,
        (selection, separator): (&Selection, Option<&Separator>),
        key: &TokenKey,
        cluster: ClusterId,
    ) -> String {
        self.seal_for(&selection.to_bytes(separator), key, cluster)
    }

    /// Encodes and signs the cursor. `subject` is the encoded request for which the cursor is valid. Only the subject
    /// of an index query begins with the byte 0, so a query's cursor can't be mistaken for a listing's.
    pub fn seal_for(&self, subject: &[u8], key: &TokenKey, cluster: ClusterId) -> String {
        let bytes = postcard::to_vec(&(VERSION, self, tag_of(cluster)));
        let mut bytes = bytes.expect("plain data always encodes");
        key.for_purpose(PURPOSE).sign(subject, &mut bytes);
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Verifies and decodes a cursor that this cluster issued for this selection.
    ///
    /// # Errors
    /// [`CursorError`].
    pub fn open(
        text: &str,
        (selection, separator): (&Selection, Option<&Separator>),
        of: (&TokenKey, ClusterId),
        now_ms: u64,
    ) -> Result<Self, CursorError> {
        Self::open_for(text, &selection.to_bytes(separator), of, now_ms)
    }

    /// Verifies and decodes a cursor that this cluster issued for this subject.
    ///
    /// # Errors
    /// [`CursorError`].
    pub fn open_for(
        text: &str,
        subject: &[u8],
        (key, cluster): (&TokenKey, ClusterId),
        now_ms: u64,
    ) -> Result<Self, CursorError> {
        let signed = URL_SAFE_NO_PAD.decode(text).map_err(|_| CursorError::Foreign)?;
        let body = match key.for_purpose(PURPOSE).check(subject, &signed) {
            Some([FIRST_VERSION, body @ ..]) => Some(body),
            Some([VERSION, body @ ..]) => body.strip_suffix(&tag_of(cluster)),
            _ => None,
        };
        let cursor = body.and_then(|body| postcard::from_bytes::<Self>(body).ok());
        let cursor = cursor.ok_or(CursorError::Foreign)?;
        if now_ms.saturating_sub(cursor.made_ms) > LIFETIME_MS {
            return Err(CursorError::Old);
        }
        Ok(cursor)
    }
}

/// Identifies the cluster in a cursor. The signature alone does not, because two clusters may share a `cluster.secret`.
fn tag_of(cluster: ClusterId) -> [u8; 8] {
    xxh3_64(&cluster.get().to_be_bytes()).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId::new(1);

    fn selection() -> Selection {
        Selection {
            bucket: Bucket::new("b").expect("valid"),
            prefix: Bytes::from_static(b"a/"),
            start: Bytes::new(),
            end: None,
            order: Order::Ascending,
        }
    }

    #[test]
    fn a_cursor_is_valid_for_its_own_listing_for_a_day() {
        let key = TokenKey::from_secret(b"secret");
        let bound = Some(Bytes::from_static(b"a/\xff\0"));
        let cursor = Cursor { made_ms: 1_000, partition: PartitionId::new(7), bound };
        let text = cursor.seal((&selection(), None), &key, CLUSTER);
        let open = |text: &str, selection: &Selection, now_ms| {
            Cursor::open(text, (selection, None), (&key, CLUSTER), now_ms)
        };
        assert_eq!(open(&text, &selection(), 1_000 + LIFETIME_MS), Ok(cursor.clone()));
        assert_eq!(open(&text, &selection(), 0), Ok(cursor), "another node's clock is behind");
        assert_eq!(open(&text, &selection(), 1_001 + LIFETIME_MS), Err(CursorError::Old));
        for other in [
            Selection { bucket: Bucket::new("c").expect("valid"), ..selection() },
            Selection { prefix: Bytes::from_static(b"a"), ..selection() },
            Selection { start: Bytes::from_static(b"a"), ..selection() },
            Selection { end: Some(Bytes::new()), ..selection() },
            Selection { order: Order::Descending, ..selection() },
        ] {
            assert_eq!(open(&text, &other, 1_000), Err(CursorError::Foreign), "{other:?}");
        }
        let slash = Separator::new("/").expect("valid");
        let regrouped = Cursor::open(&text, (&selection(), Some(&slash)), (&key, CLUSTER), 1_000);
        assert_eq!(regrouped, Err(CursorError::Foreign));
        for wrong in ["", "null", "%", &text[1..], &text[..text.len() - 1]] {
            assert_eq!(open(wrong, &selection(), 1_000), Err(CursorError::Foreign), "{wrong}");
        }
    }

    #[test]
    fn another_cluster_with_the_same_secret_refuses_a_cursor() {
        let key = TokenKey::from_secret(b"secret");
        let selection = selection();
        let cursor = Cursor { made_ms: 0, partition: PartitionId::new(7), bound: None };
        let text = cursor.seal((&selection, None), &key, CLUSTER);
        let opened = Cursor::open(&text, (&selection, None), (&key, ClusterId::new(2)), 0);
        assert_eq!(opened, Err(CursorError::Foreign));
    }
}
