//! A record without the bodies of its values, which is enough for a HEAD request or a list.
//!
//! A store keeps such an *outline* of each large record. It is a zero byte, the number of values, the length of each
//! body, and the encoded record with empty bodies. No record begins with a zero byte, so an outline is never taken for
//! one.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::codec::{DecodeError, decode_with_digest};
use super::content::Content;
use super::dot::Dot;
use super::record::Record;
use super::shown::Shown;
use super::summary::Summary;
use super::version::Version;
use super::wire::{Malformed, Reader, put_varint};

const MARK: u8 = 0;

/// A record whose bodies may be left out. It must never be stored as a record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outline {
    pub record: Record,
    /// The lengths of the bodies that are left out.
    pub lengths: BodyLengths,
}

impl Outline {
    /// Encodes the outline of a stored record.
    ///
    /// # Errors
    /// The bytes are no record.
    pub fn encode(stored: &Bytes) -> Result<Bytes, DecodeError> {
        let (bare, lengths) = Record::from_stored_bytes(stored.clone())?.without_bodies();
        let mut encoded = vec![MARK];
        put_varint(&mut encoded, lengths.0.len() as u64);
        for (_, bytes) in lengths.0 {
            put_varint(&mut encoded, bytes);
        }
        encoded.extend_from_slice(&bare.to_stored_bytes());
        Ok(encoded.into())
    }

    /// Decodes an outline or a whole record, which keeps its bodies. Also returns the record's digest.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(stored: &Bytes) -> Result<(Self, u64), DecodeError> {
        let (lengths, record) = split(stored)?;
        let (record, digest) = decode_with_digest(&stored.slice_ref(record))?;
        let values = record.versions().iter().filter(|version| !version.is_tombstone());
        let lengths = values.map(Version::dot).zip(lengths).collect();
        Ok((Self { record, lengths }, digest))
    }

    /// Decodes the summary of an outline or of a whole record.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode_summary(stored: &[u8]) -> Result<Summary, DecodeError> {
        Summary::from_stored_bytes(split(stored)?.1)
    }

    /// Leaves out the bodies that are still there.
    #[must_use]
    pub fn bare(mut self) -> Self {
        self.lengths.merge(&drop_bodies(&mut self.record.versions));
        self
    }

    /// The total length of the bodies of some of the record's versions.
    pub fn body_bytes<'a>(&self, versions: impl IntoIterator<Item = &'a Version>) -> u64 {
        let length = |version: &Version| {
            let present = version.value()?.body.len() as u64;
            Some(self.lengths.of(version.dot()).unwrap_or(present))
        };
        versions.into_iter().filter_map(length).sum()
    }

    /// The total length of the values that have expired at `now_ms`, and are still stored.
    pub fn expired_bytes(&self, now_ms: u64) -> u64 {
        self.body_bytes(
            self.record.versions().iter().filter(|version| {
                version.head().has_expired(now_ms) && !version.head().is_deletion()
            }),
        )
    }
}

/// Splits an outline into its lengths and its record. A whole record has no lengths.
fn split(stored: &[u8]) -> Result<(Vec<u64>, &[u8]), Malformed> {
    let Some(outline) = stored.strip_prefix(&[MARK]) else { return Ok((Vec::new(), stored)) };
    let mut reader = Reader::new(outline);
    let lengths = (0..reader.count(1)?).map(|_| reader.varint()).collect::<Result<_, _>>()?;
    Ok((lengths, &outline[outline.len() - reader.left()..]))
}

/// The lengths of the bodies that were left out of a record, by version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BodyLengths(Vec<(Dot, u64)>);

impl BodyLengths {
    /// The length of a version's omitted body. `None` if no body was omitted for this dot.
    pub fn of(&self, dot: Dot) -> Option<u64> {
        self.0.iter().find(|(of, _)| *of == dot).map(|(_, bytes)| *bytes)
    }

    /// Adds the lengths of another replica's record. A version has the same body on all of them.
    pub fn merge(&mut self, other: &Self) {
        for (dot, bytes) in &other.0 {
            if self.of(*dot).is_none() {
                self.0.push((*dot, *bytes));
            }
        }
    }
}

impl FromIterator<(Dot, u64)> for BodyLengths {
    fn from_iter<I: IntoIterator<Item = (Dot, u64)>>(lengths: I) -> Self {
        Self(lengths.into_iter().collect())
    }
}

impl Record {
    /// Returns a copy with empty bodies, and the bodies' lengths. The copy keeps its checksums, so it compares and
    /// merges like the full record. It must never be stored.
    pub fn without_bodies(&self) -> (Self, BodyLengths) {
        let mut bare = self.clone();
        let lengths = drop_bodies(&mut bare.versions);
        (bare, lengths)
    }
}

impl Shown {
    /// Empties the bodies of the values, and returns how long they were.
    pub fn drop_bodies(&mut self) -> BodyLengths {
        drop_bodies(match self {
            Self::Nothing { .. } => &mut [],
            Self::One(version) => std::slice::from_mut(version),
            Self::Siblings(versions) => versions,
        })
    }
}

fn drop_bodies(versions: &mut [Version]) -> BodyLengths {
    let drop_body = |version: &mut Version| {
        let mut value = version.value()?.clone();
        let length = std::mem::take(&mut value.body).len() as u64;
        *version = Version::from_parts(version.head(), Content::Value(value));
        Some((version.dot(), length))
    };
    versions.iter_mut().filter_map(drop_body).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::causality::{Context, Resolve, TokenRoom, Value, token_cover_for_version};
    use starling_types::{ActorId, HlcStamp};

    fn written(record: &mut Record, actor: u64, body: &str) -> Dot {
        let value = Value { body: body.to_owned().into(), ..Value::default() };
        let stamp = HlcStamp::default();
        let nothing = Context::empty();
        record.update(&nothing, Content::Value(value), stamp, ActorId::new(actor), 0)
    }

    #[test]
    fn a_stored_outline_tells_all_that_its_record_does_except_the_bodies() {
        let mut record = Record::absent();
        let nothing = Context::empty();
        written(&mut record, 1, "abc");
        record.update(&nothing, Content::Tombstone, HlcStamp::default(), ActorId::new(2), 0);
        written(&mut record, 3, "defgh");
        let whole = record.to_stored_bytes();
        let stored = Outline::encode(&whole).expect("it is a record");
        assert_eq!(stored[..4], [0, 2, 3, 5], "the layout never changes");
        assert!(Record::from_stored_bytes(stored.clone()).is_err());

        let (bare, lengths) = record.without_bodies();
        for stored in [&stored, &whole] {
            let (outline, digest) = Outline::decode(stored).expect("it is intact");
            assert_eq!(digest, record.digest());
            assert_eq!(outline.body_bytes(outline.record.versions()), 8);
            assert_eq!(outline.bare(), Outline { record: bare.clone(), lengths: lengths.clone() });
            assert_eq!(Outline::decode_summary(stored), Ok(Summary::from(&record)));
        }
    }

    #[test]
    fn a_record_without_bodies_is_compared_and_merged_like_the_whole_one() {
        let mut ours = Record::absent();
        let mut theirs = Record::absent();
        let first = written(&mut ours, 1, "abc");
        let second = written(&mut theirs, 2, "defgh");
        let (mut bare, mut lengths) = ours.without_bodies();
        let (other, other_lengths) = theirs.without_bodies();
        assert_eq!(bare.digest(), ours.digest());
        assert_eq!((lengths.of(first), lengths.of(second)), (Some(3), None));

        let _ = ours.merge(&theirs);
        assert!(bare.merge(&other).alarms.is_empty());
        lengths.merge(&other_lengths);
        assert_eq!(bare.digest(), ours.digest());
        assert_eq!((lengths.of(first), lengths.of(second)), (Some(3), Some(5)));

        for dot in [first, second] {
            let cover = |record| token_cover_for_version(record, dot, TokenRoom::default());
            assert_eq!(cover(&bare), cover(&ours), "it hides the other sibling");
        }
        assert_eq!(bare.shown(Resolve::Siblings).sibling_count(), 2);

        let sent = Record::from_stored_bytes(bare.to_stored_bytes());
        assert_eq!(sent.as_ref(), Ok(&bare), "it is sent as a whole one is");
        assert!(
            bare.versions()
                .iter()
                .all(|version| { version.value().is_some_and(|value| value.body.is_empty()) })
        );
    }
}
