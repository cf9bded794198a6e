//! What nodes ask one another about exact buckets. Since version 13.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::Lane;
use starling_protocol::exact::{
    KeyAction, KeyState, MemberId, Packet, SeatReport, Transaction, TransactionOutcome,
};
use starling_types::{Bucket, Key, KeyRange, Order};

/// A request about the group that a bucket has in the sender's cluster state.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ExactRequest {
    /// Which bucket.
    pub bucket: Bucket,
    /// What the sender asks.
    pub ask: ExactAsk,
}

/// What a node asks about a group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ExactAsk {
    /// A packet for the receiver's member.
    Packet(Packet),
    /// What is your part in the group? A sender that should be a member names its id, for the leader.
    Survey(Option<MemberId>),
    /// A page of your state, for this member.
    Copy(MemberId, Option<CopyCursor>),
    /// Append this to the log, if you lead.
    Transact(Transaction),
    /// Read this, if you lead and are sure of your majority.
    Read(ExactQuery),
    /// Read this from your state, however old it is.
    ReadStale(ExactQuery),
    /// Respond once your state has a later revision than this one.
    Wait(u64),
}

/// Where a copy goes on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CopyCursor {
    /// Names the snapshot that the earlier pages came from.
    pub snapshot: u64,
    /// The next row.
    pub row: Bytes,
}

/// A read of an exact bucket.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ExactQuery {
    /// Which keys.
    pub keys: QueriedKeys,
    /// At most so many.
    pub limit: u32,
    /// Otherwise values come with empty bodies.
    pub with_bodies: bool,
}

/// The keys that a query reads.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum QueriedKeys {
    /// This key, with or without a value.
    One(Key),
    /// The keys with values in a range, all at one moment.
    Range(KeyRange, Order),
    /// The keys with a prefix that have changed behind a revision, in the order of their changes.
    Changed(u64, Bytes),
}

/// What a query found.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ExactPage {
    /// The keys.
    pub keys: Vec<(Key, KeyState)>,
    /// Whether the query has further keys.
    pub has_more: bool,
    /// For changes: the revision up to which the list was read.
    pub read_to: u64,
    /// For changes: the bucket's revision before the list was read.
    pub revision: u64,
    /// For changes: the list lacks no deletion behind this revision.
    pub complete_after: u64,
}

/// What a node responds about a group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ExactAnswer {
    /// It is done, and there is nothing to tell.
    Taken,
    /// To [`ExactAsk::Survey`]; `None` from a node that has no part in the group.
    Seat(Option<SeatReport>),
    /// To [`ExactAsk::Copy`]: rows without the group in their keys, and where to go on.
    Rows(Vec<(Bytes, Bytes)>, Option<CopyCursor>),
    /// To [`ExactAsk::Transact`].
    Ended(TransactionOutcome),
    /// To a read.
    Found(ExactPage),
    /// This node can't do it now. Ask the leader, if one is named, or another member.
    Elsewhere(Option<MemberId>),
    /// The transaction is in this node's log, and may or may not be committed. Ask again.
    Undecided,
    /// Nothing was done: the bucket takes no writes while `exact` or `group_by` is being changed.
    Closed,
    /// Nothing was done: the leader's disk is nearly full.
    DiskFull,
}

/// What is unfinished in a node's part in a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ExactTrouble {
    /// The group has lost its majority, and an operator has to accept that writes may be lost.
    #[error("most of its copies are damaged or old")]
    Lost,
    /// The node knows no leader.
    #[error("it has no leader")]
    NoLeader,
    /// The node should be a member, and has no state yet.
    #[error("it is being copied")]
    Joining,
    /// The voters are not yet those that the ring wants.
    #[error("its members are being changed")]
    Changing,
    /// The node should be no member, and still has its copy.
    #[error("a former member still has its copy")]
    Leaving,
}

impl ExactAsk {
    /// The metric's label, and which lane it takes. Heartbeats and votes must not wait behind large values.
    pub fn kind(&self) -> (&'static str, Lane) {
        match self {
            Self::Packet(packet) if packet.is_of_the_log() => ("exact-log", Lane::Data),
            Self::Packet(_) => ("exact-signal", Lane::Control),
            Self::Survey(_) => ("exact-survey", Lane::Control),
            Self::Copy(..) => ("exact-copy", Lane::Background),
            Self::Transact(_) => ("exact-write", Lane::Data),
            Self::Read(_) | Self::ReadStale(_) => ("exact-read", Lane::Data),
            Self::Wait(_) => ("exact-wait", Lane::Data),
        }
    }

    /// The length of the values in it, in bytes.
    pub(super) fn value_bytes(&self) -> usize {
        let of = |action: &KeyAction| match action {
            KeyAction::Put(value, _) => value.body.len(),
            _ => 0,
        };
        match self {
            Self::Packet(packet) => packet.entry_bytes() as usize,
            Self::Transact(it) => it.operations.iter().map(|operation| of(&operation.action)).sum(),
            _ => 0,
        }
    }
}
