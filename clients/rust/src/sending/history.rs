//! Records the failed attempts of one request, and builds its final error.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;

use super::deadline::Deadline;
use super::request::Outgoing;
use crate::answer::{INDEX_BUILDING, NOT_UNIQUE, Problem, is_for_now};
use crate::{Answer, Error, Failure, Silence};

const FIRST_WAIT: Duration = Duration::from_millis(50);
const LONGEST_WAIT: Duration = Duration::from_secs(1);
/// With `once`, a write whose outcome is unknown is still sent to each node this many times.
const ROUNDS_IN_DOUBT: u32 = 3;
/// Longer text is probably a web page, not an error message.
const MOST_PLAIN_BYTES: usize = 200;

/// The retryable failure of one attempt.
#[derive(Debug, Default)]
pub(crate) struct Refusal {
    pub(crate) reason: String,
    pub(crate) maybe_applied: bool,
    pub(crate) retry_after: Option<Duration>,
    pub(crate) answer: Option<Answer>,
    /// Set if there was no response.
    pub(crate) silence: Option<Silence>,
}

pub(crate) struct History {
    deadline: Deadline,
    /// The latest failure reason of each node.
    reasons: BTreeMap<String, String>,
    /// The nodes that did not respond to their last attempt.
    silent: BTreeMap<String, Silence>,
    /// The response to the last attempt.
    last: Option<Answer>,
    /// The latest response to any attempt.
    answered: Option<Answer>,
    /// The last `index-building` response. It is kept so that a later failure of another node does not hide the cause.
    building: Option<Answer>,
    retry_after: Option<Duration>,
    rounds: u32,
}

impl History {
    pub(crate) fn new(deadline: Deadline) -> Self {
        Self {
            deadline,
            reasons: BTreeMap::new(),
            silent: BTreeMap::new(),
            last: None,
            answered: None,
            building: None,
            retry_after: None,
            rounds: 0,
        }
    }

    /// Records a failed attempt. Returns an error if the request must not be retried.
    pub(crate) fn note(
        &mut self,
        node: String,
        refusal: Refusal,
        request: &mut Outgoing,
    ) -> Result<(), Error> {
        let Refusal { reason, maybe_applied, retry_after, answer, silence } = refusal;
        tracing::debug!("{} at {node} has to be repeated: {reason}", request.method);
        request.failed_tries += 1;
        match silence {
            Some(silence) => self.silent.insert(node.clone(), silence),
            None => self.silent.remove(&node),
        };
        self.reasons.insert(node, reason);
        self.answered = answer.clone().or(self.answered.take());
        if answer.as_ref().and_then(|it| it.header("starling-error")) == Some(INDEX_BUILDING) {
            self.building.clone_from(&answer);
        }
        self.last = answer;
        self.retry_after = match (self.retry_after, retry_after) {
            (Some(one), Some(other)) => Some(one.min(other)),
            (one, other) => one.or(other),
        };
        if maybe_applied && request.write_id.is_some() {
            request.is_in_doubt = true;
            if !request.is_repeatable {
                return Err(self.give_up(request, ""));
            }
        }
        Ok(())
    }

    /// Returns the backoff after all nodes were tried. Honours the shortest `Retry-After`, and adds jitter so that
    /// clients don't all retry at once.
    pub(crate) fn next_wait(&mut self) -> Duration {
        let own = FIRST_WAIT.saturating_mul(1 << self.rounds.min(10)).min(LONGEST_WAIT);
        self.rounds += 1;
        match self.retry_after.take() {
            Some(asked) if !asked.is_zero() => asked.mul_f64(1.0 + 0.05 * random()),
            _ => own.mul_f64(0.75 + 0.5 * random()).min(LONGEST_WAIT),
        }
    }

    /// Whether a `once` request has used up its attempts, even if time is left.
    pub(crate) fn is_over(&self, request: &Outgoing) -> bool {
        let most = if request.is_in_doubt { ROUNDS_IN_DOUBT } else { 1 };
        request.goes_once && self.rounds >= most
    }

    /// Fails if the certificates of all nodes were rejected. Call it once all nodes were asked.
    pub(crate) fn check_trust(&self, request: &Outgoing) -> Result<(), Error> {
        let is_untrusted = |node: &String| self.silent.get(node).is_some_and(|it| it.is_untrusted);
        if request.is_in_doubt || self.reasons.is_empty() || !self.reasons.keys().all(is_untrusted)
        {
            return Ok(());
        }
        let message = format!(
            "no node has a trusted certificate ({}): name the cluster's certificate authority with \
             Builder::ca_file, and use addresses that the certificates have",
            self.all_reasons()
        );
        let silent = Arc::new(self.silent.clone());
        Err(Error::Refused(Failure { message, silent, ..failure_of(request, None) }))
    }

    fn all_reasons(&self) -> String {
        let reasons = self.reasons.iter().map(|(node, reason)| format!("{node}: {reason}"));
        reasons.collect::<Vec<_>>().join("; ")
    }

    /// Builds the error after all attempts have failed. `why` is the reason if no node was tried.
    pub(crate) fn give_up(&self, request: &Outgoing, why: &str) -> Error {
        let reasons = self.all_reasons();
        let reasons = if reasons.is_empty() { why } else { &reasons };
        let within = match request.goes_once {
            true => format!("({reasons})"),
            false => format!("within {:?} ({reasons})", self.deadline.total),
        };
        let failure = |message| Failure {
            message,
            maybe_applied: request.is_in_doubt,
            answer: self.building.as_ref().or(self.answered.as_ref()).cloned().map(Arc::new),
            silent: Arc::new(self.silent.clone()),
            ..failure_of(request, self.building.as_ref().or(self.last.as_ref()).cloned())
        };
        if request.is_in_doubt {
            return Error::MaybeWritten(failure(format!(
                "nobody knows whether the write was done {within}: read the key before you write it \
                 again"
            )));
        }
        let what = match request.write_id {
            Some(_) => "the write was not done",
            None if self.building.is_some() => "the index is being built, and was not ready",
            None => "no node could answer",
        };
        Error::Unavailable(failure(format!("{what} {within}: try again later")))
    }
}

/// Returns the reason to retry, or `None` if the response is final.
pub(crate) fn refusal_of(answer: &Answer) -> Option<Refusal> {
    if !is_for_now(answer.status.as_u16()) {
        return None;
    }
    let problem = answer.problem();
    Some(Refusal {
        reason: describe(answer, problem.as_ref()),
        maybe_applied: maybe_applied(answer, problem.as_ref()),
        retry_after: answer.retry_after(),
        answer: Some(answer.clone()),
        silence: None,
    })
}

/// Builds the error for a response that is not retryable.
pub(crate) fn refused(request: &Outgoing, answer: Answer) -> Error {
    let problem = answer.problem();
    let mut message =
        format!("{} {}: {}", request.method, request.path, describe(&answer, problem.as_ref()));
    let is_conflict = answer.status == StatusCode::PRECONDITION_FAILED;
    // If a bound or an `expect` has failed, the response has the ETag of the key's value.
    let needs_value = request.headers.get("if-match").is_some_and(|it| it == "*");
    if is_conflict && needs_value && answer.header("etag").is_none() {
        message = format!("{} has no value, so nothing was written", request.path);
    }
    if request.is_in_doubt {
        message += "; but an earlier try may have been applied, or may still be";
    }
    let is_unknown = request.is_in_doubt && answer.is_about_stored_data();
    let maybe_applied = request.is_in_doubt
        || (request.write_id.is_some() && maybe_applied(&answer, problem.as_ref()));
    let mut failure = Failure { message, maybe_applied, ..failure_of(request, Some(answer)) };
    if is_unknown {
        return Error::MaybeWritten(failure);
    }
    if failure.code.as_deref() == Some(NOT_UNIQUE) {
        return Error::not_unique(problem.and_then(|problem| problem.index), failure);
    }
    if !is_conflict {
        return Error::Refused(failure);
    }
    failure.conditions.field = problem.and_then(|problem| problem.field);
    Error::Conflict(failure)
}

/// Extracts the failure details from the last response.
fn failure_of(request: &Outgoing, answer: Option<Answer>) -> Failure {
    let own = |name| answer.as_ref()?.header(name).map(str::to_owned);
    let problem = answer.as_ref().and_then(Answer::problem).unwrap_or_default();
    Failure {
        code: own("starling-error").or(problem.code),
        request_id: problem
            .request_id
            .or_else(|| own("starling-request-id"))
            .or_else(|| request.write_id.clone()),
        answer: answer.map(Arc::new),
        ..Failure::default()
    }
}

/// Whether a write may have been applied despite this error response. A server error from a proxy leaves the outcome
/// unknown.
fn maybe_applied(answer: &Answer, problem: Option<&Problem>) -> bool {
    match problem {
        Some(problem) => problem.maybe_applied.unwrap_or(false),
        None => answer.status.is_server_error(),
    }
}

fn describe(answer: &Answer, problem: Option<&Problem>) -> String {
    let detail = problem.and_then(|problem| problem.detail.as_deref().or(problem.code.as_deref()));
    let detail = detail.or_else(|| answer.header("starling-error")).or_else(|| plain_words(answer));
    format!("{}, {}", answer.status.as_u16(), detail.unwrap_or("without an explanation"))
}

/// Returns a plain-text error message, as sent by a proxy or by a port that requires TLS.
fn plain_words(answer: &Answer) -> Option<&str> {
    let is_plain = answer.header("content-type")?.starts_with("text/plain");
    let line = std::str::from_utf8(&answer.body).ok()?.lines().next()?.trim();
    Some(line).filter(|line| is_plain && (1..=MOST_PLAIN_BYTES).contains(&line.len()))
}

/// Returns a random number from 0 to 1.
fn random() -> f64 {
    getrandom::u32().map_or(0.5, |number| f64::from(number) / f64::from(u32::MAX))
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, HeaderValue};

    use super::*;

    #[test]
    fn a_plain_text_error_response_is_quoted() {
        let mut headers = HeaderMap::new();
        headers.insert("content-type", HeaderValue::from_static("text/plain; charset=utf-8"));
        let body = "This port speaks TLS: begin the address with https://\n".into();
        let mut answer = Answer { status: StatusCode::BAD_REQUEST, headers, body };
        let said = describe(&answer, None);
        assert_eq!(said, "400, This port speaks TLS: begin the address with https://");
        answer.body = vec![b'x'; 1000].into();
        assert_eq!(describe(&answer, None), "400, without an explanation");
    }
}
