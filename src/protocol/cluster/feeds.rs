//! The buckets whose changes are listed.

use super::{ChangeError, ClusterState, Features};
use crate::changes::FeedId;
use starling_types::Bucket;

/// The number of the field with them.
pub(super) const FEEDS: u32 = 40;

impl Features {
    /// The name of a bucket's list of changes; `None` if `changes` is off.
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

/// Switches `changes` on or off in the state that follows `state`. `next` has the other changes of that epoch.
///
/// # Errors
/// That of `next`. [`ChangeError::Nothing`] only if `changes` stays as it is too.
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
    // An epoch's number may come again after a forced recovery, or in a restored cluster. Its hash does not.
    next.features.set_feed(bucket, is_on.then(|| FeedId(state.stamp().hash.to_be_bytes())));
    Ok(next)
}
