//! Runs one member of a group, in a task of its own.
//!
//! The task never waits for the disk or the network itself, so it keeps sending heartbeats. At most one write of the
//! log, one round of applying and one copy are under way at a time.

use std::collections::BTreeMap;
use std::future::pending;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};

use super::copying::CopySources;
use super::seats::Seat;
use super::stored::{ExactStoreError, command_of, log_batch, state_batch};
use super::{Exact, lock, peer_with, wanted_members};
use crate::layout::Layout;
use crate::runtime::instruments::PlantedBug;
use crate::runtime::watched::Watched;
use starling_peer::messages::{ExactAnswer, ExactAsk, Refusal};
use starling_protocol::exact::{
    GroupMember, HeldState, Holding, KeyAction, LogCommand, LogEntry, LogPayload, LogPosition,
    MemberEffect, MemberId, MemberLog, Packet, RowName, SeatReport, StateHead, StateMachine,
    StateRow, TICK_MS, TransactionEnd, Work,
};
use starling_storage::schema::CopyKeys;
use starling_storage::{Batch, BoxFuture, Syncing};
use starling_types::{Bucket, GroupId};

const TICK: Duration = Duration::from_millis(TICK_MS);

/// A leader hands over if a write to its disk takes this long.
const STUCK_AFTER: Duration = Duration::from_millis(200);

/// How long to wait before a failed read or write is tried again.
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// How long a packet has to arrive, unless it is large.
const PACKET_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the id that a node has named counts. It names the id once a second.
const APPLICATION_AGE: Duration = Duration::from_secs(3);

/// How often a leader that is awake compares the members with the ring.
const STEER_EVERY: Duration = Duration::from_millis(100);

/// The most events that are taken at once, and the most entries in one round of applying.
const AT_ONCE: usize = 512;

/// A round of applying ends once its entries and the rows that it has loaded have this many bytes.
const ROUND_BYTES: usize = 4 << 20;

/// Gets the response to a command.
type Proposer = oneshot::Sender<ExactAnswer>;

/// Gets the index that a read has to wait for, or whom to ask instead.
type Reader = oneshot::Sender<Result<u64, Option<MemberId>>>;

/// By the position of their entries.
type Proposers = BTreeMap<LogPosition, Proposer>;

/// What a member's task is told.
pub(super) enum MemberEvent {
    Packet(Packet),
    Propose(Work, Proposer),
    Confirm(Reader),
    /// A node has named its id.
    Applicant(MemberId),
    /// Compare the members with the ring.
    Look,
    Wake,
    End(MemberEnd),
}

/// Why a member no longer runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemberEnd {
    /// It may be started again with its id.
    Stopped,
    /// Its disk lacks entries that it had confirmed.
    Forgotten,
    Damaged,
}

/// What others see of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct MemberView {
    /// The copy that holds its state; `None` while it has none to read.
    pub copy: Option<u32>,
    /// The store has at least this state.
    pub head: StateHead,
    pub last: LogPosition,
    pub leader: Option<MemberId>,
    /// It receives a newer state, and takes no entries meanwhile.
    pub is_copying: bool,
    pub end: Option<MemberEnd>,
}

/// The outside of a member's task.
pub(super) struct RunningMember {
    pub bucket: Bucket,
    pub group: GroupId,
    pub generation: u32,
    pub id: MemberId,
    pub view: Watched<MemberView>,
    /// Nothing is to be removed before this time, in ms since 1970.
    pub tidy_at_ms: AtomicU64,
    pub sources: Mutex<CopySources>,
    inbox: mpsc::UnboundedSender<MemberEvent>,
}

impl RunningMember {
    /// Starts the task. It ends with the node at the latest.
    pub fn start(
        exact: &Arc<Exact>,
        bucket: &Bucket,
        group: GroupId,
        seat: Seat,
        log: MemberLog,
    ) -> Arc<Self> {
        let (inbox, events) = mpsc::unbounded_channel();
        let running = Arc::new(Self {
            bucket: bucket.clone(),
            group,
            generation: seat.generation,
            id: seat.id,
            view: Watched::new(MemberView::default()),
            tidy_at_ms: AtomicU64::new(0),
            sources: Mutex::default(),
            inbox,
        });
        let driver = MemberDriver {
            exact: Arc::clone(exact),
            running: Arc::clone(&running),
            member: GroupMember::new(seat.id, log),
            seat,
            writing: None,
            applying: None,
            copying: None,
            copied_from: None,
            copied: None,
            sending: FuturesUnordered::new(),
            proposers: Proposers::new(),
            reads: ReadRounds::default(),
            applicants: Vec::new(),
            steered: Instant::now(),
            end: None,
        };
        driver.publish();
        let tracked = exact.runtime.tasks.token();
        exact.runtime.tasks.spawn_untracked(async move {
            driver.run(events).await;
            drop(tracked);
        });
        running
    }

    /// Tells the task something. A task that has ended drops the event, with its channel for the response.
    pub fn tell(&self, event: MemberEvent) {
        drop(self.inbox.send(event));
    }

    /// Ends the task, and tells why it has ended.
    pub async fn stop(&self) -> MemberEnd {
        self.tell(MemberEvent::End(MemberEnd::Stopped));
        self.view.wait_for(|view| view.end.is_some()).await;
        self.view.borrow().end.unwrap_or(MemberEnd::Stopped)
    }

    /// Appends a command to the log, and waits until it is applied.
    pub async fn propose(&self, work: Work) -> ExactAnswer {
        let (proposer, response) = oneshot::channel();
        self.tell(MemberEvent::Propose(work, proposer));
        response.await.unwrap_or(ExactAnswer::Undecided)
    }

    /// What a survey is told, without a remnant.
    pub fn report(&self) -> SeatReport {
        let MemberView { copy, head, last, leader, .. } = self.view.borrow().clone();
        let (generation, holding) = (self.generation, Holding::Member);
        let held = copy.map(|_| HeldState { generation, holding, last, head });
        SeatReport { id: self.id, leader, held }
    }
}

/// Work on the disk that is under way.
struct DiskWork<T> {
    since: Instant,
    work: BoxFuture<'static, T>,
}

/// Reads that wait for the leader to make sure of its majority. Those that arrive during a round share the next one.
#[derive(Default)]
struct ReadRounds {
    round: u64,
    /// The term in which the present round began.
    term: Option<u64>,
    confirming: Vec<Reader>,
    waiting: Vec<Reader>,
}

struct MemberDriver {
    exact: Arc<Exact>,
    running: Arc<RunningMember>,
    member: GroupMember,
    seat: Seat,
    writing: Option<DiskWork<()>>,
    /// Returns the new head, and the proposers of the entries that it has left for the next round.
    applying: Option<DiskWork<Option<(StateHead, Proposers)>>>,
    copying: Option<DiskWork<Option<StateHead>>>,
    copied_from: Option<MemberId>,
    /// The head of a complete copy that waits for the end of a round of applying.
    copied: Option<StateHead>,
    sending: FuturesUnordered<BoxFuture<'static, ()>>,
    proposers: Proposers,
    reads: ReadRounds,
    applicants: Vec<(MemberId, Instant)>,
    steered: Instant,
    end: Option<MemberEnd>,
}

/// Also runs after a panic, so that the member is started again.
impl Drop for MemberDriver {
    fn drop(&mut self) {
        let end = Some(self.end.unwrap_or(MemberEnd::Stopped));
        *lock(&self.running.sources) = CopySources::default();
        self.running.view.change(|view| {
            (view.copy, view.leader, view.end) = (None, None, end);
            true
        });
    }
}

/// Resolves when the work is done; never if there is none.
async fn finish<T>(slot: &mut Option<DiskWork<T>>) -> T {
    let Some(under_way) = slot else { return pending().await };
    let done = under_way.work.as_mut().await;
    *slot = None;
    done
}

fn begin<T>(work: impl Future<Output = T> + Send + 'static) -> Option<DiskWork<T>> {
    Some(DiskWork { since: Instant::now(), work: Box::pin(work) })
}

impl MemberDriver {
    async fn run(mut self, mut inbox: mpsc::UnboundedReceiver<MemberEvent>) {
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
                () = finish(&mut self.writing) => self.member.written(),
                applied = finish(&mut self.applying) => self.end_round(applied),
                copied = finish(&mut self.copying) => self.copied = copied,
                _ = inbox.recv_many(&mut events, AT_ONCE), if !ticking.is_elapsed() || was_asleep => {}
                () = &mut ticking, if !was_asleep => {
                    // What has arrived comes first: after a stall it shows that the others are well.
                    events.extend(std::iter::from_fn(|| inbox.try_recv().ok()).take(AT_ONCE));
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
                MemberEvent::Look => self.look(),
                MemberEvent::Wake => self.member.wake(),
                MemberEvent::End(end) => drop(self.end.get_or_insert(end)),
            }
        }
        if !proposals.is_empty() {
            self.propose(proposals);
        }
    }

    /// A member whose disk takes no writes stays silent, so the others go on without it. Below the floor of free space
    /// it still takes entries: they may be the deletions that free some.
    fn receive(&mut self, packet: Packet) {
        let has_room = packet.entry_bytes() == 0 || self.exact.disk.refuse_deletions().is_ok();
        if has_room && self.exact.disk.failure().is_none() {
            self.member.receive(packet);
        }
    }

    fn propose(&mut self, proposals: Vec<(Work, Proposer)>) {
        let (mut commands, mut proposers) = (Vec::new(), Vec::new());
        let (layout, time_ms) = (self.exact.layout.get(), self.exact.runtime.shared_ms());
        self.member.wake();
        for (work, proposer) in proposals {
            match self.refusal(layout.as_deref(), &work) {
                Some(refusal) => drop(proposer.send(refusal)),
                None => {
                    let command = postcard::to_stdvec(&LogCommand { time_ms, work });
                    commands.push(Bytes::from(command.expect("plain data always encodes")));
                    proposers.push(proposer);
                }
            }
        }
        let first = if commands.is_empty() { None } else { self.member.propose(commands) };
        for (place, proposer) in (0..).zip(proposers) {
            match first {
                Some(at) => drop(
                    self.proposers.insert(LogPosition { index: at.index + place, ..at }, proposer),
                ),
                None => drop(proposer.send(ExactAnswer::Elsewhere(self.member.leader()))),
            }
        }
    }

    /// Why a command is not appended. Closing is checked here, in the order of the log: a transaction that finds a
    /// closed bucket empty is then behind all writes.
    fn refusal(&mut self, layout: Option<&Layout>, work: &Work) -> Option<ExactAnswer> {
        if self.member.leads().is_none() {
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
        let grows =
            actions().any(|action| matches!(action, KeyAction::Put(..) | KeyAction::Touch(_)));
        let disk = &self.exact.disk;
        let refusal = if grows { disk.refuse_writes() } else { disk.refuse_deletions() }.err()?;
        self.member.hand_over();
        Some(if refusal == Refusal::DiskFull {
            ExactAnswer::DiskFull
        } else {
            ExactAnswer::Elsewhere(None)
        })
    }

    fn tick(&mut self) {
        let oldest =
            [self.writing.as_ref().map(|it| it.since), self.applying.as_ref().map(|it| it.since)];
        let is_stuck = oldest.into_iter().flatten().any(|since| since.elapsed() >= STUCK_AFTER);
        if is_stuck && !self.exact.runtime.instruments.has(PlantedBug::StuckLeaderStays) {
            self.member.hand_over();
        }
        if self.steered.elapsed() >= STEER_EVERY {
            self.steer();
        }
        // A member whose disk fails must not become the leader.
        if self.member.leads().is_some() || self.exact.disk.failure().is_none() {
            self.member.tick();
        }
    }

    /// Once a second, also while the group sleeps.
    fn look(&mut self) {
        self.steer();
        let (Some(layout), log) = (self.exact.layout.get(), self.member.log()) else { return };
        let lags = |id: MemberId| {
            let is_up = peer_with(&layout, id.disk()).is_some_and(|peer| layout.is_up(peer));
            is_up && self.member.matched(id) < log.last().index
        };
        if self.member.leads().is_some() && log.state().members.all().into_iter().any(lags) {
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

    /// Begins all that the member asks for.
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
            self.writing = begin(commit(Arc::clone(&self.exact), batch, Syncing::Always));
        }
        self.begin_round();
        if self.member.leads().is_none() {
            // Dropping a proposer tells its coordinator to ask the next leader. Receipts make that safe.
            self.proposers.clear();
        }
    }

    fn keys(&self) -> CopyKeys {
        CopyKeys { group: self.running.group, copy: self.seat.copy }
    }

    fn take_effect(&mut self, effect: MemberEffect) {
        match effect {
            MemberEffect::Send(packet, stored) => {
                let (exact, bucket) = (Arc::clone(&self.exact), self.running.bucket.clone());
                self.sending.push(Box::pin(send(exact, bucket, self.keys(), packet, stored)));
            }
            MemberEffect::Confirmed { round, index } if round == self.reads.round => {
                for reader in self.reads.confirming.drain(..) {
                    let _ = reader.send(Ok(index));
                }
            }
            MemberEffect::Copy(from) => self.begin_copy(from),
            MemberEffect::Forgotten => self.end = Some(MemberEnd::Forgotten),
            MemberEffect::Confirmed { .. } => {}
        }
    }

    /// A copy from an earlier leader is given up: that one may be dead, and no longer keeps its log for this member.
    fn begin_copy(&mut self, from: MemberId) {
        let is_under_way = self.copying.is_some() && self.copied_from == Some(from);
        if is_under_way || self.copied.is_some() || self.member.is_installing() {
            return;
        }
        let (exact, running) = (Arc::clone(&self.exact), Arc::clone(&self.running));
        let into = self.seat.copy + 1;
        self.copied_from = Some(from);
        self.copying = begin(async move { exact.copy_state(&running, from, into).await });
    }

    fn install(&mut self, copied: StateHead) {
        if self.member.install(copied) {
            self.running.tidy_at_ms.store(0, Ordering::Relaxed);
        } else {
            self.exact.discard(CopyKeys { copy: self.seat.copy + 1, ..self.keys() });
        }
    }

    fn begin_reads(&mut self) {
        let (reads, term) = (&mut self.reads, self.member.leads());
        if reads.term != term {
            // Raft forgets a round when the term ends.
            reads.waiting.append(&mut reads.confirming);
            reads.term = term;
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
        let (copy, leader) = (has_state.then_some(self.seat.copy), self.member.leader());
        self.running.view.change(|view| {
            let is_news = view.copy != copy || view.head.applied != log.state().applied;
            if is_news {
                view.head.clone_from(log.state());
            }
            (view.copy, view.last, view.leader) = (copy, log.last(), leader);
            view.is_copying = self.copying.is_some();
            is_news
        });
    }

    /// Begins to apply committed entries, up to the next change of members.
    fn begin_round(&mut self) {
        if self.applying.is_some() {
            return;
        }
        let mut entries: Vec<LogEntry> = self.member.committed().take(AT_ONCE).collect();
        let change = entries.iter().position(|it| matches!(it.payload, LogPayload::Members(_)));
        entries.truncate(change.map_or(AT_ONCE, |place| place + 1));
        let Some(last) = entries.last().map(|entry| entry.at) else { return };
        let later = self.proposers.split_off(&LogPosition { index: last.index + 1, ..last });
        let round = ApplyRound {
            exact: Arc::clone(&self.exact),
            running: Arc::clone(&self.running),
            keys: self.keys(),
            proposers: std::mem::replace(&mut self.proposers, later),
        };
        self.applying = begin(round.run(self.member.log().state().clone(), entries));
    }

    fn end_round(&mut self, applied: Option<(StateHead, Proposers)>) {
        let Some((head, mut proposers)) = applied else {
            return self.end = Some(MemberEnd::Damaged);
        };
        self.proposers.append(&mut proposers.split_off(&head.applied));
        self.member.applied(head);
        let instruments = &self.exact.runtime.instruments;
        let mut needed = lock(&self.running.sources).needed_after(|id| self.member.matched(id));
        if instruments.has(PlantedBug::LogPurgedByLength) {
            needed = u64::MAX;
        }
        self.member.purge(instruments.log_limit(), needed);
    }
}

/// Applies entries, responds to their proposers, and stores the state.
struct ApplyRound {
    exact: Arc<Exact>,
    running: Arc<RunningMember>,
    keys: CopyKeys,
    proposers: Proposers,
}

impl ApplyRound {
    /// `None` if the state is damaged.
    async fn run(
        mut self,
        head: StateHead,
        entries: Vec<LogEntry>,
    ) -> Option<(StateHead, Proposers)> {
        let mut machine = StateMachine::new(self.keys.group, head);
        let (mut bytes, mut syncing) = (0, Syncing::Later);
        for entry in entries {
            bytes += entry.bytes() as usize + self.apply(&mut machine, &entry).await?;
            machine.head.applied = entry.at;
            if let LogPayload::Members(members) = entry.payload {
                (machine.head.members, syncing) = (members, Syncing::Always);
            }
            if bytes >= ROUND_BYTES {
                break;
            }
        }
        let (head, mut rows) = machine.into_changes();
        if self.exact.runtime.instruments.has(PlantedBug::RefusalForgotten) {
            rows.retain(|(_, row)| {
                !matches!(row, Some(StateRow::Receipt(it) | StateRow::Named(_, it)) if matches!(it.end, TransactionEnd::Refused(_)))
            });
        }
        commit(Arc::clone(&self.exact), state_batch(self.keys, &head, &rows), syncing).await;
        let due = rows.iter().filter_map(|row| match row {
            (RowName::Dated(dated), Some(_)) => Some(self.exact.due_ms(dated)),
            _ => None,
        });
        self.running.tidy_at_ms.fetch_min(due.min().unwrap_or(u64::MAX), Ordering::Relaxed);
        Some((head, self.proposers))
    }

    /// Returns the length of the rows that it has loaded; `None` if one is damaged.
    async fn apply(&mut self, machine: &mut StateMachine, entry: &LogEntry) -> Option<usize> {
        let runtime = &self.exact.runtime;
        loop {
            let Some(mut command) = command_of(entry).ok()? else { return Some(0) };
            if runtime.instruments.has(PlantedBug::ExpiryByOwnClock) {
                command.time_ms = runtime.clock.wall_ms();
            }
            match self
                .exact
                .state_copy(self.keys.group, self.keys.copy)
                .apply(machine, command, false)
                .await
            {
                Ok((outcome, bytes)) => {
                    // The log is on a majority of the disks, so the response need not wait for the state.
                    if let Some(proposer) = self.proposers.remove(&entry.at) {
                        drop(proposer.send(outcome.map_or(ExactAnswer::Taken, ExactAnswer::Ended)));
                    }
                    return Some(bytes);
                }
                Err(ExactStoreError::Damaged) => return None,
                Err(ExactStoreError::Failed(_)) => sleep(RETRY_AFTER).await,
            }
        }
    }
}

/// Commits a batch, again and again until that succeeds. Doing it twice changes nothing.
async fn commit(exact: Arc<Exact>, batch: Batch, syncing: Syncing) {
    while exact.disk.commit(batch.clone(), syncing).await.is_err() {
        sleep(RETRY_AFTER).await;
    }
}

/// Sends a packet once, after adding the entries that are only on the disk. Raft repeats what is lost.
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
