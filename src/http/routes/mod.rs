//! The table of routes in `router`, and all handlers.

pub mod batch;
mod buckets;
mod certificates;
pub mod changes;
mod checkpoints;
mod cluster;
mod hints;
mod kv;
mod listing;
pub mod openapi;
mod ops;
pub mod router;
mod sites;
mod tokens;
mod ui;
