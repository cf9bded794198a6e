//! The part of a write that all steps and all of its restarts share.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::bundle::WriteDriver;
use super::minter::MinterSearch;
use crate::coordinator::freshness::SessionRetries;
use crate::coordinator::{Reports, beyond_n, required_of};
use crate::layout::{Layout, Place, ReplicaSet};
use crate::operation::Write;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::WriteFailure;
use starling_protocol::causality::{Resolve, Session, Value};
use starling_protocol::operation::{OperationError, Reached, ReplicaOutcome, Seen, WriteAnswer};
use starling_protocol::quorum::majority;
use starling_telemetry::{RunningStep, Scope};
use starling_types::{KeyPath, Level, Lifespan};

pub(super) type WriteOutcome = Result<WriteAnswer, WriteFailure>;

/// A client's write, under the settings of its bucket.
pub(in crate::coordinator) struct PendingWrite {
    pub(super) write: Write,
    /// The scope of its request.
    pub(super) scope: Scope,
    pub(super) origin: WriteOrigin,
    /// W, and whether fallbacks count. Both come from the request, or otherwise from the bucket.
    pub(super) level: Level,
    pub(super) is_sloppy: bool,
    /// The bucket holds documents.
    pub(super) is_document: bool,
    pub(super) resolve: Resolve,
    pub(super) set: ReplicaSet,
    pub(super) client: WriteClient,
    pub(super) past: PastTries,
}

/// The facts that a write keeps when it starts again. Each one bounds a kind of restart.
#[derive(Default)]
pub(super) struct PastTries {
    pub search: MinterSearch,
    /// The local record was found damaged or incomplete, so it no longer counts towards the read.
    pub distrusts_own_record: bool,
    /// How many rounds the write has dropped out of, or has left because no other write joined it.
    pub spent_rounds: u8,
    /// Set once the write has found its key busy. It may wait in the queue and for its turn until then.
    pub busy_until: Option<Instant>,
    /// A write returns a turn only once. Otherwise a stale minter could restart it for ever.
    pub has_returned_turn: bool,
    pub session_retries: SessionRetries,
}

/// How a write has reached this node.
#[derive(Clone, Copy)]
pub(super) struct WriteOrigin {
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

impl PendingWrite {
    /// Also returns the end at which the request waits.
    pub(super) fn new(
        driver: &WriteDriver,
        mut write: Write,
        origin: WriteOrigin,
        scope: &Scope,
    ) -> Result<(Box<Self>, AwaitedWrite), OperationError> {
        let WriteDriver { coordinator, layout, .. } = driver;
        let path = write.mutation.path.clone();
        let bucket = coordinator.layout.bucket_settings(layout, &path.bucket);
        let level = write.terms.level.unwrap_or(bucket.w);
        let set = layout.replica_set(&path);
        level.for_write(set.n()).map_err(|error| beyond_n(&error, write.terms.level, 'w'))?;
        if driver.has(PlantedBug::KeyForgotten) {
            write.intent = None;
        }
        if driver.has(PlantedBug::WriteIgnoresSession) {
            write.terms.freshness.session =
                write.terms.freshness.session.map(|_| Arc::new(Session::New));
        }
        let (sender, outcome) = oneshot::channel();
        let waits_in_round = Arc::default();
        let pending = Box::new(Self {
            scope: scope.clone().of_request(write.terms.request_id.clone()),
            origin,
            level,
            is_sloppy: write.terms.sloppy.unwrap_or(bucket.sloppy) || level == Level::Any,
            is_document: layout.state.features.has_documents(&path.bucket),
            resolve: bucket.resolve,
            set,
            client: WriteClient {
                outcome: Some(sender),
                waits_in_round: Arc::clone(&waits_in_round),
                round_step: None,
            },
            past: PastTries::default(),
            write,
        });
        let deadline = pending.deadline();
        Ok((pending, AwaitedWrite { path, level, deadline, waits_in_round, outcome }))
    }

    /// Takes the replicas and the bucket's kind from the driver's layout.
    pub(super) fn move_to(&mut self, driver: &WriteDriver) {
        let path = &self.write.mutation.path;
        let layout = &driver.layout;
        self.set = layout.replica_set(path);
        self.is_document = layout.state.features.has_documents(&path.bucket);
        self.resolve = driver.coordinator.layout.bucket_settings(layout, &path.bucket).resolve;
        self.past.search = MinterSearch::default();
    }

    pub(super) const fn path(&self) -> &KeyPath {
        &self.write.mutation.path
    }

    pub(super) fn place(&self) -> Place {
        Place::new(self.set.vnode, self.path().clone())
    }

    pub(super) fn value(&self) -> Option<&Value> {
        self.write.mutation.content.value()
    }

    pub(super) const fn deadline(&self) -> Instant {
        self.write.terms.deadline
    }

    /// Whether the write has to find the versions that its session has seen.
    pub(super) fn has_demand(&self) -> bool {
        self.write.terms.freshness.of_key().is_some()
    }

    /// Whether the write has no context, and so replaces all versions that its read finds.
    pub(super) fn replaces_current(&self) -> bool {
        self.write.mutation.seen == Seen::OwnRead
    }

    /// Whether the key's first live replica should mint the write.
    pub(super) fn belongs_to_first_replica(&self) -> bool {
        self.write.is_conditional() || self.write.intent.is_some() || self.is_document
    }

    /// Whether the write needs a turn from the key's first live replica. With `lww`, each quorum write does. Otherwise
    /// a touch could miss the write, and lose its new expiry.
    pub(super) fn needs_turn(&self) -> bool {
        self.replaces_current()
            || self.belongs_to_first_replica()
            || (self.resolve == Resolve::Lww && self.needs_majority())
    }

    /// Whether the write depends on the stored versions.
    pub(super) fn needs_read(&self) -> bool {
        self.replaces_current()
            || self.belongs_to_first_replica()
            || self.has_demand()
            || self.write.lifespan == Lifespan::Kept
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
        if self.is_sloppy {
            Cow::Owned(layout.with_stand_ins(&self.set))
        } else {
            Cow::Borrowed(&self.set)
        }
    }

    /// Notes that the key is busy. Returns the end of the write's wait, which leaves it a quarter of its time.
    pub(super) fn note_busy_key(&mut self) -> Instant {
        let deadline = self.deadline();
        let time_left = deadline.saturating_duration_since(Instant::now());
        *self.past.busy_until.get_or_insert(deadline - time_left / 4)
    }

    /// The report of a write that this replica has not minted.
    pub(super) fn reached_only_here(&self, outcome: ReplicaOutcome) -> Reached {
        let mut reports = Reports::new(&self.set);
        if let Some(own) = self.set.local {
            reports.set(own, outcome);
        }
        reports.reached(&self.set, 0, self.required())
    }

    /// The error of a write that has waited too long to be minted.
    pub(super) fn unminted_timeout(&self) -> OperationError {
        let reached = self.reached_only_here(ReplicaOutcome::Timeout);
        OperationError::Timeout { reached, maybe_applied: false, context: None }
    }
}

/// The way from a write to the request that waits for it. That is a client's, or that of the forwarding node.
pub(super) struct WriteClient {
    /// `None` once the request has its outcome.
    outcome: Option<oneshot::Sender<Option<WriteOutcome>>>,
    waits_in_round: Arc<AtomicBool>,
    /// Shows in the log of a slow request that another write has led its round.
    round_step: Option<RunningStep>,
}

impl WriteClient {
    pub(super) const fn is_waiting(&self) -> bool {
        self.outcome.is_some()
    }

    /// Responds at most once. The write continues even if the client has disconnected.
    pub(super) fn answer(&mut self, outcome: WriteOutcome) {
        if let Some(sender) = self.outcome.take() {
            drop(sender.send(Some(outcome)));
        }
    }

    /// Tells the forwarding node to send the write again, alone.
    pub(super) fn send_back(&mut self) {
        if let Some(sender) = self.outcome.take() {
            drop(sender.send(None));
        }
    }

    /// Set this while the write waits with others, whose deadlines may be later. If its own deadline passes meanwhile, the
    /// client is told that it was not applied. So check that deadline after clearing this, and before the mint.
    pub(super) fn set_waits_in_round(&self, waits: bool) {
        self.waits_in_round.store(waits, Ordering::SeqCst);
    }

    pub(super) fn waits_in_round(&self) -> bool {
        self.waits_in_round.load(Ordering::SeqCst)
    }

    pub(super) fn follow_leader(&mut self, scope: &Scope) {
        self.round_step = scope.step("round", None);
        self.set_waits_in_round(true);
    }

    pub(super) fn leave_round(&mut self) {
        self.round_step = None;
        self.set_waits_in_round(false);
    }
}

/// The request's end of a [`WriteClient`].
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

/// A failure before anything was minted. The error may still say that an earlier attempt may have been applied.
pub(super) fn unbegun(error: OperationError) -> WriteFailure {
    WriteFailure { error: Box::new(error), is_unbegun: true }
}

/// A failure of a write that was minted, or may have been.
pub(super) fn begun(error: OperationError) -> WriteFailure {
    WriteFailure { error: Box::new(error), is_unbegun: false }
}
