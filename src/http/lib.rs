//! The client API: HTTP/1.1 on a port of its own. Nothing of the peer protocol is reachable here.
//!
//! Every error is a problem document (RFC 9457), including errors of the HTTP server. [`error`] is the only mapping
//! from causes to statuses. [`HttpLimits`] bounds the connections, headers, requests and time that a client can use,
//! and the node's [`Memory`](starling_node::memory::Memory) bounds the bodies.
//!
//! The crate has four layers, and each uses only those below it: `port`, `routes`, `request` and `message`.
//!
//! While the node opens its data, `port/opening.rs` responds. After that, a request takes these steps:
//!
//! 1. `port/server.rs` accepts the connection, and `handshake.rs` sets up TLS.
//! 2. `port/connection.rs` drives hyper over `wire.rs`, which wraps the stream.
//! 3. axum's router, built from the table in `routes/router.rs`, finds the route. Key requests use `find_key` instead.
//! 4. `port/pipeline.rs` wraps the handler with admission, timing, metrics and the common headers.
//! 5. `routes/kv/` parses the request into the node's types, and calls the [`Service`](starling_node::operation::Service).
//! 6. `message/answer.rs` and `message/error/` turn the result into a response.
//!
//! To add a call, write a handler in `routes/`, and add it to the table. `request/body.rs` reads the request's body, and
//! `message/answer.rs` builds the response. Both can stream.
//!
//! This crate must never contain a decision about replicas, a message between nodes, or RocksDB.

mod message;
mod port;
mod request;
mod routes;

pub use message::error;
pub use message::limits::HttpLimits;
pub use message::origin::Origins;
pub use port::handshake::Port;
pub use port::opening::Opening;
pub use port::server::{listen, serve};
pub use request::access;
pub use request::admission::Load;
pub use request::app::Observer;
pub use request::checkpoints::{CheckpointError, Checkpoints};
pub use routes::{openapi, router};

// For the fuzzer.
pub use {
    message::{parameters, preconditions, target},
    port::{framing, shedding},
    routes::batch,
};
