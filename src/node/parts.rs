//! The components shared by coordinator, handoff, repair, transfer and cluster.

use std::sync::Arc;

use crate::disk::Disk;
use crate::layout::CurrentLayout;
use crate::peers::Peers;
use crate::replica::Replica;
use crate::runtime::Runtime;

#[derive(Clone)]
pub(crate) struct CoreParts {
    pub runtime: Arc<Runtime>,
    pub layout: Arc<CurrentLayout>,
    pub disk: Arc<Disk>,
    pub replica: Arc<Replica>,
    pub peers: Arc<Peers>,
}
