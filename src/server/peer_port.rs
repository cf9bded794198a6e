//! The port for peers. It is served before the node exists, so that other nodes don't mistake a node that is still
//! opening its store for a dead one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::SetOnce;
use tokio::time::timeout;

use starling_config::Settings;
use starling_http::Opening;
use starling_node::Node;
use starling_peer::http::{PeerListener, PeerServer};
use starling_peer::messages::{
    Answer, Aside, Asker, Envelope, Refusal, Reply, Request, StartStage, Status, decode_request,
    encode_reply,
};
use starling_peer::{Caller, Handler};
use starling_storage::BoxFuture;
use starling_types::{AuthMode, Release};

pub(super) struct PeerPort {
    relay: Arc<Relay>,
    server: PeerServer,
}

/// Passes messages to the node, once it exists.
struct Relay {
    node: SetOnce<Arc<Node>>,
    opening: Arc<Opening>,
    /// The cluster's rules are still in the store, so only the settings tell whether strangers get the status.
    may_enforce: bool,
}

impl PeerPort {
    pub(super) fn serve(
        listener: PeerListener,
        opening: &Arc<Opening>,
        settings: &Settings,
    ) -> Self {
        let may_enforce = settings.auth == Some(AuthMode::Enforce) || settings.has_credentials();
        let opening = Arc::clone(opening);
        let relay = Arc::new(Relay { node: SetOnce::new(), opening, may_enforce });
        Self { server: listener.serve(Arc::clone(&relay) as _), relay }
    }

    /// From now on the node handles all messages.
    pub(super) fn hand_to(self, node: &Arc<Node>) -> PeerServer {
        assert!(self.relay.node.set(Arc::clone(node)).is_ok(), "this method consumes the port");
        self.server
    }

    /// Closes the port, so that it can be bound again.
    pub(super) async fn close(self, within: Duration) {
        self.server.shutdown(within).await;
    }
}

impl Handler for Relay {
    fn call(self: Arc<Self>, caller: Caller, request: Bytes) -> BoxFuture<'static, Bytes> {
        match self.node.get() {
            Some(node) => Arc::clone(node).call(caller, request),
            None => Box::pin(self.call_while_opening(caller, request)),
        }
    }

    fn receive(self: Arc<Self>, caller: &Caller, message: Bytes) {
        if let Some(node) = self.node.get() {
            Arc::clone(node).receive(caller, message);
        }
    }
}

impl Relay {
    async fn call_while_opening(self: Arc<Self>, caller: Caller, request: Bytes) -> Bytes {
        let spoken = Release::claimed().messages;
        let may_know = caller != Caller::Unproven || !self.may_enforce;
        let reply: Reply = match decode_request(&request, spoken) {
            Err(refusal) => Err(refusal),
            Ok((Envelope { request: Request::Status, .. }, _)) if may_know => {
                let stage = self.opening.trouble().map_or(StartStage::Opening, StartStage::Stuck);
                Ok(Answer::Status(Status::of_start(stage)))
            }
            // Refuse at once: a client is waiting, and another replica can serve the request.
            Ok((envelope, _)) if envelope.request.asker() == Asker::Member => {
                Err(Refusal::NotServing)
            }
            // Let other requests, such as a peer's greeting, wait until the node exists. Nodes that start at the same
            // time need them to discover each other.
            Ok((envelope, _)) => {
                match timeout(Duration::from_millis(envelope.timeout_ms.into()), self.node.wait())
                    .await
                {
                    Ok(node) => return Arc::clone(node).call(caller, request).await,
                    Err(_) => Err(Refusal::NotServing),
                }
            }
        };
        let version = request.first().copied().filter(|version| spoken.include(*version));
        let version = version.unwrap_or(spoken.newest());
        let refusal: Reply = Err(Refusal::NotServing);
        encode_reply(&reply, version, Aside::default())
            .or_else(|_| encode_reply(&refusal, version, Aside::default()))
            .expect("every version has refusals")
    }
}
