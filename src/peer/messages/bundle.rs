//! The requests about keys that a coordinator sends to one node in one step, and their responses.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Carried, ForwardedOutcome, ForwardedWrite, Part, ProbedHeads, Refusal};
use starling_protocol::causality::BodyLengths;
use starling_types::{KeyPath, PurgeNumber, ReplicationFactor, RequestId};

/// The usual encoded size of a request or a response, without a record or a value.
const USUAL_BYTES: usize = 96;

/// Requests about keys. The receiver reads their records in one pass, and stores their changes in one commit.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Bundle {
    pub requests: Vec<KeyRequest>,
    /// The request may wait for a turn or for memory, because the sender has no other key that would wait with it.
    pub may_wait: bool,
}

/// A request about one key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KeyRequest {
    pub ask: KeyAsk,
    /// The client's request, if it is not the one in the envelope.
    pub request_id: Option<RequestId>,
}

/// The action of a [`KeyRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum KeyAsk {
    /// Reads the key's record, or a part of it.
    Read { path: KeyPath, table: ReplicationFactor, part: Part },
    /// Asks for the key's turn and its heads. With `is_over`, ends the turn instead. The turn belongs to the request id
    /// in the envelope.
    Turn { path: KeyPath, table: ReplicationFactor, is_over: bool },
    /// Merges a record into the receiver's replica, and ends the key's turn.
    Merge { path: KeyPath, table: ReplicationFactor, record: Carried },
    /// Mints a write, or forwards it to an earlier replica.
    Mint(Box<ForwardedWrite>),
    /// Like [`KeyAsk::Mint`], for a sick receiver, because no healthy replica is left.
    MintAsLastResort(Box<ForwardedWrite>),
    /// Like [`KeyAsk::Turn`], for a write of a busy key that shares no round. [`Refusal::Later`] if the key gets too many
    /// of them.
    LoneTurn { path: KeyPath, table: ReplicationFactor },
    /// Like [`KeyAsk::Mint`], with heads that can spare the minter its read.
    MintAfterRead(Box<ForwardedWrite>, Box<ProbedHeads>),
    /// Like [`KeyAsk::Merge`], for a read that fails without it. A full disk takes it from its reserve. Since version 17.
    MergeFromReserve { path: KeyPath, table: ReplicationFactor, record: Carried },
}

/// A successful response to a [`KeyRequest`]. The first four variants mean the same as the [`Answer`](super::Answer) of
/// their name.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum KeyAnswer {
    Record(Option<Bytes>, PurgeNumber),
    Outline(Option<(Bytes, BodyLengths)>),
    Heads(Option<Bytes>),
    Digest(u64),
    /// `None` if another write has the turn. Otherwise the turn is granted, with the heads or the reason why they can't be
    /// read.
    Turn(Option<Result<Option<Bytes>, Refusal>>),
    /// The record is merged and stored, as the `durability` setting requires.
    Merged,
    Minted(Box<ForwardedOutcome>),
}

/// The response to a [`KeyRequest`], or its refusal.
pub type KeyReply = Result<KeyAnswer, Refusal>;

impl Bundle {
    /// The writes that the sender forwards.
    pub fn forwarded(&self) -> impl Iterator<Item = &ForwardedWrite> {
        self.requests.iter().filter_map(|request| match &request.ask {
            KeyAsk::Mint(write)
            | KeyAsk::MintAsLastResort(write)
            | KeyAsk::MintAfterRead(write, _) => Some(&**write),
            _ => None,
        })
    }

    /// The clients' requests that it names. Empty if it is for the request in the envelope.
    pub fn request_ids(&self) -> Vec<RequestId> {
        let mut ids = Vec::with_capacity(self.requests.len());
        ids.extend(self.requests.iter().filter_map(|request| request.request_id.clone()));
        ids
    }

    pub(super) fn uses_reserve(&self) -> bool {
        matches!(self.requests[..], [KeyRequest { ask: KeyAsk::MergeFromReserve { .. }, .. }])
    }

    /// Whether it asks for stored data. The requests of one step either all do, or none does.
    pub fn is_read(&self) -> bool {
        matches!(self.name(), "read" | "turn")
    }

    /// Its name in metrics, logs and traces.
    pub fn name(&self) -> &'static str {
        match self.requests.first().map(|request| &request.ask) {
            Some(KeyAsk::Read { .. }) | None => "read",
            Some(KeyAsk::Turn { .. } | KeyAsk::LoneTurn { .. }) => "turn",
            Some(KeyAsk::Merge { .. } | KeyAsk::MergeFromReserve { .. }) => "merge",
            Some(KeyAsk::Mint(_) | KeyAsk::MintAsLastResort(_) | KeyAsk::MintAfterRead(..)) => {
                "write"
            }
        }
    }
}

impl KeyAsk {
    /// The estimated encoded size.
    pub fn length(&self) -> usize {
        let (path, bytes) = match self {
            Self::Read { path, .. } | Self::Turn { path, .. } | Self::LoneTurn { path, .. } => {
                (path, 0)
            }
            Self::Merge { path, record, .. } | Self::MergeFromReserve { path, record, .. } => {
                (path, record.record.len())
            }
            Self::Mint(write) | Self::MintAsLastResort(write) => {
                (&write.mutation.path, write.length())
            }
            Self::MintAfterRead(write, probed) => {
                let heads = probed.heads.as_ref().map_or(0, Bytes::len);
                (&write.mutation.path, write.length() + heads)
            }
        };
        USUAL_BYTES + path.key.as_bytes().len() + bytes
    }
}

impl ForwardedWrite {
    /// The estimated encoded size, without the key.
    fn length(&self) -> usize {
        USUAL_BYTES + self.mutation.content.value().map_or(0, |it| it.memory_bytes())
    }
}

impl KeyAnswer {
    /// The estimated encoded size.
    pub(super) fn length(&self) -> usize {
        match self {
            Self::Record(Some(record), _) => USUAL_BYTES + record.len(),
            Self::Minted(..) => 2 * USUAL_BYTES,
            _ => USUAL_BYTES,
        }
    }
}
