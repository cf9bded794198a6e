//! A client's write as an edit of this node's record: under the key's lock, it checks the conditions and computes the new
//! version.

use super::bundle::WriteDriver;
use super::document::DocumentOutcome;
use super::exit::ExitReason;
use super::mint::ReadRound;
use super::pending::PendingWrite;
use super::retried::refuse_known;
use super::round::HeldTurn;
use crate::layout::Place;
use crate::memory::{Growing, OPERATION_BYTES, SMALL_BYTES};
use crate::operation::{Write, WriteKind};
use crate::replica::edit::{Edit, Health, Next, Stored};
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::Refusal;
use starling_protocol::causality::{
    Content, Context, Dot, Liveness, New, Origin, Record, Resolve, Shown, Summary, Value, Version,
    VersionHead, token_cover_for_get,
};
use starling_protocol::document::{Counters, DocumentEdit, DocumentError, increment_value};
use starling_protocol::operation::{EtagSet, OperationError, Reached};
use starling_types::{Lifespan, NodeId};

/// How many copies of the record a write holds until the replicas have it: as read, as stored, in the store's log, and
/// in messages.
const HELD_BY_WRITE: usize = 4;

/// The edit that mints one version.
pub(super) struct WriteEdit<'a> {
    pub driver: &'a WriteDriver,
    round: &'a ReadRound,
    /// One write of the round, or all edits of a document.
    pub writes: &'a [Box<PendingWrite>],
    /// An earlier write of the round has a version of its own.
    is_later: bool,
    /// The time for expiry checks of values and receipts, in ms since 1970.
    pub now_ms: u64,
    /// See [`crate::runtime::Runtime::tie_ms`].
    pub tie_ms: u64,
    pub resources: &'a mut EditResources,
}

/// The resources and results of an edit, apart from its new version.
#[derive(Default)]
pub(super) struct EditResources {
    pub share: Growing,
    /// The replicas that are down, and for which no fallback will keep the write.
    pub hinted: Vec<NodeId>,
    /// For each write of a document, its outcome; `None` if it was refused.
    pub documents: Vec<Option<DocumentOutcome>>,
}

impl EditResources {
    pub(super) fn new(driver: &WriteDriver, pending: &PendingWrite) -> Self {
        let set = &pending.set;
        let kept_elsewhere = if pending.is_sloppy { driver.layout.fallbacks(set).len() } else { 0 };
        let down = set.indices().filter(|replica| !set.is_up(*replica)).skip(kept_elsewhere);
        let hinted = down.map(|replica| set.peer(replica).id.clone()).collect();
        Self { hinted, ..Self::default() }
    }
}

/// Why nothing was minted.
#[derive(Clone)]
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

impl From<OperationError> for MintError {
    fn from(error: OperationError) -> Self {
        Self::Exit(error.into())
    }
}

impl Edit for WriteEdit<'_> {
    type Refused = MintError;

    fn hinted(&self) -> &[NodeId] {
        &self.resources.hinted
    }

    fn is_document(&self) -> bool {
        self.pending().is_document
    }

    fn memory_to_parse(&self, now: &Stored) -> usize {
        self.memory_for_document(&now.record)
    }

    fn next(mut self, now: &Stored) -> Result<Next, MintError> {
        let is_whole = now.is_whole && !matches!(now.health, Health::Quarantined | Health::Damaged);
        if self.round.read.counts_own_record && !is_whole {
            return Err(MintError::NotWhole);
        }
        if self.round.read.heads.is_probe_ahead_of(&now.record) {
            return Err(MintError::BehindProbe);
        }
        if self.is_document() { self.next_document(now) } else { self.next_value(&now.record) }
    }
}

impl<'a> WriteEdit<'a> {
    /// The edits of a bundle. `resources` has an entry for each.
    pub(super) fn of_all(
        driver: &'a WriteDriver,
        rounds: &'a [ReadRound],
        resources: &'a mut [EditResources],
    ) -> Vec<(Place, Self)> {
        let now_ms = driver.runtime().shared_ms();
        let tie_ms = driver.runtime().tie_ms();
        let mut edits = Vec::with_capacity(resources.len());
        let mut resources = resources.iter_mut();
        for round in rounds {
            for ((index, writes), resources) in
                round.round.by_version().enumerate().zip(&mut resources)
            {
                let is_later = index > 0;
                let edit = Self { driver, round, writes, is_later, now_ms, tie_ms, resources };
                edits.push((edit.pending().place(), edit));
            }
        }
        edits
    }

    /// The write, or the first edit of a document.
    pub(super) fn pending(&self) -> &'a PendingWrite {
        &self.writes[0]
    }

    /// The heads that the read before the write has found on other replicas.
    pub(super) const fn read(&self) -> Option<&'a Summary> {
        self.round.read.heads.merged.as_ref()
    }

    /// Whether the write has returned its turn. It then starts again if its conditions hold.
    pub(super) const fn lacks_turn(&self) -> bool {
        matches!(self.round.hold.turn, HeldTurn::Returned)
    }

    /// The new version of an ordinary key.
    fn next_value(&mut self, here: &Record) -> Result<Next, MintError> {
        let write = &self.pending().write;
        refuse_known(here, write, || self.now_ms).map_err(MintError::Exit)?;
        self.check_conditions(here)?;
        if self.lacks_turn() {
            return Err(MintError::Exit(ExitReason::Again));
        }
        let content = match write.kind {
            WriteKind::Touch => Content::Value(self.own_value(here)?.rewritten()),
            WriteKind::Increment => Content::Value(self.incremented(here)?),
            _ => write.mutation.content.clone(),
        };
        let seen = self.seen(here);
        let bytes = self.reserve_memory(here)?;
        if !write.mutation.content.is_tombstone() {
            self.check_siblings(here, &seen, bytes)?;
        }
        let touched = self.touched(here);
        let yielding = touched.filter(VersionHead::yields);
        let origin = yielding.map_or_else(|| self.origin(here), |head| head.origin);
        let replaced_receipts = self.read().map(|read| read.receipts().within(&seen));
        let new = New {
            content,
            origin,
            expires_ms: self.expires_ms(here, &seen),
            intent: write.intent,
            after_s: self.modified_s(here),
            knew_replaced: origin != Origin::Plain && self.knew_replaced(here, &seen),
            replaced_receipts: replaced_receipts.unwrap_or_default(),
            value_stamp: touched.map(|head| head.value_stamp),
        };
        Ok(Next::Write { new, seen })
    }

    /// Checks the conditions against the read before the write, and against the versions that have arrived here since.
    fn check_conditions(&self, here: &Record) -> Result<(), OperationError> {
        if !self.pending().has_conditions() {
            return Ok(());
        }
        let known = self.known(here);
        let versions = known.at(self.now_ms);
        if self.pending().holds_for(&versions) {
            return Ok(());
        }
        Err(self.precondition_failed(&versions))
    }

    /// Reserves the memory for the copies of a large record. Returns the length of the new values.
    pub(super) fn reserve_memory(&mut self, here: &Record) -> Result<usize, MintError> {
        let values = self.writes.iter().filter_map(|pending| pending.value());
        let bytes = values.clone().map(|value| value.body.len()).sum();
        let held = here.memory_bytes() + values.map(Value::memory_bytes).sum::<usize>();
        let needed = HELD_BY_WRITE * (held + self.pending().path().key.as_bytes().len());
        let is_free = if self.pending().origin.is_of_batch {
            needed <= OPERATION_BYTES
        } else {
            held <= SMALL_BYTES
        };
        // Each write of a round holds a copy of the record, so only the first write may proceed if the record is large.
        let is_large = here.value_bytes() + bytes > SMALL_BYTES;
        let room = &self.driver.runtime().memory.writes;
        if (self.is_later && is_large) || !(is_free || self.resources.share.grow(room, needed)) {
            return Err(MintError::NoRoom);
        }
        Ok(bytes)
    }

    /// The local heads, merged with the result of the read before the write.
    fn known(&self, here: &Record) -> Summary {
        let mut known = Summary::from(here);
        if let Some(read) = self.read() {
            let _ = known.merge(read);
        }
        known
    }

    /// Fails if the read before the write has found versions that have to be fetched first. A husk has no content to fetch.
    pub(super) fn refuse_if_lacking(&self, here: &Record) -> Result<(), MintError> {
        let is_lacked =
            |read: &Summary| !read.versions().is_empty() && !here.context().covers(read.context());
        if self.read().is_some_and(is_lacked) {
            // A full disk would refuse the merge, so the next replica has to mint.
            self.driver.coordinator.disk.refuse_writes()?;
            return Err(MintError::Lacking);
        }
        Ok(())
    }

    /// The value that this replica shows. Fails unless there is exactly one, and the replica is not stale.
    fn own_value(&self, here: &Record) -> Result<Value, OperationError> {
        let known = self.known(here);
        let known = known.at(self.now_ms);
        let own = here.at(self.now_ms);
        if own.etag_set() == known.etag_set()
            && let Shown::One(version) = own.shown(self.pending().resolve)
            && let Content::Value(value) = version.into_content()
        {
            return Ok(value);
        }
        Err(self.precondition_failed(&known))
    }

    /// The local value with the write's increments (correctness, section 2, "Increments").
    fn incremented(&self, here: &Record) -> Result<Value, MintError> {
        self.refuse_if_lacking(here)?;
        let value = self.own_value(here)?;
        let most_bytes = self.driver.runtime().settings.max_value_bytes;
        let edit = edit_of(self.pending());
        let incremented = edit.and_then(|edit| increment_value(value, &edit, most_bytes));
        Ok(incremented.map_err(OperationError::from)?)
    }

    /// The version whose rank a touch keeps with `lww`, so that the touch undoes no concurrent write. `None` for other
    /// writes.
    fn touched(&self, here: &Record) -> Option<VersionHead> {
        let pending = self.pending();
        let keeps_rank = matches!(pending.write.kind, WriteKind::Touch | WriteKind::Rewrite)
            && pending.resolve == Resolve::Lww
            && !self.driver.has(PlantedBug::TouchRanksAsNew);
        keeps_rank.then(|| self.known(here).at(self.now_ms).winner().copied())?
    }

    /// The write's context.
    fn seen(&self, here: &Record) -> Context {
        if !self.pending().replaces_current() {
            return self.pending().write.mutation.seen.without_a_read();
        }
        let mut seen = here.context().clone();
        if let Some(read) = self.read() {
            seen.join(read.context());
        }
        seen
    }

    /// Records whether the client sent a condition, a context or neither. Reads use this to decide whether equal
    /// siblings can be shown as one value without hiding a lost update.
    fn origin(&self, here: &Record) -> Origin {
        let PendingWrite { write, resolve, .. } = self.pending();
        // Otherwise two touches at different minters would give a key siblings, although nobody has changed its value.
        let is_plain_touch = write.kind == WriteKind::Touch
            && write.mutation.conditions.is_empty()
            && here.heads().all(|head| head.origin == Origin::Plain);
        if is_plain_touch {
            Origin::Plain
        } else if self.kind_of(write) == WriteKind::Yielding && *resolve == Resolve::Lww {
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
        match write.kind {
            WriteKind::Yielding if self.driver.has(PlantedBug::UndoNeverYields) => WriteKind::Whole,
            kind => kind,
        }
    }

    /// Whether a write with an `Idempotency-Key` provably replaces no earlier attempt of itself. That holds if this
    /// node has seen all versions that the write replaces, because it would have found the attempt's receipt.
    fn knew_replaced(&self, here: &Record, seen: &Context) -> bool {
        self.pending().write.intent.is_some() && self.known(here).context().covers(seen)
    }

    /// The last modification time, from the local record and the read before the write.
    fn modified_s(&self, here: &Record) -> Option<u64> {
        let read = self.read().and_then(|read| read.modified(self.now_ms));
        here.modified(self.now_ms).into_iter().chain(read).map(|modified| modified.dated_s).max()
    }

    /// The new value's expiry, in ms since 1970; 0 means never.
    fn expires_ms(&self, here: &Record, seen: &Context) -> u64 {
        let PendingWrite { write, resolve, .. } = self.pending();
        let known = (write.lifespan == Lifespan::Kept).then(|| self.known(here));
        let kept_from = known.map(|known| resolve.continued(&known, seen)).unwrap_or_default();
        let ttl = self.driver.coordinator.layout.ttl_of(&write.mutation.path.bucket);
        write.expires_ms(self.now_ms, self.tie_ms, ttl, kept_from.into_iter())
    }

    fn precondition_failed(&self, versions: &Summary) -> OperationError {
        let set = (!versions.is_absent()).then(|| EtagSet(versions.etag_set()));
        let (context, reached) = self.rejection_details(versions);
        let epoch = self.driver.layout.state.epoch;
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
        let settings = &self.driver.runtime().settings;
        let beside = || here.versions().iter().filter(|version| !seen.contains(version.dot()));
        let length = |version: &Version| version.value().map_or(0, |value| value.body.len());
        let siblings = beside().count() + 1;
        let is_too_large =
            || bytes + beside().map(length).sum::<usize>() > settings.max_siblings_bytes();
        if siblings <= settings.max_siblings && (siblings == 1 || !is_too_large()) {
            return Ok(());
        }
        let (context, reached) = self.rejection_details(&Summary::from(here));
        let epoch = self.driver.layout.state.epoch;
        Err(OperationError::TooManySiblings {
            count: here.versions().len(),
            context,
            reached,
            epoch,
        })
    }

    /// The details for the error of a rejected write: the token of these versions, and the replicas that responded to
    /// the read.
    pub(super) fn rejection_details(&self, versions: &Summary) -> (String, Reached) {
        let cover = token_cover_for_get(versions, self.driver.runtime().instruments.token_room());
        (self.driver.seal(self.pending(), &cover), self.round.read.reached(self.pending()))
    }
}

/// The numbers that an increment has stored as the version `dot`. Empty for other writes, and if a later write has
/// replaced that version.
pub(super) fn counters_of(pending: &PendingWrite, record: &Record, dot: Dot) -> Counters {
    if pending.write.kind != WriteKind::Increment {
        return Counters::new();
    }
    match (edit_of(pending), record.version(dot).and_then(Version::value)) {
        (Ok(edit), Some(value)) => edit.counters_in(value),
        _ => Counters::new(),
    }
}

fn edit_of(pending: &PendingWrite) -> Result<DocumentEdit, DocumentError> {
    DocumentEdit::parse(pending.value().map_or(&[][..], |value| &value.body))
}
