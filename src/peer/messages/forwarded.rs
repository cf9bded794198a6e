//! A write that another node is to mint, and its outcome.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::WriteFailure;
use starling_protocol::causality::{Intent, Session};
use starling_protocol::document::{Counters, Sender, WriteKind};
use starling_protocol::operation::{Mutation, WriteAnswer};
use starling_types::{Level, Lifespan, OperationId};

/// A client's write, on the way to its minter.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ForwardedWrite {
    /// Names this message, so that the receiver can refuse a second copy of it.
    pub operation: OperationId,
    pub mutation: Mutation,
    /// The write's consistency level (W).
    pub level: Level,
    /// Whether fallbacks may stand in for replicas.
    pub sloppy: bool,
    /// Identifies the client's request, if it had an `Idempotency-Key`.
    pub intent: Option<Intent>,
    /// How long the value lives.
    pub lifespan: Lifespan,
    /// When the client stops waiting, by the sender's clock, in ms since 1970. The write is rejected after that,
    /// because it could overwrite the client's later writes.
    pub deadline_ms: u64,
    /// Whether the value is a whole value or an edit.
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

/// The outcome of a [`ForwardedWrite`]. In version 16, some fields of [`WriteAnswer`] follow the result, also after a
/// failure.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ForwardedOutcome {
    result: Result<WriteAnswer, WriteFailure>,
    is_replay: bool,
    expires_ms: Option<u64>,
    counters: Counters,
    session: Option<String>,
}

impl From<Result<WriteAnswer, WriteFailure>> for ForwardedOutcome {
    fn from(mut result: Result<WriteAnswer, WriteFailure>) -> Self {
        let mut answer = result.as_mut().ok();
        Self {
            is_replay: answer.as_ref().is_some_and(|answer| answer.is_replay),
            expires_ms: answer.as_ref().and_then(|answer| answer.expires_ms),
            session: answer.as_mut().and_then(|answer| answer.session.take()),
            counters: answer.map(|answer| std::mem::take(&mut answer.counters)).unwrap_or_default(),
            result,
        }
    }
}

impl From<ForwardedOutcome> for Result<WriteAnswer, WriteFailure> {
    fn from(outcome: ForwardedOutcome) -> Self {
        let ForwardedOutcome { result, is_replay, expires_ms, counters, session } = outcome;
        result.map(|answer| WriteAnswer { is_replay, expires_ms, counters, session, ..answer })
    }
}
