//! A write that the key's first live replica is to mint, and its outcome. Since version 12.

use serde::{Deserialize, Serialize};

use super::{ForwardedWrite, WriteFailure};
use starling_protocol::causality::{Intent, Session};
use starling_protocol::document::{Sender, WriteKind};
use starling_protocol::operation::WriteAnswer;
use starling_types::Lifespan;

/// A write that others of the same key, taken by other nodes, must meet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Mint {
    /// The write.
    pub write: ForwardedWrite,
    /// What it was sent as, if it had an `Idempotency-Key`.
    pub intent: Option<Intent>,
    /// How long the value lives.
    pub lifespan: Lifespan,
    /// When the client stops waiting, by the clock of the sender, in ms since 1970. A write that was held
    /// up on its way must not replace what its client has written since.
    pub deadline_ms: u64,
}

/// What became of a [`Mint`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Minted {
    /// As for other writes.
    pub outcome: Result<WriteAnswer, WriteFailure>,
    /// The write had been done before, and was not done again.
    pub is_replay: bool,
    /// From when on the key reads as deleted, in ms since 1970.
    pub expires_ms: Option<u64>,
}

/// A [`Mint`] in a document bucket, or with a session. Since version 14.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ExtendedMint {
    /// The write.
    pub mint: Mint,
    /// Says whether its value is a whole document or an edit.
    pub kind: WriteKind,
    /// Its `Starling-Sender`.
    pub sender: Option<Sender>,
    /// Its `Starling-Session`.
    pub session: Option<Session>,
}
