//! A node's response, and its meaning for the request.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::Error;

/// Error codes after which the client prefers other nodes for a while.
const BUSY: [&str; 3] = ["overloaded", "not-ready", "too-many-connections"];

pub(crate) const NOT_UNIQUE: &str = "not-unique";
pub(crate) const HAS_SIBLINGS: &str = "has-siblings";
pub(crate) const INDEX_BUILDING: &str = "index-building";

/// Caps `Retry-After`. Nodes only ever send a few seconds.
const LONGEST_RETRY_AFTER_SECONDS: u64 = 86_400;

/// A node's response, with its whole body.
#[derive(Clone)]
#[non_exhaustive]
pub struct Answer {
    /// The HTTP status.
    pub status: StatusCode,
    /// All headers.
    pub headers: HeaderMap,
    /// The body as received.
    pub body: Bytes,
}

/// A problem document (RFC 9457).
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Problem {
    pub(crate) code: Option<String>,
    pub(crate) detail: Option<String>,
    pub(crate) field: Option<String>,
    pub(crate) index: Option<String>,
    pub(crate) request_id: Option<String>,
    pub(crate) maybe_applied: Option<bool>,
}

impl Answer {
    /// Returns a header's value, or `None` if it is missing or is not text.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Parses the body as JSON.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the body is not JSON of this type.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        serde_json::from_slice(&self.body).map_err(|error| {
            Error::Invalid(format!(
                "the response ({}) can't be read: {error}",
                self.status.as_u16()
            ))
        })
    }

    /// Returns the node's problem document, if any. A proxy's JSON is ignored, because a proxy does not know the
    /// outcome of a write.
    pub(crate) fn problem(&self) -> Option<Problem> {
        self.header("starling-error")?;
        serde_json::from_slice(&self.body).ok()
    }

    /// Parses `Retry-After` as whole seconds. Ignores a date, which nodes never send.
    pub(crate) fn retry_after(&self) -> Option<Duration> {
        let seconds: u64 = self.header("retry-after")?.trim().parse().ok()?;
        Some(Duration::from_secs(seconds.min(LONGEST_RETRY_AFTER_SECONDS)))
    }

    /// Whether a node reports a missing key. A proxy's 404 does not count.
    pub(crate) fn is_missing(&self) -> bool {
        self.status == StatusCode::NOT_FOUND && self.header("starling-error") == Some("not-found")
    }

    /// Whether the request succeeded. Siblings and a missing key count as success.
    pub(crate) fn is_success(&self) -> bool {
        let is_done =
            [StatusCode::MULTIPLE_CHOICES, StatusCode::NOT_MODIFIED].contains(&self.status);
        self.status.is_success() || is_done || self.is_missing()
    }

    /// Whether stored data kept a write from being applied. Programs act on that, or write again.
    pub(crate) fn is_about_stored_data(&self) -> bool {
        self.status == StatusCode::PRECONDITION_FAILED
            || self.is_missing()
            || matches!(self.header("starling-error"), Some(NOT_UNIQUE | HAS_SIBLINGS))
    }

    /// Whether the node is overloaded or not ready, so that the client should prefer other nodes for a while.
    pub(crate) fn is_busy(&self) -> bool {
        let code = self.header("starling-error").map(str::to_owned);
        let code = || code.or_else(|| self.problem()?.code);
        self.status.as_u16() >= 400 && code().is_some_and(|code| BUSY.contains(&code.as_str()))
    }
}

/// Omits the body and the headers, which may contain user data.
impl fmt::Debug for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Answer").field("status", &self.status).finish_non_exhaustive()
    }
}

/// Whether the status is transient, so that a retry may succeed later or on another node.
pub(crate) fn is_for_now(status: u16) -> bool {
    matches!(status, 408 | 429 | 500 | 502 | 503 | 504 | 507)
}
