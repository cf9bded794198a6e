//! Writes in progress, and the bundle in which they pass through the steps of the driver.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::coordinator::freshness::{Demand, SessionRetries};
use crate::coordinator::write::pre_read::PreRead;
use crate::coordinator::write::queue::Ticket;
use crate::coordinator::write::round::WriteRound;
use crate::coordinator::{Coordinator, Reports, beyond_n, required_of};
use crate::layout::{Layout, ReplicaSet};
use crate::memory::Growing;
use crate::operation::Write;
use crate::peers::calls::CallOptions;
use crate::reach::Question;
use crate::replica::turns::OwnTurn;
use crate::runtime::generations::Generation;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::WriteFailure;
use starling_protocol::causality::{Receipt, Record, Resolve, Session, Summary};
use starling_protocol::operation::{OperationError, Seen, WriteAnswer};
use starling_protocol::quorum::{Mergeable, Places, ReplicaIndex, majority};
use starling_storage::BoxFuture;
use starling_telemetry::{RunningStep, Scope};
use starling_types::{KeyPath, Level};

pub(crate) type WriteOutcome = Result<WriteAnswer, WriteFailure>;

/// Writes that pass through the steps together. From the queue on, their keys are distinct, except in a round.
pub(in crate::coordinator) struct WriteBundle {
    pub coordinator: Arc<Coordinator>,
    pub layout: Arc<Layout>,
    /// The generation in which the minters were chosen.
    pub generation: Arc<Generation>,
    pub terms: CallOptions,
    /// The machine's total time in suspension when the deadline was set. Any later suspension counts against the
    /// deadline.
    pub suspended: Duration,
    /// The writes come from several requests.
    pub is_gathered: bool,
    /// The writes have the same key, and come from several requests.
    pub is_round: bool,
    pub(super) writes: Vec<PendingWrite>,
}

/// One write under way.
pub(super) struct PendingWrite {
    pub write: Write,
    /// The scope of its request.
    pub scope: Scope,
    pub origin: WriteOrigin,
    /// W, and whether fallbacks count. Both come from the request, or otherwise from the bucket.
    pub level: Level,
    pub is_sloppy: bool,
    /// The bucket holds documents.
    pub is_document: bool,
    /// The bucket uses `lww`.
    pub is_lww: bool,
    pub set: ReplicaSet,
    /// `None` once the client has its response. It gets no outcome if it has to forward the write again, alone.
    pub client: Option<oneshot::Sender<Option<WriteOutcome>>>,
    /// Set while the write waits with others, whose deadlines may be later. Its own is checked afterwards, so a write
    /// that still waits at its deadline is never minted.
    pub waits_in_round: Arc<AtomicBool>,
    pub search: MinterSearch,
    pub turn: WriteTurn,
    /// The next round of the key waits until this is dropped.
    pub ticket: Option<Ticket<WriteRound>>,
    pub pre_read: PreRead,
    pub own_record: OwnRecord,
    /// The memory that the write lacked in a gathered bundle. It waits for that memory alone.
    pub share: Growing,
    pub exit: Option<ExitReason>,
    /// Set while the write is in a round that another write leads.
    pub joined: Option<RunningStep>,
    /// How many rounds this write has dropped out of without being minted.
    pub left_rounds: u8,
    /// Set once the write has found its key busy. It may wait in the queue and for its turn until then.
    pub busy_until: Option<Instant>,
    /// A write returns a turn only once. Otherwise a stale minter could restart it for ever.
    pub has_returned_turn: bool,
    pub session_retries: SessionRetries,
}

/// The request's end of a [`PendingWrite`].
pub(super) struct AwaitedWrite {
    path: KeyPath,
    level: Level,
    deadline: Instant,
    waits_in_round: Arc<AtomicBool>,
    outcome: oneshot::Receiver<Option<WriteOutcome>>,
}

impl AwaitedWrite {
    /// Waits for the outcome, for at most `margin` beyond the deadline. `None` if the write is sent back.
    pub(super) async fn outcome(
        mut self,
        layout: &Layout,
        margin: Duration,
    ) -> Option<WriteOutcome> {
        let mut received = timeout_at(self.deadline, &mut self.outcome).await;
        let is_unbegun = received.is_err() && self.waits_in_round.load(Ordering::SeqCst);
        if received.is_err() && !is_unbegun {
            received = timeout_at(self.deadline + margin, &mut self.outcome).await;
        }
        let error = match received {
            Ok(Ok(outcome)) => return outcome,
            Ok(Err(_)) => {
                let message = "the write ended unexpectedly; see the log of the node".into();
                OperationError::Internal { message, maybe_applied: true }
            }
            Err(_) => {
                let set = layout.replica_set(&self.path);
                let required = required_of(&set.write_quorums(self.level));
                let reached = Reports::new(&set).reached(&set, 0, required);
                OperationError::Timeout { reached, maybe_applied: !is_unbegun, context: None }
            }
        };
        Some(Err(WriteFailure { error: Box::new(error), is_unbegun }))
    }
}

/// How a write has reached this node.
#[derive(Clone, Copy)]
pub(in crate::coordinator) struct WriteOrigin {
    pub route: WriteRoute,
    /// The request has other writes too, so the limit on requests does not bound the memory of such writes.
    pub is_of_batch: bool,
    /// The write was forwarded in one message with other requests' keys, whose responses wait for its own.
    pub has_companions: bool,
}

impl WriteOrigin {
    /// Whether another node has sent the write. That node retries it if it is not begun here.
    pub(super) fn is_forwarded(self) -> bool {
        self.route != WriteRoute::Direct
    }
}

/// The sender of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteRoute {
    /// A client.
    Direct,
    /// A node that takes this one for healthy.
    Forwarded,
    /// A node that has no healthy replica left.
    LastResort,
}

/// The search for a replica that mints a write.
#[derive(Default)]
pub(super) struct MinterSearch {
    /// The replica that is currently being tried.
    pub minter: Option<ReplicaIndex>,
    /// The minter was chosen although it is sick.
    pub is_last_resort: bool,
    /// This node mints a write with an `Idempotency-Key`, although it is not the first live replica.
    pub mints_on_arrival: bool,
    /// The write was to be minted on arrival, and has found its key busy.
    pub is_left_to_first_replica: bool,
    /// Replicas that have provably not begun the write.
    pub passed: Places,
    /// The outcomes of the replicas in `passed`.
    pub reports: Option<Reports>,
    /// The last error that was specific to one replica.
    pub refusal: Option<Box<OperationError>>,
    /// The minter lacked the current cluster state, and was sent it. The write is retried there only once.
    pub was_taught: bool,
    /// The minter's clock when it rejected the write as too late, in ms since 1970.
    pub clock_ms: Option<u64>,
}

/// The turn of a write (`node/replica/turns.rs`).
#[derive(Debug, Default)]
pub(super) enum WriteTurn {
    /// The write needs no turn, or no replica could grant one.
    #[default]
    None,
    /// This node granted the turn. Dropping the guard ends it.
    Own(OwnTurn),
    /// No earlier replica is left to ask, so this node is to grant the turn.
    Due,
    /// The turn was requested from this replica.
    Asked(ReplicaIndex),
    /// This replica granted the turn. It ends when the write arrives there.
    Given(ReplicaIndex),
    /// The write is expected to fail, so it has returned its turn.
    Returned,
}

/// Whether the local record counts toward the read before the write. The mint reads that record under the key's lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OwnRecord {
    /// The level is met without the local record.
    NotCounted,
    Counted,
    /// An earlier attempt found the local record damaged or incomplete, so it no longer counts toward the quorum.
    Distrusted,
}

/// Why a write leaves its bundle before it is minted.
#[derive(Debug)]
pub(super) enum ExitReason {
    /// The write has to wait for a turn, for memory or for a slow replica. It continues in its own bundle.
    MustWait,
    /// The write restarts in this epoch, perhaps with another minter.
    Again,
    /// The write was rejected in a round, and restarts. The cause may be an earlier write of the round, which may
    /// itself still fail, so the rejection is not final.
    LeftRound,
    /// This node is sick, and the sender of the forwarded write does not know that yet.
    SteppedAside,
    /// The bucket accepts no writes in this epoch.
    Closed,
    /// No replica can mint the write, and its level is `any`.
    NoMinter,
    /// An earlier attempt of this write was already applied.
    Done(Receipt),
    Failed(Box<OperationError>),
}

impl From<OperationError> for ExitReason {
    fn from(error: OperationError) -> Self {
        Self::Failed(Box::new(error))
    }
}

/// A failure before anything was minted.
pub(super) fn unbegun(error: OperationError) -> WriteFailure {
    WriteFailure { error: Box::new(error), is_unbegun: true }
}

/// A failure of a write that was minted, or may have been.
pub(super) fn begun(error: OperationError) -> WriteFailure {
    WriteFailure { error: Box::new(error), is_unbegun: false }
}

impl WriteBundle {
    /// Adds a write, under the settings of its bucket.
    pub(super) fn add(
        &mut self,
        mut write: Write,
        origin: WriteOrigin,
        scope: &Scope,
    ) -> Result<AwaitedWrite, OperationError> {
        let Self { coordinator, layout, .. } = &*self;
        let bucket = coordinator.layout.bucket_settings(layout, &write.mutation.path.bucket);
        let level = write.terms.level.unwrap_or(bucket.w);
        let is_sloppy = write.terms.sloppy.unwrap_or(bucket.sloppy) || level == Level::Any;
        let set = layout.replica_set(&write.mutation.path);
        level.for_write(set.n()).map_err(|error| beyond_n(&error, write.terms.level, 'w'))?;
        if coordinator.runtime.instruments.has(PlantedBug::KeyForgotten) {
            write.intent = None;
        }
        if coordinator.runtime.instruments.has(PlantedBug::WriteIgnoresSession) {
            write.terms.freshness.session =
                write.terms.freshness.session.map(|_| Arc::new(Session::New));
        }
        let (client, outcome) = oneshot::channel();
        let awaited = AwaitedWrite {
            path: write.mutation.path.clone(),
            level,
            deadline: write.terms.deadline,
            waits_in_round: Arc::default(),
            outcome,
        };
        self.writes.push(PendingWrite {
            is_document: layout.state.features.has_documents(&write.mutation.path.bucket),
            is_lww: bucket.resolve == Resolve::Lww,
            origin,
            scope: scope.clone().of_request(write.terms.request_id.clone()),
            write,
            level,
            is_sloppy,
            set,
            client: Some(client),
            waits_in_round: Arc::clone(&awaited.waits_in_round),
            search: MinterSearch::default(),
            turn: WriteTurn::None,
            ticket: None,
            pre_read: PreRead::default(),
            own_record: OwnRecord::NotCounted,
            share: Growing::default(),
            exit: None,
            joined: None,
            left_rounds: 0,
            busy_until: None,
            has_returned_turn: false,
            session_retries: SessionRetries::default(),
        });
        Ok(awaited)
    }

    /// Creates another bundle in the same epoch. It has the earliest deadline of its own writes.
    pub(super) fn with(&self, writes: Vec<PendingWrite>) -> Self {
        let mut terms = writes[0].write.terms.of_calls(self.terms.at);
        writes.iter().for_each(|it| terms.deadline = terms.deadline.min(it.write.terms.deadline));
        Self {
            coordinator: Arc::clone(&self.coordinator),
            layout: Arc::clone(&self.layout),
            generation: Arc::clone(&self.generation),
            terms,
            suspended: self.suspended,
            is_gathered: self.is_gathered && writes.len() > 1,
            is_round: false,
            writes,
        }
    }

    /// Does `work` in a task, which logs and times it for the requests of the writes.
    pub(crate) fn spawn(self, work: impl FnOnce(Self) -> BoxFuture<'static, ()>) {
        let scope = match self.is_gathered {
            true => Scope::shared(self.writes.iter().map(|pending| &pending.scope)),
            false => self.writes[0].scope.clone(),
        };
        Arc::clone(&self.coordinator.runtime).tasks.spawn_in(scope, work(self));
    }

    /// A request to a replica on behalf of a write.
    pub(super) fn question(&self, pending: &PendingWrite, ask: impl Into<Question>) -> Question {
        let own = &pending.write.terms.request_id;
        ask.into()
            .of((self.is_gathered || Some(own) != self.terms.request_id.as_ref()).then_some(own))
    }

    /// Moves the bundle to the epoch of another layout.
    pub(crate) fn move_to(&mut self, layout: Arc<Layout>) {
        for pending in &mut self.writes {
            pending.set = layout.replica_set(pending.path());
            let bucket = &pending.write.mutation.path.bucket;
            let resolve = self.coordinator.layout.bucket_settings(&layout, bucket).resolve;
            pending.is_document = layout.state.features.has_documents(bucket);
            pending.is_lww = resolve == Resolve::Lww;
            pending.search = MinterSearch::default();
        }
        self.terms.at = layout.stamp;
        self.layout = layout;
    }

    /// Whether a write has to be minted by the key's first live replica.
    pub(super) fn needs_first_replica(&self, pending: &PendingWrite) -> bool {
        let write = &pending.write;
        (write.is_conditional() || write.intent.is_some() || pending.is_document)
            && !pending.search.mints_on_arrival
    }

    /// Whether a write needs a turn from the key's first live replica. With `lww`, each quorum write does. Otherwise
    /// a touch could miss the write, and lose its new expiry.
    pub(super) fn needs_turn(&self, pending: &PendingWrite) -> bool {
        let replaces_current = pending.write.mutation.seen == Seen::OwnRead;
        replaces_current
            || (pending.is_lww && pending.needs_majority())
            || pending.search.mints_on_arrival
            || self.needs_first_replica(pending)
    }

    pub(super) fn resolve_of(&self, pending: &PendingWrite) -> Resolve {
        self.coordinator.layout.bucket_settings(&self.layout, &pending.path().bucket).resolve
    }

    pub(super) fn demand_of(&self, pending: &PendingWrite) -> Option<Demand> {
        self.coordinator.demand_of(&pending.path().bucket, &pending.write.terms.freshness)
    }

    /// The session token to return after a write. It covers the versions in `record`, and those that the read before
    /// the write found on other replicas.
    pub(super) fn session_after(&self, pending: &PendingWrite, record: &Record) -> Option<String> {
        pending.write.terms.freshness.session.as_ref()?;
        let mut known = Summary::from(record);
        pending.pre_read.read.iter().for_each(|read| known.merge_in(read));
        let now_ms = self.coordinator.runtime.shared_ms();
        Some(self.coordinator.session_token(&self.layout, pending.path(), &known, now_ms))
    }

    /// Whether this bundle may block, which requires that it has only one write. Two larger bundles could deadlock,
    /// each holding a turn that the other needs.
    pub(crate) fn may_wait(&self) -> bool {
        matches!(&self.writes[..], [only] if !only.origin.has_companions)
    }
}

impl PendingWrite {
    pub(super) fn path(&self) -> &KeyPath {
        &self.write.mutation.path
    }

    /// Whether the write has to find the versions that its session has seen.
    pub(super) fn has_demand(&self) -> bool {
        self.write.terms.freshness.of_key().is_some()
    }

    /// How many replicas of the present set the level needs.
    pub(super) fn required(&self) -> u8 {
        required_of(&self.set.write_quorums(self.level))
    }

    /// Whether the level is at least `quorum`.
    pub(super) fn needs_majority(&self) -> bool {
        self.required() >= majority(self.set.n())
    }

    /// The nodes that count for the write: a sloppy write has fallbacks in place of replicas that are down.
    pub(super) fn counted_set(&self, layout: &Layout) -> Cow<'_, ReplicaSet> {
        match self.is_sloppy {
            true => Cow::Owned(layout.with_stand_ins(&self.set)),
            false => Cow::Borrowed(&self.set),
        }
    }

    /// Notes that the key is busy. Returns the end of the write's wait, which leaves it a quarter of its time.
    pub(super) fn note_busy_key(&mut self) -> Instant {
        let deadline = self.write.terms.deadline;
        let time_left = deadline.saturating_duration_since(Instant::now());
        *self.busy_until.get_or_insert(deadline - time_left / 4)
    }

    pub(super) fn set_waiting(&self, waits: bool) {
        self.waits_in_round.store(waits, Ordering::SeqCst);
    }

    /// Whether this node is the chosen minter.
    pub(super) fn is_minted_here(&self) -> bool {
        self.search.minter == self.set.local
    }

    /// Tells the forwarding node to send the write again, alone.
    pub(super) fn send_back(mut self) {
        debug_assert!(self.origin.is_forwarded(), "a client's write has no node to go back to");
        if let Some(client) = self.client.take() {
            drop(client.send(None));
        }
    }

    /// Responds to the client, at most once. The write continues even if the client has disconnected.
    pub(super) fn answer(&mut self, outcome: WriteOutcome) {
        if let Some(client) = self.client.take() {
            drop(client.send(Some(outcome)));
        }
    }
}
