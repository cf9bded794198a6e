//! Declared buckets: a cluster can refuse writes to names that nobody has set up.

use super::{ChangeError, ClusterState, Features};
use starling_types::Bucket;

/// Field number: the buckets with the property `declared`.
pub(super) const DECLARED: u32 = 24;

/// Field number: whether only buckets with properties accept writes.
pub(super) const DECLARED_ONLY: u32 = 25;

impl Features {
    /// Whether only buckets with properties of their own take writes.
    pub const fn is_declared_only(&self) -> bool {
        self.is_declared_only
    }

    /// Sets whether only buckets with properties of their own take writes.
    pub fn set_declared_only(&mut self, is_on: bool) {
        if self.is_declared_only != is_on {
            self.is_declared_only = is_on;
            self.set(DECLARED_ONLY, &is_on);
        }
    }

    /// Whether a bucket has the property `declared`.
    pub fn is_declared(&self, bucket: &Bucket) -> bool {
        self.declared.contains(bucket)
    }

    pub(super) fn declare(&mut self, bucket: &Bucket, is_declared: bool) {
        let mut all = std::mem::take(&mut self.declared);
        let is_changed = if is_declared { all.insert(bucket.clone()) } else { all.remove(bucket) };
        if is_changed {
            self.set(DECLARED, &all);
        }
        self.declared = all;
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
            .chain(&self.features.documents)
            .chain(self.features.indexes.keys())
            .chain(self.features.limits.keys())
            .chain(self.features.sites.shared())
            .chain(&self.features.declared)
    }

    /// Whether a bucket has properties of its own.
    pub fn has_properties(&self, bucket: &Bucket) -> bool {
        self.buckets.contains_key(bucket) || self.buckets_with_properties().any(|it| it == bucket)
    }
}
