//! A record without the bodies of its values, which is enough for a HEAD request.

use serde::{Deserialize, Serialize};

use super::content::Content;
use super::dot::Dot;
use super::record::Record;
use super::shown::Shown;
use super::version::Version;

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
    fn a_record_without_bodies_is_compared_and_merged_like_the_whole_one() {
        let (mut ours, mut theirs) = (Record::absent(), Record::absent());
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
