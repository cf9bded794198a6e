//! The seam between a node and the network.
//!
//! What matters most about a failed call is whether the peer may have begun it: a write is minted
//! once, so a forward goes on to a second replica only if the first provably did not begin it
//! (`correctness.md`, "Who mints"). [`CallError`] keeps the two cases apart, and a transport that
//! does not know says "maybe".

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use crate::address::PeerAddress;
use starling_types::{NodeId, Serial};

/// How long to wait for the name of a peer where nothing can be done without it: a resolver takes 5 s
/// for each dead server that it asks first.
pub const LONGEST_LOOK_UP: Duration = Duration::from_secs(15);

/// Which of the connections to a peer a message takes. Each lane keeps its own order and its own
/// queue, so that membership never waits behind values, and clients never wait behind a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Membership and the cluster state: small messages, useless if late.
    Control,
    /// What clients wait for.
    Data,
    /// Repair and streams, which give way to clients.
    Background,
}

impl Lane {
    /// Every lane.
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

/// A message, and the version of the peer protocol in which it is written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The version.
    pub version: u8,
    /// The message.
    pub bytes: Bytes,
}

/// Moves bytes to peers and brings their answers back. Keeps no order across lanes, nor among the calls of
/// one lane: each call is answered when its handler is done.
pub trait Transport: Send + Sync + 'static {
    /// In which version to write to a peer: that of the last connection to it, or the newest.
    fn version(&self, to: &PeerAddress) -> u8;

    /// One request, one answer. The call ends by `deadline` at the latest. A request in another version
    /// than the connection's is not sent: [`NotSentReason::OtherVersion`].
    ///
    /// Nothing is sent before the future is polled. A future that is dropped sends nothing more; if its
    /// request was written, the peer still handles it, and the answer is dropped.
    ///
    /// # Errors
    /// [`CallError`]; [`CallError::is_not_sent`] tells whether the request may be done elsewhere.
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

    /// What is known of a peer from the traffic to it. Costs no message; never waits.
    fn condition(&self, to: &PeerAddress) -> Condition;

    /// Notes a sign of life from a peer that did not come over a connection of this side. If connecting to
    /// the peer is paused after failures, it is tried at once: a restarted node is reached as soon as it
    /// greets, not when the pause is over.
    fn heard_from(&self, _peer: &PeerAddress) {}

    /// All places that a name leads to, if it leads to several. Otherwise the address itself.
    fn places_of(&self, address: &PeerAddress) -> BoxFuture<'static, Vec<PeerAddress>> {
        Box::pin(std::future::ready(vec![address.clone()]))
    }

    /// Refuses these certificates, and no others, from now on: also on connections that are open. A transport
    /// without certificates has nothing to do.
    fn refuse(&self, _revoked: BTreeSet<Serial>) {}

    /// When the first certificate expires that this side needs, in seconds since 1970; `None`: it needs none.
    fn certificates_end(&self) -> Option<i64> {
        None
    }

    /// Figures for metrics: one entry for each peer that was used lately, ordered by address.
    fn statistics(&self) -> Vec<PeerStatistics>;
}

/// Who sends a message, as far as its connection proves that.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Caller {
    /// The connection proves nothing: it has no TLS.
    #[default]
    Unproven,
    /// The node that the certificate of the connection names.
    Proven(NodeId),
}

/// Handles incoming messages. The node implements it, the transport calls it.
pub trait Handler: Send + Sync + 'static {
    /// Answers a request of this caller. The future runs to its end even if the caller went away.
    ///
    /// It may be polled for the first time on the task that reads the connection, so what it does
    /// before its first wait must be short and must not block. The bytes are a slice of a read
    /// buffer and keep all of it alive: copy what is kept for long.
    fn call(self: Arc<Self>, caller: Caller, request: Bytes) -> BoxFuture<'static, Bytes>;

    /// Takes a one-way message. Called on the task that reads the connection: must neither block
    /// nor take long.
    fn receive(self: Arc<Self>, caller: &Caller, message: Bytes);
}

/// Why a call failed, and whether the peer may still have executed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// Provably nothing of the request reached the connection: it was not applied, and it is safe
    /// to do it elsewhere.
    #[error("not sent: {0}")]
    NotSent(NotSentReason),
    /// Written, or maybe written, and no answer by the deadline. It may be applied, even later.
    #[error("no answer by the deadline")]
    TimedOut,
    /// Written, or maybe written, then the connection ended. It may be applied.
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
    /// The peer's name is being looked up, which may take seconds, and was never found before.
    #[error("the name of the peer is still being looked up")]
    Unresolved,
    /// Connecting failed a moment ago and the pause before the next attempt still runs.
    #[error("the peer was unreachable a moment ago")]
    BreakerOpen,
    /// Too many requests or bytes wait for this peer already.
    #[error("the queue to the peer is full")]
    QueueFull,
    /// The deadline passed before the request's turn came.
    #[error("the deadline passed before it was the request's turn")]
    DeadlinePassed,
    /// The connection ended before the request's turn came.
    #[error("the connection ended before it was the request's turn")]
    ConnectionEnded,
    /// The connection speaks this version of the peer protocol: write the request in it.
    #[error("the connection speaks version {0} of the peer protocol")]
    OtherVersion(u8),
    /// The peer answers, but this node and that one have no version of the peer protocol in common.
    #[error(
        "the two releases are too far apart to work together; upgrade the older node by the releases \
         in between"
    )]
    NoCommonVersion,
    /// The request is larger than a frame may be. Retrying elsewhere won't help.
    #[error("the request is larger than a frame may be")]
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
    /// Requests were outstanding and nothing at all was heard for long.
    #[error("the peer fell silent")]
    Silent,
    /// The peer sent what is no frame, or a damaged one.
    #[error("the peer sent a wrong frame")]
    Protocol,
    /// This transport was shut down.
    #[error("the transport is shut down")]
    ShutDown,
}

/// What recent traffic says of a peer. A hint for the order in which to ask peers, no verdict on who is up:
/// that is the failure detector's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Condition {
    /// No known problem. Also the state of a peer that was never contacted.
    #[default]
    Good,
    /// Requests are outstanding and nothing at all was heard for half a second on that lane: the
    /// process is stopped or the network swallows packets. It lasts while that lane connects again.
    Stalled,
    /// Connecting fails: calls end at once with [`CallError::NotSent`].
    Failing,
    /// It answers, but this node and that one have no version of the peer protocol in common.
    Foreign,
}

/// Figures of one peer since it was first used, all lanes together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatistics {
    /// The peer.
    pub address: PeerAddress,
    /// Its condition now.
    pub condition: Condition,
    /// Calls begun.
    pub calls: u64,
    /// Calls that ended without an answer, for whatever reason.
    pub failures: u64,
    /// Calls without an answer so far.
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
