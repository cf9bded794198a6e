//! Which cluster this node is in, and how its state changes.
//!
//! - `founders`, `formation` and `candidate` obtain a node's first state.
//! - `duplicate`, `greeting` and `own_past` check the data directory, and `behind` recovers an older copy.
//! - `register` decides the next state, and `epochs` adopts it.
//! - `transitions` completes transitions of the ring, and `upgrades` raises the feature level.
//! - `groups` updates key groups, `drops` drops buckets, and `access` updates access control.
//! - `recovery` recovers from the loss of a majority.
//! - `topology` serves operators.

mod access;
mod behind;
mod callers;
mod candidate;
mod certificates;
mod cluster_view;
mod drops;
mod duplicate;
mod epochs;
mod formation;
mod founders;
mod founding;
mod greeting;
mod greeting_rounds;
mod groups;
mod own_past;
mod recovery;
mod register;
mod sites;
mod start_error;
mod topology;
mod transitions;
pub mod upgrades;

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, Weak};

use crate::disk::Disk;
use crate::exact::Exact;
use crate::layout::CurrentLayout;
use crate::parts::CoreParts;
use crate::peers::{Learn, Peers};
use crate::replica::Replica;
use crate::runtime::Runtime;
use crate::transfer::Transfer;
use starling_peer::PeerAddress;
use starling_protocol::cluster::formation::Formation;
use starling_protocol::cluster::register::Acceptor;

pub use self::access::Access;
pub use self::behind::Restoration;
pub use self::drops::BucketDrops;
pub use self::duplicate::Duplicate;
pub use self::epochs::Epochs;
pub use self::founding::GroupFounder;
pub use self::greeting::Greetings;
pub use self::greeting_rounds::Greeted;
pub use self::groups::Groups;
pub use self::recovery::RECOVERING;
pub use self::start_error::StartError;
pub use self::transitions::Transitions;
pub use self::upgrades::Upgrades;

/// Obtains the first cluster state for a node that has none.
pub struct FirstState {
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
}

/// Decides the next state with the other voters.
pub struct Register {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    peers: Arc<Peers>,
    epochs: Arc<Epochs>,
    greetings: Arc<Greetings>,
    /// This node's part in deciding the next state; read from disk when it is first needed.
    acceptor: tokio::sync::Mutex<Option<Acceptor>>,
}

/// Lets the survivors go on after a majority was lost.
pub struct ForcedRecovery {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    peers: Arc<Peers>,
    epochs: Arc<Epochs>,
}

/// Serves operators' requests about the layout.
pub struct Topology {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    peers: Arc<Peers>,
    register: Arc<Register>,
    recovery: Arc<ForcedRecovery>,
    transitions: Arc<Transitions>,
    upgrades: Arc<Upgrades>,
    groups: Arc<Groups>,
    access: Arc<Access>,
}

pub struct Cluster {
    pub greetings: Arc<Greetings>,
    pub restoration: Arc<Restoration>,
    pub first_state: Arc<FirstState>,
    pub epochs: Arc<Epochs>,
    pub register: Arc<Register>,
    pub recovery: Arc<ForcedRecovery>,
    pub transitions: Arc<Transitions>,
    pub upgrades: Arc<Upgrades>,
    pub groups: Arc<Groups>,
    pub founder: Arc<GroupFounder>,
    pub access: Arc<Access>,
    pub drops: Arc<BucketDrops>,
    pub topology: Arc<Topology>,
}

impl Cluster {
    pub fn new(parts: &CoreParts, transfer: &Arc<Transfer>, exact: &Arc<Exact>) -> Self {
        let CoreParts { runtime, layout, disk, peers, .. } = parts;
        let greetings = Arc::new(Greetings::new(parts));
        let epochs = Arc::new(Epochs::new(parts, transfer, &greetings.past));
        let learner: Weak<Epochs> = Arc::downgrade(&epochs);
        peers.set_learner(learner as Weak<dyn Learn>);
        let first_state = Arc::new(FirstState {
            runtime: Arc::clone(runtime),
            layout: Arc::clone(layout),
            disk: Arc::clone(disk),
            peers: Arc::clone(peers),
            epochs: Arc::clone(&epochs),
            replica: Arc::clone(&parts.replica),
            formation: Mutex::default(),
            callers: Mutex::default(),
            is_merging: AtomicBool::new(runtime.opened.copied_folder().is_some()),
        });
        let register = Arc::new(Register {
            runtime: Arc::clone(runtime),
            layout: Arc::clone(layout),
            disk: Arc::clone(disk),
            peers: Arc::clone(peers),
            epochs: Arc::clone(&epochs),
            greetings: Arc::clone(&greetings),
            acceptor: tokio::sync::Mutex::default(),
        });
        let recovery = Arc::new(ForcedRecovery {
            runtime: Arc::clone(runtime),
            layout: Arc::clone(layout),
            disk: Arc::clone(disk),
            peers: Arc::clone(peers),
            epochs: Arc::clone(&epochs),
        });
        let transitions = Arc::new(Transitions::new(parts, &register, exact));
        let upgrades = Arc::new(Upgrades::new(parts, &register));
        let founder = Arc::new(GroupFounder::new(parts, &register, exact));
        let groups = Arc::new(Groups::new(parts, &register, exact, &founder));
        let access = Arc::new(Access::new(parts, &register));
        let topology = Arc::new(Topology {
            runtime: Arc::clone(runtime),
            layout: Arc::clone(layout),
            disk: Arc::clone(disk),
            peers: Arc::clone(peers),
            register: Arc::clone(&register),
            recovery: Arc::clone(&recovery),
            transitions: Arc::clone(&transitions),
            upgrades: Arc::clone(&upgrades),
            groups: Arc::clone(&groups),
            access: Arc::clone(&access),
        });
        Self {
            drops: Arc::new(BucketDrops::new(parts, &register, &access, &epochs, exact)),
            restoration: Arc::new(Restoration::new(parts, &greetings, &epochs, &register)),
            greetings,
            first_state,
            epochs,
            register,
            recovery,
            transitions,
            upgrades,
            groups,
            founder,
            access,
            topology,
        }
    }
}
