//! Co-location of keys: the keys of a key group share a partition, and so do all keys of an exact bucket.
//!
//! These settings, and `documents`, can change only while the bucket is empty. That takes two epochs. In the first, the
//! bucket is *closed* to writes, and every node confirms that it has no data of the bucket. The second epoch applies
//! the update. Without closing, a key written between the check and the update would end up in the wrong partition.

use super::sites::refuse_other_kind;
use super::{ChangeError, ClusterState};
use crate::exact::ExactGroup;
use crate::ring;
use starling_types::{Bucket, GroupId, KeyPath, PartitionId, Separator, Token};

/// The properties that only an empty bucket can change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Arrangement {
    /// The separator that ends a key group's prefix.
    pub separator: Option<Separator>,
    /// All keys lie in one partition, and share one history.
    pub is_exact: bool,
    /// The bucket is a document bucket.
    pub has_documents: bool,
}

impl Arrangement {
    /// The arrangement of `bucket` in `state`.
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

/// A key's token on the ring. All keys of a key group, or of an exact bucket, share one token.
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

/// The partition of the key group that contains all keys with `prefix`. `None` if they may span several key groups.
pub fn partition_of_group(
    state: &ClusterState,
    bucket: &Bucket,
    prefix: &[u8],
) -> Option<PartitionId> {
    let group = state.features.separator(bucket)?.group_of(prefix)?;
    Some(state.partitions.partition_of(ring::token_of_key(bucket, group)))
}

/// Checks that no running transition keeps a bucket from being rearranged (correctness, section 10, rule 9).
///
/// # Errors
/// [`ChangeError::TransitionRunning`] if the transition changes the bucket's `n`.
pub fn refuse_moving(state: &ClusterState, bucket: &Bucket) -> Result<(), ChangeError> {
    if state.factor_of(bucket) != state.next_factor_of(bucket) {
        return Err(ChangeError::TransitionRunning);
    }
    Ok(())
}

/// The next state, with the bucket closed to writes.
///
/// # Errors
/// The error of [`refuse_moving`].
/// [`ChangeError::Closed`] if it is already closed, and [`ChangeError::Dropping`] during its drop.
pub fn closed(state: &ClusterState, bucket: &Bucket) -> Result<ClusterState, ChangeError> {
    if state.features.is_dropping(bucket) {
        return Err(ChangeError::Dropping(bucket.clone()));
    }
    refuse_moving(state, bucket)?;
    let mut next = state.next();
    if next.features.close(bucket) { Ok(next) } else { Err(ChangeError::Closed(bucket.clone())) }
}

/// The next state, with a closed bucket reopened.
///
/// # Errors
/// [`ChangeError::Nothing`] if the bucket is not closed.
pub fn opened(state: &ClusterState, bucket: &Bucket) -> Result<ClusterState, ChangeError> {
    let mut next = state.next();
    if next.features.open(bucket) { Ok(next) } else { Err(ChangeError::Nothing) }
}

/// The proof that a bucket is empty (correctness, section 10, rules 2 and 7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Emptiness {
    /// All nodes have confirmed it.
    Confirmed,
    /// The other nodes have confirmed it, and the absent ones can't have taken a write. Or the bucket is exact, and its
    /// group has confirmed it.
    Known,
    /// The other nodes have confirmed it, and an operator accepts losing the absent nodes' data of the bucket.
    Assumed,
}

/// Like [`regrouped`], with any proof that the bucket is empty.
///
/// # Errors
/// The errors of [`regrouped`]. With [`Emptiness::Assumed`], also [`ChangeError::Dropping`] and
/// [`ChangeError::TooManyUnasked`].
pub fn regrouped_by(
    state: &ClusterState,
    bucket: &Bucket,
    wanted: Arrangement,
    emptiness: Emptiness,
) -> Result<ClusterState, ChangeError> {
    let mut next = regrouped(state, bucket, wanted)?;
    match emptiness {
        Emptiness::Confirmed => next.features.note_all_asked(),
        Emptiness::Known => {}
        Emptiness::Assumed => {
            let resolve = state.buckets.get(bucket).and_then(|own| own.resolve);
            next.features.drop_unasked(bucket, resolve)?;
        }
    }
    Ok(next)
}

/// The next state, with a closed bucket rearranged and reopened. The bucket must have been proven empty while `state`
/// was current.
///
/// # Errors
/// [`ChangeError::Nothing`] if the bucket is not closed, and [`ChangeError::Site`] if it is shared.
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
    // Only exact buckets can have unique indexes, so drop them now if the bucket is no longer exact. The operator's
    // request would drop them in a later epoch, but it may be interrupted before that.
    let mut indexes = state.features.indexes(bucket).to_vec();
    indexes.retain(|index| is_exact || !index.definition.is_unique());
    next.features.set_indexes(bucket, indexes);
    if !is_exact {
        next.features.set_former_indexes(bucket, Vec::new());
    }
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

    use starling_types::Key;

    #[test]
    fn key_groups_change_only_in_a_closed_bucket() {
        let bucket = Bucket::new("b").expect("valid");
        let path = |key: &str| {
            let key = Key::new(key.as_bytes().to_vec()).expect("valid");
            KeyPath { bucket: bucket.clone(), key }
        };
        let slash = Arrangement { separator: Separator::new("/").ok(), ..Arrangement::default() };
        let state = formed();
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
