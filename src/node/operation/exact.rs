//! Operations and results that only exact buckets have.

use super::{Condition, GetAnswer, ListedKey, OperationError, RequestOptions, Write, WriteAnswer};
use crate::memory::Share;
use starling_protocol::causality::Intent;
use starling_protocol::exact::ReceiptAccount;
use starling_types::{Bucket, GroupId, Key};

/// Operations in one exact bucket that take effect atomically.
#[derive(Clone, Debug)]
pub struct Atomic {
    pub bucket: Bucket,
    /// Each sees the effects of those before it.
    pub operations: Vec<AtomicOperation>,
    /// The `Idempotency-Key` of the whole request.
    pub intent: Option<Intent>,
    /// The account that pays for the receipt, if the client's token has a prefix.
    pub account: Option<ReceiptAccount>,
    pub terms: RequestOptions,
}

/// One of the operations of an [`Atomic`].
#[derive(Clone, Debug)]
pub enum AtomicOperation {
    /// Reads a key. If one of its conditions fails, no operation is applied.
    Read(Key, Vec<Condition>),
    /// Writes, edits or deletes a key.
    Write(Box<Write>),
}

/// The result of an [`Atomic`].
#[derive(Clone, Debug)]
pub struct AtomicAnswer {
    /// All conditions held. Otherwise nothing was written.
    pub is_done: bool,
    /// This is the response to an earlier request with the same `Idempotency-Key`.
    pub is_replay: bool,
    /// In the order of the operations.
    pub results: Vec<AtomicResult>,
}

/// The result of one operation.
#[derive(Clone, Debug)]
pub enum AtomicResult {
    Read(Box<GetAnswer>),
    Wrote(WriteAnswer),
    /// A condition failed, an edit can't be applied, or a unique index rejects the write.
    Refused(OperationError),
    /// Another operation was refused.
    NotApplied,
}

/// The metadata of a read in an exact bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExactRead {
    /// The revision of the key's last write; 0 if none is known.
    pub revision: u64,
    /// One member was read without asking the others.
    pub is_stale: bool,
}

/// A page of the changes of an exact bucket.
#[derive(Debug)]
pub struct ExactChanges {
    /// The bucket's Raft group. Revisions are comparable only within one group.
    pub group: GroupId,
    /// The changed keys, each with its latest state.
    pub keys: Vec<ListedKey>,
    /// Whether there are further changes.
    pub has_more: bool,
    /// The next page begins after this revision.
    pub read_to: u64,
    /// The bucket's revision before the page was read.
    pub revision: u64,
    /// The change feed still has every deletion after this revision. Earlier deletions may have been removed.
    pub complete_after: u64,
    /// The memory reserved for large values.
    pub share: Option<Share>,
}
