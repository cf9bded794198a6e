//! The index declarations in the cluster state.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{ChangeError, ClusterState, Features};
use crate::index::{BuildState, DeclaredIndex, IndexDefinition, IndexId, MOST_INDEXES};
use starling_types::{Bucket, IndexName, SUCCESSORS_SINCE};

/// Field number: each bucket's indexes.
pub(super) const INDEXES: u32 = 41;

/// Field number: the unique indexes that stay until their successors are built.
pub(super) const FORMER_INDEXES: u32 = 70;

/// An edit of a bucket's indexes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IndexChange {
    /// Whether to drop the indexes that are not in `named`.
    pub drops_others: bool,
    /// `None` drops the index.
    pub named: BTreeMap<IndexName, Option<IndexEdit>>,
    /// The indexes whose builds failed. Naming one rebuilds it, even with an unchanged definition.
    pub failed: Vec<IndexId>,
}

/// An edit of one index. A part that is `None` stays as it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexEdit {
    pub fields: Option<Vec<String>>,
    pub is_unique: Option<bool>,
    /// An empty one stands for all keys.
    pub prefix: Option<String>,
}

impl IndexEdit {
    fn applied(&self, present: Option<&IndexDefinition>) -> Result<IndexDefinition, String> {
        let fields = self.fields.clone().or_else(|| present.map(IndexDefinition::pointers));
        let is_unique = self.is_unique.or_else(|| present.map(IndexDefinition::is_unique));
        let prefix = self.prefix.as_deref().or_else(|| present.map(IndexDefinition::prefix));
        IndexDefinition::new(&fields.unwrap_or_default(), is_unique.unwrap_or_default())?
            .with_prefix(prefix.unwrap_or_default().into())
    }
}

impl IndexChange {
    /// Whether the change limits an index to a key prefix.
    pub fn sets_a_prefix(&self) -> bool {
        self.named.values().flatten().flat_map(|edit| &edit.prefix).any(|it| !it.is_empty())
    }

    /// The indexes of a bucket after this change, in the order of their names.
    ///
    /// # Errors
    /// [`ChangeError::Properties`].
    pub fn applied(
        &self,
        state: &ClusterState,
        bucket: &Bucket,
        is_exact: bool,
    ) -> Result<Vec<DeclaredIndex>, ChangeError> {
        let present = state.features.indexes(bucket);
        let is_kept =
            |it: &&DeclaredIndex| !self.drops_others && !self.named.contains_key(&it.name);
        let mut all: Vec<DeclaredIndex> = present.iter().filter(is_kept).cloned().collect();
        for (name, edit) in &self.named {
            let Some(edit) = edit else { continue };
            let old = present.iter().find(|it| it.name == *name);
            let definition = edit
                .applied(old.map(|it| &it.definition))
                .map_err(|why| ChangeError::Properties(format!("index {name} is wrong: {why}")))?;
            let stays = |old: &&DeclaredIndex| {
                old.definition.is_declared_like(&definition) && !self.failed.contains(&old.id)
            };
            let former = state.features.former_index(bucket, name);
            all.push(former.into_iter().chain(old).find(stays).cloned().unwrap_or_else(|| {
                // Derive the id from the state's hash, not its epoch: epochs can repeat after a forced recovery.
                let id = IndexId::new(name, &definition, state.stamp().hash);
                DeclaredIndex { name: name.clone(), id, definition }
            }));
        }
        all.sort_by(|one, other| one.name.cmp(&other.name));
        if all.len() > MOST_INDEXES {
            let why = format!("a bucket has at most {MOST_INDEXES} indexes; drop one first");
            return Err(ChangeError::Properties(why));
        }
        match all.iter().find(|it| it.definition.is_unique() && !is_exact) {
            Some(DeclaredIndex { name, .. }) => Err(ChangeError::Properties(format!(
                "index {name} is unique, and only an exact bucket can have unique indexes; create one with `starling bucket \
                 create BUCKET --exact true`, or declare an index that is not unique"
            ))),
            None => Ok(all),
        }
    }

    /// The unique indexes that stay in force beside `next`, which is the result of [`Self::applied`].
    fn former(
        &self,
        features: &Features,
        bucket: &Bucket,
        next: &[DeclaredIndex],
    ) -> Vec<DeclaredIndex> {
        let in_force = features.kept_indexes(bucket).filter(|it| {
            features.level() >= SUCCESSORS_SINCE
                && it.definition.is_unique()
                && !self.failed.contains(&it.id)
        });
        let former_of = |successor: &DeclaredIndex| {
            let oldest = in_force.clone().find(|it| it.name == successor.name)?;
            (oldest.id != successor.id).then(|| oldest.clone())
        };
        next.iter().filter_map(former_of).collect()
    }
}

impl Features {
    /// The indexes of a bucket, in the order of their names.
    pub fn indexes(&self, bucket: &Bucket) -> &[DeclaredIndex] {
        self.indexes.get(bucket).map_or(&[], |all| all)
    }

    /// The unique indexes of a bucket whose successors are being built, or have failed. They still refuse duplicates,
    /// and serve queries.
    pub fn former_indexes(&self, bucket: &Bucket) -> &[DeclaredIndex] {
        self.former_indexes.get(bucket).map_or(&[], |all| all)
    }

    /// The one of [`Self::former_indexes`] with this name.
    pub fn former_index(&self, bucket: &Bucket, name: &IndexName) -> Option<&DeclaredIndex> {
        self.former_indexes(bucket).iter().find(|it| it.name == *name)
    }

    /// All indexes whose rows a bucket keeps. The former ones come first.
    pub fn kept_indexes(
        &self,
        bucket: &Bucket,
    ) -> impl Iterator<Item = &DeclaredIndex> + Clone + use<'_> {
        self.former_indexes(bucket).iter().chain(self.indexes(bucket))
    }

    /// The buckets that have former indexes.
    pub fn with_former_indexes(&self) -> impl Iterator<Item = &Bucket> {
        self.former_indexes.keys()
    }

    /// The former indexes that have not failed, and whose successors are not built. `builds` are those of the group.
    pub fn needed_former_indexes(
        &self,
        bucket: &Bucket,
        builds: &[(IndexId, BuildState)],
    ) -> Vec<DeclaredIndex> {
        let state_of = |id| builds.iter().find(|it| it.0 == id).map(|(_, state)| state);
        let is_needed = |former: &&DeclaredIndex| {
            let successor = self.indexes(bucket).iter().find(|it| it.name == former.name);
            successor.is_some_and(|it| state_of(it.id) != Some(&BuildState::Built))
                && !matches!(state_of(former.id), Some(BuildState::Failed(..)))
        };
        self.former_indexes(bucket).iter().filter(is_needed).cloned().collect()
    }

    /// Keeps only [`Self::needed_former_indexes`].
    pub fn retire_indexes(&mut self, bucket: &Bucket, builds: &[(IndexId, BuildState)]) {
        self.set_former_indexes(bucket, self.needed_former_indexes(bucket, builds));
    }

    /// The buckets that have indexes.
    pub fn indexed(&self) -> impl Iterator<Item = (&Bucket, &[DeclaredIndex])> {
        self.indexes.iter().map(|(bucket, all)| (bucket, &**all))
    }

    pub(super) fn set_indexes(&mut self, bucket: &Bucket, indexes: Vec<DeclaredIndex>) {
        let indexes = (!indexes.is_empty()).then(|| Arc::from(indexes));
        self.put(INDEXES, |it| &mut it.indexes, bucket, indexes);
    }

    pub(super) fn set_former_indexes(&mut self, bucket: &Bucket, indexes: Vec<DeclaredIndex>) {
        let indexes = (!indexes.is_empty()).then(|| Arc::from(indexes));
        self.put(FORMER_INDEXES, |it| &mut it.former_indexes, bucket, indexes);
    }
}

/// Edits a bucket's indexes in `next`, the proposed successor of `state`.
///
/// # Errors
/// The error in `next`, or any error of [`IndexChange::applied`]. [`ChangeError::Nothing`] only if the indexes are also
/// unchanged.
pub fn with_indexes(
    state: &ClusterState,
    next: Result<ClusterState, ChangeError>,
    bucket: &Bucket,
    change: &IndexChange,
) -> Result<ClusterState, ChangeError> {
    let indexes = change.applied(state, bucket, state.features.exact(bucket).is_some())?;
    if state.features.indexes(bucket) == indexes {
        return next;
    }
    let mut next = state.or_next(next)?;
    next.features.set_former_indexes(bucket, change.former(&state.features, bucket, &indexes));
    next.features.set_indexes(bucket, indexes);
    Ok(next)
}
