//! How a record may be changed: an edit sees the stored record and decides what to store next. `change` takes
//! care of the lock, the batch, the indexes and the hints.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::{Instant, timeout_at};

use crate::replica::merge::Received;
use crate::replica::tree_entry::TreeEntry;
use crate::runtime::Runtime;
use crate::runtime::generations::Generation;
use starling_peer::messages::{Carried, Refusal};
use starling_protocol::causality::{Context, Dot, New, Record};
use starling_protocol::cluster::StateStamp;
use starling_storage::{BoxFuture, CommitError, Syncing};
use starling_types::{ActorId, NodeId};

/// One kind of change. It only computes: it reads no clock and no disk, and never waits.
pub(crate) trait Edit: Send {
    /// The error with which the edit is refused.
    type Refused: From<Refusal> + Send;

    /// The nodes for which the change is kept as a hint, in the same batch.
    fn hinted(&self) -> &[NodeId] {
        &[]
    }

    /// Whether the record is a document. Only then is [`Stored::actor`] set, and [`Self::memory_to_parse`] asked.
    fn is_document(&self) -> bool {
        false
    }

    /// The memory that [`Self::next`] takes to parse documents.
    fn memory_to_parse(&self, _now: &Stored) -> usize {
        0
    }

    /// Decides what to store in place of `now`.
    ///
    /// # Errors
    /// The edit is refused, and nothing is changed.
    fn next(self, now: &Stored) -> Result<Next, Self::Refused>;
}

/// A record as it is stored, under its key's lock.
#[derive(Debug)]
pub(crate) struct Stored {
    /// Boxed, because the record is moved through many steps.
    pub record: Box<Record>,
    pub tree_entry: TreeEntry,
    pub health: Health,
    /// The vnode has all acknowledged data, except for keys in quarantine.
    pub is_whole: bool,
    /// The actor that mints the next version, if the edit needs it.
    pub actor: Option<ActorId>,
}

/// Whether a stored record is intact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    Sound,
    /// The indexes don't match the record: they contain this tree entry. Detected only with [`ChangeOptions::verify`].
    WrongTreeEntry(TreeEntry),
    /// The record was damaged earlier, and no other replica's record has replaced it yet.
    Quarantined,
    /// The record was found damaged just now: it is deleted, and its key is in quarantine.
    Damaged,
}

/// The action that an edit chooses.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "made for each write, which a box would slow down")]
pub(crate) enum Next {
    /// Keep the stored record, and correct wrong index entries.
    Keep,
    /// Write a new version that replaces the versions in `seen`. The replica mints its dot.
    Write { new: New, seen: Context },
    /// Merge the received record. Refused if that record may be older than a purge.
    Merge(Received),
    /// Replace the record by a husk: its context without versions.
    Strip,
    /// Replace the record's expired values by the tombstones that represent them.
    FreeExpired,
    /// Remove the record.
    Remove,
    /// Remove the record, and quarantine its key until another replica's record has been merged. The caller has to fsync, before the node serves.
    Quarantine,
    /// Keep the stored record, and release its key from quarantine, so that reads count it again.
    EndQuarantine,
}

/// How a change is handled while the disk accepts no writes or the node is not serving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WhenFull {
    /// The change is applied anyway.
    Done,
    /// A full disk refuses new values, and refuses deletions once its reserved space is used up. A change that writes
    /// nothing succeeds. So a full node can still confirm records that it already has, and the senders can drop their
    /// copies.
    RefusedIfItWrites,
    /// Like [`Self::RefusedIfItWrites`], but values may use the reserved space too.
    TakenFromReserve,
}

/// The conditions and options of a change.
#[derive(Clone, Debug)]
pub(crate) struct ChangeOptions {
    /// The change is refused in any other cluster state.
    pub at: Option<StateStamp>,
    /// The latest time to get the lock and, for a new version, to mint its dot.
    pub deadline: Option<Instant>,
    /// The machine's total suspended time when the deadline was set.
    pub suspended: Duration,
    /// Once this generation has ended, the change is refused with [`Refusal::Later`], unless its batch is queued.
    pub generation: Option<Arc<Generation>>,
    pub when_full: WhenFull,
    /// Reads the record from the disk, and compares its indexes with it.
    pub verify: bool,
    pub syncing: Syncing,
}

impl Default for ChangeOptions {
    fn default() -> Self {
        Self {
            at: None,
            deadline: None,
            suspended: Duration::ZERO,
            generation: None,
            when_full: WhenFull::Done,
            verify: false,
            syncing: Syncing::AsConfigured,
        }
    }
}

impl ChangeOptions {
    /// For a change that checks the record against its indexes, in any cluster state.
    pub(crate) fn verifying() -> Self {
        Self { verify: true, ..Self::default() }
    }

    /// For a change that is valid in one cluster state only.
    pub(crate) fn at(at: StateStamp) -> Self {
        Self { at: Some(at), ..Self::default() }
    }

    /// For a change that stores clients' writes.
    pub(crate) fn for_clients(at: StateStamp, deadline: Instant) -> Self {
        Self { deadline: Some(deadline), when_full: WhenFull::RefusedIfItWrites, ..Self::at(at) }
    }

    /// Waits for a lock or for memory until the deadline.
    pub(super) async fn in_time<T>(&self, waiting: impl Future<Output = T>) -> Result<T, Refusal> {
        let mut waiting = std::pin::pin!(waiting);
        // Most locks are free, and need no timer.
        if let Some(ready) = waiting.as_mut().now_or_never() {
            return Ok(ready);
        }
        let waiting = self.in_generation(waiting);
        match self.deadline {
            Some(deadline) => timeout_at(deadline, waiting).await.map_err(|_| Refusal::TooLate)?,
            None => waiting.await,
        }
    }

    /// Waits until the generation ends at the latest. It must be safe to drop `waiting` halfway.
    pub(crate) async fn in_generation<T>(
        &self,
        waiting: Pin<&mut impl Future<Output = T>>,
    ) -> Result<T, Refusal> {
        match &self.generation {
            Some(generation) => generation.interrupt(waiting).await.ok_or(Refusal::Later),
            None => Ok(waiting.await),
        }
    }

    pub(super) fn check_generation(&self) -> Result<(), Refusal> {
        let has_ended = self.generation.as_deref().is_some_and(Generation::has_ended);
        if has_ended { Err(Refusal::Later) } else { Ok(()) }
    }
}

/// The result of a change, even if there was nothing to change.
#[derive(Clone, Debug)]
pub(crate) struct Changed {
    pub before: TreeEntry,
    pub after: TreeEntry,
    pub health: Health,
    pub record: Box<Record>,
    /// The record as it is sent to other nodes. After a merge, only if it differs from the received one.
    pub carried: Option<Carried>,
    /// The new version.
    pub wrote: Option<Wrote>,
}

/// A new version.
#[derive(Clone, Debug)]
pub(crate) struct Wrote {
    pub dot: Dot,
    /// The context that the writer had seen.
    pub seen: Context,
    /// The local versions that the new version replaces.
    pub replaced: Vec<Dot>,
}

/// A future that resolves when a change's batch is durable or has failed. If nothing changed, it resolves when the
/// stored record is durable.
///
/// It holds the locks of the batch's keys until then, so await it soon. If it is dropped first, a task takes it over.
#[derive(Default)]
pub(crate) struct Committing(pub(super) Option<(Arc<Runtime>, Commit)>);

type Commit = BoxFuture<'static, Result<(), CommitError>>;

impl Future for Committing {
    type Output = Result<(), CommitError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut std::task::Context<'_>) -> Poll<Self::Output> {
        let Some((_, ending)) = &mut self.0 else { return Poll::Ready(Ok(())) };
        let outcome = ready!(ending.as_mut().poll(context));
        self.0 = None;
        Poll::Ready(outcome)
    }
}

impl Drop for Committing {
    fn drop(&mut self) {
        if let Some((runtime, ending)) = self.0.take() {
            runtime.tasks.adopt(async { drop(ending.await) });
        }
    }
}

/// Checks a record: corrects wrong indexes, and quarantines its key if the record is damaged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Look;

impl Edit for Look {
    type Refused = Refusal;

    fn next(self, _now: &Stored) -> Result<Next, Refusal> {
        Ok(Next::Keep)
    }
}
