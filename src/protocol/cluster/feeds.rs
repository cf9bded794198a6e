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
    let mut next = match next {
        Err(ChangeError::Nothing) => state.next(),
        next => next?,
    };
    let mut feeds = std::mem::take(&mut next.features.feeds);
    match is_on {
        // An epoch's number may come again after a forced recovery, or in a restored cluster. Its hash does not.
        true => drop(feeds.insert(bucket.clone(), FeedId(state.stamp().hash.to_be_bytes()))),
        false => drop(feeds.remove(bucket)),
    }
    next.features.set(FEEDS, &feeds);
    next.features.feeds = feeds;
    Ok(next)
}
