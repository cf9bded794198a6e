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

    /// The buckets with the limit `stored_bytes`, each with its value.
    pub fn quotas(&self) -> impl Iterator<Item = (&Bucket, u64)> {
        self.limits
            .iter()
            .filter_map(|(bucket, limits)| Some((bucket, limits.get(Limit::StoredBytes)?)))
    }

    /// Writes the tagged field only on a change, because it must not exist below feature level 3.
    pub(super) fn set_limits(&mut self, bucket: &Bucket, limits: Limits) {
        if self.limits(bucket) == limits {
            return;
        }
        let mut all = std::mem::take(&mut self.limits);
        all.insert(bucket.clone(), limits);
        all.retain(|_, limits| !limits.is_empty());
        self.set(LIMITS, &all);
        self.limits = all;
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
