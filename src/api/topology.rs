//! `POST /v1/cluster/plan`, `apply`, `abort`, `recover` and `upgrade`.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use starling_types::{NodeId, Weight, Zone};

/// A change of the layout; all of it is done in one transition.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "LayoutChange")]
pub struct ChangeRequest {
    /// Nodes to add. A node that `replace` also lists takes over from the node that it replaces.
    pub join: Vec<JoinRequest>,
    /// Nodes to remove.
    #[schemars(with = "Vec<NodeId>")]
    pub leave: BTreeSet<NodeId>,
    /// Nodes to remove, each with the name of its replacement.
    pub replace: BTreeMap<NodeId, NodeId>,
    /// Nodes whose process will never run again.
    #[schemars(with = "Vec<NodeId>")]
    pub dead: BTreeSet<NodeId>,
    /// New weights of nodes.
    pub weight: BTreeMap<NodeId, Weight>,
    /// New zones of nodes.
    pub zone: BTreeMap<NodeId, Zone>,
    /// Whether to give up partitions with too few surviving holders.
    pub accept_loss: bool,
    /// The change begins only if the cluster state still has this epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub epoch: Option<u64>,
}

/// A node to add.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub struct JoinRequest {
    /// The node's id.
    pub id: NodeId,
    /// `host:port` of its peer port. Required unless the node is listed as a candidate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub peer: Option<String>,
    /// The node's zone; by default the one that it reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Zone")]
    pub zone: Option<Zone>,
    /// The node's weight; by default the one that it reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Weight")]
    pub weight: Option<Weight>,
}

/// The data that a change of the layout would move.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Plan")]
pub struct PlanView {
    /// The epoch that it was made for.
    pub epoch: u64,
    /// The transfers of each node. Nodes without transfers are left out.
    pub moves: Vec<MoveView>,
    /// How evenly the partitions are spread.
    pub balance: BalanceView,
    /// Desirable properties that the layout will lack.
    pub violations: Vec<String>,
    /// Estimated seconds that it takes, at the configured rate.
    pub eta_seconds: u64,
    /// Estimated seconds that it takes if busy clients slow it to `streaming.min_bytes_per_second`; null without a minimum.
    #[serde(default)]
    pub min_rate_eta_seconds: Option<u64>,
}

impl PlanView {
    /// A plan that moves nothing.
    pub const fn empty(epoch: u64) -> Self {
        let balance = BalanceView { before: 1.0, after: 1.0 };
        Self {
            epoch,
            moves: Vec::new(),
            balance,
            violations: Vec::new(),
            eta_seconds: 0,
            min_rate_eta_seconds: Some(0),
        }
    }
}

/// The data that one node receives and sends. Bytes are estimates.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct MoveView {
    /// The node.
    pub node: NodeId,
    /// Replicas of partitions that it receives.
    pub vnodes_in: u32,
    /// Replicas of partitions that it sends to other nodes.
    pub vnodes_out: u32,
    /// Bytes that it receives.
    pub bytes_in: u64,
    /// Bytes that it sends to other nodes.
    pub bytes_out: u64,
}

impl MoveView {
    /// A node that moves nothing yet.
    pub const fn of(node: NodeId) -> Self {
        Self { node, vnodes_in: 0, vnodes_out: 0, bytes_in: 0, bytes_out: 0 }
    }
}

/// The largest ratio of a node's share to its ideal share, before and after; 1 is perfect.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct BalanceView {
    /// Now.
    pub before: f64,
    /// Afterwards.
    pub after: f64,
}

/// A forced recovery. Every node of the cluster must be listed exactly once.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Recovery")]
pub struct RecoverRequest {
    /// Nodes that stay in the cluster.
    #[schemars(with = "Vec<NodeId>")]
    pub survivors: BTreeSet<NodeId>,
    /// Nodes that are gone for good.
    #[schemars(with = "Vec<NodeId>")]
    pub lost: BTreeSet<NodeId>,
}

/// The result of `POST /v1/cluster/upgrade`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Upgraded {
    /// The cluster's feature level now.
    pub feature_level: u8,
}

/// The call was accepted, and has nothing to return.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Accepted {}
