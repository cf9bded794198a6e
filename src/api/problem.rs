//! Errors as the API tells them (RFC 9457), and the pages about them.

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
    /// `/errors/<code>`, which can be read.
    #[serde(default)]
    pub r#type: Cow<'a, str>,
    /// A few words for people.
    #[serde(default)]
    pub title: Cow<'a, str>,
    /// The status of the answer.
    #[serde(default)]
    pub status: u16,
    /// What to do.
    pub detail: Cow<'a, str>,
    /// Names the error for programs.
    #[schemars(extend("enum" = code_names()))]
    pub code: Cow<'a, str>,
    /// Names the request in logs.
    #[serde(default)]
    pub request_id: Cow<'a, str>,
    /// With all errors of writes: whether it may be there all the same.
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
    /// Of an atomic batch whose condition failed: how many operations it has.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "usize")]
    pub failed: Option<usize>,
    /// Of such a batch: 412 for each operation whose condition failed, and 424 for the others.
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
    /// Which node.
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

/// What an error means, and what to do.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ErrorPage {
    /// Names the error for programs.
    pub code: Cow<'static, str>,
    /// The status it is answered with.
    pub status: u16,
    /// A few words for people.
    pub title: Cow<'static, str>,
    /// When it is answered.
    pub meaning: Cow<'static, str>,
    /// What the client can do.
    pub what_to_do: Cow<'static, str>,
}
