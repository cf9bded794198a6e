//! What a verdict is made of.

use starling_peer::messages::{ExactTrouble, StartStage};
use starling_protocol::index::{BuildState, DeclaredIndex};
use starling_protocol::pull::PullNote;
use starling_types::{Bucket, NodeId, SiteName, TokenId};

/// The cluster as one node knows it. What is empty, or `None`, is not the case.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The names of all nodes that hold data or vote, the node that looks first.
    pub nodes: Vec<NodeId>,
    /// Why it can't tell how the others are.
    pub unready: Option<String>,
    /// Where clients reach the others, those that are up first.
    pub elsewhere: Vec<String>,
    /// The nodes that are down and may come back.
    pub down: Vec<Away>,
    /// Nodes that run with an empty disk, and wait for the place that they had.
    pub emptied: Vec<NodeId>,
    /// Nodes that run on an older copy of their data directory, and don't serve yet.
    pub restored: Vec<NodeId>,
    /// Nodes that call from a new address, at which they don't answer.
    pub moved: Vec<(NodeId, String)>,
    /// Nodes whose names another process has, too, which waits to be taken in.
    pub namesakes: Vec<NodeId>,
    /// Nodes that were given up in a forced recovery, and still have their places.
    pub given_up: Vec<NodeId>,
    /// How many copies are left.
    pub copies: CopiesLeft,
    /// The most damaged records that a node could not replace yet.
    pub damaged_keys: u64,
    /// Keys of which no replica has an undamaged record.
    pub lost_keys: u64,
    /// Nodes that have raised alarms, and the kinds of these.
    pub alarms: Vec<(NodeId, Vec<String>)>,
    /// Nodes whose disks have no room.
    pub full: Vec<NodeId>,
    /// Nodes whose disks fail or hang.
    pub failing: Vec<NodeId>,
    /// The change of the layout that is under way.
    pub change: Option<Change>,
    /// Nodes that take in what other nodes have too few copies of.
    pub filling: Vec<NodeId>,
    /// Some partitions have fewer places in the layout than copies are wanted.
    pub has_too_few_places: bool,
    /// How many nodes are lacking for that, also once the running change has ended.
    pub nodes_lacking: usize,
    /// Pairs of nodes that are up and were not compared for long.
    pub uncompared: Vec<(NodeId, NodeId)>,
    /// Nodes that turn requests away.
    pub overloaded: Vec<NodeId>,
    /// Nodes that want to join.
    pub candidates: Vec<NodeId>,
    /// Nodes that did not answer lately.
    pub suspects: Vec<NodeId>,
    /// Nodes that are up and for which others keep writes.
    pub catching_up: Vec<NodeId>,
    /// Nodes that serve whoever reaches them, from other machines too.
    pub open: Vec<NodeId>,
    /// A node, and another one that does not take the contexts which it hands out.
    pub at_odds: Option<(NodeId, NodeId)>,
    /// Nodes whose certificates expire soon, and in how many seconds: none are left where one has expired.
    pub certificates: Vec<(NodeId, i64)>,
    /// Nodes that are up and say nothing of themselves.
    pub silent: Vec<NodeId>,
    /// Nodes that run and do not serve yet. Most of them are also in `down`.
    pub starting: Vec<(NodeId, StartStage)>,
    /// Nodes whose clocks are wrong, and how far each is ahead, in ms. Negative if it is behind.
    pub wrong_clocks: Vec<(NodeId, i64)>,
    /// Nodes whose disks are slow, and how long a sync takes, in ms.
    pub slow_disks: Vec<(NodeId, u64)>,
    /// What the nodes say is unfinished in exact buckets.
    pub exact: Vec<(Bucket, ExactTrouble)>,
    /// All exact buckets.
    pub groups: Vec<GroupFacts>,
    /// Pairs of nodes that are up, and of which one does not reach the other.
    pub dead_links: Vec<(NodeId, NodeId)>,
    /// Tokens that expire soon.
    pub expiring_tokens: Vec<ExpiringToken>,
    /// A limit that differs between nodes.
    pub differing_limit: Option<DifferingLimit>,
    /// The bucket that is being dropped.
    pub dropping: Option<Bucket>,
    /// The indexes that are being built, or have failed.
    pub indexes: Vec<UnreadyIndex>,
    /// The buckets that store more than their limit.
    pub over_quota: Vec<Bucket>,
    pub pulls: Vec<PullFacts>,
}

/// The pull of a bucket from another site.
#[derive(Clone, Debug)]
pub struct PullFacts {
    pub site: SiteName,
    pub bucket: Bucket,
    pub note: PullNote,
}

/// An index that is not built on all nodes that are up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnreadyIndex {
    pub bucket: Bucket,
    pub index: DeclaredIndex,
    pub state: BuildState,
}

/// A setting whose values differ between nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DifferingLimit {
    pub name: String,
    /// Each value with its nodes, the least first.
    pub values: Vec<(u64, Vec<NodeId>)>,
}

/// The group of an exact bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupFacts {
    pub bucket: Bucket,
    /// Most of its voters run.
    pub has_majority: bool,
    /// They run, but dead links keep them from electing a leader.
    pub is_cut_apart: bool,
    /// Its voters that are down.
    pub down: Vec<NodeId>,
    /// The nodes that have committed other writes than the leader.
    pub differing: Vec<NodeId>,
    /// The copies between which an operator has to choose.
    pub offers: Vec<OfferedCopy>,
    /// It refuses writes, because too few nodes have it.
    pub lacks_copies: bool,
    /// A member that runs lacks writes.
    pub is_catching_up: bool,
}

/// A copy of an exact bucket that an operator can choose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OfferedCopy {
    pub node: NodeId,
    pub revision: u64,
    pub keys: u64,
    pub is_damaged: bool,
}

/// A token that expires soon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpiringToken {
    pub id: TokenId,
    pub name: String,
    /// How long it is still valid.
    pub seconds: u64,
    /// Another token with its name is valid for longer.
    pub is_renewed: bool,
}

/// A node that is down.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Away {
    pub node: NodeId,
    /// For how long, where that is known.
    pub seconds: Option<u64>,
}

/// How many copies are live, over all tables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopiesLeft {
    /// How many partitions there are, each once a table.
    pub partitions: u32,
    /// Those that have too few live copies for a quorum.
    pub without_quorum: u32,
    /// Others that refuse writes, because too few of the nodes are up that will hold them after the change.
    pub blocked: u32,
    /// Others that refuse writes, because too few of the disks with their copies take any.
    pub unwritable: u32,
    /// The fewest live copies of a partition, and how many it should have.
    pub fewest: (u8, u8),
    /// Nodes that are down, of which each alone brings back all quorums.
    pub rescuers: Vec<NodeId>,
}

/// A change of the layout.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Change {
    pub joining: Vec<NodeId>,
    pub leaving: Vec<NodeId>,
    /// Nodes that are down and waited for.
    pub waits_for: Vec<NodeId>,
    /// The new layout is in effect, and nodes drop what they held before.
    pub is_ending: bool,
    /// The data is copied. `partitions_done` now counts the compared partitions.
    pub is_comparing: bool,
    pub partitions_done: u32,
    pub partitions_total: u32,
    pub bytes_moved: u64,
    pub eta_seconds: Option<u64>,
}
