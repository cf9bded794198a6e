//! The cluster state: how the nodes decide it, and how it changes.
//!
//! - `register` decides the next state, `epochs` adopts it, and `confirm` waits until all live nodes have.
//! - `beginning` begins transitions of the ring, `transitions` completes them, and `candidates` knows who wants to join.
//! - `upgrades` raises the feature level.
//! - `recovery` recovers from the loss of a majority.
//! - `topology`, `cluster_view` and `sites` serve operators.
//! - `startup` builds on all of these. Nothing else here uses it.

mod beginning;
mod candidates;
mod cluster_view;
mod confirm;
mod epochs;
mod recovery;
mod register;
mod sites;
pub(crate) mod startup;
mod topology;
mod transitions;
pub(crate) mod upgrades;

use std::sync::{Arc, Weak};

use crate::disk::Disk;
use crate::exact::Exact;
use crate::greeting::Greetings;
use crate::layout::CurrentLayout;
use crate::parts::CoreParts;
use crate::peers::{Learn, Peers};
use crate::runtime::Runtime;
use crate::transfer::Transfer;
use starling_protocol::cluster::register::Acceptor;

pub(crate) use self::candidates::Candidates;
pub(crate) use self::confirm::Unconfirmed;
pub(crate) use self::epochs::Epochs;
pub(crate) use self::recovery::RECOVERING;
pub(crate) use self::register::ProposeError;
pub(crate) use self::transitions::Transitions;
pub(crate) use self::upgrades::Upgrades;

/// Decides the next state with the other voters.
pub(crate) struct Register {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    peers: Arc<Peers>,
    epochs: Arc<Epochs>,
    greetings: Arc<Greetings>,
    /// This node's part in deciding the next state; read from disk when it is first needed.
    acceptor: tokio::sync::Mutex<Option<Acceptor>>,
    /// Lines up this node's proposals.
    proposing: tokio::sync::Mutex<()>,
}

/// Lets the survivors go on after a majority was lost.
pub(crate) struct ForcedRecovery {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    peers: Arc<Peers>,
    epochs: Arc<Epochs>,
}

/// Serves operators' requests about the layout.
pub(crate) struct Topology {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    peers: Arc<Peers>,
    register: Arc<Register>,
    recovery: Arc<ForcedRecovery>,
    transitions: Arc<Transitions>,
    candidates: Arc<Candidates>,
    upgrades: Arc<Upgrades>,
}

pub(crate) struct Cluster {
    pub epochs: Arc<Epochs>,
    pub register: Arc<Register>,
    pub recovery: Arc<ForcedRecovery>,
    pub transitions: Arc<Transitions>,
    pub candidates: Arc<Candidates>,
    pub upgrades: Arc<Upgrades>,
    pub topology: Arc<Topology>,
}

impl Cluster {
    pub(crate) fn new(
        parts: &CoreParts,
        greetings: &Arc<Greetings>,
        transfer: &Arc<Transfer>,
        exact: &Arc<Exact>,
    ) -> Self {
        let CoreParts { runtime, layout, disk, peers, .. } = parts;
        let epochs = Arc::new(Epochs::new(parts, transfer, &greetings.past));
        let learner: Weak<Epochs> = Arc::downgrade(&epochs);
        peers.set_learner(learner as Weak<dyn Learn>);
        let register = Arc::new(Register {
            runtime: Arc::clone(runtime),
            layout: Arc::clone(layout),
            disk: Arc::clone(disk),
            peers: Arc::clone(peers),
            epochs: Arc::clone(&epochs),
            greetings: Arc::clone(greetings),
            acceptor: tokio::sync::Mutex::default(),
            proposing: tokio::sync::Mutex::default(),
        });
        let recovery = Arc::new(ForcedRecovery {
            runtime: Arc::clone(runtime),
            layout: Arc::clone(layout),
            disk: Arc::clone(disk),
            peers: Arc::clone(peers),
            epochs: Arc::clone(&epochs),
        });
        let transitions = Arc::new(Transitions::new(parts, &register, exact));
        let candidates = Arc::new(Candidates::new(&transitions));
        let upgrades = Arc::new(Upgrades::new(parts, &register));
        let topology = Arc::new(Topology {
            runtime: Arc::clone(runtime),
            layout: Arc::clone(layout),
            disk: Arc::clone(disk),
            peers: Arc::clone(peers),
            register: Arc::clone(&register),
            recovery: Arc::clone(&recovery),
            transitions: Arc::clone(&transitions),
            candidates: Arc::clone(&candidates),
            upgrades: Arc::clone(&upgrades),
        });
        Self { epochs, register, recovery, transitions, candidates, upgrades, topology }
    }
}
