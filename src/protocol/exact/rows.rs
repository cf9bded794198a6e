//! The state of an exact bucket, as named rows. All members have the same rows after the same entry.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::command::{KeyHead, ReceiptAccount, TransactionOutcome};
use super::era::{EraHead, EraTrail, MOST_FIRST_REVISION, NewEra, ReceiptClock};
use super::group::{ExactGroup, GroupMembers};
use super::indexes::GroupIndexes;
use super::log::LogPosition;
use crate::causality::Value;
use crate::index::IndexId;
use starling_types::Key;

/// Without eras, a generation's revisions start at `generation << GENERATION_SHIFT`. So revisions keep growing even if
/// the last writes were lost.
const GENERATION_SHIFT: u32 = 40;

/// The bucket-wide state. It is stored with every update of the other rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateHead {
    /// The last entry that was applied.
    pub applied: LogPosition,
    /// The members as of that entry.
    pub members: GroupMembers,
    /// The revision of the last write.
    pub revision: u64,
    /// The change list is complete after this revision. Earlier deletions may have been removed from it.
    pub complete_after: u64,
    /// How many keys have values.
    pub keys: u64,
    /// The length of these keys and their values together.
    pub bytes: u64,
    /// How many receipts of `Idempotency-Key`s there are.
    pub named: u64,
    /// `None` before the first era. Serde skips this field: it is stored and sent separately from the other fields.
    #[serde(skip)]
    pub era: Option<EraHead>,
}

impl StateHead {
    /// The generation of the group that the state belongs to.
    pub fn generation(&self) -> u64 {
        self.era.as_ref().map_or(self.revision >> GENERATION_SHIFT, |era| era.generation.into())
    }

    /// The salt of the present era; 0 before the first one.
    pub fn salt(&self) -> u64 {
        self.era.as_ref().map_or(0, |era| era.salt)
    }

    /// Whether the state may have indexes.
    pub fn has_indexes(&self) -> bool {
        self.era.as_ref().is_some_and(|era| era.has_indexes)
    }

    /// The eras that have led to this state.
    pub fn trail(&self) -> EraTrail {
        let ended = self.era.iter().flat_map(|era| &era.ended).copied();
        EraTrail(ended.chain([(self.salt(), self.revision)]).collect())
    }

    /// Begins an era at a leader's time, in ms since 1970.
    pub(super) fn begin_era(&mut self, era: NewEra, time_ms: u64) {
        let generation = self.generation() as u32;
        let clock = ReceiptClock { ms: time_ms, wall_ms: time_ms };
        let first = || EraHead { generation, clock, ..EraHead::default() };
        self.era.get_or_insert_with(first).begin(era, self.revision);
        let least = era.least_revision.max(time_ms.saturating_mul(1_000));
        self.revision = self.revision.max(least.min(MOST_FIRST_REVISION));
    }

    /// The initial head of a newly founded group that starts from this state's data.
    #[must_use]
    pub fn founded(&self, group: &ExactGroup) -> Self {
        let revision = self.revision.max(u64::from(group.generation) << GENERATION_SHIFT);
        // Skip one log index, so that no log has an entry for it. A new member then can't catch up from the log, and
        // must copy the state.
        let applied = LogPosition { term: self.applied.term + 1, index: self.applied.index + 1 };
        let members = GroupMembers { voters: group.founders(), ..GroupMembers::default() };
        let era = self.era.clone().map(|era| EraHead { generation: group.generation, ..era });
        Self { applied, members, revision, complete_after: revision, era, ..*self }
    }
}

/// Names a row.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RowName {
    /// Holds [`StateRow::Key`]. A recently deleted key still has this row.
    Key(Key),
    /// Holds [`StateRow::Value`].
    Value(Key),
    /// Holds [`StateRow::Change`]. There is one for the last revision of each key.
    Change(u64),
    /// Holds [`StateRow::Dated`].
    Dated(Dated),
    /// Holds [`StateRow::Session`].
    Session(u64),
    /// Holds [`StateRow::Receipt`], for a session and a number.
    Receipt(u64, u64),
    /// Holds [`StateRow::Named`], for the hash of an `Idempotency-Key`.
    Named(u128),
    /// Holds [`StateRow::NamedBytes`] or [`StateRow::ChargedBytes`], beside a large receipt.
    NamedBytes(u128),
    /// Holds [`StateRow::AccountBytes`], for an account that has large receipts.
    Account(ReceiptAccount),
    /// Holds [`StateRow::Indexes`].
    Indexes,
    /// Stands for all rows of an index, to remove them together. It sorts before those rows, so the same batch can
    /// write them again.
    WholeIndex(IndexId),
    /// Holds [`StateRow::IndexPositions`], for a key that has terms.
    IndexPositions(IndexId, Key),
    /// Holds [`StateRow::IndexEntry`], for a position.
    IndexEntry(IndexId, Bytes),
}

impl RowName {
    /// The index that this row belongs to.
    pub(super) const fn index(&self) -> Option<IndexId> {
        match self {
            Self::IndexPositions(id, _) | Self::IndexEntry(id, _) => Some(*id),
            _ => None,
        }
    }
}

/// The content of a row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateRow {
    /// A key's last write. Conditions need only this row.
    Key(KeyHead),
    /// A value. Reads and lists need only this row.
    Value(KeyHead, Value),
    /// The key that a revision has changed.
    Change(Key),
    /// An item to remove later. The content repeats the row's name.
    Dated(Dated),
    /// The deduplication state of one coordinator process.
    Session {
        /// When the session was last refreshed, in ms since 1970.
        dated_ms: u64,
        /// Requests with lower numbers have no effect.
        lowest_open: u64,
        /// The request numbers whose responses are stored.
        receipts: BTreeSet<u64>,
    },
    /// The response to a coordinator's request.
    Receipt(TransactionOutcome),
    /// The hash of a request with an `Idempotency-Key`, and its response.
    Named(u64, TransactionOutcome),
    /// The counted size of a `Named` row. Stored separately, so that a receipt can be removed without reading it.
    NamedBytes(u64),
    /// The declarations of the indexes, and their progress.
    Indexes(GroupIndexes),
    /// A key's sorted positions in an index, so that an update knows which index entries to remove. They can't be
    /// derived from the old value: while a unique index is being built, the entry for one of its terms may belong to
    /// another key.
    IndexPositions(Vec<Bytes>),
    /// The key at a position.
    IndexEntry(Key),
    /// Replaces [`Self::NamedBytes`] if an account pays for the receipt. Since feature level 4.
    ChargedBytes(u64, ReceiptAccount),
    /// The size of an account's receipts. Since feature level 4.
    AccountBytes(u64),
}

/// An entry in the time-ordered index of items to remove later.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Dated {
    pub row: DatedRow,
    /// When a value expires, or when anything else was written; in ms since 1970. From the first era on, receipts and
    /// sessions are dated by the [`ReceiptClock`].
    pub ms: u64,
}

/// An item that is eventually removed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DatedRow {
    /// A value with a `ttl`.
    Expiry(Key),
    /// The head of a deleted key.
    Deletion(Key),
    /// The receipt of an `Idempotency-Key`.
    Named(u128),
    /// A session with its receipts.
    Session(u64),
}

impl Dated {
    /// The key, if this is the expiry of its value.
    pub(super) const fn expiring_key(&self) -> Option<&Key> {
        if let DatedRow::Expiry(key) = &self.row { Some(key) } else { None }
    }

    /// The dated entry for a key with this head, if it needs one.
    pub fn of_key(key: &Key, head: &KeyHead) -> Option<Self> {
        let (row, ms) = match head.is_live() {
            true if head.expires_ms > 0 => (DatedRow::Expiry(key.clone()), head.expires_ms),
            false if head.revision > 0 => (DatedRow::Deletion(key.clone()), head.stamp.wall_ms()),
            _ => return None,
        };
        Some(Self { row, ms })
    }
}
