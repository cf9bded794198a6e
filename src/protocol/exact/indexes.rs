//! The indexes of an exact bucket, as its group has logged them.

use serde::{Deserialize, Serialize};

use crate::cluster::{Standing, StateStamp};
use crate::index::{BuildState, DeclaredIndex, IndexId};
use starling_types::Key;

/// The index declarations that a group has applied. They may lag behind the cluster state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupIndexes {
    /// The cluster state that the declarations came from.
    pub stamp: Option<StateStamp>,
    /// In the order of the declarations.
    pub all: Vec<(DeclaredIndex, GroupBuild)>,
}

/// The progress of an index in a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupBuild {
    /// Keys are left to index.
    Running {
        /// The last key that is done.
        after: Option<Key>,
        /// How many keys are done.
        done: u64,
    },
    /// All keys are indexed.
    Ended,
    /// The index is unique, but these two keys share a term. A failed index has no rows.
    Failed(Key, Key),
}

/// One batch of keys to add to an index that is being built.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BuildStep {
    pub id: IndexId,
    /// The step is ignored unless the build's cursor equals this key.
    pub after: Option<Key>,
    /// Each key with the revision that the leader read. A key with a newer revision is skipped, because that write has
    /// already indexed it.
    pub keys: Vec<(Key, u64)>,
    /// No key follows.
    pub is_last: bool,
}

impl GroupIndexes {
    /// Whether a cluster state's declarations should replace the group's. False if that state is older than the one
    /// that the group's declarations came from, which can happen on a new leader.
    pub fn are_replaced_by(&self, stamp: &StateStamp, declared: &[DeclaredIndex]) -> bool {
        self.stamp.is_none_or(|own| own.standing_of(stamp) != Standing::Behind)
            && !self.all.iter().map(|(index, _)| index).eq(declared)
    }

    /// The progress of an index; `None` if the group does not know it.
    pub fn build_of(&self, id: IndexId) -> Option<&GroupBuild> {
        self.all.iter().find(|(index, _)| index.id == id).map(|(_, build)| build)
    }

    /// The unique indexes that can't check a new term yet. An index that is being built may have a built one beside it
    /// that checks in its place.
    pub(super) fn unready(&self) -> Vec<&DeclaredIndex> {
        let is_checked = |index: &DeclaredIndex| {
            self.all.iter().any(|(other, build)| {
                *build == GroupBuild::Ended && other.definition.is_as_strict_as(&index.definition)
            })
        };
        self.kept().filter(|it| it.definition.is_unique() && !is_checked(it)).collect()
    }

    /// The indexes whose rows are maintained: all except those whose build failed.
    pub(super) fn kept(&self) -> impl Iterator<Item = &DeclaredIndex> {
        let kept = self.all.iter().filter(|(_, build)| !matches!(build, GroupBuild::Failed(..)));
        kept.map(|(index, _)| index)
    }
}

impl GroupBuild {
    /// The progress for display, given the bucket's number of keys.
    pub fn state(&self, keys: u64) -> BuildState {
        match self {
            Self::Running { done, .. } => {
                BuildState::Building((100 * done / keys.max(1)).min(99) as u8)
            }
            Self::Ended => BuildState::Built,
            Self::Failed(one, other) => BuildState::Failed(one.clone(), other.clone()),
        }
    }
}
