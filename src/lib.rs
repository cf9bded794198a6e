//! Starling: a leaderless, Dynamo-style key-value store.
//!
//! Each module here is a crate of the workspace; ARCHITECTURE.md has their map. This crate gives them their public paths, and
//! must contain no code of its own.

pub use starling_api as api;
pub use starling_cli as cli;
pub use starling_config as config;
#[cfg(feature = "sim")]
pub use starling_fuzz as fuzz;
pub use starling_http as http;
pub use starling_load as load;
pub use starling_node as node;
pub use starling_peer as peer;
pub use starling_protocol as protocol;
pub use starling_server as server;
#[cfg(feature = "sim")]
pub use starling_sim as sim;
pub use starling_telemetry as telemetry;
pub use starling_tls as tls;
pub use starling_types as types;

/// The trait [`Store`](storage::Store), and its implementations in memory and on RocksDB.
pub mod storage {
    pub use starling_rocks::{CheckpointReader, Recovery, RocksOptions, RocksStore};
    pub use starling_storage::*;
}
