//! Calls the peers that the settings name, before this process has a node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep};

use crate::security::peer_options;
use starling_config::Settings;
use starling_peer::http::{HttpTransport, takes_connections};
use starling_peer::messages::{Answer, Envelope, Reply, Request, decode_with, encode};
use starling_peer::{Lane, PeerAddress, Transport as _, Written};
use starling_tls::Credentials;
use starling_types::{ClusterId, DataIncarnation, Release};

/// How long a peer may take to accept a connection, or to respond.
const CALL_MS: u32 = 3_000;
const CALL_TIMEOUT: Duration = Duration::from_millis(CALL_MS as u64);

/// Peers that start together with this process get this time to open their stores.
const PATIENCE: Duration = Duration::from_secs(20);
const ASK_EVERY: Duration = Duration::from_millis(250);

#[derive(Clone, Copy)]
pub(super) struct NamedPeers<'a> {
    pub settings: &'a Settings,
    pub credentials: Option<&'a Arc<Credentials>>,
}

impl NamedPeers<'_> {
    /// Whether any of them accepts connections.
    pub(super) async fn is_any_there(self) -> bool {
        let peers = self.settings.named_peers();
        let connect = |peer| takes_connections(peer, self.settings.peer, CALL_TIMEOUT);
        let connected: FuturesUnordered<_> = peers.iter().map(connect).collect();
        connected.any(std::future::ready).await
    }

    /// The clusters that they are in. Empty if none of them reports one in time.
    pub(super) async fn clusters(self) -> BTreeSet<ClusterId> {
        let peers = self.settings.named_peers();
        let transport = HttpTransport::new(peer_options(self.settings, self.credentials), 0);
        let give_up = Instant::now() + PATIENCE;
        loop {
            let places =
                join_all(peers.iter().map(|peer| transport.places_of(peer))).await.concat();
            let responses = join_all(places.iter().map(|it| self.cluster_at(&transport, it))).await;
            let clusters: BTreeSet<ClusterId> = responses.into_iter().flatten().collect();
            if !clusters.is_empty() || peers.is_empty() || Instant::now() >= give_up {
                transport.shutdown();
                return clusters;
            }
            sleep(ASK_EVERY).await;
        }
    }

    /// The first call to an older release fails, and tells the transport which version to speak.
    async fn cluster_at(self, transport: &HttpTransport, peer: &PeerAddress) -> Option<ClusterId> {
        let envelope = Envelope {
            from: self.settings.id.clone(),
            incarnation: DataIncarnation::new(0),
            to: None,
            stamp: None,
            timeout_ms: CALL_MS,
            request_id: None,
            request: Request::State,
        };
        let version = transport.version(peer);
        let request = Written { version, bytes: encode(&envelope, version).ok()? };
        let deadline = Instant::now() + CALL_TIMEOUT;
        let response = transport.call(peer, Lane::Control, request, deadline).await.ok()?;
        match decode_with::<Reply>(&response, Release::claimed().messages) {
            Ok((Ok(Answer::State(state)), _)) => Some(state.cluster),
            _ => None,
        }
    }
}
