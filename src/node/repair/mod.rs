//! Keeps replicas equal: compares them (`exchange`, `answers`), purges keys that all of them have deleted (`purge`),
//! frees the bytes of expired values (`expired`), and looks for damage (`scrub`, and `doubts` at startup).

mod answers;
mod doubts;
mod exchange;
mod expired;
mod indexed;
mod narrowing;
mod parcel;
mod progress;
mod proofs;
mod purge;
mod purge_sites;
mod purge_steps;
mod scrub;
mod single_keys;
mod turns;

use std::sync::Arc;

use crate::disk::Disk;
use crate::layout::CurrentLayout;
use crate::links::Links;
use crate::parts::CoreParts;
use crate::peers::Peers;
use crate::reach::Reach;
use crate::replica::Disposal;
use crate::replica::Replica;
use crate::runtime::Runtime;

pub(crate) use self::doubts::Doubts;
use self::exchange::Comparing;
use self::expired::Freeing;
pub(crate) use self::expired::may_hurry;
pub(crate) use self::progress::REPAIR_TASK;
use self::proofs::Proofs;
use self::purge::Purging;
use self::scrub::Scrubbing;
use self::turns::Turns;

pub(crate) struct Repair {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    replica: Arc<Replica>,
    disposal: Disposal,
    peers: Arc<Peers>,
    reach: Reach,
    links: Arc<Links>,
    turns: Turns,
    /// How far this node's replicas agree with others.
    pub proofs: Proofs,
}

impl Repair {
    pub(crate) fn new(parts: &CoreParts, links: &Arc<Links>) -> Self {
        let CoreParts { runtime, layout, disk, replica, peers } = parts.clone();
        Self {
            proofs: Proofs::new(&runtime, &layout, &replica.uncompared),
            disposal: Disposal::new(&replica),
            turns: Turns::new(runtime.settings.repair.max_bytes_per_second),
            runtime,
            layout,
            disk,
            replica,
            peers,
            reach: Reach::new(parts),
            links: Arc::clone(links),
        }
    }

    /// Compares, scrubs and purges until the node stops.
    pub(crate) fn start(self: &Arc<Self>) {
        self.runtime.run(Comparing::new(self));
        self.runtime.run(Scrubbing::new(self));
        self.runtime.run(Purging(Arc::clone(self)));
        self.runtime.run(Freeing(Arc::clone(self)));
    }
}
