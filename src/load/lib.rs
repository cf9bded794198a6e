//! The load generator behind `starling bench` and the HTTP benchmarks.
//!
//! The generator shares the machine's cores with the nodes that it measures, so it must be cheap. It speaks HTTP/1.1
//! over bare sockets and parses only the needed parts of a response. Its threads share nothing while they measure:
//!
//! ```text
//! Plan ─▶ run ─┬▶ thread: connections ─▶ Recorder ─┐ an Interval a second
//!              └▶ thread: connections ─▶ Recorder ─┴▶ Report ─▶ table, JSON, chart, comparison
//! ```
//!
//! - **Closed loop**: a connection sends its next request when the previous response arrives. This measures maximum
//!   throughput. The latencies don't show that a slow response delays the following requests.
//! - **Open loop** (a rate): requests are due at fixed times, regardless of responses. Latency is measured from the
//!   time a request was *due*, which avoids coordinated omission (Tene, "How NOT to Measure Latency"). Requests that
//!   were due but never sent are counted too.
//!
//! This crate must never contain knowledge of a node beyond its HTTP API.

pub mod access;
pub mod answer;
#[cfg_attr(not(target_os = "linux"), path = "coarse_clock.rs")]
mod clock;
pub mod connection;
pub mod keys;
pub mod pace;
pub mod plan;
pub mod recorder;
pub mod report;
pub mod request;
pub mod run;
mod session;
pub mod stored;
pub mod values;
mod worker;
pub mod workload;

pub use self::plan::{Length, Pace, Plan};
pub use self::report::Report;
pub use self::run::run;
