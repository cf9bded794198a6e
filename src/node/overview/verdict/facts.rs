//! The inputs of a verdict.

use std::collections::BTreeMap;

use crate::view::HistoryView;
use starling_peer::messages::{ExactTrouble, Resource, StartStage};
use starling_protocol::index::{BuildState, DeclaredIndex};
use starling_protocol::pull::{LinkNote, PullNote};
use starling_types::{AuthMode, Bucket, NodeId, SiteName, TokenId};

/// The cluster as one node knows it. An empty or `None` field means that the situation does not apply.
#[derive(Clone, Debug, Default)]
pub(crate) struct Facts {
    /// The node that gives the verdict. While it joins, it is not among `nodes`.
    pub this: Option<NodeId>,
    /// The names of all nodes that hold data or vote, this node first.
    pub nodes: Vec<NodeId>,
    /// The nodes that may stop now.
    pub may_stop: Vec<NodeId>,
    /// Why this node's view of its peers is not reliable yet.
    pub unready: Option<String>,
    /// The client addresses of the other nodes, live ones first.
    pub elsewhere: Vec<String>,
    /// The nodes that are down and may come back.
    pub down: Vec<Away>,
    /// Nodes that run with an empty disk, and wait to replace themselves.
    pub emptied: Vec<NodeId>,
    /// One of those that has the directory with which it was declared dead.
    pub to_rebuild: Option<NodeId>,
    /// Nodes that run on an older copy of their data directory, and don't serve yet.
    pub restored: Vec<NodeId>,
    /// Nodes that call from a new address, at which they don't answer.
    pub moved: Vec<(NodeId, String)>,
    /// Nodes that count as down because their release can't work with this node's.
    pub other_releases: Vec<NodeId>,
    /// Nodes whose name is also used by a second process that waits to join.
    pub namesakes: Vec<NodeId>,
    /// Nodes that were declared lost in a forced recovery, or dead during a transition, and are still in the ring.
    pub given_up: Vec<NodeId>,
    /// No operator has accepted losing the data of those nodes.
    pub lacks_consent: bool,
    /// How many copies are left.
    pub copies: CopiesLeft,
    /// The highest count of unrepaired records on any node.
    pub damaged_keys: u64,
    /// Keys of which no replica has an undamaged record.
    pub lost_keys: u64,
    /// Nodes that have raised alarms, with the kinds of alarm.
    pub alarms: Vec<(NodeId, Vec<String>)>,
    /// Sentences that name the files behind those alarms, with their nodes.
    pub files: Vec<(NodeId, String)>,
    /// Nodes whose disks have no room.
    pub full: Vec<NodeId>,
    /// The bucket whose expired values take the most space on a disk that runs full.
    pub expired: Option<ExpiredBytes>,
    pub history: Option<HistoryView>,
    /// Nodes whose disks fail or hang.
    pub failing: Vec<NodeId>,
    /// The running transition.
    pub change: Option<Change>,
    /// Nodes that are receiving under-replicated data.
    pub filling: Vec<NodeId>,
    /// Some partitions have fewer than N replicas in the layout.
    pub has_too_few_places: bool,
    /// How many more nodes are needed for N replicas, after the running transition.
    pub nodes_lacking: usize,
    /// Pairs of nodes that are up and were not compared for long.
    pub uncompared: Vec<(NodeId, NodeId)>,
    /// Nodes that are shedding load.
    pub overloaded: Vec<NodeId>,
    /// Nodes that want to join.
    pub candidates: Vec<NodeId>,
    /// Nodes that did not answer lately.
    pub suspects: Vec<NodeId>,
    /// Live nodes for which other nodes keep hints.
    pub catching_up: Vec<NodeId>,
    /// Nodes with long background work, and its progress.
    pub long_work: Vec<(NodeId, String)>,
    /// Nodes that exchange many differing records with another one, and their progress.
    pub repairs: Vec<(NodeId, String)>,
    /// Nodes that accept unauthenticated requests from other machines.
    pub open: Vec<NodeId>,
    /// The mode in which each node serves clients.
    pub auth: Vec<(NodeId, AuthMode)>,
    /// Nodes with neither a certificate nor a secret.
    pub without_credentials: Vec<NodeId>,
    /// A node, and another one that rejects its context tokens.
    pub at_odds: Option<(NodeId, NodeId)>,
    /// Nodes whose certificates expire soon, with the seconds left. Zero or less means expired.
    pub certificates: Vec<(NodeId, i64)>,
    /// Live nodes that have sent no status.
    pub silent: Vec<NodeId>,
    /// Nodes that run and do not serve yet. Most of them are also in `down`.
    pub starting: Vec<(NodeId, StartStage)>,
    /// Nodes whose clocks are wrong, and how far each is ahead, in ms. Negative if it is behind.
    pub wrong_clocks: Vec<(NodeId, i64)>,
    /// Nodes whose disks are slow, and how long a sync takes, in ms.
    pub slow_disks: Vec<(NodeId, u64)>,
    /// The nodes that have stepped aside.
    pub sick: Vec<SickNode>,
    /// The unsettled states that nodes report for exact buckets.
    pub exact: Vec<(Bucket, ExactTrouble)>,
    /// All exact buckets.
    pub groups: Vec<GroupFacts>,
    /// Pairs of live nodes in which one can't reach the other.
    pub dead_links: Vec<(NodeId, NodeId)>,
    /// Tokens that expire soon.
    pub expiring_tokens: Vec<ExpiringToken>,
    /// The settings that should be equal, and are not.
    pub differing_settings: Vec<DifferingSetting>,
    /// The bucket that is being dropped.
    pub dropping: Option<Bucket>,
    /// The indexes that are being built, or have failed.
    pub indexes: Vec<UnreadyIndex>,
    /// The buckets that store more than their limit.
    pub over_quota: Vec<Bucket>,
    pub pulls: Vec<PullFacts>,
    /// This site was rolled back, and has not rejoined the other sites.
    pub is_rolled_back: bool,
}

/// The pull of a bucket from another site.
#[derive(Clone, Debug)]
pub(crate) struct PullFacts {
    pub site: SiteName,
    pub bucket: Bucket,
    pub note: PullNote,
    pub link: LinkNote,
}

/// An index that is not built on all nodes that are up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UnreadyIndex {
    pub bucket: Bucket,
    pub index: DeclaredIndex,
    pub state: BuildState,
    /// Whether a former declaration still serves.
    pub has_former: bool,
}

/// A setting whose values differ between nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DifferingSetting {
    pub name: String,
    /// Each value with its nodes.
    pub values: BTreeMap<String, Vec<NodeId>>,
}

/// The group of an exact bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupFacts {
    pub bucket: Bucket,
    /// Most of its voters run.
    pub has_majority: bool,
    /// At least half of its voters run, so those have all acknowledged writes.
    pub has_all_writes: bool,
    /// The voters run, but dead links keep them from electing a leader.
    pub is_cut_apart: bool,
    /// The voters that are down.
    pub down: Vec<NodeId>,
    /// The nodes whose committed writes diverge from the leader's.
    pub differing: Vec<NodeId>,
    /// The copies between which an operator has to choose.
    pub offers: Vec<OfferedCopy>,
    /// The bucket rejects writes, because too few nodes have it.
    pub lacks_copies: bool,
    /// The live members that lag behind the leader.
    pub catching_up: Vec<NodeId>,
}

/// A copy of an exact bucket that an operator can choose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OfferedCopy {
    pub node: NodeId,
    pub revision: u64,
    pub keys: u64,
    pub is_damaged: bool,
}

/// A token that expires soon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ExpiringToken {
    pub id: TokenId,
    pub name: String,
    /// How long it is still valid.
    pub seconds: u64,
    /// Another token with its name is valid for longer.
    pub is_renewed: bool,
}

/// A node that is down.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Away {
    pub node: NodeId,
    /// The downtime, if known.
    pub seconds: Option<u64>,
}

/// How many copies are live, over all tables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CopiesLeft {
    /// The number of partitions, summed over all tables.
    pub partitions: u32,
    /// Partitions with too few live copies for a quorum.
    pub without_quorum: u32,
    /// Partitions that have a quorum but reject writes, because too few of their future replicas (after the running
    /// transition) are up.
    pub blocked: u32,
    /// Partitions that have a quorum but reject writes, because too few of their replicas have a writable disk.
    pub unwritable: u32,
    /// The fewest live copies of a partition, and how many it should have.
    pub fewest: (u8, u8),
    /// Down nodes, any one of which would restore all quorums.
    pub rescuers: Vec<NodeId>,
}

/// A running transition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Change {
    pub joining: Vec<NodeId>,
    pub leaving: Vec<NodeId>,
    /// The down nodes that the transition waits for.
    pub waits_for: Vec<NodeId>,
    /// The new layout is in effect, and former holders are dropping their data.
    pub is_ending: bool,
    /// The data is copied. `partitions_done` now counts the compared partitions.
    pub is_comparing: bool,
    pub partitions_done: u32,
    pub partitions_total: u32,
    pub bytes_moved: u64,
    pub eta_seconds: Option<u64>,
}

/// A node that has stepped aside.
#[derive(Clone, Debug)]
pub(crate) struct SickNode {
    pub node: NodeId,
    pub resource: Resource,
    /// Its own delay and that of the others, if it has sent its status.
    pub delays: Option<(std::time::Duration, std::time::Duration)>,
}

/// The expired values of a bucket on one node.
#[derive(Clone, Debug)]
pub(crate) struct ExpiredBytes {
    pub bucket: Bucket,
    pub bytes: u64,
    /// The other sites of the bucket.
    pub sites: Vec<SiteName>,
    pub has_documents: bool,
    /// Whether a full disk shortens the bucket's grace period.
    pub may_hurry: bool,
}
