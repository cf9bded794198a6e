//! The JSON bodies of the HTTP API's requests and responses, each defined once. A node fills these types in, `http`
//! sends and describes them, and the commands read them.
//!
//! Nodes and commands can be of different releases, so responses are read leniently. Unknown fields are ignored, a field
//! that the previous release or an old backup lacks gets `#[serde(default)]`, and enums have `Unknown` for the values of
//! later releases. Requests are read strictly: a node refuses what it does not know.
//!
//! `/openapi.json` takes its schemas from these types, and their descriptions from the comments here. A type that is
//! marked as `inline` has no name there, but is described where it is used.
//!
//! This crate must never contain routes, handlers or I/O.

#![warn(missing_docs)]

pub mod batch;
pub mod buckets;
pub mod checkpoints;
pub mod cluster;
pub mod codes;
pub mod edits;
pub mod explain;
pub mod feed;
pub mod health;
pub mod index;
pub mod indexes;
pub mod invitations;
pub mod keys;
pub mod limits;
pub mod log;
pub mod problem;
pub mod repair;
pub mod replication;
mod restarts;
pub mod siblings;
pub mod sites;
pub mod status;
pub mod tasks;
pub mod tokens;
pub mod top;
pub mod topology;
pub mod verdict;

/// Shows an enum's value as it is in JSON.
macro_rules! display_as_in_json {
    ($($name:ty),+) => {$(
        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                serde::Serialize::serialize(self, f)
            }
        }
    )+};
}
use display_as_in_json;

#[cfg(test)]
mod tests;
