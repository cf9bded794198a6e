//! Raw requests to endpoints that have no method of their own. They fail over between nodes like all other calls.

use std::time::Duration;

use bytes::Bytes;
use http::Method;
use serde::Serialize;
use serde_json::{Map, Value};

use super::awaited;
use super::builds::{read_properties, until_built};
use super::scope::Scope;
use crate::exact::to_json;
use crate::key::check_bucket;
use crate::network::connection::BodyLimit;
use crate::properties::{changes_nothing, indexes_in_state, to_patch};
use crate::sending::Outgoing;
use crate::sending::deadline::Deadline;
use crate::values::JSON;
use crate::{Answer, Error, Failure};

/// Calls that take the parameter `timeout`. Others refuse it.
const TAKING_TIMEOUT: [&str; 5] = ["/v1/kv/", "/v1/kv64/", "/v1/keys/", "/v1/index/", "/v1/batch"];
/// Calls that take an `Idempotency-Key`.
const OF_KEYS: [&str; 2] = ["/v1/kv/", "/v1/kv64/"];

/// A request; see [`Client::request`](crate::Client::request).
///
/// Siblings (300) and a missing key (404 `not-found`) are returned as responses, not errors. For an error status,
/// [`Error::answer`] has the response.
#[must_use = "it begins with `.await`"]
pub struct Request {
    scope: Scope,
    request: Result<Outgoing, Error>,
    /// Whether this is a `configure` call. Such a call waits for its indexes to be built. It also succeeds without the
    /// `admin` right if it changes nothing.
    is_configure: bool,
}

impl Request {
    pub(crate) fn new(scope: Scope, method: &str, path: String) -> Self {
        Self { scope, request: outgoing(method, &path), is_configure: false }
    }

    /// A change of the properties of the scope's bucket.
    pub(crate) fn configure(scope: Scope, properties: &impl Serialize) -> Self {
        let path = format!("/v1/buckets/{}", scope.bucket);
        // An invalid name could change the path.
        let patch = check_bucket(&scope.bucket).and_then(|()| to_patch(properties));
        let request = Self { is_configure: true, ..Self::new(scope, "PATCH", path) };
        match patch {
            Ok(patch) => request.json(&patch),
            Err(error) => request.with(|_| Err(error)),
        }
    }

    fn with(mut self, change: impl FnOnce(&mut Outgoing) -> Result<(), Error>) -> Self {
        self.request = self.request.and_then(|mut request| {
            change(&mut request)?;
            Ok(request)
        });
        self
    }

    /// Sends JSON.
    pub fn json<T: Serialize + ?Sized>(self, value: &T) -> Self {
        self.with(|request| {
            request.body = to_json(value)?.into();
            request.set("content-type", JSON)
        })
    }

    /// Sends raw bytes. Set their type with `.header("content-type", …)`.
    pub fn body(self, body: impl Into<Bytes>) -> Self {
        self.with(|request| {
            request.body = body.into();
            Ok(())
        })
    }

    /// Sets a header, replacing any earlier value.
    pub fn header(self, name: &str, value: &str) -> Self {
        self.with(|request| request.set(name, value))
    }

    /// Marks a POST as idempotent. Otherwise a POST whose response is lost is not retried.
    pub fn repeatable(self) -> Self {
        self.with(|request| {
            request.is_repeatable = true;
            Ok(())
        })
    }

    /// Gives up after trying each node once, instead of retrying until the timeout. A write whose response is lost is
    /// still retried a few times.
    pub fn once(self) -> Self {
        self.with(|request| {
            request.goes_once = true;
            Ok(())
        })
    }

    /// Leaves the body of a response empty if its `Content-Length` is greater. That bounds the memory of many requests.
    pub fn skip_body_above(self, bytes: u64) -> Self {
        self.with(|request| {
            request.body_limit = Some(BodyLimit(bytes));
            Ok(())
        })
    }

    /// The timeout of the whole call, including retries and waits. A request that all nodes must agree on may need more
    /// than the default 5 s.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.scope.options.timeout = timeout;
        self
    }

    async fn run(self) -> Result<Answer, Error> {
        let deadline = self.scope.options.deadline()?;
        let mut request = self.request?;
        let sent = self.scope.sender.send(&mut request, deadline).await;
        let patch = self.is_configure.then(|| serde_json::from_slice::<Value>(&request.body));
        let Some(Ok(Value::Object(patch))) = patch else { return sent };
        let answer = match sent {
            Err(Error::Refused(refusal)) if refusal.code.as_deref() == Some("forbidden") => {
                unchanged_properties(&self.scope, &patch, refusal, deadline).await?
            }
            sent => sent?,
        };
        let properties: Value = answer.json().unwrap_or_default();
        self.scope.sender.hints.log_once(properties["hint"].as_str());
        until_built(&self.scope, &patch, answer, deadline).await
    }
}

/// Reads the properties of a bucket, and returns them if the refused PATCH would have changed nothing.
///
/// The read may return stale properties, so it is only a fallback after the PATCH. If the client read first, stale
/// properties could make it skip a necessary PATCH.
async fn unchanged_properties(
    scope: &Scope,
    patch: &Map<String, Value>,
    mut refusal: Failure,
    deadline: Deadline,
) -> Result<Answer, Error> {
    let answer = read_properties(scope, deadline).await?;
    let current = answer.json()?;
    if let Some(index) = indexes_in_state(patch, &current, "failed").first() {
        refusal.message +=
            &format!(" (index {index} has failed, and only an admin can build it again)");
    } else if changes_nothing(patch, &current) {
        return Ok(answer);
    }
    Err(Error::Refused(refusal))
}

awaited!([] Request => 'static Answer);

fn outgoing(method: &str, target: &str) -> Result<Outgoing, Error> {
    let method = Method::from_bytes(method.to_ascii_uppercase().as_bytes())
        .map_err(|_| Error::Invalid(format!("{method:?} is not an HTTP method")))?;
    if !target.starts_with('/') || target.contains('#') {
        return Err(Error::Invalid(format!(
            "a path begins with a slash and has no #, such as /v1/cluster, not {target:?}"
        )));
    }
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let begins = |with: &[&str]| with.iter().any(|begin| path.starts_with(begin));
    let is_read = method.is_safe();
    let is_post = method == Method::POST;
    let query = if query.is_empty() { String::new() } else { format!("&{query}") };
    let takes_timeout = begins(&TAKING_TIMEOUT) && !query.contains("&timeout=");
    let mut request = Outgoing::new(method, path.into(), query);
    request.takes_timeout = takes_timeout;
    // A retried POST may be applied twice. An edit is safe to retry, because it gets an `Idempotency-Key`.
    request.is_repeatable = !is_post || begins(&OF_KEYS);
    if !is_read {
        request = request.writing();
        if begins(&OF_KEYS) {
            let id = request.write_id.clone().unwrap_or_default();
            request.set("idempotency-key", &id)?;
        }
    }
    Ok(request)
}
