//! Connections to the nodes, and HTTP on them. `docs/internals/decisions.md` says why this is not reqwest.

pub(crate) mod address;
pub(crate) mod connection;
pub(crate) mod connector;
pub(crate) mod pool;
#[cfg(feature = "tls")]
pub(crate) mod tls;
