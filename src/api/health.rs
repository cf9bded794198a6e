//! `GET /healthz` and `GET /readyz`.

use std::borrow::Cow;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The response to a successful health check.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    /// `ok` or `ready`.
    pub status: Cow<'static, str>,
}
