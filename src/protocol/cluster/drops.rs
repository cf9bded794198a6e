//! Dropped buckets (correctness, section 14).
//!
//! ```text
//! open ──begun──▶ closed ──all nodes confirm──▶ open, without keys or properties
//!                   ▲  │
//!                   └──┘ a bucket with its own n first moves back to the cluster's table
//! ```
//!
//! Drops have consecutive numbers, and one runs at a time. A data directory stores the number of the last drop that it
//! has carried out, so a restored directory can tell which buckets it must empty.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::sites::SiteError;
use super::{BucketProperties, Change, ChangeError, ClusterState, Features};
use crate::causality::Resolve;
use crate::exact::MOST_FIRST_REVISION;
use starling_types::Bucket;

/// Field number: the drops.
pub(super) const DROPS: u32 = 23;

/// Field number: how many drops have finished since the last one that all nodes are known to have carried out.
const UNASKED: u32 = 47;

/// Field number: an [`UnaskedName`] for each name whose last drop is one of [`Features::drop_unasked`].
const UNASKED_NAMES: u32 = 48;

/// How many dropped buckets the cluster state remembers.
const MAX_NAMES: usize = 1_000;

/// The drops of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drops {
    /// How many drops have finished.
    finished: u64,
    /// The bucket that is being dropped.
    running: Option<Bucket>,
    names: BTreeMap<Bucket, DroppedName>,
    /// The highest drop number and revision among the buckets that were evicted from `names`.
    forgotten: DroppedName,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct DroppedName {
    /// The number of this name's last finished drop, or 0 during its first drop.
    number: u64,
    /// No exact bucket of this name has given out a greater revision.
    revision: u64,
}

/// The past of a bucket that was set up without some nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnaskedName {
    /// The number of the name's last real drop, or 0.
    real_drop: u64,
    /// The bucket's own `resolve` before it was set up.
    pub resolve: Option<Resolve>,
}

impl Drops {
    /// The bucket that is being dropped.
    pub const fn running(&self) -> Option<&Bucket> {
        self.running.as_ref()
    }

    /// The number of the last finished drop; 0 if there is none.
    pub const fn finished(&self) -> u64 {
        self.finished
    }

    /// The buckets that were dropped after drop `number`. `None` if some of them are no longer remembered.
    pub fn since(&self, number: u64) -> Option<Vec<&Bucket>> {
        let later = self.names.iter().filter(|(_, name)| name.number > number);
        (self.forgotten.number <= number).then(|| later.map(|(bucket, _)| bucket).collect())
    }

    /// Whether a bucket is known to have been dropped after the drop with this number.
    pub fn has_dropped_since(&self, bucket: &Bucket, number: u64) -> bool {
        self.last_of(bucket).is_some_and(|last| last > number)
    }

    /// The number of a bucket's last finished drop, if it is still known.
    pub fn last_of(&self, bucket: &Bucket) -> Option<u64> {
        self.names.get(bucket).map(|name| name.number).filter(|number| *number > 0)
    }

    /// A revision that no dropped bucket of this name has exceeded.
    pub(super) fn last_revision(&self, bucket: &Bucket) -> u64 {
        let known = self.names.get(bucket).map_or(0, |name| name.revision);
        known.max(self.forgotten.revision)
    }

    fn finish(&mut self, bucket: &Bucket) {
        self.finished += 1;
        self.running = None;
        self.names.entry(bucket.clone()).or_default().number = self.finished;
        if self.names.len() > MAX_NAMES
            && let Some((oldest, &name)) = self.names.iter().min_by_key(|(_, name)| name.number)
        {
            let revision = self.forgotten.revision.max(name.revision);
            self.forgotten = DroppedName { number: name.number, revision };
            self.names.remove(&oldest.clone());
        }
    }
}

impl Features {
    /// The running drop, and the finished ones.
    pub fn drops(&self) -> &Drops {
        &self.drops
    }

    /// Whether a bucket is being dropped.
    pub fn is_dropping(&self, bucket: &Bucket) -> bool {
        self.drops.running.as_ref() == Some(bucket)
    }

    fn change_drops(&mut self, change: impl FnOnce(&mut Drops)) {
        change(Arc::make_mut(&mut self.drops));
        self.set(DROPS, &Arc::clone(&self.drops));
    }

    /// Makes the nodes that were not asked remove a bucket before they serve again, as if they had missed its drop.
    ///
    /// # Errors
    /// [`ChangeError::Dropping`] while a drop runs, because that drop has the next number.
    /// [`ChangeError::TooManyUnasked`] if those nodes could no longer tell which buckets to remove.
    pub(super) fn drop_unasked(
        &mut self,
        bucket: &Bucket,
        resolve: Option<Resolve>,
    ) -> Result<(), ChangeError> {
        if let Some(running) = self.drops.running() {
            return Err(ChangeError::Dropping(running.clone()));
        }
        let count = self.get::<usize>(UNASKED).unwrap_or_default();
        if count >= MAX_NAMES {
            return Err(ChangeError::TooManyUnasked(MAX_NAMES));
        }
        self.set(UNASKED, &(count + 1));
        let mut names = self.unasked_names();
        let real_drop = self.drops.last_of(bucket).unwrap_or_default();
        let name = names.entry(bucket.clone()).or_insert(UnaskedName { real_drop, resolve });
        // Nodes may have missed either set-up. Siblings hide no value.
        if name.resolve != resolve {
            name.resolve = Some(Resolve::Siblings);
        }
        self.change_drops(|drops| drops.finish(bucket));
        names.retain(|name, _| self.drops.last_of(name).is_some());
        self.set(UNASKED_NAMES, &names);
        Ok(())
    }

    fn unasked_names(&self) -> BTreeMap<Bucket, UnaskedName> {
        self.get(UNASKED_NAMES).unwrap_or_default()
    }

    /// A bucket's past, if all its drops after drop `number` stand for a set-up without some nodes. Nobody has asked for
    /// the removal of its keys then.
    pub fn unasked_since(&self, bucket: &Bucket, number: u64) -> Option<UnaskedName> {
        self.unasked_names().remove(bucket).filter(|name| name.real_drop <= number)
    }

    fn note_real_drop(&mut self, bucket: &Bucket) {
        let mut names = self.unasked_names();
        if names.remove(bucket).is_some() {
            self.set(UNASKED_NAMES, &names);
        }
    }

    /// Notes that all nodes have just responded while serving, so all have carried out all drops.
    pub(super) fn note_all_asked(&mut self) {
        if self.get::<usize>(UNASKED).is_some_and(|count| count > 0) {
            self.set(UNASKED, &0_usize);
        }
    }
}

/// The state that begins a drop. The bucket is closed, and only [`confirmed`] opens it again.
///
/// # Errors
///  [`ChangeError::TransitionRunning`], [`ChangeError::Site`] for a shared bucket, and
/// [`ChangeError::Dropping`] while a drop runs.
pub fn begun(state: &ClusterState, bucket: &Bucket) -> Result<ClusterState, ChangeError> {
    if state.features.sites().is_shared(bucket) {
        let why = format!(
            "bucket {bucket} is shared with other sites; end that first with `starling bucket set {bucket} --sites none --yes`"
        );
        return Err(SiteError::Conflict(why).into());
    }
    if let Some(running) = state.features.drops.running() {
        return Err(ChangeError::Dropping(running.clone()));
    }
    if state.transition.is_some() {
        return Err(ChangeError::TransitionRunning);
    }
    let mut next = state.next();
    // If the bucket was closed for a change of `group_by` or `exact`, cancel that change. The drop keeps the bucket
    // closed.
    next.features.open(bucket);
    next.features.change_drops(|drops| drops.running = Some(bucket.clone()));
    Ok(next)
}

/// The next state of a drop. All nodes must have confirmed, while `state` was current, that they have no data of the
/// bucket. `revision` is the greatest revision that the bucket may have issued.
///
/// Removes the bucket's properties and finishes the drop. If the bucket has its own `n`, it first needs a transition
/// back to the cluster's default `n`. This function then starts that transition, and the drop stays unfinished.
///
/// # Errors
/// [`ChangeError::Nothing`] if no drop is running. [`ChangeError::TransitionRunning`] until former holders have dropped
/// their data. Any error of [`Change::begin`].
pub fn confirmed(state: &ClusterState, revision: u64) -> Result<ClusterState, ChangeError> {
    let bucket = state.features.drops.running().ok_or(ChangeError::Nothing)?;
    if state.transition.is_some() || !state.former.is_empty() {
        return Err(ChangeError::TransitionRunning);
    }
    let own_n = Some(state.factor_of(bucket)).filter(|n| *n != state.replication_factor);
    let mut next = match own_n {
        Some(_) => {
            Change { buckets: [(bucket.clone(), None)].into(), ..Change::default() }.begin(state)?
        }
        None => state.next(),
    };
    next.buckets.remove(bucket);
    next.buckets
        .extend(own_n.map(|n| (bucket.clone(), BucketProperties { n: Some(n), ..<_>::default() })));
    let ordered = state.features.orders(bucket).least_revision;
    next.features.reset(bucket);
    next.features.note_use(bucket, false);
    next.features.note_all_asked();
    next.features.note_real_drop(bucket);
    next.features.change_drops(|drops| {
        let name = drops.names.entry(bucket.clone()).or_default();
        name.revision = name.revision.max(revision).max(ordered).min(MOST_FIRST_REVISION);
        if own_n.is_none() {
            drops.finish(bucket);
        }
    });
    Ok(next)
}

/// Cancels the running drop. Used only by a planted bug. It is unsafe: some nodes may have deleted the bucket already,
/// leaving only stale replicas.
pub fn abandoned(state: &ClusterState) -> ClusterState {
    let mut next = state.next();
    next.features.change_drops(|drops| drops.running = None);
    next
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::features::tests::{formed, written};
    use crate::cluster::groups::{Arrangement, closed, opened, regrouped};
    use crate::cluster::{with_changes, with_ttl};
    use starling_types::{ReplicationFactor, Separator};

    fn bucket(name: &str) -> Bucket {
        Bucket::new(name).expect("valid")
    }

    fn dropped(state: &ClusterState, name: &str, revision: u64) -> ClusterState {
        confirmed(&begun(state, &bucket(name)).expect("begins"), revision).expect("finishes")
    }

    fn made_exact(state: &ClusterState, name: &str) -> ClusterState {
        let exact = Arrangement {
            separator: Separator::new("/").ok(),
            is_exact: true,
            has_documents: false,
        };
        regrouped(&closed(state, &bucket(name)).expect("open"), &bucket(name), exact)
            .expect("closed")
    }

    #[test]
    fn only_the_end_of_the_drop_opens_its_bucket() {
        let b = bucket("b");
        let c = bucket("c");
        let state = begun(&closed(&formed(), &b).expect("open"), &b).expect("begins");
        let state: ClusterState = postcard::from_bytes(&written(&state)).expect("decodes");
        assert!(state.features.is_closed(&b) && !state.features.is_closed(&c));
        assert_eq!(opened(&state, &b), Err(ChangeError::Nothing));
        assert_eq!(regrouped(&state, &b, Arrangement::default()), Err(ChangeError::Nothing));
        assert_eq!(closed(&state, &b), Err(ChangeError::Dropping(b.clone())));
        assert_eq!(begun(&state, &c), Err(ChangeError::Dropping(b.clone())));
        assert!(!confirmed(&state, 0).expect("finishes").features.is_closed(&b));
    }

    #[test]
    fn a_drop_removes_all_properties_and_moves_the_bucket_back_before_it_opens() {
        let b = bucket("b");
        let state = made_exact(&formed(), "b");
        let own = BucketProperties { n: ReplicationFactor::new(1).ok(), ..<_>::default() };
        let change = Change { buckets: [(b.clone(), Some(own))].into(), ..Change::default() };
        let state =
            with_changes(&state, with_ttl(&state, &change, &b, "1h".parse().ok()), &b, true);
        let settled = |state: ClusterState| {
            let state = state.switched().and_then(|it| it.finished()).expect("a transition");
            let all = state.nodes.iter().map(|node| node.id.clone()).collect();
            state.released(&all, &all).unwrap_or(state)
        };
        let mut state = settled(state.expect("changes"));
        state.features.declare(&b, true);
        let moving = confirmed(&begun(&state, &b).expect("begins"), 0).expect("moves");
        assert!(moving.features.is_dropping(&b) && moving.features.exact(&b).is_none());
        assert_eq!(confirmed(&moving, 0), Err(ChangeError::TransitionRunning));
        let done = confirmed(&settled(moving), 0).expect("finishes");
        assert_eq!((done.features.drops().finished(), done.has_properties(&b)), (1, false));
        assert!(done.features.ttls().is_empty() && done.features.feed(&b).is_none());
    }

    #[test]
    fn a_recreated_exact_bucket_continues_above_its_old_revisions() {
        let least = |state: &ClusterState| {
            made_exact(state, "b").features.orders(&bucket("b")).least_revision
        };
        let mut state = dropped(&dropped(&made_exact(&formed(), "b"), "b", 77), "b", 0);
        assert_eq!(least(&state), 77);
        for name in 0..MAX_NAMES {
            assert!(state.features.drops().since(0).is_some());
            state = dropped(&state, &format!("other-{name}"), 0);
        }
        let drops = state.features.drops();
        assert_eq!((drops.since(1), least(&state)), (None, 77));
        assert_eq!(drops.since(2).map(|names| names.len()), Some(MAX_NAMES));
        assert_eq!(drops.since(drops.finished() - 1), Some(vec![&bucket("other-999")]));
    }
}
