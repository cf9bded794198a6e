//! One client of a workload. It sends operations through its node, and records them.

mod conditions;
mod sessions;

use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::sleep;

pub(crate) use self::conditions::HeldToken;
use self::sessions::OpenSession;
use crate::history::{Attempt, Guarantee, Item, Kind, Operation, Outcome, Query, QueryPage};
use crate::nodes::{Request, Response, elements, item_of};
use crate::padding::pad;
use crate::run::Run;
use crate::workloads::{BucketKind, Workload};

/// The timeout of a workload's request.
pub(crate) const TIMEOUT: Duration = Duration::from_millis(1_500);

/// The share of write attempts whose timeout is only a few milliseconds.
const HURRIED: f64 = 0.02;

/// The maximum number of attempts per write while the workloads run.
const MAX_ATTEMPTS: u32 = 6;

/// A query is abandoned after this many failed pages.
const MAX_FAILED_PAGES: usize = 3;

/// The share of writes outside the exact buckets that are sent once and without an `Idempotency-Key`, as with `curl`.
const PLAIN: f64 = 0.25;

/// The share of writes that the client abandons, instead of retrying, after an error that says "not applied". The judge
/// then checks that no read shows them.
const GIVEN_UP: f64 = 0.25;

/// How long the clients of a workload use the same keys. Short histories of many keys are quick to check.
const KEY_LIFE_US: u64 = 4_000_000;

pub(crate) struct Client<'a> {
    run: &'a Run,
    workload: &'static Workload,
    /// The client's index in its workload, which also selects its node.
    pub number: usize,
    /// The number of completed steps.
    pub steps: u64,
    pub random: StdRng,
    /// The `Starling-Sender` of the next edit.
    sender: u64,
    /// The open sessions, by key. An exact bucket has one session, under the empty string.
    sessions: BTreeMap<String, OpenSession>,
}

/// The state of a key according to one response.
#[derive(Clone, Debug)]
pub(crate) struct Seen {
    pub item: Item,
    etag: Option<String>,
    context: Option<String>,
}

/// The versions that a write replaces.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Basis<'a> {
    /// All versions that the key holds.
    Blind,
    /// No version: the value becomes a sibling. Only for ordinary buckets.
    Nothing,
    /// The versions from an earlier response, named by `Starling-Context`. An exact bucket rejects the write if the key
    /// has changed since.
    Context(&'a Seen),
    /// The versions from an earlier response, named by `If-Match` or `If-None-Match`. Only for exact buckets.
    Etag(&'a Seen),
}

/// A write with its attempts so far.
pub(crate) struct OpenWrite {
    pub request: Request,
    pub operation: Operation,
}

impl Seen {
    fn in_response(item: Item, response: &Response) -> Self {
        let header = |name| response.header(name).map(str::to_owned);
        Self { item, etag: header("etag"), context: header("starling-context") }
    }

    /// The revision that a conditional write should expect. 0 if the key had no value.
    fn if_revision(&self) -> u64 {
        if self.item.values.is_empty() { 0 } else { self.item.revision }
    }

    fn etag(&self) -> Option<&str> {
        self.etag.as_deref().filter(|_| !self.item.values.is_empty())
    }
}

impl OpenWrite {
    /// Records the response to one attempt. Returns true if the write has now succeeded or was refused.
    pub(crate) fn note(&mut self, response: &Response, is_exact: bool) -> bool {
        let operation = &mut self.operation;
        match response.outcome() {
            Outcome::Failed => return false,
            // Outside an exact bucket, the refusing replica may only have missed the earlier attempt.
            Outcome::Refused if operation.outcome == Outcome::Unknown && !is_exact => return true,
            outcome => operation.outcome = outcome,
        }
        let body = response.json();
        for (place, item) in operation.items.iter_mut().enumerate() {
            (item.revision, item.refused) = match (operation.outcome, &body["results"][place]) {
                (Outcome::Ok, Value::Null) => (response.revision(), false),
                (Outcome::Ok, result) => (result["revision"].as_u64().unwrap_or(0), false),
                (Outcome::Refused, Value::Null) => (0, response.status == 412),
                (Outcome::Refused, result) => (0, result["status"] == 412),
                _ => (0, false),
            };
        }
        operation.outcome != Outcome::Unknown
    }
}

impl<'a> Client<'a> {
    pub(crate) fn new(run: &'a Run, workload: &'static Workload, number: usize, seed: u64) -> Self {
        Self {
            run,
            workload,
            number,
            steps: 0,
            random: StdRng::seed_from_u64(seed),
            sender: run.unique(),
            sessions: BTreeMap::new(),
        }
    }

    /// Repeats the workload's `step` function until the run stops.
    pub(crate) async fn run(mut self) {
        while !self.run.progress.stop.is_cancelled() {
            (self.workload.step)(&mut self).await;
            self.steps += 1;
        }
    }

    /// The number of clients of the workload, at all sites together.
    pub(crate) fn clients(&self) -> usize {
        self.run.clients(self.workload) * self.run.plan.sites().count()
    }

    /// A text that no other write of the run has.
    pub(crate) fn unique(&self) -> String {
        format!("v{}", self.run.unique())
    }

    /// The index of the current period. Workloads move on to fresh keys in each period of `KEY_LIFE_US`.
    pub(crate) fn period(&self) -> u64 {
        self.run.now_us() / KEY_LIFE_US
    }

    /// The value of the indexed field `group` in a period. It includes the run's prefix, because concurrent runs share
    /// the index.
    pub(crate) fn group(&self, period: u64) -> String {
        format!("{}{period}", self.run.prefix)
    }

    /// Picks a random key of the current period. `keys` is the number of keys per period.
    pub(crate) fn present_key(&mut self, keys: u64) -> String {
        format!("k{}", self.period() * keys + self.random.random_range(0..keys))
    }

    /// Usually picks a key of the current period, and sometimes one of the last five periods.
    pub(crate) fn recent_key(&mut self, keys: u64) -> String {
        if self.random.random_bool(0.9) {
            return self.present_key(keys);
        }
        let end = (self.period() + 1) * keys;
        format!("k{}", self.random.random_range(end.saturating_sub(5 * keys)..end))
    }

    /// Reads a key.
    pub(crate) async fn get(&mut self, key: &str) -> Option<Seen> {
        let (kind, level) = match self.run.plan.reads_at_one {
            true => (Kind::ReadAtOne, "one"),
            false => (Kind::Read, "quorum"),
        };
        let target = format!("{}?consistency={level}", self.run.path("kv", self.workload, key));
        let request = Request::get(target);
        let seen = self.read(kind, &request, |response| {
            let values = response.values()?;
            let revision = response.revision();
            let item = Item { key: key.into(), values, revision, ..Item::default() };
            Some(vec![Seen::in_response(item, response)])
        });
        seen.await?.pop()
    }

    /// Reads keys of an exact bucket at one moment, by an atomic batch.
    pub(crate) async fn get_all(&mut self, keys: &[&str]) -> Option<Vec<Seen>> {
        let request = self.batch(keys.iter().map(|key| (*key, json!({"method": "GET"}))));
        self.read_entries(Kind::Read, &request, "results", keys).await
    }

    /// Like `get_all`, but reads by listing the workload's key prefix. `keys` must include all keys of the workload.
    pub(crate) async fn list(&mut self, keys: &[&str]) -> Option<Vec<Seen>> {
        let bucket = self.run.bucket(self.workload.bucket);
        let prefix = self.run.prefix_of(self.workload);
        let request = Request::get(format!("/v1/keys/{bucket}?values=true&prefix={prefix}"));
        self.read_entries(Kind::List, &request, "keys", keys).await
    }

    /// Assigns the query a unique id and reads all of its pages, switching nodes for each page.
    pub(crate) async fn find(&mut self, query: Query) {
        let query = Query { id: self.run.unique(), ..query };
        let bucket = self.run.bucket(self.workload.bucket);
        let prefix = self.run.prefix_of(self.workload);
        let mut number = 0;
        let mut failed = 0;
        let mut cursor = String::new();
        while failed < MAX_FAILED_PAGES {
            let Some(mut operation) = self.begin(Kind::List).await else { return };
            let request = Request::get(format!("{}{cursor}", query.target(&bucket)));
            let node = self.number + number + failed;
            let response = self.attempt(&mut operation, node, &request, TIMEOUT).await;
            let body = response.json();
            let results = body["keys"].as_array().filter(|_| response.status == 200);
            let is_last = results.is_some() && body["next"].is_null();
            operation.page = Some(QueryPage { query: query.clone(), number, is_last });
            if let Some(results) = results {
                operation.outcome = Outcome::Ok;
                operation.items = results.iter().map(|entry| item_of(entry, &prefix)).collect();
                cursor = format!("&cursor={}", body["next"].as_str().unwrap_or_default());
                number += 1;
            } else {
                failed += 1;
            }
            self.run.record(operation);
            if is_last {
                return;
            }
        }
    }

    /// Writes a value, or deletes the key. Returns the key's new state if the write was acknowledged.
    pub(crate) async fn write(
        &mut self,
        key: &str,
        value: Option<String>,
        basis: Basis<'_>,
    ) -> Option<Seen> {
        let path = self.run.path("kv", self.workload, key);
        let request = match &value {
            Some(value) => self.put(path, value),
            None => Request::new(Method::DELETE, path),
        };
        let (request, seen) = match basis {
            Basis::Blind => (request, None),
            Basis::Nothing => (request.header("starling-context", "none"), None),
            Basis::Context(seen) => {
                let context = seen.context.as_deref().unwrap_or("none");
                (request.header("starling-context", context), Some(seen))
            }
            Basis::Etag(seen) => match seen.etag() {
                Some(etag) => (request.header("if-match", etag), Some(seen)),
                None => (request.header("if-none-match", "*"), Some(seen)),
            },
        };
        let if_revision = seen.filter(|_| self.workload.is_exact()).map(Seen::if_revision);
        let replaced = seen.filter(|_| self.workload.records_replaced());
        let replaces = replaced.map(|seen| seen.item.values.clone()).unwrap_or_default();
        let item = Item {
            key: key.into(),
            values: Vec::from_iter(value),
            if_revision,
            replaces,
            ..Item::default()
        };
        let response = self.send_write(request, vec![item.clone()], None).await?;
        Some(Seen::in_response(Item { revision: response.revision(), ..item }, &response))
    }

    fn put(&self, target: String, value: &str) -> Request {
        let is_padded = self.workload.bucket == BucketKind::Ordinary;
        let bytes = if is_padded { self.run.plan.value_bytes } else { 0 };
        Request::new(Method::PUT, target).text(&pad(value, bytes))
    }

    /// Edits a document.
    pub(crate) async fn edit(&mut self, key: &str, edit: &Value) {
        let request =
            Request::new(Method::POST, self.run.path("kv", self.workload, key)).json(edit);
        let request =
            request.header("starling-sender", format!("{}{}", self.run.prefix, self.sender));
        let item = Item { key: key.into(), values: vec![edit.to_string()], ..Item::default() };
        self.send_write(request, vec![item], None).await;
    }

    /// Replaces the values of keys by an atomic batch, if all of them are still as they were seen.
    pub(crate) async fn replace_all(&mut self, writes: &[(&Seen, String)]) {
        let request = self.batch(writes.iter().map(|(seen, value)| {
            let operation = match seen.etag() {
                Some(etag) => json!({"method": "PUT", "text": value, "if_match": etag}),
                None => json!({"method": "PUT", "text": value, "if_none_match": "*"}),
            };
            (seen.item.key.as_str(), operation)
        }));
        let items = writes.iter().map(|(seen, value)| Item {
            key: seen.item.key.clone(),
            values: vec![value.clone()],
            if_revision: Some(seen.if_revision()),
            ..Item::default()
        });
        self.send_write(request, items.collect(), None).await;
    }

    fn batch<'k>(&self, operations: impl Iterator<Item = (&'k str, Value)>) -> Request {
        let operations = operations.map(|(key, mut operation)| {
            operation["bucket"] = self.run.bucket(self.workload.bucket).into();
            operation["key"] = format!("{}{key}", self.run.prefix_of(self.workload)).into();
            operation
        });
        let body = json!({"atomic": true, "operations": operations.collect::<Vec<_>>()});
        Request::new(Method::POST, "/v1/batch".into()).json(&body)
    }

    /// Sends a read, and looks up each key in the response's JSON array named `field`. A key that is missing from the
    /// array has no value.
    async fn read_entries(
        &mut self,
        kind: Kind,
        request: &Request,
        field: &str,
        keys: &[&str],
    ) -> Option<Vec<Seen>> {
        let prefix = self.run.prefix_of(self.workload);
        let parse = |response: &Response| {
            let body = Some(response.json())
                .filter(|body| response.status == 200 && body["next"].is_null())?;
            let seen = |key: &&str| {
                let is_its = |entry: &&Value| entry["key"] == format!("{prefix}{key}");
                let entry = elements(&body[field]).iter().find(is_its).unwrap_or(&Value::Null);
                let item = Item { key: (*key).into(), ..item_of(entry, &prefix) };
                Seen { item, etag: entry["etag"].as_str().map(str::to_owned), context: None }
            };
            Some(keys.iter().map(seen).collect())
        };
        self.read(kind, request, parse).await
    }

    async fn read(
        &mut self,
        kind: Kind,
        request: &Request,
        parse: impl FnOnce(&Response) -> Option<Vec<Seen>>,
    ) -> Option<Vec<Seen>> {
        let mut operation = self.begin(kind).await?;
        let response = self.attempt(&mut operation, self.number, request, TIMEOUT).await;
        let seen = parse(&response);
        if let Some(seen) = &seen {
            operation.outcome = Outcome::Ok;
            operation.items = seen.iter().map(|seen| seen.item.clone()).collect();
        }
        self.run.record(operation);
        seen
    }

    /// Sends a write, and retries it through other nodes after a failure. Returns the response if the write was
    /// acknowledged.
    async fn send_write(
        &mut self,
        request: Request,
        items: Vec<Item>,
        guarantee: Option<Guarantee>,
    ) -> Option<Response> {
        let operation = Operation { items, guarantee, ..self.begin(Kind::Write).await? };
        self.deliver(OpenWrite { request, operation }, false).await
    }

    /// Makes the attempts of a write that has begun. With `repeats`, an acknowledgement of the first attempt counts as
    /// lost.
    async fn deliver(&mut self, mut write: OpenWrite, repeats: bool) -> Option<Response> {
        let is_exact = self.workload.is_exact();
        // Session writes to ordinary buckets are never retried. At consistency level `one`, a retry might not see the
        // first attempt, and the write would take effect twice.
        let is_plain =
            !is_exact && (write.operation.guarantee.is_some() || self.random.random_bool(PLAIN));
        if !is_plain {
            let name = format!("{}{}", self.run.prefix, self.run.unique());
            write.request = write.request.header("idempotency-key", name);
        }
        let gives_up = self.random.random_bool(GIVEN_UP);
        let mut node = self.number;
        for attempts in 1..=MAX_ATTEMPTS {
            let hurried = Duration::from_millis(self.random.random_range(1..=10));
            let timeout = if self.random.random_bool(HURRIED) { hurried } else { TIMEOUT };
            let response = self.attempt(&mut write.operation, node, &write.request, timeout).await;
            if repeats && !is_plain && attempts == 1 && response.outcome() == Outcome::Ok {
                write.operation.outcome = Outcome::Unknown;
            } else if write.note(&response, is_exact) {
                self.run.record(write.operation);
                return Some(response).filter(|response| response.outcome() == Outcome::Ok);
            }
            // The failed attempt may still arrive, and only its receipt prevents a duplicate. A document keeps only the
            // latest receipt of each sender. So use a new sender id for later edits, to preserve that receipt.
            self.sender = self.run.unique();
            let is_given_up = gives_up && write.operation.outcome == Outcome::Failed;
            if is_plain || is_given_up || response.is_final() || !self.pause(attempts * 20).await {
                break;
            }
            node += self.random.random_range(1..self.clients());
        }
        if is_exact && write.operation.outcome == Outcome::Unknown {
            self.run.open_writes.lock().push(write);
        } else {
            self.run.record(write.operation);
        }
        None
    }

    /// Pauses to keep to the planned rate, and then creates the next operation. `None` if the run stops first.
    async fn begin(&mut self, kind: Kind) -> Option<Operation> {
        let clients = (self.run.workloads.len() * self.clients()) as u32;
        let mean_ms = (1_000 * clients / self.run.plan.rate.max(1)).max(1);
        let pause_ms = self.random.random_range(0..=2 * mean_ms);
        self.pause(pause_ms).await.then(|| self.workload.operation(kind, self.run.now_us()))
    }

    /// Returns false if the run stops meanwhile.
    async fn pause(&self, ms: u32) -> bool {
        let pause = sleep(Duration::from_millis(ms.into()));
        self.run.progress.stop.run_until_cancelled(pause).await.is_some()
    }

    async fn attempt(
        &self,
        operation: &mut Operation,
        node: usize,
        request: &Request,
        timeout: Duration,
    ) -> Response {
        let nodes = self.run.nodes();
        let begun_us = self.run.now_us();
        let response = nodes.send(node, request, timeout).await;
        operation.ended_us = self.run.now_us();
        operation.attempts.push(Attempt {
            node: nodes.url(node).into(),
            begun_us,
            ended_us: operation.ended_us,
            error: response.error(),
            hurried: timeout < TIMEOUT,
        });
        response
    }
}
