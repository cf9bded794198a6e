//! Checks a requested transition with the nodes that it names, and begins it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::transitions::ASK_TIMEOUT;
use super::{ProposeError, Transitions};
use crate::layout::{Layout, Peer, Unproven};
use crate::peers::calls::Outgoing;
use crate::runtime::instruments::PlantedBug;
use starling_peer::PeerAddress;
use starling_peer::messages::{Answer, Candidate, Request, VnodeSet};
use starling_protocol::bearer::AdminToken;
use starling_protocol::cluster::{
    Change, ChangeError, ClusterState, Joiner, refuse_loss, with_admins,
};
use starling_types::{Bucket, Epoch, FeatureLevel, NodeId};

/// Why the nodes that a transition names are unsuitable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unfit {
    #[error(
        "{0} does not answer as a node that wants to join; start it with --join, and see that its peer address can be \
         reached. If it runs, its /readyz tells its state. If it serves, it is in a cluster already"
    )]
    NotReached(NodeId),
    #[error("{0} runs with the data directory that the cluster knows, so it needs no replacement")]
    HasItsDisk(NodeId),
    #[error(
        "{0} does not respond as a node that has lost its disk. Start it with its usual settings: if it still has its \
         data, it needs no replacement unless it was declared dead. If it waits with --rebuild, its /readyz says why"
    )]
    NotBack(NodeId),
    #[error("another node, or another data directory, answers at the peer address of {0}")]
    SomebodyElse(NodeId),
    #[error(
        "{0} holds data already, which this cluster may lack; keep that directory, and start the node with a new data_dir"
    )]
    NotEmpty(NodeId),
    #[error(
        "{node} runs release {runs}, which is too old for this cluster; start it with release {} or later",
        .level.release_needed().unwrap_or("of this node")
    )]
    OldRelease { node: NodeId, runs: String, level: FeatureLevel },
    #[error(
        "{0} has proved no credentials, and this cluster enforces tokens. Give it and all members the same \
         cluster.secret, or certificates"
    )]
    Unproven(NodeId),
    #[error("{0} answers: it is not dead. Stop its process for good first")]
    Alive(NodeId),
    #[error(
        "{0} partitions have too few other replicas that are complete: some still lack data, and perhaps only the nodes \
         declared dead have it. Bring those nodes back, or accept that acknowledged writes may be lost, with \
         --accept-loss (\"accept_loss\": true)"
    )]
    MayLose(usize),
    #[error(
        "exact bucket {0} would lose most of its voters, and its last acknowledged writes may be only there. Bring the \
         nodes back, or stop their machines and accept the loss with --accept-loss (\"accept_loss\": true)"
    )]
    MayLoseVoters(Bucket),
    #[error(transparent)]
    State(#[from] ChangeError),
}

impl Transitions {
    /// Begins a transition that an operator or a candidate has requested. Fails if the epoch is no longer `only_at`.
    pub(super) async fn begin_change(
        self: &Arc<Self>,
        change: &Change,
        only_at: Option<Epoch>,
    ) -> Result<Arc<ClusterState>, ProposeError> {
        let admins = self.admins_of(change).await;
        let now_ms = self.runtime.agreed_ms();
        self.register
            .propose(|state| {
                if only_at.is_some_and(|epoch| epoch != state.epoch) {
                    return Err(ChangeError::EpochChanged);
                }
                Ok(with_admins(change.begin(state)?, &admins, now_ms))
            })
            .await
    }

    /// Fetches the admin tokens of the joining nodes. A node that does not respond adds its token itself later.
    async fn admins_of(&self, change: &Change) -> BTreeMap<NodeId, AdminToken> {
        if self.runtime.admin.is_none() {
            return BTreeMap::new();
        }
        let joiners = change.join.iter().chain(change.replace.values());
        let asked = joiners.map(|joiner| async move {
            let address = PeerAddress::new(&joiner.peer).ok()?;
            let abilities = self.peers.introduce(&address, joiner.incarnation).await?;
            Some((joiner.id.clone(), abilities.admin?))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Runs the checks that need the network: every joiner is reachable, is empty and has the named data directory, and
    /// no node that is declared dead responds.
    pub(super) async fn check_change(self: &Arc<Self>, change: &Change) -> Result<(), Unfit> {
        let layout = self.layout.get().expect("only a serving node takes changes");
        let joiners = change.join.iter().chain(change.replace.values());
        let checked = join_all(joiners.map(|joiner| self.check_joiner(&layout, joiner))).await;
        checked.into_iter().collect::<Result<(), _>>()?;
        let replaced = change.replace.iter().filter(|(old, new)| **old == new.id);
        for id in change.dead.iter().chain(replaced.map(|(old, _)| old)) {
            let Some(peer) = layout.peer(id) else { continue };
            if Arc::ptr_eq(peer, layout.this()) || self.responds(peer).await {
                return Err(Unfit::Alive(id.clone()));
            }
        }
        self.refuse_loss(&layout, change).await
    }

    pub(super) async fn check_joiner(&self, layout: &Layout, joiner: &Joiner) -> Result<(), Unfit> {
        let candidate = self.describe(&joiner.peer, Instant::now() + ASK_TIMEOUT).await;
        let candidate = candidate.ok_or_else(|| Unfit::NotReached(joiner.id.clone()))?;
        if candidate.joiner.id != joiner.id || candidate.joiner.incarnation != joiner.incarnation {
            return Err(Unfit::SomebodyElse(joiner.id.clone()));
        }
        let is_proven =
            PeerAddress::new(&joiner.peer).is_ok_and(|at| self.peers.transport.is_proven(&at));
        if !is_proven && self.layout.serves_unproven() != Unproven::All {
            return Err(Unfit::Unproven(joiner.id.clone()));
        }
        if !candidate.is_empty {
            return Err(Unfit::NotEmpty(joiner.id.clone()));
        }
        let level = layout.state.features.needed_level();
        let speaks = PeerAddress::new(&joiner.peer).map(|at| self.peers.transport.version(&at));
        if speaks.is_ok_and(|version| version < level.message_version()) {
            let node = joiner.id.clone();
            let runs = candidate.software;
            return Err(Unfit::OldRelease { node, runs, level });
        }
        Ok(())
    }

    /// Whether a peer responds now, with the data directory that the layout names.
    pub(super) async fn responds(&self, peer: &Peer) -> bool {
        let hello = Request::Hello(self.peers.hello());
        let deadline = Instant::now() + ASK_TIMEOUT;
        let outgoing =
            Outgoing { to: Some(peer.incarnation), ..Outgoing::control(hello, deadline) };
        match self.peers.call_address(&peer.address(), outgoing).await {
            Ok(Answer::Hello(answer)) => answer.incarnation == peer.incarnation,
            Ok(_) => false,
            Err(failure) => failure.is_for_version(),
        }
    }

    /// Rejects a transition that declares nodes dead while too few other replicas are complete. An incomplete replica
    /// may still need data that only those nodes have. The cluster state does not show which replicas are incomplete,
    /// so this asks the remaining nodes.
    async fn refuse_loss(&self, layout: &Arc<Layout>, change: &Change) -> Result<(), Unfit> {
        // `change.dead` is empty if a node only rejoins with a new disk. Always allow that: its replicas can't be
        // repaired until it has rejoined.
        if change.dead.is_empty() || change.accept_loss {
            return Ok(());
        }
        let dead = change.dead(&layout.state)?;
        let deadline = Instant::now() + ASK_TIMEOUT;
        let left = layout.others().filter(|peer| !dead.contains(&peer.id));
        let asked = left.map(|peer| async move {
            let status = self.peers.call_in_ring(layout, peer, &Request::Status, deadline);
            match status.await {
                Ok(Answer::Status(status)) => Some((&peer.id, status.incomplete)),
                _ => None,
            }
        });
        let mut incomplete: BTreeMap<&NodeId, VnodeSet> =
            join_all(asked).await.into_iter().flatten().collect();
        let own = VnodeSet::new(self.replica.vnodes.incomplete());
        incomplete.insert(&layout.this().id, own);
        let is_whole = |node: &NodeId, vnode| !incomplete.get(node).is_some_and(|of| of.has(vnode));
        match refuse_loss(&layout.state, &dead, is_whole) {
            Err(ChangeError::MayLose { partitions, .. }) => Err(Unfit::MayLose(partitions)),
            checked => Ok(checked?),
        }?;
        self.refuse_loss_of_voters(layout, &dead).await
    }

    /// Refuses to declare most voters of an exact bucket dead. The voters are not always the ring's replicas: after a
    /// transition, the former replicas vote until the new ones have taken over.
    async fn refuse_loss_of_voters(
        &self,
        layout: &Layout,
        dead: &BTreeSet<NodeId>,
    ) -> Result<(), Unfit> {
        if self.runtime.instruments.has(PlantedBug::ConsentAssumed) {
            return Ok(());
        }
        let nodes = dead.iter().filter_map(|id| layout.state.node(id));
        let disks = nodes.map(|node| node.incarnation.into()).collect();
        let buckets = || layout.state.features.exact_buckets().map(|(bucket, _)| bucket);
        let surveys = join_all(buckets().map(|bucket| self.exact.survey(layout, bucket))).await;
        for (bucket, survey) in buckets().zip(surveys) {
            if survey.is_some_and(|survey| survey.loses_writes_without(&disks)) {
                return Err(Unfit::MayLoseVoters(bucket.clone()));
            }
        }
        Ok(())
    }

    /// Asks a candidate at an address who it is.
    pub(super) async fn describe(&self, peer: &str, deadline: Instant) -> Option<Candidate> {
        let address = PeerAddress::new(peer).ok()?;
        let within = deadline.saturating_duration_since(Instant::now());
        let asked = |deadline| Outgoing::control(Request::Describe, deadline);
        match self.peers.call_once_found(&address, within, asked).await {
            Ok(Answer::Candidate(candidate)) => Some(*candidate),
            _ => None,
        }
    }
}
