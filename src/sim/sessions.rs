//! Clients that use sessions or `max_staleness` during random faults and ring transitions.
//!
//! P19: a session sees its own writes and never goes back, and no read exceeds its `max_staleness`. Each key has one
//! writer, which writes increasing numbers. So a read must show a number at least as high as the one that its session
//! or bound requires. A session's read must also show no number that the session knows to be replaced.
//!
//! A lower number has one excuse: its write ended in doubt, was done late, and has replaced the required version.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::evidence::Violation;
use super::followers::reader::through;
use super::scenario::Workload;
use super::world::World;
use starling_node::Node;
use starling_node::operation::{Freshness, Get, Mutation, RequestOptions, Seen, Service, Write};
use starling_protocol::causality::{Content, Dot, Value};
use starling_types::{KeyPath, Level, RequestId};

pub(crate) const NAME: &str = "P19 sessions and bounds";

/// A client starts a new session after this many failures in a row. The old session may be stuck, demanding a write
/// that was lost with a disk.
const MAX_FAILURES: u8 = 8;

pub(crate) struct SessionClients {
    is_over: Arc<AtomicBool>,
    running: Vec<JoinHandle<Result<usize, Violation>>>,
    /// The number of checked reads. Set once the clients have stopped.
    pub reads: usize,
}

impl SessionClients {
    /// Starts a writer and a reader for each key, if the scenario has sessions.
    pub(crate) fn start(world: &Arc<World>) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let mut running = Vec::new();
        for key in
            (0..world.scenario.keys.len()).filter(|_| world.scenario.workload == Workload::Sessions)
        {
            let written = Arc::default();
            for writes in [true, false] {
                let client = SessionClient {
                    world: Arc::clone(world),
                    path: world.path(key),
                    random: StdRng::seed_from_u64(
                        world.scenario.seed ^ (running.len() as u64) << 32,
                    ),
                    written: Arc::clone(&written),
                    known: SessionKnowledge::default(),
                };
                running.push(tokio::spawn(client.work(writes, Arc::clone(&is_over))));
            }
        }
        Self { is_over, running, reads: 0 }
    }

    /// Stops the clients, and returns the violations that they found.
    pub(crate) async fn stop(&mut self) -> Vec<Violation> {
        self.is_over.store(true, Ordering::Relaxed);
        let mut violations = Vec::new();
        for client in self.running.drain(..) {
            match client.await.expect("a client does not panic") {
                Ok(reads) => self.reads += reads,
                Err(violation) => violations.push(violation),
            }
        }
        violations
    }
}

/// The freshness requirements of one request.
#[derive(Clone, Debug)]
pub(crate) struct AskedFreshness {
    pub token: Option<String>,
    pub bound_ms: Option<u32>,
}

impl AskedFreshness {
    /// Randomly chooses a session, a staleness bound, or both.
    pub(crate) fn draw(token: Option<&str>, random: &mut StdRng) -> Self {
        let bound_ms =
            random.random_bool(0.5).then(|| [1, 300, 2_000, 6_000][random.random_range(0..4)]);
        let has_session = bound_ms.is_none() || random.random_bool(0.3);
        Self { token: has_session.then(|| token.unwrap_or("new").into()), bound_ms }
    }

    /// Writes that were acknowledged at quorum before this moment have to be seen.
    pub(crate) fn horizon(&self) -> Option<Instant> {
        Instant::now().checked_sub(Duration::from_millis(self.bound_ms?.into()))
    }

    /// Builds the options of a request at level `one`, or with the staleness bound. Returns `None` if the node does not
    /// accept the session now.
    pub(crate) fn terms(
        &self,
        node: &Arc<Node>,
        path: &KeyPath,
        id: u128,
    ) -> Option<RequestOptions> {
        let open = |token| node.open_session(token, &path.bucket, Some(&path.key)).map(Arc::new);
        let session = self.token.as_deref().map(open).transpose().ok()?;
        Some(RequestOptions {
            level: self.bound_ms.is_none().then_some(Level::One),
            sloppy: None,
            deadline: Instant::now() + Duration::from_secs(1),
            request_id: RequestId::from_random(id),
            freshness: Freshness {
                is_unrepaired: false,
                has_expired: false,
                session,
                max_staleness_ms: self.bound_ms.and_then(NonZeroU32::new),
            },
        })
    }
}

#[derive(Debug, Default)]
struct SessionKnowledge {
    token: Option<String>,
    /// The values of the session's last read or write, with their versions.
    last: BTreeMap<u64, Dot>,
    /// The values that the session has replaced, or has seen replaced.
    gone: BTreeSet<u64>,
    failures: u8,
}

impl SessionKnowledge {
    fn learn(&mut self, token: Option<String>, numbers: BTreeMap<u64, Dot>) {
        self.gone.extend(self.last.keys().filter(|number| !numbers.contains_key(number)));
        self.token = token;
        self.last = numbers;
        self.failures = 0;
    }
}

/// The outcomes of one key's writes.
#[derive(Default)]
struct KeyWrites {
    /// The values that were acknowledged at quorum, each with the time and its version.
    at_quorum: Vec<(Instant, u64, Dot)>,
    /// The values whose writes have failed, but may still be done.
    in_doubt: BTreeSet<u64>,
}

struct SessionClient {
    world: Arc<World>,
    path: KeyPath,
    random: StdRng,
    written: Arc<Mutex<KeyWrites>>,
    known: SessionKnowledge,
}

impl SessionClient {
    /// Runs the client, and returns the number of checked reads.
    async fn work(mut self, writes: bool, is_over: Arc<AtomicBool>) -> Result<usize, Violation> {
        let mut reads = 0;
        for number in (1..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
            let longest_pause_ms = if self.random.random_bool(0.5) { 2 } else { 800 };
            sleep(Duration::from_millis(self.random.random_range(1..longest_pause_ms))).await;
            let node = self.random.random_range(0..self.world.machines.len());
            if self.known.failures >= MAX_FAILURES {
                self.known = SessionKnowledge::default();
            }
            if writes && self.random.random_bool(0.4) {
                self.write(node, number).await;
            } else if let Some(judged) = self.read(node).await {
                judged.map_err(|text| {
                    Violation::new(NAME, format!("{:?} through node {node}: {text}", self.path))
                })?;
                reads += 1;
            }
        }
        Ok(reads)
    }

    async fn write(&mut self, node: usize, number: u64) {
        let level = [Level::Any, Level::One, Level::Quorum][self.random.random_range(0..3)];
        let asked = AskedFreshness {
            token: Some(self.known.token.clone().unwrap_or("new".into())),
            bound_ms: None,
        };
        let content = Content::Value(Value {
            // Use JSON, because `history::value_id` ignores JSON values.
            body: format!("{{\"n\":{number}}}").into(),
            ..Value::default()
        });
        let mutation = Mutation {
            path: self.path.clone(),
            content,
            seen: Seen::OwnRead,
            conditions: Vec::new(),
        };
        let id = self.random.random();
        let writing = through(&self.world, node, |node| async move {
            let terms =
                RequestOptions { level: Some(level), ..asked.terms(&node, &mutation.path, id)? };
            Some(node.write(Write::new(mutation, terms)).await)
        });
        self.known.failures += 1;
        let outcome = writing.await;
        let mut written = self.written.lock();
        match outcome {
            Some(Ok(wrote)) => {
                self.known.learn(wrote.session, [(number, wrote.version)].into());
                if level == Level::Quorum {
                    written.at_quorum.push((Instant::now(), number, wrote.version));
                }
            }
            Some(Err(error)) if !error.maybe_applied() => {}
            _ => drop(written.in_doubt.insert(number)),
        }
    }

    /// `None` if the read has failed.
    async fn read(&mut self, node: usize) -> Option<Result<(), String>> {
        let asked = AskedFreshness::draw(self.known.token.as_deref(), &mut self.random);
        let horizon = asked.horizon();
        let has_session = asked.token.is_some();
        let path = self.path.clone();
        let id = self.random.random();
        self.known.failures += u8::from(has_session);
        let reading = through(&self.world, node, |node| async move {
            let terms = asked.terms(&node, &path, id)?;
            node.get(Get { path, version: None, with_bodies: true, terms }).await.ok()
        });
        let got = reading.await?;
        let versions = got.shown.versions().iter();
        let shown: BTreeMap<u64, Dot> =
            versions.filter_map(|it| Some((number_in(it.value()?), it.dot()))).collect();
        let written = self.written.lock();
        let misses = |(required, version): (&u64, &Dot)| {
            !shown.iter().any(|(number, dot)| {
                number >= required
                    || (written.in_doubt.contains(number)
                        && self.world.history.has_replaced(*dot, *version))
            })
        };
        if let Some((_, due, version)) = written.at_quorum.iter().rfind(|it| Some(it.0) < horizon)
            && misses((due, version))
        {
            return Some(Err(format!("{shown:?} is older than the bound, which includes {due}")));
        }
        if has_session {
            let is_back = shown.keys().any(|number| self.known.gone.contains(number));
            if is_back || self.known.last.last_key_value().is_some_and(misses) {
                return Some(Err(format!("{shown:?} is older than {:?}", self.known)));
            }
            self.known.learn(got.freshness.session.map(String::from), shown);
        }
        Some(Ok(()))
    }
}

fn number_in(value: &Value) -> u64 {
    let text = String::from_utf8_lossy(&value.body);
    text.trim_matches(|it: char| !it.is_ascii_digit()).parse().expect("a session has written it")
}
