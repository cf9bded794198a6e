//! Records the clients' requests and responses, and the versions that replicas mint. All checks build on this.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use starling_node::MintedWrite;
use starling_protocol::causality::{Context, Dot, Version};
use starling_protocol::document::DocumentState;
use starling_types::{KeyPath, RequestId};

/// A unique logical timestamp. It orders all requests and responses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment(u64);

/// Identifies a written value. It is the request number of the write's first attempt, and is embedded in the value's
/// body. Retries use the same id. Deletes have no id.
pub(crate) type ValueId = usize;

/// The versions of a key that a client had seen when it got its context token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Known {
    pub dots: Vec<Dot>,
    /// The values that the client saw, with `None` for a tombstone. All versions with one of these values count as
    /// seen.
    pub values: Vec<Option<ValueId>>,
    /// The context covers every version that the key had, shown or not (`lww`).
    pub covers_all: bool,
}

/// The context that a client sent with a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Claim {
    /// The write had no context. The coordinator reads the key first, and the write replaces the versions that it
    /// finds.
    OwnRead,
    /// Like `OwnRead`, with `If-Match`. Has the versions that the client had seen in the response with that ETag.
    Etag(Known),
    /// The context `none`.
    Nothing,
    /// A context token, with the versions that the client had seen.
    Token(Known),
}

impl Claim {
    /// Whether the write has no context, so that the coordinator reads the key first.
    pub(crate) const fn is_blind(&self) -> bool {
        matches!(self, Self::OwnRead | Self::Etag(_))
    }
}

/// A client's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    Read,
    /// A list of the key's bucket.
    List,
    /// A write of a value, or of a tombstone.
    Write {
        /// The value; `None` for a tombstone.
        value: Option<ValueId>,
        claim: Claim,
        /// The attempt number, starting at 1.
        attempt: u32,
    },
}

/// The number of replicas that an operation required, and the total.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reach {
    /// R or W.
    pub required: u8,
    /// The replicas that had responded, according to the response.
    pub got: u8,
    /// The size of the replica set.
    pub n: u8,
    /// Only replicas were counted, no fallbacks.
    pub is_strict: bool,
    /// The key may have only one replica, in a run that may lose a disk.
    pub is_thin: bool,
}

impl Reach {
    /// Whether two operations on one key must have shared a replica.
    pub(crate) fn meets(self, other: Self) -> bool {
        if self.n != other.n {
            return self.is_quorum() && other.is_quorum();
        }
        self.is_strict && other.is_strict && self.required + other.required > self.n
    }

    /// Whether the operation required all replicas.
    pub(crate) fn is_all(self) -> bool {
        self.is_strict && self.required == self.n
    }

    /// Whether the operation required a majority of the replicas.
    pub(crate) fn is_quorum(self) -> bool {
        self.is_strict && self.required > self.n / 2
    }
}

/// The outcome of a request, as the client saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ClientOutcome {
    /// No response has arrived. A write may still have been applied.
    Unknown,
    /// A successful read.
    Read {
        /// The versions and their values (`None`: a tombstone).
        shown: Vec<(Dot, Option<ValueId>)>,
        /// The dots that the response's context covers.
        context: Context,
        /// The coordinator's wall clock at the time of the request, in ms since 1970.
        clock_ms: u64,
        reach: Reach,
    },
    /// A completed list.
    Listed {
        /// The listed versions, by key name. Keys without a value are omitted.
        shown: BTreeMap<String, Vec<Dot>>,
        /// Whether a majority of each key's replicas was read.
        is_quorum: bool,
    },
    /// A write was acknowledged.
    Written {
        /// The new version.
        dot: Dot,
        /// The number of siblings after the write.
        siblings: usize,
        reach: Reach,
        /// The write had an `Idempotency-Key`, and the node supported it.
        is_named: bool,
    },
    /// The write failed and was not applied, or the read failed.
    Failed(String),
    /// The write failed, and may have been applied.
    InDoubt(String),
}

/// One request of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Attempt {
    pub client: usize,
    /// An index into the scenario's keys.
    pub key: usize,
    pub begun: Moment,
    /// `None` until a response arrives.
    pub ended: Option<Moment>,
    pub request: Request,
    pub outcome: ClientOutcome,
}

/// A new version, as the replica that minted it saw it.
#[derive(Clone, Debug)]
pub(crate) struct Mint {
    /// The number of the minting node, from 0.
    pub node: usize,
    /// The number of the request that caused the mint.
    pub attempt: usize,
    pub dot: Dot,
    /// The dots that the new version replaces.
    pub seen: Context,
}

/// The ordered history of a run. Clones share the same data.
#[derive(Clone, Default)]
pub(crate) struct History {
    state: Arc<Mutex<Recorded>>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Recorded {
    pub attempts: Vec<Attempt>,
    pub mints: Vec<Mint>,
    /// The record's context for each read whose response is still in flight, by attempt.
    seen: BTreeMap<usize, Context>,
    /// Maps a batch and one of its keys to the index of that key's operation in `attempts`. A batch is identified by
    /// the index of its first operation.
    batches: HashMap<(usize, KeyPath), usize>,
    clock: u64,
}

impl Recorded {
    /// Counts the reads and writes that have succeeded.
    pub(crate) fn succeeded(&self) -> usize {
        let has_succeeded = |attempt: &&Attempt| {
            matches!(attempt.outcome, ClientOutcome::Read { .. } | ClientOutcome::Written { .. })
        };
        self.attempts.iter().filter(has_succeeded).count()
    }

    fn now(&mut self) -> Moment {
        self.clock += 1;
        Moment(self.clock)
    }

    /// Maps a request id and a key to the attempt's number.
    fn attempt(&self, id: &RequestId, path: &KeyPath) -> usize {
        let first = attempt_of(id);
        self.batches.get(&(first, path.clone())).copied().unwrap_or(first)
    }
}

impl History {
    /// Records that a request begins; returns its number.
    pub(crate) fn begin(&self, client: usize, key: usize, request: Request) -> usize {
        let mut state = self.state.lock();
        let begun = state.now();
        let outcome = ClientOutcome::Unknown;
        state.attempts.push(Attempt { client, key, begun, ended: None, request, outcome });
        state.attempts.len() - 1
    }

    /// The number that the next request will have.
    pub(crate) fn next_number(&self) -> usize {
        self.state.lock().attempts.len()
    }

    /// Records the outcome of a request.
    pub(crate) fn end(&self, number: usize, outcome: ClientOutcome) {
        let mut state = self.state.lock();
        let ended = state.now();
        let attempt = &mut state.attempts[number];
        attempt.ended = Some(ended);
        attempt.outcome = outcome;
    }

    /// Records that attempt `number` belongs to a batch. `first` is the batch's first attempt, from which the batch's
    /// request id is derived.
    pub(crate) fn add_to_batch(&self, first: usize, path: KeyPath, number: usize) {
        self.state.lock().batches.insert((first, path), number);
    }

    /// Records a version that a replica minted.
    pub(crate) fn mint(&self, node: usize, write: &MintedWrite) {
        let mut state = self.state.lock();
        let MintedWrite { request_id, path, dot, seen } = write;
        let attempt = state.attempt(request_id, path);
        state.mints.push(Mint { node, attempt, dot: *dot, seen: seen.clone() });
    }

    /// Forgets a version that was refused before it was stored anywhere.
    pub(crate) fn discard(&self, dot: Dot) {
        self.state.lock().mints.retain(|mint| mint.dot != dot);
    }

    /// Whether the write that made the version `new` had seen the version `old`.
    pub(crate) fn has_replaced(&self, new: Dot, old: Dot) -> bool {
        self.state.lock().mints.iter().any(|mint| mint.dot == new && mint.seen.contains(old))
    }

    /// Stores the context of the record that a node returns for a read.
    pub(crate) fn show(&self, request_id: &RequestId, path: &KeyPath, seen: &Context) {
        let mut state = self.state.lock();
        let attempt = state.attempt(request_id, path);
        state.seen.insert(attempt, seen.clone());
    }

    /// Removes and returns the context that `show` stored for a read.
    ///
    /// # Panics
    /// If no node has responded to the read.
    pub(crate) fn take_seen(&self, number: usize) -> Context {
        self.state.lock().seen.remove(&number).expect("nodes report every successful read")
    }

    /// Returns a client's requests with their numbers, starting at request number `first`.
    pub(crate) fn attempts_of(&self, client: usize, first: usize) -> Vec<(usize, Attempt)> {
        let state = self.state.lock();
        let later = (first..).zip(state.attempts[first..].iter().cloned());
        later.filter(|(_, attempt)| attempt.client == client).collect()
    }

    /// A snapshot of the history.
    pub(crate) fn recorded(&self) -> Recorded {
        self.state.lock().clone()
    }
}

/// The request id of an attempt.
pub(crate) fn request_id(attempt: usize) -> RequestId {
    RequestId::from_random(attempt as u128)
}

fn attempt_of(id: &RequestId) -> usize {
    let number = u128::from_str_radix(id.as_str(), 16);
    number.expect("only requests of the simulation are made") as usize
}

/// Parses the number at the start of a value. Returns `None` for a tombstone, a document or JSON.
pub(crate) fn value_id(version: &Version) -> Option<ValueId> {
    let is_numbered =
        |body: &&Bytes| !body.starts_with(b"{") && DocumentState::decode(body).is_err();
    let body = version.value().map(|value| &value.body).filter(is_numbered)?;
    let text =
        std::str::from_utf8(body).ok().and_then(|text| text.split(' ').next()?.strip_prefix('v'));
    Some(text.and_then(|text| text.parse().ok()).expect("only our own values are written"))
}
