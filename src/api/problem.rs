//! Error responses (RFC 9457), and the pages that explain them.

use std::borrow::Cow;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::batch::FailedOperation;
use super::codes::ABOUT;
use starling_protocol::operation::{ReplicaOutcome, ReplicaReport};
use starling_types::NodeId;

/// Why a request was not done: a problem document (RFC 9457).
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Problem<'a> {
    /// `/errors/<code>`, the page that explains the error.
    #[serde(default)]
    pub r#type: Cow<'a, str>,
    /// A short, human-readable summary.
    #[serde(default)]
    pub title: Cow<'a, str>,
    /// The HTTP status.
    #[serde(default)]
    pub status: u16,
    /// The cause of the error, and how to fix it.
    pub detail: Cow<'a, str>,
    /// The machine-readable error code.
    #[schemars(extend("enum" = code_names()))]
    pub code: Cow<'a, str>,
    /// Names the request in logs.
    #[serde(default)]
    pub request_id: Cow<'a, str>,
    /// For writes: whether the write may have been applied despite the error.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "bool")]
    pub maybe_applied: Option<bool>,
    /// How many replicas the level needs.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u8")]
    pub required: Option<u8>,
    /// How many replicas have answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u8")]
    pub acknowledged: Option<u8>,
    /// Each replica of the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<ReplicaView>")]
    pub replicas: Option<Vec<ReplicaView>>,
    /// With `not-unique`: the index that has refused the write.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub index: Option<Cow<'a, str>>,
    /// With `precondition-failed`: the field whose `expect` or bound has failed. In an atomic batch, that of the first failed operation.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub field: Option<Cow<'a, str>>,
    /// For an atomic batch whose condition failed: the number of its operations.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "usize")]
    pub failed: Option<usize>,
    /// For such a batch: 412 for each operation whose condition failed, and 424 for the others.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<FailedOperation<'_>>")]
    pub results: Option<Vec<FailedOperation<'a>>>,
}

fn code_names() -> Vec<&'static str> {
    ABOUT.iter().map(|about| about.name).collect()
}

/// One replica's part in a request that failed.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ReplicaView {
    /// The node's id.
    pub node: NodeId,
    /// How it answered.
    #[schemars(with = "ReplicaOutcome")]
    pub outcome: String,
}

impl From<&ReplicaReport> for ReplicaView {
    fn from(ReplicaReport { node, outcome }: &ReplicaReport) -> Self {
        Self { node: node.clone(), outcome: outcome.to_string() }
    }
}

/// The explanation of an error code.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ErrorPage {
    /// The machine-readable error code.
    pub code: Cow<'static, str>,
    /// The HTTP status.
    pub status: u16,
    /// A short, human-readable summary.
    pub title: Cow<'static, str>,
    /// When the error occurs.
    pub meaning: Cow<'static, str>,
    /// Advice for the client.
    pub what_to_do: Cow<'static, str>,
}
