//! Tests of behaviour across nodes. Clusters of real nodes run in one process, with in-memory stores, injectable
//! network faults and paused time. Single parts have their own tests.

mod aborts;
mod absent_nodes;
mod access;
mod any;
mod batches;
mod buckets;
mod bundles;
mod clocks;
mod cold_reads;
mod comparing;
mod deletes;
mod documents;
mod drops;
mod duplicates;
mod durability;
mod exact;
mod expiry;
mod faults;
mod founders;
mod growing;
mod guard;
mod handoff;
mod holds;
mod increments;
mod indexes;
mod key_groups;
mod large_nodes;
mod late_handler;
mod lists;
mod many_buckets;
mod meeting;
mod memory;
mod moves;
mod new_clusters;
mod old_states;
mod overview;
mod panics;
mod past_roots;
mod quorums;
mod quotas;
mod record_edits;
mod recovery;
mod repair;
mod replacing;
mod round_trips;
mod rounds;
mod sessions;
mod settings;
mod sick_nodes;
mod sites;
mod skipping;
mod snapshots;
mod stops;
mod strangers;
mod topology;
mod touches;
mod upgrades;
mod world;

/// The first state of a new cluster of one node.
pub(crate) async fn formed_state() -> starling_protocol::cluster::StampedState {
    starling_protocol::cluster::StampedState::new(world::World::new(1).started().await.state(1))
}
