//! Operations on many keys in one request, some of which may have to be repeated.

use std::collections::HashSet;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use http::{Method, StatusCode};
use serde::Deserialize;

use crate::answer::{NOT_UNIQUE, is_for_now};
use crate::content::Content;
use crate::entry::Listed;
use crate::sending::pace::Work;
use crate::sending::request::new_write_id;
use crate::sending::{Outgoing, Refusal};
use crate::session::SessionTurn;
use crate::values::JSON;
use crate::{Answer, Error, Failure, Key, Ttl};

const MOST_OPERATIONS: usize = 1_000;
const MOST_BYTES: usize = 16 << 20;
const HEAD: &[u8] = b"{\"operations\":[";
const TAIL: &[u8] = b"]}";

/// An operation on one key, and its latest result.
pub(super) struct Operation {
    pub(super) key: Key,
    body: Vec<u8>,
    pub(super) is_in_doubt: bool,
    pub(super) result: Listed,
    pub(super) error: Option<Error>,
}

/// The kind of an operation in a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Get,
    Put,
    Edit,
    Delete,
}

impl Operation {
    pub(super) fn new(
        action: Action,
        bucket: &str,
        key: Key,
        content: Option<&Content>,
        ttl: Option<Ttl>,
    ) -> Result<Self, Error> {
        let id = (action != Action::Get).then(|| ("idempotency_key", new_write_id()));
        let fields = id.into_iter().chain(ttl.map(|ttl| ("ttl", ttl.to_string())));
        let body = operation_json(action, bucket, &key, fields, content)?;
        Ok(Self { key, body, is_in_doubt: false, result: Listed::default(), error: None })
    }

    /// Records a result. Returns whether it is final, so that no retry is needed.
    fn take(&mut self, result: Listed) -> bool {
        self.is_in_doubt |= result.maybe_applied.unwrap_or(false);
        let is_open = is_for_now(result.status);
        let is_missing = result.code.as_deref() == Some("not-found");
        if result.status >= 400 && !is_open && !is_missing {
            let failure = self.failure(&result, Failure::default());
            self.error = Some(match result.code.as_deref() {
                Some(NOT_UNIQUE) => Error::not_unique(result.index.clone(), failure),
                _ => Error::Refused(failure),
            });
        }
        self.result = result;
        !is_open
    }

    /// Whether a node has rejected the operation because its value is too large.
    pub(super) fn is_too_large(&self) -> bool {
        self.result.status == StatusCode::PAYLOAD_TOO_LARGE
    }

    /// Fails the operation because its batch request failed with `error`. If an earlier response had an error for this
    /// operation, uses that error's more specific message and code.
    pub(super) fn give_up(&mut self, error: &Error) {
        let of_request = match error {
            Error::Unavailable(failure) | Error::MaybeWritten(failure) => failure.clone(),
            _ if !self.is_in_doubt => {
                self.error = Some(error.clone());
                return;
            }
            _ => Failure { message: error.to_string(), ..Failure::default() },
        };
        let failure = self.failure(&self.result, of_request);
        self.error = Some(if self.is_in_doubt {
            Error::MaybeWritten(failure)
        } else {
            Error::Unavailable(failure)
        });
    }

    fn failure(&self, result: &Listed, of_request: Failure) -> Failure {
        Failure {
            message: result.detail.clone().unwrap_or(of_request.message),
            code: result.code.clone().or(of_request.code),
            maybe_applied: self.is_in_doubt,
            ..of_request
        }
    }
}

/// Encodes an operation as JSON. `fields` are additional string members.
pub(super) fn operation_json(
    action: Action,
    bucket: &str,
    key: &Key,
    fields: impl Iterator<Item = (&'static str, String)>,
    content: Option<&Content>,
) -> Result<Vec<u8>, Error> {
    key.check()?;
    let method = match action {
        Action::Get => "GET",
        Action::Put => "PUT",
        Action::Edit => "POST",
        Action::Delete => "DELETE",
    };
    let name = match key.as_str() {
        Some(text) => format!("\"key\":{}", serde_json::Value::from(text)),
        None => format!("\"key64\":\"{}\"", URL_SAFE_NO_PAD.encode(key)),
    };
    let mut body = format!("{{\"method\":\"{method}\",\"bucket\":\"{bucket}\",{name}");
    for (name, text) in fields {
        body += &format!(",\"{name}\":{}", serde_json::Value::from(text));
    }
    let mut body = body.into_bytes();
    if let Some(Content { data, content_type, is_json, meta, .. }) = content {
        if !meta.is_empty() {
            body.extend_from_slice(format!(",\"meta\":{}", serde_json::json!(meta)).as_bytes());
        }
        if *is_json {
            body.extend_from_slice(b",\"json\":");
            body.extend_from_slice(data);
        } else {
            let value = STANDARD.encode(data);
            let content_type = serde_json::Value::from(&**content_type);
            let value = format!(",\"value\":\"{value}\",\"content_type\":{content_type}");
            body.extend_from_slice(value.as_bytes());
        }
    }
    body.push(b'}');
    Ok(body)
}

/// Joins JSON operations with commas. In a session, each operation also gets the session token of its key.
pub(super) fn joined<'a>(
    operations: impl Iterator<Item = &'a [u8]>,
    turn: Option<&SessionTurn<'_>>,
) -> Vec<u8> {
    let mut tokens = turn.into_iter().flat_map(|turn| &turn.tokens);
    let mut json = Vec::new();
    for operation in operations {
        json.extend_from_slice(operation);
        if let Some(token) = tokens.next() {
            json.pop();
            json.extend(format!(",\"session\":{}}}", serde_json::json!(token)).into_bytes());
        }
        json.push(b',');
    }
    json.pop();
    json
}

/// Builds the batch request.
pub(super) fn request_of(
    operations: &[Operation],
    query: &str,
    action: Action,
    turn: Option<&SessionTurn<'_>>,
) -> Result<Outgoing, Error> {
    let request = Outgoing::new(Method::POST, "/v1/batch".into(), query.into());
    let mut request = if action == Action::Get {
        request.timed_as(Work::GetMany)
    } else {
        request.writing().timed_as(Work::WriteMany)
    };
    let bodies = operations.iter().map(|operation| &*operation.body);
    request.body = [HEAD, &joined(bodies, turn), TAIL].concat().into();
    request.set("content-type", JSON)?;
    Ok(request)
}

/// The body of a batch response.
#[derive(Deserialize)]
struct Results {
    results: Vec<Listed>,
}

/// The results in a response. Empty if the response does not come from a node.
pub(super) fn results_of(answer: &Answer) -> Vec<Listed> {
    answer.json().map_or_else(|_| Vec::new(), |Results { results }| results)
}

/// Records the results of a response. `is_in_doubt` means that an earlier attempt may have been applied. If no result
/// is final, returns the reason for a retry.
pub(super) fn take_results(
    operations: &mut [Operation],
    answer: &Answer,
    is_in_doubt: bool,
) -> Option<Refusal> {
    let results = results_of(answer);
    if results.len() != operations.len() {
        let reason = format!("{} results for {} operations", results.len(), operations.len());
        return Some(Refusal { reason, maybe_applied: true, ..Refusal::default() });
    }
    let mut is_settled = false;
    for (operation, result) in operations.iter_mut().zip(results) {
        operation.is_in_doubt |= is_in_doubt;
        is_settled |= operation.take(result);
    }
    if is_settled {
        return None;
    }
    let waits = operations.iter().filter_map(|operation| operation.result.retry_after);
    let first = operations.first().map(|operation| &operation.result);
    let detail = first.and_then(|result| result.detail.clone()).unwrap_or_default();
    Some(Refusal {
        reason: format!("{}, {detail}", first.map_or(0, |result| result.status)),
        // Each operation tracks whether it may have been applied.
        maybe_applied: false,
        retry_after: waits.min().map(|seconds| Duration::from_secs(seconds.into())),
        answer: None,
        silence: None,
    })
}

/// Moves the operations with a final result to `done`, and returns those that need a retry.
pub(super) fn still_open(operations: Vec<Operation>, done: &mut Vec<Operation>) -> Vec<Operation> {
    let is_open =
        |operation: &Operation| operation.result.status == 0 || is_for_now(operation.result.status);
    let (open, ended): (Vec<_>, Vec<_>) = operations.into_iter().partition(is_open);
    done.extend(ended);
    open
}

/// Divides operations so that each request is within the limits and has no key twice.
///
/// If two operations on one key shared a request, retrying only one could reorder them.
pub(super) struct Chunks<I> {
    operations: I,
    most_bytes: usize,
    /// The first operation of the next chunk.
    carried: Option<Operation>,
}

impl<I: Iterator<Item = Result<Operation, Error>>> Chunks<I> {
    pub(super) fn new(operations: I, is_in_session: bool) -> Self {
        // Leave room for the session tokens, which are added later. A token grows with its key's number of siblings.
        let most_bytes = if is_in_session { MOST_BYTES / 2 } else { MOST_BYTES };
        Self { operations, most_bytes, carried: None }
    }

    /// The operations of the next request; none after the last one.
    pub(super) fn next(&mut self) -> Result<Vec<Operation>, Error> {
        let mut chunk = Vec::new();
        let mut keys = HashSet::new();
        let mut size = HEAD.len() + TAIL.len();
        while let Some(next) = self.carried.take().map(Ok).or_else(|| self.operations.next()) {
            let next = next?;
            let more = next.body.len() + 1;
            let is_full = chunk.len() == MOST_OPERATIONS || size + more > self.most_bytes;
            if !chunk.is_empty() && (is_full || keys.contains(&next.key)) {
                self.carried = Some(next);
                break;
            }
            size += more;
            keys.insert(next.key.clone());
            chunk.push(next);
        }
        Ok(chunk)
    }
}
