//! Moves data between nodes when the ring changes, and fetches what a node has lost.
//!
//! `source` sends what this node holds, `receive` and `reconcile` fetch what it is to hold, `handover` drops
//! what it held before, `mending` fetches what is missing.

mod epochs;
mod handover;
pub mod incoming;
mod mending;
mod receive;
mod reconcile;

pub mod roles;
mod source;

use std::sync::{Arc, Mutex, PoisonError};

use crate::disk::Disk;
use crate::disk::directory::DirectoryError;
use crate::layout::{CurrentLayout, Place};
use crate::parts::CoreParts;
use crate::reach::Reach;
use crate::replica::{Disposal, Replica};
use crate::runtime::Runtime;
use starling_protocol::cluster::StateStamp;

use self::incoming::Incoming;

/// Sends what this node holds.
pub struct Source {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    replica: Arc<Replica>,
}

/// Fetches what incomplete vnodes lack, and replaces damaged records.
pub struct Mending {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    replica: Arc<Replica>,
    reach: Reach,
    /// The damaged records that could not be replaced at the last try.
    unmended: Mutex<Vec<Unmended>>,
}

/// A damaged record that could not be replaced.
#[derive(Clone, Debug)]
pub struct Unmended {
    pub place: Place,
    /// All replicas were asked, and none has an undamaged one.
    pub is_lost: bool,
}

/// Drops what this node held in an earlier layout, once the present replicas have it.
pub struct Handover {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    replica: Arc<Replica>,
    disposal: Disposal,
    source: Arc<Source>,
    reach: Reach,
    /// The cluster state in which this node has dropped, durably, all that it held before.
    released: Mutex<Option<StateStamp>>,
}

/// Receives the vnodes that a transition brings to this node.
pub struct Transfer {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    replica: Arc<Replica>,
    disposal: Disposal,
    pub source: Arc<Source>,
    reach: Reach,
    pub mending: Arc<Mending>,
    pub release: Arc<Handover>,
    pub incoming: Incoming,
}

impl Transfer {
    /// Loads the progress of receiving vnodes.
    pub async fn load(parts: &CoreParts) -> Result<Self, DirectoryError> {
        let CoreParts { runtime, layout, disk, replica, .. } = parts.clone();
        let source = Arc::new(Source {
            runtime: Arc::clone(&runtime),
            layout: Arc::clone(&layout),
            disk: Arc::clone(&disk),
            replica: Arc::clone(&replica),
        });
        let reach = Reach::new(parts);
        let mending = Arc::new(Mending {
            runtime: Arc::clone(&runtime),
            layout: Arc::clone(&layout),
            replica: Arc::clone(&replica),
            reach: reach.clone(),
            unmended: Mutex::default(),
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
            mending,
            release,
            incoming,
        })
    }
}

impl Handover {
    /// Notes that this node has dropped all that a state says it held before.
    fn note_released(&self, at: StateStamp) {
        *self.released.lock().unwrap_or_else(PoisonError::into_inner) = Some(at);
    }

    fn is_noted(&self, at: &StateStamp) -> bool {
        *self.released.lock().unwrap_or_else(PoisonError::into_inner) == Some(*at)
    }
}
