//! A deterministic simulator of whole clusters. It runs the real [`starling_node`] code on a simulated network, disk
//! and clock, on one thread and in virtual time. A seed determines the cluster, the load and the faults.
//!
//! ```text
//! seed ─▶ scenario ─▶ world: machines (process, disk, clock), network, clients, nemesis, operators
//!                       │ safety phase: faults and load; liveness phase: neither
//!                       ▼
//!                     evidence: responses to clients, minted versions, final records
//!                       ▼
//!                     properties: one file each ─▶ violations, or none
//! ```
//!
//! The design follows FoundationDB's simulation (Zhou et al., SIGMOD 2021, section 4) and TigerBeetle's VOPR. The same
//! seed must give the same run, byte for byte. So no code may read a real clock, use the system's randomness, or
//! iterate over an unordered map.
//!
//! This crate must never contain its own copy of a node's logic, or be part of a build for users.

mod client;
pub mod command;
mod describe;
mod disk;
mod editors;
mod evidence;
pub mod exact;
pub mod families;
mod finders;
mod followers;
pub mod growth;
mod history;
pub mod levels;
mod log;
mod machine;
mod nemesis;
mod observer;
mod operators;
mod phases;
mod properties;
mod run;
pub mod scenario;
mod sessions;
pub mod shrink;
pub mod sick;
pub mod sites;
mod trace;
mod world;

pub use disk::{DiskFaults, Ending, SimDisk};
pub use evidence::Violation;
pub use run::{Options, RunOutcome, run};
pub use starling_checkers::linearizability;
pub use trace::{Detail, Traced};
pub use world::Selection;
