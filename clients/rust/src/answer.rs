//! What a node has said, and what that means for the request.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::Error;

/// A node that says so is to be left alone for a while.
const BUSY: [&str; 3] = ["overloaded", "not-ready", "too-many-connections"];

pub(crate) const NOT_UNIQUE: &str = "not-unique";
pub(crate) const INDEX_BUILDING: &str = "index-building";

/// Nodes ask for seconds. Whoever asks for more than this is no node.
const LONGEST_RETRY_AFTER_SECONDS: u64 = 86_400;

/// An answer of a node, read to its end.
#[derive(Clone)]
#[non_exhaustive]
pub struct Answer {
    /// The status.
    pub status: StatusCode,
    /// All headers.
    pub headers: HeaderMap,
    /// The body as it came.
    pub body: Bytes,
}

/// What nodes say of an error (RFC 9457).
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Problem {
    pub(crate) code: Option<String>,
    pub(crate) detail: Option<String>,
    pub(crate) index: Option<String>,
    pub(crate) request_id: Option<String>,
    pub(crate) maybe_applied: Option<bool>,
}

impl Answer {
    /// A header as text; `None` if it is missing, or none.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Reads a body of JSON.
    ///
    /// # Errors
    /// [`Error::Invalid`] if it is something else.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        serde_json::from_slice(&self.body).map_err(|error| {
            Error::Invalid(format!("the answer ({}) can't be read: {error}", self.status.as_u16()))
        })
    }

    /// The problem document; `None` if the answer is none. Proxies have JSON of their own, and know nothing of writes.
    pub(crate) fn problem(&self) -> Option<Problem> {
        self.header("starling-error")?;
        serde_json::from_slice(&self.body).ok()
    }

    /// In whole seconds. A date, which only others than nodes send, counts as none.
    pub(crate) fn retry_after(&self) -> Option<Duration> {
        let seconds: u64 = self.header("retry-after")?.trim().parse().ok()?;
        Some(Duration::from_secs(seconds.min(LONGEST_RETRY_AFTER_SECONDS)))
    }

    /// Whether the key holds nothing, as the store and nobody else has said.
    pub(crate) fn is_missing(&self) -> bool {
        self.status == StatusCode::NOT_FOUND && self.header("starling-error") == Some("not-found")
    }

    /// Whether the request was done. Siblings and a key that holds nothing are no errors.
    pub(crate) fn is_success(&self) -> bool {
        let is_done =
            [StatusCode::MULTIPLE_CHOICES, StatusCode::NOT_MODIFIED].contains(&self.status);
        self.status.is_success() || is_done || self.is_missing()
    }

    /// Whether the node wants to be left alone for a while.
    pub(crate) fn is_busy(&self) -> bool {
        let code = self.header("starling-error").map(str::to_owned);
        let code = || code.or_else(|| self.problem()?.code);
        self.status.as_u16() >= 400 && code().is_some_and(|code| BUSY.contains(&code.as_str()))
    }
}

/// Without the body and the headers, which may have values.
impl fmt::Debug for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Answer").field("status", &self.status).finish_non_exhaustive()
    }
}

/// Whether another node, or the same one a little later, may do what was answered so.
pub(crate) fn is_for_now(status: u16) -> bool {
    matches!(status, 408 | 429 | 500 | 502 | 503 | 504 | 507)
}
