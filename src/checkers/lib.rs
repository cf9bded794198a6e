//! Checks of what clients were told. The simulator and `starling verify` both use them.
//!
//! This crate must never contain I/O, or anything that only a look into a node could tell.

pub mod exact;
pub mod linearizability;
