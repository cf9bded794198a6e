//! Peer messages about exact buckets.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{IndexPageEnd, IndexRange};
use crate::Lane;
use starling_protocol::exact::{
    CopyOffer, EraHead, GroupMembers, KeyAction, KeyState, LogPosition, MemberId, Packet,
    SeatReport, Transaction, TransactionOutcome,
};
use starling_protocol::operation::Acks;
use starling_types::{Bucket, Key, KeyRange, Order};

/// A request about a bucket's group, as the sender's cluster state defines it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ExactRequest {
    pub bucket: Bucket,
    pub ask: ExactAsk,
}

/// The kinds of requests about a group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ExactAsk {
    /// A Raft packet for the group member on the receiving node.
    Packet(Packet),
    /// Asks for the receiver's role in the group. If the sender should be a member, it includes its member id, so that
    /// the leader learns the id.
    Survey(Option<MemberId>),
    /// Reads a page of the receiver's state, to be copied to the given member.
    Copy(MemberId, Option<CopyCursor>),
    /// Asks the leader to append a transaction to the log.
    Transact(Transaction),
    /// Reads from the leader, which must be sure that it still has a majority.
    Read(ExactQuery),
    /// Reads from the receiver's state, however stale.
    ReadStale(ExactQuery),
    /// Waits until the receiver's state has a later revision than this one.
    Wait(u64),
    /// Asks the receiver to forward a request to its leader, which the sender can't reach.
    Relay(Relayed),
    /// Like [`Self::Copy`], for a member that has rows of an earlier attempt.
    CopyOver(MemberId, Option<CopyCursor>, HeldRows),
}

/// The rows that a member has already, from the cursor of a copy on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HeldRows {
    /// The hash of each row, with its key.
    pub hashes: Vec<u64>,
    /// The member's next row, before which the page must end.
    pub end: Option<Bytes>,
}

/// A request that a member forwards to the leader, over one hop at most.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Relayed {
    /// As [`ExactAsk::Transact`].
    Transact(Transaction),
    /// As [`ExactAsk::Read`].
    Read(ExactQuery),
}

impl From<Relayed> for ExactAsk {
    fn from(relayed: Relayed) -> Self {
        match relayed {
            Relayed::Transact(transaction) => Self::Transact(transaction),
            Relayed::Read(query) => Self::Read(query),
        }
    }
}

/// The point at which copying the bucket to a member resumes.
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
    pub keys: QueriedKeys,
    /// The maximum number of keys.
    pub limit: u32,
    /// If false, values are returned with empty bodies.
    pub with_bodies: bool,
}

/// The keys that a query reads.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum QueriedKeys {
    /// This key, with or without a value.
    One(Key),
    /// The keys with values in a range, all at one moment.
    Range(KeyRange, Order),
    /// The keys with a prefix that have changed after a revision, in the order of their changes.
    Changed(u64, Bytes),
    /// These keys, all at one moment. The page is cut short if their values are too large.
    Each(Vec<Key>),
    /// The keys at some positions of an index, all at one moment.
    Indexed(IndexRange),
    /// Counts those keys. The page has only keys whose values have expired, for the leader to remove.
    Counted(IndexRange),
}

/// The result of a query.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ExactPage {
    pub keys: Vec<(Key, KeyState)>,
    /// Whether the query has further keys.
    pub has_more: bool,
    /// No key in the page has a later revision than this. In a query for changes, the feed was read up to this
    /// revision.
    pub read_to: u64,
    /// A revision that the member had applied before it read.
    pub revision: u64,
    /// In a query for changes: the feed still has every deletion after this revision. Earlier deletions may be missing.
    pub complete_after: u64,
    /// Set for an index query. Serialized separately, in [`ExactAnswer::Indexed`].
    #[serde(skip)]
    pub index_end: Option<IndexPageEnd>,
}

/// The response to a request about a group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ExactAnswer {
    /// An acknowledgement without data.
    Taken,
    /// To [`ExactAsk::Survey`]; `None` from a node that has no part in the group.
    Seat(Option<SeatReport>),
    /// To [`ExactAsk::Copy`]: stored rows, with the group's prefix removed from their keys, and the cursor of the next
    /// page.
    Rows(Vec<(Bytes, Bytes)>, Option<CopyCursor>),
    /// To [`ExactAsk::Transact`].
    Ended(TransactionOutcome),
    /// To a read.
    Found(ExactPage),
    /// This node can't serve the request now. Retry at the leader, if one is named, or at another member.
    Elsewhere(Option<MemberId>),
    /// The transaction is in this node's log, and may or may not be committed. Ask again.
    Undecided,
    /// Nothing was done: the bucket takes no writes while `exact` or `group_by` is being changed.
    Closed,
    /// Nothing was done: the leader's disk is nearly full, or too many of the others are.
    DiskFull,
    /// Takes the place of [`Self::Ended`], and says how many disks have the transaction.
    Stored(TransactionOutcome, Acks),
    /// Takes the place of a leader's [`Self::Found`], and says how many voters have confirmed it.
    Confirmed(ExactPage, Acks),
    /// Nothing was done: too few members have a copy of the bucket to store a write safely.
    TooFewCopies(Acks),
    /// Takes the place of [`Self::Seat`] if the node's data has eras ([`EraHead`]), which that variant can't carry.
    SeatWithEras(SeatReport, EraHead),
    /// Takes the place of [`Self::Confirmed`] for a query of an index.
    Indexed(ExactPage, IndexPageEnd),
    /// To [`ExactAsk::CopyOver`]: the rows of the page that the member lacks, whether each of its own rows is in the page, and
    /// the cursor of the next page.
    OtherRows(Vec<(Bytes, Bytes)>, Vec<bool>, Option<CopyCursor>),
}

impl ExactAnswer {
    /// The response to a survey.
    pub fn of_seat(report: Option<SeatReport>) -> Self {
        let era = report.as_ref().and_then(|it| it.held.as_ref()?.head.era.clone());
        match (report, era) {
            (Some(report), Some(era)) => Self::SeatWithEras(report, era),
            (report, _) => Self::Seat(report),
        }
    }

    /// A leader's response to a read.
    pub fn of_read(mut page: ExactPage, acks: Acks) -> Self {
        match page.index_end.take() {
            Some(end) => Self::Indexed(page, end),
            None => Self::Confirmed(page, acks),
        }
    }

    /// The page in a response to a read; `None` for any other response.
    pub fn into_page(self) -> Option<ExactPage> {
        match self {
            Self::Found(page) | Self::Confirmed(page, _) => Some(page),
            Self::Indexed(page, end) => Some(ExactPage { index_end: Some(end), ..page }),
            _ => None,
        }
    }

    /// The report in a response to a survey; `None` for any other response.
    pub fn into_seat(self) -> Option<Option<SeatReport>> {
        match self {
            Self::Seat(report) => Some(report),
            Self::SeatWithEras(mut report, era) => {
                report.held.as_mut()?.head.era = Some(era);
                Some(Some(report))
            }
            _ => None,
        }
    }
}

impl ExactPage {
    /// The memory that the page takes until it is sent.
    pub fn memory_bytes(&self) -> usize {
        self.keys.iter().map(|(key, state)| key.memory_bytes() + state.memory_bytes()).sum()
    }
}

/// A running member's report on its group, for the cluster's status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberReport {
    pub bucket: Bucket,
    /// The group's generation that the member belongs to. A new one begins when the group is founded again after losing
    /// its majority.
    pub generation: u32,
    pub id: MemberId,
    /// The last entry that the member has applied.
    pub applied: LogPosition,
    /// The members as of that entry.
    pub members: GroupMembers,
    /// From a leader: the members that have not caught up.
    pub lagging: BTreeSet<MemberId>,
    /// From a leader: it refuses writes, because too few members have the bucket.
    pub lacks_copies: bool,
    /// The member's committed writes differ from the leader's.
    pub differs: bool,
    /// The surviving copies of the bucket, if an operator has to choose which one to continue from.
    pub offers: Vec<CopyOffer>,
}

/// A problem or pending work that a node reports about a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ExactTrouble {
    /// The group has lost its majority, or its members differ. An operator has to accept that writes may be lost.
    #[error("most of its copies are lost, damaged or old")]
    Lost,
    /// The node knows no leader.
    #[error("one of its nodes knows no leader")]
    NoLeader,
    /// The node should be a member, and has no state yet.
    #[error("it is being copied")]
    Joining,
    /// The voters do not match the ring yet.
    #[error("its members are being changed")]
    Changing,
    /// The node should no longer be a member, but still has its copy.
    #[error("a former member still has its copy")]
    Leaving,
}

impl ExactAsk {
    /// The request's metrics label and lane. Heartbeats and votes must not wait behind large values.
    pub fn kind(&self) -> (&'static str, Lane) {
        match self {
            Self::Packet(packet) if packet.is_of_the_log() => ("exact-log", Lane::Data),
            Self::Packet(_) => ("exact-signal", Lane::Control),
            Self::Survey(_) => ("exact-survey", Lane::Control),
            Self::Copy(..) | Self::CopyOver(..) => ("exact-copy", Lane::Background),
            Self::Transact(_) => ("exact-write", Lane::Data),
            Self::Read(_) | Self::ReadStale(_) => ("exact-read", Lane::Data),
            Self::Wait(_) => ("exact-wait", Lane::Data),
            Self::Relay(_) => ("exact-relay", Lane::Data),
        }
    }

    /// Wraps a transaction or a leader read for forwarding to the leader. `None` for other requests.
    pub fn relayed(&self) -> Option<Self> {
        match self {
            Self::Transact(transaction) => {
                Some(Self::Relay(Relayed::Transact(transaction.clone())))
            }
            Self::Read(query) => Some(Self::Relay(Relayed::Read(query.clone()))),
            _ => None,
        }
    }

    /// The total size of the request's values.
    pub fn value_bytes(&self) -> usize {
        let of = |action: &KeyAction| match action {
            KeyAction::Put(value, _) => value.body.len(),
            KeyAction::Edit { source, .. } => source.len(),
            _ => 0,
        };
        match self {
            Self::Packet(packet) => packet.entry_bytes() as usize,
            Self::Transact(it) | Self::Relay(Relayed::Transact(it)) => {
                it.operations.iter().map(|operation| of(&operation.action)).sum()
            }
            _ => 0,
        }
    }
}
