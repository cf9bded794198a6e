//! What a reader is shown of a record.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::receipts::Intent;
use super::survivors::{Entry, Survivors};
use super::version::{Origin, Version, VersionHead};

/// What a bucket does with concurrent versions when it is read. Merging is the same in all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum Resolve {
    /// They are all shown.
    #[default]
    Siblings,
    /// The one with the greatest (stamp, actor, counter) is shown alone.
    Lww,
}

/// What a reader is shown. Its context covers all of the record in every case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shown {
    /// No value.
    Nothing {
        /// Whether that is because of a tombstone.
        deleted: bool,
    },
    /// One value and nothing else.
    One(Version),
    /// At least two, by dot, a value among them; tombstones are siblings too.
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

    /// The total length of their values, in bytes.
    pub fn body_bytes(&self) -> usize {
        self.versions().iter().filter_map(Version::value).map(|value| value.body.len()).sum()
    }

    /// `Starling-Siblings`: how many versions are shown as different.
    pub fn sibling_count(&self) -> usize {
        match self {
            Self::Nothing { deleted } => usize::from(*deleted),
            Self::One(_) => 1,
            Self::Siblings(versions) => versions.len(),
        }
    }
}

impl Survivors<Version> {
    /// What a reader of a bucket with this policy is shown.
    pub fn shown(&self, policy: Resolve) -> Shown {
        match policy {
            Resolve::Siblings => shown_of(self.distinct()),
            Resolve::Lww => shown_of(self.winner().into_iter().collect()),
        }
    }

    /// The versions that are shown as different, by dot. Of those that are shown as one the one with the
    /// greatest stamp and dot stands for all; a value does before one that has expired.
    fn distinct(&self) -> Vec<&Version> {
        let versions = self.versions();
        let is_same = |a: usize, b: usize| versions[a].content() == versions[b].content();
        let mut distinct: Vec<&Version> =
            distinct(self, is_same).into_iter().map(|at| &versions[at]).collect();
        distinct.sort_by_key(|version| version.dot());
        distinct
    }

    /// Whether two of its versions are shown as one.
    pub(super) fn shows_as_one(&self, one: &Version, other: &Version) -> bool {
        let intent = |version: &Version| self.receipts().intent_of(version.dot());
        let checksum = |version: &Version| version.head().content_checksum();
        let are_alike = checksum(one) == checksum(other) && one.content() == other.content();
        one.dot() == other.dot()
            || intent(one).is_some_and(|mine| Some(mine) == intent(other))
            || (are_alike
                && !hides_an_update((one.head(), intent(one)), (other.head(), intent(other))))
    }

    /// The version with the greatest (stamp, actor, counter).
    fn winner(&self) -> Option<&Version> {
        self.versions().iter().max_by_key(|version| rank(&version.head()))
    }
}

/// Orders versions where one has to count as the latest.
pub(super) fn rank(head: &VersionHead) -> impl Ord + use<> {
    (head.stamp, head.dot)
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

/// A version, and what it was written as, if it had an `Idempotency-Key`.
type Keyed = (VersionHead, Option<Intent>);

/// Whether an update would be lost unseen if two equal versions were shown as one: each may have been
/// computed from what both replaced. A write that was merely sent twice left the others.
fn hides_an_update((one, intent): Keyed, (other, other_intent): Keyed) -> bool {
    let are_two_requests = intent.zip(other_intent).is_some_and(|(mine, theirs)| mine != theirs);
    let have_contexts = one.origin == Origin::Context && other.origin == Origin::Context;
    one.origin == Origin::Condition
        || other.origin == Origin::Condition
        || (have_contexts && are_two_requests)
}

/// The places of the versions that are shown as different. Versions of one write that was done twice
/// are one, and so are equal ones, unless that hides an update. `is_same` compares the contents of versions with equal
/// checksums.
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
    // Of a write that was done twice one copy may have expired before the other, which then stands for both. It has to
    // be known before versions are compared: else the expired copy would take a tombstone, or another such write, along.
    let best = |of: &[usize]| {
        let best = of.iter().copied().max_by_key(|at| (!heads[*at].0.deleted, rank(*at)));
        best.expect("each write has a version")
    };
    // The versions that are shown as one.
    let mut places: Vec<Vec<usize>> = Vec::new();
    // Those of them that a write may be one with.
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

/// The places of the versions of each write. One that was done twice has several.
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
