//! `GET /v1/cluster` and `GET /v1/cluster/ring`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::display_as_in_json;
use super::status::{CopiesView, StatusView};
use super::verdict::VerdictView;
use starling_protocol::cluster::TransitionPhase;
use starling_types::Bucket;
use starling_types::NodeId;

/// The cluster, as the responding node sees it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Cluster")]
pub struct ClusterView {
    /// 32 hex digits.
    pub cluster_id: String,
    /// How often the cluster was recovered by force.
    pub recovery: u64,
    /// The version of the cluster state.
    pub epoch: u64,
    /// The version of the layout, which assigns partitions to nodes.
    pub layout_version: u64,
    /// The default number of replicas.
    pub replication_factor: u8,
    /// How many partitions the ring has.
    pub partitions: u32,
    /// The responding node.
    pub this_node: NodeId,
    /// All nodes, sorted by id.
    pub nodes: Vec<NodeView>,
    /// The running transition.
    pub transition: Option<TransitionView>,
    /// Partitions with fewer replicas in the layout than the cluster's N, or than some bucket's N.
    pub under_replicated: u32,
    /// The feature level that all nodes support. It rises after an upgrade, and never falls.
    pub feature_level: u8,
    /// The pending upgrade, if the nodes' releases allow a higher feature level.
    pub upgrade: Option<UpgradeView>,
    /// Whether all data is safe, and what to do.
    pub verdict: Option<VerdictView>,
    /// How many live copies the partitions have, for the cluster's default replication factor.
    pub copies: Option<CopiesView>,
    /// Like `copies`, for each other replication factor that some bucket uses.
    pub bucket_copies: Vec<CopiesView>,
    /// The size limits of the responding node.
    pub limits: LimitsView,
    /// Whether only buckets with properties of their own take writes.
    pub declared_only: bool,
    /// How many drops of buckets have ended.
    pub finished_drops: u64,
    /// The last complete backup; null if the cluster knows of none.
    pub last_backup: Option<LastBackupView>,
    /// The histories that recorders have reported. `null` if there are none.
    pub history: Option<HistoryView>,
    /// The responding node's time, in RFC 3339 format. This clock decides when values expire.
    pub time: String,
}

/// A change of the cluster's properties. Absent ones stay as they are.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ClusterPatch {
    /// Whether only buckets with properties of their own take writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "bool")]
    pub declared_only: Option<bool>,
}

/// The age of the buckets' histories.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct HistoryView {
    /// How many buckets have a history.
    pub buckets: u64,
    /// The age of the latest moment that all of them can be restored to. After a restart of the nodes, it may be older.
    pub age_seconds: u64,
    /// The buckets whose history has stopped.
    pub stopped: Vec<Bucket>,
}

/// The last complete backup of a cluster.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct LastBackupView {
    /// When it ended, by a node's clock.
    #[schemars(extend("format" = "date-time"))]
    pub finished: String,
    /// How long ago that was.
    pub age_seconds: u64,
}

/// The size limits of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct LimitsView {
    /// The bytes of a value.
    pub max_value_bytes: u64,
    /// The number of siblings.
    pub max_siblings: u64,
    /// The bytes of all siblings together.
    pub max_siblings_bytes: u64,
}

/// An upgrade of the cluster that is not finished.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct UpgradeView {
    /// The feature level that it leads to.
    pub feature_level: u8,
    /// The oldest release that can run once it is finished.
    pub release_needed: String,
    /// The reason why the upgrade is waiting; null if not known yet.
    pub waiting_for: Option<String>,
    /// The seconds left to roll back to the previous release, once all nodes are upgraded.
    pub hold_seconds: Option<u64>,
    /// Nodes that can no longer be rolled back.
    pub without_way_back: Vec<NodeId>,
}

/// One node of the cluster.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct NodeView {
    /// The node's id.
    pub id: NodeId,
    /// The node's zone.
    pub zone: String,
    /// The address for clients, if known. A node announces it on first contact.
    pub http: Option<String>,
    /// Where peers reach it.
    pub peer: String,
    /// The node's weight.
    pub weight: f64,
    /// A node's state according to the failure detector.
    pub state: NodeState,
    /// Whether its process runs and does not serve yet. Its `state` may be `down` meanwhile.
    #[serde(default)]
    pub starting: bool,
    /// A node's role in the layout.
    pub role: NodeRole,
    /// How many partition replicas the node holds, summed over all replication factors.
    #[schemars(with = "u64")]
    pub vnodes: usize,
    /// The release that it runs, if known.
    pub software: Option<String>,
    /// When the responding node saw `state` change (RFC 3339); null if it has not changed.
    pub since: Option<String>,
    /// Whether every partition and exact bucket keeps its quorums if this node stops now. Nodes that are suspect,
    /// stopping, or slower than this one don't count.
    pub may_stop: bool,
    /// Why it may not stop, such as `node-2 is slow`; null if it may, or if no wait can change that.
    #[serde(default)]
    pub stop_waits_while: Option<String>,
    /// Whether its callers need a token: `off`, `warn` or `enforce`; null if not reported.
    pub auth: Option<String>,
    /// The last status that the node reported; null if there is none.
    pub status: Option<StatusView>,
    /// Whether it uses TLS on both ports; null if not reported.
    pub tls: Option<bool>,
}

/// A node's state according to the failure detector.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum NodeState {
    /// It answers.
    Up,
    /// It did not answer lately.
    Suspect,
    /// It has not answered for so long that requests are not sent to it.
    Down,
    /// A value from a later release.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

impl NodeState {
    /// As in JSON and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Suspect => "suspect",
            Self::Down => "down",
            Self::Unknown => "unknown",
        }
    }
}

/// A node's role in the layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum NodeRole {
    /// It holds replicas, and votes.
    Member,
    /// The node is receiving its replicas.
    Joining,
    /// The node is handing its replicas over.
    Leaving,
    /// The node has asked to join, and no applied plan includes it yet.
    Candidate,
    /// A value from a later release.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

/// A change of the layout that is under way.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct TransitionView {
    /// The layout version before the transition.
    pub from_layout: u64,
    /// The layout version after the transition.
    pub to_layout: u64,
    /// The phase of a transition.
    pub phase: PhaseView,
    /// Partitions that move.
    pub partitions_total: u32,
    /// Partitions that have moved.
    pub partitions_done: u32,
    /// Bytes moved so far.
    pub bytes_moved: u64,
    /// Estimated seconds that are left, at the present rate.
    pub eta_seconds: Option<u64>,
    /// The reasons why the transition is waiting.
    pub waiting_for: Vec<String>,
    /// The nodes of the layout after the transition.
    pub nodes: Vec<PlaceView>,
    /// The nodes that the transition does not wait for, because they were declared dead.
    pub dead: Vec<NodeId>,
}

/// A node's place in a layout.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct PlaceView {
    /// The node's id.
    pub id: NodeId,
    /// The node's zone.
    pub zone: String,
    /// The node's share of the data.
    pub weight: f64,
}

/// The phase of a transition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum PhaseView {
    /// New replicas copy the bulk of the data.
    Prepare,
    /// New replicas compare with the old ones.
    Switch,
    /// The new layout is in effect, and nodes delete the replicas that have moved away.
    Finish,
    /// A value from a later release.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

impl From<TransitionPhase> for PhaseView {
    fn from(phase: TransitionPhase) -> Self {
        match phase {
            TransitionPhase::Prepare => Self::Prepare,
            TransitionPhase::Switch => Self::Switch,
        }
    }
}

display_as_in_json!(NodeState, NodeRole, PhaseView);

/// The assignment of partitions to nodes, for one replication factor.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Ring")]
pub struct RingView {
    /// The version of the layout, which assigns partitions to nodes.
    pub layout_version: u64,
    /// In ring order.
    pub partitions: Vec<PartitionView>,
}

/// One partition of the ring.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct PartitionView {
    /// The partition's index.
    pub id: u32,
    /// The first token, 16 hex digits.
    pub start: String,
    /// The last token, 16 hex digits.
    pub end: String,
    /// The nodes that hold the partition, the primary first.
    pub replicas: Vec<NodeId>,
}
