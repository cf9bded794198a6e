//! `GET /`, for programs.

use std::borrow::Cow;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The server's name and release, and links to the main routes.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Index {
    /// `starling`.
    pub name: Cow<'static, str>,
    /// The release that this node runs.
    pub version: Cow<'static, str>,
    /// The page that shows the cluster in a browser.
    pub ui: Cow<'static, str>,
    /// The description of the API.
    pub openapi: Cow<'static, str>,
    /// Where values are read and written.
    pub keys: Cow<'static, str>,
    /// The cluster, for programs.
    pub cluster: Cow<'static, str>,
    /// The node's metrics, for Prometheus.
    pub metrics: Cow<'static, str>,
}
