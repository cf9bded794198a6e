//! The other nodes: calls to them, and failure detection.

pub(crate) mod calls;
pub(crate) mod membership;
mod proofs;
pub(crate) mod starts;
mod versions;

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock, Weak};

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use self::calls::{CallOptions, Outgoing};
use self::membership::Membership;
use self::starts::Starts;
use crate::layout::{CurrentLayout, Peer};
use crate::runtime::Runtime;
use starling_peer::messages::{Asker, HealthNotice, Hello, Mark, Refusal, Reply, Request};
use starling_peer::{Condition, PeerAddress, Transport};
use starling_storage::{BoxFuture, Store};
use starling_types::NodeId;

/// Adopts a peer's cluster state when a call shows that the peer has a later epoch.
pub(crate) trait Learn: Send + Sync {
    /// Asks the node at an address for its state, and adopts it.
    fn learn_from(
        self: Arc<Self>,
        address: PeerAddress,
        deadline: Instant,
    ) -> BoxFuture<'static, ()>;
}

/// Answers the calls that this node makes to itself. They are not encoded, and they need no connection.
pub(crate) trait ThisNode: Send + Sync {
    fn answer(self: Arc<Self>, request: Request, terms: CallOptions) -> BoxFuture<'static, Reply>;
}

pub(crate) struct Peers {
    pub runtime: Arc<Runtime>,
    pub layout: Arc<CurrentLayout>,
    pub transport: Arc<dyn Transport>,
    pub membership: Membership,
    pub starts: Starts,
    /// The addresses at which an incompatible release was logged.
    other_releases: Mutex<BTreeSet<PeerAddress>>,
    /// Weak to avoid a cycle: the learner calls peers itself.
    learner: OnceLock<Weak<dyn Learn>>,
    this: OnceLock<Weak<dyn ThisNode>>,
}

impl Peers {
    pub(crate) fn new(
        runtime: &Arc<Runtime>,
        layout: &Arc<CurrentLayout>,
        transport: Arc<dyn Transport>,
        store: Arc<dyn Store>,
    ) -> Self {
        let starts = Starts::new(runtime, store);
        let runtime = Arc::clone(runtime);
        let layout = Arc::clone(layout);
        let membership = Membership::new();
        let learner = OnceLock::new();
        Self {
            runtime,
            layout,
            transport,
            membership,
            starts,
            other_releases: Mutex::default(),
            learner,
            this: OnceLock::new(),
        }
    }

    /// Sets the component that adopts later cluster states. Call this once.
    pub(crate) fn set_learner(&self, learner: Weak<dyn Learn>) {
        drop(self.learner.set(learner));
    }

    /// Sets the handler for this node's calls to itself. Call this once.
    pub(crate) fn set_this(&self, this: Weak<dyn ThisNode>) {
        drop(self.this.set(this));
    }

    /// This node, if the peer is this node.
    pub(crate) fn this_if(&self, peer: &Peer) -> Option<Arc<dyn ThisNode>> {
        let identity = &self.runtime.opened.identity;
        let is_this = peer.incarnation == identity.incarnation && peer.id == identity.node;
        self.this.get().filter(|_| is_this)?.upgrade()
    }

    fn learner(&self) -> Option<Arc<dyn Learn>> {
        self.learner.get().and_then(Weak::upgrade)
    }

    /// This node's self-description for greetings.
    pub(crate) fn hello(&self) -> Hello {
        let boot = &self.runtime.opened.boot;
        Hello {
            boot: boot.this.number,
            nonce: boot.this.nonce,
            history: boot.history.clone(),
            http: self.runtime.settings.advertise_http.to_string(),
            software: self.runtime.release.version.into(),
        }
    }

    /// Whether a peer is up, reachable and responsive.
    pub(crate) fn is_live(&self, peer: &Peer) -> bool {
        let is_good = || peer.with_address(|it| self.transport.condition(it)) == Condition::Good;
        peer.is_up() && peer.latency.is_reachable(is_good)
    }

    /// Takes a notice that the peer itself has sent.
    pub(crate) fn adopt_notice(&self, peer: &Peer, notice: HealthNotice) {
        self.runtime.generations.advance_if(|| peer.health.adopt(notice));
    }

    /// Whether to accept a reply. Rejects a reply from a peer process that a later boot has replaced, because the new
    /// process may lack the acknowledged write.
    fn admit_reply(&self, outgoing: &Outgoing, reply: &Reply, mark: Option<Mark>) -> bool {
        let is_checked = outgoing.request.asker() == Asker::Member
            || matches!(outgoing.request, Request::Health(_));
        let Some(to) = outgoing.to.filter(|_| is_checked) else {
            return true;
        };
        match reply {
            Ok(_) => return self.starts.admit(to, mark),
            Err(Refusal::OtherStart) => self.starts.doubt(to),
            Err(_) => {}
        }
        true
    }

    /// The peer addresses in the settings. A host name in `join` stands for all of its addresses.
    ///
    /// A data directory copied from another cluster may come with that cluster's settings, but must not contact its
    /// nodes. So nodes outside the new cluster are left out. The result is empty if this node is the only member.
    pub(crate) async fn named_places(&self) -> BTreeSet<PeerAddress> {
        let settings = &self.runtime.settings;
        let wanted = self.nodes_of_copy();
        if wanted.as_ref().is_some_and(|wanted| wanted.iter().all(|id| *id == settings.id)) {
            return BTreeSet::new();
        }
        let initial = settings.initial_nodes.iter();
        let initial =
            initial.filter(|node| wanted.as_ref().is_none_or(|ids| ids.contains(&node.id)));
        let joined =
            join_all(settings.join.iter().map(|name| self.transport.places_of(name))).await;
        let places = initial.map(|node| node.peer.clone()).chain(joined.into_iter().flatten());
        places.filter(|place| *place != settings.advertise_peer).collect()
    }

    /// If this data directory was copied from another cluster to form a new one, returns the nodes of the new cluster.
    fn nodes_of_copy(&self) -> Option<BTreeSet<NodeId>> {
        let opened = &self.runtime.opened;
        let renewal = opened.renewal.as_ref().filter(|renewal| renewal.is_copy)?;
        let layout = self.layout.get();
        if let Some(state) = layout.as_ref().map(|layout| &*layout.state).or(opened.state.as_ref())
        {
            return Some(state.all_nodes().map(|node| node.id.clone()).collect());
        }
        let old = renewal.folder.as_ref()?.state.all_nodes().map(|node| node.id.clone());
        Some(old.filter(|id| !renewal.asked.missing.contains(id)).collect())
    }

    /// Ends the reconnect backoff, so that a restarted peer is reachable at once.
    pub(crate) fn heard_from(&self, node: &NodeId) {
        let layout = self.layout.get();
        if let Some(peer) = layout.as_ref().and_then(|layout| layout.peer(node)) {
            self.transport.heard_from(&peer.address());
        }
    }
}
