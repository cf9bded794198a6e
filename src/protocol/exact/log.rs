//! A member's log, as the crate `raft` reads it.
//!
//! Raft reads synchronously, so the log is kept in memory. For applied entries, memory keeps only the term and the
//! size. Their payloads are read from disk if a lagging member needs them.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};
use serde::{Deserialize, Serialize};

use super::group::{GroupMembers, MemberId};
use super::rows::StateHead;

/// The bytes counted for an entry in addition to its payload.
const ENTRY_OVERHEAD: u64 = 32;

/// Identifies an entry. The log with the greater last position is the more up-to-date one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogPosition {
    /// The term of the leader that made the entry.
    pub term: u64,
    pub index: u64,
}

/// An entry, as it is stored and sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEntry {
    pub at: LogPosition,
    pub payload: LogPayload,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogPayload {
    /// An encoded [`LogCommand`](super::LogCommand). Empty in the first entry of a leader.
    Command(Bytes),
    /// The group has these members from now on.
    Members(GroupMembers),
}

/// A member's persistent Raft state, apart from its entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogHead {
    /// The latest known term.
    pub term: u64,
    /// The candidate that the member voted for in that term.
    pub vote: Option<MemberId>,
    /// The commit index at the time of the last log write.
    pub commit: u64,
    /// The entry just before the first retained one.
    pub base: LogPosition,
}

/// An update of the stored log. It must be written atomically, and fsynced.
#[derive(Debug)]
pub struct LogWrite {
    /// Whether a copied state replaces the current one, which also resets the log.
    pub installs_copy: bool,
    /// The new head.
    pub head: LogHead,
    /// The indexes to delete.
    pub removed: [Range<u64>; 2],
    /// The entries to store.
    pub entries: Vec<LogEntry>,
}

/// The limit on the applied entries that a member retains for lagging members.
#[derive(Clone, Copy, Debug)]
pub struct LogLimit {
    pub entries: u64,
    pub bytes: u64,
}

impl LogLimit {
    /// Keeps nothing.
    pub const NONE: Self = Self { entries: 0, bytes: 0 };
}

#[derive(Debug)]
struct LogSlot {
    term: u64,
    bytes: u64,
}

#[derive(Debug)]
pub struct MemberLog {
    head: LogHead,
    slots: VecDeque<LogSlot>,
    /// The payloads of the entries that are not applied yet.
    payloads: VecDeque<LogPayload>,
    /// The state after the last applied entry.
    state: StateHead,
    applied_bytes: u64,
    unapplied_bytes: u64,
    /// The range of log indexes that will be on disk once the last `LogWrite` completes.
    stored: Range<u64>,
    /// The first index that has changed since the last write.
    changed_from: u64,
    installs_copy: bool,
}

impl LogEntry {
    /// The entry's approximate size.
    pub fn bytes(&self) -> u64 {
        match &self.payload {
            LogPayload::Command(command) => ENTRY_OVERHEAD + command.len() as u64,
            LogPayload::Members(_) => ENTRY_OVERHEAD,
        }
    }

    /// Converts a Raft entry. For a membership change, reads the resulting members from `context`, and drops Raft's own
    /// encoding of the change.
    pub(super) fn from_raft(entry: &Entry) -> Self {
        let payload = match entry.entry_type {
            EntryType::EntryNormal => LogPayload::Command(entry.data.clone()),
            _ => LogPayload::Members(
                postcard::from_bytes(&entry.context).expect("this process encoded the members"),
            ),
        };
        Self { at: LogPosition { term: entry.term, index: entry.index }, payload }
    }

    pub(super) fn into_raft(self) -> Entry {
        let entry = Entry { term: self.at.term, index: self.at.index, ..Entry::default() };
        match self.payload {
            LogPayload::Command(data) => Entry { data, ..entry },
            LogPayload::Members(members) => Entry {
                entry_type: EntryType::EntryConfChangeV2,
                context: members.to_context().into(),
                ..entry
            },
        }
    }
}

impl GroupMembers {
    pub(super) fn to_context(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("plain data always encodes")
    }

    fn to_raft(&self) -> ConfState {
        let raw = |ids: &BTreeSet<MemberId>| ids.iter().map(|id| id.0).collect();
        ConfState {
            voters: raw(&self.voters),
            voters_outgoing: raw(&self.outgoing),
            learners: raw(&self.learners),
            ..ConfState::default()
        }
    }
}

impl StateHead {
    /// Raft's snapshot of this state. It holds no rows, because members copy rows outside of Raft.
    pub(super) fn to_snapshot(&self) -> Snapshot {
        let mut snapshot = Snapshot::default();
        let about = snapshot.mut_metadata();
        about.index = self.applied.index;
        about.term = self.applied.term;
        about.set_conf_state(self.members.to_raft());
        snapshot
    }
}

impl LogHead {
    /// The head of an empty log that continues after `state`.
    pub const fn behind(state: &StateHead) -> Self {
        let base = state.applied;
        Self { term: base.term, vote: None, commit: base.index, base }
    }
}

impl MemberLog {
    /// Creates an empty log. The caller then [restores](Self::restore) the stored entries in order.
    pub fn new(head: LogHead, state: StateHead) -> Self {
        let first = head.base.index + 1;
        Self {
            head: LogHead { commit: head.commit.max(state.applied.index), ..head },
            slots: VecDeque::new(),
            payloads: VecDeque::new(),
            state,
            applied_bytes: 0,
            unapplied_bytes: 0,
            stored: first..first,
            changed_from: first,
            installs_copy: false,
        }
    }

    /// Appends the next stored entry. Returns false if its index does not follow the last one.
    pub fn restore(&mut self, entry: LogEntry) -> bool {
        if entry.at.index != self.last().index + 1 {
            return false;
        }
        let index = entry.at.index;
        let bytes = entry.bytes();
        if index > self.state.applied.index {
            self.unapplied_bytes += bytes;
            self.payloads.push_back(entry.payload);
        } else {
            self.applied_bytes += bytes;
        }
        self.slots.push_back(LogSlot { term: entry.at.term, bytes });
        self.stored.end = index + 1;
        self.changed_from = index + 1;
        true
    }

    /// Whether the restored entries are consistent with the head and the state.
    pub fn is_whole(&self) -> bool {
        self.head.base.index <= self.state.applied.index && self.head.commit <= self.last().index
    }

    /// The last entry.
    pub fn last(&self) -> LogPosition {
        let base = self.head.base;
        let index = base.index + self.slots.len() as u64;
        LogPosition { term: self.slots.back().map_or(base.term, |slot| slot.term), index }
    }

    /// The state after the last applied entry.
    pub const fn state(&self) -> &StateHead {
        &self.state
    }

    /// The entries that are not applied yet, up to an index.
    pub fn unapplied(&self, last: u64) -> impl Iterator<Item = LogEntry> {
        (self.state.applied.index + 1..=last).map(|index| self.entry(index))
    }

    pub(super) const fn unapplied_bytes(&self) -> u64 {
        self.unapplied_bytes
    }

    fn place(&self, index: u64) -> usize {
        (index - self.head.base.index - 1) as usize
    }

    /// The entry at `index`. An applied entry is returned with an empty payload.
    fn entry(&self, index: u64) -> LogEntry {
        let slot = &self.slots[self.place(index)];
        let payload = match index.checked_sub(self.state.applied.index + 1) {
            Some(place) => self.payloads[place as usize].clone(),
            None => LogPayload::Command(Bytes::new()),
        };
        LogEntry { at: LogPosition { term: slot.term, index }, payload }
    }

    /// Appends entries, after truncating the log at the first new index.
    pub(super) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        let replaced = self.slots.drain(self.place(first.index)..);
        self.unapplied_bytes -= replaced.map(|slot| slot.bytes).sum::<u64>();
        self.payloads.truncate((first.index - self.state.applied.index - 1) as usize);
        self.changed_from = self.changed_from.min(first.index);
        for entry in entries.iter().map(LogEntry::from_raft) {
            let term = entry.at.term;
            let bytes = entry.bytes();
            self.unapplied_bytes += bytes;
            self.slots.push_back(LogSlot { term, bytes });
            self.payloads.push_back(entry.payload);
        }
    }

    pub(super) fn set_hard_state(&mut self, hard: &HardState) {
        let vote = (hard.vote != 0).then_some(MemberId(hard.vote));
        self.head = LogHead { term: hard.term, vote, commit: hard.commit, ..self.head };
    }

    /// Resets the log to continue after a copied state.
    pub(super) fn install(&mut self, state: StateHead) {
        *self = Self::new(LogHead { base: state.applied, ..self.head }, state);
        self.installs_copy = true;
    }

    /// Records the state after more entries were applied, and frees their payloads.
    pub(super) fn set_state(&mut self, state: StateHead) {
        for index in self.state.applied.index + 1..=state.applied.index {
            let bytes = self.slots[self.place(index)].bytes;
            self.payloads.pop_front();
            self.unapplied_bytes -= bytes;
            self.applied_bytes += bytes;
        }
        self.state = state;
    }

    /// Drops the oldest applied entries that exceed `limit`, up to index `last`. The next write deletes them from disk.
    pub(super) fn purge(&mut self, limit: LogLimit, last: u64) {
        let applied = self.state.applied.index;
        while self.head.base.index < last.min(applied)
            && (applied - self.head.base.index > limit.entries || self.applied_bytes > limit.bytes)
            && let Some(slot) = self.slots.pop_front()
        {
            self.applied_bytes -= slot.bytes;
            self.head.base = LogPosition { term: slot.term, index: self.head.base.index + 1 };
        }
    }

    /// How many dropped entries are still on the disk.
    pub(super) const fn dropped_on_disk(&self) -> u64 {
        (self.head.base.index + 1).saturating_sub(self.stored.start)
    }

    /// Frees the memory of dropped entries.
    pub(super) fn shrink(&mut self) {
        self.slots.shrink_to_fit();
        self.payloads.shrink_to_fit();
    }

    /// All changes since the last write.
    pub(super) fn take_write(&mut self) -> LogWrite {
        let kept = self.head.base.index + 1..self.last().index + 1;
        let write = LogWrite {
            installs_copy: std::mem::take(&mut self.installs_copy),
            head: self.head,
            removed: [self.stored.start..kept.start, kept.end..self.stored.end],
            entries: (self.changed_from..kept.end).map(|index| self.entry(index)).collect(),
        };
        self.changed_from = kept.end;
        self.stored = kept;
        write
    }
}

impl Storage for MemberLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let LogHead { term, vote, commit, .. } = self.head;
        let vote = vote.map_or(0, |id| id.0);
        let hard = HardState { term, vote, commit, ..HardState::default() };
        Ok(RaftState::new(hard, self.state.members.to_raft()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_bytes: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.head.base.index {
            return Err(StorageError::Compacted.into());
        }
        let max_bytes = max_bytes.into().unwrap_or(u64::MAX);
        let mut bytes = 0;
        let fits = |index: &u64| {
            bytes += self.slots[self.place(*index)].bytes;
            *index == low || bytes <= max_bytes
        };
        Ok((low..high).take_while(fits).map(|index| self.entry(index).into_raft()).collect())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let base = self.head.base;
        if index < base.index {
            Err(StorageError::Compacted.into())
        } else if index == base.index {
            Ok(base.term)
        } else {
            let slot = self.slots.get(self.place(index));
            slot.map(|slot| slot.term).ok_or(StorageError::Unavailable.into())
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.head.base.index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last().index)
    }

    fn snapshot(&self, _at_least: u64, _to: u64) -> raft::Result<Snapshot> {
        Ok(self.state.to_snapshot())
    }
}
