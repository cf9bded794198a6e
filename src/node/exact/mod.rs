//! Runs the groups of exact buckets. The decisions are in `protocol/exact/`.
//!
//! | file | does |
//! |---|---|
//! | `operations` | turns clients' requests into transactions and queries, and their results into responses |
//! | `routing` | finds the leader, and asks the next member if it is silent |
//! | `serving` | responds to other nodes, and to this one |
//! | `running`, `driver` | the handle of a member's task, and the task itself, with its log and its packets |
//! | `applying` | applies committed entries |
//! | `disk_work` | tells a slow disk from one that hangs |
//! | `copying` | sends a state to a member that the log can't bring up to date |
//! | `seats` | keeps this node's ids, and starts, founds, retires and deletes its members |
//! | `upkeep` | once a second: asks to join groups, leaves groups, and reports their troubles |
//! | `tidying` | removes expired values, old deletions and old receipts |
//! | `indexing` | makes the leader declare and build the indexes |
//! | `stored` | reads and changes a state on the disk |

mod applying;
mod copying;
mod disk_work;
mod driver;
mod indexing;
mod operations;
mod queries;
mod routing;
mod running;
mod seats;
mod serving;
mod stored;
mod tidying;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use parking_lot::Mutex;

pub(crate) use self::copying::COPY_TASK;
use self::routing::GroupRoute;
use self::running::RunningMember;
pub use self::stored::{ExactStoreError, StoredBucket};
use crate::disk::Disk;
use crate::layout::{CurrentLayout, Layout, Peer, ReplicaSet};
use crate::parts::CoreParts;
use crate::peers::Peers;
use crate::replica::Replica;
use crate::runtime::Runtime;
use crate::runtime::recent_reads::RecentReads;
use starling_protocol::cluster::TransitionId;
use starling_protocol::cluster::groups::partition_of_exact;
use starling_protocol::exact::{CopyOffer, DiskTag, MemberId, WantedMembers, WantedVoter};
use starling_protocol::operation::Acks;
use starling_protocol::quorum::majority;
use starling_storage::ReadError;
use starling_types::{Bucket, GroupId, Weight};

pub(crate) struct Exact {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    replica: Arc<Replica>,
    peers: Arc<Peers>,
    /// Serializes updates of this node's stored memberships (`seats.rs`).
    seating: tokio::sync::Mutex<()>,
    /// The groups in which this node has a *seat*: a stored member id with its data.
    seated: Mutex<BTreeSet<GroupId>>,
    /// The groups that wait for an operator to accept a loss, according to the last survey. The value lists the copies
    /// to choose from if none is clearly the best.
    lost: Mutex<BTreeMap<GroupId, Vec<CopyOffer>>>,
    /// The groups that a transition waits for on this node.
    awaited: Mutex<(Option<TransitionId>, BTreeSet<GroupId>)>,
    /// The total size of the batches that members are writing.
    writing_bytes: AtomicUsize,
    members: Mutex<BTreeMap<GroupId, Arc<RunningMember>>>,
    routes: Mutex<BTreeMap<GroupId, GroupRoute>>,
    /// The revisions from recent leader reads. A follower that has such a revision may serve reads with
    /// `max_staleness`.
    recent_reads: RecentReads<u64>,
}

impl Exact {
    /// Finds the groups in which this node has a seat. No member runs yet.
    pub(crate) async fn open(parts: &CoreParts) -> Result<Self, ReadError> {
        let CoreParts { runtime, layout, disk, replica, peers } = parts.clone();
        Ok(Self {
            seated: Mutex::new(seats::groups_on(&*disk.store).await?),
            runtime,
            layout,
            disk,
            replica,
            peers,
            seating: tokio::sync::Mutex::default(),
            lost: Mutex::default(),
            awaited: Mutex::default(),
            writing_bytes: AtomicUsize::new(0),
            members: Mutex::default(),
            routes: Mutex::default(),
            recent_reads: RecentReads::default(),
        })
    }

    /// The tag of this node's data directory in member ids.
    fn own_disk(&self) -> DiskTag {
        self.runtime.opened.identity.incarnation.into()
    }

    /// The id of this node's member of a bucket's group, if that runs and has a complete copy.
    pub(crate) fn complete_member(&self, layout: &Layout, bucket: &Bucket) -> Option<MemberId> {
        let member = self.member(layout, bucket)?;
        let has_copy = member.view.borrow().copy.is_some();
        has_copy.then_some(member.id)
    }

    /// This node's member of the group that a bucket has in a layout, if one runs.
    fn member(&self, layout: &Layout, bucket: &Bucket) -> Option<Arc<RunningMember>> {
        let group = layout.state.features.exact(bucket)?;
        let member = self.members.lock().get(&group.id).cloned()?;
        let is_running = member.view.borrow().end.is_none();
        (member.generation == group.generation && is_running).then_some(member)
    }
}

/// The replicas of the partition that an exact bucket's name hashes to.
pub(crate) fn holders(layout: &Layout, bucket: &Bucket) -> ReplicaSet {
    layout.set_in(bucket, partition_of_exact(&layout.state, bucket))
}

/// The number of disks that must store a write: a majority of the bucket's replicas, or of all nodes if those are
/// fewer.
fn needed_copies(layout: &Layout, bucket: &Bucket) -> Acks {
    let n = holders(layout, bucket).n();
    let nodes = layout.state.all_nodes().filter(|node| node.weight != Weight::ZERO);
    Acks { got: 0, required: majority(nodes.take(n.into()).count() as u8), n }
}

/// The members that a bucket's group should have.
fn wanted_members(layout: &Layout, bucket: &Bucket) -> WantedMembers {
    let set = holders(layout, bucket);
    let (present, next) = set.peers.split_at(usize::from(set.n()));
    let voter = |peer: &Arc<Peer>| WantedVoter { disk: disk_of(peer), is_gone: peer.is_gone() };
    let voters: Vec<WantedVoter> = present.iter().map(voter).collect();
    let is_new = |disk: &DiskTag| voters.iter().all(|voter| voter.disk != *disk);
    WantedMembers {
        learners: next.iter().filter(|it| !it.is_gone()).map(disk_of).filter(is_new).collect(),
        voters,
    }
}

fn disk_of(peer: &Arc<Peer>) -> DiskTag {
    peer.incarnation.into()
}

/// The node with this data directory, unless it was declared dead.
pub(crate) fn peer_with(layout: &Layout, disk: DiskTag) -> Option<&Arc<Peer>> {
    layout.peers.iter().find(|peer| disk_of(peer) == disk)
}
