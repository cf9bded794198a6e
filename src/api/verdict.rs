//! What `GET /v1/cluster` says first: is all data safe, and what is there to do?

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::display_as_in_json;

/// Whether all data is safe, and what to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct VerdictView {
    /// How much it matters.
    pub severity: Severity,
    /// The highest severity of all situations, including those in `also`.
    #[serde(default)]
    pub worst: Option<Severity>,
    /// Names the situation for programs, such as `node-down`.
    pub code: String,
    /// First whether data is safe, then what to do.
    pub sentence: String,
    /// The facts behind the sentence.
    pub why: String,
    /// What can be done, the best first.
    pub advice: Vec<AdviceView>,
    /// What else is worth knowing, the worst first.
    pub also: Vec<String>,
}

/// One thing that can be done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct AdviceView {
    /// When it is the right thing, in a few words.
    pub label: String,
    /// What to do.
    pub text: String,
    /// The command that does it, if there is one. Words in capitals are to be filled in.
    pub command: Option<String>,
}

/// How much a verdict matters.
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
    /// This node can't tell. Also what only a later release knows.
    #[serde(other)]
    Unknown,
}

display_as_in_json!(Severity);
