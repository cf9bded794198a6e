//! What clients asked and were answered, and what replicas minted: the basis of all checks.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use starling_node::MintedWrite;
use starling_protocol::causality::{Context, Dot, Version};
use starling_protocol::document::DocumentState;
use starling_types::{KeyPath, RequestId};

/// A logical time that orders all requests and answers of clients. No two are equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(u64);

/// Identifies a written value: the number of the write's first attempt, which the value contains.
/// Retries keep it. Deletes have none.
pub type ValueId = usize;

/// What a client knows of a key, from the answers that its context comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Known {
    /// The versions.
    pub dots: Vec<Dot>,
    /// Their values; `None` for a tombstone. Versions with the same value (twins) are known
    /// together.
    pub values: Vec<Option<ValueId>>,
    /// The context covers every version that the key had, shown or not (`lww`).
    pub covers_all: bool,
}

/// What a write said it has seen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Claim {
    /// The write had no context: the coordinator's own read decides.
    OwnRead,
    /// The context `none`.
    Nothing,
    /// A context token, which stands for this knowledge.
    Token(Known),
}

/// What was asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// A read.
    Read,
    /// A list of the key's bucket.
    List,
    /// A write of a value, or of a tombstone.
    Write {
        /// The value; `None` for a tombstone.
        value: Option<ValueId>,
        /// What the client says it has seen.
        claim: Claim,
        /// Which attempt at this write: 1, and more for retries.
        attempt: u32,
    },
}

/// How many replicas answered, and of how many.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reach {
    /// R or W.
    pub required: u8,
    /// The size of the replica set.
    pub n: u8,
    /// Only replicas were counted, no fallbacks.
    pub is_strict: bool,
    /// The key may be down to a single replica while a disk may be lost.
    pub is_thin: bool,
}

impl Reach {
    /// Whether two operations on one key must have shared a replica.
    pub fn meets(self, other: Self) -> bool {
        if self.n != other.n {
            return self.is_quorum() && other.is_quorum();
        }
        self.is_strict && other.is_strict && self.required + other.required > self.n
    }

    /// Whether it is all replicas.
    pub fn is_all(self) -> bool {
        self.is_strict && self.required == self.n
    }

    /// Whether it is a majority.
    pub fn is_quorum(self) -> bool {
        self.is_strict && self.required > self.n / 2
    }
}

/// The answer to the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientOutcome {
    /// No answer, yet or ever: a write may have been applied.
    Unknown,
    /// What a read has shown.
    Read {
        /// The versions and their values (`None`: a tombstone).
        shown: Vec<(Dot, Option<ValueId>)>,
        /// What the answer's token covers.
        context: Context,
        /// The wall clock of the node that was asked, when it was asked, in ms since 1970.
        clock_ms: u64,
        /// How many replicas.
        reach: Reach,
    },
    /// A list came to its end.
    Listed {
        /// The versions that it showed, by the keys' names. Keys without a value are left out.
        shown: BTreeMap<String, Vec<Dot>>,
        /// Whether a majority of each key's replicas was read.
        is_quorum: bool,
    },
    /// A write was acknowledged.
    Written {
        /// The version it made.
        dot: Dot,
        /// How many siblings the key has after it.
        siblings: usize,
        /// How many replicas.
        reach: Reach,
        /// It had an `Idempotency-Key`, which the node knew.
        is_named: bool,
    },
    /// The write failed and was not applied, or the read failed.
    Failed(String),
    /// The write failed, and may have been applied.
    InDoubt(String),
}

/// One request of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// Who asked.
    pub client: usize,
    /// Which key, by its place in the scenario.
    pub key: usize,
    /// When it set out.
    pub begun: Moment,
    /// When it was answered.
    pub ended: Option<Moment>,
    /// What was asked.
    pub request: Request,
    /// What was told.
    pub outcome: ClientOutcome,
}

/// A new version, as the replica that minted it saw it.
#[derive(Clone, Debug)]
pub struct Mint {
    /// On which node, from 0 up.
    pub node: usize,
    /// The attempt that it belongs to.
    pub attempt: usize,
    /// The version.
    pub dot: Dot,
    /// What it replaces.
    pub seen: Context,
}

/// The record of a run, in order. Clones share it.
#[derive(Clone, Default)]
pub struct History {
    state: Arc<Mutex<Recorded>>,
}

/// What was recorded.
#[derive(Clone, Debug, Default)]
pub struct Recorded {
    /// Every request.
    pub attempts: Vec<Attempt>,
    /// Every mint.
    pub mints: Vec<Mint>,
    /// The context of the record that each read is answered with, until the client has the answer.
    seen: BTreeMap<usize, Context>,
    /// The attempts of batches, by their first one, which names the request, and by key.
    batches: HashMap<(usize, KeyPath), usize>,
    clock: u64,
}

impl Recorded {
    /// Counts the reads and writes that have succeeded.
    pub fn succeeded(&self) -> usize {
        let has_succeeded = |attempt: &&Attempt| {
            matches!(attempt.outcome, ClientOutcome::Read { .. } | ClientOutcome::Written { .. })
        };
        self.attempts.iter().filter(has_succeeded).count()
    }

    fn now(&mut self) -> Moment {
        self.clock += 1;
        Moment(self.clock)
    }

    /// The attempt that a node did something for.
    fn attempt(&self, id: &RequestId, path: &KeyPath) -> usize {
        let first = attempt_of(id);
        self.batches.get(&(first, path.clone())).copied().unwrap_or(first)
    }
}

impl History {
    /// Records that a request begins; returns its number.
    pub fn begin(&self, client: usize, key: usize, request: Request) -> usize {
        let mut state = self.lock();
        let begun = state.now();
        let outcome = ClientOutcome::Unknown;
        state.attempts.push(Attempt { client, key, begun, ended: None, request, outcome });
        state.attempts.len() - 1
    }

    /// The number that the next request will have.
    pub fn next_number(&self) -> usize {
        self.lock().attempts.len()
    }

    /// Records the answer to a request.
    pub fn end(&self, number: usize, outcome: ClientOutcome) {
        let mut state = self.lock();
        let ended = state.now();
        let attempt = &mut state.attempts[number];
        attempt.ended = Some(ended);
        attempt.outcome = outcome;
    }

    /// Records that an attempt is part of a batch, whose request has the id of its first attempt.
    pub fn add_to_batch(&self, first: usize, path: KeyPath, number: usize) {
        self.lock().batches.insert((first, path), number);
    }

    /// Records a version that a replica minted.
    pub fn mint(&self, node: usize, write: &MintedWrite) {
        let mut state = self.lock();
        let MintedWrite { request_id, path, dot, seen } = write;
        let attempt = state.attempt(request_id, path);
        state.mints.push(Mint { node, attempt, dot: *dot, seen: seen.clone() });
    }

    /// Forgets a version that was refused before it was stored anywhere.
    pub fn discard(&self, dot: Dot) {
        self.lock().mints.retain(|mint| mint.dot != dot);
    }

    /// Records the context of the record that a node answers a read with.
    pub fn show(&self, request_id: &RequestId, path: &KeyPath, seen: &Context) {
        let mut state = self.lock();
        let attempt = state.attempt(request_id, path);
        state.seen.insert(attempt, seen.clone());
    }

    /// The context of the record that a read was answered with.
    ///
    /// # Panics
    /// If that read was not answered.
    pub fn take_seen(&self, number: usize) -> Context {
        self.lock().seen.remove(&number).expect("a node tells of every read that it answers")
    }

    /// A client's requests from the number `first` on, with their numbers.
    pub fn attempts_of(&self, client: usize, first: usize) -> Vec<(usize, Attempt)> {
        let state = self.lock();
        let later = (first..).zip(state.attempts[first..].iter().cloned());
        later.filter(|(_, attempt)| attempt.client == client).collect()
    }

    /// All that was recorded.
    pub fn recorded(&self) -> Recorded {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Recorded> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The request id of an attempt.
pub fn request_id(attempt: usize) -> RequestId {
    RequestId::from_random(attempt as u128)
}

fn attempt_of(id: &RequestId) -> usize {
    let number = u128::from_str_radix(id.as_str(), 16);
    number.expect("only requests of the simulation are made") as usize
}

/// The number that a value carries; `None` for a tombstone, a document or JSON. A text may follow the number.
pub fn value_id(version: &Version) -> Option<ValueId> {
    let is_numbered =
        |body: &&Bytes| !body.starts_with(b"{") && DocumentState::decode(body).is_err();
    let body = version.value().map(|value| &value.body).filter(is_numbered)?;
    let text =
        std::str::from_utf8(body).ok().and_then(|text| text.split(' ').next()?.strip_prefix('v'));
    Some(text.and_then(|text| text.parse().ok()).expect("only our own values are written"))
}
