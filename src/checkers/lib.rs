//! Consistency checkers for histories of requests and responses. The simulator and `starling verify` both use them.
//!
//! This crate must never contain I/O, or depend on a node's internal state.

pub mod exact;
pub mod linearizability;
