//! Batches: some keys are read and others written, in one request or in simultaneous ones.

use bytes::Bytes;
use futures_util::future::join_all;

use super::{Client, ClientAnswer, NoAnswer, Sending};
use crate::history::{Claim, ClientOutcome, Request};
use crate::scenario::{FREE_KEYS, Step};
use starling_node::operation::{Get, GetAnswer, Service, Write};
use starling_protocol::causality::{Content, Value};
use starling_protocol::operation::{Mutation, OperationError, Seen, WriteAnswer};
use starling_types::{Level, Lifespan};

/// How many keys a batch has.
const KEYS: usize = 9;

/// The stride between a batch's keys. It is coprime with [`FREE_KEYS`], so no key appears twice.
const APART: usize = 7;

/// The consistency levels of simultaneous requests, so that a bundle mixes levels. `None` is the step's level.
const OWN_LEVELS: [Option<Level>; 5] =
    [None, Some(Level::All), Some(Level::One), Some(Level::One), None];

/// An operation of a batch, with its number in the history.
struct Part {
    number: usize,
    step: Step,
    /// `None` for a read.
    sending: Option<Sending>,
}

impl Client {
    /// Sends a batch with the step's key and several others. A write with an `Idempotency-Key` is retried individually
    /// if its outcome is unknown. Half of the time, each operation is a request of its own, and the node gathers them.
    pub(super) async fn batch(&mut self, step: &Step) {
        let is_one_request = step.key.is_multiple_of(2);
        let part = |i: usize| {
            let level = if is_one_request { None } else { OWN_LEVELS[i % OWN_LEVELS.len()] };
            let key = (step.key + i * APART) % FREE_KEYS;
            self.part(Step { key, level: level.unwrap_or(step.level), ..step.clone() }, i)
        };
        let parts: Vec<Part> = (0..KEYS).map(part).collect();
        let first = parts[0].number;
        let mut gets = Vec::new();
        let mut writes = Vec::new();
        for Part { number, step, sending } in &parts {
            let request = if is_one_request { first } else { *number };
            let path = self.world.path(step.key);
            let terms = self.terms(step, request);
            if is_one_request {
                self.world.history.add_to_batch(first, path.clone(), *number);
            }
            match sending {
                None => gets.push(Get { path, version: None, with_bodies: true, terms }),
                Some(sending) => {
                    let content = sending.content.clone();
                    let seen = Seen::OwnRead;
                    let mutation = Mutation { path, content, seen, conditions: Vec::new() };
                    let intent = sending.name;
                    let lifespan = Lifespan::default();
                    writes.push(Write { intent, lifespan, ..Write::new(mutation, terms) });
                }
            }
        }
        let begun_ms = self.world.machines[step.node].time_ms();
        let answer = self.send(step, first, move |node| {
            Box::pin(async move {
                let (read, wrote) = match is_one_request {
                    true => tokio::join!(node.get_all(gets), node.write_all(writes)),
                    false => tokio::join!(
                        join_all(gets.into_iter().map(|get| node.get(get))),
                        join_all(writes.into_iter().map(|write| node.write(write))),
                    ),
                };
                ClientAnswer::Done { read, wrote }
            })
        });
        let unknown = match answer.await {
            Ok(ClientAnswer::Done { read, wrote }) => self.take_parts(parts, read, wrote, begun_ms),
            Ok(_) => unreachable!("expected a batch response"),
            Err(NoAnswer::Refused) => return,
            Err(NoAnswer::Lost) => {
                let sent = parts.into_iter().map(|Part { step, sending, .. }| (step, sending));
                sent.filter_map(|(step, sending)| Some((step, sending?.again()))).collect()
            }
        };
        for (mut step, sending) in unknown.into_iter().filter(|(_, it)| it.name.is_some()) {
            step.node = (step.node + 1) % self.world.scenario.nodes;
            self.write_until_known(step, sending).await;
        }
    }

    /// Records the outcome of each operation. Returns the writes to retry.
    fn take_parts(
        &mut self,
        parts: Vec<Part>,
        read: Vec<Result<GetAnswer, OperationError>>,
        wrote: Vec<Result<WriteAnswer, OperationError>>,
        begun_ms: u64,
    ) -> Vec<(Step, Sending)> {
        let mut read = read.into_iter();
        let mut wrote = wrote.into_iter();
        let mut unknown = Vec::new();
        for Part { number, step, sending } in parts {
            let outcome = match sending {
                None => match read.next().expect("one result per operation") {
                    Ok(answer) => self.take_read(&step, number, &answer, begun_ms),
                    Err(error) => ClientOutcome::Failed(error.to_string()),
                },
                Some(sending) => {
                    let answer = wrote.next().expect("one result per operation");
                    let (outcome, again) = self.take_answer(&step, sending, answer);
                    unknown.extend(again.map(|again| (step.clone(), again)));
                    outcome
                }
            };
            self.end(number, &step, outcome);
        }
        unknown
    }

    fn part(&mut self, step: Step, i: usize) -> Part {
        if i.is_multiple_of(2) {
            let number = self.world.history.begin(self.number, step.key, Request::Read);
            return Part { number, step, sending: None };
        }
        let value = self.world.history.next_number();
        let body = Bytes::from(format!("v{value}"));
        let request = Request::Write { value: Some(value), claim: Claim::OwnRead, attempt: 1 };
        let number = self.world.history.begin(self.number, step.key, request);
        let sending = Sending {
            content: Content::Value(Value { body, ..Value::default() }),
            value: Some(value),
            token: None,
            claim: Claim::OwnRead,
            conditions: Vec::new(),
            lifespan: Lifespan::default(),
            name: self.name(step.key, value),
            attempt: 1,
        };
        Part { number, step, sending: Some(sending) }
    }
}
