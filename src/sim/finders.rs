//! Clients that write JSON values and query their index, during random faults and ring transitions. Meanwhile the index
//! is dropped and declared again.
//!
//! Each key has one writer, which numbers its writes. For example, write 7 stores `{"w": 7, "t": [...]}`. The array `t`
//! is indexed, and holds one or two terms. A second index has a prefix, which only one key has.
//! Some queries and lists only count.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::evidence::Violation;
use super::followers::reader::through;
use super::properties::p18_whole_queries::{self as p18, IndexedWrite, Query, TERMS};
use super::scenario::Workload;
use super::world::World;
use starling_node::operation::{
    BucketPatch, Freshness, Get, IndexQuery, List, Mutation, QueryParts, RequestOptions, Seen,
    Selection, Service, Write,
};
use starling_protocol::causality::{Content, Shown, Value};
use starling_types::{IndexName, Level, Order, RequestId};

const READERS: u64 = 3;

/// The key that the index with a prefix covers.
const PREFIXED_KEY: usize = 1;

pub(crate) struct Finders {
    shared: Arc<Shared>,
    running: Vec<JoinHandle<()>>,
}

struct Shared {
    world: Arc<World>,
    is_over: AtomicBool,
    /// Indexed by key.
    writes: Mutex<Vec<Vec<IndexedWrite>>>,
    queries: Mutex<Vec<Query>>,
}

fn terms(level: Level, number: u128) -> RequestOptions {
    let deadline = Instant::now() + Duration::from_secs(2);
    let request_id = RequestId::from_random(number);
    RequestOptions {
        level: Some(level),
        sloppy: Some(false),
        deadline,
        request_id,
        freshness: Freshness::default(),
    }
}

/// The numbers of the writes whose values are shown.
fn numbers_in(shown: &Shown) -> Vec<usize> {
    let values = shown.versions().iter().filter_map(|version| version.value());
    let number = |value: &Value| {
        serde_json::from_slice::<serde_json::Value>(&value.body).ok()?["w"].as_u64()
    };
    values.map(|value| number(value).expect("a writer has stored it") as usize).collect()
}

impl Finders {
    /// Starts the clients, if the scenario has any.
    pub(crate) fn start(world: &Arc<World>) -> Self {
        let keys = world.scenario.keys.len();
        let shared = Arc::new(Shared {
            world: Arc::clone(world),
            is_over: AtomicBool::new(false),
            writes: Mutex::new(vec![Vec::new(); keys]),
            queries: Mutex::default(),
        });
        let count = if world.scenario.workload == Workload::Finders {
            keys as u64 + 1 + READERS
        } else {
            0
        };
        let running =
            (0..count).map(|number| tokio::spawn(Arc::clone(&shared).work(number))).collect();
        Self { shared, running }
    }

    /// Waits until all clients have stopped.
    pub(crate) async fn stop(&mut self) {
        self.shared.is_over.store(true, Ordering::Relaxed);
        for client in self.running.drain(..) {
            client.await.expect("a client does not panic");
        }
    }

    /// How many queries were read to their end.
    pub(crate) fn queries(&self) -> usize {
        self.shared.queries.lock().len()
    }

    /// Checks all queries, and the index rows. The cluster must have converged.
    pub(crate) async fn finish(&self) -> Vec<Violation> {
        let shared = &self.shared;
        let mut violations = Vec::new();
        if shared.world.scenario.workload != Workload::Finders {
            return violations;
        }
        for machine in shared.world.in_service() {
            let wrong = through(&shared.world, machine.number, |node| async move {
                node.sweep_indexes();
                sleep(Duration::from_secs(5)).await;
                node.wrong_index_rows().await.pop()
            });
            violations.extend(
                wrong
                    .await
                    .map(|row| Violation::new(p18::NAME, format!("{}: {row}", machine.name))),
            );
        }
        let writes = shared.writes.lock();
        violations
            .extend(shared.queries.lock().iter().find_map(|query| p18::check(query, &writes)));
        violations
    }
}

impl Shared {
    /// Runs one client. Its number decides its role: first one writer per key, then one client that declares the index,
    /// then the readers.
    async fn work(self: Arc<Self>, client: u64) {
        let mut random =
            StdRng::seed_from_u64(self.world.scenario.seed ^ 0xf1d0_0000 ^ client << 8);
        while !self.is_over.load(Ordering::Relaxed) {
            sleep(Duration::from_millis(random.random_range(1..2_000))).await;
            let node = random.random_range(0..self.world.machines.len());
            match (client as usize).cmp(&self.world.scenario.keys.len()) {
                std::cmp::Ordering::Less => self.write(node, client as usize, &mut random).await,
                std::cmp::Ordering::Equal => self.declare(node, random.random_range(0..12)).await,
                std::cmp::Ordering::Greater => {
                    let query = self.query(node, &mut random).await;
                    self.queries.lock().extend(query);
                }
            }
        }
    }

    async fn declare(&self, node: usize, choice: u8) {
        let index = match choice {
            0 => json!(null),
            1 => json!({"fields": ["/t", "/absent"]}),
            _ => json!({"fields": ["/t"]}),
        };
        let prefixed =
            json!({"fields": ["/t"], "prefix": self.world.scenario.keys[PREFIXED_KEY].name});
        let patch = BucketPatch {
            indexes: Some(json!({"i": index, "p": prefixed})),
            ..BucketPatch::default()
        };
        let bucket = self.world.path(0).bucket;
        through(
            &self.world,
            node,
            |node| async move { node.patch_bucket(bucket, patch).await.ok() },
        )
        .await;
    }

    /// Writes a key with random terms, or deletes it. Keys with even numbers are never deleted.
    async fn write(&self, node: usize, key: usize, random: &mut StdRng) {
        let count =
            if key % 2 == 1 { random.random_range(0..3) } else { random.random_range(1..3) };
        let written: Vec<u8> = (0..count).map(|_| random.random_range(0..TERMS)).collect();
        let number = self.writes.lock()[key].len();
        let body = json!({"w": number, "t": written}).to_string().into();
        let content = if count == 0 {
            Content::Tombstone
        } else {
            Content::Value(Value { body, ..Value::default() })
        };
        let level = if random.random_bool(0.2) { Level::One } else { Level::Quorum };
        let mutation = Mutation {
            path: self.world.path(key),
            content,
            seen: Seen::OwnRead,
            conditions: Vec::new(),
        };
        let write = Write::new(mutation, terms(level, random.random()));
        self.writes.lock()[key].push(IndexedWrite { terms: written, acknowledged: None });
        let answer =
            through(&self.world, node, |node| async move { node.write(write).await.ok() }).await;
        self.writes.lock()[key][number].acknowledged =
            answer.filter(|_| level == Level::Quorum).map(|_| Instant::now());
    }

    /// Reads all pages of a query, and then each key.
    async fn query(&self, node: usize, random: &mut StdRng) -> Option<Query> {
        let range = if random.random_bool(0.5) {
            0..TERMS
        } else {
            random.random_range(0..2)..random.random_range(2..TERMS)
        };
        let start = Some(range.start.to_string().into());
        let end = Some(range.end.to_string().into());
        let only_key = random.random_bool(0.15).then_some(PREFIXED_KEY);
        let index = IndexName::new(if only_key.is_some() { "p" } else { "i" }).expect("valid");
        let is_count = random.random_bool(0.25);
        let is_list = is_count && only_key.is_none() && range == (0..TERMS) && random.random();
        let asked = IndexQuery::new(index, &QueryParts { start, end, ..QueryParts::default() })
            .expect("valid");
        let is_reversed = random.random();
        let limit = [1, 2, 5, 100][random.random_range(0..4)];
        let order = if is_reversed && !is_list { Order::Descending } else { Order::Ascending };
        let bucket = self.world.path(0).bucket;
        let selection =
            Selection { bucket, prefix: Bytes::new(), start: Bytes::new(), end: None, order };
        let mut query = Query {
            range,
            is_reversed,
            only_key,
            is_list,
            count: is_count.then_some(0),
            begun: Instant::now(),
            pages: 0,
            results: Vec::new(),
            after: Vec::new(),
        };
        let keys = 0..self.world.scenario.keys.len();
        let mut cursor = None;
        while query.pages == 0 || cursor.is_some() {
            let terms = terms(Level::Quorum, random.random());
            let list = List {
                selection: selection.clone(),
                limit,
                with_values: !is_count,
                is_count,
                cursor,
                terms,
            };
            let asked = asked.clone();
            let page = through(&self.world, node, |node| async move {
                if is_list { node.list(list).await.ok() } else { node.find(list, asked).await.ok() }
            })
            .await?;
            query.count = query.count.map(|count| count + page.counted);
            for listed in &page.keys {
                let key = keys
                    .clone()
                    .find(|key| self.world.path(*key).key == listed.key)
                    .expect("a key of the run");
                query.results.push((key, numbers_in(&listed.shown)));
            }
            query.pages += 1;
            cursor = page.next;
        }
        for path in keys.map(|key| self.world.path(key)) {
            let get =
                Get { path, version: None, with_bodies: true, terms: terms(Level::Quorum, 0) };
            let got =
                through(&self.world, node, |node| async move { node.get(get).await.ok() }).await;
            query.after.push(got.map(|got| numbers_in(&got.shown)).unwrap_or_default());
        }
        Some(query)
    }
}
