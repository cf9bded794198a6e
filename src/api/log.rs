//! `/v1/log`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use starling_types::NodeId;

/// A node's log filter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Log")]
pub struct LogView {
    /// The node that responds.
    pub node: NodeId,
    /// The filter in effect.
    pub filter: String,
    /// The value of the setting `log.filter`. A restart or SIGHUP returns to it.
    pub configured: String,
}

/// A new filter for a node's log.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LogChange {
    /// A level such as `debug`, or a filter such as `info,starling::peer=debug`.
    pub filter: String,
}
