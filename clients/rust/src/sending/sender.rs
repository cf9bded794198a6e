//! The retry loop: decides which node gets a request, and when.

use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep};

use super::deadline::Deadline;
use super::hints::Hints;
use super::history::{History, refusal_of, refused};
use super::names::SenderNames;
use super::nodes::{Node, Nodes, PROBE_TIME, Route, Standing};
use super::pace::Work;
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

/// A stalled node slows the others for a moment. So a read may leave a healthy node for the stalled one.
const IMPATIENT_TRIES: u32 = 2;

const ALL_BUSY: &str = "all connections of the client were busy";

/// The outcome of one attempt.
enum Outcome {
    /// A complete response.
    Answer(Answer),
    /// No response, or a partial one.
    Lost(Broken),
    /// All connections of the client were busy until the deadline.
    NoConnection,
}

/// A connection slot. A node is chosen only once the slot is free, because much can happen during the wait.
struct Slot<'a> {
    pool: &'a Pool,
    permit: SemaphorePermit<'a>,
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
        let calls = Pool::for_calls(connector.clone());
        let waits = Pool::for_waits(connector);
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
        question.takes_timeout = false;
        question.goes_once = request.goes_once;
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
            while !route.is_empty() && !deadline.has_passed(Instant::now()) {
                let pool = if request.waits_until.is_some() { &self.waits } else { &self.calls };
                let Some(permit) = pool.slot(deadline.end).await else {
                    return Err(history.give_up(request, ALL_BUSY));
                };
                let slot = Slot { pool, permit };
                let next = self.next_node(&slot, &mut route, request.work, deadline).await?;
                let Some(node) = next else { break };
                let refusal = match self.ask(&slot, node, &route, request, deadline).await? {
                    Outcome::NoConnection => return Err(history.give_up(request, ALL_BUSY)),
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
        slot: &Slot<'_>,
        route: &mut Route<'a>,
        work: Option<Work>,
        deadline: Deadline,
    ) -> Result<Option<&'a Node>, Error> {
        while let Some(node) = self.nodes.take_least_busy(&mut route.first) {
            match node.standing(Instant::now()) {
                Standing::Open if self.nodes.is_crowded(node, Instant::now()) => {}
                Standing::Open => return Ok(Some(node)),
                Standing::Due if self.is_back(slot, node, work, deadline).await? => {
                    return Ok(Some(node));
                }
                Standing::Due | Standing::Paused => route.last.push_back(node),
            }
        }
        route.last.retain(|node| !self.nodes.is_crowded(node, Instant::now()));
        Ok(route.last.pop_front())
    }

    /// Probes whether an unresponsive node is ready again. A probe has a shorter timeout than a real request.
    async fn is_back(
        &self,
        slot: &Slot<'_>,
        node: &Node,
        work: Option<Work>,
        deadline: Deadline,
    ) -> Result<bool, Error> {
        let mut question = Outgoing::new(http::Method::GET, "/readyz".into(), String::new());
        question.takes_timeout = false;
        let began = Instant::now();
        let patience = work.and_then(|work| self.nodes.patience(node, work, began));
        let longest = patience.map_or(PROBE_TIME, |patience| patience.min(PROBE_TIME));
        let outcome = self.exchange(slot, node, &question, deadline, Some(longest)).await?;
        note_health(node, &outcome, began);
        Ok(matches!(outcome, Outcome::Answer(answer) if refusal_of(&answer).is_none()))
    }

    /// Sends a request to one node, and updates the node's health. May give up a slow read for the rest of its `route`.
    async fn ask(
        &self,
        slot: &Slot<'_>,
        node: &Node,
        route: &Route<'_>,
        request: &mut Outgoing,
        deadline: Deadline,
    ) -> Result<Outcome, Error> {
        if request.needs_sender && request.sender_name.is_none() {
            let name = self.names.take();
            request.set("starling-sender", &name)?;
            request.sender_name = Some(name);
        }
        let _call = request.waits_until.is_none().then(|| node.begin_call());
        let began = Instant::now();
        let patience = request.work.and_then(|work| self.nodes.patience(node, work, began));
        let is_impatient = request.work.is_some_and(Work::is_read)
            && request.failed_tries < IMPATIENT_TRIES
            && !route.first.is_empty();
        let longest = patience.filter(|_| is_impatient);
        let outcome = self.exchange(slot, node, request, deadline, longest).await?;
        let is_slow = patience.is_some_and(|patience| began.elapsed() >= patience);
        let is_given_up = is_slow && is_impatient && matches!(outcome, Outcome::Lost(_));
        let is_served = matches!(&outcome, Outcome::Answer(answer) if answer.is_success());
        if let Some(work) = request.work.filter(|_| is_served || is_slow) {
            self.nodes.record(node, work, began, is_slow);
        }
        if !is_given_up {
            note_health(node, &outcome, began);
        }
        Ok(outcome)
    }

    /// Sends one attempt. The node is not told of `longest`, because it would count a timeout.
    async fn exchange(
        &self,
        slot: &Slot<'_>,
        node: &Node,
        request: &Outgoing,
        deadline: Deadline,
        longest: Option<Duration>,
    ) -> Result<Outcome, Error> {
        let began = Instant::now();
        if deadline.has_passed(began) {
            return Ok(Outcome::NoConnection);
        }
        let waited = request.waits_until.map_or(began, |until| until.max(began));
        let time = deadline.of_try(waited).saturating_duration_since(waited);
        let message = request.to_http(&node.address, &self.headers, waited - began, time)?;
        let until = waited + longest.map_or(time, |longest| longest.min(time));
        let sent = slot.pool.exchange(&slot.permit, &node.address, message, until).await;
        Ok(sent.map_or_else(Outcome::Lost, Outcome::Answer))
    }
}

fn note_health(node: &Node, outcome: &Outcome, began: Instant) {
    let now = Instant::now();
    match outcome {
        Outcome::Answer(answer) if answer.is_busy() => {
            let pause = answer.retry_after().unwrap_or(BUSY_TIME);
            node.is_busy(pause, now, answer.header("starling-error").unwrap_or("it is busy"));
        }
        Outcome::Answer(_) => node.answered(now),
        Outcome::Lost(broken) => node.lost(began, now, &broken.silence.to_string()),
        Outcome::NoConnection => {}
    }
}
