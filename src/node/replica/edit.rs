//! How a record may be changed: an edit sees the stored record and decides what to store next. `change` takes
//! care of the lock, the batch, the indexes and the hints.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

use tokio::time::Instant;

use crate::replica::merge::Received;
use crate::replica::tree_entry::TreeEntry;
use crate::runtime::Runtime;
use starling_peer::messages::{Carried, Refusal};
use starling_protocol::causality::{Context, Dot, New, Record};
use starling_protocol::cluster::StateStamp;
use starling_storage::{BoxFuture, CommitError, Syncing};
use starling_types::{ActorId, NodeId};

/// One kind of change. It only computes: it reads no clock and no disk, and never waits.
pub trait Edit: Send {
    /// Why nothing is changed.
    type Refused: From<Refusal> + Send;

    /// The nodes for which the change is kept as a hint, in the same batch.
    fn hinted(&self) -> &[NodeId] {
        &[]
    }

    /// Whether [`Stored::actor`] has to be set.
    fn needs_actor(&self) -> bool {
        false
    }

    /// What to store in place of `now`.
    ///
    /// # Errors
    /// The edit is refused, and nothing is changed.
    fn next(self, now: &Stored) -> Result<Next, Self::Refused>;
}

/// A record as it is stored, under its key's lock.
#[derive(Debug)]
pub struct Stored {
    /// On the heap, as all that becomes of it is handed on from step to step.
    pub record: Box<Record>,
    pub tree_entry: TreeEntry,
    pub health: Health,
    /// The actor that mints the next version, if the edit needs it.
    pub actor: Option<ActorId>,
}

/// What is wrong with a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    Sound,
    /// The record's indexes hold this tree entry instead of its own. Detected only with [`ChangeTerms::verify`].
    WrongIndexes(TreeEntry),
    /// The record was damaged earlier, and no other replica's record has replaced it yet.
    Quarantined,
    /// The record was found damaged just now: it is deleted, and its key is in quarantine.
    Damaged,
}

/// What is to be stored.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "made for each write, which a box would slow down")]
pub enum Next {
    /// The stored record. Wrong index entries are corrected.
    Keep,
    /// A new version, in place of those that its writer had seen. The replica gives it its dot.
    Write { new: New, seen: Context },
    /// The merge of both records. Refused if the received one may be older than a purge.
    Merge(Received),
    /// A husk: the record's context without versions.
    Strip,
    /// Nothing.
    Remove,
    /// Nothing. The key goes into quarantine until another replica's record has been merged.
    Quarantine,
    /// The stored record. Its key leaves quarantine, so that reads count it again.
    EndQuarantine,
}

/// What becomes of a change while the disk takes no writes or the node does not serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenFull {
    /// It is done all the same.
    Done,
    /// On a full disk it is refused only if it writes something, and a deletion only once the reserve is used up. So a
    /// full node still confirms to others that it has what they send, and they can drop theirs.
    RefusedIfItWrites,
}

/// The conditions and options of a change.
#[derive(Clone, Debug)]
pub struct ChangeTerms {
    /// Refused in any other cluster state.
    pub at: Option<StateStamp>,
    /// The latest time to get the lock and, for a new version, to mint its dot.
    pub deadline: Option<Instant>,
    /// For how long the machine had been suspended when the deadline was set.
    pub suspended: Duration,
    pub when_full: WhenFull,
    /// Reads the record from the disk, and compares its indexes with it.
    pub verify: bool,
    pub syncing: Syncing,
}

impl Default for ChangeTerms {
    fn default() -> Self {
        Self {
            at: None,
            deadline: None,
            suspended: Duration::ZERO,
            when_full: WhenFull::Done,
            verify: false,
            syncing: Syncing::AsConfigured,
        }
    }
}

impl ChangeTerms {
    /// For a change that checks the record against its indexes, in any cluster state.
    pub fn verifying() -> Self {
        Self { verify: true, ..Self::default() }
    }

    /// For a change that is valid in one cluster state only.
    pub fn at(at: StateStamp) -> Self {
        Self { at: Some(at), ..Self::default() }
    }

    /// For a change that stores what clients write.
    pub fn for_clients(at: StateStamp, deadline: Instant) -> Self {
        Self { deadline: Some(deadline), when_full: WhenFull::RefusedIfItWrites, ..Self::at(at) }
    }
}

/// The result of a change, even if there was nothing to change.
#[derive(Clone, Debug)]
pub struct Changed {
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
pub struct Wrote {
    pub dot: Dot,
    /// What its writer had seen.
    pub seen: Context,
    /// What it replaces here.
    pub replaced: Vec<Dot>,
}

/// Ends when the batch of a change is durable or has failed; if nothing was changed, when the stored record is durable.
///
/// It holds the locks of the batch's keys until then, so await it soon. If it is dropped first, a task takes it over.
#[derive(Default)]
pub struct Committing(pub(super) Option<(Arc<Runtime>, Commit)>);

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
pub struct Look;

impl Edit for Look {
    type Refused = Refusal;

    fn next(self, _now: &Stored) -> Result<Next, Refusal> {
        Ok(Next::Keep)
    }
}
