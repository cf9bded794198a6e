//! The retry loop: decides which node gets a request, and when.

use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use tokio::time::{Instant, sleep};

use super::deadline::Deadline;
use super::hints::Hints;
use super::history::{History, refusal_of, refused};
use super::names::SenderNames;
use super::nodes::{Node, Nodes, PROBE_TIME, Route, Standing};
use super::request::Outgoing;
use super::turns::Turns;
use crate::answer::NOT_UNIQUE;
use crate::network::connection::Broken;
use crate::network::connector::Connector;
use crate::network::pool::Pool;
use crate::{Answer, Error};

pub(crate) use super::history::Refusal;

/// The pause for a busy node that sends no `Retry-After`.
const BUSY_TIME: Duration = Duration::from_secs(1);

/// The outcome of one attempt.
enum Outcome {
    /// A complete response.
    Answer(Answer),
    /// No response, or a partial one.
    Lost(Broken),
    /// All connections of the client were busy until the deadline.
    NoConnection,
}

/// Inspects a successful response, and returns a reason if the request must be retried anyway. The `bool` argument says
/// whether an earlier attempt may have been applied.
type Judge<'a> = &'a mut (dyn FnMut(&Answer, bool) -> Option<Refusal> + Send);

pub(crate) struct Sender {
    nodes: Nodes,
    calls: Pool,
    /// A separate pool, so that long polls don't take the connections of other calls.
    waits: Pool,
    /// Sent with every request.
    headers: HeaderMap,
    pub(crate) turns: Turns,
    pub(crate) names: SenderNames,
    pub(crate) hints: Hints,
}

impl Sender {
    pub(crate) fn new(nodes: Nodes, connector: Connector, headers: HeaderMap) -> Self {
        let connector = Arc::new(connector);
        let (calls, waits) = (Pool::for_calls(connector.clone()), Pool::for_waits(connector));
        Self {
            nodes,
            calls,
            waits,
            headers,
            turns: Turns::default(),
            names: SenderNames::default(),
            hints: Hints::default(),
        }
    }

    /// Retries until the request succeeds or reports a missing key, and returns that response.
    pub(crate) async fn send(
        &self,
        request: &mut Outgoing,
        deadline: Deadline,
    ) -> Result<Answer, Error> {
        self.send_until(request, deadline, &mut |_, _| None).await
    }

    /// Like `send`, but lets the caller retry after a successful response, too.
    pub(crate) async fn send_until(
        &self,
        request: &mut Outgoing,
        deadline: Deadline,
        judge: Judge<'_>,
    ) -> Result<Answer, Error> {
        let answer = self.final_answer(request, deadline, judge).await?;
        if request.is_in_doubt && Box::pin(self.ends_doubt(request, &answer, deadline)).await {
            request.is_in_doubt = false;
        }
        if !answer.is_success() || (answer.is_missing() && request.is_in_doubt) {
            return Err(refused(request, answer));
        }
        Ok(answer)
    }

    /// Whether a response proves that no try of a write was applied, and that none will be.
    ///
    /// Only an exact bucket gives that proof: it looks up the `Idempotency-Key` first, and stores the refusal under it.
    /// In other buckets, an earlier try may be on a replica that is out of reach.
    async fn ends_doubt(&self, request: &Outgoing, answer: &Answer, deadline: Deadline) -> bool {
        let code = answer.header("starling-error");
        if !request.headers.contains_key("idempotency-key")
            || !matches!(code, Some("precondition-failed" | "not-found" | NOT_UNIQUE))
        {
            return false;
        }
        // Only exact buckets have unique indexes and atomic batches. Other responses look alike everywhere.
        if code == Some(NOT_UNIQUE) || request.path == "/v1/batch" {
            return true;
        }
        let parts: Vec<&str> = request.path.splitn(5, '/').collect();
        let ["", "v1", "kv" | "kv64", bucket, _] = parts[..] else { return false };
        let path = format!("/v1/buckets/{bucket}");
        let mut question = Outgoing::new(http::Method::GET, path, String::new());
        (question.takes_timeout, question.goes_once) = (false, request.goes_once);
        let answer = self.final_answer(&mut question, deadline, &mut |_, _| None).await;
        answer.and_then(|it| it.json::<serde_json::Value>()).is_ok_and(|it| it["exact"] == true)
    }

    /// Retries until a response is final. That response may be an error.
    async fn final_answer(
        &self,
        request: &mut Outgoing,
        deadline: Deadline,
        judge: Judge<'_>,
    ) -> Result<Answer, Error> {
        let mut history = History::new(deadline);
        loop {
            let mut route = self.nodes.route(Instant::now());
            while !deadline.has_passed(Instant::now()) {
                let Some(node) = self.next_node(&mut route, deadline).await? else { break };
                let outcome = self.ask(node, request, deadline, Duration::MAX).await?;
                let refusal = match outcome {
                    Outcome::NoConnection => {
                        let why = "all connections of the client were busy";
                        return Err(history.give_up(request, why));
                    }
                    Outcome::Lost(Broken { silence, was_sent }) => Refusal {
                        reason: silence.to_string(),
                        maybe_applied: was_sent,
                        silence: Some(silence),
                        ..Refusal::default()
                    },
                    Outcome::Answer(answer) => match refusal_of(&answer) {
                        Some(refusal) => refusal,
                        None if !answer.is_success() => return Ok(answer),
                        None => match judge(&answer, request.is_in_doubt) {
                            Some(refusal) => refusal,
                            None => return Ok(answer),
                        },
                    },
                };
                history.note(node.address.to_string(), refusal, request)?;
            }
            // If time is up, some nodes may not have been asked.
            if !deadline.has_passed(Instant::now()) {
                history.check_trust(request)?;
            }
            let wait = history.next_wait();
            if history.is_over(request) || deadline.has_passed(Instant::now() + wait) {
                return Err(history.give_up(request, "time is up"));
            }
            sleep(wait).await;
        }
    }

    /// Returns the next node to try, or `None` after the last. Paused nodes come last.
    async fn next_node<'a>(
        &self,
        route: &mut Route<'a>,
        deadline: Deadline,
    ) -> Result<Option<&'a Node>, Error> {
        while let Some(node) = route.first.pop_front() {
            match node.standing(Instant::now()) {
                Standing::Open => return Ok(Some(node)),
                Standing::Due if self.is_back(node, deadline).await? => return Ok(Some(node)),
                Standing::Due | Standing::Paused => route.last.push_back(node),
            }
        }
        Ok(route.last.pop_front())
    }

    /// Probes whether an unresponsive node is ready again. A probe has a shorter timeout than a real request.
    async fn is_back(&self, node: &Node, deadline: Deadline) -> Result<bool, Error> {
        let mut question = Outgoing::new(http::Method::GET, "/readyz".into(), String::new());
        question.takes_timeout = false;
        let outcome = self.ask(node, &mut question, deadline, PROBE_TIME).await?;
        Ok(matches!(outcome, Outcome::Answer(answer) if refusal_of(&answer).is_none()))
    }

    /// Sends a request to one node, and updates the node's health.
    async fn ask(
        &self,
        node: &Node,
        request: &mut Outgoing,
        deadline: Deadline,
        longest: Duration,
    ) -> Result<Outcome, Error> {
        let pool = if request.waits_until.is_some() { &self.waits } else { &self.calls };
        // The wait for a connection slot does not count against the node's timeout.
        let Some(slot) = pool.slot(deadline.end).await else {
            return Ok(Outcome::NoConnection);
        };
        let began = Instant::now();
        if deadline.has_passed(began) {
            return Ok(Outcome::NoConnection);
        }
        if request.needs_sender && request.sender_name.is_none() {
            let name = self.names.take();
            request.set("starling-sender", &name)?;
            request.sender_name = Some(name);
        }
        let waited = request.waits_until.map_or(began, |until| until.max(began));
        let time = deadline.of_try(waited).saturating_duration_since(waited).min(longest);
        let message = request.to_http(&node.address, &self.headers, waited - began, time)?;
        let sent = pool.exchange(slot, &node.address, message, waited + time).await;
        let now = Instant::now();
        Ok(match sent {
            Ok(answer) => {
                if answer.is_busy() {
                    let pause = answer.retry_after().unwrap_or(BUSY_TIME);
                    let reason = answer.header("starling-error").unwrap_or("it is busy");
                    node.is_busy(pause, now, reason);
                } else {
                    node.answered(now);
                }
                Outcome::Answer(answer)
            }
            Err(broken) => {
                node.lost(began, now, &broken.silence.to_string());
                Outcome::Lost(broken)
            }
        })
    }
}
