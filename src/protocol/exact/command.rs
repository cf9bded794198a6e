//! The commands in the log of an exact bucket, and their outcomes.

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::era::NewEra;
use super::indexes::BuildStep;
use super::rows::Dated;
use super::rules::Rules;
use crate::causality::{Context, Dot, Intent, Value};
use crate::cluster::StateStamp;
use crate::document::{Counters, DocumentError, FieldNote};
use crate::index::DeclaredIndex;
use crate::operation::{Condition, EtagSet, Seen};
use starling_types::{ActorId, FeatureLevel, GroupId, HlcStamp, IndexName, Key, Lifespan, Ttl};

/// The most value bytes that one transaction's reads and edits may load. The values read are also stored in the
/// transaction's receipt, for retries.
pub const MOST_READ_BYTES: u64 = 8 << 20;

/// The most memory that those values may take with their types and metadata.
pub const MOST_READ_MEMORY: usize = 24 << 20;

/// One entry of the log. Members apply it without looking at a clock.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LogCommand {
    /// The leader's time, in ms since 1970.
    pub time_ms: u64,
    pub work: Work,
}

/// The action of a command.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Work {
    /// A client's request.
    Transaction(Transaction),
    /// Removes expired values, old deletions and old receipts.
    Tidy(Vec<Dated>),
    /// A leader's first command. Since feature level 3.
    BeginEra(NewEra),
    /// Advances the `ReceiptClock` by `CLOCK_STEP_MS`, but only if the clock still shows the given time. Since feature
    /// level 3.
    AdvanceClock(u64),
    /// Adopts the bucket's index declarations from this cluster state. Since feature level 3.
    DeclareIndexes(StateStamp, Vec<DeclaredIndex>),
    /// Indexes the next keys. Since feature level 3.
    BuildIndex(BuildStep),
}

/// Operations that are applied atomically.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Transaction {
    /// Stays the same when the coordinator retries.
    pub request: RequestNumber,
    /// The client's `Idempotency-Key`.
    pub intent: Option<Intent>,
    pub terms: TransactionTerms,
    /// Applied in order. Each operation sees the effects of the earlier ones.
    pub operations: Vec<KeyOperation>,
}

/// The coordinator's settings for a transaction. They are in the log, so that all members apply it alike.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "WrittenTerms", into = "WrittenTerms")]
pub struct TransactionTerms {
    /// The bucket's default `ttl`.
    pub ttl: Option<Ttl>,
    /// The cluster's feature level, whose rules apply. Levels up to 3 have the same rules, and are read back as 0.
    pub level: FeatureLevel,
    /// The account that pays for the receipt, if the client's token has a prefix. Since feature level 4.
    pub account: Option<ReceiptAccount>,
    /// New values live this much longer, because the clocks that the leader knows are tied. Since feature level 5.
    pub tie_ms: u64,
}

/// The hash of a token's key prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReceiptAccount(pub u64);

impl ReceiptAccount {
    /// The account of all tokens with this prefix.
    pub fn of(prefix: &str) -> Self {
        Self(xxh3_64(prefix.as_bytes()))
    }
}

/// The first two variants encode like the `Option` that release 0.4.0 has in this position.
#[derive(Serialize, Deserialize)]
enum WrittenTerms {
    NoTtl,
    Ttl(Ttl),
    WithLevel(Option<Ttl>, FeatureLevel, Option<ReceiptAccount>),
    WithTie(Option<Ttl>, FeatureLevel, Option<ReceiptAccount>, u64),
}

impl TransactionTerms {
    pub(super) const fn rules(self) -> Rules {
        Rules::of(self.level)
    }
}

impl From<TransactionTerms> for WrittenTerms {
    fn from(TransactionTerms { ttl, level, account, tie_ms }: TransactionTerms) -> Self {
        if tie_ms > 0 {
            Self::WithTie(ttl, level, account, tie_ms)
        } else if Rules::of(level).names_level() {
            Self::WithLevel(ttl, level, account)
        } else {
            ttl.map_or(Self::NoTtl, Self::Ttl)
        }
    }
}

impl From<WrittenTerms> for TransactionTerms {
    fn from(written: WrittenTerms) -> Self {
        match written {
            WrittenTerms::NoTtl => Self::default(),
            WrittenTerms::Ttl(ttl) => Self { ttl: Some(ttl), ..Self::default() },
            WrittenTerms::WithLevel(ttl, level, account) => Self { ttl, level, account, tie_ms: 0 },
            WrittenTerms::WithTie(ttl, level, account, tie_ms) => {
                Self { ttl, level, account, tie_ms }
            }
        }
    }
}

/// Names a coordinator's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestNumber {
    /// A random id of the coordinator's process.
    pub session: u64,
    /// Counts the requests of the session.
    pub number: u64,
    /// The number of the oldest request that the coordinator is still waiting for.
    pub lowest_open: u64,
}

/// One operation of a transaction.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KeyOperation {
    pub key: Key,
    /// All conditions must hold.
    pub conditions: Vec<Condition>,
    pub action: KeyAction,
}

/// The action of an operation on its key.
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
    /// Edits a JSON value. Fails like a condition if one of the edit's conditions does. Since feature level 3.
    Edit {
        /// The JSON of the edit.
        source: Bytes,
        /// How long the result lives.
        lifespan: Lifespan,
        /// The coordinator's `max_value_bytes`. The members' own settings may differ.
        most_bytes: u64,
    },
}

/// The metadata of a key's last write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "WrittenHead", into = "WrittenHead")]
pub struct KeyHead {
    /// The bucket's revision at this write. 0 if nothing is known of the key.
    pub revision: u64,
    /// When the key was written.
    pub stamp: HlcStamp,
    /// When the value expires, in ms since 1970; 0: never.
    pub expires_ms: u64,
    /// The length of the value; `None` if there is no value.
    pub bytes: Option<u64>,
    /// The random number of the era in which the key was written (see `era.rs`), or 0 before the first era. It keeps
    /// ETags unique after a restore.
    pub salt: u64,
}

/// A [`KeyHead`] as it is stored and sent: revision, stamp, expiry and the rest.
#[derive(Serialize, Deserialize)]
struct WrittenHead(u64, HlcStamp, u64, WrittenRest);

/// The first two variants encode like the `Option` that release 0.3.0 has in this position.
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
    /// The key's last write.
    pub head: KeyHead,
    /// The key's value, if it exists and was read.
    pub value: Option<Value>,
}

/// How a transaction ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionEnd {
    /// The key's state after each operation. Only reads include the value.
    Done(Vec<KeyState>),
    /// Nothing was written. Lists the index of each operation whose condition failed, with its key's current head.
    Refused(Vec<(u32, KeyHead)>),
    /// Nothing was written: the reads would return more than [`MOST_READ_BYTES`].
    TooLarge,
    /// Nothing was written: another request had the same `Idempotency-Key`.
    KeyReused,
    /// Nothing was written: the receipt would be large, and the receipts have reached their size limit. Since feature
    /// level 3.
    ReceiptsFull,
    /// Replaces [`Self::Done`] if numbers were incremented. Adds the counters, by operation index. Since feature level
    /// 3.
    Counted(Vec<KeyState>, Vec<(u32, Counters)>),
    /// Nothing was written: the edit with this operation index can't be applied. Since feature level 3.
    Uneditable(u32, DocumentError),
    /// Nothing was written: the given operation would duplicate a term in this unique index. Since feature level 3.
    NotUnique(u32, IndexName),
    /// Nothing was written: the keys have too many index rows, before or after the transaction. Since feature level 3.
    TooManyTerms,
    /// Nothing was written: the receipt would be large, and its account has used up its part. Since feature level 4.
    AccountFull,
    /// Nothing was written: this unique index is being built, and can't check a term yet. Since feature level 6.
    IndexBuilding(IndexName),
    /// Nothing was written: the value of the given operation hides terms from this unique index. Since feature level 6.
    Unindexable(u32, IndexName),
}

impl TransactionEnd {
    /// The length of the values that the transaction has read.
    pub fn value_bytes(&self) -> u64 {
        let (Self::Done(states) | Self::Counted(states, _)) = self else { return 0 };
        states.iter().filter_map(|it| it.value.as_ref()).map(|it| it.body.len() as u64).sum()
    }
}

/// The response to a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(from = "WrittenOutcome")]
pub struct TransactionOutcome {
    pub end: TransactionEnd,
    /// Whether this is the stored outcome of an earlier request with the same `Idempotency-Key`.
    pub is_replay: bool,
    /// How many keys of the bucket had values afterwards.
    pub keys: u64,
    /// The notes of edits, by operation index. Since feature level 5.
    pub notes: Vec<(u32, FieldNote)>,
}

/// A [`TransactionOutcome`] as it is stored and sent.
#[derive(Deserialize)]
struct WrittenOutcome(TransactionEnd, WrittenReplay, u64);

/// The first two variants encode like the `is_replay` that release 0.5.0 has in this position.
#[derive(Serialize, Deserialize)]
enum WrittenReplay {
    First,
    Replay,
    WithNotes { is_replay: bool, notes: Vec<(u32, FieldNote)> },
}

impl Serialize for TransactionOutcome {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let replay = if !self.notes.is_empty() {
            WrittenReplay::WithNotes { is_replay: self.is_replay, notes: self.notes.clone() }
        } else if self.is_replay {
            WrittenReplay::Replay
        } else {
            WrittenReplay::First
        };
        (&self.end, replay, self.keys).serialize(to)
    }
}

impl From<WrittenOutcome> for TransactionOutcome {
    fn from(WrittenOutcome(end, replay, keys): WrittenOutcome) -> Self {
        let (is_replay, notes) = match replay {
            WrittenReplay::First => (false, Vec::new()),
            WrittenReplay::Replay => (true, Vec::new()),
            WrittenReplay::WithNotes { is_replay, notes } => (is_replay, notes),
        };
        Self { end, is_replay, keys, notes }
    }
}

impl KeyState {
    /// The memory that the value takes until it is sent.
    pub fn memory_bytes(&self) -> usize {
        self.value.as_ref().map_or(0, Value::memory_bytes)
    }
}

impl KeyHead {
    /// Whether the key has a value.
    pub const fn is_live(&self) -> bool {
        self.bytes.is_some()
    }

    /// Whether the key has a value that has expired.
    pub const fn has_expired(&self, now_ms: u64) -> bool {
        self.is_live() && self.expires_ms > 0 && self.expires_ms <= now_ms
    }

    /// The version id that clients see. `None` if nothing is known of the key.
    pub fn dot(&self, group: GroupId) -> Option<Dot> {
        Dot::new(ActorId::new(group.get() ^ self.salt), self.revision).ok()
    }

    /// The ETag of the write.
    pub fn etag(&self, group: GroupId) -> EtagSet {
        etag_of(group.get() ^ self.salt, self.revision)
    }

    /// The context for the client's token: the value's dot, or empty without a value.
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
    fn terms_below_feature_level_4_have_the_bytes_of_release_0_4_0() {
        for ttl in [None, "1h".parse::<Ttl>().ok()] {
            let account = Some(ReceiptAccount(7));
            let old = TransactionTerms { ttl, level: FeatureLevel::new(3), account, tie_ms: 0 };
            assert_eq!(postcard::to_vec(&old), postcard::to_vec(&ttl));
            let new = TransactionTerms { level: FeatureLevel::new(4), ..old };
            assert_eq!(postcard::from_bytes(&postcard::to_vec(&new).expect("encodes")), Ok(new));
        }
    }

    #[test]
    fn an_outcome_without_notes_has_the_bytes_of_release_0_5_0() {
        for is_replay in [false, true] {
            let end = TransactionEnd::Done(vec![KeyState::default()]);
            let old = postcard::to_vec(&(&end, is_replay, 300_u64)).expect("encodes");
            let outcome = TransactionOutcome { end, is_replay, keys: 300, notes: Vec::new() };
            assert_eq!(postcard::to_vec(&outcome).as_ref(), Ok(&old));
            assert_eq!(postcard::from_bytes(&old), Ok(outcome));
        }
    }

    #[test]
    fn a_head_without_a_salt_has_the_bytes_of_release_0_3_0() {
        let stamp = HlcStamp::new(5, 6);
        for bytes in [None, Some(300)] {
            let head = KeyHead { revision: 4, stamp, expires_ms: 7, bytes, salt: 0 };
            assert_eq!(postcard::to_vec(&head), postcard::to_vec(&(4_u64, stamp, 7_u64, bytes)));
            let salted = KeyHead { salt: u64::MAX, ..head };
            let written = postcard::to_vec(&salted).expect("encodes");
            assert_eq!(postcard::from_bytes(&written), Ok(salted));
        }
    }
}
