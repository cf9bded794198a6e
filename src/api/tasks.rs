//! `GET /v1/tasks`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::display_as_in_json;
use starling_types::NodeId;

/// What a node does beside requests.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Tasks")]
pub struct TasksView<Name = &'static str> {
    /// The node that answers.
    pub node: NodeId,
    /// Its recurring work, in the order in which it was started.
    pub tasks: Vec<TaskView<Name>>,
}

/// One piece of recurring work. A node has a constant as the `Name`; commands take any text.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline, description = "One piece of recurring work")]
pub struct TaskView<Name = &'static str> {
    /// Its name.
    pub name: Name,
    /// Its state.
    pub state: TaskState,
    /// For how long it has been so.
    pub since_seconds: f64,
    /// How far it is, what it waits for, or why it failed.
    pub detail: Option<String>,
}

/// How a piece of recurring work stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum TaskState {
    /// It has nothing to do for now.
    Idle,
    /// It does something.
    Running,
    /// It can't go on without something.
    Waiting,
    /// It is tried again.
    Failed,
    /// Only a later release knows it.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

display_as_in_json!(TaskState);
