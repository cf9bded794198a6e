//! Calls the peers that the settings name, before this process has a node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use crate::security::peer_options;
use starling_config::Settings;
use starling_peer::http::{HttpTransport, takes_connections};
use starling_peer::messages::{
    Answer, Aside, EnvelopeRef, Refusal, Reply, Request, decode_reply, encode_request,
};
use starling_peer::{Condition, Lane, PeerAddress, Transport as _, Written};
use starling_protocol::cluster::{ClusterNode, ClusterState};
use starling_tls::Credentials;
use starling_types::{DataIncarnation, Release};

/// How long a peer may take to accept a connection, or to respond.
const CALL_MS: u32 = 3_000;
const CALL_TIMEOUT: Duration = Duration::from_millis(CALL_MS as u64);

/// The pause between two rounds of calls.
pub(super) const ASK_EVERY: Duration = Duration::from_secs(1);

pub(super) struct NamedPeers<'a> {
    pub settings: &'a Settings,
    transport: HttpTransport,
}

impl Drop for NamedPeers<'_> {
    fn drop(&mut self) {
        self.transport.shutdown();
    }
}

impl<'a> NamedPeers<'a> {
    pub(super) fn new(settings: &'a Settings, credentials: Option<&Arc<Credentials>>) -> Self {
        let transport = HttpTransport::new(peer_options(settings, credentials), 0);
        transport.require_proof(settings.requires_proof_at_first());
        Self { settings, transport }
    }

    /// Whether any of them accepts connections.
    pub(super) async fn is_any_there(&self) -> bool {
        let peers = self.settings.named_peers();
        let connect = |peer| takes_connections(peer, self.settings.peer, CALL_TIMEOUT);
        let connected: FuturesUnordered<_> = peers.iter().map(connect).collect();
        connected.any(std::future::ready).await
    }

    /// The states of the peers that are in a cluster.
    pub(super) async fn states(&self) -> Vec<ClusterState> {
        let state_in = |reply: Reply| match reply {
            Ok(Answer::State(state)) => Some(*state),
            _ => None,
        };
        self.call_all(None, &Request::State).await.into_iter().filter_map(state_in).collect()
    }

    /// A peer that runs in a cluster below feature level 5. It has no message version of this release, or its state does
    /// not decode.
    pub(super) async fn old_member(&self) -> Option<PeerAddress> {
        for place in self.places().await {
            let is_old = match self.exchange(&place, None, &Request::State).await {
                Some(bytes) => decode_reply(&bytes, Release::claimed().messages).is_err(),
                None => self.transport.condition(&place) == Condition::Foreign,
            };
            if is_old {
                return Some(place);
            }
        }
        None
    }

    /// Whether a peer is in a cluster that `--new-cluster` has begun under this name.
    pub(super) async fn have_begun(&self, name: &str) -> bool {
        let survey = Request::Survey(self.settings.advertise_peer.clone());
        self.call_all(None, &survey).await.into_iter().any(|reply| {
            let Ok(Answer::Newcomer(peer)) = reply else { return false };
            peer.cluster.is_some() && peer.renewal.is_some_and(|it| it.asked.name == name)
        })
    }

    /// Whether a node serves from the data directory that its cluster knows. It may have moved to a named address.
    pub(super) async fn serves(&self, node: &ClusterNode) -> bool {
        // Only such a node gets as far as objecting that the call has no cluster state.
        let is_serving = |reply: &Reply| matches!(reply, Err(Refusal::StaleEpoch));
        let to = Some(node.incarnation);
        if let Ok(address) = PeerAddress::new(&node.peer)
            && self.call(&address, to, &Request::Status).await.as_ref().is_some_and(is_serving)
        {
            return true;
        }
        self.call_all(to, &Request::Status).await.iter().any(is_serving)
    }

    async fn places(&self) -> Vec<PeerAddress> {
        let peers = self.settings.named_peers();
        join_all(peers.iter().map(|peer| self.transport.places_of(peer))).await.concat()
    }

    async fn call_all(&self, to: Option<DataIncarnation>, request: &Request) -> Vec<Reply> {
        let places = self.places().await;
        let answers = join_all(places.iter().map(|place| self.call(place, to, request))).await;
        answers.into_iter().flatten().collect()
    }

    async fn call(
        &self,
        peer: &PeerAddress,
        to: Option<DataIncarnation>,
        request: &Request,
    ) -> Option<Reply> {
        let bytes = self.exchange(peer, to, request).await?;
        Some(decode_reply(&bytes, Release::claimed().messages).ok()?.0)
    }

    async fn exchange(
        &self,
        peer: &PeerAddress,
        to: Option<DataIncarnation>,
        request: &Request,
    ) -> Option<Bytes> {
        let envelope = EnvelopeRef {
            from: &self.settings.id,
            incarnation: DataIncarnation::new(0),
            to,
            stamp: None,
            timeout_ms: CALL_MS,
            request_id: &None,
            request,
        };
        let deadline = Instant::now() + CALL_TIMEOUT;
        loop {
            let version = self.transport.version(peer);
            let bytes = encode_request(&envelope, version, Aside::default()).ok()?;
            let request = Written { version, bytes };
            match self.transport.call(peer, Lane::Control, request, deadline).await {
                Ok(bytes) => return Some(bytes),
                // The first call to the previous release only finds out which version to speak.
                Err(_) if self.transport.version(peer) != version => {}
                Err(_) => return None,
            }
        }
    }
}
