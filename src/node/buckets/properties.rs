//! Changes a bucket's properties: validates a patch, derives the next cluster state, and waits for its effects.

use std::fmt::Display;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Buckets;
use super::views::view_of;
use crate::cluster::ProposeError;
use crate::operation::{BucketPatch, LimitsPatch, TopologyError};
use crate::view::BucketView;
use starling_api::indexes::{IndexState, parse_indexes};
use starling_protocol::causality::Resolve;
use starling_protocol::cluster::sites::{SiteError, SiteListChange, with_sites};
use starling_protocol::cluster::{
    BucketProperties, Change, ChangeError, ClusterState, Features, IndexChange, with_changes,
    with_declared, with_indexes, with_limits, with_ttl,
};
use starling_protocol::exact::{GroupOrders, MOST_FIRST_REVISION};
use starling_types::{Bucket, Level, ReplicationFactor, Ttl};

/// How long a request that declares indexes waits until they are built, and how often it polls their states.
const BUILD_PATIENCE: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(25);

/// The options of a change of a bucket.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct EditTerms {
    /// The patch's indexes, if given, replace all existing ones.
    pub is_whole: bool,
    /// Nodes that don't respond need not confirm that the bucket is empty.
    pub accepts_loss: bool,
}

impl Buckets {
    /// Changes a bucket's properties; `None` resets all to their defaults. Waits a few seconds for new indexes to be
    /// built. The returned flag is true if work continues in the background.
    pub(crate) async fn edit(
        &self,
        bucket: Bucket,
        patch: Option<BucketPatch>,
        EditTerms { is_whole, accepts_loss }: EditTerms,
    ) -> Result<(BucketView, bool), TopologyError> {
        let until = Instant::now() + BUILD_PATIENCE;
        let mut change = match patch.as_ref().map(|patch| &patch.indexes) {
            Some(Some(indexes)) => {
                parse_indexes(indexes, is_whole).map_err(TopologyError::Wrong)?
            }
            Some(None) => IndexChange::default(),
            None => IndexChange { drops_others: true, ..IndexChange::default() },
        };
        let layout = self.layout.coordinating()?;
        let before: Vec<_> = layout.state.features.kept_indexes(&bucket).collect();
        if before.iter().any(|it| it.definition.is_unique() && change.named.contains_key(&it.name))
        {
            let builds = self.cluster_builds().await?;
            let failed = before.iter().filter(|it| builds.has_failed(&bucket, it));
            change.failed = failed.map(|index| index.id).collect();
        }
        let sites = self.sharing.check_list(&bucket, patch.as_ref()).await?;
        let (mut view, moves) =
            self.decide(bucket.clone(), patch, &change, sites.as_ref(), accepts_loss).await?;
        view.used_bytes = self.view(&bucket).ok().and_then(|it| it.used_bytes);
        if before.is_empty() && view.indexes.is_empty() {
            return Ok((view, moves));
        }
        loop {
            let builds = self.cluster_builds().await?;
            builds.fill_in(&bucket, &mut view);
            let is_building = |name| view.index_states.get(name) == Some(&IndexState::Building);
            let goes_on = change.named.keys().any(is_building);
            if !(goes_on || builds.has_dropped_index(&bucket)) || Instant::now() >= until {
                return Ok((view, moves || goes_on));
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// Decides a bucket's properties by consensus. `None` resets all of them. `indexes` and `sites` override those
    /// fields of the patch. The returned flag is true if data has to move.
    async fn decide(
        &self,
        bucket: Bucket,
        patch: Option<BucketPatch>,
        indexes: &IndexChange,
        sites: Option<&SiteListChange>,
        accepts_loss: bool,
    ) -> Result<(BucketView, bool), TopologyError> {
        let layout = self.layout.coordinating()?;
        layout.refuse_dropping(&bucket)?;
        // Validate the whole patch first, because `kinds.change` below commits a part of it separately.
        change_of(&layout.state, &bucket, patch.as_ref())?;
        has_changes_after(&layout.state.features, &bucket, patch.as_ref())?;
        // A reset also turns off `group_by`, `exact` and `documents`.
        let group_by = patch.as_ref().map_or(Some(None), |patch| patch.group_by.clone());
        let is_exact = patch.as_ref().map_or(Some(false), BucketPatch::is_exact);
        let has_documents = patch.as_ref().map_or(Some(false), BucketPatch::has_documents);
        let min_revision = patch.as_ref().and_then(|patch| patch.min_revision);
        if let Some(revision) = min_revision {
            check_min_revision(&layout.state, &bucket, revision, is_exact)?;
        }
        let was_exact = layout.state.features.exact(&bucket).is_some();
        indexes.applied(&layout.state, &bucket, is_exact.unwrap_or(was_exact))?;
        self.kinds.change(&bucket, group_by, is_exact, has_documents, accepts_loss).await?;
        if let Some(revision) = min_revision {
            self.raise_revisions(&bucket, revision).await?;
        }
        // Derive the properties inside the proposal, so that concurrent patches don't overwrite each other.
        let derive = |state: &ClusterState| {
            if patch.as_ref() == Some(&BucketPatch { min_revision, ..BucketPatch::default() }) {
                return Err(ChangeError::Nothing);
            }
            with_sites(state, with_patch(state, &bucket, patch.as_ref(), indexes), &bucket, sites)
        };
        let (state, is_changed) = match self.register.propose(derive).await {
            // The patch changed nothing, so any running transition was started by another request.
            Err(ProposeError::Change(ChangeError::Nothing)) => {
                (self.layout.serving()?.state.clone(), false)
            }
            begun => (begun?, true),
        };
        // Wait for all nodes: one without this state would reject the client's next request. The update stands even if
        // a node does not confirm in time.
        if patch.as_ref().is_some_and(|patch| patch.changes.is_some() || patch.sites.is_some())
            || state.features.is_declared_only()
            || state.features.indexes(&bucket) != layout.state.features.indexes(&bucket)
            || state.features.limits(&bucket) != layout.state.features.limits(&bucket)
            || is_exact.is_some_and(|is_exact| is_exact || was_exact)
            || has_documents
                .is_some_and(|is_on| is_on || layout.state.features.has_documents(&bucket))
        {
            drop(self.register.confirm(&state).await);
        }
        let moves = state.transition.as_ref().filter(|t| is_changed && t.begun == state.epoch);
        // If the bucket's data has to move, its new properties are stored in the transition until that ends.
        let buckets = moves.map_or(&state.buckets, |transition| &transition.buckets);
        let settings = self.layout.settings_with(&bucket, buckets.get(&bucket));
        let n = state.next_factor_of(&bucket).get();
        Ok((view_of(n, settings, &state.features, &bucket), moves.is_some()))
    }

    /// Tells all nodes that the next writes of an exact bucket need revisions above `revision`.
    async fn raise_revisions(&self, bucket: &Bucket, revision: u64) -> Result<(), TopologyError> {
        let raise =
            |orders: &mut GroupOrders| orders.least_revision = orders.least_revision.max(revision);
        self.register.edit(|features| features.order(bucket, raise)).await
    }
}

/// The next state, in which a bucket has the properties of a patch. `None` returns them to their defaults.
fn with_patch(
    state: &ClusterState,
    bucket: &Bucket,
    patch: Option<&BucketPatch>,
    indexes: &IndexChange,
) -> Result<ClusterState, ChangeError> {
    let features = &state.features;
    let (change, ttl) = change_of(state, bucket, patch)?;
    let has_changes = has_changes_after(features, bucket, patch)?;
    let is_declared = patch.is_some_and(|it| is_on(it.declared, features.is_declared(bucket)));
    let limits = LimitsPatch::of_field(patch.map_or(Some(None), |it| it.limits.clone()));

    let next = with_ttl(state, &change, bucket, ttl);
    let next = with_changes(state, next, bucket, has_changes);
    let next = with_limits(state, next, bucket, limits.applied_to(features.limits(bucket)));
    let next = with_declared(state, next, bucket, is_declared);
    with_indexes(state, next, bucket, indexes)
}

fn is_on(field: Option<Option<bool>>, was_on: bool) -> bool {
    field.map_or(was_on, |it| it == Some(true))
}

/// Whether a bucket lists its changes after a patch. A shared bucket always does.
fn has_changes_after(
    features: &Features,
    bucket: &Bucket,
    patch: Option<&BucketPatch>,
) -> Result<bool, SiteError> {
    let is_shared = match patch.and_then(|patch| patch.sites.as_ref()) {
        Some(sites) => sites.as_ref().is_some_and(|sites| !sites.is_empty()),
        None => features.sites().is_shared(bucket),
    };
    if is_shared && patch.is_some_and(|patch| !is_on(patch.changes, true)) {
        return Err(SiteError::Conflict(format!(
            "other sites read the changes of a shared bucket; leave changes on for bucket {bucket}"
        )));
    }
    Ok(is_shared
        || patch.is_some_and(|patch| is_on(patch.changes, features.feed(bucket).is_some())))
}

/// Computes a patch's update of the cluster state, and the bucket's resulting `ttl`. `None` resets all properties to
/// their defaults.
///
/// # Errors
/// [`ChangeError::Properties`] for properties that the bucket can't have. [`ChangeError::TransitionRunning`] if a
/// transition is running, and the bucket's resulting `n` differs from the one that it has after that transition.
fn change_of(
    state: &ClusterState,
    bucket: &Bucket,
    patch: Option<&BucketPatch>,
) -> Result<(Change, Option<Ttl>), ChangeError> {
    if state.features.is_dropping(bucket) {
        return Err(ChangeError::Dropping(bucket.clone()));
    }
    let present = state.buckets.get(bucket);
    let ttl = match patch {
        Some(patch) => patch.ttl.unwrap_or_else(|| state.features.ttl(bucket)),
        None => None,
    };
    let change = |own| Change { buckets: [(bucket.clone(), own)].into(), ..Change::default() };
    let is_moving = state.factor_of(bucket) != state.next_factor_of(bucket);
    if is_moving && patch.is_some_and(keeps_own) {
        return Ok((change(present.cloned()), ttl));
    }
    let own = patch.map(|patch| patched(present.cloned().unwrap_or_default(), patch, state));
    let mut own = own.transpose()?;
    if patch.and_then(BucketPatch::is_exact).unwrap_or(state.features.exact(bucket).is_some()) {
        own = own.as_ref().map(of_exact_bucket).transpose()?;
    }
    let needs_versions = |own: &BucketProperties| {
        own.resolve == Some(Resolve::Lww) || own.sloppy == Some(true) || own.w == Some(Level::Any)
    };
    if patch.and_then(BucketPatch::has_documents).unwrap_or(state.features.has_documents(bucket))
        && own.as_ref().is_some_and(needs_versions)
    {
        return Err(ChangeError::Properties(
            "a document bucket can't use lww, sloppy or the level any: its documents merge, and only replicas can write \
             them. Use resolve siblings, sloppy false and another w"
                .into(),
        ));
    }
    let n = own.as_ref().and_then(|own| own.n).unwrap_or(state.replication_factor);
    if state.transition.is_some() && n != state.next_factor_of(bucket) {
        return Err(ChangeError::TransitionRunning);
    }
    Ok((change(own), ttl))
}

/// Validates a patch's `min_revision`. `is_exact` is the patch's `exact` property, if it sets one.
fn check_min_revision(
    state: &ClusterState,
    bucket: &Bucket,
    revision: u64,
    is_exact: Option<bool>,
) -> Result<(), TopologyError> {
    if !is_exact.unwrap_or(state.features.exact(bucket).is_some()) {
        let wrong = format!("only an exact bucket has revisions, and bucket {bucket} is not exact");
        return Err(TopologyError::Wrong(wrong));
    }
    if revision > MOST_FIRST_REVISION {
        return Err(TopologyError::Wrong(format!("min_revision is at most {MOST_FIRST_REVISION}")));
    }
    Ok(())
}

/// The properties that an exact bucket stores, which are only its `n`. The others may have the fixed values that a GET
/// of the bucket shows, so that a client can send them back.
fn of_exact_bucket(own: &BucketProperties) -> Result<BucketProperties, ChangeError> {
    let has_majorities = [own.r, own.w].into_iter().flatten().all(|level| level == Level::Quorum);
    if !has_majorities || own.resolve == Some(Resolve::Lww) || own.sloppy == Some(true) {
        return Err(ChangeError::Properties(
            "an exact bucket has no r, w, resolve or sloppy: it always uses a majority and never has siblings. Leave \
             them out. If the bucket has one already, set it to null, or run `starling bucket reset` first"
                .into(),
        ));
    }
    Ok(BucketProperties { n: own.n, ..BucketProperties::default() })
}

/// Whether a patch leaves `n`, `r`, `w`, `resolve` and `sloppy` alone. These can't change while the bucket's data
/// moves.
fn keeps_own(patch: &BucketPatch) -> bool {
    let BucketPatch {
        n,
        r,
        w,
        resolve,
        sloppy,
        changes: _,
        ttl: _,
        group_by: _,
        exact: _,
        documents: _,
        declared: _,
        indexes: _,
        limits: _,
        sites: _,
        min_revision: _,
    } = patch;
    n.is_none() && r.is_none() && w.is_none() && resolve.is_none() && sloppy.is_none()
}

/// A bucket's own properties after a patch, checked against the cluster.
fn patched(
    own: BucketProperties,
    patch: &BucketPatch,
    state: &ClusterState,
) -> Result<BucketProperties, ChangeError> {
    let wrong = |name: &str, error: &dyn Display| {
        ChangeError::Properties(format!("{name} is wrong: {error}"))
    };
    let n = match patch.n {
        Some(n) => n.map(ReplicationFactor::new).transpose().map_err(|error| wrong("n", &error))?,
        None => own.n,
    };
    let own = BucketProperties {
        n: n.filter(|n| *n != state.replication_factor),
        r: patch.r.unwrap_or(own.r),
        w: patch.w.unwrap_or(own.w),
        resolve: patch.resolve.unwrap_or(own.resolve),
        sloppy: patch.sloppy.unwrap_or(own.sloppy),
    };
    let size = own.n.unwrap_or(state.replication_factor).get();
    if let Some(r) = own.r {
        r.for_read(size).map_err(|error| wrong("r", &error))?;
    }
    if let Some(w) = own.w {
        w.for_write(size).map_err(|error| wrong("w", &error))?;
    }
    Ok(own)
}
