//! Whole clusters of real nodes in one process: stores in memory, a network with faults to inject,
//! paused time. What is tested here is behaviour across nodes; single parts have their own tests.

mod aborts;
mod access;
mod any;
mod batches;
mod buckets;
mod changes;
mod clocks;
mod comparing;
mod deletes;
mod duplicates;
mod durability;
mod expiry;
mod faults;
mod founders;
mod groups;
mod handoff;
mod holds;
mod late_handler;
mod lists;
mod meeting;
mod memory;
mod moves;
mod new_clusters;
mod overview;
mod past_roots;
mod quorums;
mod recovery;
mod repair;
mod replacing;
mod skipping;
mod snapshots;
mod strangers;
mod topology;
mod upgrades;
mod world;
