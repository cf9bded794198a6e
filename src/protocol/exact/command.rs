//! The commands in the log of an exact bucket, and their outcomes.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::rows::Dated;
use crate::causality::{Context, Dot, Intent, Value};
use crate::operation::{Condition, EtagSet, Seen};
use starling_types::{ActorId, GroupId, HlcStamp, Key, Lifespan, Ttl};

/// The most bytes of values that the reads of one transaction may return. Its receipt keeps them.
pub const MOST_READ_BYTES: u64 = 8 << 20;

/// One entry of the log. Members apply it without looking at a clock.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LogCommand {
    /// The leader's time, in ms since 1970.
    pub time_ms: u64,
    /// What to do.
    pub work: Work,
}

/// What a command does.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Work {
    /// A client's request.
    Transaction(Transaction),
    /// Removes expired values, old deletions and old receipts.
    Tidy(Vec<Dated>),
}

/// Operations that take effect at one moment, or not at all.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Transaction {
    /// The same in each copy that the coordinator sends.
    pub request: RequestNumber,
    /// The client's `Idempotency-Key`.
    pub intent: Option<Intent>,
    /// The bucket's default `ttl`.
    pub ttl: Option<Ttl>,
    /// Each sees the effects of those before it.
    pub operations: Vec<KeyOperation>,
}

/// Names a coordinator's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestNumber {
    /// Drawn by the coordinator's process.
    pub session: u64,
    /// Counts the requests of the session.
    pub number: u64,
    /// The lowest number whose response the coordinator still waits for.
    pub lowest_open: u64,
}

/// One operation of a transaction.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KeyOperation {
    /// Which key.
    pub key: Key,
    /// All of them must hold.
    pub conditions: Vec<Condition>,
    /// What to do.
    pub action: KeyAction,
}

/// What an operation does to its key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum KeyAction {
    /// Reads the value.
    Get,
    /// Stores a value.
    Put(Value, Lifespan),
    /// Gives the present value another expiry. Fails like a condition if there is no value.
    Touch(Lifespan),
    /// Deletes the value.
    Delete,
}

/// What is known of a key's last write, without the value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyHead {
    /// Counts the writes of the bucket. 0 if nothing is known of the key.
    pub revision: u64,
    /// When the key was written.
    pub stamp: HlcStamp,
    /// When the value expires, in ms since 1970; 0: never.
    pub expires_ms: u64,
    /// The length of the value; `None` if there is no value.
    pub bytes: Option<u64>,
}

/// A key at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyState {
    /// Its last write.
    pub head: KeyHead,
    /// Its value, if it has one and the value was read.
    pub value: Option<Value>,
}

/// How a transaction ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionEnd {
    /// For each operation, its key afterwards. Only reads have the value.
    Done(Vec<KeyState>),
    /// Nothing was written. The places of the operations whose conditions failed, each with its key as it is.
    Refused(Vec<(u32, KeyHead)>),
    /// Nothing was written: the reads would return more than [`MOST_READ_BYTES`].
    TooLarge,
    /// Nothing was written: another request had the same `Idempotency-Key`.
    KeyReused,
}

/// The response to a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionOutcome {
    /// How it ended.
    pub end: TransactionEnd,
    /// An earlier request with the same `Idempotency-Key` ended so.
    pub is_replay: bool,
    /// How many keys of the bucket had values afterwards.
    pub keys: u64,
}

impl KeyHead {
    /// Whether the key has a value.
    pub const fn is_live(&self) -> bool {
        self.bytes.is_some()
    }

    /// Whether the key has a value whose time is over.
    pub const fn has_expired(&self, now_ms: u64) -> bool {
        self.is_live() && self.expires_ms > 0 && self.expires_ms <= now_ms
    }

    /// The public name of the write; `None` if nothing is known of the key.
    pub fn dot(&self, group: GroupId) -> Option<Dot> {
        Dot::new(ActorId::new(group.get()), self.revision).ok()
    }

    /// The ETag of the write.
    pub fn etag(&self, group: GroupId) -> EtagSet {
        EtagSet(xxh3_128([group.get(), self.revision].map(u64::to_be_bytes).as_flattened()))
    }

    /// What the token of this state holds: the value's dot, or nothing.
    pub fn context(&self, group: GroupId) -> Context {
        let mut context = Context::empty();
        if let Some(dot) = self.dot(group).filter(|_| self.is_live()) {
            context.insert(dot);
        }
        context
    }

    /// Whether a condition holds for this state.
    pub(super) fn meets(&self, condition: &Condition, group: GroupId) -> bool {
        condition.holds(self.is_live(), self.etag(group))
    }
}

impl Seen {
    /// The condition that a context stands for in an exact bucket.
    pub fn as_condition(&self, group: GroupId) -> Option<Condition> {
        match self {
            Self::OwnRead => None,
            Self::Nothing => Some(Condition::NothingLive),
            Self::Token(context) if context.is_empty() => Some(Condition::NothingLive),
            Self::Token(context) => {
                let revision = context.max_counter(ActorId::new(group.get()));
                let seen = KeyHead { revision, bytes: Some(0), ..KeyHead::default() };
                // A token from before the bucket was exact matches nothing.
                let etag = (seen.context(group) == *context).then(|| seen.etag(group));
                Some(Condition::SetIsOneOf(etag.into_iter().collect()))
            }
        }
    }
}
