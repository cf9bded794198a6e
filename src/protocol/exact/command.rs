//! The commands in the log of an exact bucket, and their outcomes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::era::NewEra;
use super::indexes::BuildStep;
use super::rows::Dated;
use crate::causality::{Context, Dot, Intent, Value};
use crate::cluster::StateStamp;
use crate::document::{Counters, DocumentError};
use crate::index::DeclaredIndex;
use crate::operation::{Condition, EtagSet, Seen};
use starling_types::{ActorId, GroupId, HlcStamp, IndexName, Key, Lifespan, Ttl};

/// The most bytes of values that the reads and edits of one transaction may read. Its receipt keeps those of the reads.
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
    /// A leader's first command. Since feature level 3.
    BeginEra(NewEra),
    /// Advances the clock of the receipts by one step, if it has this reading. Since feature level 3.
    AdvanceClock(u64),
    /// Takes the indexes that the bucket has in this cluster state. Since feature level 3.
    DeclareIndexes(StateStamp, Vec<DeclaredIndex>),
    /// Indexes the next keys. Since feature level 3.
    BuildIndex(BuildStep),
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
    /// Edits a JSON value. Fails like a condition if the result is outside the edit's bounds. Since feature level 3.
    Edit {
        /// The JSON of the edit.
        source: Bytes,
        /// How long the result lives.
        lifespan: Lifespan,
        /// The coordinator's `max_value_bytes`. The members' own settings may differ.
        most_bytes: u64,
    },
}

/// What is known of a key's last write, without the value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "WrittenHead", into = "WrittenHead")]
pub struct KeyHead {
    /// Counts the writes of the bucket. 0 if nothing is known of the key.
    pub revision: u64,
    /// When the key was written.
    pub stamp: HlcStamp,
    /// When the value expires, in ms since 1970; 0: never.
    pub expires_ms: u64,
    /// The length of the value; `None` if there is no value.
    pub bytes: Option<u64>,
    /// The salt of the era in which the key was written; 0 before the first era.
    pub salt: u64,
}

/// A [`KeyHead`] as it is stored and sent: revision, stamp, expiry and the rest.
#[derive(Serialize, Deserialize)]
struct WrittenHead(u64, HlcStamp, u64, WrittenRest);

/// The first two variants have the bytes of the `Option` that release 0.3.0 has in this place.
#[derive(Serialize, Deserialize)]
enum WrittenRest {
    NoValue,
    Value { bytes: u64 },
    Salted { bytes: Option<u64>, salt: [u8; 8] },
}

impl From<KeyHead> for WrittenHead {
    fn from(KeyHead { revision, stamp, expires_ms, bytes, salt }: KeyHead) -> Self {
        let rest = match (bytes, salt) {
            (None, 0) => WrittenRest::NoValue,
            (Some(bytes), 0) => WrittenRest::Value { bytes },
            _ => WrittenRest::Salted { bytes, salt: salt.to_be_bytes() },
        };
        Self(revision, stamp, expires_ms, rest)
    }
}

impl From<WrittenHead> for KeyHead {
    fn from(WrittenHead(revision, stamp, expires_ms, rest): WrittenHead) -> Self {
        let (bytes, salt) = match rest {
            WrittenRest::NoValue => (None, 0),
            WrittenRest::Value { bytes } => (Some(bytes), 0),
            WrittenRest::Salted { bytes, salt } => (bytes, u64::from_be_bytes(salt)),
        };
        Self { revision, stamp, expires_ms, bytes, salt }
    }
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
    /// Nothing was written: its receipt would keep values, and the receipts have reached their limit. Since feature
    /// level 3.
    ReceiptsFull,
    /// Takes the place of [`Self::Done`] if numbers were incremented, and has them by the places of their operations. Since
    /// feature level 3.
    Counted(Vec<KeyState>, Vec<(u32, Counters)>),
    /// Nothing was written: the edit at this place can't be applied. Since feature level 3.
    Uneditable(u32, DocumentError),
    /// Nothing was written: the write at this place would give its key a term that another key has in this unique index.
    /// Since feature level 3.
    NotUnique(u32, IndexName),
    /// Nothing was written: its keys have too many rows in the indexes, or would have. Since feature level 3.
    TooManyTerms,
}

impl TransactionEnd {
    /// The length of the values that the transaction has read.
    pub fn value_bytes(&self) -> u64 {
        let (Self::Done(states) | Self::Counted(states, _)) = self else { return 0 };
        states.iter().filter_map(|it| it.value.as_ref()).map(|it| it.body.len() as u64).sum()
    }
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
        Dot::new(ActorId::new(group.get() ^ self.salt), self.revision).ok()
    }

    /// The ETag of the write.
    pub fn etag(&self, group: GroupId) -> EtagSet {
        etag_of(group.get() ^ self.salt, self.revision)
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
    pub fn meets(&self, condition: &Condition, group: GroupId) -> bool {
        condition.holds(self.is_live(), self.etag(group))
    }
}

fn etag_of(actor: u64, revision: u64) -> EtagSet {
    EtagSet(xxh3_128([actor, revision].map(u64::to_be_bytes).as_flattened()))
}

impl Seen {
    /// The condition that a context stands for in an exact bucket.
    pub fn as_condition(&self) -> Option<Condition> {
        match self {
            Self::OwnRead => None,
            Self::Nothing => Some(Condition::NothingLive),
            Self::Token(context) if context.is_empty() => Some(Condition::NothingLive),
            Self::Token(context) => {
                // A token from before the bucket was exact matches nothing.
                let etag = context.only_dot().map(|dot| etag_of(dot.actor().get(), dot.counter()));
                Some(Condition::SetIsOneOf(etag.into_iter().collect()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_head_without_a_salt_has_the_bytes_of_release_0_3_0() {
        let stamp = HlcStamp::new(5, 6);
        for bytes in [None, Some(300)] {
            let head = KeyHead { revision: 4, stamp, expires_ms: 7, bytes, salt: 0 };
            assert_eq!(
                postcard::to_stdvec(&head),
                postcard::to_stdvec(&(4_u64, stamp, 7_u64, bytes))
            );
            let salted = KeyHead { salt: u64::MAX, ..head };
            let written = postcard::to_stdvec(&salted).expect("encodes");
            assert_eq!(postcard::from_bytes(&written), Ok(salted));
        }
    }
}
