//! Decides which versions of a record a reader sees.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::receipts::Intent;
use super::survivors::{Entry, Survivors};
use super::version::{Origin, Version, VersionHead};
use super::{Context, Summary};

/// How a bucket presents concurrent versions to readers. Replicas merge in the same way with either setting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum Resolve {
    /// All concurrent versions are returned.
    #[default]
    Siblings,
    /// Only the version with the greatest (stamp, actor, counter) is returned. A touch has the stamp of its value.
    Lww,
}

/// A reader's view of a record. The accompanying context always covers the whole record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shown {
    /// No value.
    Nothing {
        /// Whether the key has a tombstone.
        deleted: bool,
    },
    /// One value and nothing else.
    One(Version),
    /// Two or more versions in dot order, including at least one value. Tombstones count as siblings.
    Siblings(Vec<Version>),
}

impl Shown {
    /// The versions that a reader gets.
    pub fn versions(&self) -> &[Version] {
        match self {
            Self::Nothing { .. } => &[],
            Self::One(version) => std::slice::from_ref(version),
            Self::Siblings(versions) => versions,
        }
    }

    /// The total size of the shown values.
    pub fn body_bytes(&self) -> usize {
        self.versions().iter().filter_map(Version::value).map(|value| value.body.len()).sum()
    }

    /// The memory that the shown versions take until they are sent.
    pub fn memory_bytes(&self) -> usize {
        self.versions().iter().map(Version::memory_bytes).sum()
    }

    /// The number of distinct versions shown, for `Starling-Siblings`.
    pub fn sibling_count(&self) -> usize {
        match self {
            Self::Nothing { deleted } => usize::from(*deleted),
            Self::One(_) => 1,
            Self::Siblings(versions) => versions.len(),
        }
    }
}

impl Survivors<Version> {
    /// The reader's view under this policy.
    pub fn shown(&self, policy: Resolve) -> Shown {
        match policy {
            Resolve::Siblings => shown_of(self.distinct()),
            Resolve::Lww => shown_of(self.winner().into_iter().collect()),
        }
    }

    /// The distinct versions, in dot order. Among duplicates, prefers a value that has not expired, then the greatest
    /// stamp and dot.
    fn distinct(&self) -> Vec<&Version> {
        let versions = self.versions();
        let is_same = |a: usize, b: usize| versions[a].content() == versions[b].content();
        let mut distinct: Vec<&Version> =
            distinct(self, is_same).into_iter().map(|at| &versions[at]).collect();
        distinct.sort_by_key(|version| version.dot());
        distinct
    }

    /// Whether two of the record's versions count as duplicates.
    pub(super) fn shows_as_one(&self, one: &Version, other: &Version) -> bool {
        let intent = |version: &Version| self.receipts().intent_of(version.dot());
        let checksum = |version: &Version| version.head().content_checksum();
        let are_alike = checksum(one) == checksum(other) && one.content() == other.content();
        one.dot() == other.dot()
            || intent(one).is_some_and(|mine| Some(mine) == intent(other))
            || (are_alike
                && !hides_an_update((one.head(), intent(one)), (other.head(), intent(other))))
    }
}

impl Resolve {
    /// The versions whose expiry a write can keep, if it has seen `seen`. With siblings, those are the ones that it
    /// replaces. If other writes have replaced them first, it continues those.
    pub fn continued(self, known: &Summary, seen: &Context) -> Vec<VersionHead> {
        let replaced: Vec<VersionHead> =
            known.heads().filter(|head| seen.contains(head.dot)).collect();
        match self {
            Self::Lww => known.winner().copied().into_iter().collect(),
            Self::Siblings if replaced.is_empty() && !seen.is_empty() => known.heads().collect(),
            Self::Siblings => replaced,
        }
    }
}

impl<E: Entry> Survivors<E> {
    /// The version that readers get with `lww`.
    pub fn winner(&self) -> Option<&E> {
        self.versions().iter().max_by_key(|version| rank(&version.head()))
    }

    /// How many versions rank above the latest one, because that is a touch or yields.
    pub(super) fn above_latest(&self) -> u64 {
        if self.versions().len() < 2 {
            return 0;
        }
        let latest = self.heads().max_by_key(|head| (head.stamp, head.dot)).map(|head| rank(&head));
        self.heads().filter(|head| Some(rank(head)) > latest).count() as u64
    }
}

/// The sort key that decides which version wins with `lww`.
fn rank(head: &VersionHead) -> impl Ord + use<> {
    (!head.yields(), head.value_stamp, head.stamp, head.dot)
}

fn shown_of(mut versions: Vec<&Version>) -> Shown {
    if versions.iter().all(|version| version.is_tombstone()) {
        return Shown::Nothing { deleted: !versions.is_empty() };
    }
    match versions.as_mut_slice() {
        [only] => Shown::One(only.clone()),
        _ => Shown::Siblings(versions.into_iter().cloned().collect()),
    }
}

/// A version, and its intent if it had an `Idempotency-Key`.
type Keyed = (VersionHead, Option<Intent>);

/// Whether showing two equal versions as one could hide a lost update. For example, two clients both read 5, add 1 and
/// write 6. If false, the versions are treated as one write that was sent twice.
fn hides_an_update((one, intent): Keyed, (other, other_intent): Keyed) -> bool {
    let are_two_requests = intent.zip(other_intent).is_some_and(|(mine, theirs)| mine != theirs);
    let have_contexts = one.origin == Origin::Context && other.origin == Origin::Context;
    let has_condition =
        |head: VersionHead| matches!(head.origin, Origin::Condition | Origin::Yielding);
    has_condition(one) || has_condition(other) || (have_contexts && are_two_requests)
}

/// The indexes of the distinct versions. Attempts of the same write are collapsed. So are equal versions, unless that
/// would hide an update. `is_same` compares the contents of versions with equal checksums.
pub(super) fn distinct<E: Entry>(
    state: &Survivors<E>,
    is_same: impl Fn(usize, usize) -> bool,
) -> Vec<usize> {
    if state.versions().len() < 2 {
        return (0..state.versions().len()).collect();
    }
    let heads: Vec<Keyed> =
        state.heads().map(|head| (head, state.receipts().intent_of(head.dot))).collect();
    let rank = |at: usize| (heads[at].0.stamp, heads[at].0.dot);
    // A retried write may have several versions. Pick one to represent it, before contents are compared. Prefer one
    // that has not expired: an expired version looks like a tombstone, and would be collapsed with unrelated
    // tombstones.
    let best = |of: &[usize]| {
        let best = of.iter().copied().max_by_key(|at| (!heads[*at].0.deleted, rank(*at)));
        best.expect("each write has a version")
    };
    // Each entry is a set of versions that are shown as one.
    let mut places: Vec<Vec<usize>> = Vec::new();
    // For each content, the indexes of the sets in `places` that have it. A write can only join a set with equal
    // content.
    let mut by_content: BTreeMap<(u64, bool), Vec<usize>> = BTreeMap::new();
    for write in writes(&heads) {
        let at = best(&write);
        let head = heads[at].0;
        let alike = by_content.entry((head.content_checksum(), head.deleted)).or_default();
        let is_one = |place: &&usize| {
            let others = &places[**place];
            let mut pairs =
                write.iter().flat_map(|one| others.iter().map(move |other| (*one, *other)));
            is_same(at, best(others))
                && !pairs.any(|(one, other)| hides_an_update(heads[one], heads[other]))
        };
        if let Some(place) = alike.iter().find(is_one) {
            places[*place].extend(write);
        } else {
            alike.push(places.len());
            places.push(write);
        }
    }
    places.iter().map(|of| best(of)).collect()
}

/// The indexes of each write's versions. A retried write may have several.
fn writes(heads: &[Keyed]) -> Vec<Vec<usize>> {
    let mut writes: Vec<Vec<usize>> = Vec::new();
    let mut by_intent = BTreeMap::new();
    for (at, (_, intent)) in heads.iter().enumerate() {
        let next = writes.len();
        let write = intent
            .map_or(next, |intent| *by_intent.entry((intent.key, intent.request)).or_insert(next));
        if write == next {
            writes.push(Vec::new());
        }
        writes[write].push(at);
    }
    writes
}

#[cfg(test)]
mod tests;
