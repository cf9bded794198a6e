//! The limits of buckets.

use super::{ChangeError, ClusterState, Features};
use starling_types::{Bucket, Limit, Limits};

/// Field number: each bucket's limits.
pub(super) const LIMITS: u32 = 42;

impl Features {
    /// Whether any bucket has limits.
    pub fn has_limits(&self) -> bool {
        !self.limits.is_empty()
    }

    /// A bucket's limits.
    pub fn limits(&self, bucket: &Bucket) -> Limits {
        self.limits.get(bucket).copied().unwrap_or_default()
    }

    /// A bucket's limit `stored_bytes`.
    pub fn quota(&self, bucket: &Bucket) -> Option<u64> {
        self.limits.get(bucket)?.get(Limit::StoredBytes)
    }

    /// The buckets with the limit `stored_bytes`, each with its value.
    pub fn quotas(&self) -> impl Iterator<Item = (&Bucket, u64)> {
        self.limits
            .iter()
            .filter_map(|(bucket, limits)| Some((bucket, limits.get(Limit::StoredBytes)?)))
    }

    pub(super) fn set_limits(&mut self, bucket: &Bucket, limits: Limits) {
        self.put(LIMITS, |it| &mut it.limits, bucket, Some(limits).filter(|it| !it.is_empty()));
    }
}

/// Sets a bucket's limits in `next`, the proposed successor of `state`.
///
/// # Errors
/// The error in `next`. [`ChangeError::Nothing`] is returned only if the limits do not change either.
pub fn with_limits(
    state: &ClusterState,
    next: Result<ClusterState, ChangeError>,
    bucket: &Bucket,
    limits: Limits,
) -> Result<ClusterState, ChangeError> {
    if state.features.limits(bucket) == limits {
        return next;
    }
    let mut next = state.or_next(next)?;
    next.features.set_limits(bucket, limits);
    Ok(next)
}
