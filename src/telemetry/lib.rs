//! A node's metrics, logs and traces.
//!
//! This crate must never make decisions about data, or have an unbounded table of client-chosen names.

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
pub use exposition::to_prometheus_text;
pub use metrics::Metrics;
pub use samples::{Sample, SampleKind};
pub use scope::Scope;
pub use timeline::{RunningStep, StepTime, Timeline};
pub use traces::{Branch, Outbox, OutboxError, Span, Tracer, parent_in};

#[cfg(test)]
mod tests;
