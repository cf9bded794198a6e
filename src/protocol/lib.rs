//! The logic that must give the same result on every replica, free of side effects.
//!
//! Everything here is pure and deterministic: equal arguments give equal results on every node and
//! in every run.
//!
//! This crate must never contain async code, I/O, a clock, global randomness, or a dependence on a hash map's iteration
//! order. Among Starling's crates, it depends only on `types`.

pub mod bearer;
pub mod causality;
pub mod changes;
pub mod checksum;
pub mod cluster;
pub mod document;
pub mod exact;
pub mod index;
pub mod json_text;
pub mod listing;
pub mod merkle;
pub mod operation;
pub mod pull;
pub mod quorum;
pub mod ring;
pub mod tagged;
pub mod view;
