//! A client for the tools that administer a cluster: requests with failover and retries, typed errors, and the waits that
//! several tools share. It prints nothing, and reports through [`progress`].

#![warn(clippy::print_stderr, clippy::print_stdout)]

pub mod access;
mod addresses;
pub mod buckets;
pub mod client;
pub mod dump;
pub mod errors;
pub mod indexes;
pub mod limits;
pub mod node_clock;
pub mod pages;
pub mod polling;
pub mod private;
pub mod progress;
pub mod retry;
pub mod scheme;
pub mod sites;
pub mod supported;
pub mod transition;
pub mod words;
