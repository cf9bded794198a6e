//! Runs one member of a group, in a task of its own.
//!
//! The task never waits for the disk or the network itself, so it keeps sending heartbeats. At most one write of the
//! log, one round of applying and one copy are under way at a time.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};

use super::applying::{AppliedRound, ApplyRound, Proposers, ROUND_BYTES, Unacknowledged};
use super::copying::{CopiedState, CopySources};
use super::disk_work::{DiskWork, commit};
use super::running::{MemberEnd, MemberEvent, Proposer, Reader, RunningMember};
use super::seats::Seat;
use super::stored::log_batch;
use super::{Exact, needed_copies, peer_with, wanted_members};
use crate::layout::Layout;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{DiskRoom, ExactAnswer, ExactAsk, Refusal};
use starling_protocol::cluster::StateStamp;
use starling_protocol::exact::{
    GroupMember, KeyAction, LogCommand, LogEntry, LogLimit, LogPayload, LogPosition, MemberEffect,
    MemberId, MemberLog, NewEra, Packet, PacketBody, StateHead, TICK_MS, Work,
};
use starling_protocol::operation::Acks;
use starling_storage::schema::CopyKeys;
use starling_storage::{BoxFuture, Syncing};
use starling_types::Bucket;

const TICK: Duration = Duration::from_millis(TICK_MS);

/// The timeout for sending a packet. A packet with log entries may get longer.
const PACKET_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a node's application to join stays valid. The node repeats it once a second.
const APPLICATION_AGE: Duration = Duration::from_secs(3);

/// How often a leader that is awake compares the members with the ring.
const STEER_EVERY: Duration = Duration::from_millis(100);

/// How long a sick leader takes no commands, so that its successor gets the whole log. Raft abandons a transfer after an
/// election timeout, which can be shorter than a slow round trip. Each new command would need another round trip.
const HAND_OVER_TIME: Duration = Duration::from_secs(1);

/// The maximum number of events handled at once, and of log entries applied at once.
const AT_ONCE: usize = 512;

/// The size limit of the log that is kept for a member that is copying the state. If the state is larger, its size is
/// the limit. Beyond the limit, copying the state again is cheaper.
const LOG_FOR_COPIES_BYTES: u64 = 1 << 30;

/// Reads that wait for the leader to confirm its majority. Reads that arrive during a round share the next one.
#[derive(Default)]
struct ReadRounds {
    round: u64,
    /// The term in which the present round began.
    term: Option<u64>,
    confirming: Vec<Reader>,
    waiting: Vec<Reader>,
}

pub(super) struct MemberDriver {
    exact: Arc<Exact>,
    running: Arc<RunningMember>,
    member: GroupMember,
    seat: Seat,
    writing: Option<DiskWork<()>>,
    applying: Option<DiskWork<Option<AppliedRound>>>,
    copying: Option<DiskWork<Option<CopiedState>>>,
    /// A fully downloaded state, to be installed once the running apply round ends.
    copied: Option<CopiedState>,
    /// The applied index when the last download began, until its rows are installed or discarded.
    copy_begun_at: Option<u64>,
    sending: FuturesUnordered<BoxFuture<'static, ()>>,
    proposers: Proposers,
    unacknowledged: Vec<Unacknowledged>,
    reads: ReadRounds,
    /// The Raft term in which this member last began an era (a range of revisions), and that era's `least_revision`.
    era: Option<(u64, u64)>,
    /// The Raft term and the cluster state for which this member has last logged the unique indexes.
    declared: Option<(u64, StateStamp)>,
    applicants: Vec<(MemberId, Instant)>,
    steered: Instant,
    /// Set while this member leads although its node is sick, and another voter is healthy.
    hands_over_since: Option<Instant>,
    end: Option<MemberEnd>,
}

/// Also runs after a panic, so that the member is started again.
impl Drop for MemberDriver {
    fn drop(&mut self) {
        let end = Some(self.end.unwrap_or(MemberEnd::Stopped));
        *self.running.sources.lock() = CopySources::default();
        self.running.view.change(|view| {
            view.copy = None;
            view.leader = None;
            view.end = end;
            true
        });
    }
}

impl MemberDriver {
    pub(super) fn new(
        exact: &Arc<Exact>,
        running: &Arc<RunningMember>,
        seat: Seat,
        log: MemberLog,
        has_copy: bool,
    ) -> Self {
        let copy_begun_at = has_copy.then_some(log.state().applied.index);
        let driver = Self {
            exact: Arc::clone(exact),
            running: Arc::clone(running),
            member: GroupMember::new(seat.id, log),
            seat,
            writing: None,
            applying: None,
            copying: None,
            copied: None,
            copy_begun_at,
            sending: FuturesUnordered::new(),
            proposers: Proposers::new(),
            unacknowledged: Vec::new(),
            reads: ReadRounds::default(),
            era: None,
            declared: None,
            applicants: Vec::new(),
            steered: Instant::now(),
            hands_over_since: None,
            end: None,
        };
        driver.publish();
        driver
    }

    pub(super) async fn run(mut self, mut inbox: mpsc::UnboundedReceiver<MemberEvent>) {
        let phase = self.exact.runtime.phase();
        let mut stopping = std::pin::pin!(phase.wait_for(|phase| phase.is_over()));
        let mut ticking = std::pin::pin!(sleep_until(Instant::now() + TICK));
        let mut events = Vec::new();
        while self.end.is_none() {
            self.carry_out();
            let was_asleep = self.member.is_asleep();
            tokio::select! {
                biased;
                () = &mut stopping => return,
                () = async { while self.sending.next().await.is_some() {} }, if !self.sending.is_empty() => {}
                () = DiskWork::finish(&mut self.writing) => self.member.written(),
                applied = DiskWork::finish(&mut self.applying) => self.end_round(applied),
                copied = DiskWork::finish(&mut self.copying) => self.copied = copied,
                _ = inbox.recv_many(&mut events, AT_ONCE), if !ticking.is_elapsed() || was_asleep => {
                    if events.iter().any(|event| matches!(event, MemberEvent::Propose(..))) {
                        // Requests that are just arriving then share this write of the log, and its packets.
                        yield_now().await;
                        add_queued(&mut events, &mut inbox);
                    }
                }
                () = &mut ticking, if !was_asleep => {
                    // Handle queued events before the tick: after a stall, they show that the other members are alive.
                    add_queued(&mut events, &mut inbox);
                    self.handle(std::mem::take(&mut events));
                    self.tick();
                    ticking.as_mut().reset(Instant::now() + TICK);
                }
            }
            self.handle(std::mem::take(&mut events));
        }
    }

    fn handle(&mut self, events: Vec<MemberEvent>) {
        let mut proposals = Vec::new();
        for event in events {
            match event {
                MemberEvent::Packet(packet) => self.receive(packet),
                MemberEvent::Propose(work, proposer) => proposals.push((work, proposer)),
                MemberEvent::Confirm(reader) => {
                    self.member.wake();
                    self.reads.waiting.push(reader);
                }
                MemberEvent::Applicant(id) => {
                    self.applicants.retain(|(known, _)| known.disk() != id.disk());
                    self.applicants.push((id, Instant::now()));
                    self.member.wake();
                }
                MemberEvent::Look => self.upkeep(),
                MemberEvent::Wake => self.member.wake(),
                MemberEvent::Differs => self.member.stand_apart(),
                MemberEvent::End(end) => drop(self.end.get_or_insert(end)),
            }
        }
        if !proposals.is_empty() {
            self.propose(proposals);
        }
    }

    /// Passes a packet to Raft, unless the disk accepts no writes: the other members then continue without this one. A
    /// nearly full disk still accepts log entries, because they may be deletions that free space.
    fn receive(&mut self, packet: Packet) {
        if self.exact.runtime.instruments.has(PlantedBug::SummaryIgnored)
            && matches!(packet.body, PacketBody::Summary(..))
        {
            return;
        }
        let has_room = packet.entry_bytes() == 0 || self.takes_entries();
        if has_room && self.exact.disk.failure().is_none() {
            self.member.receive(packet);
        }
    }

    /// Without new entries, a group can't change its leader, and so can't serve reads. So once full disks refuse its
    /// clients' values, a member may catch up beyond its reserve.
    fn takes_entries(&self) -> bool {
        let disk = &self.exact.disk;
        let is_group_full =
            || self.exact.layout.get().is_some_and(|it| self.lacks_room(&it, DiskRoom::ForValues));
        (disk.room() == DiskRoom::ForNothing && is_group_full() && disk.has_last_bytes())
            || disk.refuse_deletions().is_ok()
    }

    fn propose(&mut self, proposals: Vec<(Work, Proposer)>) {
        let layout = self.exact.layout.get();
        let time_ms = self.exact.runtime.shared_ms();
        let tie_ms = self.exact.runtime.tie_ms();
        let encode = |mut work| {
            if let Work::Transaction(transaction) = &mut work {
                transaction.terms.tie_ms = tie_ms;
            }
            let command = postcard::to_vec(&LogCommand { time_ms, work });
            Bytes::from(command.expect("plain data always encodes"))
        };
        self.member.wake();
        let era = layout.as_deref().and_then(|layout| self.new_era(layout));
        let mut commands = Vec::from_iter(era.map(Work::BeginEra).map(encode));
        let declaration = layout.as_deref().and_then(|layout| self.declaration(layout));
        let is_declaring = declaration.is_some();
        commands.extend(declaration.map(encode));
        let first_place = commands.len() as u64;
        let mut proposers = Vec::new();
        for (work, proposer) in proposals {
            match self.refusal(layout.as_deref(), &work) {
                Some(refusal) => drop(proposer.send(refusal)),
                None => {
                    commands.push(encode(work));
                    proposers.push(proposer);
                }
            }
        }
        let first = if proposers.is_empty() { None } else { self.member.propose(commands) };
        if let Some((first, era)) = first.zip(era) {
            self.era = Some((first.term, era.least_revision));
        }
        if let Some((first, layout)) = first.zip(layout).filter(|_| is_declaring) {
            self.declared = Some((first.term, layout.stamp));
        }
        for (place, proposer) in (first_place..).zip(proposers) {
            match first {
                Some(at) => drop(
                    self.proposers.insert(LogPosition { index: at.index + place, ..at }, proposer),
                ),
                None => drop(proposer.send(ExactAnswer::Elsewhere(self.member.leader()))),
            }
        }
    }

    /// The new era (range of revisions) that the leader must log before its next command. `None` if it has already
    /// begun one for this term and minimum revision.
    fn new_era(&self, layout: &Layout) -> Option<NewEra> {
        let runtime = &self.exact.runtime;
        let least_revision = layout.state.features.orders(&self.running.bucket).least_revision;
        let is_begun = self.era == Some((self.member.leads()?, least_revision))
            || (runtime.instruments.has(PlantedBug::EraContinued)
                && self.member.log().state().era.is_some());
        let members = &self.member.log().state().members;
        (!is_begun).then(|| NewEra {
            salt: runtime.random.u64().max(1),
            least_revision,
            most_receipt_bytes: runtime.settings.max_receipt_bytes as u64,
            has_all_members: members.all().into_iter().all(|id| self.member.matched(id) > 0),
        })
    }

    /// The declarations that the leader must log before its next command, so that no write passes a unique index that the
    /// group does not know yet.
    fn declaration(&self, layout: &Layout) -> Option<Work> {
        let bucket = &self.running.bucket;
        let is_needed = self.declared != Some((self.member.leads()?, layout.stamp))
            && layout.state.features.kept_indexes(bucket).any(|it| it.definition.is_unique());
        is_needed.then(|| {
            Work::DeclareIndexes(layout.stamp, self.exact.declared_indexes(layout, bucket))
        })
    }

    /// Combines `got` with the required and total number of copies.
    fn acks(&self, layout: &Layout, got: u8) -> Acks {
        let Acks { mut required, n, .. } = needed_copies(layout, &self.running.bucket);
        if self.exact.runtime.instruments.has(PlantedBug::FounderAcknowledgesAlone) {
            required = 1;
        }
        Acks { got: got.min(n), required, n }
    }

    /// The disks that have an entry, if they are enough to acknowledge it.
    fn acks_of(&self, index: u64) -> Option<Acks> {
        let acks = self.acks(&*self.exact.layout.get()?, self.member.copies_of(index));
        (acks.got >= acks.required).then_some(acks)
    }

    /// Returns the numbers of ready and required members, if too few are ready to store a write. Returns `None` if
    /// Raft's majority is at least the required number of copies, because a commit then guarantees enough copies.
    fn lacking_copies(&self, layout: &Layout) -> Option<Acks> {
        let members = &self.member.log().state().members;
        let needed = self.acks(layout, 0);
        if members.majority() >= needed.required {
            return None;
        }
        let is_up = |id: MemberId| peer_with(layout, id.disk()).is_some_and(|it| layout.is_up(it));
        let ready =
            members.all().into_iter().filter(|id| is_up(*id) && self.member.has_caught_up(*id));
        let got = ready.count() as u8;
        (got < needed.required).then_some(Acks { got, ..needed })
    }

    /// Acknowledges the applied transactions that were waiting for more copies, if enough members have stored them by
    /// now.
    fn acknowledge(&mut self) {
        for waiting in std::mem::take(&mut self.unacknowledged) {
            match self.acks_of(waiting.index) {
                Some(acks) => {
                    drop(waiting.proposer.send(ExactAnswer::Stored(waiting.outcome, acks)))
                }
                None if waiting.proposer.is_closed() => {}
                None => self.unacknowledged.push(waiting),
            }
        }
    }

    /// The reason to reject a command, if any.
    ///
    /// Checks whether the bucket is closed here, just before the append. Otherwise a write could enter the log after a
    /// transaction has confirmed that the bucket is empty.
    fn refusal(&mut self, layout: Option<&Layout>, work: &Work) -> Option<ExactAnswer> {
        let hands_over = self.hands_over_since.is_some_and(|it| it.elapsed() < HAND_OVER_TIME);
        if self.member.leads().is_none() || hands_over {
            return Some(ExactAnswer::Elsewhere(self.member.leader()));
        }
        let Work::Transaction(transaction) = work else { return None };
        let actions = || transaction.operations.iter().map(|operation| &operation.action);
        let is_open = layout.map(|layout| &layout.state.features).is_some_and(|features| {
            let group = features.exact(&self.running.bucket).map(|group| group.id);
            group == Some(self.running.group) && !features.is_closed(&self.running.bucket)
        });
        if !is_open && actions().any(|action| !matches!(action, KeyAction::Get)) {
            return Some(ExactAnswer::Closed);
        }
        if let Some(acks) = layout.and_then(|layout| self.lacking_copies(layout)) {
            return Some(ExactAnswer::TooFewCopies(acks));
        }
        let grows = actions().any(|action| !matches!(action, KeyAction::Get | KeyAction::Delete));
        let needed = if grows { DiskRoom::ForValues } else { DiskRoom::ForDeletions };
        if layout.is_some_and(|layout| self.lacks_room(layout, needed)) {
            self.exact.runtime.metrics.writes_refused_disk_full();
            return Some(ExactAnswer::DiskFull);
        }
        let disk = &self.exact.disk;
        let refusal = if grows { disk.refuse_writes() } else { disk.refuse_deletions() }.err()?;
        self.member.hand_over();
        Some(if refusal == Refusal::DiskFull {
            ExactAnswer::DiskFull
        } else {
            ExactAnswer::Elsewhere(None)
        })
    }

    /// Whether a majority would need a full disk. The entry would use up that disk's reserve, or stay undecided.
    fn lacks_room(&self, layout: &Layout, needed: DiskRoom) -> bool {
        let members = &self.member.log().state().members;
        let up = |id: MemberId| peer_with(layout, id.disk()).filter(|it| layout.is_up(it));
        !members.has_majority(|id| up(id).is_some_and(|it| it.health.room() <= needed))
            && members.has_majority(|id| up(id).is_some())
    }

    fn tick(&mut self) {
        let is_stuck = self.writing.as_mut().is_some_and(|it| it.is_stuck(&self.exact))
            | self.applying.as_mut().is_some_and(|it| it.is_stuck(&self.exact));
        if is_stuck && !self.exact.runtime.instruments.has(PlantedBug::StuckLeaderStays) {
            self.member.hand_over();
        }
        self.step_aside_if_sick();
        if self.steered.elapsed() >= STEER_EVERY {
            self.steer();
        }
        // A member whose disk fails must not become the leader.
        if self.member.leads().is_some() || self.exact.disk.failure().is_none() {
            self.member.tick();
        }
    }

    fn step_aside_if_sick(&mut self) {
        let since = self.hands_over_since.take();
        if let Some(layout) = self.exact.layout.get().filter(|it| it.this().health.is_sick())
            && self.member.leads().is_some()
            && !self.exact.runtime.instruments.has(PlantedBug::StuckLeaderStays)
        {
            let is_healthy = |id: MemberId| {
                peer_with(&layout, id.disk()).is_some_and(|it| it.is_up() && !it.health.is_sick())
            };
            // A voter that has not responded to this leader may be its dead predecessor, and is not worth a wait.
            let may_succeed = |id: &MemberId| is_healthy(*id) && self.member.matched(*id) > 0;
            if self.member.log().state().members.voters.iter().any(may_succeed) {
                self.hands_over_since = since.or_else(|| Some(Instant::now()));
                self.member.step_aside(is_healthy);
            }
        }
    }

    /// Periodic upkeep. Runs once a second, even while the group sleeps.
    fn upkeep(&mut self) {
        self.steer();
        self.step_aside_if_sick();
        self.discard_needless_copy();
        let (Some(layout), log) = (self.exact.layout.get(), self.member.log()) else { return };
        let lags = |id: MemberId| {
            let is_up = peer_with(&layout, id.disk()).is_some_and(|peer| layout.is_up(peer));
            is_up && self.member.matched(id) < log.last().index
        };
        let leads = self.member.leads().is_some();
        let mut members = if leads { log.state().members.all() } else { <_>::default() };
        let has_work = members.iter().copied().any(lags);
        members.retain(|id| !self.member.has_caught_up(*id));
        let lacks_copies = leads && self.lacking_copies(&layout).is_some();
        self.running.view.change(|view| {
            view.lagging = members;
            view.lacks_copies = lacks_copies;
            false
        });
        if has_work {
            self.member.wake();
        }
    }

    fn steer(&mut self) {
        self.steered = Instant::now();
        self.applicants.retain(|(_, since)| since.elapsed() < APPLICATION_AGE);
        let Some(layout) = self.exact.layout.get().filter(|_| self.member.leads().is_some()) else {
            return;
        };
        let mut wanted = wanted_members(&layout, &self.running.bucket);
        let voters = &self.member.log().state().members.voters;
        if self.exact.runtime.instruments.has(PlantedBug::OldMemberRemovedFirst)
            && voters.iter().any(|id| wanted.voters.iter().all(|it| it.disk != id.disk()))
        {
            wanted.voters.retain(|it| voters.iter().any(|id| id.disk() == it.disk));
        }
        let applicants: Vec<MemberId> = self.applicants.iter().map(|(id, _)| *id).collect();
        self.member.steer(&wanted, &applicants);
    }

    /// Starts all work that the Raft member has requested.
    fn carry_out(&mut self) {
        if let Some(copied) = self.copied.take_if(|_| self.applying.is_none()) {
            self.install(copied);
        }
        loop {
            self.begin_reads();
            let effects = self.member.take_effects();
            if effects.is_empty() {
                break;
            }
            effects.into_iter().for_each(|effect| self.take_effect(effect));
        }
        self.publish();
        if let Some(write) = self.member.take_write() {
            let installs = write.installs_copy;
            if installs {
                self.seat = Seat { copy: self.seat.copy + 1, remnant: None, ..self.seat };
            }
            let mut batch = log_batch(self.keys(), write);
            if installs {
                self.seat.replace_all(self.running.group, &mut batch);
            }
            self.writing =
                DiskWork::begin(|_| commit(Arc::clone(&self.exact), batch, Syncing::Always));
        }
        self.begin_round();
        if self.member.leads().is_none() {
            // Dropping the response channels makes the coordinators retry at the next leader. The stored receipts keep
            // a retry from being applied twice.
            self.proposers.clear();
            self.unacknowledged.clear();
        }
        self.acknowledge();
    }

    fn keys(&self) -> CopyKeys {
        CopyKeys { group: self.running.group, copy: self.seat.copy }
    }

    /// The keys of the copy that a download fills.
    fn spare_keys(&self) -> CopyKeys {
        CopyKeys { group: self.running.group, copy: self.seat.copy + 1 }
    }

    fn take_effect(&mut self, effect: MemberEffect) {
        match effect {
            MemberEffect::Send(packet, stored) => {
                let exact = Arc::clone(&self.exact);
                let bucket = self.running.bucket.clone();
                self.sending.push(Box::pin(send(exact, bucket, self.keys(), packet, stored)));
            }
            MemberEffect::Confirmed { round, index } if round == self.reads.round => {
                for reader in self.reads.confirming.drain(..) {
                    let _ = reader.send(Ok(index));
                }
            }
            MemberEffect::Copy(from) => self.begin_copy(from),
            MemberEffect::Forgotten => self.end = Some(MemberEnd::Forgotten),
            MemberEffect::Differs => {
                self.exact.runtime.metrics.alarm("members-differ");
                tracing::error!(
                    bucket = %self.running.bucket,
                    "this node has committed other writes of an exact bucket than its leader. It keeps its copy; \
                     `starling cluster status` says how to choose one"
                );
            }
            MemberEffect::Confirmed { .. } => {}
        }
    }

    /// Starts downloading the state from `from`, unless a download is running. A change of leader does not restart the
    /// download, or a large one might never finish.
    fn begin_copy(&mut self, from: MemberId) {
        if self.copying.is_some() || self.copied.is_some() || self.member.is_installing() {
            return;
        }
        let exact = Arc::clone(&self.exact);
        let running = Arc::clone(&self.running);
        let seat = self.seat;
        self.copy_begun_at = Some(self.member.log().state().applied.index);
        self.copying =
            DiskWork::begin(|_| async move { exact.copy_state(&running, from, seat).await });
    }

    /// Deletes the rows of an interrupted download once the member follows the log, which another leader may still have.
    fn discard_needless_copy(&mut self) {
        let is_idle = self.copying.is_none() && self.copied.is_none();
        let applied = self.member.log().state().applied.index;
        if self.copy_begun_at.take_if(|begun_at| is_idle && applied > *begun_at).is_some() {
            self.exact.discard(self.spare_keys());
        }
    }

    fn install(&mut self, CopiedState { head, contradicts_remnant }: CopiedState) {
        self.copy_begun_at = None;
        if contradicts_remnant {
            self.member.stand_apart();
        }
        if self.member.install(head) {
            self.running.tidy_at_ms.store(0, Ordering::Relaxed);
        } else {
            self.exact.discard(self.spare_keys());
        }
    }

    fn begin_reads(&mut self) {
        let reads = &mut self.reads;
        let term = self.member.leads();
        if reads.term != term {
            // Raft discards a pending leadership check when the term changes, so queue its readers again.
            reads.waiting.append(&mut reads.confirming);
            reads.term = term;
            term.inspect(|_| self.exact.runtime.metrics.exact_election());
        }
        if term.is_none() {
            let leader = self.member.leader();
            for reader in reads.waiting.drain(..) {
                let _ = reader.send(Err(leader));
            }
        } else if reads.confirming.is_empty() && !reads.waiting.is_empty() {
            reads.round += 1;
            if self.member.confirm(reads.round) {
                reads.confirming = std::mem::take(&mut reads.waiting);
            }
        }
    }

    fn publish(&self) {
        let log = self.member.log();
        let has_state = log.state().applied.index > 0 && !self.member.is_installing();
        let copy = has_state.then_some(self.seat.copy);
        let leader = self.member.leader();
        self.running.view.change(|view| {
            let is_news = view.copy != copy || view.head.applied != log.state().applied;
            if is_news {
                let clock = |head: &StateHead| head.era.as_ref().map(|era| era.clock);
                if clock(&view.head) != clock(log.state()) {
                    view.clock_seen = Some(Instant::now());
                }
                view.head.clone_from(log.state());
            }
            view.copy = copy;
            view.last = log.last();
            view.leader = leader;
            view.is_copying = self.copying.is_some();
            view.differs = self.member.differs();
            is_news
        });
    }

    /// Begins to apply committed entries, up to the next change of members.
    fn begin_round(&mut self) {
        if self.applying.is_some() {
            return;
        }
        let mut entries: Vec<LogEntry> = Vec::new();
        let mut bytes: u64 = 0;
        for entry in self.member.committed().take(AT_ONCE) {
            bytes += entry.bytes();
            let is_last = bytes >= ROUND_BYTES || matches!(entry.payload, LogPayload::Members(_));
            entries.push(entry);
            if is_last {
                break;
            }
        }
        let Some(last) = entries.last().map(|entry| entry.at) else { return };
        let later = self.proposers.split_off(&LogPosition { index: last.index + 1, ..last });
        let proposers = std::mem::replace(&mut self.proposers, later);
        let acks = if proposers.is_empty() { None } else { self.acks_of(last.index) };
        let exact = Arc::clone(&self.exact);
        let running = Arc::clone(&self.running);
        let keys = self.keys();
        let head = self.member.log().state().clone();
        self.applying = DiskWork::begin(|progress| {
            ApplyRound { exact, running, keys, progress, proposers, acks }.run(head, entries)
        });
    }

    fn end_round(&mut self, applied: Option<AppliedRound>) {
        let Some(AppliedRound { head, mut proposers, unacknowledged }) = applied else {
            return self.end = Some(MemberEnd::Damaged);
        };
        self.proposers.append(&mut proposers.split_off(&head.applied));
        self.unacknowledged.extend(unacknowledged);
        let for_copies =
            LogLimit { entries: u64::MAX, bytes: head.bytes.max(LOG_FOR_COPIES_BYTES) };
        self.member.applied(head);
        let instruments = &self.exact.runtime.instruments;
        let mut needed = self.running.sources.lock().needed_after(|id| self.member.matched(id));
        if instruments.has(PlantedBug::LogPurgedByLength) {
            needed = u64::MAX;
        }
        self.member.purge(instruments.log_limit(), needed);
        self.member.purge(for_copies, u64::MAX);
    }
}

/// Adds the events that wait in the inbox, as far as they can be handled at once.
fn add_queued(events: &mut Vec<MemberEvent>, inbox: &mut mpsc::UnboundedReceiver<MemberEvent>) {
    let room = AT_ONCE - events.len();
    events.extend(std::iter::from_fn(|| inbox.try_recv().ok()).take(room));
}

/// Sends a packet once, after loading the entries that are only on disk. Raft resends lost packets.
async fn send(
    exact: Arc<Exact>,
    bucket: Bucket,
    keys: CopyKeys,
    mut packet: Packet,
    stored: Range<u64>,
) {
    let mut entries = Vec::new();
    while entries.len() < stored.clone().count() {
        let next = stored.start + entries.len() as u64;
        match exact.state_copy(keys.group, keys.copy).entries(next..stored.end).await {
            Ok(page) if page.first().is_some_and(|first| first.at.index == next) => {
                entries.extend(page)
            }
            _ => return,
        }
    }
    packet.prepend(entries);
    let Some(layout) = exact.layout.get() else { return };
    let Some(peer) = peer_with(&layout, packet.to.disk()) else { return };
    let timeout = match packet.entry_bytes() {
        0 => PACKET_TIMEOUT,
        _ => exact.runtime.time_for_records(PACKET_TIMEOUT),
    };
    drop(
        exact
            .call(&layout, peer, &bucket, ExactAsk::Packet(packet), Instant::now() + timeout)
            .await,
    );
}
