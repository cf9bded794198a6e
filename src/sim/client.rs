//! A simulated client. It runs its script step by step, and remembers the last response for each key.

mod batches;
mod lists;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::history::{Claim, ClientOutcome, Known, Reach, Request, ValueId, request_id, value_id};
use super::scenario::{Call, KeyKind, Step, With};
use super::world::World;
use starling_node::Node;
use starling_node::operation::{
    Freshness, Get, GetAnswer, ListAnswer, ListError, RequestOptions, Service, Write,
};
use starling_protocol::causality::{Content, Dot, Intent, Shown, Value, Version};
use starling_protocol::operation::{
    Acks, Condition, EtagSet, Mutation, OperationError, Seen, WriteAnswer,
};
use starling_storage::BoxFuture;
use starling_types::{KeyPath, Level, Lifespan};

/// How long a client keeps waiting for a response after the request's timeout.
const PATIENCE: Duration = Duration::from_secs(1);

/// The number of retries of a write with an unknown outcome.
const RETRIES: u32 = 2;

pub(crate) struct Client {
    number: usize,
    world: Arc<World>,
    random: StdRng,
    memory: BTreeMap<usize, Memory>,
}

/// A client's memory of one key.
#[derive(Clone, Debug, Default)]
struct Memory {
    token: Option<String>,
    known: Known,
    /// The last ETag, with the versions that its response has shown.
    etag: Option<(EtagSet, Known)>,
    /// Set when a write's response was lost. The client then lacks the context that its next write needs.
    is_lost: bool,
}

/// The result of an operation.
enum ClientAnswer {
    Read(Box<Result<GetAnswer, OperationError>>),
    Wrote(Box<Result<WriteAnswer, OperationError>>),
    Listed(Box<Result<ListAnswer, ListError>>),
    /// The results of a batch.
    Done {
        read: Vec<Result<GetAnswer, OperationError>>,
        wrote: Vec<Result<WriteAnswer, OperationError>>,
    },
}

/// The reason why a request got no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NoAnswer {
    /// No node accepted the request.
    Refused,
    /// A node may still be processing the request.
    Lost,
}

/// A write to be sent.
#[derive(Clone)]
struct Sending {
    content: Content,
    value: Option<ValueId>,
    token: Option<String>,
    claim: Claim,
    conditions: Vec<Condition>,
    lifespan: Lifespan,
    /// The write's `Idempotency-Key`. A write that has one is retried unchanged.
    name: Option<Intent>,
    attempt: u32,
}

impl Sending {
    /// The next attempt of this write.
    fn again(self) -> Self {
        Self { attempt: self.attempt + 1, ..self }
    }
}

/// Chooses the time to live of a value, for keys that all clients write. Some values expire during the run.
fn lifespan(value: ValueId) -> Lifespan {
    match value % 6 {
        0 => format!("{}ms", 100 + value % 37 * 300).parse().expect("a ttl"),
        1 => Lifespan::Kept,
        _ => Lifespan::default(),
    }
}

/// Gives some writes an `Idempotency-Key`. Its receipt delays the purge of the written key by a day, so most keys never
/// get such a write.
fn name(key: usize, value: ValueId) -> Option<Intent> {
    let is_named = key.is_multiple_of(3) && !value.is_multiple_of(4);
    is_named.then_some(Intent { key: value as u128, request: value as u64 })
}

impl Client {
    pub(crate) fn new(number: usize, world: Arc<World>) -> Self {
        let seed = world.scenario.seed ^ 0xc11e_0000 ^ number as u64;
        let random = StdRng::seed_from_u64(seed);
        Self { number, world, random, memory: BTreeMap::new() }
    }

    pub(crate) async fn run(mut self) {
        let world = Arc::clone(&self.world);
        for (number, step) in world.scenario.clients[self.number].steps.iter().enumerate() {
            if !world.only.has_step(self.number, number) {
                continue;
            }
            world.pause(Duration::from_millis(step.think_ms)).await;
            self.step(step).await;
        }
    }

    /// Runs a step at the site `world`. The client keeps its contexts from other sites.
    pub(crate) async fn step_in(&mut self, world: &Arc<World>, step: &Step) {
        self.world = Arc::clone(world);
        self.step(step).await;
    }

    async fn step(&mut self, step: &Step) {
        match step.call {
            Call::Get => drop(self.get(step).await),
            Call::GetTwice => {
                self.get(step).await;
                let node = (step.node + 1) % self.world.scenario.nodes;
                self.get(&Step { node, ..step.clone() }).await;
            }
            Call::Put(with) => self.put(step, with, Vec::new()).await,
            Call::PutTwice => {
                self.put(step, With::Context, Vec::new()).await;
                let node = (step.node + 1) % self.world.scenario.nodes;
                self.put(&Step { node, ..step.clone() }, With::Context, Vec::new()).await;
            }
            Call::Delete(with) => self.delete(step, with).await,
            Call::ReadModifyWrite => {
                if self.get(step).await {
                    self.put(step, With::Context, Vec::new()).await;
                }
            }
            Call::PutIfNothing => {
                self.put(step, With::OwnRead, vec![Condition::NothingLive]).await;
            }
            Call::PutIfUnchanged => {
                let etag = self.memory.get(&step.key).and_then(|memory| memory.etag.as_ref());
                let unchanged = etag
                    .map_or(Condition::NothingLive, |(set, _)| Condition::SetIsOneOf(vec![*set]));
                self.put(step, With::OwnRead, vec![unchanged]).await;
            }
            Call::List => self.list(step).await,
            Call::Batch => self.batch(step).await,
        }
    }

    /// Reads a key, and returns whether the read succeeded.
    async fn get(&mut self, step: &Step) -> bool {
        let path = self.world.path(step.key);
        let number = self.world.history.begin(self.number, step.key, Request::Read);
        let terms = self.terms(step, number);
        let get = Get { path, version: None, with_bodies: true, terms };
        let begun_ms = self.world.machines[step.node].time_ms();
        let answer = self.send(step, number, move |node| {
            Box::pin(async move { ClientAnswer::Read(Box::new(node.get(get).await)) })
        });
        let Ok(answer) = answer.await else { return false };
        let ClientAnswer::Read(answer) = answer else { unreachable!("expected a read response") };
        let is_answered = answer.is_ok();
        let outcome = match *answer {
            Ok(answer) => self.take_read(step, number, &answer, begun_ms),
            Err(OperationError::NotReady(why)) => ClientOutcome::Failed(why),
            Err(error) => ClientOutcome::Failed(error.to_string()),
        };
        self.end(number, step, outcome);
        is_answered
    }

    fn take_read(
        &mut self,
        step: &Step,
        number: usize,
        answer: &GetAnswer,
        begun_ms: u64,
    ) -> ClientOutcome {
        let key = step.key;
        // The clock may have jumped back during the read. So take the lower of its readings before and after the read.
        let clock_ms = begun_ms.min(self.world.machines[step.node].time_ms());
        let shown = shown_versions(&answer.shown);
        let mut known = Known {
            dots: shown.iter().map(|(dot, _)| *dot).collect(),
            values: shown.iter().map(|(_, value)| *value).collect(),
            covers_all: self.world.kind(key) == &KeyKind::Lww,
        };
        if matches!(answer.shown, Shown::Nothing { .. }) {
            // A "not found" response may stand for tombstones, so treat those as seen.
            known.values.push(None);
        }
        let memory = self.memory.entry(key).or_default();
        // In a chain (`KeyKind::Chains`), the client uses only the contexts of its own writes.
        if !matches!(self.world.kind(key), KeyKind::Chains { .. }) {
            *memory = Memory {
                token: Some(answer.context.clone()),
                etag: Some((answer.set, known.clone())),
                known,
                is_lost: memory.is_lost,
            };
        }
        let context = self.world.history.take_seen(number);
        ClientOutcome::Read {
            shown,
            context,
            clock_ms,
            reach: self.reach(answer.reached.acks, step),
        }
    }

    async fn put(&mut self, step: &Step, with: With, conditions: Vec<Condition>) {
        let value = self.world.history.next_number();
        let body = Bytes::from(format!("v{value}"));
        let content = Content::Value(Value { body, ..Value::default() });
        self.write(step, with, content, Some(value), conditions).await;
    }

    async fn delete(&mut self, step: &Step, with: With) {
        self.write(step, with, Content::Tombstone, None, Vec::new()).await;
    }

    /// Writes, and retries if the outcome is unknown. A write with an `Idempotency-Key` is retried unchanged through
    /// another node. Other writes are retried with the context from the error.
    async fn write(
        &mut self,
        step: &Step,
        with: With,
        content: Content,
        value: Option<ValueId>,
        conditions: Vec<Condition>,
    ) {
        let memory = self.memory.entry(step.key).or_default();
        let must_not_lose = self.world.kind(step.key).builds_on_itself();
        if must_not_lose && memory.is_lost {
            return;
        }
        let token = memory.token.clone().filter(|_| with == With::Context);
        let claim = match (&token, with) {
            (Some(_), _) => Claim::Token(memory.known.clone()),
            (None, With::Nothing) => Claim::Nothing,
            // The first write of a client's chain must replace nothing, so it becomes a sibling of any existing
            // versions.
            (None, With::Context) if must_not_lose => Claim::Nothing,
            (None, _) => match (&conditions[..], &memory.etag) {
                ([Condition::SetIsOneOf(_)], Some((_, known))) => Claim::Etag(known.clone()),
                _ => Claim::OwnRead,
            },
        };
        let is_anybodys = matches!(self.world.kind(step.key), KeyKind::Free | KeyKind::Lww);
        let value_of_all = value.filter(|_| is_anybodys);
        let lifespan = value_of_all.map_or_else(Lifespan::default, lifespan);
        let name = value_of_all.and_then(|value| self.name(step.key, value));
        let sending =
            Sending { content, value, token, claim, conditions, lifespan, name, attempt: 1 };
        self.write_until_known(step.clone(), sending).await;
    }

    /// The `Idempotency-Key` of a write, if it gets one.
    fn name(&self, key: usize, value: ValueId) -> Option<Intent> {
        name(key, value).filter(|_| !self.world.scenario.loses_days())
    }

    async fn write_until_known(&mut self, mut step: Step, mut sending: Sending) {
        let is_named = sending.name.is_some();
        for _ in 0..=RETRIES {
            let Some(retry) = self.try_write(&step, sending).await else { return };
            if is_named {
                step.node = (step.node + 1) % self.world.scenario.nodes;
            }
            self.world.pause(Duration::from_millis(50)).await;
            sending = retry;
        }
    }

    /// Sends one attempt of a write. Returns the next attempt if the write should be retried.
    async fn try_write(&mut self, step: &Step, sending: Sending) -> Option<Sending> {
        let path = self.world.path(step.key);
        let request = Request::Write {
            value: sending.value,
            claim: sending.claim.clone(),
            attempt: sending.attempt,
        };
        let number = self.world.history.begin(self.number, step.key, request);
        let write = ToWrite { path, sending: sending.clone(), terms: self.terms(step, number) };
        let answer = self.send(step, number, move |node| {
            Box::pin(async move { ClientAnswer::Wrote(Box::new(write.run(&node).await)) })
        });
        let answer = match answer.await {
            Ok(answer) => answer,
            Err(why) => {
                let is_lost = why == NoAnswer::Lost;
                self.memory.entry(step.key).or_default().is_lost |= is_lost;
                return (is_lost && sending.name.is_some()).then(|| sending.again());
            }
        };
        let ClientAnswer::Wrote(answer) = answer else { unreachable!("expected a write response") };
        let (outcome, retry) = self.take_answer(step, sending, *answer);
        self.end(number, step, outcome);
        retry
    }

    /// Returns the outcome of a write, and the next attempt if the write should be retried.
    fn take_answer(
        &mut self,
        step: &Step,
        sending: Sending,
        answer: Result<WriteAnswer, OperationError>,
    ) -> (ClientOutcome, Option<Sending>) {
        match answer {
            Ok(answer) => {
                let is_named = sending.name.is_some();
                let written = self.take_written(step, &sending, answer, is_named);
                // Sometimes retry a successful write, as if the response had been lost.
                let is_repeated = is_named && self.random.random_ratio(1, 3);
                (written, is_repeated.then(|| sending.again()))
            }
            Err(error) if error.maybe_applied() && sending.name.is_some() => {
                (ClientOutcome::InDoubt(error.to_string()), Some(sending.again()))
            }
            Err(error) if error.maybe_applied() => self.take_doubt(step.key, sending, &error),
            Err(error) => (ClientOutcome::Failed(error.to_string()), None),
        }
    }

    /// Describes the replicas that an operation required, for the checks of quorum overlap.
    fn reach(&self, acks: Acks, step: &Step) -> Reach {
        let scenario = &self.world.scenario;
        let may_resize = scenario.may_resize(scenario.keys[step.key].bucket);
        // If the bucket's replica count may change, only operations at `quorum` or `all` are sure to share a replica.
        let follows = matches!(step.level, Level::Quorum | Level::All);
        let is_thin = scenario.may_lose_all_of(scenario.keys[step.key].bucket);
        let is_strict = !step.sloppy && step.level != Level::Any && (follows || !may_resize);
        let Acks { got, required, n } = acks;
        Reach { required, got, n, is_strict: is_strict && !is_thin, is_thin }
    }

    fn take_written(
        &mut self,
        step: &Step,
        sending: &Sending,
        answer: WriteAnswer,
        is_named: bool,
    ) -> ClientOutcome {
        let covers_all = self.world.kind(step.key) == &KeyKind::Lww;
        let memory = self.memory.entry(step.key).or_default();
        let mut known = match &sending.claim {
            Claim::Token(known) => known.clone(),
            Claim::OwnRead | Claim::Etag(_) | Claim::Nothing => Known::default(),
        };
        known.dots.push(answer.version);
        known.values.push(sending.value);
        memory.etag = answer.set.map(|set| (set, Known { covers_all, ..known.clone() }));
        memory.known = known;
        memory.token = Some(answer.context);
        ClientOutcome::Written {
            dot: answer.version,
            siblings: answer.siblings,
            reach: self.reach(answer.acks, step),
            is_named,
        }
    }

    fn take_doubt(
        &mut self,
        key: usize,
        sending: Sending,
        error: &OperationError,
    ) -> (ClientOutcome, Option<Sending>) {
        let doubt = ClientOutcome::InDoubt(error.to_string());
        let (OperationError::Timeout { context, .. }
        | OperationError::LevelNotReached { context, .. }) = error
        else {
            self.memory.entry(key).or_default().is_lost = true;
            return (doubt, None);
        };
        let Some(token) = context.clone() else {
            // The error has no context to retry with. The coordinator minted nothing, but may have forwarded the write
            // to a node that did.
            self.memory.entry(key).or_default().is_lost = true;
            return (doubt, None);
        };
        let mut known = match &sending.claim {
            Claim::Token(known) => known.clone(),
            Claim::OwnRead | Claim::Etag(_) | Claim::Nothing => Known::default(),
        };
        known.values.push(sending.value);
        let memory = self.memory.entry(key).or_default();
        memory.token = Some(token.clone());
        memory.known = known.clone();
        let claim = Claim::Token(known);
        let attempt = sending.attempt + 1;
        (doubt, Some(Sending { token: Some(token), claim, attempt, ..sending }))
    }

    fn terms(&self, step: &Step, number: usize) -> RequestOptions {
        RequestOptions {
            level: Some(step.level),
            sloppy: Some(step.sloppy),
            deadline: Instant::now() + Duration::from_millis(step.timeout_ms),
            request_id: request_id(number),
            freshness: Freshness::default(),
        }
    }

    fn end(&mut self, number: usize, step: &Step, outcome: ClientOutcome) {
        let name = self.world.key_name(step.key);
        self.world.note(self.number, number, &format!("{name} <- {outcome:?}"));
        self.world.history.end(number, outcome);
    }

    /// Sends a request to a node.
    async fn send(
        &mut self,
        step: &Step,
        number: usize,
        work: impl FnOnce(Arc<Node>) -> BoxFuture<'static, ClientAnswer>,
    ) -> Result<ClientAnswer, NoAnswer> {
        let name = self.world.key_name(step.key);
        let machine = step.node;
        let asked = format!("{name} -> node-{} {:?} {:?}", machine + 1, step.call, step.level);
        self.world.note(self.number, number, &asked);
        sleep(Duration::from_millis(self.random.random_range(0..2))).await;
        let running = self.world.machines[machine].running();
        let Some((running, node)) = running.and_then(|r| r.serving().map(|node| (r, node))) else {
            self.end(number, step, ClientOutcome::Failed("connection refused".into()));
            return Err(NoAnswer::Refused);
        };
        let (sender, answer) = oneshot::channel();
        let working = work(node);
        let task = tokio::spawn(running.process.run(async move {
            // The client may have hung up.
            drop(sender.send(working.await));
        }));
        let patience = Duration::from_millis(step.timeout_ms) + PATIENCE;
        let patience = step.hangs_up_ms.map_or(patience, Duration::from_millis);
        let answer = tokio::select! {
            biased;
            answer = answer => answer.ok(),
            () = running.process.killed() => None,
            () = sleep(patience) => None,
        };
        task.abort();
        let is_lost = self.random.random_bool(0.005);
        let answer = answer.filter(|_| !is_lost);
        if answer.is_none() {
            self.world.note(self.number, number, &format!("{name} <- no answer"));
        }
        answer.ok_or(NoAnswer::Lost)
    }
}

/// The arguments of one write request.
struct ToWrite {
    path: KeyPath,
    sending: Sending,
    terms: RequestOptions,
}

impl ToWrite {
    async fn run(self, node: &Arc<Node>) -> Result<WriteAnswer, OperationError> {
        let Self { path, sending, terms } = self;
        let seen = match (&sending.token, &sending.claim) {
            (Some(token), _) => match node.open_context(token, &path) {
                Ok(context) => Seen::Token(context),
                Err(error) => return Err(OperationError::NotReady(error.to_string())),
            },
            (None, Claim::Nothing) => Seen::Nothing,
            (None, _) => Seen::OwnRead,
        };
        let Sending { content, conditions, lifespan, name, .. } = sending;
        let mutation = Mutation { path, content, seen, conditions };
        node.write(Write { intent: name, lifespan, ..Write::new(mutation, terms) }).await
    }
}

fn shown_versions(shown: &Shown) -> Vec<(Dot, Option<ValueId>)> {
    let versions: &[Version] = match shown {
        Shown::Nothing { .. } => &[],
        Shown::One(version) => std::slice::from_ref(version),
        Shown::Siblings(versions) => versions,
    };
    versions.iter().map(|version| (version.dot(), value_id(version))).collect()
}
