//! One client. It performs operations on a connection, and reconnects when the connection breaks.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rand::rngs::StdRng;
use serde::Deserialize;
use tokio::time::timeout;

use super::answer::Response;
use super::connection::Connection;
use super::request::{Requests, Target};
use super::values::{Values, WrongValue};
use super::workload::Operation;

/// The result of a successful operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestOutcome {
    Done,
    /// The key has several values.
    Siblings,
    /// The key has no value.
    Missing,
}

/// The reason why an operation failed. Failures are counted by message, so the messages are short.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// The HTTP status and the error code.
    #[error("{0} {1}")]
    Refused(u16, String),
    /// The request timed out.
    #[error("no answer")]
    NoAnswer,
    /// There is no connection, or it broke.
    #[error("connection: {0}")]
    Connection(io::ErrorKind),
    /// The response is malformed.
    #[error("unreadable answer")]
    Unreadable,
    /// The value that was read is wrong.
    #[error("wrong value: {0}")]
    Wrong(#[from] WrongValue),
}

impl Failure {
    /// Whether a retry may succeed: the node is busy or not ready, or too few replicas responded. A retry may store the
    /// write a second time on some replicas.
    pub(super) fn is_for_now(&self) -> bool {
        matches!(self, Self::Refused(429 | 503, _))
    }

    /// Whether the connection must be opened again.
    fn breaks_connection(&self) -> bool {
        matches!(self, Self::NoAnswer | Self::Connection(_) | Self::Unreadable)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::InvalidData => Self::Unreadable,
            kind => Self::Connection(kind),
        }
    }
}

/// The settings of a session.
#[derive(Clone, Debug)]
pub(super) struct Purpose {
    pub nodes: Arc<[SocketAddr]>,
    pub target: Target,
    pub values: Arc<Values>,
    /// Whether each value that is read is checked.
    pub is_verifying: bool,
    /// The response timeout.
    pub patience: Duration,
}

#[derive(Debug)]
pub(super) struct Session {
    purpose: Purpose,
    node: usize,
    requests: Requests,
    connection: Option<Connection>,
    context: Vec<u8>,
}

impl Session {
    /// Creates client `number`. Clients are assigned to nodes round-robin.
    pub(crate) fn new(purpose: Purpose, number: usize) -> Self {
        let node = number % purpose.nodes.len();
        let requests = Requests::new(&purpose.target, purpose.nodes[node]);
        Self { purpose, node, requests, connection: None, context: Vec::new() }
    }

    /// Performs an operation; opens the connection first if there is none.
    pub(crate) async fn perform(
        &mut self,
        operation: Operation,
        key: u64,
        rng: &mut StdRng,
    ) -> Result<RequestOutcome, Failure> {
        let done = timeout(self.purpose.patience, self.attempt(operation, key, rng)).await;
        let done = done.unwrap_or(Err(Failure::NoAnswer));
        let is_over = self.connection.as_ref().is_none_or(Connection::is_over);
        if is_over || done.as_ref().is_err_and(Failure::breaks_connection) {
            self.connection = None;
        }
        if done.as_ref().is_err_and(Failure::breaks_connection) {
            self.turn_to_next();
        }
        done
    }

    /// Fails over to the next node, as a client library would.
    fn turn_to_next(&mut self) {
        self.node = (self.node + 1) % self.purpose.nodes.len();
        self.requests = Requests::new(&self.purpose.target, self.purpose.nodes[self.node]);
    }

    /// The node that this session currently uses.
    pub(crate) fn node(&self) -> SocketAddr {
        self.purpose.nodes[self.node]
    }

    /// Opens the connection, so that the first request does not pay for it.
    pub(crate) async fn connect(&mut self) -> io::Result<()> {
        if self.connection.is_none() {
            let node = self.purpose.nodes[self.node];
            self.connection = Some(Connection::open_with(&self.purpose.target.access, node).await?);
        }
        Ok(())
    }

    async fn attempt(
        &mut self,
        operation: Operation,
        key: u64,
        rng: &mut StdRng,
    ) -> Result<RequestOutcome, Failure> {
        match operation {
            Operation::Read => self.read(key).await,
            Operation::Write | Operation::Insert => self.write(key, rng, false).await,
            Operation::Batch | Operation::InsertBatch => self.write_batch(key, rng).await,
            Operation::BatchRead => self.read_batch(key).await,
            Operation::List => self.list(key).await,
            Operation::Increment => self.increment(key).await,
            Operation::ReadModifyWrite => {
                let found = self.read(key).await?;
                self.write(key, rng, true).await?;
                Ok(found)
            }
        }
    }

    async fn read(&mut self, key: u64) -> Result<RequestOutcome, Failure> {
        self.connect().await?;
        let connection = self.connection.as_mut().ok_or(Failure::Unreadable)?;
        let answer = connection.exchange(self.requests.read(key)).await?;
        self.context.clear();
        self.context.extend_from_slice(answer.context);
        let checker = self.purpose.is_verifying.then_some(&*self.purpose.values);
        match answer.status {
            200 => {
                checker.map_or(Ok(()), |values| values.check(key, answer.body))?;
                Ok(RequestOutcome::Done)
            }
            300 => {
                checker.map_or(Ok(()), |values| check_siblings(values, key, answer.body))?;
                Ok(RequestOutcome::Siblings)
            }
            404 if answer.error == b"not-found" => Ok(RequestOutcome::Missing),
            _ => Err(refusal(&answer)),
        }
    }

    async fn increment(&mut self, key: u64) -> Result<RequestOutcome, Failure> {
        self.connect().await?;
        let connection = self.connection.as_mut().ok_or(Failure::Unreadable)?;
        let answer = connection.exchange(self.requests.increment(key)).await?;
        if answer.status == 200 { Ok(RequestOutcome::Done) } else { Err(refusal(&answer)) }
    }

    async fn write(
        &mut self,
        key: u64,
        rng: &mut StdRng,
        has_read: bool,
    ) -> Result<RequestOutcome, Failure> {
        self.connect().await?;
        let connection = self.connection.as_mut().ok_or(Failure::Unreadable)?;
        let context = has_read.then_some(self.context.as_slice());
        let request = self.requests.write(key, &self.purpose.values, rng, context);
        let answer = connection.exchange(request).await?;
        match answer.status {
            200..300 => Ok(RequestOutcome::Done),
            _ => Err(refusal(&answer)),
        }
    }
}

impl Session {
    async fn write_batch(
        &mut self,
        first: u64,
        rng: &mut StdRng,
    ) -> Result<RequestOutcome, Failure> {
        self.connect().await?;
        let connection = self.connection.as_mut().ok_or(Failure::Unreadable)?;
        let request = self.requests.write_batch(first, &self.purpose.values, rng);
        outcome_of_batch(&connection.exchange(request).await?)
    }

    async fn read_batch(&mut self, first: u64) -> Result<RequestOutcome, Failure> {
        self.connect().await?;
        let connection = self.connection.as_mut().ok_or(Failure::Unreadable)?;
        let answer = connection.exchange(self.requests.read_batch(first)).await?;
        if self.purpose.is_verifying && answer.status == 200 {
            check_batch(&self.purpose.values, first, answer.body)?;
        }
        outcome_of_batch(&answer)
    }

    async fn list(&mut self, first: u64) -> Result<RequestOutcome, Failure> {
        self.connect().await?;
        let connection = self.connection.as_mut().ok_or(Failure::Unreadable)?;
        let answer = connection.exchange(self.requests.list(first)).await?;
        match answer.status {
            200 if answer.body.starts_with(b"{\"keys\":[{") => Ok(RequestOutcome::Done),
            200 => Ok(RequestOutcome::Missing),
            _ => Err(refusal(&answer)),
        }
    }
}

/// The outcome of a batch. If operations failed, returns the first permanent failure, or the first failure if all can
/// be retried.
fn outcome_of_batch(answer: &Response<'_>) -> Result<RequestOutcome, Failure> {
    if answer.status != 200 {
        return Err(refusal(answer));
    }
    if answer.body.starts_with(b"{\"failed\":0,") {
        return Ok(RequestOutcome::Done);
    }
    let found: Batch = serde_json::from_slice(answer.body).map_err(|_| Failure::Unreadable)?;
    let is_missing = |one: &OneOfBatch| one.status == 404 && one.code == "not-found";
    let failed = found.results.into_iter().filter(|one| one.status >= 400 && !is_missing(one));
    let failures = failed.map(|one| Failure::Refused(one.status, one.code));
    let worst = failures.reduce(|worst, next| {
        let is_worse = worst.is_for_now() && !next.is_for_now();
        if is_worse { next } else { worst }
    });
    worst.map_or(Ok(RequestOutcome::Missing), Err)
}

/// The fields of a batch response that are needed to check values.
#[derive(Deserialize)]
struct FoundBatch {
    results: Vec<FoundOne>,
}

#[derive(Deserialize)]
struct FoundOne {
    #[serde(default)]
    value: Option<String>,
    #[serde(default)]
    versions: Vec<Sibling>,
}

/// The fields of a batch response that are needed to report failures.
#[derive(Deserialize)]
struct Batch {
    results: Vec<OneOfBatch>,
}

#[derive(Deserialize)]
struct OneOfBatch {
    status: u16,
    /// Empty if the operation succeeded.
    #[serde(default)]
    code: String,
}

fn refusal(answer: &Response<'_>) -> Failure {
    let code = String::from_utf8_lossy(answer.error);
    Failure::Refused(answer.status, code.into_owned())
}

/// The checked fields of a response with status 300.
#[derive(Deserialize)]
struct Siblings {
    siblings: Vec<Sibling>,
}

#[derive(Deserialize)]
struct Sibling {
    value: Option<String>,
}

/// Checks all values, including siblings, in a batch read of consecutive keys.
fn check_batch(values: &Values, first: u64, body: &[u8]) -> Result<(), Failure> {
    let found: FoundBatch = serde_json::from_slice(body).map_err(|_| Failure::Unreadable)?;
    for (key, one) in (first..).zip(found.results) {
        let siblings = one.versions.into_iter().filter_map(|version| version.value);
        for value in one.value.into_iter().chain(siblings) {
            values.check(key, &STANDARD.decode(value).map_err(|_| Failure::Unreadable)?)?;
        }
    }
    Ok(())
}

fn check_siblings(values: &Values, key: u64, body: &[u8]) -> Result<(), Failure> {
    let found: Siblings = serde_json::from_slice(body).map_err(|_| Failure::Unreadable)?;
    for value in found.siblings.iter().filter_map(|sibling| sibling.value.as_ref()) {
        let value = STANDARD.decode(value).map_err(|_| Failure::Unreadable)?;
        values.check(key, &value)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::super::values::ValueSizes;
    use super::*;

    fn outcome(body: &str) -> Result<RequestOutcome, String> {
        let body = body.as_bytes();
        let answer = Response { status: 200, error: b"", context: b"", body };
        outcome_of_batch(&answer).map_err(|failure| failure.to_string())
    }

    #[test]
    fn all_values_of_a_batch_are_checked() {
        let values = Values::new(ValueSizes::fixed(100));
        let mut rng = StdRng::seed_from_u64(1);
        let mut encoded = |key| {
            let mut value = Vec::new();
            values.write(key, 100, &mut rng, &mut value);
            STANDARD.encode(value)
        };
        let one = encoded(7);
        let other = encoded(8);
        let body = |first: &str, second: &str| {
            format!(
                r#"{{"failed":1,"results":[{{"status":200,"value":"{first}"}},
                {{"status":300,"versions":[{{"deleted":true}},{{"value":"{second}"}}]}},{{"status":404}}]}}"#
            )
        };
        let check = |body: String| check_batch(&values, 7, body.as_bytes()).is_ok();
        assert!(check(body(&one, &other)));
        assert!(!check(body(&other, &other)) && !check(body(&one, &one)));
    }

    #[test]
    fn a_batch_reports_a_permanent_failure_first() {
        let busy = r#"{"status":503,"code":"unavailable"}"#;
        let refused = r#"{"status":403,"code":"forbidden"}"#;
        let done = r#"{"status":204,"context":"abc"}"#;
        let missing = r#"{"status":404,"code":"not-found"}"#;
        let body =
            |results: &[&str]| format!(r#"{{"failed":1,"results":[{}]}}"#, results.join(","));
        assert_eq!(outcome(r#"{"failed":0,"results":[]}"#), Ok(RequestOutcome::Done));
        assert_eq!(outcome(&body(&[done, missing])), Ok(RequestOutcome::Missing));
        assert_eq!(outcome(&body(&[done, busy, missing])), Err("503 unavailable".into()));
        assert_eq!(outcome(&body(&[busy, refused, busy])), Err("403 forbidden".into()));
    }
}
