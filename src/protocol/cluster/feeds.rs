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

    pub(super) fn set_feed(&mut self, bucket: &Bucket, feed: Option<FeedId>) {
        let mut feeds = std::mem::take(&mut self.feeds);
        match feed {
            Some(feed) => drop(feeds.insert(bucket.clone(), feed)),
            None => drop(feeds.remove(bucket)),
        }
        self.set(FEEDS, &feeds);
        self.feeds = feeds;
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
    next.features.set_feed(bucket, is_on.then(|| FeedId(state.stamp().hash.to_be_bytes())));
    Ok(next)
}
