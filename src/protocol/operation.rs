//! The inputs and outcomes of operations. Coordinators return them to clients, and nodes exchange them for forwarded
//! writes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::causality::{Content, Context, Dot};
use crate::document::{Counters, DocumentError, FieldReport};
use starling_types::text::Hex;
use starling_types::{Bucket, Epoch, KeyPath, LevelError, NodeId};

/// A client's write of one key. It is sent unchanged to the replica that mints the version.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Mutation {
    pub path: KeyPath,
    /// The value, or a tombstone.
    pub content: Content,
    /// The versions that the writer has seen.
    pub seen: Seen,
    /// All of these must hold.
    pub conditions: Vec<Condition>,
}

/// The versions that a write may replace (correctness, section 2, "What a write has seen").
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Seen {
    /// The request has no context. The write first reads the key at its own consistency level, and replaces the
    /// versions that it finds.
    OwnRead,
    /// `Starling-Context: none`: no versions.
    Nothing,
    /// The versions that this token covers.
    Token(Context),
}

impl Seen {
    /// Whether the writer sent a context token.
    pub const fn is_told(&self) -> bool {
        matches!(self, Self::Token(_))
    }

    /// The context that is known without reading any replica.
    pub fn without_a_read(&self) -> Context {
        match self {
            Self::Token(context) => context.clone(),
            Self::OwnRead | Self::Nothing => Context::empty(),
        }
    }
}

/// A write's precondition on the key's current set of versions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// `If-None-Match: *`.
    NothingLive,
    /// `If-Match: *`.
    SomethingLive,
    /// `If-Match: "<set>"`, any of these.
    SetIsOneOf(Vec<EtagSet>),
    /// `If-None-Match: "<set>"`, none of these.
    SetIsNoneOf(Vec<EtagSet>),
}

impl Condition {
    /// Evaluates the condition for a key with this set of versions. `is_live` says whether readers see a value.
    pub fn holds(&self, is_live: bool, set: EtagSet) -> bool {
        match self {
            Self::NothingLive => !is_live,
            Self::SomethingLive => is_live,
            Self::SetIsOneOf(sets) => sets.contains(&set),
            Self::SetIsNoneOf(sets) => !sets.contains(&set),
        }
    }
}

/// The `<set>` of an ETag: a hash of the set of versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct EtagSet(pub u128);

impl std::fmt::Display for EtagSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(Hex::new(self.0).last(32))
    }
}

/// `Starling-Acks`: how many replicas answered, how many the level needs, and how many there are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acks {
    /// Responses that count towards the level.
    pub got: u8,
    /// Responses that the level requires.
    pub required: u8,
    /// The size of the replica set.
    pub n: u8,
}

/// The result of a successful write.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WriteAnswer {
    /// The new version.
    pub version: Dot,
    /// How many siblings the key has now.
    pub siblings: usize,
    /// The ETag, if the key now has exactly one version.
    pub set: Option<EtagSet>,
    /// The sealed context token.
    pub context: String,
    /// How many replicas acknowledged.
    pub acks: Acks,
    /// The epoch in which the write ran.
    pub epoch: Epoch,
    /// The write was a retry, and was not applied again. Not serialized here: the response to a forwarded write carries
    /// it in `ForwardedOutcome`.
    #[serde(skip)]
    pub is_replay: bool,
    /// When the key expires, in ms since 1970. `None` if it never does, or is deleted. Sent separately between nodes.
    #[serde(skip)]
    pub expires_ms: Option<u64>,
    /// In an exact bucket: the revision of the write.
    #[serde(skip)]
    pub revision: Option<u64>,
    /// The numbers that an edit has incremented. Sent separately between nodes.
    #[serde(skip)]
    pub counters: Counters,
    /// The session's next token. Sent separately between nodes.
    #[serde(skip)]
    pub session: Option<String>,
    /// In an exact bucket: a bound of the edit that has found no field.
    #[serde(skip)]
    pub unused_bound: Option<Box<FieldReport>>,
}

impl WriteAnswer {
    /// The result of a write that has left one version, with nothing else to report.
    pub const fn new(version: Dot, context: String, acks: Acks, epoch: Epoch) -> Self {
        Self {
            version,
            siblings: 1,
            set: None,
            context,
            acks,
            epoch,
            is_replay: false,
            expires_ms: None,
            revision: None,
            counters: Counters::new(),
            session: None,
            unused_bound: None,
        }
    }
}

/// How one replica responded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(inline)]
pub enum ReplicaOutcome {
    /// The replica served the read, or stored the write durably.
    Ok,
    /// The replica is known to be down, and was not asked.
    Down,
    /// The replica did not respond in time.
    Timeout,
    /// The request to the replica failed.
    Error,
    /// The replica is at another epoch.
    Stale,
    /// The replica may lack acknowledged data, and does not count towards a read's level.
    Incomplete,
    /// The replica's disk is full.
    DiskFull,
    /// Nothing was sent to the replica.
    NotSent,
    /// The operation failed before the replica's time to respond was over.
    // Only clients get this. Older nodes can't read it, so `Timeout` stands for it between nodes.
    Pending,
}

impl std::fmt::Display for ReplicaOutcome {
    /// Writes the name that the API uses.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.serialize(f)
    }
}

/// One replica's part in an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaReport {
    pub node: NodeId,
    pub outcome: ReplicaOutcome,
}

/// How far an operation got.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reached {
    /// Counts of responses.
    pub acks: Acks,
    /// Each replica of the set.
    pub replicas: Vec<ReplicaReport>,
}

/// The failure of an operation.
#[derive(Clone, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum OperationError {
    /// The level doesn't fit the key's replica set. Nothing was sent; a retry does not help.
    #[error("{0}")]
    Level(String),
    /// Unused. Kept because variants are encoded by their index.
    #[error("{0}")]
    NotImplemented(String),
    /// The version named in `?version=` is no longer there.
    #[error("the version {version} no longer exists; read the key to see its current versions")]
    VersionNotFound {
        /// The requested version.
        version: String,
        /// The sealed context of the key.
        context: String,
        /// How far the read got.
        reached: Reached,
        /// The epoch in which the operation ran.
        epoch: Epoch,
    },
    /// A condition failed. Nothing was written.
    #[error("the condition does not hold: the key has changed or is not as asked for")]
    PreconditionFailed {
        /// The set of versions that was found; `None` if the key was never written.
        set: Option<EtagSet>,
        /// The sealed context of that set.
        context: String,
        /// How far the read got.
        reached: Reached,
        /// The epoch in which the operation ran.
        epoch: Epoch,
    },
    /// The write would leave too many siblings, or siblings that are too large together. Nothing was
    /// written.
    #[error(
        "the key has {count} siblings, and with this write they would be too many or too large together; \
         read the key, and write the resolved value with the context of that read"
    )]
    TooManySiblings {
        /// The current number of siblings.
        count: usize,
        /// The sealed context that covers them.
        context: String,
        /// How far the read before the write got.
        reached: Reached,
        /// The epoch in which the operation ran.
        epoch: Epoch,
    },
    /// The disk of a replica has less free space than `min_free_bytes`. Nothing was written.
    #[error(
        "the disk of {node} is nearly full, and too few other replicas can take the write; free some space or add a node. \
         `starling cluster status` names all full disks"
    )]
    DiskFull { node: NodeId },
    /// This node is not yet, or no longer, serving. Nothing was sent.
    #[error("{0}")]
    NotReady(String),
    /// Too few replicas are up. Nothing was sent; a retry helps once they are back.
    #[error("{}; retry when more are, or ask for a lower level", too_few_up(.0))]
    Unavailable(Reached),
    /// Copies of the key are damaged, and without them the level can't be reached.
    #[error(
        "damaged copies of this key keep the level from being reached: they are replaced as soon as \
         another replica has an undamaged one. If none has, write the key again with the context \
         none, or start all nodes and then accept the loss with `starling cluster repair --accept-loss`"
    )]
    Damaged(Reached),
    /// The level was not reached in time.
    #[error("{}", timed_out(.reached, *.maybe_applied))]
    Timeout {
        /// How far the operation got.
        reached: Reached,
        /// Whether the write may have been applied.
        maybe_applied: bool,
        /// Set if the write was minted. A retry with this context replaces that version.
        context: Option<String>,
    },
    /// So many replicas failed that the level can't be reached any more.
    #[error("{}", unreached("the level can no longer be reached", .reached, *.maybe_applied))]
    LevelNotReached {
        /// How far the operation got.
        reached: Reached,
        /// Whether the write may have been applied.
        maybe_applied: bool,
        /// Set if the write was minted. A retry with this context replaces that version.
        context: Option<String>,
    },
    /// A bug, or a disk that fails.
    #[error("{message}")]
    Internal {
        /// The text for the log and the response.
        message: String,
        /// Whether the write may have been applied.
        maybe_applied: bool,
    },
    /// Another write of this key came with the same `Idempotency-Key`. Nothing was written.
    #[error(
        "another write of this key came with the same Idempotency-Key; use a new one for each write, and \
         reuse one only to retry the same write"
    )]
    KeyReused,
    /// An edit or a document was refused. Nothing was written.
    #[error(transparent)]
    Document(#[from] DocumentError),
    /// Nothing was written.
    #[error(
        "no reachable replica has the writes that this session has seen, so nothing was done; retry with the same token, or give up \
         its guarantees and begin again with `new`"
    )]
    SessionAhead(Reached),
    /// This node's memory budget for requests is exhausted. Nothing was written.
    ///
    /// This variant and the following ones are never serialized. Keep them last, because variants are encoded by their
    /// index.
    #[error(
        "this node's memory budget for requests is used up (max_in_flight_bytes); retry after a \
         pause, or through another node"
    )]
    #[serde(skip)]
    Overloaded,
    /// A failure specific to exact buckets. Never sent to another node.
    #[error(transparent)]
    #[serde(skip)]
    Exact(#[from] ExactFailure),
    /// The cluster takes writes only in declared buckets. Nothing was sent. Never sent to another node.
    #[error(
        "bucket {0} is not declared, and this cluster takes writes only in declared buckets; check the name, or declare \
         it with `starling bucket create {0}`"
    )]
    #[serde(skip)]
    Undeclared(Bucket),
}

/// The failure of a request that needs an exact bucket.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ExactFailure {
    /// The bucket is an ordinary one. Nothing was sent.
    #[error(
        "bucket {0} is not exact, and only exact buckets take atomic batches; make an empty bucket exact with \
         `starling bucket set BUCKET --exact true`"
    )]
    NotExact(Bucket),
    /// Nothing was written.
    #[error(
        "the GETs and edits of an atomic batch read at most 8 MiB together, and 24 MiB with their metadata, so nothing of it was done; read large \
         values before the batch, and name their ETags in it"
    )]
    TooLarge,
    /// Nothing was written.
    #[error(
        "another key has the same value in the unique index {0}, so nothing was written; use another value, or change that \
         key in the same atomic batch"
    )]
    NotUnique(starling_types::IndexName),
    /// Nothing was written.
    #[error(
        "the unique index {0} is being built, and can't check a new value yet, so nothing was written; retry later. \
         `starling cluster status` shows the progress"
    )]
    IndexBuilding(starling_types::IndexName),
    /// Nothing was written.
    #[error(
        "the unique index {0} can't check this value, so nothing was written; send valid JSON in UTF-8, without NaN, a \
         Content-Encoding or more than 256 elements in an indexed array, or use a key outside the index's prefix"
    )]
    Unindexable(starling_types::IndexName),
    /// Nothing was written.
    #[error(
        "the old or the new values of this atomic batch have more than 8 MiB of rows in the bucket's indexes, so nothing of \
         it was done; send fewer operations in one batch"
    )]
    TooManyTerms,
    /// No leader accepted the request. Nothing was written.
    #[error(
        "{}. Nothing was done; retry, and see `starling cluster status`", without_leader(.0)
    )]
    NoMajority(Reached),
    /// A leader may have accepted the write.
    #[error(
        "no leader of this exact bucket has confirmed the write in time, and it may still take effect; send it again \
         with the same Idempotency-Key, or read the key"
    )]
    Undecided(Reached),
    /// The group has lost replicas, and too few have taken their places yet. Nothing was written.
    #[error(
        "a write of this exact bucket needs {} copies, and only {} can be made until the bucket is on more nodes. \
         Nothing was done; retry, and see `starling cluster status`", .0.acks.required, .0.acks.got
    )]
    TooFewCopies(Reached),
    /// Nothing was written.
    #[error(
        "this bucket keeps as many responses for repeated batches as max_receipt_bytes allows, so nothing of the batch was \
         done; read the values before the batch and name their ETags in it, or retry later"
    )]
    ReceiptsFull,
    /// Nothing was written.
    #[error(
        "this token's prefix has used up its part of max_receipt_bytes, so nothing of the batch was done; read the values \
         before the batch and name their ETags in it, or retry later"
    )]
    AccountFull,
    /// A condition of an edit has failed. The second field is the [`OperationError::PreconditionFailed`] of the key.
    #[error("{}; nothing was written", .0.text)]
    Field(Box<FieldReport>, Box<OperationError>),
}

impl From<LevelError> for OperationError {
    fn from(error: LevelError) -> Self {
        Self::Level(error.to_string())
    }
}

impl OperationError {
    /// Converts the error of a write's preliminary read into the write's error. `Timeout` and `LevelNotReached` are
    /// marked as possibly applied, although only the read was sent. A write counts as possibly applied once any of its
    /// messages was sent.
    #[must_use]
    pub fn of_a_write(mut self) -> Self {
        if let Self::Timeout { maybe_applied, .. } | Self::LevelNotReached { maybe_applied, .. } =
            &mut self
        {
            *maybe_applied = true;
        }
        self
    }

    /// Whether a replica's full disk has kept the operation from its level. A read fails so if it can't repair a replica.
    pub fn has_met_full_disk(&self) -> bool {
        let (Self::Timeout { reached, .. } | Self::LevelNotReached { reached, .. }) = self else {
            return false;
        };
        reached.replicas.iter().any(|replica| replica.outcome == ReplicaOutcome::DiskFull)
    }

    /// Whether the write may have been applied despite the error. False for reads.
    pub fn maybe_applied(&self) -> bool {
        match self {
            Self::Timeout { maybe_applied, .. }
            | Self::LevelNotReached { maybe_applied, .. }
            | Self::Internal { maybe_applied, .. } => *maybe_applied,
            Self::Exact(failure) => matches!(failure, ExactFailure::Undecided(_)),
            _ => false,
        }
    }
}

fn up(reached: &Reached) -> usize {
    let is_up = |r: &&ReplicaReport| r.outcome != ReplicaOutcome::Down;
    reached.replicas.iter().filter(is_up).count()
}

/// During a transition, the reports are of the old and the new replicas together.
fn too_few_up(reached: &Reached) -> String {
    let Acks { required, n, .. } = reached.acks;
    match reached.replicas.len() > usize::from(n) {
        true => "the key is moving, and too few of its old or of its new replicas are up".into(),
        false => format!("the level needs {required} replicas, and {} of {n} are up", up(reached)),
    }
}

fn without_leader(reached: &Reached) -> String {
    let Acks { required, n, .. } = reached.acks;
    let up = up(reached);
    match up < usize::from(required) {
        true => format!(
            "this exact bucket has no leader: it needs {required} of its {n} replicas, and {up} are up"
        ),
        false => "this exact bucket has no leader that this node reaches".into(),
    }
}

fn timed_out(reached: &Reached, maybe_applied: bool) -> String {
    let what = "the level was not reached before the deadline (a longer timeout may help)";
    unreached(what, reached, maybe_applied)
}

fn unreached(what: &str, reached: &Reached, maybe_applied: bool) -> String {
    let Acks { got, required, n } = reached.acks;
    let advice = if maybe_applied {
        "the write may have been applied; retry it with the same Idempotency-Key or with the context of this \
         response, if there is one, or read the key"
    } else {
        "retry, or ask for a lower level"
    };
    // The counts are those of one replica set. During a transition, the other set may be the one that fell short.
    if got >= required && reached.replicas.len() > usize::from(n) {
        return format!(
            "{what}: the key is moving, and too few of its old or of its new replicas have responded; {advice}"
        );
    }
    format!(
        "{what}: {got} of {required} responses, from {n} replicas{}; {advice}",
        full_disks(reached)
    )
}

fn full_disks(reached: &Reached) -> String {
    let full = reached.replicas.iter().filter(|it| it.outcome == ReplicaOutcome::DiskFull);
    match &Vec::from_iter(full.map(|it| it.node.as_str()))[..] {
        [] => String::new(),
        [one] => format!("; the disk of {one} is full: make room there"),
        several => format!("; the disks of {} are full: make room there", several.join(", ")),
    }
}

impl From<u128> for EtagSet {
    fn from(raw: u128) -> Self {
        Self(raw)
    }
}
