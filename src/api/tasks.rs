//! `GET /v1/tasks`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::display_as_in_json;
use starling_types::NodeId;

/// A node's background tasks.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Tasks")]
pub struct TasksView<Name = &'static str> {
    /// The node that answers.
    pub node: NodeId,
    /// The recurring tasks, in the order in which they were started.
    pub tasks: Vec<TaskView<Name>>,
}

/// A recurring task. Nodes use a static string as the `Name`, and commands an owned one.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline, description = "One piece of recurring work")]
pub struct TaskView<Name = &'static str> {
    /// The task's name.
    pub name: Name,
    /// The state of a task.
    pub state: TaskState,
    /// How long the task has been in this state.
    pub since_seconds: f64,
    /// The task's progress, or the reason why it waits or has failed.
    pub detail: Option<String>,
}

/// The state of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum TaskState {
    /// It has nothing to do for now.
    Idle,
    /// The task is working.
    Running,
    /// The task is blocked.
    Waiting,
    /// The last run failed, and will be retried.
    Failed,
    /// A value from a later release.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

display_as_in_json!(TaskState);
