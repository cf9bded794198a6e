//! The local state for one peer: a link per lane, a circuit breaker and counters.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::address::PeerAddress;
use crate::http::breaker::Breaker;
use crate::http::dial::DialError;
use crate::http::link::Link;
use crate::http::names::Place;
use crate::http::options::HttpOptions;
use crate::http::statistics::Counters;
use crate::transport::{CallError, Condition, Lane, NotSentReason, PeerStatistics, Written};

#[derive(Debug)]
pub(super) struct Peer {
    address: PeerAddress,
    place: Place,
    options: Arc<HttpOptions>,
    runtime: Handle,
    breaker: Breaker,
    /// In the order of [`Lane::ALL`].
    links: [Link; Lane::ALL.len()],
    counters: Counters,
    /// The last negotiated version, or [`NO_COMMON_VERSION`] if negotiation failed. Initially this node's newest.
    version: AtomicU8,
    /// The last failed connection attempt has timed out.
    has_timed_out: AtomicBool,
    /// The last failed attempt reached a process, and ended on TLS or on the secret.
    has_failed_handshake: AtomicBool,
    /// The last error about credentials that was logged.
    mistrust: Mutex<Option<String>>,
    /// Whether the peer proved its credentials on its latest connection. `None` before the first one.
    is_proven: Mutex<Option<bool>>,
    /// See [`Transport::require_proof`](crate::Transport::require_proof). All peers share it.
    requires_proof: Arc<AtomicBool>,
}

/// No version of the peer protocol has this number.
const NO_COMMON_VERSION: u8 = 0;

impl Peer {
    pub(super) fn new(
        address: PeerAddress,
        place: Place,
        options: Arc<HttpOptions>,
        requires_proof: Arc<AtomicBool>,
        runtime: Handle,
        jitter: StdRng,
    ) -> Arc<Self> {
        Arc::new(Self {
            address,
            place,
            breaker: Breaker::new(&options, jitter),
            version: AtomicU8::new(options.versions.newest()),
            has_timed_out: AtomicBool::new(false),
            has_failed_handshake: AtomicBool::new(false),
            mistrust: Mutex::default(),
            is_proven: Mutex::default(),
            requires_proof,
            options,
            runtime,
            links: Lane::ALL.map(Link::new),
            counters: Counters::default(),
        })
    }

    pub(super) const fn address(&self) -> &PeerAddress {
        &self.address
    }

    pub(super) const fn place(&self) -> &Place {
        &self.place
    }

    pub(super) fn options(&self) -> &HttpOptions {
        &self.options
    }

    pub(super) const fn breaker(&self) -> &Breaker {
        &self.breaker
    }

    pub(super) const fn counters(&self) -> &Counters {
        &self.counters
    }

    /// The protocol version in which to encode messages for the peer.
    pub(super) fn version(&self) -> u8 {
        match self.version.load(Ordering::Relaxed) {
            NO_COMMON_VERSION => self.options.versions.newest(),
            version => version,
        }
    }

    /// Records the version that a connection negotiated.
    pub(super) fn spoke(&self, version: u8) {
        self.version.store(version, Ordering::Relaxed);
        if version != NO_COMMON_VERSION {
            *self.mistrust.lock() = None;
        }
    }

    /// Records whether a new connection is proven, and rejects it if it had to be.
    pub(super) fn check_proof(&self, is_proven: bool) -> Result<(), DialError> {
        *self.is_proven.lock() = Some(is_proven);
        if self.lacks_proof() { Err(DialError::Unproven) } else { Ok(()) }
    }

    pub(super) fn is_proven(&self) -> bool {
        *self.is_proven.lock() == Some(true)
    }

    fn lacks_proof(&self) -> bool {
        self.requires_proof.load(Ordering::Relaxed) && *self.is_proven.lock() == Some(false)
    }

    /// Handles a failed connection attempt: records a version mismatch, and logs an error about credentials unless it
    /// repeats the previous one.
    pub(super) fn note_failure(&self, error: &DialError) {
        self.has_timed_out.store(matches!(error, DialError::TimedOut), Ordering::Relaxed);
        let has_failed_handshake = matches!(error, DialError::Tls(_)) || error.is_for_credentials();
        self.has_failed_handshake.store(has_failed_handshake, Ordering::Relaxed);
        if matches!(error, DialError::NoCommonVersion) {
            self.spoke(NO_COMMON_VERSION);
        } else if self.is_foreign() {
            // The incompatible peer has stopped or was replaced.
            self.version.store(self.options.versions.newest(), Ordering::Relaxed);
        }
        if error.is_for_credentials() {
            let reason = Some(error.to_string());
            let mut known = self.mistrust.lock();
            if *known != reason {
                tracing::warn!(to = %self.address, %error, "cannot connect to a peer: credentials were rejected");
                *known = reason;
            }
        }
    }

    /// Whether the last negotiation found no protocol version in common with the peer.
    fn is_foreign(&self) -> bool {
        self.version.load(Ordering::Relaxed) == NO_COMMON_VERSION
    }

    /// The error for a call that got no connection.
    fn reason(&self, reason: NotSentReason) -> CallError {
        CallError::NotSent(match reason {
            _ if self.is_foreign() => NotSentReason::NoCommonVersion,
            _ if self.lacks_proof() => NotSentReason::Unproven,
            other => other,
        })
    }

    const fn link(&self, lane: Lane) -> &Link {
        &self.links[lane as usize]
    }

    /// See [`Transport::call`](crate::Transport::call).
    pub(super) async fn call(
        self: Arc<Self>,
        lane: Lane,
        request: Written,
        deadline: Instant,
    ) -> Result<Bytes, CallError> {
        let counted = self.counters.begin_call();
        counted.ended(self.try_call(lane, request, deadline).await)
    }

    async fn try_call(
        self: &Arc<Self>,
        lane: Lane,
        request: Written,
        deadline: Instant,
    ) -> Result<Bytes, CallError> {
        let now = Instant::now();
        if deadline <= now {
            return Err(CallError::NotSent(NotSentReason::DeadlinePassed));
        }
        let connection = self.link(lane).connection(self, now, deadline).await;
        connection.map_err(|reason| self.reason(reason))?.call(request, deadline).await
    }

    /// See [`Transport::send`](crate::Transport::send).
    pub(super) fn send(self: &Arc<Self>, lane: Lane, message: Written) {
        if !self.link(lane).send(self, message) {
            self.counters.add_dropped();
        }
    }

    /// Spawns the task that runs a link until the link is unused or closed.
    pub(super) fn spawn_keeper(self: &Arc<Self>, lane: Lane) {
        let peer = Arc::clone(self);
        self.runtime.spawn(async move { peer.link(lane).run(&peer).await });
    }

    pub(super) fn condition(&self) -> Condition {
        if self.is_foreign() {
            return Condition::Foreign;
        }
        let now = Instant::now();
        // One lane may be connected while another is failing.
        let mut worst = Condition::Good;
        for link in &self.links {
            match link.condition(now, self.options.stalled_after) {
                Condition::Stalled => return Condition::Stalled,
                other => worst = worst.max(other),
            }
        }
        worst
    }

    pub(super) fn is_refused(&self) -> bool {
        self.condition() == Condition::Failing && !self.has_timed_out.load(Ordering::Relaxed)
    }

    pub(super) fn has_other_credentials(&self) -> bool {
        self.condition() == Condition::Failing && self.has_failed_handshake.load(Ordering::Relaxed)
    }

    pub(super) fn statistics(&self) -> PeerStatistics {
        self.counters.read(self.address.clone(), self.condition())
    }

    /// Whether the peer may be forgotten.
    pub(super) fn is_unused(&self, now: Instant) -> bool {
        let idle_timeout = self.options.idle_timeout;
        self.links.iter().all(|link| link.is_idle() && link.unused_for(now) > idle_timeout)
    }

    pub(super) fn close(&self) {
        for link in &self.links {
            link.close();
        }
    }
}
