//! One member of a group. Wraps the crate `raft`, and guards against its panics and against data loss.
//!
//! The caller feeds in packets, ticks and completed disk writes. It then collects the resulting work: the
//! [effects](GroupMember::take_effects), the next log [write](GroupMember::take_write), and the [committed
//! entries](GroupMember::committed). Only one write is in flight at a time, so a failed write leaves no gap.

use std::ops::Range;

use bytes::Bytes;
use raft::eraftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, Entry, Message,
    MessageType,
};
use raft::{Config, RawNode, SnapshotStatus, StateRole, Storage};

use super::group::{GroupMembers, MemberId};
use super::log::{LogEntry, LogLimit, LogPosition, LogWrite, MemberLog};
use super::packet::{Packet, PacketBody};
use super::rows::StateHead;
use super::steering::{SteeringStep, WantedMembers};

/// The time between two ticks, in ms.
pub const TICK_MS: u64 = 20;

const HEARTBEAT_TICKS: usize = 5;

/// The shortest election timeout. The voters' timeouts are staggered, two ticks apart.
const ELECTION_TICKS: usize = 10;

/// Each failed election lengthens the timeout, up to this many ticks. Slow networks and disks need the backoff.
const LONGEST_ELECTION_TICKS: usize = 100;

/// Entries of this size keep a node's processors busy for so long that heartbeats are late.
const LARGE_BYTES: u64 = 4 << 20;

/// For this many ticks after large entries, the election timeout is three times as long.
const PATIENT_TICKS: usize = 250;

/// A group sleeps after this many ticks without work.
const SLEEP_TICKS: usize = 15;

/// The interval at which a leader sends `PacketBody::Summary`, unless the group sleeps.
const SUMMARY_TICKS: usize = 10;

/// Before sleeping, a member deletes obsolete log entries from its disk if there are at least this many. Otherwise it
/// would have to read them all after a restart.
const WORTH_DELETING: u64 = 1_000;

/// The interval at which the commit index is sampled. A member counts as caught up if it has reached the second-to-last
/// sample.
const CAUGHT_UP_TICKS: usize = 50;

/// A leader rejects commands while its unapplied entries exceed this size. A follower's limit is twice as high.
const BACKLOG_BYTES: u64 = 32 << 20;

/// An action for the member's caller to perform.
#[derive(Debug)]
pub enum MemberEffect {
    /// Send this packet, after [prepending](Packet::prepend) the stored entries with these indexes.
    Send(Packet, Range<u64>),
    /// A majority has confirmed the leader. The reads that waited for this confirmation may be answered once `index` is
    /// applied.
    Confirmed {
        /// The number that was passed to [`GroupMember::confirm`].
        round: u64,
        /// Covers all writes that completed before the round began.
        index: u64,
    },
    /// The leader no longer has the entries that this member needs. Copy the state from the leader, whose id is given,
    /// and call [`GroupMember::install`].
    Copy(MemberId),
    /// This member lacks entries that it had acknowledged to the leader. Its id must not be used again.
    Forgotten,
    /// This member's committed entries differ from the leader's. It keeps its copy, and stops participating.
    Differs,
}

/// Raft output that is waiting for a log write, including the messages that may be sent only afterwards.
#[derive(Debug, Default)]
struct Unwritten {
    /// The number of the last `Ready`; 0 if there was none.
    number: u64,
    messages: Vec<Message>,
    needs_sync: bool,
    has_vote: bool,
    /// The last index of the copied state that this write installs.
    installs: Option<u64>,
}

pub struct GroupMember {
    id: MemberId,
    raw: RawNode<MemberLog>,
    effects: Vec<MemberEffect>,
    writing: Option<Unwritten>,
    unwritten: Unwritten,
    /// The last index that is committed and on this member's disk.
    committed: u64,
    /// The term and the vote in Raft's latest `HardState`.
    vote: (u64, u64),
    /// The leader's last snapshot message, which tells this member to copy the leader's state.
    copy_asked: Option<Message>,
    is_asleep: bool,
    differs: bool,
    quiet_ticks: usize,
    /// How many of the [`PATIENT_TICKS`] are left.
    patient_ticks: usize,
    /// How many ticks this member waited for votes when it was last a candidate.
    vote_ticks: usize,
    /// How many ticks ago a leader was known.
    leaderless_ticks: usize,
    /// The last two samples of the commit index, older first. A member that has reached the older one has caught up.
    marks: [u64; 2],
    ticks: usize,
}

impl GroupMember {
    /// Creates a member. Its log must be consistent: see [`MemberLog::is_whole`].
    pub fn new(id: MemberId, log: MemberLog) -> Self {
        let applied = log.state().applied.index;
        let config = Config {
            id: id.0,
            applied,
            heartbeat_tick: HEARTBEAT_TICKS,
            // A member ignores candidates during the leader's lease, so the lease must end before the first election.
            election_tick: ELECTION_TICKS - 1,
            min_election_tick: ELECTION_TICKS,
            max_election_tick: LONGEST_ELECTION_TICKS + 1,
            max_size_per_msg: 1 << 20,
            max_inflight_msgs: 32,
            check_quorum: true,
            pre_vote: true,
            skip_bcast_commit: true,
            ..Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = RawNode::new(&config, log, &logger).expect("the settings are valid");
        let mut member = Self {
            id,
            vote: (raw.raft.term, raw.raft.vote),
            raw,
            effects: Vec::new(),
            writing: None,
            unwritten: Unwritten::default(),
            committed: applied,
            copy_asked: None,
            is_asleep: false,
            differs: false,
            quiet_ticks: 0,
            patient_ticks: 0,
            vote_ticks: 0,
            leaderless_ticks: 0,
            marks: [applied; 2],
            ticks: 0,
        };
        member.pump(None);
        member
    }

    /// The member's log and applied state.
    pub fn log(&self) -> &MemberLog {
        self.raw.store()
    }

    /// The leader, as far as this member knows.
    pub fn leader(&self) -> Option<MemberId> {
        Some(MemberId(self.raw.raft.leader_id)).filter(|id| id.0 != 0)
    }

    /// The current term, if this member is the leader.
    pub fn leads(&self) -> Option<u64> {
        (self.raw.raft.state == StateRole::Leader).then_some(self.raw.raft.term)
    }

    /// Whether the member needs no ticks.
    pub const fn is_asleep(&self) -> bool {
        self.is_asleep || self.differs
    }

    /// Whether the member's committed entries differ from the leader's.
    pub const fn differs(&self) -> bool {
        self.differs
    }

    /// The last index that a leader knows to be on a member's disk.
    pub fn matched(&self, id: MemberId) -> u64 {
        self.raw.raft.prs().get(id.0).map_or(0, |progress| progress.matched)
    }

    /// On a leader: whether a member has all entries that were committed a second or two ago.
    pub fn has_caught_up(&self, id: MemberId) -> bool {
        id == self.id || self.matched(id) >= self.marks[0].max(1)
    }

    /// On a leader: the number of disks known to have an entry, including those of learners.
    pub fn copies_of(&self, index: u64) -> u8 {
        let members = self.log().state().members.all().into_iter();
        let mut disks: Vec<_> =
            members.filter(|id| self.matched(*id) >= index).map(MemberId::disk).collect();
        disks.dedup();
        disks.len() as u8
    }

    /// Whether a leader has heard from a member lately.
    fn is_active(&self, id: MemberId) -> bool {
        id == self.id || self.raw.raft.prs().get(id.0).is_some_and(|it| it.recent_active)
    }

    /// Returns the effects that have accumulated since the last call.
    pub fn take_effects(&mut self) -> Vec<MemberEffect> {
        std::mem::take(&mut self.effects)
    }

    /// Advances time by [`TICK_MS`].
    pub fn tick(&mut self) {
        if self.is_asleep() || self.must_not_stand() {
            return;
        }
        self.patient_ticks = self.patient_ticks.saturating_sub(1);
        if !self.ticks.is_multiple_of(self.timeout_factor()) {
            self.raw.raft.election_elapsed = self.raw.raft.election_elapsed.saturating_sub(1);
        }
        self.raw.tick();
        // Forget a silent leader. Raft does that only when the member stands for election, which a learner never does.
        if self.leads().is_none() && self.raw.raft.election_elapsed > LONGEST_ELECTION_TICKS {
            self.raw.raft.leader_id = 0;
        }
        self.quiet_ticks += 1;
        self.ticks += 1;
        if self.ticks.is_multiple_of(CAUGHT_UP_TICKS) {
            self.marks = [self.marks[1], self.raw.raft.raft_log.committed];
        }
        self.leaderless_ticks = if self.leader().is_some() { 0 } else { self.leaderless_ticks + 1 };
        // Check midway between heartbeats, when the responses to the last one have arrived.
        let is_between = self.raw.raft.heartbeat_elapsed() == HEARTBEAT_TICKS / 2;
        if self.quiet_ticks > SLEEP_TICKS && is_between && self.may_send_to_sleep() {
            self.send_summary();
            self.send_to_all(&PacketBody::Sleep(self.log().last()));
            self.fall_asleep();
        } else if self.leads().is_some() && self.ticks.is_multiple_of(SUMMARY_TICKS) {
            self.send_summary();
        }
        self.pump(None);
    }

    /// How many times as long as usual Raft's election timeout is. A leader steps down if no majority responds within
    /// that timeout, so it must exceed a round trip. The leader's election has measured one.
    fn timeout_factor(&self) -> usize {
        let for_entries = if self.patient_ticks > 0 { 3 } else { 1 };
        let round_trip = self.leads().map_or(0, |_| self.vote_ticks);
        for_entries.max(1 + 2 * round_trip / ELECTION_TICKS)
    }

    /// Sends this leader's recent eras to the other members, so that they can detect a diverged state. Also drops the
    /// log entries that all members have.
    fn send_summary(&mut self) {
        let state = self.log().state();
        let matched = state.members.all().into_iter().map(|id| self.matched(id));
        let shared = matched.min().unwrap_or_default();
        // Send no summary before the first era, because some member may still run a release that can't decode it.
        if state.era.is_some() {
            self.send_to_all(&PacketBody::Summary(state.trail(), shared));
        }
        self.purge(LogLimit::NONE, shared);
    }

    fn fall_asleep(&mut self) {
        self.is_asleep = true;
        self.unwritten.needs_sync |= self.log().dropped_on_disk() >= WORTH_DELETING;
        self.raw.mut_store().shrink();
    }

    /// Withdraws from the group, because this node's committed entries differ from the leader's. The entries are kept.
    pub fn stand_apart(&mut self) {
        if std::mem::replace(&mut self.differs, true) {
            return;
        }
        let term = self.raw.raft.term;
        self.raw.raft.become_follower(term, 0);
        self.effects.push(MemberEffect::Differs);
    }

    /// Whether a message disagrees with this member about the Raft term of a committed entry. Raft does not check this,
    /// because it assumes that disks are never rolled back.
    fn contradicts_committed(&self, message: &Message) -> bool {
        let log = &self.raw.raft.raft_log;
        let entries = message.entries.iter().map(|entry| (entry.index, entry.term));
        let mut named = [(message.index, message.log_term)].into_iter().chain(entries);
        named.any(|(index, term)| {
            index <= log.committed && Storage::term(self.log(), index).is_ok_and(|own| own != term)
        })
    }

    /// Whether an election must wait. Raft panics if one starts while a copy is being installed, or while a sole voter
    /// has unwritten entries. Also, a candidate sends no requests until its own vote is on disk, so it should not time
    /// out before then.
    fn must_not_stand(&self) -> bool {
        let members = &self.log().state().members;
        let is_alone = members.voters.union(&members.outgoing).all(|id| *id == self.id);
        let holds_back =
            |it: &Unwritten| it.installs.is_some() || it.has_vote || (is_alone && it.needs_sync);
        self.leads().is_none() && self.writing.iter().chain([&self.unwritten]).any(holds_back)
    }

    fn is_idle(&self) -> bool {
        let is_written = self.writing.is_none() && !self.unwritten.needs_sync;
        is_written && self.log().state().applied == self.log().last()
    }

    /// Whether this member is the leader and may put the group to sleep. A member that is down does not keep the group
    /// awake: when it returns, its vote requests wake the others.
    fn may_send_to_sleep(&self) -> bool {
        let raft = &self.raw.raft;
        let last = self.log().last().index;
        self.leads().is_some()
            && self.is_idle()
            && raft.lead_transferee.is_none()
            && raft.pending_read_count() == 0
            && raft.prs().iter().all(|(_, it)| it.matched == last || !it.recent_active)
    }

    fn send_to(&mut self, to: MemberId, body: PacketBody) {
        self.effects.push(MemberEffect::Send(Packet { from: self.id, to, body }, 0..0));
    }

    fn send_to_all(&mut self, body: &PacketBody) {
        let others = self.log().state().members.all();
        let id = self.id;
        others.into_iter().filter(|to| *to != id).for_each(|to| self.send_to(to, body.clone()));
    }

    /// Wakes the group, so that all members tick again.
    pub fn wake(&mut self) {
        if self.is_asleep && !self.differs {
            self.send_to_all(&PacketBody::Wake);
        }
        self.wake_alone();
    }

    fn wake_alone(&mut self) {
        self.quiet_ticks = 0;
        if std::mem::take(&mut self.is_asleep) {
            self.raw.ping();
            self.pump(None);
        }
    }

    /// Handles an incoming packet.
    pub fn receive(&mut self, Packet { from, to, body }: Packet) {
        match body {
            _ if to != self.id || self.differs => {}
            PacketBody::Summary(trail, _) if trail.contradicts(&self.log().state().trail()) => {
                self.stand_apart();
            }
            PacketBody::Summary(_, shared) => self.purge(LogLimit::NONE, shared),
            PacketBody::Wake => self.wake_alone(),
            PacketBody::Sleep(last) => {
                if self.leader() == Some(from) && self.log().last() == last && self.is_idle() {
                    self.fall_asleep();
                } else {
                    self.send_to(from, PacketBody::Wake);
                }
            }
            PacketBody::Raft(message) => {
                if let Some(message) = message.into_raft(from, to) {
                    self.step(message);
                }
            }
        }
    }

    fn step(&mut self, mut message: Message) {
        use MessageType::{
            MsgAppend, MsgHeartbeat, MsgHeartbeatResponse, MsgSnapshot, MsgTimeoutNow,
        };
        let kind = message.msg_type;
        let from = MemberId(message.from);
        let log = self.raw.store();
        // A removed member requests votes until its node notices the removal. Those requests must not wake the group.
        if kind != MsgHeartbeatResponse && log.state().members.contains(from) {
            self.is_asleep = false;
            self.quiet_ticks = if kind == MsgHeartbeat { self.quiet_ticks } else { 0 };
        }
        let raft = &self.raw.raft;
        let is_applying = self.committed > log.state().applied.index;
        let is_busy = is_applying || self.unwritten.needs_sync;
        match kind {
            MsgHeartbeat if message.term >= raft.term && message.commit > log.last().index => {
                return self.effects.push(MemberEffect::Forgotten);
            }
            MsgAppend | MsgSnapshot
                if self.contradicts_committed(&message) && message.term >= raft.term =>
            {
                return self.stand_apart();
            }
            MsgAppend if is_busy && log.unapplied_bytes() > 2 * BACKLOG_BYTES => return,
            MsgTimeoutNow if self.must_not_stand() => return,
            MsgSnapshot => {
                let at = LogPosition { term: message.log_term, index: message.index };
                let has_it = at.index < raft.raft_log.committed
                    || raft.raft_log.match_term(at.index, at.term);
                if message.term >= raft.term && !has_it {
                    self.copy_asked = Some(message);
                    return self.effects.push(MemberEffect::Copy(from));
                }
                // Raft installs nothing here; it only responds with this member's progress.
                message
                    .set_snapshot(StateHead { applied: at, ..log.state().clone() }.to_snapshot());
            }
            _ => {}
        }
        // Ignore the error: Raft refuses responses from members that were removed.
        drop(self.raw.step(message));
        self.pump(None);
    }

    /// Offers a copied state. Must not be called while entries are being applied. Returns true if the next write will
    /// install the copy, and false if it is rejected, for example because the member has caught up meanwhile.
    pub fn install(&mut self, copied: StateHead) -> bool {
        let Some(mut message) = self.copy_asked.take() else { return false };
        if self.differs || copied.trail().contradicts(&self.log().state().trail()) {
            self.stand_apart();
            return false;
        }
        message.set_snapshot(copied.to_snapshot());
        drop(self.raw.step(message));
        let is_taken = self.raw.snap().is_some();
        self.pump(Some(copied));
        is_taken
    }

    /// Whether a copied state was accepted and is not on disk yet.
    pub fn is_installing(&self) -> bool {
        self.writing.iter().chain([&self.unwritten]).any(|it| it.installs.is_some())
    }

    /// Appends encoded commands to a leader's log. Returns the position of the first one; `None` if none was appended.
    pub fn propose(&mut self, commands: Vec<Bytes>) -> Option<LogPosition> {
        self.wake();
        // On a follower, Raft would forward the commands to the leader, and their outcome would be lost.
        let term = self.leads().filter(|_| self.log().unapplied_bytes() <= BACKLOG_BYTES)?;
        let first = LogPosition { term, index: self.log().last().index + 1 };
        let entries = commands.into_iter().map(|data| Entry { data, ..Entry::default() }).collect();
        let msg_type = MessageType::MsgPropose;
        let from = self.id.0;
        self.raw.raft.step(Message { msg_type, from, entries, ..Message::default() }).ok()?;
        self.pump(None);
        Some(first)
    }

    /// Starts a read-index round, in which a leader confirms its majority. Returns false unless this member is the
    /// leader and has committed an entry in its term. Before that, Raft would drop the request silently.
    pub fn confirm(&mut self, round: u64) -> bool {
        let is_able = self.leads().is_some() && self.raw.raft.commit_to_current_term();
        if is_able {
            self.raw.read_index(round.to_be_bytes().to_vec());
            self.pump(None);
        }
        is_able
    }

    /// Transfers leadership to a voter that has stored the whole log, if there is one.
    pub fn hand_over(&mut self) {
        let last = self.log().last().index;
        let others = self.log().state().members.voters.iter().filter(|id| **id != self.id);
        let ready = others.filter(|id| self.matched(**id) == last);
        let successor = ready.max_by_key(|id| self.is_active(**id)).copied();
        if let Some(successor) = successor.filter(|_| self.leads().is_some()) {
            self.wake();
            self.raw.transfer_leader(successor.0);
            self.pump(None);
        }
    }

    /// Transfers leadership to the most advanced of the active voters that are `able`, once it has the whole log. Behind
    /// slow links, no voter would have that while the leader takes commands.
    pub fn step_aside(&mut self, able: impl Fn(MemberId) -> bool) {
        if self.leads().is_none() || self.raw.raft.lead_transferee.is_some() {
            return;
        }
        let others = self.log().state().members.voters.iter().copied().filter(|id| *id != self.id);
        let ready = others.filter(|id| able(*id) && self.is_active(*id) && self.has_caught_up(*id));
        if let Some(successor) = ready.max_by_key(|id| self.matched(*id)) {
            self.wake();
            self.raw.transfer_leader(successor.0);
            self.pump(None);
        }
    }

    /// On a leader: takes the next step towards the membership that the ring prescribes.
    pub fn steer(&mut self, wanted: &WantedMembers, applicants: &[MemberId]) {
        let raft = &self.raw.raft;
        // Wait until Raft can accept a membership change. If a change came too early, Raft would silently replace it
        // with an empty entry.
        let is_free = !raft.has_pending_conf() && raft.lead_transferee.is_none();
        if self.leads().is_none() || !is_free || !raft.commit_to_current_term() {
            return;
        }
        let has_caught_up = |id: MemberId| self.is_active(id) && self.has_caught_up(id);
        let members = &self.log().state().members;
        match wanted.next_step(members, self.id, applicants, has_caught_up) {
            None => {}
            Some(SteeringStep::Change(next)) => {
                let change = change_between(members, &next);
                self.wake();
                drop(self.raw.propose_conf_change(next.to_context(), change));
            }
            // Transfer leadership first, because Raft panics if a leader removes itself.
            Some(SteeringStep::HandOver) => {
                let best = members.voters.iter().max_by_key(|id| self.matched(**id)).copied();
                self.wake();
                best.inspect(|successor| self.raw.transfer_leader(successor.0));
            }
        }
        self.pump(None);
    }

    /// The next log write, unless one is in flight. Call [`Self::written`] when it completes.
    pub fn take_write(&mut self) -> Option<LogWrite> {
        if self.writing.is_some() || !self.unwritten.needs_sync {
            return None;
        }
        if self.log().unapplied_bytes() >= LARGE_BYTES {
            self.patient_ticks = PATIENT_TICKS;
        }
        self.writing = Some(std::mem::take(&mut self.unwritten));
        Some(self.raw.mut_store().take_write())
    }

    /// Reports that the last write is fsynced.
    pub fn written(&mut self) {
        if let Some(written) = self.writing.take() {
            self.release(written);
        }
        self.pump(None);
    }

    fn release(&mut self, written: Unwritten) {
        self.raw.on_persist_ready(written.number);
        if let Some(index) = written.installs {
            self.raw.advance_apply_to(index);
        }
        // One fsync may cover many appends. The last acknowledgement says it all, and lets the leader apply them at once.
        let mut messages = written.messages.into_iter().peekable();
        while let Some(message) = messages.next() {
            if !messages.peek().is_some_and(|next| acknowledges_more(next, &message)) {
                self.send(message);
            }
        }
    }

    /// The entries to apply next. Call [`Self::applied`] after applying them, and also after each membership change
    /// among them.
    pub fn committed(&self) -> impl Iterator<Item = LogEntry> {
        self.log().unapplied(self.committed)
    }

    /// Reports that the state with this head is stored. After a membership change it must also be fsynced, or a restart
    /// would revert to the old members.
    pub fn applied(&mut self, state: StateHead) {
        let index = state.applied.index;
        let before = &self.log().state().members;
        let change = (*before != state.members).then(|| change_between(before, &state.members));
        let is_removed = !state.members.votes(self.id);
        self.raw.mut_store().set_state(state);
        if let Some(change) = change {
            self.raw
                .apply_conf_change(&change)
                .expect("the leader derived it from the same members");
            if is_removed && self.leads().is_some() {
                let term = self.raw.raft.term;
                self.raw.raft.become_follower(term, 0);
            }
        }
        self.raw.advance_apply_to(index);
        self.pump(None);
    }

    /// Drops applied entries that exceed `limit`, up to index `last`.
    pub fn purge(&mut self, limit: LogLimit, last: u64) {
        self.raw.mut_store().purge(limit, last);
    }

    fn send(&mut self, message: Message) {
        if message.msg_type == MessageType::MsgSnapshot {
            // Report the snapshot as sent, because the receiver fetches the state outside of Raft. Raft repeats this
            // message after each heartbeat until the receiver has caught up.
            self.raw.report_snapshot(message.to, SnapshotStatus::Finish);
        }
        let packet = Packet::from_raft(message, self.log().state().applied.index);
        self.effects.extend(packet.map(|(packet, stored)| MemberEffect::Send(packet, stored)));
    }

    /// Drains Raft's ready output. `copied` is the head of a state that Raft may have accepted as a snapshot.
    fn pump(&mut self, mut copied: Option<StateHead>) {
        loop {
            if self.raw.has_ready() {
                self.take_ready(copied.take());
            } else if self.writing.is_none()
                && !self.unwritten.needs_sync
                && self.unwritten.number > 0
            {
                let needs_no_write = std::mem::take(&mut self.unwritten);
                self.release(needs_no_write);
            } else {
                break;
            }
        }
        if self.raw.raft.state == StateRole::Candidate {
            self.vote_ticks = self.raw.raft.election_elapsed;
        }
        self.line_up();
    }

    fn take_ready(&mut self, copied: Option<StateHead>) {
        let mut ready = self.raw.ready();
        if let Some(copied) = copied.filter(|_| !ready.snapshot().is_empty()) {
            self.committed = copied.applied.index;
            self.unwritten.installs = Some(self.committed);
            self.raw.mut_store().install(copied);
        }
        self.raw.mut_store().append(ready.entries());
        if let Some(hard) = ready.hs() {
            self.raw.mut_store().set_hard_state(hard);
            let vote = (hard.term, hard.vote);
            self.unwritten.has_vote |= std::mem::replace(&mut self.vote, vote) != vote;
        }
        self.unwritten.number = ready.number();
        self.unwritten.needs_sync |= ready.must_sync();
        if let Some(last) = ready.take_committed_entries().last() {
            self.committed = last.index;
        }
        for read in ready.take_read_states() {
            let round = read.request_ctx.first_chunk().map_or(0, |it| u64::from_be_bytes(*it));
            self.effects.push(MemberEffect::Confirmed { round, index: read.index });
        }
        let messages = ready.take_messages().into_iter().map(|message| (true, message));
        // A heartbeat response promises nothing about the log, so it must not wait for a slow disk.
        let needs_no_log = |it: &Message| it.msg_type == MessageType::MsgHeartbeatResponse;
        let later = ready.take_persisted_messages().into_iter();
        let later = later.map(|message| (needs_no_log(&message), message));
        self.raw.advance_append_async(ready);
        // A sole voter becomes leader before its vote is on disk, so even a leader's messages must wait for that write.
        let is_vote_stored = self.writing.iter().chain([&self.unwritten]).all(|it| !it.has_vote);
        for (needs_no_log, message) in messages.chain(later) {
            match needs_no_log && is_vote_stored {
                true => self.send(message),
                false => self.unwritten.messages.push(message),
            }
        }
    }

    /// Staggers the voters' election timeouts deterministically. Raft's random timeouts could start two elections at
    /// once, and would make simulator runs irreproducible.
    fn line_up(&mut self) {
        let voters = &self.log().state().members.voters;
        let rank = voters.range(..self.id).count();
        let place = (rank + self.raw.raft.term as usize) % voters.len().max(1);
        let wait = ELECTION_TICKS.max(self.leaderless_ticks / 3);
        let ticks = (wait * (5 + place) / 5).min(LONGEST_ELECTION_TICKS - rank.min(ELECTION_TICKS));
        self.raw.raft.set_randomized_election_timeout(ticks);
    }
}

/// Whether both messages acknowledge appends of one leader, and `later` includes `earlier`.
fn acknowledges_more(later: &Message, earlier: &Message) -> bool {
    let acknowledges = |it: &Message| it.msg_type == MessageType::MsgAppendResponse && !it.reject;
    acknowledges(later)
        && acknowledges(earlier)
        && (later.to, later.term) == (earlier.to, earlier.term)
        && later.index >= earlier.index
}

/// Raft's description of one step of [`WantedMembers::next_step`].
fn change_between(before: &GroupMembers, after: &GroupMembers) -> ConfChangeV2 {
    let mut change = ConfChangeV2::default();
    if !before.outgoing.is_empty() {
        // The empty change ends the joint phase.
        return change;
    }
    if !after.outgoing.is_empty() {
        // End the joint phase explicitly. If it ended automatically, an outgoing leader would remove itself.
        change.transition = ConfChangeTransition::Explicit;
    }
    let all = before.all();
    let removed =
        all.iter().filter(|id| !after.voters.contains(id) && !after.learners.contains(id));
    let steps = (after.voters.difference(&before.voters).map(|id| (id, ConfChangeType::AddNode)))
        .chain(after.learners.difference(&all).map(|id| (id, ConfChangeType::AddLearnerNode)))
        .chain(removed.map(|id| (id, ConfChangeType::RemoveNode)));
    let single = |(id, change_type): (&MemberId, _)| ConfChangeSingle {
        change_type,
        node_id: id.0,
        ..ConfChangeSingle::default()
    };
    change.changes = steps.map(single).collect();
    change
}
