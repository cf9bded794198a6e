//! The client API: HTTP/1.1 on a port of its own. Nothing of the peer protocol is reachable here.
//!
//! Every error is a problem document (RFC 9457), including errors of the HTTP server. [`error`] is the only mapping
//! from causes to statuses. [`HttpLimits`] bounds the connections, headers, requests and time that a client can use,
//! and the node's [`Memory`](starling_node::memory::Memory) bounds the bodies.
//!
//! While the node opens its data, `opening` responds. After that, a request takes these steps:
//!
//! 1. `server` accepts the connection, and `port` does the TLS handshake.
//! 2. `connection` drives hyper over `wire`, which wraps the stream.
//! 3. axum's router, built from the table in `router`, finds the route. Key requests use `router::find_key` instead.
//! 4. `app` wraps the handler with admission, timing, metrics and the common headers.
//! 5. `kv` parses the request into the node's types, and calls the [`Service`](starling_node::operation::Service).
//! 6. `answer` and `error` turn the result into a response.
//!
//! To add a call, write a handler and add it to the table of routes. `body` reads the request's body, and `answer`
//! builds the response. Both can stream.
//!
//! This crate must never contain a decision about replicas, a message between nodes, or RocksDB.

mod accept;
pub mod access;
mod admission;
mod allowance;
mod answer;
mod app;
mod audit;
#[doc(hidden)]
pub mod batch;
mod body;
mod buckets;
mod certificates;
mod changes;
mod checkpoints;
mod cluster;
mod connection;
pub mod error;
#[doc(hidden)]
pub mod framing;
mod headers;
mod hints;
mod json;
mod kv;
mod late;
mod limits;
mod line_limit;
mod listing;
pub mod openapi;
mod opening;
mod ops;
mod origin;
mod page_meter;
#[doc(hidden)]
pub mod parameters;
mod port;
#[doc(hidden)]
pub mod preconditions;
mod presence;
mod query;
mod refusal;
pub mod router;
mod server;
#[doc(hidden)]
pub mod shedding;
mod shown;
mod sites;
mod slow;
#[doc(hidden)]
pub mod target;
mod tenants;
mod tokens;
mod trace;
mod ui;
mod unread;
mod usage;
mod wire;

pub use admission::Load;
pub use app::Observer;
pub use checkpoints::{CheckpointError, Checkpoints};
pub use limits::HttpLimits;
pub use opening::Opening;
pub use origin::Origins;
pub use port::Port;
pub use server::{listen, serve};
