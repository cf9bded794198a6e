//! The verdict in `GET /v1/cluster`: whether all data is safe, and what to do.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::display_as_in_json;

/// Whether all data is safe, and what to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct VerdictView {
    /// The severity of a verdict.
    pub severity: Severity,
    /// The highest severity of all situations, including those in `also`.
    pub worst: Severity,
    /// A machine-readable name of the situation, such as `node-down`.
    pub code: String,
    /// Says whether data is safe, and then what to do.
    pub sentence: String,
    /// The facts behind the sentence.
    pub why: String,
    /// Possible actions, the best first.
    pub advice: Vec<AdviceView>,
    /// Other findings, the worst first.
    pub also: Vec<String>,
    /// Whether lost disks have cost a quorum, so that an operator has to accept the loss of their data.
    pub lost_disks: bool,
}

/// A suggested action.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct AdviceView {
    /// When the action applies, in a few words.
    pub label: String,
    /// The description of the action.
    pub text: String,
    /// The command that does it, if there is one. Words in capitals are to be filled in.
    pub command: Option<String>,
}

/// The severity of a verdict.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum Severity {
    /// All is well.
    Ok,
    /// Something is going on, and nobody has to do anything now.
    Info,
    /// Someone should do something.
    Warn,
    /// Data is at risk, or requests are refused.
    Bad,
    /// This node can't tell, or the value is from a later release.
    #[serde(other)]
    Unknown,
}

display_as_in_json!(Severity);
