//! `starling verify`: runs workloads on a cluster, and judges the responses by the promises of the manual.
//!
//! ```text
//! workloads/, follower.rs ─▶ client.rs ─▶ nodes.rs ─▶ the cluster
//!                               ▼
//! ending.rs ──────────────▶ History ─▶ judge/ ─▶ Report
//! ```
//!
//! The judge reads only the history, so a saved history gets the same verdict.
//!
//! This crate must never cause a fault, touch a key that it has not written, or know more of a node than its HTTP API.

mod buckets;
mod client;
mod ending;
mod figures;
mod follower;
pub mod history;
mod indexed;
mod judge;
mod nodes;
mod padding;
pub mod report;
mod run;
mod sites;
mod workloads;

pub use history::History;
pub use judge::judge;
pub use nodes::Nodes;
pub use report::Report;
pub use run::{Plan, Progress, run};
