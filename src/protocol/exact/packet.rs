//! The messages between the members of a group. The encoding is our own, so it does not change with the crate `raft`.

use std::ops::Range;

use bytes::Bytes;
use raft::eraftpb::{Message, MessageType};
use serde::{Deserialize, Serialize};

use super::era::EraTrail;
use super::group::MemberId;
use super::log::{LogEntry, LogPosition};

/// The Raft message types that are sent over the network. A packet stores an index into this list, so only append to
/// it.
const KINDS: [MessageType; 10] = [
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgSnapshot,
    MessageType::MsgTimeoutNow,
];

/// A message from one member to another. It may be lost, late, or arrive twice.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Packet {
    pub from: MemberId,
    pub to: MemberId,
    pub body: PacketBody,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum PacketBody {
    /// One of Raft's messages.
    Raft(RaftMessage),
    /// The leader is idle, and its log ends at this position. A member stops ticking if its own log ends there too and
    /// is fully applied.
    Sleep(LogPosition),
    /// The group has work, or the sender can't sleep yet.
    Wake,
    /// The eras of the leader's state, and the index up to which all members have its log. Since feature level 3.
    Summary(EraTrail, u64),
}

/// The fields of Raft's message, with the same meanings.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RaftMessage {
    kind: u8,
    term: u64,
    /// In a snapshot's message: the last entry of the snapshot.
    log: LogPosition,
    commit: LogPosition,
    entries: Vec<LogEntry>,
    /// Set for a rejection. Holds Raft's `reject_hint`.
    reject: Option<u64>,
    context: Bytes,
}

impl Packet {
    /// Converts a Raft message. Also returns the indexes of the leading entries that must be read from disk.
    pub(super) fn from_raft(message: Message, applied: u64) -> Option<(Self, Range<u64>)> {
        let kind = KINDS.iter().position(|kind| *kind == message.msg_type)? as u8;
        let log = match message.snapshot.as_ref().map(|snapshot| snapshot.get_metadata()) {
            Some(snapshot) => LogPosition { term: snapshot.term, index: snapshot.index },
            None => LogPosition { term: message.log_term, index: message.index },
        };
        let stored = message.entries.iter().take_while(|entry| entry.index <= applied).count();
        let body = PacketBody::Raft(RaftMessage {
            kind,
            term: message.term,
            log,
            commit: LogPosition { term: message.commit_term, index: message.commit },
            entries: message.entries.iter().skip(stored).map(LogEntry::from_raft).collect(),
            reject: message.reject.then_some(message.reject_hint),
            context: message.context,
        });
        let packet = Self { from: MemberId(message.from), to: MemberId(message.to), body };
        Some((packet, log.index + 1..log.index + 1 + stored as u64))
    }

    /// Puts the entries from the disk before the others.
    pub fn prepend(&mut self, stored: Vec<LogEntry>) {
        if let PacketBody::Raft(message) = &mut self.body {
            message.entries.splice(..0, stored);
        }
    }

    /// The total size of the packet's entries.
    pub fn entry_bytes(&self) -> u64 {
        let PacketBody::Raft(message) = &self.body else { return 0 };
        message.entries.iter().map(LogEntry::bytes).sum()
    }

    /// Whether the packet belongs to log replication. All other packets may overtake these.
    pub fn is_of_the_log(&self) -> bool {
        let PacketBody::Raft(message) = &self.body else { return false };
        matches!(message.kind(), Some(MessageType::MsgAppend | MessageType::MsgAppendResponse))
    }
}

impl RaftMessage {
    fn kind(&self) -> Option<MessageType> {
        KINDS.get(usize::from(self.kind)).copied()
    }

    /// Returns `None` for an invalid message, which could make Raft panic.
    pub(super) fn into_raft(self, from: MemberId, to: MemberId) -> Option<Message> {
        let is_at = |(index, entry): (u64, &LogEntry)| entry.at.index == index;
        let is_in_order = (self.log.index.checked_add(1)?..).zip(&self.entries).all(is_at);
        (is_in_order && self.term > 0).then_some(())?;
        Some(Message {
            msg_type: self.kind()?,
            from: from.0,
            to: to.0,
            term: self.term,
            log_term: self.log.term,
            index: self.log.index,
            commit: self.commit.index,
            commit_term: self.commit.term,
            reject: self.reject.is_some(),
            reject_hint: self.reject.unwrap_or_default(),
            context: self.context,
            entries: self.entries.into_iter().map(LogEntry::into_raft).collect(),
            ..Message::default()
        })
    }
}
