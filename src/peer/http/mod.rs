//! The real transport, on the peer port.
//!
//! A connection begins as HTTP/1.1 and is upgraded at once (`upgrade.rs`). A browser, a load balancer or a wrong node
//! that reaches the peer port by mistake gets a plain-text error. After the upgrade, both sides exchange frames
//! (`frame.rs`) on the bare socket. Each peer and lane has one long-lived connection with many calls in flight. As soon
//! as the socket is writable, all queued frames are written together.
//!
//! An HTTP exchange per message would cost both sides about as much as a client's whole request. That rules out:
//! - HTTP/1.1 requests: headers to write and parse, and one exchange at a time on each connection;
//! - HTTP/2 streams: frames, header tables and windows for each message, windows that default to 64 KiB, and a limit on
//!   cancelled streams that closes the connection.
//!
//! Guarantees:
//! - A call is reported as [not sent](crate::CallError::NotSent) only if its frame never left the outbox (`outbox.rs`).
//! - A handler that has started runs to completion, even if its caller is gone.
//! - Everything is bounded: frames, queues, concurrent requests, connections, waits. A peer that exceeds a limit loses
//!   its connection or its call; the listener keeps running.
//! - Two nodes that dial each other use separate connections. A response uses the connection of its request.
//!
//! One task reads and writes each connection (`wire.rs`). `link.rs` maintains the connection, `breaker.rs` decides when
//! to redial, `names.rs` resolves addresses, and `session.rs` passes requests to the node.
//! A certificate or `proof.rs` shows who is at the other end. The node decides whom it serves without either.

mod breaker;
mod client;
mod connection;
mod dial;
pub mod frame;
mod line;
mod link;
mod listener;
mod names;
mod notice;
mod options;
mod outbox;
mod peer;
mod proof;
mod session;
mod socket;
mod statistics;
pub mod upgrade;
mod wire;

#[cfg(test)]
mod tests;

pub use client::HttpTransport;
pub use dial::takes_connections;
pub use listener::{ListenerStatistics, PeerListener, PeerServer};
pub use options::HttpOptions;
pub use proof::ProofKeys;
