//! The client port: connections, TLS, the bytes around hyper, and the steps around every handler.

mod connection;
pub mod framing;
pub(crate) mod handshake;
pub(crate) mod opening;
mod pipeline;
mod refusal;
pub(crate) mod server;
pub mod shedding;
mod wire;
