//! The clients of an exact bucket, and the history of their calls.
//!
//! Each write stores a unique number. A transaction without an `Idempotency-Key` also writes a unique marker key, so
//! listing the bucket at the end shows whether and when the transaction took effect. A transaction with an
//! `Idempotency-Key` is retried until its outcome is known.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use super::Stage;
use super::shop::SHOP;
use starling_checkers::exact::{Deed, ExactCall, ExactResponse, ExactStep, SeenKey};
use starling_node::Node;
use starling_node::operation::{
    Atomic, AtomicAnswer, AtomicOperation, AtomicResult, Condition, EtagSet, Freshness, Get,
    GetAnswer, List, Mutation, RequestOptions, Seen, Selection, Service, Write,
};
use starling_protocol::causality::{Content, Intent, Shown, Value};
use starling_types::{Bucket, Key, KeyPath, Level, Lifespan, Order, RequestId};

/// The keys that all clients use. The values of the last one expire.
pub(super) const KEYS: [&str; 4] = ["k/a", "k/b", "k/c", "k/ttl"];

/// How long a client waits for a response.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of attempts of a request with an `Idempotency-Key`.
pub(super) const TRIES: usize = 500;

/// One operation of a transaction.
#[derive(Clone, Debug)]
pub(super) struct PlannedOperation {
    pub key: String,
    pub deed: Deed,
    /// `Some(None)` requires that the key has no value. `Some(Some(..))` requires this value.
    pub condition: Option<Option<KnownValue>>,
}

/// The tokens that a read or a write has returned for a value.
#[derive(Clone, Debug)]
pub(super) struct KnownValue {
    revision: u64,
    etag: EtagSet,
    context: String,
}

/// Whether the values of a key expire.
pub(super) fn expires(key: &str) -> bool {
    key == KEYS[3]
}

pub(super) struct ExactClients {
    stage: Stage,
    pub are_done: AtomicBool,
    counter: AtomicU64,
    calls: Mutex<Vec<ExactCall>>,
    /// Each key's value, as most recently seen by any client.
    known: Mutex<BTreeMap<String, KnownValue>>,
    /// Maps each revision that any client has seen to its key, and to the time when it was first seen.
    pub revisions: Mutex<BTreeMap<u64, (String, Instant)>>,
}

pub(super) fn terms(level: Option<Level>) -> RequestOptions {
    RequestOptions {
        level,
        sloppy: None,
        deadline: Instant::now() + TIMEOUT,
        request_id: RequestId::from_random(0),
        freshness: Freshness::default(),
    }
}

pub(super) fn path(bucket: &Bucket, key: &str) -> KeyPath {
    KeyPath { bucket: bucket.clone(), key: Key::new(key.as_bytes().to_vec()).expect("a valid key") }
}

fn value_in(shown: &Shown) -> Option<u64> {
    let Shown::One(version) = shown else { return None };
    version.value()?.body.first_chunk().copied().map(u64::from_be_bytes)
}

impl PlannedOperation {
    fn of(key: &str, deed: Deed) -> Self {
        Self { key: key.into(), deed, condition: None }
    }

    fn to_step(&self) -> ExactStep {
        let condition = self.condition.as_ref().map(|value| value.as_ref().map(|it| it.revision));
        ExactStep { key: self.key.clone(), deed: self.deed, condition }
    }

    /// A write's condition is the context for even revisions, and otherwise the ETag.
    fn to_atomic(&self, node: &Arc<Node>, bucket: &Bucket) -> AtomicOperation {
        let path = path(bucket, &self.key);
        let open = |known: &KnownValue| {
            let uses_context = self.deed != Deed::Get && known.revision.is_multiple_of(2);
            node.open_context(&known.context, &path).ok().filter(|_| uses_context)
        };
        let (seen, conditions) = match &self.condition {
            None => (Seen::OwnRead, Vec::new()),
            Some(None) => (Seen::OwnRead, vec![Condition::NothingLive]),
            Some(Some(known)) => match open(known) {
                Some(context) => (Seen::Token(context), Vec::new()),
                None => (Seen::OwnRead, vec![Condition::SetIsOneOf(vec![known.etag])]),
            },
        };
        let content = match self.deed {
            Deed::Get => return AtomicOperation::Read(path.key, conditions),
            Deed::Put(value) => Content::Value(Value {
                body: value.to_be_bytes().to_vec().into(),
                ..Value::default()
            }),
            Deed::Delete => Content::Tombstone,
        };
        let lifespan =
            if expires(&self.key) { "400ms".parse().expect("valid") } else { Lifespan::Endless };
        let mutation = Mutation { path, content, seen, conditions };
        AtomicOperation::Write(Box::new(Write { lifespan, ..Write::new(mutation, terms(None)) }))
    }
}

impl ExactClients {
    pub(super) fn new(stage: &Stage) -> Arc<Self> {
        Arc::new(Self {
            stage: stage.clone(),
            are_done: AtomicBool::new(false),
            counter: AtomicU64::new(1),
            calls: Mutex::default(),
            known: Mutex::default(),
            revisions: Mutex::default(),
        })
    }

    /// All requests that have ended.
    pub(super) fn calls(&self) -> Vec<ExactCall> {
        self.calls.lock().clone()
    }

    fn count(&self) -> u64 {
        self.counter.fetch_add(1, Ordering::Relaxed)
    }

    async fn record(
        &self,
        operations: Vec<PlannedOperation>,
        work: impl Future<Output = ExactResponse>,
    ) -> bool {
        let begun = self.count();
        let trace = &self.stage.world.common.trace;
        let response = work.await;
        let steps = operations.iter().map(PlannedOperation::to_step).collect();
        let call = ExactCall { begun, ended: self.count(), steps, response };
        trace.fine("client", &call.ended.to_be_bytes(), || format!("{call:?}"));
        let is_answered = call.is_answered();
        self.calls.lock().push(call);
        is_answered
    }

    /// Runs one client until `are_done` is set.
    pub(super) async fn run(self: Arc<Self>, seed: u64) {
        let mut random = StdRng::seed_from_u64(seed);
        while !self.are_done.load(Ordering::Relaxed) {
            let members = self.stage.members();
            let node = members[random.random_range(0..members.len())];
            let key = KEYS[random.random_range(0..KEYS.len())];
            match random.random_range(0..20) {
                0..5 => self.read(node, key, None).await,
                5 => self.read(node, key, Some(Level::One)).await,
                6 => self.list(node, "k/").await,
                7 | 8 => self.transact(node, self.plan(&mut random)).await,
                _ => self.transact_once(self.plan(&mut random), &mut random).await,
            };
            sleep(Duration::from_millis(random.random_range(0..60))).await;
        }
    }

    fn plan(&self, random: &mut StdRng) -> Vec<PlannedOperation> {
        let known = self.known.lock();
        let count = if random.random_bool(0.6) { 1 } else { random.random_range(2..=4) };
        let operation = |_| {
            let key = KEYS[random.random_range(0..KEYS.len())];
            let deed = [Deed::Get, Deed::Delete, Deed::Put(self.count())]
                [random.random_range(0..6).min(2)];
            let condition = match random.random_range(0..6) {
                0 => Some(None),
                1 | 2 => known.get(key).cloned().map(Some),
                _ => None,
            };
            PlannedOperation { key: key.into(), deed, condition }
        };
        (0..count).map(operation).collect()
    }

    fn seen(
        &self,
        key: &str,
        revision: u64,
        value: Option<u64>,
        etag: Option<EtagSet>,
        context: &str,
    ) -> SeenKey {
        if let Some(etag) = etag.filter(|_| value.is_some()) {
            self.known
                .lock()
                .insert(key.into(), KnownValue { revision, etag, context: context.into() });
        }
        self.revisions.lock().entry(revision).or_insert_with(|| (key.into(), Instant::now()));
        SeenKey { revision, value }
    }

    fn seen_in(&self, key: &str, got: &GetAnswer) -> SeenKey {
        self.seen(
            key,
            got.exact.map_or(0, |read| read.revision),
            value_in(&got.shown),
            Some(got.set),
            &got.context,
        )
    }

    /// Reads a key through a node. Returns whether the read succeeded.
    pub(super) async fn read(&self, node: usize, key: &'static str, level: Option<Level>) -> bool {
        let reading = self.stage.through(node, async move |node, bucket| {
            node.get(Get {
                path: path(&bucket, key),
                version: None,
                with_bodies: true,
                terms: terms(level),
            })
            .await
        });
        let response = async {
            match reading.await {
                Some(Ok(got)) if level.is_some() => ExactResponse::Stale(self.seen_in(key, &got)),
                Some(Ok(got)) => ExactResponse::Done(vec![self.seen_in(key, &got)]),
                _ => ExactResponse::NotDone,
            }
        };
        self.record(vec![PlannedOperation::of(key, Deed::Get)], response).await
    }

    async fn list(&self, node: usize, prefix: &'static str) -> bool {
        let listing = self.stage.through(node, async move |node, bucket| {
            let selection = Selection {
                bucket,
                prefix: prefix.into(),
                start: "".into(),
                end: None,
                order: Order::Ascending,
            };
            node.list(List {
                selection,
                limit: 100_000,
                with_values: true,
                is_count: false,
                cursor: None,
                terms: terms(None),
            })
            .await
        });
        let response = async {
            let Some(Ok(page)) = listing.await else { return ExactResponse::NotDone };
            // The shop checks its own keys.
            let keys =
                page.keys.into_iter().filter(|it| !it.key.as_bytes().starts_with(SHOP.as_bytes()));
            let keys = keys.map(|listed| {
                let seen = SeenKey {
                    revision: listed.revision.unwrap_or_default(),
                    value: value_in(&listed.shown),
                };
                (String::from_utf8_lossy(listed.key.as_bytes()).into_owned(), seen)
            });
            ExactResponse::Listed(prefix, keys.collect())
        };
        self.record(Vec::new(), response).await
    }

    /// Lists the whole bucket.
    pub(super) async fn list_all(&self) -> bool {
        self.list(self.stage.holders()[0], "").await
    }

    /// Writes the key that [`Self::read_probe`] reads. Returns whether it was answered.
    pub(super) async fn write_probe(&self, node: usize) -> bool {
        self.transact(node, vec![PlannedOperation::of("probe", Deed::Put(self.count()))]).await
    }

    /// Reads the probe key, which only `write_probe` writes.
    pub(super) async fn read_probe(self: Arc<Self>, node: usize) -> bool {
        self.read(node, "probe", None).await
    }

    /// Sends a transaction once, without an `Idempotency-Key`.
    async fn transact(&self, node: usize, mut operations: Vec<PlannedOperation>) -> bool {
        let number = self.count();
        operations.push(PlannedOperation::of(&format!("done/{number}"), Deed::Put(number)));
        self.record(operations.clone(), self.send(node, &operations, None)).await
    }

    /// Retries a transaction with an `Idempotency-Key` until its outcome is known. Sometimes repeats it once more, to
    /// check that the response is the same.
    async fn transact_once(&self, operations: Vec<PlannedOperation>, random: &mut StdRng) -> bool {
        let intent = Some(Intent { key: self.count().into(), request: 0 });
        let response = async {
            // Don't resend a read-only transaction: it stores no receipt, so its response may differ.
            let has_writes = operations.iter().any(|operation| operation.deed != Deed::Get);
            let mut first = None;
            let repeats = random.random_bool(0.1) && has_writes;
            for _ in 0..TRIES {
                let members = self.stage.members();
                match (
                    self.send(members[random.random_range(0..members.len())], &operations, intent)
                        .await,
                    &first,
                ) {
                    (ExactResponse::NotDone | ExactResponse::Unknown, _) => {}
                    (again, Some(first)) if again != *first => {
                        return ExactResponse::Contradicted(format!("{first:?}, then {again:?}"));
                    }
                    (response, None) if repeats => first = Some(response),
                    (response, _) => return response,
                }
                sleep(Duration::from_millis(150)).await;
            }
            ExactResponse::Unknown
        };
        self.record(operations.clone(), response).await
    }

    async fn send(
        &self,
        node: usize,
        operations: &[PlannedOperation],
        intent: Option<Intent>,
    ) -> ExactResponse {
        let planned = operations.to_vec();
        let sending = self.stage.through(node, async move |node, bucket| {
            let atomic = planned.iter().map(|it| it.to_atomic(&node, &bucket)).collect();
            node.atomic(Atomic {
                bucket,
                operations: atomic,
                intent,
                account: None,
                terms: terms(None),
            })
            .await
        });
        let AtomicAnswer { is_done, results, .. } = match sending.await {
            Some(Ok(answer)) => answer,
            Some(Err(error)) if !error.maybe_applied() => return ExactResponse::NotDone,
            _ => return ExactResponse::Unknown,
        };
        if !is_done {
            let is_refused = |place: &usize| matches!(results[*place], AtomicResult::Refused(_));
            return ExactResponse::Refused((0..results.len()).filter(is_refused).collect());
        }
        let seen = operations.iter().zip(&results).filter_map(|(operation, result)| match result {
            AtomicResult::Read(got) => Some(self.seen_in(&operation.key, got)),
            AtomicResult::Wrote(wrote) => {
                let value = if let Deed::Put(value) = operation.deed { Some(value) } else { None };
                Some(self.seen(&operation.key, wrote.revision?, value, wrote.set, &wrote.context))
            }
            _ => None,
        });
        ExactResponse::Done(seen.collect())
    }
}
