//! A request that can be sent to any node.

use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, HOST};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri};
use http_body_util::Full;
use tokio::time::Instant;

use super::pace::Work;
use crate::Error;
use crate::network::address::Address;
use crate::network::connection::BodyLimit;

/// The timeout sent to the node, as a percentage of the client's timeout for the attempt. It is shorter, so that the
/// node's error arrives before the client gives up.
const NODES_PART: u128 = 90;
/// The longest timeout that nodes accept.
const MOST_NODE_MILLIS: u128 = 60_000;

/// A request, and whether a failed attempt may have applied it.
#[derive(Clone, Debug)]
pub(crate) struct Outgoing {
    pub(crate) method: Method,
    /// Percent-encoded.
    pub(crate) path: String,
    /// Percent-encoded, with a `&` before each parameter.
    pub(crate) query: String,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    /// Identifies a write in the nodes' logs. `None` for a read.
    pub(crate) write_id: Option<String>,
    /// Whether the endpoint accepts the `timeout` parameter.
    pub(crate) takes_timeout: bool,
    /// Whether the request is idempotent.
    pub(crate) is_repeatable: bool,
    /// Whether to give up after trying each node once.
    pub(crate) goes_once: bool,
    pub(crate) is_in_doubt: bool,
    pub(crate) failed_tries: u32,
    /// Whether the request is an edit, which needs a [`Self::sender_name`]. The name is assigned only once a connection
    /// slot is free, so that queued edits don't use up names.
    pub(crate) needs_sender: bool,
    pub(crate) sender_name: Option<String>,
    /// Until when a node may wait for a change before it responds.
    pub(crate) waits_until: Option<Instant>,
    pub(crate) body_limit: Option<BodyLimit>,
    /// `None` if the request's time says nothing about a node.
    pub(crate) work: Option<Work>,
}

impl Outgoing {
    pub(crate) fn new(method: Method, path: String, query: String) -> Self {
        Self {
            method,
            path,
            query,
            headers: HeaderMap::new(),
            body: Bytes::new(),
            write_id: None,
            takes_timeout: true,
            is_repeatable: true,
            goes_once: false,
            is_in_doubt: false,
            failed_tries: 0,
            needs_sender: false,
            sender_name: None,
            waits_until: None,
            body_limit: None,
            work: None,
        }
    }

    pub(crate) const fn timed_as(mut self, work: Work) -> Self {
        self.work = Some(work);
        self
    }

    /// Marks the request as a write, and gives it a request id.
    pub(crate) fn writing(mut self) -> Self {
        let id = new_write_id();
        self.headers.insert("starling-request-id", hex_value(&id));
        self.write_id = Some(id);
        self
    }

    /// Sets a header.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the name or the value is not valid in a header.
    pub(crate) fn set(&mut self, name: &str, value: &str) -> Result<(), Error> {
        let wrong = || Error::Invalid(format!("the header {name:?} can't be sent"));
        let header = HeaderName::try_from(name).map_err(|_| wrong())?;
        // Allow non-ASCII text: nodes store `Starling-Meta-` headers unchanged.
        let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| wrong())?;
        self.headers.insert(header, value);
        Ok(())
    }

    /// Builds the HTTP request of one attempt, including its wait for a change and its timeout.
    pub(crate) fn to_http(
        &self,
        to: &Address,
        general: &HeaderMap,
        wait: Duration,
        time: Duration,
    ) -> Result<http::Request<Full<Bytes>>, Error> {
        let query = if self.takes_timeout {
            let node_millis = (time.as_millis() * NODES_PART / 100).clamp(1, MOST_NODE_MILLIS);
            match wait.as_micros().div_ceil(1_000) {
                0 => format!("?timeout={node_millis}ms{}", self.query),
                wait => format!("?timeout={node_millis}ms&wait={wait}ms{}", self.query),
            }
        } else {
            self.query.replacen('&', "?", 1)
        };
        let target = format!("{}{}{query}", to.path, self.path);
        let target = PathAndQuery::try_from(target).map_err(|error| {
            Error::Invalid(format!("{:?} is not a valid path, encode it: {error}", self.path))
        })?;
        let mut request = http::Request::new(Full::new(self.body.clone()));
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = Uri::from(target);
        if let Some(limit) = self.body_limit {
            request.extensions_mut().insert(limit);
        }
        let headers = request.headers_mut();
        headers.insert(HOST, to.host_header.clone());
        headers.extend(general.clone());
        headers.extend(self.headers.clone());
        if self.body.is_empty() && matches!(self.method, Method::PUT | Method::POST | Method::PATCH)
        {
            headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
        Ok(request)
    }
}

/// Creates the id that makes a write safe to retry. Uses the operating system's randomness, because an in-process
/// generator would repeat its ids in a forked child.
pub(crate) fn new_write_id() -> String {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("the system has random numbers");
    format!("{:032x}", u128::from_ne_bytes(bytes))
}

pub(crate) fn hex_value(id: &str) -> HeaderValue {
    HeaderValue::from_bytes(id.as_bytes()).expect("hex digits can be sent")
}
