//! Moves data between nodes in a transition, and restores data that a node has lost.
//!
//! `source` sends this node's records, `receive` and `reconcile` fetch its new vnodes, `handover` drops its former
//! vnodes, and `refill` fetches missing data.

mod epochs;
mod handover;
pub(crate) mod incoming;
mod quarantined;
mod receive;
mod reconcile;
mod refill;

pub(crate) mod roles;
mod source;

pub(crate) use self::refill::REFILL_TASK;

use std::sync::Arc;

use parking_lot::Mutex;

use crate::disk::Disk;
use crate::disk::directory::DirectoryError;
use crate::layout::{CurrentLayout, Layout, Place};
use crate::parts::CoreParts;
use crate::reach::Reach;
use crate::replica::{Disposal, Replica};
use crate::runtime::Runtime;

use self::incoming::Incoming;

/// Sends this node's records to peers.
pub(crate) struct Source {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    replica: Arc<Replica>,
}

/// Refills incomplete vnodes, and replaces damaged records.
pub(crate) struct Refill {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    replica: Arc<Replica>,
    reach: Reach,
    /// The damaged records that could not be replaced at the last try.
    unrepaired: Mutex<Vec<Unrepaired>>,
}

/// A damaged record that could not be replaced.
#[derive(Clone, Debug)]
pub(crate) struct Unrepaired {
    pub place: Place,
    /// All replicas were asked, and none has an intact record.
    pub is_lost: bool,
}

/// Drops this node's data of an earlier layout, once the current replicas have it.
pub(crate) struct Handover {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    replica: Arc<Replica>,
    disposal: Disposal,
    source: Arc<Source>,
    reach: Reach,
    /// The layout in whose ring this node has durably dropped all its former data.
    released: Mutex<Option<Arc<Layout>>>,
}

/// Receives the vnodes that a transition brings to this node.
pub(crate) struct Transfer {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    replica: Arc<Replica>,
    disposal: Disposal,
    pub source: Arc<Source>,
    reach: Reach,
    pub refill: Arc<Refill>,
    pub release: Arc<Handover>,
    pub incoming: Incoming,
}

impl Transfer {
    /// Loads the progress of receiving vnodes.
    pub(crate) async fn load(parts: &CoreParts) -> Result<Self, DirectoryError> {
        let CoreParts { runtime, layout, disk, replica, .. } = parts.clone();
        let source = Arc::new(Source {
            runtime: Arc::clone(&runtime),
            layout: Arc::clone(&layout),
            disk: Arc::clone(&disk),
            replica: Arc::clone(&replica),
        });
        let reach = Reach::new(parts);
        let refill = Arc::new(Refill {
            runtime: Arc::clone(&runtime),
            layout: Arc::clone(&layout),
            disk: Arc::clone(&disk),
            replica: Arc::clone(&replica),
            reach: reach.clone(),
            unrepaired: Mutex::default(),
        });
        let release = Arc::new(Handover {
            runtime: Arc::clone(&runtime),
            layout: Arc::clone(&layout),
            disk: Arc::clone(&disk),
            replica: Arc::clone(&replica),
            disposal: Disposal::new(&replica),
            source: Arc::clone(&source),
            reach: reach.clone(),
            released: Mutex::default(),
        });
        let incoming = Incoming::load(&*disk.store).await?;
        Ok(Self {
            disposal: Disposal::new(&replica),
            runtime,
            layout,
            disk,
            replica,
            source,
            reach,
            refill,
            release,
            incoming,
        })
    }
}
