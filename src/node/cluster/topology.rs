//! Serves operators: plans and applies transitions, and shows the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::cluster::Topology;
use crate::cluster::beginning::Unfit;
use crate::cluster::recovery::RecoverError;
use crate::cluster::register::ProposeError;
use crate::layout::Layout;
use crate::operation::{
    ChangeRequest, ClusterPatch, OperationError, RecoverRequest, TopologyError,
};
use crate::view::PlanView;
use starling_protocol::cluster::Features;
use starling_protocol::cluster::{Change, ChangeError, ClusterState, Joiner, Role};
use starling_types::{Bucket, NodeId};

/// The timeout for a candidate to describe itself.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a request for `declared_only` waits until all nodes have listed the names that they hold.
const USED_NAMES_WITHIN: Duration = Duration::from_secs(5);

impl Topology {
    /// Reports the data that a transition would move, without changing anything.
    pub(crate) async fn plan(
        self: &Arc<Self>,
        request: ChangeRequest,
    ) -> Result<PlanView, TopologyError> {
        let layout = self.layout.coordinating()?;
        self.refuse_other_epoch(&layout, &request)?;
        let change = self.resolve(&layout, request).await?;
        let after = change.begin(&layout.state)?;
        Ok(self.plan_view(&layout, &after))
    }

    /// Begins a transition.
    pub(crate) async fn apply(
        self: &Arc<Self>,
        request: ChangeRequest,
    ) -> Result<PlanView, TopologyError> {
        let layout = self.layout.coordinating()?;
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
    pub(crate) async fn abort(self: &Arc<Self>) -> Result<(), TopologyError> {
        let asked = self.layout.coordinating()?.state.transition_id();
        // Abort only the transition that runs now, not one that begins while the proposal is being decided.
        self.register.propose(|state| state.aborted_if(asked)).await?;
        Ok(())
    }

    /// Makes the survivors continue without the lost nodes.
    pub(crate) async fn recover(
        self: &Arc<Self>,
        request: RecoverRequest,
    ) -> Result<(), TopologyError> {
        let RecoverRequest { survivors, lost } = request;
        self.recovery.force_recovery(&survivors, &lost).await?;
        Ok(())
    }

    /// Raises the feature level now, which rules out a downgrade.
    pub(crate) async fn finish_upgrade(self: &Arc<Self>) -> Result<u8, TopologyError> {
        self.layout.coordinating()?;
        let finished = self.upgrades.finish().await;
        finished.map_err(|obstacle| TopologyError::Unfinished(obstacle.to_string()))?;
        Ok(self.layout.serving()?.state.features.level().get())
    }

    /// Changes the properties of the cluster.
    pub(crate) async fn patch_cluster(&self, patch: ClusterPatch) -> Result<(), TopologyError> {
        let Some(is_on) = patch.declared_only else { return Ok(()) };
        let layout = self.layout.serving()?;
        self.register
            .edit(|features| {
                features.set_declared_only(is_on);
                Ok(())
            })
            .await?;
        if is_on && layout.others().all(|it| it.is_up()) {
            // From then on, buckets can be set up while nodes are down.
            let is_listed = |_: &_| {
                let layout = self.layout.get();
                layout.is_some_and(|it| {
                    it.state.features.used_names().is_some_and(|it| it.is_complete)
                })
            };
            drop(timeout(USED_NAMES_WITHIN, self.layout.present.wait_for(is_listed)).await);
        }
        Ok(())
    }

    /// Fetches the parts of [`Topology::cluster_view`] that only the first voters know all the time.
    pub(crate) async fn refresh(&self, layout: &Arc<Layout>, within: Duration) {
        tokio::join!(
            biased;
            self.transitions.refresh(layout, within),
            self.candidates.refresh(layout, within),
            self.upgrades.refresh(layout, within),
        );
    }

    /// Whether a candidate runs on the data directory with which it was declared dead. It can't replace itself then.
    pub(crate) fn must_rebuild(&self, state: &ClusterState, id: &NodeId) -> bool {
        let candidates = self.candidates.all();
        candidates.get(id).is_some_and(|candidate| state.has_declared_dead(&candidate.joiner))
    }

    /// Notes that a complete backup has just ended.
    pub(crate) async fn note_backup(&self) -> Result<(), TopologyError> {
        self.layout.serving()?;
        let now_ms = self.runtime.agreed_ms();
        self.register
            .edit(|features| {
                features.note_backup(now_ms);
                Ok(())
            })
            .await
    }

    /// Has the cluster expect a history of these buckets too. With `None`, it no longer expects any.
    pub(crate) async fn expect_histories(
        &self,
        buckets: Option<BTreeSet<Bucket>>,
    ) -> Result<(), TopologyError> {
        let layout = self.layout.serving()?;
        let wanted = |features: &Features| {
            let mut all =
                buckets.as_ref().map_or_else(BTreeSet::new, |new| new | &features.histories());
            all.retain(|bucket| features.feed(bucket).is_some());
            all
        };
        if wanted(&layout.state.features) == layout.state.features.histories() {
            return Ok(());
        }
        self.register
            .edit(|features| {
                features.set_histories(&wanted(features));
                Ok(())
            })
            .await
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
    pub(crate) async fn resolve(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        request: ChangeRequest,
    ) -> Result<Change, TopologyError> {
        self.candidates.refresh(layout, ASK_TIMEOUT).await;
        let mut candidates = self.candidates.all();
        // An announcement is remembered for some seconds after its node was added.
        candidates.retain(|id, it| !layout.state.lists(id, it.joiner.incarnation));
        let taking_places: BTreeSet<&NodeId> = request.replace.values().collect();
        let mut join = Vec::new();
        let mut named = BTreeMap::new();
        let unreached = |id: &NodeId| no_candidate(&layout.state, id);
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
                None if old == new => self.come_back(layout, &new).await?,
                None => return Err(unreached(&new)),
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
        id: &NodeId,
    ) -> Result<Joiner, TopologyError> {
        if layout.state.joining().any(|node| node.id == *id) {
            return Err(ChangeError::TransitionRunning.into());
        }
        let node = layout.state.node(id).ok_or_else(|| ChangeError::UnknownNode(id.clone()))?;
        let deadline = Instant::now() + ASK_TIMEOUT;
        if let Some(address) = self.peers.starts.address_of(node)
            && let Some(found) = self.transitions.describe(address.as_str(), deadline).await
        {
            return Ok(found.joiner);
        }
        if let Some(peer) = layout.peer(id).filter(|_| node.role != Role::Lost)
            && (Arc::ptr_eq(peer, layout.this()) || self.transitions.responds(peer).await)
        {
            return Err(Unfit::HasItsDisk(id.clone()).into());
        }
        Err(Unfit::NotBack(id.clone()).into())
    }
}

/// The error for a node that should be added, and does not respond as a candidate.
fn no_candidate(state: &ClusterState, id: &NodeId) -> TopologyError {
    if state.joining().any(|node| node.id == *id) {
        ChangeError::TransitionRunning.into()
    } else if state.node(id).is_some() {
        ChangeError::AlreadyThere(id.clone()).into()
    } else {
        Unfit::NotReached(id.clone()).into()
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
            Unfit::Alive(_) | Unfit::HasItsDisk(_) => Self::Alive(error.to_string()),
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
