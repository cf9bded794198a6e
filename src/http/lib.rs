//! The client API: HTTP/1.1 on a port of its own. Nothing of the peer protocol is reachable here.
//!
//! What holds: every error is a problem document (RFC 9457), those of the HTTP server included.
//! [`error`] is the only map from causes to statuses. Everything a client can make the node hold
//! (connections, heads, requests, time) is bounded by [`HttpLimits`], and bodies by the node's
//! [`Memory`](starling_node::memory::Memory).
//!
//! While the node opens its data, `opening` answers. Then this is
//! the way of a request: `server` accepts, `port` does the TLS handshake, and `connection` drives hyper over `wire`, whatever
//! carries the bytes. axum's router, built from the table in `router`, finds the route. `app` is the
//! frame around its handler: admission, time, metrics, and what all answers have in common. `kv`
//! parses into the node's own types and asks the [`Service`](starling_node::operation::Service), and
//! `answer` and `error` turn what comes back into HTTP.
//!
//! A new call is a handler and its line in the table. `body` gives it the request's body whole or
//! piece by piece; its answer is whole, or made as the client takes it (`answer`).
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
