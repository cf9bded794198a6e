//! The one way to change a record.
//!
//! ```text
//! lock the key ─▶ read ─▶ the edit computes the change ─▶ one batch: record, indexes, hints ─▶ unlock
//! ```
//!
//! The lock is held until the batch is durable or has failed (correctness, section 2), even if
//! the caller stops waiting. So no change builds on a batch whose outcome is unknown, and a failed batch
//! fails only the changes that were grouped with it.
//!
//! A plain loop computes the changes of all keys. A key that has to wait for anything leaves the loop, which goes on
//! when that key is done.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;

use crate::layout::{Layout, Place};
use crate::replica::Replica;
use crate::replica::edit::{
    ChangeOptions, Changed, Committing, Edit, Health, Next, Stored, WhenFull,
};
use crate::replica::feed::moves::EntryMoves;
use crate::replica::hints::HintsOfBatch;
use crate::replica::index::{Indexes, RowBudget};
use crate::replica::locks::KeyGuard;
use crate::replica::pass::Pass;
use crate::replica::reading::Unreadable;
use crate::replica::sizes::SizeChange;
use crate::replica::staged::{Act, Staged, needs_preparing};
use crate::replica::tree_entry::{TreeEntry, TreeEntryChange};
use crate::replica::vnodes::Retirement;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::Refusal;
use starling_protocol::causality::{DecodeError, Record, decode_with_digest};
use starling_protocol::changes::Expiries;
use starling_protocol::merkle::Shape;
use starling_storage::{Batch, Cached, CommitError, ReadError, Space, Syncing};
use starling_telemetry::Scope;
use starling_types::NodeId;

/// A change whose batch is not yet committed.
#[derive(Debug)]
pub(super) struct Queued {
    pub(super) place: Place,
    pub(super) change: TreeEntryChange,
    pub(super) ends_quarantine: bool,
    pub(super) size: SizeChange,
}

/// For a key that occurs more than once in a batch: the index of its queued change, and its latest record.
type Repeated = Option<(usize, Box<Record>, TreeEntry)>;

/// A batch, with the locks and state that are held until its commit ends.
struct Changing {
    batch: Batch,
    changes: Vec<Queued>,
    /// The batch holds a newly minted dot. Other nodes may learn of that dot even if the batch fails.
    is_minted: bool,
    hints: HintsOfBatch,
    moves: EntryMoves,
    /// The replicas that get hints, for each key.
    hinted: Vec<(Place, Vec<NodeId>)>,
    /// The index of this batch's first edit among all edits.
    first: usize,
    rows: RowBudget,
    /// The batch leaves stale index rows behind.
    needs_sweep: bool,
    guard: Arc<KeyGuard>,
    repeated: BTreeMap<Bytes, Repeated>,
}

/// An edit that has left the loop over the keys.
enum Halfway<E> {
    /// With the result of a look into the cache, if there was one.
    Unread(E, Option<Result<Cached, ReadError>>),
    Decided(Box<(Stored, Next)>),
}

/// A key whose change is being computed.
struct ChangingKey {
    place: Place,
    /// The replicas that get hints.
    hinted: Vec<NodeId>,
}

impl Changing {
    /// The key's record as an earlier edit of this batch has left it.
    fn known(&self, place: &Place) -> Option<(Box<Record>, TreeEntry)> {
        let (_, record, tree_entry) = self.repeated.get(place.key())?.as_ref()?;
        Some((record.clone(), *tree_entry))
    }

    fn new(guard: Arc<KeyGuard>, first: usize, count: usize) -> Self {
        Self {
            batch: Batch::with_capacity(2 * (count - first)),
            repeated: BTreeMap::new(),
            changes: Vec::with_capacity(count - first),
            is_minted: false,
            hints: HintsOfBatch::default(),
            moves: EntryMoves::default(),
            hinted: Vec::new(),
            first,
            needs_sweep: false,
            rows: RowBudget::new(count - first),
            guard,
        }
    }
}

impl Replica {
    /// Changes a record. The batch is queued when this returns.
    ///
    /// # Errors
    /// The edit is refused, or a condition in `terms` is not met. Nothing was changed.
    pub(crate) async fn change<E: Edit>(
        self: &Arc<Self>,
        place: &Place,
        edit: E,
        terms: &ChangeOptions,
    ) -> Result<(Changed, Committing), E::Refused> {
        let (mut changed, committing) = self.change_all(vec![(place.clone(), edit)], terms).await;
        Ok((changed.swap_remove(0)?, committing))
    }

    /// Changes records in one batch. Each edit sees the result of those before it. If one is refused, the others still
    /// apply.
    ///
    /// Edits with many index rows are split into consecutive batches. All keys stay locked until the last batch.
    pub(crate) async fn change_all<E: Edit>(
        self: &Arc<Self>,
        edits: Vec<(Place, E)>,
        terms: &ChangeOptions,
    ) -> (Vec<Result<Changed, E::Refused>>, Committing) {
        let count = edits.len();
        if count == 0 {
            return (Vec::new(), Committing::default());
        }
        // A hanging disk may never release the locks.
        if terms.when_full != WhenFull::Done && self.disk.failure().is_some() {
            return refuse_all(count, &Refusal::NotServing);
        }
        let keys: Vec<&[u8]> = edits.iter().map(|(place, _)| &place.key()[..]).collect();
        let locked = terms.in_time(self.locks.lock_all(keys.into_iter())).await;
        let guard = match locked.and_then(|guard| self.admit_by(terms, &guard).map(|()| guard)) {
            Ok(guard) => guard,
            Err(refusal) => return refuse_all(count, &refusal),
        };
        let mut changing = Changing::new(Arc::new(guard), 0, count);
        if changing.guard.has_shared_locks(count) {
            changing.repeated = repeated(edits.iter().map(|(place, _)| place.key()).collect());
        }
        let mut edits = edits.into_iter();
        let mut all = Vec::with_capacity(count);
        while let Some((key, halfway)) =
            self.change_on_fast_path(&mut edits, &mut changing, &mut all, terms)
        {
            all.push(Box::pin(self.change_on_slow_path(key, halfway, &mut changing, terms)).await);
            if all.len() == count {
                break;
            }
            if changing.rows.is_spent() {
                let mut next = Changing::new(Arc::clone(&changing.guard), all.len(), count);
                next.repeated = changing.repeated.keys().map(|key| (key.clone(), None)).collect();
                let full = std::mem::replace(&mut changing, next);
                if let Err(error) = Box::pin(self.queue(full, &mut all, terms)).await.await {
                    all.resize_with(count, || Err(Refusal::StoreFailed.into()));
                    let failed = Box::pin(std::future::ready(Err(error)));
                    return (all, Committing(Some((Arc::clone(&self.runtime), failed))));
                }
            }
        }
        debug_assert_eq!(all.len(), count, "each edit has one result");
        let committing = self.queue(changing, &mut all, terms).await;
        (all, committing)
    }

    /// Computes changes, until an edit has to wait for the disk or for memory. Returns that edit.
    fn change_on_fast_path<E: Edit>(
        &self,
        edits: &mut impl Iterator<Item = (Place, E)>,
        changing: &mut Changing,
        all: &mut Vec<Result<Changed, E::Refused>>,
        terms: &ChangeOptions,
    ) -> Option<(ChangingKey, Halfway<E>)> {
        let mut pass = Pass::begin(self, &changing.guard);
        for (place, edit) in edits {
            let key = ChangingKey { place, hinted: edit.hinted().to_vec() };
            let place = &key.place;
            let features = &pass.layout.state.features;
            let has_rows = features.feed(&place.path.bucket).is_some()
                || !features.indexes(&place.path.bucket).is_empty();
            if has_rows
                || terms.verify
                || edit.is_document()
                || (pass.has_quarantine && self.quarantine.has(place))
            {
                return Some((key, Halfway::Unread(edit, None)));
            }
            let (record, tree_entry) =
                match changing.known(place).map_or_else(|| self.cached(place), Ok) {
                    Ok(found) => found,
                    Err(cached) => return Some((key, Halfway::Unread(edit, Some(cached)))),
                };
            let is_whole = self.is_whole_in(&pass.vnodes, place.vnode);
            let stored =
                Stored { record, tree_entry, health: Health::Sound, is_whole, actor: None };
            all.push(match self.decide(place, edit, &stored, &pass.layout) {
                Ok(next) if needs_preparing(place, &stored, &next, &pass) => {
                    return Some((key, Halfway::Decided(Box::new((stored, next)))));
                }
                Ok(next) => match self.stage(place, stored, next, terms, &mut pass) {
                    Ok(staged) => Ok(self.add_to(changing, key, staged, &pass.layout)),
                    Err(refusal) => Err(refusal.into()),
                },
                Err(refused) => Err(refused),
            });
        }
        None
    }

    /// A key's record, if it is in memory and intact. Otherwise the result of the look into the cache.
    fn cached(&self, place: &Place) -> Result<(Box<Record>, TreeEntry), Result<Cached, ReadError>> {
        let cached = self.disk.store.get_cached(Space::Records, place.key());
        match &cached {
            Ok(Cached::Hit(None)) => Ok((Box::default(), TreeEntry::Absent)),
            Ok(Cached::Hit(Some(bytes))) => decoded(bytes).map_err(|_| cached),
            _ => Err(cached),
        }
    }

    /// Queues a batch with its hints. If the store refuses it at once, its edits are refused.
    async fn queue<R: From<Refusal>>(
        self: &Arc<Self>,
        mut changing: Changing,
        all: &mut [Result<Changed, R>],
        terms: &ChangeOptions,
    ) -> Committing {
        if changing.batch.is_empty() {
            return self.already_there(&changing.changes, terms);
        }
        if changing.hinted.len() > 1 {
            Box::pin(self.hints.warm(&changing.hinted)).await;
        }
        for (place, targets) in &changing.hinted {
            Box::pin(self.hints.add_for_absent(&mut changing.hints, place, targets)).await;
        }
        let first = changing.first;
        let committing =
            terms.check_generation().and_then(|()| self.commit(changing, terms.syncing));
        committing.unwrap_or_else(|refusal| {
            all[first..].fill_with(|| Err(refusal.clone().into()));
            Committing::default()
        })
    }

    /// Computes the change of a key that has left the loop, with its rows in indexes and in the list of changes.
    async fn change_on_slow_path<E: Edit>(
        self: &Arc<Self>,
        key: ChangingKey,
        halfway: Halfway<E>,
        changing: &mut Changing,
        terms: &ChangeOptions,
    ) -> Result<Changed, E::Refused> {
        let place = &key.place;
        let layout = self.layout.get().ok_or(Refusal::NotServing)?;
        let known = changing.known(place);
        let is_repeated = known.is_some();
        let (stored, next) = match halfway {
            Halfway::Decided(decided) => *decided,
            Halfway::Unread(edit, cached) => {
                let mut stored = match known {
                    Some(known) => self.sound(place, known),
                    None => self.stored(place, cached, terms, &changing.guard).await?,
                };
                let mut _parsing = None;
                if edit.is_document() {
                    stored.actor = Some(terms.in_generation(pin!(self.actor_of(place))).await??);
                    let bytes = edit.memory_to_parse(&stored);
                    _parsing = terms.in_time(self.runtime.memory.to_parse(bytes)).await?;
                }
                let next = self.decide(place, edit, &stored, &layout)?;
                (stored, next)
            }
        };
        debug_assert!(
            terms.generation.is_none() || matches!(next, Next::Write { .. }),
            "only the preparation of a write may be dropped halfway: it leaves an unused actor"
        );
        terms.in_generation(pin!(self.prepare(place, &stored, &next, &changing.guard))).await??;
        let stripped = matches!(next, Next::Strip)
            .then(|| Expiries::of(&*stored.record, self.runtime.shared_ms()));
        let has_indexes = !layout.state.features.indexes(&place.path.bucket).is_empty();
        let indexed = has_indexes.then(|| stored.record.clone());
        let mut staged =
            self.stage(place, stored, next, terms, &mut Pass::begin(self, &changing.guard))?;
        if let Some(before) = indexed.filter(|_| !matches!(staged.act, Act::Nothing)) {
            let records = [&*before, &*staged.changed.record];
            let rows =
                Box::pin(self.changed_rows(place, records, &mut changing.rows, terms)).await?;
            staged.index_rows = Some(Box::new(rows));
        }
        let moved = terms.in_generation(pin!(self.entry_move(place, &staged, stripped))).await??;
        if let Some(entry) = moved {
            changing.moves.push(*entry, is_repeated);
        }
        Ok(self.add_to(changing, key, staged, &layout))
    }

    /// Checks that the cluster state and the disk allow the change. Needs the key's lock.
    fn admit_by(&self, terms: &ChangeOptions, held: &KeyGuard) -> Result<(), Refusal> {
        terms.check_generation()?;
        if let Some(at) = &terms.at {
            self.admit(at, held)?;
        }
        match terms.when_full {
            WhenFull::Done => Ok(()),
            WhenFull::RefusedIfItWrites | WhenFull::TakenFromReserve => {
                self.disk.refuse_while_failing()
            }
        }
    }

    /// Loads the record that a change starts from. A damaged record is quarantined, and the change starts from an empty
    /// one.
    async fn stored(
        self: &Arc<Self>,
        place: &Place,
        cached: Option<Result<Cached, ReadError>>,
        terms: &ChangeOptions,
        held: &KeyGuard,
    ) -> Result<Stored, Refusal> {
        if terms.verify {
            self.disk.store.doubt(Space::Records, place.key());
        }
        let cached =
            cached.unwrap_or_else(|| self.disk.store.get_cached(Space::Records, place.key()));
        let loading = pin!(self.load_after(Space::Records, cached, place, |bytes| decoded(&bytes)));
        let mut stored = match terms.in_generation(loading).await? {
            Ok(found) => self.sound(place, found.unwrap_or_default()),
            Err(Unreadable::Failed) => return Err(Refusal::StoreFailed),
            Err(Unreadable::Corrupt) => {
                // Persist the quarantine before the record is overwritten: after a crash the key must not
                // look complete.
                Box::pin(self.put_into_quarantine(place, held, Syncing::Always)).await?;
                return Ok(Stored {
                    health: Health::Damaged,
                    ..self.sound(place, Default::default())
                });
            }
        };
        if self.quarantine.has(place) {
            stored.health = Health::Quarantined;
        }
        if terms.verify {
            let indexed =
                Box::pin(self.trees.tree_entry_in_indexes(place, Some(stored.tree_entry))).await;
            let indexed = indexed.map_err(|_| Refusal::StoreFailed)?;
            // A drop leaves entries without records, but no record without its entries.
            let is_left_over = indexed != TreeEntry::Absent
                && Box::pin(self.trees.may_have_leftovers(place))
                    .await
                    .map_err(|_| Refusal::StoreFailed)?;
            if indexed != stored.tree_entry && !is_left_over {
                stored.health = Health::WrongTreeEntry(indexed);
            }
        }
        Ok(stored)
    }

    fn sound(&self, place: &Place, (record, tree_entry): (Box<Record>, TreeEntry)) -> Stored {
        let is_whole = self.is_whole(place.vnode);
        Stored { record, tree_entry, health: Health::Sound, is_whole, actor: None }
    }

    /// Adds all writes of a change to the batch.
    fn add_to(
        &self,
        changing: &mut Changing,
        ChangingKey { place, hinted: targets }: ChangingKey,
        staged: Staged,
        layout: &Layout,
    ) -> Changed {
        let Changing { batch, changes, is_minted, needs_sweep, hinted, repeated, .. } = changing;
        let change = staged.in_indexes();
        let Staged { changed, act, ends_quarantine, index_rows, size } = staged;
        debug_assert!(
            changed.wrote.is_none() || matches!(act, Act::Put(_)),
            "a dot that other nodes learn of is stored here"
        );
        *is_minted |= changed.wrote.is_some();
        match act {
            Act::Nothing => {}
            Act::Put(record) => batch.put(Space::Records, place.key().clone(), record),
            Act::Delete => batch.delete(Space::Records, place.key().clone()),
        }
        if let Some(rows) = index_rows {
            batch.append(rows.batch);
            if rows.needs_sweep {
                Indexes::mark_for_sweep(batch);
                *needs_sweep = true;
            }
        }
        if ends_quarantine {
            batch.delete(Space::Quarantine, place.key().clone());
        }
        self.trees.add_change(batch, &place, Shape::of(layout.state.partitions), change);
        let repeated = repeated.get_mut(place.key());
        let earlier = repeated.as_deref().and_then(Option::as_ref).map(|(at, ..)| *at);
        let is_same = |(it, _): &&mut (Place, _)| it.key() == place.key();
        match earlier.and_then(|_| hinted.iter_mut().find(is_same)) {
            Some((_, earlier)) => earlier.extend(targets),
            None if targets.is_empty() => {}
            None => hinted.push((place.clone(), targets)),
        }
        if let Some(repeated) = repeated {
            *repeated =
                Some((earlier.unwrap_or(changes.len()), changed.record.clone(), changed.after));
        }
        match earlier.map(|at| &mut changes[at]) {
            Some(queued) => {
                queued.change.after = change.after;
                queued.size.after = size.after;
                queued.ends_quarantine |= ends_quarantine;
            }
            None => changes.push(Queued { place, change, ends_quarantine, size }),
        }
        changed
    }

    /// Queues a batch. If the store refuses it at once, this fails before any new dot has been exposed.
    fn commit(
        self: &Arc<Self>,
        changing: Changing,
        syncing: Syncing,
    ) -> Result<Committing, Refusal> {
        let Changing {
            mut batch,
            changes,
            is_minted,
            mut hints,
            moves,
            rows,
            needs_sweep,
            guard,
            ..
        } = changing;
        let stamps = moves.add_to(&mut batch);
        batch.append(std::mem::take(&mut hints.batch));
        let mut span = Scope::begin_span(|branch| branch.part("commit"));
        let step = Scope::begin_step("commit", None);
        let mut queued = self.disk.queue(batch, syncing);
        let at_once = (&mut queued).now_or_never();
        if let Some(Err(error @ CommitError::NotApplied { .. })) = &at_once {
            self.note_failed_batch(error);
            return Err(Refusal::StoreFailed);
        }
        let replica = Arc::clone(self);
        let tracked = self.runtime.tasks.token();
        let ending = async move {
            let outcome = match at_once {
                Some(outcome) => outcome,
                None => queued.await,
            };
            if let (Some(span), Err(_)) = (&mut span, &outcome) {
                span.fail("failed-batch");
            }
            drop((span, step, rows));
            if needs_sweep {
                replica.indexes.sweep_marked();
            }
            replica.finish(&changes, is_minted, &outcome).await;
            replica.feeds.close(stamps, &outcome);
            changes.iter().for_each(|changed| replica.key_waiters.wake(&changed.place));
            drop((hints, guard, tracked));
            outcome
        };
        Ok(Committing(Some((Arc::clone(&self.runtime), Box::pin(ending)))))
    }

    /// Updates trees, sizes and quarantine after a batch, failed or not. Needs the locks of its keys.
    pub(super) async fn finish(
        self: &Arc<Self>,
        changes: &[Queued],
        is_minted: bool,
        outcome: &Result<(), CommitError>,
    ) {
        let Err(error) = outcome else {
            self.trees.change(changes.iter().map(|it| (&it.place, it.change)));
            for Queued { place, ends_quarantine, size, .. } in changes {
                self.sizes.change(place, size);
                let before_bytes = size.before.total();
                let after_bytes = size.after.total();
                if after_bytes < before_bytes / 2 {
                    self.disk.store.note_shrunk(before_bytes, after_bytes);
                }
                if *ends_quarantine {
                    self.quarantine.forget_key(place);
                }
            }
            return;
        };
        self.note_failed_batch(error);
        let is_kept = self.runtime.instruments.has(PlantedBug::ActorKeptAfterFailedBatch);
        for Queued { place, change, .. } in changes {
            // A dot minted in the batch may be lost here, but known to other nodes. Retire the actor, so that the dot
            // is not minted again.
            if is_minted && !is_kept {
                self.retire(place.vnode, Retirement::FailedBatch);
            }
            self.sizes.forget(place.vnode);
            Box::pin(self.settle(place, *change)).await;
        }
    }

    /// Finds out whether a failed batch has changed this record, and updates the tree accordingly.
    async fn settle(&self, place: &Place, change: TreeEntryChange) {
        match self.tree_entry(place).await {
            Some(found) if found == change.after => self.trees.change([(place, change)]),
            Some(found) if found == change.before => {}
            _ => self.trees.doubt(place.vnode),
        }
    }

    /// Reports a failed batch. Also requests a recount of the hints, since the batch may have contained some.
    fn note_failed_batch(&self, error: &CommitError) {
        self.disk.note_failed(error);
        self.hints.doubt();
    }

    /// Handles edits that changed nothing. The caller may report success only once the existing records are durable,
    /// and a record that was just received in a transition may not be fsynced yet. In that case, the returned future
    /// syncs the store.
    fn already_there(self: &Arc<Self>, changes: &[Queued], terms: &ChangeOptions) -> Committing {
        let is_unsynced =
            |Queued { place, .. }: &Queued| self.layout.is_received(place.vnode, &place.path);
        if terms.syncing == Syncing::Later || !changes.iter().any(is_unsynced) {
            return Committing::default();
        }
        let disk = Arc::clone(&self.disk);
        let syncing = async move { disk.commit(Batch::default(), Syncing::AsConfigured).await };
        Committing(Some((Arc::clone(&self.runtime), Box::pin(syncing))))
    }
}

fn decoded(bytes: &Bytes) -> Result<(Box<Record>, TreeEntry), DecodeError> {
    let (record, digest) = decode_with_digest(bytes)?;
    let tree_entry = TreeEntry::with_digest(&record, digest);
    Ok((Box::new(record), tree_entry))
}

fn refuse_all<T, R: From<Refusal>>(
    count: usize,
    refusal: &Refusal,
) -> (Vec<Result<T, R>>, Committing) {
    ((0..count).map(|_| Err(R::from(refusal.clone()))).collect(), Committing::default())
}

/// The keys that occur more than once.
fn repeated(mut keys: Vec<&Bytes>) -> BTreeMap<Bytes, Repeated> {
    keys.sort_unstable();
    let twice = keys.windows(2).filter(|two| two[0] == two[1]);
    twice.map(|two| (two[0].clone(), None)).collect()
}
