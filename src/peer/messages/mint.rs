//! A write that the key's first live replica is to mint, and its outcome.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{ForwardedWrite, WriteFailure};
use starling_protocol::causality::{Intent, Session};
use starling_protocol::document::{Sender, WriteKind};
use starling_protocol::operation::WriteAnswer;
use starling_types::Lifespan;

/// A write for the key's first live replica. All nodes forward such writes of a key to the same minter.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Mint {
    pub write: ForwardedWrite,
    /// Identifies the client's request, if it had an `Idempotency-Key`.
    pub intent: Option<Intent>,
    /// How long the value lives.
    pub lifespan: Lifespan,
    /// When the client stops waiting, by the sender's clock, in ms since 1970. The write is rejected after that,
    /// because it could overwrite the client's later writes.
    pub deadline_ms: u64,
}

/// The outcome of a [`Mint`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Minted {
    pub outcome: Result<WriteAnswer, WriteFailure>,
    /// The write had been done before, and was not done again.
    pub is_replay: bool,
    /// When the key expires, in ms since 1970.
    pub expires_ms: Option<u64>,
}

/// A [`Mint`] in a document bucket, or with a session.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ExtendedMint {
    pub mint: Mint,
    /// Whether the value is a whole document or an edit.
    pub kind: WriteKind,
    /// The request's `Starling-Sender` header.
    pub sender: Option<Sender>,
    /// The request's `Starling-Session` header.
    pub session: Option<Session>,
}

/// The heads that the sender of a write has read from other replicas while it probed the minter.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ProbedHeads {
    /// The positions of those replicas in the key's replica set.
    pub replicas: Vec<u8>,
    /// Their merged heads. `None` if none has the key.
    pub heads: Option<Bytes>,
}
