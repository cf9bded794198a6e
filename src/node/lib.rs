//! The running node: it coordinates requests, holds replicas, watches its peers.
//!
//! The node reaches the outside world only through a few interfaces ([`Seams`]: `Store`, `Transport`, tokio's time with
//! [`Clock`] for wall time, [`Randomness`], a file for a token). So the same code runs in production and in a
//! simulation. A node's lifecycle is in `start.rs`.
//!
//! A node consists of components that each own their state. A component uses only the ones below it:
//!
//! ```text
//!       service   handler   start
//!               overview
//!               buckets
//!       access   sites   cluster/startup
//!           changes   cluster
//! coordinator  exact  handoff  repair  transfer  greeting  health
//!              reach     links
//!            replica     peers
//!            disk       layout
//!                 runtime
//! ```
//!
//! This crate must never contain sockets, files, HTTP or RocksDB. Only `runtime/seams.rs` reads the wall clock or the
//! system's randomness.

mod access;
mod buckets;
mod changes;
mod cluster;
mod coordinator;
mod disk;
mod exact;
mod greeting;
mod handler;
mod handoff;
mod health;
#[cfg(any(test, feature = "sim"))]
mod inspect;
mod layout;
mod links;
#[cfg(any(test, feature = "sim"))]
mod lone_writes;
pub mod memory;
pub mod operation;
mod overview;
mod parts;
mod peers;
mod reach;
mod repair;
mod replica;
mod runtime;
mod service;
mod sites;
mod start;
mod start_error;
mod transfer;
pub mod view;

use std::sync::Arc;
use std::time::Duration;

pub use disk::directory::DirectoryError;
pub use exact::{ExactStoreError, StoredBucket};
pub use replica::hints::Hint;
#[cfg(any(test, feature = "sim"))]
pub use replica::hints::record_of_hint;
pub use runtime::Phase;
pub use runtime::instruments::{Instruments, MintedWrite, PlantedBug};
pub use runtime::process::{Process, Running};
pub use runtime::seams::{AdminFile, Clock, Randomness, SystemClock};
pub use runtime::watched::Watched;
pub use service::ExactMembership;
pub use start::Seams;
pub use start_error::{Duplicate, StartError};

use self::access::Access;
use self::buckets::Buckets;
use self::changes::Changes;
use self::cluster::Cluster;
use self::cluster::startup::{FirstState, Restoration};
use self::coordinator::Coordinator;
use self::coordinator::forwarded::Forwarded;
use self::disk::Disk;
use self::exact::Exact;
use self::greeting::Greetings;
use self::handoff::Handoff;
use self::health::NodeHealth;
use self::layout::CurrentLayout;
use self::overview::Overview;
use self::peers::Peers;
use self::repair::{Doubts, Repair};
use self::replica::{HintStore, Replica};
use self::runtime::Runtime;
use self::sites::Sharing;
use self::transfer::Transfer;
use self::view::Readiness;
use starling_peer::messages::StopStage;

/// A node. Made by [`Node::open`], brought to service by [`Node::start`].
pub struct Node {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    replica: Arc<Replica>,
    hint_store: HintStore,
    peers: Arc<Peers>,
    coordinator: Arc<Coordinator>,
    changes: Arc<Changes>,
    sharing: Arc<Sharing>,
    exact: Arc<Exact>,
    handoff: Arc<Handoff>,
    health: Arc<NodeHealth>,
    repair: Arc<Repair>,
    transfer: Arc<Transfer>,
    greetings: Arc<Greetings>,
    cluster: Cluster,
    first_state: Arc<FirstState>,
    restoration: Arc<Restoration>,
    access: Arc<Access>,
    buckets: Arc<Buckets>,
    overview: Overview,
    forwarded: Forwarded,
    has_lost_data: bool,
    doubts: Doubts,
    /// The directory was emptied to be filled from the peers.
    rebuilds: bool,
}

impl Node {
    /// A watch on the node's lifecycle phase.
    pub fn phase(&self) -> Watched<Phase> {
        self.runtime.phase()
    }

    /// Whether the node has dealt with the key ranges that the store reported as possibly damaged, so that the store
    /// may forget them.
    pub fn has_settled_doubts(&self) -> bool {
        self.doubts.are_settled()
    }

    /// Whether the files that the store has given up may hold keys that no replica has. `None` until that is known.
    pub async fn may_have_lost_keys(&self) -> Option<bool> {
        self.overview.may_have_lost_keys().await
    }

    /// Announces this node's stop to its peers. If the stop has to wait, returns the reason: the caller then tries again
    /// later. A node that is not ready never waits, because a restart may be its remedy.
    pub async fn claim_stop(&self) -> Option<String> {
        if matches!(self.readiness_view(), Readiness::NotReady(_)) {
            self.overview.announce_stop(StopStage::Stopping);
            return None;
        }
        self.overview.claim_stop(self.why_unsure()).await
    }

    /// Counts a finished client request. `operation` and `outcome` are as in the metrics.
    pub fn request_finished(&self, operation: &str, outcome: &str, took: Duration) {
        self.runtime.tally.count(operation, outcome, took);
    }
}

#[cfg(test)]
mod tests;
