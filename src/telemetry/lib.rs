//! A node's metrics, logs and traces.
//!
//! This crate must never contain a decision about data, or a table that grows with the names that clients choose.

mod audit;
mod exposition;
mod labels;
pub mod limited;
mod lines;
pub mod metrics;
mod process;
mod samples;
mod scope;
mod targets;
mod timed;
mod timeline;
mod traces;
pub mod tracing;
pub mod usage;

pub use audit::{AuditEntry, AuditLog};
pub use metrics::Metrics;
pub use samples::{Sample, SampleKind};
pub use scope::Scope;
pub use timeline::{RunningStep, StepTime, Timeline};
pub use traces::{Branch, Outbox, OutboxError, Span, Tracer, parent_in};

#[cfg(test)]
mod tests;
