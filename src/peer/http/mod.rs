//! The real transport, on the peer port.
//!
//! A connection begins as HTTP/1.1 and is upgraded at once (`upgrade.rs`): a browser, a load balancer or a
//! wrong node that reaches the peer port by mistake gets an answer in words, and only our own protocol gets
//! further. From then on both sides speak frames (`frame.rs`) on the bare socket. Each peer and lane has
//! one long-lived connection with many calls in flight. A frame is written as soon as the socket is free,
//! together with all others that are queued by then.
//!
//! Rejected, because an HTTP exchange for each message costs about as much as a client's whole request, on
//! both sides:
//! - an HTTP request for each message: heads to write and to parse, and one exchange at a time on each
//!   connection;
//! - streams of HTTP/2: frames, header tables and windows for each message, windows that default
//!   to 64 KiB, and cancelled streams that are counted until they end the connection.
//!
//! What holds:
//! - A call is reported as [not sent](crate::CallError::NotSent) only if its frame never left
//!   the outbox (`outbox.rs`).
//! - A handler that has begun runs to its end, even if its caller is gone.
//! - Everything is bounded: frames, queues, requests worked on, connections, times. A peer that exceeds a
//!   bound loses its connection or its call; the listener goes on.
//! - Two nodes that dial each other use separate connections; an answer goes back on the connection that
//!   its request came on.
//!
//! One connection is served by one task for both directions (`wire.rs`); `link.rs` keeps it,
//! `breaker.rs` says when to dial again, `names.rs` where the peer is, `session.rs` hands requests to the node.

mod breaker;
mod client;
mod connection;
mod dial;
#[doc(hidden)]
pub mod frame;
mod line;
mod link;
mod listener;
mod names;
mod notice;
mod options;
mod outbox;
mod peer;
mod session;
mod socket;
mod statistics;
#[doc(hidden)]
pub mod upgrade;
mod wire;

#[cfg(test)]
mod tests;

pub use client::HttpTransport;
pub use dial::takes_connections;
pub use listener::{ListenerStatistics, PeerListener, PeerServer};
pub use options::HttpOptions;
