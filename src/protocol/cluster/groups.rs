//! Buckets whose keys lie together: in groups, each of which chooses its partition, or all of them in an exact bucket.
//!
//! That, and whether its values are documents, can only change while nobody holds a key of the bucket. So it takes two epochs. In the first one the bucket is
//! *closed*: it takes no writes, and every node confirms that it holds nothing of it. The second one has the change.
//! If it were enough to ask first and change then, what is written in between would be looked for in the wrong place.

use super::sites::refuse_other_kind;
use super::{ChangeError, ClusterState};
use crate::exact::ExactGroup;
use crate::ring;
use starling_types::{Bucket, GroupId, KeyPath, PartitionId, Separator, Token};

/// The properties that only an empty bucket can change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Arrangement {
    /// What ends the group of a key.
    pub separator: Option<Separator>,
    /// All keys lie in one partition, and share one history.
    pub is_exact: bool,
    /// The values are states of documents.
    pub has_documents: bool,
}

impl Arrangement {
    /// That of a bucket in a state.
    pub fn of(state: &ClusterState, bucket: &Bucket) -> Self {
        let separator = state.features.separator(bucket).cloned();
        let has_documents = state.features.has_documents(bucket);
        Self { separator, is_exact: state.features.exact(bucket).is_some(), has_documents }
    }
}

/// The partition whose replicas hold an exact bucket.
pub fn partition_of_exact(state: &ClusterState, bucket: &Bucket) -> PartitionId {
    state.partitions.partition_of(ring::token_of_key(bucket, &[]))
}

/// The state in which an exact bucket has this group.
pub fn with_group(state: &ClusterState, bucket: &Bucket, group: ExactGroup) -> ClusterState {
    let mut next = state.next();
    next.features.set_exact(bucket, Some(group));
    next
}

/// Where a key lies on the ring: where its group or its exact bucket lies, if it has one.
pub fn token_of(state: &ClusterState, path: &KeyPath) -> Token {
    if state.features.exact(&path.bucket).is_some() {
        return ring::token_of_key(&path.bucket, &[]);
    }
    let separator = state.features.separator(&path.bucket);
    match separator.and_then(|separator| separator.group_of(path.key.as_bytes())) {
        Some(group) => ring::token_of_key(&path.bucket, group),
        None => ring::token_of(path),
    }
}

/// The partition of the one group to which all keys with a prefix belong; `None` if they may belong to several.
pub fn partition_of_group(
    state: &ClusterState,
    bucket: &Bucket,
    prefix: &[u8],
) -> Option<PartitionId> {
    let group = state.features.separator(bucket)?.group_of(prefix)?;
    Some(state.partitions.partition_of(ring::token_of_key(bucket, group)))
}

/// The state in which a bucket takes no writes.
///
/// # Errors
/// [`ChangeError::TransitionRunning`]: nodes may come in that hold keys of it. [`ChangeError::Closed`] if it is closed
/// already, and [`ChangeError::Dropping`].
pub fn closed(state: &ClusterState, bucket: &Bucket) -> Result<ClusterState, ChangeError> {
    if state.features.is_dropping(bucket) {
        return Err(ChangeError::Dropping(bucket.clone()));
    }
    if state.transition.is_some() {
        return Err(ChangeError::TransitionRunning);
    }
    let mut next = state.next();
    if next.features.close(bucket) { Ok(next) } else { Err(ChangeError::Closed(bucket.clone())) }
}

/// The state in which a closed bucket takes writes again.
///
/// # Errors
/// [`ChangeError::Nothing`] if it is not closed.
pub fn opened(state: &ClusterState, bucket: &Bucket) -> Result<ClusterState, ChangeError> {
    let mut next = state.next();
    if next.features.open(bucket) { Ok(next) } else { Err(ChangeError::Nothing) }
}

/// The state in which a closed bucket has another arrangement, and takes writes again. All nodes have to have confirmed
/// in this very state that they hold nothing of it.
///
/// # Errors
/// [`ChangeError::Nothing`] if it is not closed, and [`ChangeError::Site`] if it is shared.
pub fn regrouped(
    state: &ClusterState,
    bucket: &Bucket,
    wanted: Arrangement,
) -> Result<ClusterState, ChangeError> {
    refuse_other_kind(state, bucket, &wanted)?;
    let Arrangement { separator, is_exact, has_documents } = wanted;
    let mut next = opened(state, bucket)?;
    next.features.group(bucket, separator);
    next.features.set_documents(bucket, has_documents);
    // The request that changes the kind drops these in its next step, and may end before that.
    let mut indexes = state.features.indexes(bucket).to_vec();
    indexes.retain(|index| is_exact || !index.definition.is_unique());
    next.features.set_indexes(bucket, indexes);
    if is_exact != state.features.exact(bucket).is_some() {
        // No other state of any cluster has this hash, so no other group has this id.
        let id = GroupId::new(state.stamp().hash);
        next.features.set_exact(
            bucket,
            is_exact.then_some(ExactGroup { id, generation: 0, founding: None }),
        );
        let revision = state.features.drops().last_revision(bucket);
        if is_exact && revision > 0 {
            next.features.order(bucket, |orders| orders.least_revision = revision)?;
        }
    }
    Ok(next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::features::tests::{formed, written};
    use crate::cluster::raised;
    use starling_types::{FeatureLevel, Key};

    #[test]
    fn groups_change_only_in_a_bucket_that_is_closed() {
        let bucket = Bucket::new("b").expect("valid");
        let path = |key: &str| {
            let key = Key::new(key.as_bytes().to_vec()).expect("valid");
            KeyPath { bucket: bucket.clone(), key }
        };
        let slash = Arrangement { separator: Separator::new("/").ok(), ..Arrangement::default() };
        let state = raised(&formed(), FeatureLevel::new(1)).expect("higher");
        assert_eq!(regrouped(&state, &bucket, slash.clone()), Err(ChangeError::Nothing));
        let shut = closed(&state, &bucket).expect("it was open");
        assert_eq!(closed(&shut, &bucket), Err(ChangeError::Closed(bucket.clone())));
        assert!(shut.features.is_closed(&bucket));
        let as_before = opened(&shut, &bucket).expect("it was closed");
        assert_eq!(as_before.features.separator(&bucket), None);
        let grouped = regrouped(&shut, &bucket, slash).expect("it was closed");
        assert!(!grouped.features.is_closed(&bucket));

        let read: ClusterState = postcard::from_bytes(&written(&grouped)).expect("decodes");
        assert_eq!(read, grouped);
        let token = |key: &str| token_of(&read, &path(key));
        assert_eq!(token("ada/1"), token("ada/2"));
        assert_ne!(token("ada"), token("ada/"));
        let partition = read.vnode_of(&path("ada/1")).partition;
        assert_eq!(partition_of_group(&read, &bucket, b"ada/2"), Some(partition));
        assert_eq!(partition_of_group(&read, &bucket, b"ada"), None);
        assert_ne!(token_of(&state, &path("ada/1")), token_of(&state, &path("ada/2")));
    }
}
