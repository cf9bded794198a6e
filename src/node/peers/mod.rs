//! The other nodes: calls to them, and who is probably up.

pub mod calls;
pub mod membership;

use std::sync::{Arc, OnceLock, Weak};

use tokio::time::Instant;

use self::calls::CallTerms;
use self::membership::Membership;
use crate::node::layout::{CurrentLayout, Layout, Peer};
use crate::node::runtime::Runtime;
use crate::peer::messages::{Hello, Reply, Request};
use crate::peer::{Condition, PeerAddress, Transport};
use crate::storage::BoxFuture;
use crate::types::NodeId;

/// Adopts later cluster states that calls learn of.
pub trait Learn: Send + Sync {
    /// Asks the node at an address for its state, and adopts it.
    fn learn_from(
        self: Arc<Self>,
        address: PeerAddress,
        deadline: Instant,
    ) -> BoxFuture<'static, ()>;
}

/// Answers the calls that this node makes to itself. They are not encoded, and they need no connection.
pub trait ThisNode: Send + Sync {
    fn answer(self: Arc<Self>, request: Request, terms: CallTerms) -> BoxFuture<'static, Reply>;

    /// Answers the requests of a batch.
    fn answer_all(
        self: Arc<Self>,
        requests: Vec<Request>,
        terms: CallTerms,
    ) -> BoxFuture<'static, Vec<Reply>>;
}

/// See the module's head.
pub struct Peers {
    pub runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    pub transport: Arc<dyn Transport>,
    pub membership: Membership,
    /// Weak, because it calls peers itself.
    learner: OnceLock<Weak<dyn Learn>>,
    this: OnceLock<Weak<dyn ThisNode>>,
}

impl Peers {
    pub fn new(
        runtime: &Arc<Runtime>,
        layout: &Arc<CurrentLayout>,
        transport: Arc<dyn Transport>,
    ) -> Self {
        let (runtime, layout) = (Arc::clone(runtime), Arc::clone(layout));
        let (membership, learner) = (Membership::new(), OnceLock::new());
        Self { runtime, layout, transport, membership, learner, this: OnceLock::new() }
    }

    /// Sets what adopts later cluster states. To be called once.
    pub fn set_learner(&self, learner: Weak<dyn Learn>) {
        drop(self.learner.set(learner));
    }

    /// Sets what answers calls to this node. To be called once.
    pub fn set_this(&self, this: Weak<dyn ThisNode>) {
        drop(self.this.set(this));
    }

    /// This node, if the peer is this node.
    pub fn this_if(&self, peer: &Peer) -> Option<Arc<dyn ThisNode>> {
        let identity = &self.runtime.opened.identity;
        let is_this = peer.incarnation == identity.incarnation && peer.id == identity.node;
        self.this.get().filter(|_| is_this)?.upgrade()
    }

    fn learner(&self) -> Option<Arc<dyn Learn>> {
        self.learner.get().and_then(Weak::upgrade)
    }

    /// What this node says of itself.
    pub fn hello(&self) -> Hello {
        let boot = &self.runtime.opened.boot;
        Hello {
            boot: boot.this.number,
            nonce: boot.this.nonce,
            history: boot.history.clone(),
            http: self.runtime.settings.advertise_http.to_string(),
            software: self.runtime.release.version.into(),
        }
    }

    /// Whether this node can't talk to most of the others because of their releases.
    pub fn is_alone_for_its_release(&self, layout: &Layout) -> bool {
        let is_foreign =
            |peer: &&Arc<Peer>| self.transport.condition(&peer.address) == Condition::Foreign;
        layout.others().filter(is_foreign).count() > layout.peers.len() / 2
    }

    /// A listed node has just started, so connecting to it works again.
    pub fn heard_from(&self, node: &NodeId) {
        let layout = self.layout.get();
        if let Some(peer) = layout.as_ref().and_then(|layout| layout.peer(node)) {
            self.transport.heard_from(&peer.address);
        }
    }
}
