//! Declared buckets: a cluster can refuse writes to names that nobody has set up.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{ChangeError, ClusterState, Features, per_bucket};
use starling_types::{Bucket, Epoch};

/// Field number: the buckets with the property `declared`.
pub(super) const DECLARED: u32 = 24;

/// Field number: whether only buckets with properties accept writes.
pub(super) const DECLARED_ONLY: u32 = 25;

/// Field number: the [`UsedNames`], if any.
pub(super) const USED_NAMES: u32 = 46;

/// The limit of [`UsedNames::names`].
pub const MOST_USED_NAMES: usize = 1_000;

/// In a cluster with `declared_only`, the names that may hold data although they have no properties. All other such
/// names are empty on every node (correctness, section 10, rule 7).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsedNames {
    /// From this epoch on, each name that has lost its properties is listed.
    pub since: Epoch,
    pub names: BTreeSet<Bucket>,
    /// All nodes have searched their disks since that epoch, and the names that they have found are listed.
    pub is_complete: bool,
}

impl Features {
    /// The list of used names, if the cluster keeps one.
    pub fn used_names(&self) -> Option<&UsedNames> {
        self.used_names.as_deref()
    }

    /// Sets the list of used names. Discards a list that is too long.
    pub fn set_used_names(&mut self, used: Option<UsedNames>) {
        let used = used.filter(|it| self.is_declared_only && it.names.len() <= MOST_USED_NAMES);
        if used.as_ref() != self.used_names() {
            self.set(USED_NAMES, &used);
            self.used_names = used.map(Arc::new);
        }
    }

    /// Notes whether a name without properties may hold data.
    pub fn note_use(&mut self, bucket: &Bucket, is_used: bool) {
        let Some(mut used) = self.used_names().cloned() else { return };
        if is_used {
            used.names.insert(bucket.clone())
        } else {
            used.names.remove(bucket)
        };
        self.set_used_names(Some(used));
    }

    /// Whether only buckets with properties of their own take writes.
    pub const fn is_declared_only(&self) -> bool {
        self.is_declared_only
    }

    /// Sets whether only buckets with properties of their own take writes.
    pub fn set_declared_only(&mut self, is_on: bool) {
        if self.is_declared_only != is_on {
            self.is_declared_only = is_on;
            self.set(DECLARED_ONLY, &is_on);
            self.set_used_names(None);
        }
    }

    /// Whether a bucket has the property `declared`.
    pub fn is_declared(&self, bucket: &Bucket) -> bool {
        self.declared.contains_key(bucket)
    }

    pub(super) fn declare(&mut self, bucket: &Bucket, is_declared: bool) {
        self.put(DECLARED, |it| &mut it.declared, bucket, is_declared.then_some(()));
    }
}

/// Sets or removes the property `declared` in `next`, the proposed successor of `state`.
///
/// # Errors
/// The error in `next`. [`ChangeError::Nothing`] is returned only if `declared` does not change either.
pub fn with_declared(
    state: &ClusterState,
    next: Result<ClusterState, ChangeError>,
    bucket: &Bucket,
    is_declared: bool,
) -> Result<ClusterState, ChangeError> {
    if state.features.is_declared(bucket) == is_declared {
        return next;
    }
    let mut next = state.or_next(next)?;
    next.features.declare(bucket, is_declared);
    Ok(next)
}

impl ClusterState {
    /// The buckets with properties of their own. May contain duplicates.
    pub fn buckets_with_properties(&self) -> impl Iterator<Item = &Bucket> {
        // While a bucket moves to its own `n`, only the transition has its properties.
        let next = self.transition.iter().flat_map(|transition| transition.buckets.keys());
        let exact = self.features.exact_buckets().map(|(bucket, _)| bucket);
        self.buckets
            .keys()
            .chain(next)
            .chain(self.features.grouped())
            .chain(exact)
            .chain(self.features.documents.keys())
            .chain(self.features.indexes.keys())
            .chain(self.features.limits.keys())
            .chain(self.features.sites.shared())
            .chain(self.features.declared.keys())
    }

    /// Whether a bucket has properties of its own.
    pub fn has_properties(&self, bucket: &Bucket) -> bool {
        let features = &self.features;
        self.buckets.contains_key(bucket)
            || self.transition.as_ref().is_some_and(|next| next.buckets.contains_key(bucket))
            || features.separator(bucket).is_some()
            || features.exact(bucket).is_some()
            || features.has_documents(bucket)
            || features.indexes.contains_key(bucket)
            || features.limits.contains_key(bucket)
            || features.sites.is_shared(bucket)
            || features.is_declared(bucket)
    }

    /// Lists the names that had properties in the previous state as used, unless they still have some or were dropped.
    #[must_use]
    pub fn with_lost_names(mut self, before: &Self) -> Self {
        if self.features.used_names().is_none() {
            return self;
        }
        let mut names = self.features.changed_buckets(&before.features);
        let moved = before.transition.as_ref().map(|transition| &transition.buckets);
        for buckets in moved.into_iter().chain([&before.buckets]) {
            names.extend(per_bucket::changes(buckets, &self.buckets).into_iter().map(|it| it.0));
        }
        for name in names {
            let is_dropped = before.features.is_dropping(&name);
            if before.has_properties(&name) && !self.has_properties(&name) && !is_dropped {
                self.features.note_use(&name, true);
            }
        }
        self
    }

    /// Whether the cluster keeps a list of used names, and this name is neither on it nor has properties.
    pub fn is_unlisted(&self, bucket: &Bucket) -> bool {
        let used = self.features.used_names();
        used.is_some_and(|used| !used.names.contains(bucket)) && !self.has_properties(bucket)
    }

    /// Whether no node can hold data of this name.
    pub fn is_unused(&self, bucket: &Bucket) -> bool {
        self.is_unlisted(bucket) && self.features.used_names().is_some_and(|used| used.is_complete)
    }
}
