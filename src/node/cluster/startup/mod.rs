//! Brings a starting node into its cluster.
//!
//! - `founders` finds the nodes of a new cluster, and `formation` forms it. A `candidate` joins an existing one.
//! - `behind` recovers a data directory that is an older copy.
//! - `old_state` starts a node of a cluster below feature level 5.
//! - `mentions` logs the settings that the stored cluster state overrides.

mod behind;
mod candidate;
mod formation;
mod founders;
pub(crate) mod mentions;
mod old_state;
mod outdated;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use tokio::time::Instant;

pub(crate) use self::behind::Restoration;
use crate::cluster::Epochs;
use crate::disk::Disk;
use crate::layout::CurrentLayout;
use crate::parts::CoreParts;
use crate::peers::Peers;
use crate::replica::Replica;
use crate::runtime::Runtime;
use starling_peer::PeerAddress;
use starling_protocol::cluster::formation::Formation;

/// Obtains the first cluster state for a node that has none.
pub(crate) struct FirstState {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    peers: Arc<Peers>,
    epochs: Arc<Epochs>,
    replica: Arc<Replica>,
    formation: Mutex<Option<Formation>>,
    /// The addresses of the nodes that contacted this node while it had no cluster state.
    callers: Mutex<BTreeSet<PeerAddress>>,
    /// The copied folders of a new cluster are not merged yet.
    pub is_merging: AtomicBool,
    is_candidate: AtomicBool,
    /// The node has an old state, and has met an older release or another held node. It waits until it is stopped.
    is_held: AtomicBool,
    begun: Instant,
}

impl FirstState {
    pub(crate) fn new(parts: &CoreParts, epochs: &Arc<Epochs>) -> Self {
        let CoreParts { runtime, layout, disk, replica, peers } = parts.clone();
        Self {
            is_merging: AtomicBool::new(runtime.opened.copied_folder().is_some()),
            runtime,
            layout,
            disk,
            peers,
            epochs: Arc::clone(epochs),
            replica,
            formation: Mutex::default(),
            callers: Mutex::default(),
            is_candidate: AtomicBool::new(false),
            is_held: AtomicBool::new(false),
            begun: Instant::now(),
        }
    }
}
