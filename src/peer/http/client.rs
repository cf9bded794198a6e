//! The dialling side: [`HttpTransport`].

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use foldhash::{HashMap, HashMapExt as _};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, ready};
use parking_lot::{Mutex, RwLock};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::address::PeerAddress;
use crate::http::listener::PeerListener;
use crate::http::names::{FoundAddresses, Names};
use crate::http::options::HttpOptions;
use crate::http::peer::Peer;
use crate::transport::{
    CallError, Condition, Lane, NotSentReason, PeerStatistics, Transport, Written,
};
use starling_types::Serial;

/// How long [`Transport::places_of`] waits for a name. A slower look-up goes on, and a later call uses its result.
const LOOK_UP_WITHIN: Duration = Duration::from_secs(1);

/// The real transport: see [`crate::http`]. Dropping it closes its connections.
#[derive(Debug)]
pub struct HttpTransport {
    options: Arc<HttpOptions>,
    requires_proof: Arc<AtomicBool>,
    names: Names,
    runtime: Handle,
    jitter: Mutex<StdRng>,
    /// `None` after the shutdown.
    peers: RwLock<Option<HashMap<PeerAddress, Arc<Peer>>>>,
}

impl HttpTransport {
    /// A transport without connections; each is made on first use. The seed is for the jitter of
    /// reconnecting. Must be called within a tokio runtime, which then runs its tasks.
    pub fn new(options: HttpOptions, rng_seed: u64) -> Self {
        Self::with_names(options, rng_seed, Names::of_system())
    }

    pub(super) fn with_names(options: HttpOptions, rng_seed: u64, names: Names) -> Self {
        Self {
            options: Arc::new(options),
            requires_proof: Arc::default(),
            names,
            runtime: Handle::current(),
            jitter: Mutex::new(StdRng::seed_from_u64(rng_seed)),
            peers: RwLock::new(Some(HashMap::new())),
        }
    }

    /// Binds the peer port without serving it yet, so that a port conflict is reported early in startup. Must be called
    /// within a tokio runtime.
    ///
    /// # Errors
    /// The address cannot be bound. The error message includes the address.
    pub fn bind(address: SocketAddr, options: HttpOptions) -> io::Result<PeerListener> {
        PeerListener::bind(address, options)
    }

    /// Closes all connections. Calls in flight fail with [`CallError::Broken`]. Calls that are still queued, and all
    /// later calls, fail with [`CallError::NotSent`].
    pub fn shutdown(&self) {
        let peers = self.peers.write().take();
        for peer in peers.iter().flat_map(HashMap::values) {
            peer.close();
        }
    }

    fn known(&self, address: &PeerAddress) -> Option<Arc<Peer>> {
        self.of_known(address, Arc::clone)
    }

    fn of_known<T>(&self, address: &PeerAddress, read: impl FnOnce(&Arc<Peer>) -> T) -> Option<T> {
        let peers = self.peers.read();
        peers.as_ref()?.get(address).map(read)
    }

    /// The peer, added if it is new. `None` after the shutdown.
    fn peer(&self, address: &PeerAddress) -> Option<Arc<Peer>> {
        self.known(address).or_else(|| self.add(address))
    }

    fn add(&self, address: &PeerAddress) -> Option<Arc<Peer>> {
        let mut peers = self.peers.write();
        let peers = peers.as_mut()?;
        // Peers are rarely added, so this is a cheap moment to evict idle ones.
        let now = Instant::now();
        peers.retain(|_, peer| !peer.is_unused(now));
        let peer = peers.entry(address.clone()).or_insert_with(|| self.new_peer(address));
        Some(Arc::clone(peer))
    }

    fn new_peer(&self, address: &PeerAddress) -> Arc<Peer> {
        let mut jitter = self.jitter.lock();
        let jitter = StdRng::from_rng(&mut *jitter);
        let place = self.names.place(address);
        let options = Arc::clone(&self.options);
        let requires_proof = Arc::clone(&self.requires_proof);
        Peer::new(address.clone(), place, options, requires_proof, self.runtime.clone(), jitter)
    }
}

impl Transport for HttpTransport {
    fn version(&self, to: &PeerAddress) -> u8 {
        self.of_known(to, |peer| peer.version()).unwrap_or_else(|| self.options.versions.newest())
    }

    fn call(
        &self,
        to: &PeerAddress,
        lane: Lane,
        request: Written,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<Bytes, CallError>> {
        match self.peer(to) {
            Some(peer) => peer.call(lane, request, deadline).boxed(),
            None => ready(Err(CallError::NotSent(NotSentReason::ShutDown))).boxed(),
        }
    }

    fn send(&self, to: &PeerAddress, lane: Lane, message: Written) {
        if let Some(peer) = self.peer(to) {
            peer.send(lane, message);
        }
    }

    fn places_of(&self, address: &PeerAddress) -> BoxFuture<'static, Vec<PeerAddress>> {
        let place = self.names.place(address);
        let address = address.clone();
        Box::pin(async move {
            match tokio::time::timeout(LOOK_UP_WITHIN, place.find()).await {
                Ok(Ok(FoundAddresses::Now(sockets) | FoundAddresses::Before(sockets, _)))
                    if sockets.len() > 1 =>
                {
                    sockets.into_iter().filter_map(|socket| socket.try_into().ok()).collect()
                }
                _ => vec![address],
            }
        })
    }

    fn refuse(&self, revoked: BTreeSet<Serial>) {
        if let Some(credentials) = &self.options.tls {
            credentials.revoked().set(revoked);
        }
    }

    fn is_proven(&self, peer: &PeerAddress) -> bool {
        self.of_known(peer, |peer| peer.is_proven()).unwrap_or_default()
    }

    fn require_proof(&self, is_required: bool) {
        self.requires_proof.store(is_required, Ordering::Relaxed);
    }

    fn certificates_end(&self) -> Option<i64> {
        self.options.tls.as_ref().map(|credentials| credentials.expiry())
    }

    fn condition(&self, to: &PeerAddress) -> Condition {
        self.of_known(to, |peer| peer.condition()).unwrap_or(Condition::Good)
    }

    fn is_refused(&self, to: &PeerAddress) -> bool {
        self.of_known(to, |peer| peer.is_refused()).unwrap_or_default()
    }

    fn has_other_credentials(&self, to: &PeerAddress) -> bool {
        self.of_known(to, |peer| peer.has_other_credentials()).unwrap_or_default()
    }

    fn heard_from(&self, peer: &PeerAddress) {
        if let Some(peer) = self.known(peer) {
            peer.breaker().retry_now();
        }
    }

    fn statistics(&self) -> Vec<PeerStatistics> {
        let peers = self.peers.read();
        let peers = peers.iter().flat_map(HashMap::values);
        let mut statistics: Vec<_> = peers.map(|peer| peer.statistics()).collect();
        statistics.sort_by(|a, b| a.address.cmp(&b.address));
        statistics
    }
}

impl Drop for HttpTransport {
    fn drop(&mut self) {
        self.shutdown();
    }
}
