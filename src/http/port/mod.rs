//! The client port: connections, TLS, the bytes around hyper, and the steps around every handler.

mod connection;
pub mod framing;
pub mod handshake;
pub mod opening;
mod pipeline;
mod refusal;
pub mod server;
pub mod shedding;
mod wire;
