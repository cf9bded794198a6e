//! A node's lifecycle.
//!
//! ```text
//! open      check the data directory's owner and the settings for access, and determine this start's number
//!   ▼
//! wait      with a state below feature level 5: until most nodes run this release, and none an older one
//!   ▼
//! claim     exit if another process runs on a copy of the directory
//!   ▼
//! count     store this start, and remove the clean-stop marker (fsynced)
//!   ▼
//! form      without a stored cluster state: wait until all founding nodes have promised the same epoch 1,
//!           or, to join an existing cluster, until a transition adds this node
//!   ▼
//! roles     drop the vnodes that this node no longer holds, if a crash interrupted the adoption of a state
//!   ▼
//! trees     check the records of damaged files; without saved hash trees, begin to read them from the digests
//!   ▼
//! greet     register this start with the peers; they report whether the directory is an older copy, and whether
//!           the last stop was clean
//!   ▼
//! retire    retire all actors, unless the last stop was provably clean
//!   ▼
//! catch up  adopt the cluster state that was decided meanwhile
//!   ▼
//! sort      an older copy drops what was purged since, and marks its vnodes as incomplete
//!   ▼
//! empty     an older copy removes the buckets that were dropped since
//!   ▼
//! found     a new cluster stores its founders' admin tokens and `auth`
//!   ▼
//! serve ──▶ stop: refuse new work, wait for running work, save the trees, fsync, write the clean-stop marker, close
//! ```

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use crate::Node;
use crate::access::Access;
use crate::buckets::{Buckets, FormerIndexRounds, UsedNameRounds};
use crate::changes::Changes;
use crate::cluster::startup::mentions;
use crate::cluster::startup::{FirstState, Restoration};
use crate::cluster::{Cluster, Epochs, RECOVERING};
use crate::coordinator::Coordinator;
use crate::coordinator::forwarded::Forwarded;
use crate::disk::Disk;
use crate::disk::directory::{Directory, DirectoryError};
use crate::exact::Exact;
use crate::greeting::Greeted;
use crate::greeting::Greetings;
use crate::handoff::Handoff;
use crate::health::NodeHealth;
use crate::layout::{CurrentLayout, Layout};
use crate::links::Links;
use crate::operation::SiteTransport;
use crate::overview::Overview;
use crate::parts::CoreParts;
use crate::peers::{Learn, Peers};
use crate::repair::{Doubts, Repair};
use crate::replica::HintStore;
use crate::replica::Replica;
use crate::replica::feed::FeedUpkeep;
use crate::replica::index::IndexUpkeep;
use crate::replica::sizes::SizeUpkeep;
use crate::replica::trees::TreeUpkeep;
use crate::replica::vnodes::Retirement;
use crate::runtime::RuntimeSeams;
use crate::runtime::instruments::{Instruments, PlantedBug};
use crate::runtime::opened::Opened;
use crate::runtime::process::Process;
use crate::runtime::seams::{AdminFile, Clock, Randomness};
use crate::runtime::{Phase, Runtime};
use crate::sites::Sharing;
use crate::start_error::StartError;
use crate::transfer::Transfer;
use starling_config::{Settings, SettingsErrors};
use starling_peer::Transport;
use starling_protocol::cluster::formation::FormationError;
use starling_protocol::cluster::renewal::NewCluster;
use starling_protocol::cluster::{ClusterState, StampedState};
use starling_protocol::merkle::Shape;
use starling_storage::{Doubtful, Store};
use starling_telemetry::{Metrics, Tracer};
use starling_types::{ClusterId, DataIncarnation, NodeId, Release};

/// How long a stop waits for work that was begun.
const DRAIN: Duration = Duration::from_secs(4);

/// The timeout for fetching a peer's cluster state at startup.
const CATCH_UP: Duration = Duration::from_secs(2);

/// The timeout for each of the last steps of a stop.
const CLOSE: Duration = Duration::from_secs(1);

/// A node's dependencies on the outside world.
pub struct Seams {
    pub store: Arc<dyn Store>,
    pub transport: Arc<dyn Transport>,
    /// `None` if the node can't call other sites.
    pub sites: Option<Arc<dyn SiteTransport>>,
    /// Wall time.
    pub clock: Arc<dyn Clock>,
    /// The source of all its random numbers.
    pub random: Randomness,
    pub metrics: Arc<Metrics>,
    /// `None` if tracing is off.
    pub tracer: Option<Tracer>,
    /// Stores the node's own admin token, if it has one.
    pub admin: Option<Arc<dyn AdminFile>>,
    /// The environment in which the node's tasks run.
    pub process: Process,
    /// The supported message versions and feature level.
    pub release: Release,
    /// Hooks for the simulation.
    pub instruments: Instruments,
    /// The store could not recover all synced data, so every vnode may lack acknowledged writes.
    pub has_lost_data: bool,
    /// Key ranges in which the store has replaced damaged files. Data there may be missing or outdated.
    pub doubts: Vec<Doubtful>,
    /// The directory was emptied, and is to be filled from the peers.
    pub rebuild: bool,
}

/// Adopts the cluster states that were decided while this node was down. Call this before serving, so that the node
/// does not accept an access token that was revoked meanwhile.
async fn catch_up(epochs: &Arc<Epochs>, greeted: &Greeted) {
    for address in greeted.ahead() {
        Arc::clone(epochs).learn_from(address.clone(), Instant::now() + CATCH_UP).await;
    }
}

impl Node {
    /// The node that a store's data directory belongs to; `None` for a new one.
    ///
    /// # Errors
    /// [`DirectoryError`].
    pub async fn owner_of(store: &dyn Store) -> Result<Option<NodeId>, DirectoryError> {
        Ok(Directory::new(store).identity().await?.map(|identity| identity.node))
    }

    /// The cluster that a store belongs to. `None` if it has none, or if that can't be read.
    pub async fn cluster_of(store: &dyn Store) -> Option<ClusterId> {
        Some(Directory::new(store).state().await.ok()??.cluster)
    }

    /// The number that tells a store from the node's other directories. `None` if it is new, or if that can't be read.
    pub async fn incarnation_of(store: &dyn Store) -> Option<DataIncarnation> {
        Some(Directory::new(store).identity().await.ok()??.incarnation)
    }

    /// Whether [`Self::renew`] has taken a store out of an earlier cluster.
    pub async fn is_renewed_copy(store: &dyn Store) -> bool {
        Directory::new(store).renewal().await.ok().flatten().is_some_and(|it| it.is_copy)
    }

    /// Whether all data of a store has another replica, by the cluster state in that store.
    pub async fn knows_other_replicas(store: &dyn Store) -> bool {
        Directory::new(store).knows_other_replicas().await
    }

    /// Detaches a data directory from its cluster, so that the next start forms a new cluster from it. Idempotent for
    /// the same cluster name.
    ///
    /// # Errors
    /// [`DirectoryError`].
    pub async fn renew(
        store: &dyn Store,
        node: &NodeId,
        asked: &NewCluster,
        random: &Randomness,
    ) -> Result<(), DirectoryError> {
        Directory::new(store).renew(node, asked, random).await
    }

    /// Resolves when the node has to stop, for example because a peer reports that its data directory is outdated.
    /// After some errors the caller should reopen and restart the node: see [`StartError::starts_again`].
    pub async fn must_end(&self) -> StartError {
        self.greetings.past.must_end().await
    }

    /// Opens the data directory for this node.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn open(settings: Arc<Settings>, seams: Seams) -> Result<Arc<Self>, StartError> {
        Self::boxed_open(settings, seams).await
    }

    // An `async fn` is compiled in each crate that awaits it, with all that it awaits. A box ends that chain, unless the
    // function that makes it is inlined.
    #[inline(never)]
    fn boxed_open(
        settings: Arc<Settings>,
        seams: Seams,
    ) -> BoxFuture<'static, Result<Arc<Self>, StartError>> {
        Box::pin(Self::open_parts(settings, seams))
    }

    #[inline(never)]
    fn boxed_start(self: &Arc<Self>) -> BoxFuture<'_, Result<(), StartError>> {
        Box::pin(self.start_up())
    }

    #[inline(never)]
    fn boxed_stop(self: &Arc<Self>) -> BoxFuture<'_, ()> {
        Box::pin(self.shut_down())
    }

    async fn open_parts(settings: Arc<Settings>, seams: Seams) -> Result<Arc<Self>, StartError> {
        let Seams {
            store, transport, clock, random, metrics, release, process, instruments, ..
        } = seams;
        let has_lost_data = seams.has_lost_data;
        let rebuilds = seams.rebuild;
        let doubts = seams.doubts;
        let directory = Directory::new(&*store);
        let mut opened = directory
            .open(&settings.id, settings.durability, &random, release, clock.wall_ms())
            .await?;
        if has_lost_data && opened.previous.is_none() {
            return Err(StartError::LostIdentity);
        }
        // Without a whole log, the directory is an old copy indeed, and may have keys that were purged since.
        let is_log_cut = has_lost_data && !store.lacks_log();
        if let Some(end) = opened.lineage.ends.first_mut().filter(|_| is_log_cut) {
            // Keep peers from treating this directory as an old copy. The node already knows of the loss, and marks its
            // vnodes as incomplete itself.
            end.position = u64::MAX;
        }
        let Seams { admin, tracer, .. } = seams;
        let supplied =
            RuntimeSeams { clock, random, admin, metrics, tracer, release, process, instruments };
        let runtime = Arc::new(Runtime::new(settings, opened, supplied));
        let layout = Arc::new(CurrentLayout::new(&runtime));
        let disk = Arc::new(Disk::new(&runtime, Arc::clone(&store)));
        let replica = Arc::new(Replica::open(&runtime, &layout, &disk).await?);
        let peers = Arc::new(Peers::new(&runtime, &layout, transport, store));
        peers.follow_guard();
        let parts = CoreParts { runtime, layout, disk, replica, peers };
        let transfer = Arc::new(Transfer::load(&parts).await?);
        let links = Arc::new(Links::new(&parts, seams.sites));
        let repair = Arc::new(Repair::new(&parts, &links));
        let exact = Arc::new(Exact::open(&parts).await.map_err(DirectoryError::from)?);
        let greetings = Arc::new(Greetings::new(&parts));
        let cluster = Cluster::new(&parts, &greetings, &transfer, &exact);
        let Cluster { epochs, register, topology, .. } = &cluster;
        let coordinator = Arc::new(Coordinator::new(&parts, &links));
        let changes = Arc::new(Changes::new(&parts, &coordinator, &exact));
        let sharing =
            Arc::new(Sharing::new(&parts, &links, &coordinator, &changes, &cluster, &transfer));
        let buckets = Arc::new(Buckets::new(&parts, &cluster, &coordinator, &exact, &sharing));
        let node = Arc::new(Self {
            health: Arc::new(NodeHealth::new(&parts)),
            first_state: Arc::new(FirstState::new(&parts, epochs)),
            restoration: Arc::new(Restoration::new(&parts, &greetings, epochs, register)),
            access: Arc::new(Access::new(&parts, register)),
            handoff: Arc::new(Handoff::new(&parts)),
            overview: Overview::new(&parts, &repair, &transfer, topology, &exact, &buckets, &links),
            greetings,
            sharing,
            changes,
            coordinator,
            buckets,
            exact,
            repair,
            cluster,
            transfer,
            forwarded: Forwarded::default(),
            has_lost_data,
            doubts: Doubts::new(&parts, doubts),
            rebuilds,
            runtime: parts.runtime,
            layout: parts.layout,
            disk: parts.disk,
            hint_store: HintStore::new(&parts.replica),
            replica: parts.replica,
            peers: parts.peers,
        });
        node.peers.set_this(Arc::<Self>::downgrade(&node));
        Ok(node)
    }

    /// Starts the node. The transport must already deliver incoming messages to it. Returns once the node serves, or is
    /// blocked by a problem that only an operator can fix.
    ///
    /// # Errors
    /// [`StartError`]: the process has to end.
    pub async fn start(self: &Arc<Self>) -> Result<(), StartError> {
        self.boxed_start().await
    }

    async fn start_up(self: &Arc<Self>) -> Result<(), StartError> {
        self.check_settings()?;
        let stored = self.claim_directory().await?;
        let is_new = stored.is_none();
        let state = match stored {
            Some(state) => {
                mentions::another_cluster(&self.runtime.settings, &state);
                mentions::settled_by_the_cluster(&self.runtime.settings, &state);
                self.first_state.present_state(state).await?
            }
            None => self.first_state().await?,
        };
        if !self.enter(state).await? {
            return Ok(());
        }
        self.disk.raise_kept_alarms().await?;
        self.replica.trees.ensure_digests().await?;
        self.doubts.rebuild_indexes().await?;
        self.doubts.settle().await?;
        TreeUpkeep::new(&self.replica).read_first().await.map_err(DirectoryError::from)?;
        if self.runtime.opened.recovery.is_some() {
            self.runtime.set_start_reason(RECOVERING);
            if !self.cluster.recovery.complete_recovery().await {
                return Ok(());
            }
        }
        let greeted = self.greetings.greet_all().await?;
        let is_clean = self.retire_unless_clean(&greeted).await?;
        let has_lost_data = self.has_lost_data || !self.doubts.are_none();
        self.sharing.prepare(has_lost_data || self.runtime.opened.boot.may_lack_writes).await?;
        self.mark_what_may_lack_writes().await?;
        let is_behind = self.greetings.past.behind().is_some();
        self.exact.retire_after_loss(is_behind, self.has_lost_data, self.doubts.ranges()).await?;
        self.greetings.start();
        catch_up(&self.cluster.epochs, &greeted).await;
        self.restoration.prepare().await?;
        if is_behind {
            self.sharing.report_restored_disk().await;
        }
        self.restoration.start();
        if self.runtime.phase.borrow().is_over() {
            return self.greetings.past.check_when_stored().await;
        }
        if !is_clean || self.runtime.opened.lineage.is_uncompared {
            self.distrust_until_compared();
        }
        self.buckets.drops.catch_up(|| self.begin_serving(is_new)).await?;
        if self.runtime.phase.borrow().is_over() {
            return self.greetings.past.check_when_stored().await;
        }
        self.start_work(is_new).await;
        match self.runtime.opened.renewal.as_ref().filter(|renewal| renewal.folder.is_some()) {
            Some(renewal) => self.first_state.wait_until_merged(renewal).await,
            None => Ok(()),
        }
    }

    /// Makes this process the directory's only user, and returns the directory's cluster state.
    async fn claim_directory(&self) -> Result<Option<ClusterState>, StartError> {
        let stored = self.runtime.opened.state.clone();
        match stored {
            Some(old) if old.features.is_old() => {
                let later = self.first_state.wait_with_old_state(&old).await?;
                self.greetings.claim_directory().await?;
                Ok(Some(self.first_state.leave_old_release(old, later).await?))
            }
            stored => {
                self.greetings.claim_directory().await?;
                Ok(stored)
            }
        }
    }

    /// Refuses a start that would open the node by accident, or in which no peer would serve it.
    fn check_settings(&self) -> Result<(), SettingsErrors> {
        let settings = &self.runtime.settings;
        if let Some(state) = &self.runtime.opened.state {
            return settings.check_as_member(state);
        }
        if settings.may_found() && !self.rebuilds {
            settings.check_own_auth()?;
        }
        settings.check_first_credentials()
    }

    fn begin_serving(self: &Arc<Self>, is_new: bool) {
        self.disk.check();
        self.peers.begin_membership();
        self.disk.watch();
        self.runtime.keep_pulse();
        self.health.start();
        self.transfer.refill.start();
        if is_new {
            self.access.begin_founding();
        }
        self.runtime.advance(Phase::Serving);
    }

    fn parts(&self) -> CoreParts {
        CoreParts {
            runtime: Arc::clone(&self.runtime),
            layout: Arc::clone(&self.layout),
            disk: Arc::clone(&self.disk),
            replica: Arc::clone(&self.replica),
            peers: Arc::clone(&self.peers),
        }
    }

    /// Starts all background work.
    async fn start_work(self: &Arc<Self>, is_new: bool) {
        self.exact.start();
        self.handoff.start();
        self.repair.start();
        self.runtime.run(TreeUpkeep::new(&self.replica));
        self.runtime.run(FeedUpkeep::new(&self.replica));
        self.runtime.run(IndexUpkeep::new(&self.replica));
        self.runtime.run(SizeUpkeep::new(&self.replica));
        self.buckets.quotas.start();
        self.sharing.start();
        self.transfer.start_receiving();
        self.transfer.release.start();
        self.cluster.transitions.start();
        if is_new {
            self.access.complete_founding().await;
        }
        self.cluster.upgrades.start();
        self.buckets.kinds.start();
        self.runtime.run(UsedNameRounds::new(&self.parts(), &self.cluster.register));
        self.buckets.drops.start();
        self.buckets.founder.start();
        self.runtime.run(FormerIndexRounds(Arc::clone(&self.buckets)));
        self.access.start();
        self.disk.keep_garbage_count().await;
        if *self.runtime.phase.borrow() == Phase::Serving {
            let epoch = self.layout.get().map_or(0, |layout| layout.state.epoch.get());
            tracing::info!(epoch, "serving");
        }
    }

    /// Marks the vnodes as uncompared. The directory may be a snapshot that lacks the last second before a crash
    /// (correctness, section 11, rule 5).
    fn distrust_until_compared(&self) {
        let layout = self.layout.get().expect("the layout is set before greetings begin");
        let fetcher: Weak<Repair> = Arc::downgrade(&self.repair);
        self.replica.uncompared.begin(&layout, fetcher);
    }

    /// Obtains the first state of an empty directory, by forming a cluster or joining one.
    pub(super) async fn first_state(self: &Arc<Self>) -> Result<ClusterState, StartError> {
        if self.rebuilds {
            return match self.runtime.settings.named_peers().is_empty() {
                false => self.first_state.wait_to_be_applied(true).await,
                true => Err(StartError::NobodyToRebuildFrom),
            };
        }
        let settings = &self.runtime.settings;
        let opened = &self.runtime.opened;
        let first = &self.first_state;
        if let Some(renewal) = opened.renewal.as_ref().filter(|renewal| renewal.folder.is_some()) {
            return first.form_of_folders(renewal).await;
        }
        let is_alone = match settings.expected_nodes {
            Some(expected) => expected == 1,
            None => settings.named_peers().is_empty() && settings.join.is_empty(),
        };
        if is_alone && first.is_called_by_a_cluster().await {
            return first.wait_to_be_applied(settings.auto_join).await;
        }
        if let Some(expected) = settings.expected_nodes
            && let Some(state) = first.form_of_expected(expected).await?
        {
            return Ok(state);
        }
        if !settings.join.is_empty() {
            return first.wait_to_be_applied(settings.auto_join).await;
        }
        match self.first_state.form().await {
            // The node's disk was lost: it asks to replace itself.
            Err(StartError::Formation(error @ FormationError::FormedWithout(_))) => {
                tracing::error!(%error, "this node's disk is not mounted, or was lost");
                self.first_state.wait_to_be_applied(self.runtime.settings.auto_join).await
            }
            // The node was away while its cluster formed and moved on.
            Err(StartError::Formation(error @ FormationError::FormedSince(_))) => {
                tracing::info!(%error, "this node asks for the present state");
                self.first_state.wait_to_be_applied(false).await
            }
            formed => formed,
        }
    }

    /// Installs the initial state. False if this node may not serve in it.
    pub(super) async fn enter(&self, state: ClusterState) -> Result<bool, StartError> {
        let identity = &self.runtime.opened.identity;
        match Layout::new(StampedState::new(state), &identity.node, identity.incarnation, None) {
            Ok(layout) => {
                let layout = Arc::new(layout);
                let trees = &self.replica.trees;
                let shape = Shape::of(layout.state.partitions);
                if !trees.load_saved(shape, !self.has_lost_data && self.doubts.are_none()).await {
                    trees.mark_unread(self.transfer.kept_vnodes(&layout));
                }
                // A crash may have interrupted the adoption of this state, so finish dropping the vnodes that this node
                // no longer holds.
                let found = self.transfer.find_unkept(&layout).await?;
                self.transfer.work_out_roles(&layout, found, None).await?;
                self.peers.refuse_revoked(&layout.state);
                self.peers.starts.follow(&layout);
                self.layout.set(layout);
                self.peers.follow_guard();
                Ok(true)
            }
            Err(error) => {
                self.runtime.refuse(&error.to_string());
                Ok(false)
            }
        }
    }

    /// Retires all actors unless the last stop was provably clean (correctness, section 2, retirement 3). Returns true
    /// after such a stop, and at the first start.
    async fn retire_unless_clean(&self, greeted: &Greeted) -> Result<bool, StartError> {
        let Opened { previous, is_clean, boot, .. } = &self.runtime.opened;
        let directory = Directory::new(&*self.disk.store);
        if previous.is_none() {
            return Ok(true);
        }
        let others =
            self.layout.get().expect("the layout is set before greetings begin").others().count();
        let is_whole = !self.has_lost_data && self.doubts.are_none();
        if *is_clean && greeted.is_confirmed(others) && is_whole {
            tracing::info!(boot = %boot.this.number, "the last stop was clean: actors are kept");
            return Ok(true);
        }
        if self.runtime.instruments.has(PlantedBug::ActorKeptAfterUncleanStop) {
            return Ok(false);
        }
        directory.retire_actors_before(boot.this.number).await?;
        let retired = self.replica.vnodes.retire_all();
        (0..retired)
            .for_each(|_| self.runtime.metrics.actor_retired(Retirement::UncleanStop.name()));
        tracing::warn!(
            retired,
            marked_clean = is_clean,
            "the last stop was not provably clean: actors were retired"
        );
        Ok(false)
    }

    /// If acknowledged writes may be lost, because they were not synced or the log was truncated, marks every vnode
    /// that has other replicas as incomplete.
    async fn mark_what_may_lack_writes(&self) -> Result<(), StartError> {
        if !self.runtime.opened.boot.may_lack_writes && !self.has_lost_data {
            return Ok(());
        }
        let layout = self.layout.get().expect("the layout is set before greetings begin");
        let own = layout.own_vnodes().into_iter();
        let own = own.chain(layout.next_vnodes());
        // In a cluster formed from copied folders, even a sole replica is incomplete until the other folders have sent
        // their data.
        let is_merging = self.runtime.opened.copied_folder().is_some();
        let shared = own.filter(|vnode| is_merging || layout.replicas_of(*vnode).places() > 1);
        self.replica.vnodes.mark_incomplete(shared).await?;
        self.disk.directory().note_marked(&self.runtime.opened.boot).await?;
        self.runtime.due.refill_now();
        Ok(())
    }

    /// Stops the node: rejects new work, drains running work, and syncs the store. Writes the clean-stop marker if no
    /// batch has failed.
    pub async fn stop(self: &Arc<Self>) {
        self.boxed_stop().await;
    }

    async fn shut_down(self: &Arc<Self>) {
        let was_serving = *self.runtime.phase.borrow() == Phase::Serving;
        self.runtime.advance(Phase::Stopping);
        self.runtime.tasks.close();
        let is_drained = tokio::time::timeout(DRAIN, self.runtime.tasks.wait()).await.is_ok();
        let is_clean = was_serving && is_drained && !self.replica.is_tainted.load(Ordering::SeqCst);
        if is_clean {
            let marked = async {
                let gate = self.replica.locks.close_gate().await;
                // Without saved trees, the next start only has more to read.
                drop(self.replica.trees.save(&gate).await);
                drop(self.disk.store_garbage_count().await);
                let is_uncompared = self.replica.uncompared.is_any();
                self.greetings.past.change(|lineage| lineage.is_uncompared = is_uncompared).await?;
                self.disk.directory().mark_clean_stop(self.runtime.opened.boot.this.number).await
            };
            match tokio::time::timeout(2 * CLOSE, marked).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::error!(%error, "the stop could not be marked as clean"),
                Err(_) => tracing::error!("marking the stop as clean took too long"),
            }
        } else if self.greetings.claim.is_kept() {
            tracing::warn!(is_drained, "this stop counts as unclean: actors will be retired");
        }
        match tokio::time::timeout(CLOSE, self.disk.store.close()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::error!(%error, "closing the store failed"),
            Err(_) => tracing::warn!("closing the store took too long; its log has everything"),
        }
    }
}
