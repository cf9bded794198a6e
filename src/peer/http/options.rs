//! The transport's limits. The defaults suit production; tests shorten the timeouts.

use std::sync::Arc;
use std::time::Duration;

use crate::http::proof::ProofKeys;
use starling_tls::Credentials;
use starling_types::{MessageVersions, Release};

/// Limits and timeouts of the HTTP transport, for both outgoing and incoming connections.
#[derive(Clone, Debug)]
pub struct HttpOptions {
    /// The versions of the peer protocol that this node speaks. Default: those of this release.
    pub versions: MessageVersions,
    /// This node's certificate and the authorities that it trusts. Default: no TLS.
    pub tls: Option<Arc<Credentials>>,
    /// The keys for proofs on connections without TLS. Default: none.
    pub proof_keys: ProofKeys,
    /// The largest request, response or one-way message, in bytes. Default 64 MiB, at most `u32::MAX`. Must be the same
    /// on all nodes: a larger frame ends the connection.
    pub max_frame_bytes: usize,
    /// How many bytes may be queued for one peer and lane. Default 64 MiB. An empty queue accepts one frame above this
    /// limit.
    pub max_queue_bytes: usize,
    /// How many frames may wait to be written to one peer and lane. Default 65,536.
    pub max_queue_frames: usize,
    /// The limit on concurrent requests per incoming connection. At the limit, reading pauses. Default 16,384.
    pub max_handlers: usize,
    /// The limit on incoming connections. At the limit, a new connection is closed at once, unless it can replace one
    /// that has fallen silent during its handshake. Default 4096.
    pub max_connections: usize,
    /// How long an incoming connection may take to send its HTTP request. Default 10 s.
    pub header_timeout: Duration,
    /// The timeout for connecting, including the upgrade but not the name look-up. Also the longest that a call waits
    /// for a connection or a look-up. Default 1 s.
    pub connect_timeout: Duration,
    /// The pause after the first failed attempt to connect. Each further failure doubles it. Default 50 ms.
    pub backoff_first: Duration,
    /// The longest pause between attempts to connect. Default 2 s.
    pub backoff_max: Duration,
    /// A connection that is idle for this long is closed, and its peer is forgotten. Default 5 min.
    pub idle_timeout: Duration,
    /// The peer is pinged after this much silence with requests outstanding. Default 200 ms.
    pub ping_after: Duration,
    /// The peer counts as [`Stalled`](crate::Condition::Stalled) after this much silence with requests outstanding.
    /// Default 500 ms.
    pub stalled_after: Duration,
    /// The connection is closed after this much silence with requests outstanding. When the network recovers, a new
    /// connection works at once, while the old one would wait for TCP's backoff. Default 5 s.
    pub silent_after: Duration,
}

impl Default for HttpOptions {
    fn default() -> Self {
        Self {
            versions: Release::claimed().messages,
            tls: None,
            proof_keys: ProofKeys::default(),
            max_frame_bytes: 64 << 20,
            max_queue_bytes: 64 << 20,
            max_queue_frames: 65_536,
            max_handlers: 16_384,
            max_connections: 4096,
            header_timeout: Duration::from_secs(10),
            connect_timeout: Duration::from_secs(1),
            backoff_first: Duration::from_millis(50),
            backoff_max: Duration::from_secs(2),
            idle_timeout: Duration::from_secs(300),
            ping_after: Duration::from_millis(200),
            stalled_after: Duration::from_millis(500),
            silent_after: Duration::from_secs(5),
        }
    }
}
