//! A client's write as an edit of this node's record. A write that has its dot is *minted*.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::time::Instant;

use crate::coordinator::Reports;
use crate::coordinator::write::bundle::{ExitReason, OwnRecord, PendingWrite, WriteBundle};
use crate::coordinator::write::document::DocumentOutcome;
use crate::coordinator::write::retried::refuse_known;
use crate::layout::Place;
use crate::memory::{Growing, OPERATION_BYTES, PATIENCE, SMALL_BYTES, Share};
use crate::operation::{Write, WriteKind};
use crate::peers::calls::PeerFailure;
use crate::replica::edit::{ChangeOptions, Changed, Committing, Edit, Health, Next, Stored, Wrote};
use crate::replica::sending::SendGuard;
use crate::runtime::instruments::{MintedWrite, PlantedBug};
use starling_peer::messages::{Carried, Refusal};
use starling_protocol::causality::{
    Content, Context, ContextToken, Dot, Liveness, New, Origin, Record, Resolve, Shown, Summary,
    Value, Version, VersionHead, token_cover_for_get,
};
use starling_protocol::operation::{EtagSet, OperationError, Reached, ReplicaOutcome, Seen};
use starling_types::{Lifespan, NodeId, VnodeId};

/// How many copies of the record a write holds until the replicas have it: as read, as stored, in the store's log, and
/// in messages.
const HELD_BY_WRITE: usize = 4;

/// A new version, whose batch is on its way to the disk.
pub(super) struct NewVersion {
    pub dot: Dot,
    /// The vnode that has minted it.
    pub vnode: VnodeId,
    /// The record with the new version.
    pub record: Box<Record>,
    /// `record` in its stored form.
    pub stored: Carried,
    /// The replaced versions, found locally or by the read before the write.
    pub replaced: Vec<Dot>,
    /// The replicas that were down at the mint. Their hints are stored in the same batch as the write.
    pub hinted: Vec<NodeId>,
    /// The memory reserved for the record, if it is large.
    pub share: Option<Share>,
    /// Set in a document bucket.
    pub document: Option<DocumentOutcome>,
}

/// A write's edit of the local record.
pub(super) struct WriteEdit<'a> {
    pub bundle: &'a WriteBundle,
    /// One write, or the edits of a document's round.
    pub writes: &'a [PendingWrite],
    /// The time for expiry checks of values and receipts, in ms since 1970.
    pub now_ms: u64,
    /// See [`crate::runtime::Runtime::tie_ms`].
    pub tie_ms: u64,
    pub reserved: &'a mut Reserved,
}

/// The resources and results of a write, apart from its new version.
#[derive(Default)]
pub(super) struct Reserved {
    share: Growing,
    /// The replicas that are down, and for which no fallback will keep the write.
    hinted: Vec<NodeId>,
    /// For each write of a document, its outcome; `None` if it was refused.
    pub documents: Vec<Option<DocumentOutcome>>,
}

/// Why nothing was minted.
pub(super) enum MintError {
    /// This replica refused.
    Refused(Refusal),
    /// There is not enough memory for the write's copies of the record.
    NoRoom,
    /// The local record counted toward the quorum of the read before the write, but it may lack acknowledged data.
    NotWhole,
    /// The new value is computed from the present one, and other replicas have versions that have to be merged here first.
    Lacking,
    /// The local record lacks a part of the heads that came with the write. They may be older than a purge.
    BehindProbe,
    Exit(ExitReason),
}

impl From<Refusal> for MintError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl WriteBundle {
    /// Mints the writes in one batch. Returns the new versions of the writes that have no exit reason, in their order.
    pub(super) async fn mint(&mut self) -> (Vec<NewVersion>, Committing, SendGuard) {
        debug_assert!(self.writes.iter().all(PendingWrite::is_minted_here), "others are forwarded");
        debug_assert!(self.writes.iter().all(|it| it.exit.is_none()), "those have left");
        debug_assert_eq!(
            self.writes.iter().map(PendingWrite::path).collect::<BTreeSet<_>>().len(),
            if self.is_round { 1 } else { self.writes.len() },
            "a round has one key, and any other bundle has each key once"
        );
        debug_assert!(
            self.writes.iter().all(|it| !it.waits_in_round.load(Ordering::SeqCst)),
            "the client of a waiting write is told that it was not applied"
        );
        // How many writes become one version.
        let together =
            if self.is_round && self.writes[0].is_document { self.writes.len() } else { 1 };
        let mut reserved: Vec<Reserved> =
            self.writes.iter().step_by(together).map(|it| self.reserved(it)).collect();
        reserved[0].share = std::mem::take(&mut self.writes[0].share);
        let (changed, committing) = self.change_records(together, &mut reserved).await;
        let mut minted = Vec::with_capacity(self.writes.len());
        for (index, (changed, reserved)) in changed.into_iter().zip(reserved).enumerate() {
            match changed {
                Ok(changed) if self.writes[index].is_document => {
                    self.share_version(index, &changed, reserved, &mut minted);
                }
                Ok(changed) => {
                    minted.push(self.new_version(&self.writes[index], changed, reserved))
                }
                // The write is a retry that was already applied. Respond from its receipt instead of restarting it,
                // because later writes may evict that receipt.
                Err(done @ MintError::Exit(ExitReason::Done(_))) => {
                    self.take_mint_error(index, done)
                }
                Err(error) if self.is_round => {
                    // These refusals don't depend on the other writes, so they don't count towards going alone.
                    let is_cut_short =
                        matches!(error, MintError::Refused(Refusal::Later | Refusal::TooLate));
                    for at in index..index + together {
                        self.writes[at].exit = Some(if is_cut_short {
                            self.timeout_of(&self.writes[at]).unwrap_or(ExitReason::Again)
                        } else {
                            ExitReason::LeftRound
                        });
                    }
                }
                // A restart would read the large record again on each replica.
                Err(MintError::NoRoom)
                    if reserved.share.is_lacking()
                        && self.is_gathered
                        && !self.writes[index].origin.has_companions =>
                {
                    self.writes[index].share = reserved.share;
                }
                Err(error) => self.take_mint_error(index, error),
            }
        }
        if self.is_round {
            self.pass_turn();
        }
        let is_minted = |it: &&PendingWrite| it.exit.is_none() && !it.share.is_lacking();
        let sent = self.writes.iter().filter(is_minted).map(|it| it.path().clone());
        (minted, committing, self.coordinator.replica.sending.begin(sent.collect()))
    }

    /// The time after which nothing is minted.
    fn mint_deadline(&self) -> Instant {
        let instruments = &self.coordinator.runtime.instruments;
        if self.is_round && !instruments.has(PlantedBug::DeadlinesBundled) {
            let deadlines = self.writes.iter().map(|it| it.write.terms.deadline);
            return deadlines.fold(self.terms.deadline, Ord::min);
        }
        match &self.writes[..] {
            // Writes that go alone can arrive faster than the disk stores them. Each would then get the key's lock
            // just before its deadline, and end in doubt. It may have to wait as long again on the other replicas.
            [only] if only.ticket.is_none() => Instant::now() + self.time_left() / 3,
            _ => self.terms.deadline,
        }
    }

    /// Updates the records. If there is only one update, and it lacks memory or other replicas' versions, waits for
    /// them and retries. The key's lock is not held during the wait.
    async fn change_records(
        &mut self,
        together: usize,
        reserved: &mut [Reserved],
    ) -> (Vec<Result<Changed, MintError>>, Committing) {
        let coordinator = Arc::clone(&self.coordinator);
        let deadline = self.mint_deadline();
        let terms = ChangeOptions {
            suspended: self.suspended,
            generation: Some(Arc::clone(&self.generation)),
            ..ChangeOptions::for_clients(self.terms.at, deadline)
        };
        let mut patience = None;
        loop {
            if let [Reserved { share, .. }] = reserved
                && share.is_lacking()
            {
                let until = *patience.get_or_insert_with(|| Instant::now() + PATIENCE);
                let room = &coordinator.runtime.memory.writes;
                if !Box::pin(share.wait(room, until.min(deadline))).await {
                    return (vec![Err(MintError::NoRoom)], Committing::default());
                }
                share.begin();
            }
            let now_ms = coordinator.runtime.shared_ms();
            let tie_ms = coordinator.runtime.tie_ms();
            let edits =
                self.writes.chunks(together).zip(&mut *reserved).map(|(writes, reserved)| {
                    let place = Place::new(writes[0].set.vnode, writes[0].path().clone());
                    (place, WriteEdit { bundle: self, writes, now_ms, tie_ms, reserved })
                });
            let edits: Vec<(Place, WriteEdit<'_>)> = edits.collect();
            let (changed, committing) = coordinator.replica.change_all(edits, &terms).await;
            match changed[..] {
                [Err(MintError::Lacking)] => {
                    let mut fetching = Box::pin(self.fetch_lacking());
                    if let Ok(Err(exit)) = terms.in_generation(fetching.as_mut()).await {
                        return (vec![Err(MintError::Exit(exit))], committing);
                    }
                }
                [Err(MintError::NoRoom)] if reserved[0].share.is_lacking() => {}
                _ => return (changed, committing),
            }
        }
    }

    /// Gives a document's new version to each write that contributed to it, starting at `first`. The other writes leave
    /// the round.
    fn share_version(
        &mut self,
        first: usize,
        changed: &Changed,
        mut reserved: Reserved,
        minted: &mut Vec<NewVersion>,
    ) {
        let outcomes = std::mem::take(&mut reserved.documents);
        // Only the last write is replicated, so it takes over the memory reservation and the list of hinted replicas.
        let last = outcomes.iter().rposition(Option::is_some);
        for (index, document) in outcomes.into_iter().enumerate() {
            if document.is_none() {
                self.writes[first + index].exit = Some(ExitReason::LeftRound);
                continue;
            }
            let reserved = if Some(index) == last {
                std::mem::take(&mut reserved)
            } else {
                Reserved::default()
            };
            let version = self.new_version(&self.writes[first + index], changed.clone(), reserved);
            minted.push(NewVersion { document, ..version });
        }
    }

    fn reserved(&self, PendingWrite { set, is_sloppy, .. }: &PendingWrite) -> Reserved {
        let kept_elsewhere = if *is_sloppy { self.layout.fallbacks(set).len() } else { 0 };
        let down = set.indices().filter(|replica| !set.is_up(*replica)).skip(kept_elsewhere);
        let hinted = down.map(|replica| set.peer(replica).id.clone()).collect();
        Reserved { hinted, ..Reserved::default() }
    }

    fn new_version(
        &self,
        pending: &PendingWrite,
        changed: Changed,
        reserved: Reserved,
    ) -> NewVersion {
        let Changed { record, carried, wrote, .. } = changed;
        let Wrote { dot, seen, mut replaced } = wrote.expect("the edit writes a version");
        replaced.extend(pending.pre_read.read.iter().flat_map(|read| seen.intersect(read.dots())));
        let (request_id, path) = (&pending.write.terms.request_id, pending.path());
        tracing::trace!(%request_id, %dot, "minted");
        self.coordinator.runtime.instruments.minted(|| MintedWrite {
            request_id: request_id.clone(),
            path: path.clone(),
            dot,
            seen,
        });
        let Reserved { mut share, hinted, .. } = reserved;
        NewVersion {
            dot,
            vnode: pending.set.vnode,
            record,
            stored: carried.expect("a version that was written is sent on"),
            replaced,
            hinted,
            share: share.take_share(),
            document: None,
        }
    }

    /// Fails a write that is not minted, if its own deadline has passed.
    pub(super) fn timeout_of(&self, pending: &PendingWrite) -> Option<ExitReason> {
        let is_late =
            self.coordinator.runtime.is_too_late(pending.write.terms.deadline, self.suspended);
        is_late.then(|| pending.unminted_timeout().into())
    }

    fn take_mint_error(&mut self, index: usize, error: MintError) {
        let (may_wait, coordinator) = (self.may_wait(), &self.coordinator);
        let pending = &mut self.writes[index];
        let error = match error {
            MintError::Exit(exit) => return pending.exit = Some(exit),
            MintError::NoRoom | MintError::Lacking if !may_wait => {
                return pending.exit = Some(ExitReason::MustWait);
            }
            MintError::NoRoom => OperationError::Overloaded,
            MintError::Lacking | MintError::BehindProbe | MintError::Refused(Refusal::Later) => {
                return pending.exit = Some(ExitReason::Again);
            }
            MintError::NotWhole => {
                pending.own_record = OwnRecord::Distrusted;
                return pending.exit = Some(ExitReason::Again);
            }
            // The other replicas may be enough for the level.
            MintError::Refused(Refusal::DiskFull) => {
                let full =
                    OperationError::DiskFull { node: coordinator.runtime.settings.id.clone() };
                return pending.pass_minter(ReplicaOutcome::DiskFull, Some(Box::new(full)));
            }
            MintError::Refused(Refusal::NotServing) => {
                let why =
                    coordinator.disk.failure().unwrap_or_else(|| "the node is stopping".into());
                OperationError::NotReady(format!("{why}; ask another one"))
            }
            // The deadline that has passed may be another request's.
            MintError::Refused(Refusal::TooLate)
                if pending.write.terms.deadline > self.terms.deadline =>
            {
                return pending.exit = Some(ExitReason::MustWait);
            }
            MintError::Refused(Refusal::TooLate) => pending.unminted_timeout(),
            MintError::Refused(other) => {
                let reached = only_here(pending, PeerFailure::Refused(other).outcome());
                OperationError::LevelNotReached { reached, maybe_applied: false, context: None }
            }
        };
        pending.exit = Some(error.into());
    }
}

impl PendingWrite {
    /// The error of a write that has waited too long to be minted.
    pub(super) fn unminted_timeout(&self) -> OperationError {
        let reached = only_here(self, ReplicaOutcome::Timeout);
        OperationError::Timeout { reached, maybe_applied: false, context: None }
    }
}

/// The report of a write that was sent to no other replica.
fn only_here(pending: &PendingWrite, outcome: ReplicaOutcome) -> Reached {
    let mut reports = Reports::new(&pending.set);
    pending.set.local.into_iter().for_each(|own| reports.set(own, outcome));
    reports.reached(&pending.set, 0, pending.required())
}

impl Edit for WriteEdit<'_> {
    type Refused = MintError;

    fn hinted(&self) -> &[NodeId] {
        &self.reserved.hinted
    }

    fn is_document(&self) -> bool {
        self.pending().is_document
    }

    fn memory_to_parse(&self, now: &Stored) -> usize {
        self.memory_for_document(&now.record)
    }

    fn next(mut self, now: &Stored) -> Result<Next, MintError> {
        let is_whole = now.is_whole && !matches!(now.health, Health::Quarantined | Health::Damaged);
        if self.pending().own_record == OwnRecord::Counted && !is_whole {
            return Err(MintError::NotWhole);
        }
        if self.pending().pre_read.is_ahead_of(&now.record) {
            return Err(MintError::BehindProbe);
        }
        if self.pending().is_document { self.next_document(now) } else { self.next_value(now) }
    }
}

impl<'a> WriteEdit<'a> {
    /// The write, or the first write of a round of edits.
    pub(super) fn pending(&self) -> &'a PendingWrite {
        &self.writes[0]
    }

    /// The new version of an ordinary key.
    fn next_value(&mut self, now: &Stored) -> Result<Next, MintError> {
        let write = &self.pending().write;
        refuse_known(&now.record, write, || self.now_ms).map_err(MintError::Exit)?;
        self.check_conditions(&now.record).map_err(|error| MintError::Exit(error.into()))?;
        if self.pending().lacks_turn() {
            return Err(MintError::Exit(ExitReason::Again));
        }
        let content = self.content(&now.record)?;
        let seen = self.seen(&now.record);
        let bytes = self.reserve_memory(&now.record)?;
        if !write.mutation.content.is_tombstone() {
            let checked = self.check_siblings(&now.record, &seen, bytes);
            checked.map_err(|error| MintError::Exit(error.into()))?;
        }
        let touched = self.touched(&now.record);
        let origin = touched
            .filter(VersionHead::yields)
            .map_or_else(|| self.origin(&now.record), |head| head.origin);
        let replaced_receipts =
            self.pending().pre_read.read.as_ref().map(|it| it.receipts().within(&seen));
        let new = New {
            content,
            origin,
            expires_ms: self.expires_ms(&now.record, &seen),
            intent: write.intent,
            after_s: self.modified_s(&now.record),
            knew_replaced: origin != Origin::Plain && self.knew_replaced(&now.record, &seen),
            replaced_receipts: replaced_receipts.unwrap_or_default(),
            value_stamp: touched.map(|head| head.value_stamp),
        };
        Ok(Next::Write { new, seen })
    }

    /// Reserves the memory for the copies of a large record. Returns the length of the new values.
    pub(super) fn reserve_memory(&mut self, here: &Record) -> Result<usize, MintError> {
        let values = self.writes.iter().filter_map(|it| it.write.mutation.content.value());
        let bytes = values.clone().map(|value| value.body.len()).sum();
        let (held, room) = (
            here.memory_bytes() + values.map(Value::memory_bytes).sum::<usize>(),
            &self.bundle.coordinator.runtime.memory.writes,
        );
        // Each write of a round holds a copy of the record, so only the first write may proceed if the record is large.
        let is_later =
            self.bundle.is_round && !std::ptr::eq(self.pending(), &self.bundle.writes[0]);
        let needed = HELD_BY_WRITE * (held + self.pending().path().key.as_bytes().len());
        let is_free = if self.pending().origin.is_of_batch {
            needed <= OPERATION_BYTES
        } else {
            held <= SMALL_BYTES
        };
        let is_large = here.value_bytes() + bytes > SMALL_BYTES;
        if (is_later && is_large) || !(is_free || self.reserved.share.grow(room, needed)) {
            return Err(MintError::NoRoom);
        }
        Ok(bytes)
    }

    /// The local heads, merged with the result of the read before the write.
    fn known(&self, here: &Record) -> Summary {
        let mut known = Summary::from(here);
        if let Some(read) = &self.pending().pre_read.read {
            let _ = known.merge(read);
        }
        known
    }

    /// The content of the new version.
    fn content(&self, here: &Record) -> Result<Content, MintError> {
        let write = &self.pending().write;
        match write.kind {
            WriteKind::Touch => {
                let value = self.own_value(here).map_err(|error| MintError::Exit(error.into()))?;
                Ok(Content::Value(value.rewritten()))
            }
            WriteKind::Increment => self.incremented(here).map(Content::Value),
            _ => Ok(write.mutation.content.clone()),
        }
    }

    /// The value that this replica shows. Fails unless there is exactly one, and the replica is not stale.
    pub(super) fn own_value(&self, here: &Record) -> Result<Value, OperationError> {
        let known = self.known(here);
        let known = known.at(self.now_ms);
        let own = here.at(self.now_ms);
        if own.etag_set() == known.etag_set()
            && let Shown::One(version) = own.shown(self.resolve())
            && let Content::Value(value) = version.into_content()
        {
            return Ok(value);
        }
        Err(self.precondition_failed(&known))
    }

    /// The version whose rank a touch keeps with `lww`, so that the touch undoes no concurrent write. `None` for other
    /// writes.
    fn touched(&self, here: &Record) -> Option<VersionHead> {
        let pending = self.pending();
        let keeps_rank = matches!(pending.write.kind, WriteKind::Touch | WriteKind::Rewrite)
            && self.resolve() == Resolve::Lww;
        keeps_rank.then(|| self.known(here).at(self.now_ms).winner().copied())?
    }

    /// The write's context.
    fn seen(&self, here: &Record) -> Context {
        let mut seen = self.pending().write.mutation.seen.without_a_read();
        if self.pending().write.mutation.seen == Seen::OwnRead {
            seen.clone_from(here.context());
            if let Some(read) = &self.pending().pre_read.read {
                seen.join(read.context());
            }
        }
        seen
    }

    /// Records whether the client sent a condition, a context or neither. Reads use this to decide whether equal
    /// siblings can be shown as one value without hiding a lost update.
    fn origin(&self, here: &Record) -> Origin {
        let write = &self.pending().write;
        // Otherwise two touches at different minters would give a key siblings, although nobody has changed its value.
        let is_plain_touch = write.kind == WriteKind::Touch
            && write.mutation.conditions.is_empty()
            && here.heads().all(|head| head.origin == Origin::Plain);
        if is_plain_touch {
            Origin::Plain
        } else if self.kind_of(write) == WriteKind::Yielding && self.resolve() == Resolve::Lww {
            Origin::Yielding
        } else if write.is_conditional() {
            Origin::Condition
        } else if write.mutation.seen.is_told() {
            Origin::Context
        } else {
            Origin::Plain
        }
    }

    pub(super) fn kind_of(&self, write: &Write) -> WriteKind {
        let instruments = &self.bundle.coordinator.runtime.instruments;
        match write.kind {
            WriteKind::Yielding if instruments.has(PlantedBug::UndoNeverYields) => WriteKind::Whole,
            kind => kind,
        }
    }

    fn resolve(&self) -> Resolve {
        self.bundle.resolve_of(self.pending())
    }

    /// Whether a write with an `Idempotency-Key` provably replaces no earlier attempt of itself. That holds if this
    /// node has seen all versions that the write replaces, because it would have found the attempt's receipt.
    fn knew_replaced(&self, here: &Record, seen: &Context) -> bool {
        self.pending().write.intent.is_some() && self.known(here).context().covers(seen)
    }

    /// The last modification time, from the local record and the read before the write.
    fn modified_s(&self, here: &Record) -> Option<u64> {
        let read =
            self.pending().pre_read.read.as_ref().and_then(|read| read.modified(self.now_ms));
        here.modified(self.now_ms).into_iter().chain(read).map(|modified| modified.dated_s).max()
    }

    /// The new value's expiry, in ms since 1970; 0 means never.
    fn expires_ms(&self, here: &Record, seen: &Context) -> u64 {
        let write = &self.pending().write;
        let known = (write.lifespan == Lifespan::Kept).then(|| self.known(here));
        let kept_from =
            known.map(|known| self.resolve().continued(&known, seen)).unwrap_or_default();
        let ttl = self.bundle.coordinator.layout.ttl_of(&write.mutation.path.bucket);
        write.expires_ms(self.now_ms, self.tie_ms, ttl, kept_from.into_iter())
    }

    /// Checks the conditions against the read before the write, and against the versions that have arrived here since.
    fn check_conditions(&self, here: &Record) -> Result<(), OperationError> {
        if !self.pending().has_conditions() {
            return Ok(());
        }
        let known = self.known(here);
        let versions = known.at(self.now_ms);
        if self.pending().holds_for(&versions, self.resolve()) {
            return Ok(());
        }
        Err(self.precondition_failed(&versions))
    }

    fn precondition_failed(&self, versions: &Summary) -> OperationError {
        let set = (!versions.is_absent()).then(|| EtagSet(versions.etag_set()));
        let (context, reached) = self.rejection_details(versions);
        let epoch = self.bundle.layout.state.epoch;
        OperationError::PreconditionFailed { set, context, reached, epoch }
    }

    /// Rejects a new value of size `bytes` if it would exceed the limit on the number or total size of siblings. Merges
    /// between replicas have no such limit.
    fn check_siblings(
        &self,
        here: &Record,
        seen: &Context,
        bytes: usize,
    ) -> Result<(), OperationError> {
        let settings = &self.bundle.coordinator.runtime.settings;
        let beside = || here.versions().iter().filter(|version| !seen.contains(version.dot()));
        let length = |version: &Version| version.value().map_or(0, |value| value.body.len());
        let siblings = beside().count() + 1;
        let is_too_large =
            || bytes + beside().map(length).sum::<usize>() > settings.max_siblings_bytes();
        if siblings <= settings.max_siblings && (siblings == 1 || !is_too_large()) {
            return Ok(());
        }
        let (count, epoch) = (here.versions().len(), self.bundle.layout.state.epoch);
        let (context, reached) = self.rejection_details(&Summary::from(here));
        Err(OperationError::TooManySiblings { count, context, reached, epoch })
    }

    /// The details for the error of a rejected write: the token of these versions, and the replicas that responded to
    /// the read.
    pub(super) fn rejection_details(&self, versions: &Summary) -> (String, Reached) {
        let WriteBundle { coordinator, layout, .. } = self.bundle;
        let cover = token_cover_for_get(versions, coordinator.runtime.instruments.token_room());
        let key = coordinator.layout.token_key_of(layout);
        (ContextToken::seal(&cover, self.pending().path(), key), self.pending().reached())
    }
}
