//! The buckets that have a change feed.

use super::{ChangeError, ClusterState, Features};
use crate::changes::FeedId;
use starling_types::Bucket;

/// The number of the `Features` field that maps buckets to their feed ids.
pub(super) const FEEDS: u32 = 40;

impl Features {
    /// The id of a bucket's change feed. `None` if `changes` is off.
    pub fn feed(&self, bucket: &Bucket) -> Option<FeedId> {
        self.feeds.get(bucket).copied()
    }

    /// The buckets that have `changes` on.
    pub fn feeds(&self) -> impl Iterator<Item = (&Bucket, FeedId)> {
        self.feeds.iter().map(|(bucket, id)| (bucket, *id))
    }

    /// The first bucket from `bucket` on that has `changes` on.
    pub fn feed_from(&self, bucket: &Bucket) -> Option<&Bucket> {
        self.feeds.range(bucket..).next().map(|(bucket, _)| bucket)
    }

    pub(super) fn set_feed(&mut self, bucket: &Bucket, feed: Option<FeedId>) {
        self.put(FEEDS, |it| &mut it.feeds, bucket, feed);
    }
}

/// Switches `changes` on or off in `next`, the proposed successor of `state`.
///
/// # Errors
/// Passes on an error in `next`, but ignores [`ChangeError::Nothing`] if this call switches `changes`.
pub fn with_changes(
    state: &ClusterState,
    next: Result<ClusterState, ChangeError>,
    bucket: &Bucket,
    is_on: bool,
) -> Result<ClusterState, ChangeError> {
    if state.features.feed(bucket).is_some() == is_on {
        return next;
    }
    let mut next = state.or_next(next)?;
    // Derive the id from the state's hash, not its epoch: epochs can repeat after a forced recovery or a restore.
    // Stores reserve the id 0.
    let id = || FeedId(state.stamp().hash.max(1).to_be_bytes());
    next.features.set_feed(bucket, is_on.then(id));
    Ok(next)
}
