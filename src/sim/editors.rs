//! Clients that edit documents during random faults and ring transitions.
//!
//! The edits of each key are numbered. For example, edit 7 increments `/count` and `/by/7`, and adds 7 to `/all`. So
//! each read shows which edits were applied, and how often.

mod conditions;
mod undos;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::evidence::Violation;
use super::followers::reader::through;
use super::properties::p17_merged_documents::{
    self as p17, DocumentRead, KeyStory, SentWrite, WriteEnd,
};
use super::properties::p21_narrow_conditions as p21;
use super::properties::p22_clients_win as p22;
use super::scenario::{EDITED_KEYS, Workload};
use super::world::World;
use starling_node::operation::{
    BucketPatch, Freshness, Get, Mutation, OperationError, RequestOptions, Seen, Sender, Service,
    TouchError, Write, WriteKind, touch,
};
use starling_protocol::causality::{Content, Context, Intent, MOST_RECEIPTS, Shown, Value};
use starling_protocol::operation::WriteAnswer;
use starling_types::{Level, Lifespan, RequestId};

const EDITORS: u64 = 6;

/// The number of further editors, which send conditional writes. A run with several sites has none.
const CONDITIONAL_EDITORS: u64 = 2;

/// The number of editors per site in a run with several sites. With more, each key would use up its allowed writes (see
/// `begin`) long before the faults end.
const EDITORS_OF_A_SITE: u64 = 2;

/// The maximum number of attempts per write.
const ATTEMPTS: usize = 4;

pub(crate) struct Editors {
    shared: Arc<Shared>,
    running: Vec<JoinHandle<()>>,
}

struct Shared {
    world: Arc<World>,
    is_over: AtomicBool,
    site: usize,
    /// The sites whose writes a quorum read has to show by now.
    covered: Mutex<Vec<usize>>,
    stories: Arc<Mutex<BTreeMap<usize, KeyStory>>>,
}

/// The result of all attempts of a write.
struct Delivery {
    end: WriteEnd,
    /// The number of attempts with an unknown outcome.
    doubts: usize,
    /// The acknowledgement, and its context if the node could still decode it.
    response: Option<(WriteAnswer, Option<Context>)>,
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn terms(level: Level, timeout: Duration, number: u128) -> RequestOptions {
    let deadline = Instant::now() + timeout;
    let request_id = RequestId::from_random(number);
    RequestOptions {
        level: Some(level),
        sloppy: Some(false),
        deadline,
        request_id,
        freshness: Freshness::default(),
    }
}

impl Editors {
    /// Starts the editors, if the scenario has any.
    pub(crate) fn start(world: &Arc<World>) -> Self {
        Self::at_site(world, 0, None)
    }

    /// Like [`Self::start`], for one site. The new editors share their documents with `others`.
    pub(crate) fn at_site(world: &Arc<World>, site: usize, others: Option<&Self>) -> Self {
        let shared = Shared {
            world: Arc::clone(world),
            is_over: AtomicBool::new(false),
            site,
            covered: Mutex::new(vec![site]),
            stories: others.map(|others| Arc::clone(&others.shared.stories)).unwrap_or_default(),
        };
        let shared = Arc::new(shared);
        let (plain, conditional) = match (world.scenario.workload, &world.common.sites) {
            (Workload::Editors, None) => (EDITORS, CONDITIONAL_EDITORS),
            (Workload::Editors, Some(_)) => (EDITORS_OF_A_SITE, 0),
            _ => (0, 0),
        };
        let plain = (0..plain).map(|number| tokio::spawn(Arc::clone(&shared).work(number)));
        let conditional = (0..conditional)
            .map(|number| tokio::spawn(Arc::clone(&shared).work_with_conditions(number)));
        let racers = (0..undos::RACERS).filter(|_| world.scenario.workload == Workload::Undos);
        let racers = racers.map(|number| tokio::spawn(Arc::clone(&shared).race_undos(number)));
        let running = plain.chain(conditional).chain(racers).collect();
        Self { shared, running }
    }

    /// Waits until all editors have stopped.
    pub(crate) async fn stop(&mut self) {
        self.shared.is_over.store(true, Ordering::Relaxed);
        for editor in self.running.drain(..) {
            editor.await.expect("an editor does not panic");
        }
    }

    /// Counts the writes that the editors have sent.
    pub(crate) fn writes(&self) -> usize {
        let count = |story: &KeyStory| story.writes.len() + usize::from(story.rival.is_some());
        self.shared.stories.lock().values().map(count).sum()
    }

    /// Like [`Self::finish`], but the final reads must show the writes of all `sites`. Those sites must have converged.
    pub(crate) async fn finish_with(&self, sites: &[usize]) -> Vec<Violation> {
        *self.shared.covered.lock() = sites.to_vec();
        self.finish().await
    }

    /// Reads all keys through all nodes of a cluster that has converged, and checks all reads.
    pub(crate) async fn finish(&self) -> Vec<Violation> {
        let world = &self.shared.world;
        let keys = Vec::from_iter(self.shared.stories.lock().keys().copied());
        for key in keys {
            for machine in world.in_service() {
                self.shared.read(machine.number, key, Level::Quorum).await;
            }
        }
        let check = |(key, story): (&usize, &KeyStory)| {
            let name = world.key_name(*key);
            if world.scenario.workload == Workload::Undos {
                return p22::check(&name, story);
            }
            p17::check(&name, story).or_else(|| p21::check(&name, story))
        };
        self.shared.stories.lock().iter().filter_map(check).collect()
    }
}

impl Shared {
    async fn work(self: Arc<Self>, editor: u64) {
        let world = &self.world;
        let mut is_set_up = false;
        let mut random = StdRng::seed_from_u64(world.scenario.seed ^ 0xed17_0000 ^ editor);
        let mut sender = Sender(random.random());
        while !self.is_over.load(Ordering::Relaxed) {
            sleep(ms(random.random_range(1..900))).await;
            let node = random.random_range(0..world.machines.len());
            let key = random.random_range(0..EDITED_KEYS);
            let level = if random.random_bool(0.25) { Level::One } else { Level::Quorum };
            match random.random_range(0..40) {
                _ if !is_set_up => is_set_up = self.set_up(node, editor == 0).await,
                0..12 => drop(self.read(node, key, level).await),
                // A part may expire between the read and the PUT, which then does change counters. Between sites, that
                // part can be old enough for this to happen.
                12..16 if key + 1 == EDITED_KEYS && world.common.sites.is_some() => {}
                12..16 => self.put_back(node, key, random.random()).await,
                16 if key % 2 == 1 => {
                    self.send(key, level, true, None, random.random()).await;
                }
                17..22 => {
                    let burst = (0..4).map(|_| self.send(key, level, false, None, random.random()));
                    join_all(burst).await;
                }
                _ if self.send(key, level, false, Some(sender), random.random()).await => {}
                _ => sender = Sender(random.random()),
            }
        }
    }

    /// Returns whether the bucket's `documents` setting is on. If `changes_it` is true, first turns the setting on.
    async fn set_up(&self, node: usize, changes_it: bool) -> bool {
        let bucket = self.world.path(0).bucket;
        let patch = BucketPatch { documents: Some(Some(true)), ..BucketPatch::default() };
        let has_documents = through(&self.world, node, |node| async move {
            match changes_it {
                true => Some(node.patch_bucket(bucket, patch).await.ok()?.0.documents),
                false => Some(node.bucket(&bucket).ok()?.documents),
            }
        });
        has_documents.await == Some(true)
    }

    /// Returns the document and its context, if there is one.
    async fn read(&self, node: usize, key: usize, level: Level) -> Option<(Bytes, String)> {
        let path = self.world.path(key);
        let begun = Instant::now();
        let get = Get { path, version: None, with_bodies: true, terms: terms(level, ms(2_000), 0) };
        let got =
            through(&self.world, node, |node| async move { node.get(get).await.ok() }).await?;
        let json = match got.shown {
            Shown::Nothing { .. } => None,
            Shown::One(version) => Some(version.value()?.body.clone()),
            Shown::Siblings(_) => Some("siblings".into()),
        };
        let read = DocumentRead {
            begun,
            ended: Instant::now(),
            covers: if level == Level::Quorum { self.covered.lock().clone() } else { Vec::new() },
            json: json.clone(),
        };
        self.stories.lock().entry(key).or_default().reads.push(read);
        Some((json?, got.context))
    }

    /// Reads a document, and writes it back unchanged with the read's context. This write must not change any counter.
    async fn put_back(&self, node: usize, key: usize, number: u64) {
        let Some((body, token)) = self.read(node, key, Level::One).await else { return };
        let path = self.world.path(key);
        let content = Content::Value(Value { body, ..Value::default() });
        let level = if number.is_multiple_of(2) { Level::One } else { Level::Quorum };
        through(&self.world, node, |node| async move {
            let seen = Seen::Token(node.open_context(&token, &path).ok()?);
            let mutation = Mutation { path, content, seen, conditions: Vec::new() };
            let write = Write::new(mutation, terms(level, ms(2_000), number.into()));
            node.write(Write { lifespan: Lifespan::Kept, ..write }).await.ok()
        })
        .await;
    }

    /// Sends an edit or a DELETE, and retries through other nodes. Returns false if any attempt has an unknown outcome.
    async fn send(
        &self,
        key: usize,
        level: Level,
        is_delete: bool,
        sender: Option<Sender>,
        seed: u64,
    ) -> bool {
        let mut random = StdRng::seed_from_u64(seed);
        // The last key's documents expire.
        let expires = key + 1 == EDITED_KEYS;
        let Some(number) = self.begin(key, is_delete, expires) else { return true };
        let edit = json!({"increment": {"/count": 1, format!("/by/{number}"): 1}, "add": {"/all": [number]}});
        let (kind, content) = match is_delete {
            true => (WriteKind::Whole, Content::Tombstone),
            false => (
                WriteKind::Edit,
                Content::Value(Value { body: edit.to_string().into(), ..Value::default() }),
            ),
        };
        let lifespan = if expires { "2s".parse().expect("valid") } else { Lifespan::Kept };
        let mutation = Mutation {
            path: self.world.path(key),
            content,
            seen: Seen::OwnRead,
            conditions: Vec::new(),
        };
        let intent = Some(Intent { key: seed.into(), request: 1 });
        let write = Write::new(mutation, terms(level, ms(0), 0));
        let write = Write { kind, intent, sender, lifespan, ..write };
        let Delivery { end, doubts, .. } = self.deliver(&write, &mut random).await;
        self.stories.lock().entry(key).or_default().writes[number].end =
            Some((end, Instant::now()));
        doubts == 0
    }

    /// Sends a write, and retries through other nodes. Each attempt gets its own deadline and request id.
    async fn deliver(&self, write: &Write, random: &mut StdRng) -> Delivery {
        let level = write.terms.level.expect("editors name their level");
        let mut end = WriteEnd::NotApplied;
        let mut doubts = 0;
        for _ in 0..ATTEMPTS {
            let timeout =
                ms(if random.random_bool(0.15) { random.random_range(1..20) } else { 2_000 });
            let write = Write { terms: terms(level, timeout, random.random()), ..write.clone() };
            let node = random.random_range(0..self.world.machines.len());
            let is_serving =
                self.world.machines[node].running().and_then(|it| it.serving()).is_some();
            let writing = through(&self.world, node, |node| async move {
                let path = write.mutation.path.clone();
                let written = match write.kind {
                    WriteKind::Touch => match touch(&node, write, None).await {
                        Ok(answer) => Ok(answer),
                        Err(TouchError::Failed(error)) => Err(error),
                        Err(TouchError::NoSingleValue(_) | TouchError::Outrun) => return None,
                    },
                    _ => node.write(write).await,
                };
                Some(written.map(|answer| {
                    let context = node.open_context(&answer.context, &path).ok();
                    (answer, context)
                }))
            });
            match writing.await {
                Some(Ok(response)) => {
                    let is_quorum = level == Level::Quorum;
                    let is_sent_once = doubts == 0;
                    let end = WriteEnd::Acknowledged { is_quorum, is_sent_once };
                    return Delivery { end, doubts, response: Some(response) };
                }
                Some(Err(OperationError::Document(error))) => {
                    panic!("an edit was refused: {error}")
                }
                Some(Err(OperationError::PreconditionFailed { .. })) => break,
                Some(Err(error)) if !error.maybe_applied() => {}
                None if !is_serving => {}
                _ => (end, doubts) = (WriteEnd::Unknown, doubts + 1),
            }
            sleep(ms(random.random_range(0..300))).await;
        }
        Delivery { end, doubts, response: None }
    }

    /// Registers a write and returns its number. Returns `None` once the key has had `MOST_RECEIPTS` writes. Beyond
    /// that, the key could forget an `Idempotency-Key`, and apply a retry twice.
    fn begin(&self, key: usize, is_delete: bool, expires: bool) -> Option<usize> {
        let mut stories = self.stories.lock();
        let story = stories.entry(key).or_default();
        story.expires = expires;
        let number = Some(story.writes.len()).filter(|number| *number < MOST_RECEIPTS)?;
        story.writes.push(SentWrite {
            site: self.site,
            is_delete,
            begun: Instant::now(),
            end: None,
        });
        Some(number)
    }
}
