//! This node's current layout, and the checks and settings that requests derive from it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;

use crate::layout::{Layout, Place};
use crate::runtime::instruments::PlantedBug;
use crate::runtime::watched::Watched;
use crate::runtime::{Phase, Runtime};
use starling_config::{BucketSettings, Secret};
use starling_peer::messages::Refusal;
use starling_protocol::causality::{REMEMBERED_MS, Resolve, SessionSeal, TokenKey};
use starling_protocol::cluster::{BucketProperties, ChangeError, ClusterState, StateStamp};
use starling_protocol::merkle::Shape;
use starling_protocol::operation::OperationError;
use starling_protocol::view::ReadPolicy;
use starling_types::{
    AuthMode, Bucket, ClusterId, FeatureLevel, KeyPath, Level, ReplicationFactor, Ttl, VnodeId,
};

/// How long a reader of a bucket's changes may be away without missing a deletion.
const READERS_AWAY: Duration = Duration::from_hours(24);

pub(crate) struct CurrentLayout {
    pub(super) runtime: Arc<Runtime>,
    layout: ArcSwapOption<Layout>,
    /// The stamp of the layout's state, for tasks that wait for another one.
    pub present: Watched<Option<StateStamp>>,
    /// A later state is decided, and a hanging disk keeps this node from adopting it.
    pub is_stuck: AtomicBool,
    /// The mode if neither the settings nor the cluster have one.
    pub(super) default_auth: AuthMode,
    token_key: OnceLock<TokenKey>,
    session_seal: OnceLock<SessionSeal>,
}

impl Layout {
    /// Locates a key in the partition table for replication factor `table`. Fails unless this node holds that vnode,
    /// now or after the running transition.
    pub(crate) fn place(&self, path: KeyPath, table: ReplicationFactor) -> Result<Place, Refusal> {
        let vnode = self.state.vnode_of(&path);
        let is_next = || {
            table == self.state.next_factor_of(&path.bucket)
                && self.is_next(VnodeId { table, ..vnode })
        };
        match (table == vnode.table && self.is_present(vnode)) || is_next() {
            true => Ok(Place::new(VnodeId { table, ..vnode }, path)),
            false => Err(Refusal::NoReplica),
        }
    }

    /// Refuses to write a record in a bucket that is closed or exact. A write may have begun before the bucket became exact.
    pub(crate) fn refuse_closed(&self, bucket: &Bucket) -> Result<(), Refusal> {
        let features = &self.state.features;
        let is_closed = features.is_closed(bucket) || features.exact(bucket).is_some();
        if is_closed { Err(Refusal::Closed) } else { Ok(()) }
    }

    /// Whether a key belongs to a vnode of this node, now or after the running transition.
    pub(crate) fn is_right(&self, Place { vnode, path, .. }: &Place) -> bool {
        let is_there =
            self.state.vnode_of(path) == *vnode || self.state.next_vnode_of(path) == *vnode;
        is_there && self.has_role(*vnode)
    }

    /// Refuses a request for a bucket that is being dropped.
    pub(crate) fn refuse_dropping(&self, bucket: &Bucket) -> Result<(), OperationError> {
        match self.state.features.is_dropping(bucket) {
            true => {
                Err(OperationError::NotReady(ChangeError::Dropping(bucket.clone()).to_string()))
            }
            false => Ok(()),
        }
    }
}

/// Adapts settings to a document bucket, which supports neither `lww`, `sloppy` nor the level `any`.
pub(crate) fn of_documents(settings: BucketSettings) -> BucketSettings {
    let w = if settings.w == Level::Any { Level::One } else { settings.w };
    BucketSettings { w, resolve: Resolve::Siblings, sloppy: false, ..settings }
}

impl CurrentLayout {
    pub(crate) fn new(runtime: &Arc<Runtime>) -> Self {
        // Beyond loopback, a node without a mode only runs while it looks for its cluster.
        let is_exposed = runtime.settings.listens_beyond_loopback();
        Self {
            runtime: Arc::clone(runtime),
            layout: ArcSwapOption::empty(),
            present: Watched::new(None),
            is_stuck: AtomicBool::new(false),
            default_auth: if is_exposed { AuthMode::Enforce } else { AuthMode::Off },
            token_key: OnceLock::new(),
            session_seal: OnceLock::new(),
        }
    }

    /// The shape of this cluster's trees.
    pub(crate) fn shape(&self) -> Shape {
        let layout = self.get().expect("the layout is set before trees are used");
        Shape::of(layout.state.partitions)
    }

    /// Refuses a request about a vnode of which this node has no replica.
    pub(crate) fn owned(&self, vnode: VnodeId) -> Result<(), Refusal> {
        let layout = self.get().ok_or(Refusal::NotServing)?;
        layout.has_role(vnode).then_some(()).ok_or(Refusal::NoReplica)
    }

    /// Whether a transition is streaming this key to this node. If so, its record may not be fsynced yet.
    pub(crate) fn is_received(&self, vnode: VnodeId, path: &KeyPath) -> bool {
        let is_so = |layout: Arc<Layout>| layout.is_incoming(vnode) || layout.is_moving(path);
        self.get().is_some_and(is_so)
    }

    /// The level that a peer's release has to support; the lowest while there is no layout.
    pub(crate) fn needed_level(&self) -> FeatureLevel {
        let layout = self.layout.load();
        layout.as_ref().map_or(FeatureLevel::OLDEST, |it| it.state.features.needed_level())
    }

    /// Whether there is a layout with an old state (correctness, section 23).
    pub(crate) fn is_old(&self) -> bool {
        self.layout.load().as_ref().is_some_and(|it| it.state.features.is_old())
    }

    /// The layout, once there is one.
    pub(crate) fn get(&self) -> Option<Arc<Layout>> {
        self.layout.load_full()
    }

    /// Reads the cluster state. Until there is a layout, that is the state with which the node has stopped.
    pub(crate) fn of_state<T>(&self, read: impl FnOnce(&ClusterState) -> T) -> Option<T> {
        let layout = self.layout.load();
        let present = layout.as_ref().map(|layout| &*layout.state);
        present.or(self.runtime.opened.state.as_ref()).map(read)
    }

    /// The layout, if this node serves.
    pub(crate) fn serving(&self) -> Result<Arc<Layout>, OperationError> {
        let why = match &*self.runtime.phase.borrow() {
            Phase::Serving => None,
            Phase::Starting(why) | Phase::Refusing(why) => Some(why.clone()),
            Phase::Stopping => Some("the node is stopping; ask another one".into()),
        };
        match (why, self.get()) {
            (None, Some(layout)) => Ok(layout),
            (why, _) => {
                let why = why.unwrap_or_else(|| "the node has no layout yet".into());
                Err(OperationError::NotReady(why))
            }
        }
    }

    /// Like [`Self::serving`], but also fails while this node is stuck, because its peers would refuse every call.
    pub(crate) fn coordinating(&self) -> Result<Arc<Layout>, OperationError> {
        self.refuse_stuck()?;
        self.serving()
    }

    pub(crate) fn refuse_stuck(&self) -> Result<(), OperationError> {
        if self.is_stuck.load(Ordering::Relaxed) {
            let why = "this node's disk hangs, so it can't store the cluster's new state; ask another node";
            return Err(OperationError::NotReady(why.into()));
        }
        Ok(())
    }

    /// A bucket's properties: those in the cluster state, and this node's settings for the rest.
    pub(crate) fn bucket_settings(&self, layout: &Layout, bucket: &Bucket) -> BucketSettings {
        let settings = self.settings_with(bucket, layout.state.buckets.get(bucket));
        if layout.state.features.has_documents(bucket) { of_documents(settings) } else { settings }
    }

    /// Returns how a bucket shows concurrent versions.
    pub(crate) fn read_policy(&self, layout: &Layout, bucket: &Bucket) -> ReadPolicy {
        match layout.state.features.has_documents(bucket) {
            true => ReadPolicy::Document,
            false => ReadPolicy::Versions(self.bucket_settings(layout, bucket).resolve),
        }
    }

    /// Like [`CurrentLayout::bucket_settings`], with the given properties of the bucket.
    pub(crate) fn settings_with(
        &self,
        bucket: &Bucket,
        own: Option<&BucketProperties>,
    ) -> BucketSettings {
        let defaults = self.runtime.settings.bucket(bucket);
        let Some(own) = own else { return defaults };
        BucketSettings {
            r: own.r.unwrap_or(defaults.r),
            w: own.w.unwrap_or(defaults.w),
            resolve: own.resolve.unwrap_or(defaults.resolve),
            sloppy: own.sloppy.unwrap_or(defaults.sloppy),
        }
    }

    /// The bucket's default `ttl`; `None` if values don't expire by default.
    pub(crate) fn ttl_of(&self, bucket: &Bucket) -> Option<Ttl> {
        self.layout.load().as_ref()?.state.features.ttl(bucket)
    }

    /// The minimum time for which a bucket's deletions are kept, in ms.
    pub(crate) fn grace_ms(&self, bucket: &Bucket) -> u64 {
        let mut grace = self.runtime.settings.gc_grace;
        let has_readers =
            self.get().is_some_and(|layout| layout.state.features.feed(bucket).is_some());
        if has_readers && !self.runtime.instruments.purges_early() {
            grace = grace.max(READERS_AWAY);
        }
        // Keep a deleted document as long as its writes may be retried, because it stores the receipts that detect
        // retries.
        if self.get().is_some_and(|layout| layout.state.features.has_documents(bucket))
            && !self.runtime.instruments.purges_early()
        {
            grace = grace.max(Duration::from_millis(REMEMBERED_MS));
        }
        u64::try_from(grace.as_millis()).unwrap_or(u64::MAX)
    }

    /// Whether a bucket's expired values give up their bytes before their keys are purged. A document keeps them,
    /// because its state has the receipts, and is joined with those of concurrent writes.
    pub(crate) fn frees_expired(&self, bucket: &Bucket) -> bool {
        self.get().is_some_and(|layout| !layout.state.features.has_documents(bucket))
    }

    /// Whether a bucket has other sites.
    pub(crate) fn is_shared(&self, bucket: &Bucket) -> bool {
        self.get().is_some_and(|layout| layout.state.features.sites().is_shared(bucket))
    }

    /// The key that seals context tokens, once the cluster is known.
    pub(crate) fn token_key(&self) -> Result<&TokenKey, OperationError> {
        self.serving().map(|layout| self.token_key_of(&layout))
    }

    /// Fingerprints of the secrets with which this node opens context tokens. The first secret also seals them.
    pub(crate) fn secret_marks(&self) -> Vec<u32> {
        let secrets = &self.runtime.settings.cluster_secrets;
        let mark = |secret: &Option<Secret>| {
            let Some(secret) = secret else { return 0 };
            let [a, b, c, d, ..] =
                blake3::derive_key("starling mark of a secret", secret.as_bytes());
            u32::from_be_bytes([a, b, c, d])
        };
        if secrets.is_empty() { vec![mark(&None)] } else { secrets.iter().map(mark).collect() }
    }

    /// The key that seals context tokens in this layout's cluster.
    pub(crate) fn token_key_of(&self, layout: &Layout) -> &TokenKey {
        self.token_key.get_or_init(|| self.token_key_for(layout.state.cluster))
    }

    /// The key that signs the cursors of a bucket's lists. A drop changes it, so that no list mixes old and new keys.
    pub(crate) fn cursor_key_of(&self, layout: &Layout, bucket: &Bucket) -> TokenKey {
        let key = self.token_key_of(layout);
        match layout.state.features.drops().last_of(bucket) {
            Some(number) => key.for_purpose(&format!("starling 2026 cursors after drop {number}")),
            None => key.clone(),
        }
    }

    /// The keys for verifying context tokens issued by a bucket's other sites. They work only if that site has the same
    /// cluster secret as this one, or neither has a secret.
    pub(crate) fn token_keys_of_sites(&self, bucket: &Bucket) -> Vec<(ClusterId, TokenKey)> {
        let Some(layout) = self.get() else { return Vec::new() };
        let sites = layout.state.features.sites().of(bucket);
        sites.map(|(_, site)| (site.cluster, self.token_key_for(site.cluster))).collect()
    }

    fn token_key_for(&self, cluster: ClusterId) -> TokenKey {
        let key = |secret: &Option<Secret>| match secret {
            Some(secret) => TokenKey::from_secret(secret.as_bytes()),
            None => TokenKey::from_cluster_id(cluster),
        };
        let secrets = &self.runtime.settings.cluster_secrets;
        secrets.iter().map(key).reduce(TokenKey::or).unwrap_or_else(|| key(&None))
    }

    /// Seals and opens the session tokens of this layout's cluster.
    pub(crate) fn session_seal(&self, layout: &Layout) -> &SessionSeal {
        self.session_seal
            .get_or_init(|| SessionSeal::new(self.token_key_of(layout), layout.state.cluster))
    }

    /// Whether any bucket has limits. Called for every request.
    pub(crate) fn has_limits(&self) -> bool {
        self.layout.load().as_ref().is_some_and(|it| it.state.features.has_limits())
    }

    /// Fails unless `at` is this node's current state.
    pub(crate) fn refuse_stale(&self, at: &StateStamp) -> Result<(), Refusal> {
        let layout = self.layout.load();
        let layout = layout.as_ref().ok_or(Refusal::NotServing)?;
        if layout.stamp == *at { Ok(()) } else { Err(Refusal::StaleEpoch) }
    }

    /// The layout, if this node serves and `at` is its current state.
    pub(crate) fn serving_at(&self, at: &StateStamp) -> Result<Arc<Layout>, Refusal> {
        let layout = self.serving().map_err(|_| Refusal::NotServing)?;
        if layout.stamp == *at { Ok(layout) } else { Err(Refusal::StaleEpoch) }
    }

    /// Rejects reads of a bucket that is closed for a drop or a change of its kind. Other nodes may already have
    /// finished that change and accepted new writes, which a read here would miss.
    pub(crate) fn refuse_reads_of(&self, bucket: &Bucket) -> Result<(), OperationError> {
        let is_closed =
            self.layout.load().as_ref().is_some_and(|it| it.state.features.is_closed(bucket));
        if is_closed && !self.runtime.instruments.has(PlantedBug::ClosedBucketRead) {
            self.serving()?.refuse_dropping(bucket)?;
            let why =
                format!("the properties of bucket {bucket} are being changed; retry in a moment");
            return Err(OperationError::NotReady(why));
        }
        Ok(())
    }

    /// Whether this node has moved on from an epoch.
    pub(crate) fn is_past(&self, at: &StateStamp) -> bool {
        self.refuse_stale(at) == Err(Refusal::StaleEpoch)
    }

    /// The current layout, if it has the ring of `begun`.
    ///
    /// # Errors
    /// [`Refusal::StaleEpoch`].
    pub(crate) fn with_ring_of(&self, begun: &Layout) -> Result<Arc<Layout>, Refusal> {
        self.get().filter(|layout| layout.has_ring_of(begun)).ok_or(Refusal::StaleEpoch)
    }

    /// Whether `state` is the current layout's, and that has the ring of `begun`.
    pub(crate) fn has_ring_in(&self, state: &ClusterState, begun: &Layout) -> bool {
        self.with_ring_of(begun).is_ok_and(|now| std::ptr::eq(&*now.state, state))
    }

    /// Runs one step of longer work in the current layout. Repeats the step if it fails and a new epoch has begun, as
    /// long as the ring is that of `begun`. So new buckets and tokens don't make the work start over.
    pub(crate) async fn in_ring_of<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        begun: &Arc<Layout>,
        step: impl Fn(Arc<Layout>) -> F,
    ) -> Result<T, E> {
        let mut layout = self.with_ring_of(begun).unwrap_or_else(|_| Arc::clone(begun));
        loop {
            let outcome = step(Arc::clone(&layout)).await;
            match self.with_ring_of(begun) {
                Ok(next) if outcome.is_err() && next.stamp != layout.stamp => layout = next,
                _ => return outcome,
            }
        }
    }

    /// Installs a new layout.
    pub(crate) fn set(&self, layout: Arc<Layout>) {
        let stamp = Some(layout.stamp);
        self.runtime.instruments.adopted(&layout.stamp);
        self.layout.store(Some(layout));
        self.present.change(|present| std::mem::replace(present, stamp) != stamp);
    }

    /// Like [`Layout::place`], in the current layout.
    pub(crate) fn place(&self, path: KeyPath, table: ReplicationFactor) -> Result<Place, Refusal> {
        self.get().ok_or(Refusal::NotServing)?.place(path, table)
    }
}
