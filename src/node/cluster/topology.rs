//! Serves operators: plans and applies transitions, and shows the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::cluster::Topology;
use crate::cluster::recovery::RecoverError;
use crate::cluster::register::ProposeError;
use crate::cluster::transitions::Unfit;
use crate::layout::Layout;
use crate::operation::{
    BucketPatch, ChangeRequest, ClusterPatch, LimitsPatch, OperationError, RecoverRequest,
    TopologyError,
};
use crate::view::view_of;
use crate::view::{BucketView, PlanView};
use starling_peer::messages::Candidate;
use starling_protocol::causality::Resolve;
use starling_protocol::cluster::sites::{SiteError, SiteListChange, with_sites};
use starling_protocol::cluster::{
    BucketProperties, Change, ChangeError, ClusterState, Features, IndexChange, Joiner, edited,
    with_changes, with_declared, with_indexes, with_limits, with_ttl,
};
use starling_protocol::exact::{GroupOrders, MOST_FIRST_REVISION};
use starling_types::{
    Bucket, CHANGES_SINCE, DOCUMENTS_SINCE, DROPS_SINCE, ERAS_SINCE, EXPIRY_SINCE, INDEXES_SINCE,
    LIMITS_SINCE, Level, NodeId, ReplicationFactor, Ttl,
};

/// The timeout for a candidate to describe itself.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

impl Topology {
    /// Reports the data that a transition would move, without changing anything.
    pub async fn plan(self: &Arc<Self>, request: ChangeRequest) -> Result<PlanView, TopologyError> {
        let layout = self.layout.serving()?;
        self.refuse_other_epoch(&layout, &request)?;
        let change = self.resolve(&layout, request).await?;
        let after = change.begin(&layout.state)?;
        Ok(self.plan_view(&layout, &after))
    }

    /// Begins a transition.
    pub async fn apply(
        self: &Arc<Self>,
        request: ChangeRequest,
    ) -> Result<PlanView, TopologyError> {
        let layout = self.layout.serving()?;
        self.refuse_other_epoch(&layout, &request)?;
        let only_at = request.epoch.is_some().then_some(layout.state.epoch);
        let change = self.resolve(&layout, request).await?;
        // Validate against the cluster state first, before contacting any node.
        change.begin(&layout.state)?;
        self.transitions.check_change(&change).await?;
        let after = self.transitions.begin_change(&change, only_at).await?;
        Ok(self.plan_view(&layout, &after))
    }

    /// Aborts the running transition.
    pub async fn abort(self: &Arc<Self>) -> Result<(), TopologyError> {
        let asked = self.layout.serving()?.state.transition_id();
        // Abort only the transition that runs now, not one that begins while the proposal is being decided.
        self.register.propose(|state| state.aborted_if(asked)).await?;
        Ok(())
    }

    /// Makes the survivors continue without the lost nodes.
    pub async fn recover(self: &Arc<Self>, request: RecoverRequest) -> Result<(), TopologyError> {
        let RecoverRequest { survivors, lost } = request;
        self.recovery.force_recovery(&survivors, &lost).await?;
        Ok(())
    }

    /// Raises the feature level now, which rules out a downgrade.
    pub async fn finish_upgrade(self: &Arc<Self>) -> Result<u8, TopologyError> {
        self.layout.serving()?;
        let finished = self.upgrades.finish().await;
        finished.map_err(|obstacle| TopologyError::Unfinished(obstacle.to_string()))?;
        Ok(self.layout.serving()?.state.features.level().get())
    }

    /// Changes a bucket's properties. `None` resets all of them to their defaults. `indexes` and `sites` override those
    /// fields of the patch. The returned flag is true if data has to move.
    pub async fn edit_bucket(
        self: &Arc<Self>,
        bucket: Bucket,
        patch: Option<BucketPatch>,
        indexes: &IndexChange,
        sites: Option<&SiteListChange>,
    ) -> Result<(BucketView, bool), TopologyError> {
        let layout = self.layout.serving()?;
        layout.refuse_dropping(&bucket)?;
        check_features(&layout.state, patch.as_ref(), indexes)?;
        // Validate the whole patch first, because `groups.change` below commits a part of it separately.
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
        self.groups.change(&bucket, group_by, is_exact, has_documents).await?;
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
            drop(self.access.confirm(&state).await);
        }
        let moves = state.transition.as_ref().filter(|t| is_changed && t.begun == state.epoch);
        // If the bucket's data has to move, its new properties are stored in the transition until that ends.
        let buckets = moves.map_or(&state.buckets, |transition| &transition.buckets);
        let settings = self.layout.settings_with(&bucket, buckets.get(&bucket));
        let n = state.next_factor_of(&bucket).get();
        Ok((view_of(n, settings, &state.features, &bucket), moves.is_some()))
    }

    /// Changes the properties of the cluster.
    pub async fn patch_cluster(&self, patch: ClusterPatch) -> Result<(), TopologyError> {
        let Some(is_on) = patch.declared_only else { return Ok(()) };
        let state = &self.layout.serving()?.state;
        if is_on && state.features.level() < DROPS_SINCE {
            return Err(TopologyError::LevelTooLow("a cluster can be declared_only".into()));
        }
        if state.features.level() >= DROPS_SINCE {
            self.edit(|features| {
                features.set_declared_only(is_on);
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Notes that a complete backup has just ended.
    pub async fn note_backup(&self) -> Result<(), TopologyError> {
        if self.layout.serving()?.state.features.level() < DROPS_SINCE {
            return Err(TopologyError::LevelTooLow("the cluster knows its last backup".into()));
        }
        let now_ms = self.runtime.clock.wall_ms();
        self.edit(|features| {
            features.note_backup(now_ms);
            Ok(())
        })
        .await
    }

    /// Tells all nodes that the next writes of an exact bucket need revisions above `revision`.
    async fn raise_revisions(&self, bucket: &Bucket, revision: u64) -> Result<(), TopologyError> {
        let raise =
            |orders: &mut GroupOrders| orders.least_revision = orders.least_revision.max(revision);
        self.edit(|features| features.order(bucket, raise)).await
    }

    /// Changes features of the cluster state, and tells all nodes that are up.
    pub(super) async fn edit(
        &self,
        edit: impl Fn(&mut Features) -> Result<(), ChangeError>,
    ) -> Result<(), TopologyError> {
        match self.register.propose(|state| edited(state, &edit)).await {
            Ok(state) => drop(self.access.confirm(&state).await),
            Err(ProposeError::Change(ChangeError::Nothing)) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn refuse_other_epoch(
        &self,
        layout: &Layout,
        request: &ChangeRequest,
    ) -> Result<(), TopologyError> {
        match request.epoch {
            Some(epoch) if epoch != layout.state.epoch.get() => Err(TopologyError::EpochChanged),
            _ => Ok(()),
        }
    }

    /// Turns a request into a `Change`, by looking up the data directory and address of each joining node.
    pub async fn resolve(
        self: &Arc<Self>,
        layout: &Layout,
        request: ChangeRequest,
    ) -> Result<Change, TopologyError> {
        let candidates: BTreeMap<NodeId, Candidate> = self
            .transitions
            .candidates()
            .into_iter()
            .map(|candidate| (candidate.joiner.id.clone(), candidate))
            .collect();
        let taking_places: BTreeSet<&NodeId> = request.replace.values().collect();
        let (mut join, mut named) = (Vec::new(), BTreeMap::new());
        // Report an existing member as such. The usual error would tell the operator to empty its directory.
        let unreached = |id: &NodeId| match layout.state.node(id) {
            Some(_) if !taking_places.contains(id) => ChangeError::AlreadyThere(id.clone()).into(),
            _ => TopologyError::unreached(id),
        };
        for asked in &request.join {
            let known = candidates.get(&asked.id);
            let peer = asked.peer.clone().or(known.map(|c| c.joiner.peer.clone()));
            let peer = peer.ok_or_else(|| unreached(&asked.id))?;
            let found = self.transitions.describe(&peer, Instant::now() + ASK_TIMEOUT).await;
            let found = found.ok_or_else(|| unreached(&asked.id))?;
            if found.joiner.id != asked.id {
                return Err(TopologyError::from(Unfit::SomebodyElse(asked.id.clone())));
            }
            let joiner = Joiner {
                zone: asked.zone.clone().unwrap_or(found.joiner.zone.clone()),
                weight: asked.weight.unwrap_or(found.joiner.weight),
                peer,
                ..found.joiner
            };
            match taking_places.contains(&asked.id) {
                true => drop(named.insert(asked.id.clone(), joiner)),
                false => join.push(joiner),
            }
        }
        let mut replace = BTreeMap::new();
        for (old, new) in request.replace {
            let known = candidates.get(&new).map(|candidate| candidate.joiner.clone());
            let joiner = match named.remove(&new).or(known) {
                Some(joiner) => joiner,
                None => self.come_back(layout, &old, &new).await?,
            };
            replace.insert(old, joiner);
        }
        Ok(Change {
            join,
            replace,
            leave: request.leave,
            dead: request.dead,
            weight: request.weight,
            zone: request.zone,
            buckets: BTreeMap::new(),
            accept_loss: request.accept_loss,
        })
    }

    /// Contacts a node that replaces itself with a new data directory. Uses the node's last known address.
    async fn come_back(
        self: &Arc<Self>,
        layout: &Layout,
        old: &NodeId,
        new: &NodeId,
    ) -> Result<Joiner, TopologyError> {
        let listed = layout.state.node(old).filter(|_| old == new);
        let peer = listed.and_then(|node| self.peers.starts.address_of(node));
        let peer = peer.ok_or_else(|| TopologyError::unreached(new))?;
        let found = self.transitions.describe(peer.as_str(), Instant::now() + ASK_TIMEOUT).await;
        Ok(found.ok_or_else(|| TopologyError::unreached(new))?.joiner)
    }
}

impl TopologyError {
    fn unreached(node: &NodeId) -> Self {
        Unfit::NotReached(node.clone()).into()
    }
}

impl From<ChangeError> for TopologyError {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::TransitionRunning
            | ChangeError::Closed(_)
            | ChangeError::StillDropping(_)
            | ChangeError::StillDroppingTable(_) => Self::Running(error.to_string()),
            ChangeError::Dropping(_) => OperationError::NotReady(error.to_string()).into(),
            ChangeError::NoTransition => Self::NoTransition,
            ChangeError::EpochChanged => Self::EpochChanged,
            ChangeError::Token(error) => Self::Token(error),
            ChangeError::Site(error) => Self::Site(error),
            ChangeError::Invitation(error) => Self::Invitation(error),
            other => Self::Wrong(other.to_string()),
        }
    }
}

impl From<ProposeError> for TopologyError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Change(change) => change.into(),
            ProposeError::NoMajority => Self::NoMajority(error.to_string()),
        }
    }
}

impl From<Unfit> for TopologyError {
    fn from(error: Unfit) -> Self {
        match error {
            Unfit::Alive(_) => Self::Alive(error.to_string()),
            Unfit::State(error) => error.into(),
            other => Self::Wrong(other.to_string()),
        }
    }
}

impl From<RecoverError> for TopologyError {
    fn from(error: RecoverError) -> Self {
        match error {
            RecoverError::HasMajority | RecoverError::Alive(_) => Self::Alive(error.to_string()),
            RecoverError::NotKept(..) => Self::NoMajority(error.to_string()),
            other => Self::Wrong(other.to_string()),
        }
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
        Some(patch) => patch.ttl.unwrap_or_else(|| state.features.ttls().get(bucket).copied()),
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

/// Refuses properties that the cluster's feature level does not have.
fn check_features(
    state: &ClusterState,
    patch: Option<&BucketPatch>,
    indexes: &IndexChange,
) -> Result<(), TopologyError> {
    let Some(patch) = patch else { return Ok(()) };
    for (is_asked, since, what) in [
        (patch.ttl.flatten().is_some(), EXPIRY_SINCE, "a bucket can have a ttl"),
        (patch.changes == Some(Some(true)), CHANGES_SINCE, "a bucket can list its changes"),
        (patch.declared == Some(Some(true)), DROPS_SINCE, "a bucket can be declared"),
        (patch.has_documents() == Some(true), DOCUMENTS_SINCE, "a bucket can hold documents"),
        (indexes.named.values().any(Option::is_some), INDEXES_SINCE, "a bucket can have indexes"),
        (
            patch.limits.iter().flatten().any(LimitsPatch::sets_any),
            LIMITS_SINCE,
            "a bucket can have limits",
        ),
    ] {
        if is_asked && state.features.level() < since {
            return Err(TopologyError::LevelTooLow(what.into()));
        }
    }
    Ok(())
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
    match state.features.level() >= ERAS_SINCE {
        true => Ok(()),
        false => Err(TopologyError::LevelTooLow("a bucket can have a min_revision".into())),
    }
}

/// The properties that an exact bucket stores, which are only its `n`. The others may have the fixed values that a GET
/// of the bucket shows, so that a client can send them back.
fn of_exact_bucket(own: &BucketProperties) -> Result<BucketProperties, ChangeError> {
    let has_majorities = [own.r, own.w].into_iter().flatten().all(|level| level == Level::Quorum);
    if !has_majorities || own.resolve == Some(Resolve::Lww) || own.sloppy == Some(true) {
        return Err(ChangeError::Properties(
            "an exact bucket has no r, w, resolve or sloppy: it always uses a majority and never has siblings. Leave \
             them out, or set them to null"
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
