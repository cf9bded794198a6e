//! The interface between a node and the network.
//!
//! After a failed call, the caller must know whether the peer may have started the request. A write is minted once, so
//! it is forwarded to a second replica only if the first provably did not start it
//! (`docs/internals/correctness.md`, "Who mints").
//! [`CallError`] separates the two cases. When in doubt, a transport reports that the request may have been applied.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use crate::address::PeerAddress;
use starling_types::{NodeId, Serial};

/// The timeout for a DNS look-up when there is no cached address to fall back on. It is long because a resolver waits 5
/// s for each dead DNS server before it tries the next.
pub const LONGEST_LOOK_UP: Duration = Duration::from_secs(15);

/// A class of traffic, with its own connection and queue to each peer. So membership messages never wait behind values,
/// and client requests never wait behind bulk transfers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Membership and the cluster state: small messages, useless if late.
    Control,
    /// Requests that clients are waiting for.
    Data,
    /// Repair and streams, which give way to clients.
    Background,
}

impl Lane {
    pub const ALL: [Self; 3] = [Self::Control, Self::Data, Self::Background];

    /// The name on the wire and in metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Control => "control",
            Self::Data => "data",
            Self::Background => "background",
        }
    }
}

/// An encoded message and its protocol version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    pub version: u8,
    pub bytes: Bytes,
}

/// Sends bytes to peers and returns their responses. Responses are not ordered, even within one lane: each is sent when
/// its handler finishes.
pub trait Transport: Send + Sync + 'static {
    /// The protocol version to use for a peer: the last one negotiated, or the newest if there was no connection yet.
    fn version(&self, to: &PeerAddress) -> u8;

    /// Sends a request and waits for its response until `deadline`. Fails with [`NotSentReason::OtherVersion`] if the
    /// request's version is not the connection's.
    ///
    /// Nothing is sent before the future is polled. A future that is dropped sends nothing more; if its
    /// request was written, the peer still handles it, and the answer is dropped.
    ///
    /// # Errors
    /// [`CallError`]. [`CallError::is_not_sent`] tells whether a retry on another node is safe.
    fn call(
        &self,
        to: &PeerAddress,
        lane: Lane,
        request: Written,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<Bytes, CallError>>;

    /// One-way, best effort, never waits: for SWIM, which expects loss. A message is dropped if
    /// the peer is out of reach, its queue is full, or the connection speaks another version.
    fn send(&self, to: &PeerAddress, lane: Lane, message: Written);

    /// The peer's condition, judged from recent traffic. Sends nothing and never waits.
    fn condition(&self, to: &PeerAddress) -> Condition;

    /// Whether connecting fails for another reason than a timeout. A busy machine causes only timeouts.
    fn is_refused(&self, to: &PeerAddress) -> bool {
        self.condition(to) == Condition::Failing
    }

    /// Whether a process accepted the last connection, which then failed on TLS or on the cluster's secret.
    fn has_other_credentials(&self, _to: &PeerAddress) -> bool {
        false
    }

    /// Ends the reconnect backoff, so that a restarted peer is reachable at once. Call it when the peer has contacted
    /// this node.
    fn heard_from(&self, _peer: &PeerAddress) {}

    /// All addresses that a name resolves to, if there are several. Otherwise `address` itself.
    fn places_of(&self, address: &PeerAddress) -> BoxFuture<'static, Vec<PeerAddress>> {
        Box::pin(std::future::ready(vec![address.clone()]))
    }

    /// Replaces the set of revoked certificates. Also applies to open connections. Does nothing without TLS.
    fn refuse(&self, _revoked: BTreeSet<Serial>) {}

    /// Whether the peer showed a certificate or proved the cluster's secret on its latest connection.
    fn is_proven(&self, peer: &PeerAddress) -> bool;

    /// Sets whether a new connection is used only if its peer is proven. At first it is used in any case.
    fn require_proof(&self, is_required: bool);

    /// The earliest expiry of a certificate that this node needs, in seconds since 1970. `None` without certificates.
    fn certificates_end(&self) -> Option<i64> {
        None
    }

    /// Statistics for metrics: one entry for each recently used peer, ordered by address.
    fn statistics(&self) -> Vec<PeerStatistics>;
}

/// The sender of a message, as authenticated by its connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Caller {
    /// The connection proves nothing.
    #[default]
    Unproven,
    /// Some node that has the cluster's secret.
    KnowsSecret,
    /// The node that the certificate of the connection names.
    Proven(NodeId),
}

/// Handles incoming messages. The node implements it, the transport calls it.
pub trait Handler: Send + Sync + 'static {
    /// Handles a request. The future runs to completion even if the caller disconnects.
    ///
    /// The first poll may run on the task that reads the connection, so it must be short and must not block. `request`
    /// is a slice of a read buffer and keeps the whole buffer alive: copy any data that is kept for long.
    fn call(self: Arc<Self>, caller: Caller, request: Bytes) -> BoxFuture<'static, Bytes>;

    /// Takes a one-way message. Called on the task that reads the connection: must neither block
    /// nor take long.
    fn receive(self: Arc<Self>, caller: &Caller, message: Bytes);

    /// Resolves when the node's process can respond to a ping. Only [`crate::loopback`] calls this: a real connection
    /// stops with its process, and responds to pings by itself.
    fn pong(&self) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
}

/// Why a call failed, and whether the peer may still have executed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// No byte of the request reached the connection, so it was not applied and can safely be retried elsewhere.
    #[error("not sent: {0}")]
    NotSent(NotSentReason),
    /// No response arrived by the deadline. The request may have been applied, or may still be.
    #[error("no answer by the deadline")]
    TimedOut,
    /// The connection ended after the request was possibly written. The request may have been applied.
    #[error("connection ended before the answer: {0}")]
    Broken(BreakReason),
}

impl CallError {
    /// Whether the peer provably did not begin the request.
    pub const fn is_not_sent(self) -> bool {
        matches!(self, Self::NotSent(_))
    }
}

/// Why a request was not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum NotSentReason {
    /// No connection could be made: refused, unreachable, no such name, or no peer behind it.
    #[error("no connection to the peer")]
    Unreachable,
    /// The peer's name has no cached address and is still being looked up, which may take seconds.
    #[error("the name of the peer is still being looked up")]
    Unresolved,
    /// Connecting failed a moment ago and the pause before the next attempt still runs.
    #[error("the peer was unreachable a moment ago")]
    BreakerOpen,
    /// Too many requests or bytes wait for this peer already.
    #[error("the queue to the peer is full")]
    QueueFull,
    /// The deadline passed before the request was written.
    #[error("the deadline passed before the request was written")]
    DeadlinePassed,
    /// The connection ended before the request was written.
    #[error("the connection ended before the request was written")]
    ConnectionEnded,
    /// The connection uses this protocol version. Encode the request in that version and retry.
    #[error("the connection speaks version {0} of the peer protocol")]
    OtherVersion(u8),
    /// The peer is reachable, but shares no protocol version with this node.
    #[error("the two releases are too far apart to work together; see docs/upgrades.md")]
    NoCommonVersion,
    /// The peer is reachable, but has not proved its credentials.
    #[error(
        "it has not proved this node's cluster.secret. All nodes need the same secret, and release 0.7.0 or later"
    )]
    Unproven,
    /// The request is larger than a frame may be. Retrying elsewhere won't help.
    #[error("the request exceeds the maximum frame size")]
    TooLarge,
    /// This transport was shut down.
    #[error("the transport is shut down")]
    ShutDown,
}

/// Why a connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum BreakReason {
    /// The peer closed or reset the connection, or the network did.
    #[error("closed by the peer or the network")]
    Closed,
    /// The peer was silent for too long while requests were outstanding.
    #[error("the peer fell silent")]
    Silent,
    /// The peer sent an invalid or corrupt frame.
    #[error("the peer sent an invalid frame")]
    Protocol,
    /// This transport was shut down.
    #[error("the transport is shut down")]
    ShutDown,
}

/// A peer's health, judged from recent traffic. It only guides the order in which peers are asked; the failure detector
/// decides which nodes are up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Condition {
    /// No known problem. Also the state of a peer that was never contacted.
    #[default]
    Good,
    /// A lane with outstanding requests has been silent for half a second: the process is stopped or the network drops
    /// packets. The condition persists while that lane reconnects.
    Stalled,
    /// Connecting fails: calls end at once with [`CallError::NotSent`].
    Failing,
    /// The peer is reachable, but shares no protocol version with this node.
    Foreign,
}

/// Statistics of one peer since its first use, summed over all lanes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatistics {
    pub address: PeerAddress,
    pub condition: Condition,
    /// Calls begun.
    pub calls: u64,
    /// Calls that ended without a response, for any reason.
    pub failures: u64,
    /// Calls that are waiting for a response.
    pub in_flight: u64,
    /// One-way messages dropped because of no connection or a full queue.
    pub dropped: u64,
    /// Bytes written, with framing.
    pub bytes_sent: u64,
    /// Bytes read, with framing.
    pub bytes_received: u64,
    /// Connections made, the first of each lane included.
    pub connects: u64,
    /// Attempts to connect that failed.
    pub connect_failures: u64,
}
