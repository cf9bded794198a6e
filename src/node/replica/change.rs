//! The one way to change a record.
//!
//! ```text
//! lock the key ─▶ read ─▶ the edit computes the change ─▶ one batch: record, indexes, hints ─▶ unlock
//! ```
//!
//! The lock is held until the batch is durable or has failed (correctness, section 2), even if
//! the caller stops waiting. So no change builds on a batch whose outcome is unknown, and a failed batch
//! fails only the changes that were grouped with it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;

use crate::disk::Disk;
use crate::layout::Place;
use crate::replica::Replica;
use crate::replica::edit::{
    ChangeTerms, Changed, Committing, Edit, Health, Next, Stored, WhenFull,
};
use crate::replica::feed::moves::{EntryMove, EntryMoves};
use crate::replica::hints::HintsOfBatch;
use crate::replica::index::{Indexes, RowBudget};
use crate::replica::locks::KeyGuard;
use crate::replica::reading::Unreadable;
use crate::replica::sizes::{SizeChange, StoredBytes};
use crate::replica::staged::{Act, Staged};
use crate::replica::tree_entry::{TreeEntry, TreeEntryChange};
use crate::replica::vnodes::Retirement;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::Refusal;
use starling_protocol::causality::{Record, decode_with_digest};
use starling_protocol::changes::Expiries;
use starling_storage::{Batch, CommitError, Space, Syncing};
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
}

impl Changing {
    fn new(guard: Arc<KeyGuard>, first: usize, count: usize) -> Self {
        Self {
            batch: Batch::default(),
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
    pub async fn change<E: Edit>(
        self: &Arc<Self>,
        place: &Place,
        edit: E,
        terms: &ChangeTerms,
    ) -> Result<(Changed, Committing), E::Refused> {
        let (mut changed, committing) = self.change_all(vec![(place.clone(), edit)], terms).await;
        Ok((changed.swap_remove(0)?, committing))
    }

    /// Changes records in one batch. Each edit sees the result of those before it. If one is refused, the others still
    /// apply.
    ///
    /// Edits with many index rows are split into consecutive batches. All keys stay locked until the last batch.
    pub async fn change_all<E: Edit>(
        self: &Arc<Self>,
        edits: Vec<(Place, E)>,
        terms: &ChangeTerms,
    ) -> (Vec<Result<Changed, E::Refused>>, Committing) {
        let count = edits.len();
        if count == 0 {
            return (Vec::new(), Committing::default());
        }
        let keys = || edits.iter().map(|(place, _)| &place.key()[..]);
        // Rarely awaited futures are boxed, here and below. Otherwise they would enlarge the future of every change.
        let locked = match self.locks.lock_at_once(keys()) {
            Some(guard) => Ok(guard),
            None => Box::pin(terms.in_time(self.locks.lock_all(keys()))).await,
        };
        let guard = match locked.and_then(|guard| self.admit_by(terms, &guard).map(|()| guard)) {
            Ok(guard) => guard,
            Err(refusal) => return refuse_all(count, &refusal),
        };
        let mut changing = Changing::new(Arc::new(guard), 0, count);
        let (mut repeated, mut all) = (repeated(&edits), Vec::with_capacity(count));
        for (place, edit) in edits {
            if changing.rows.is_spent() {
                let next = Changing::new(Arc::clone(&changing.guard), all.len(), count);
                let full = std::mem::replace(&mut changing, next);
                if let Err(error) = Box::pin(self.queue(full, &mut all, terms)).await.await {
                    all.resize_with(count, || Err(Refusal::StoreFailed.into()));
                    let failed = Box::pin(std::future::ready(Err(error)));
                    return (all, Committing(Some((Arc::clone(&self.runtime), failed))));
                }
                repeated.values_mut().for_each(|earlier| *earlier = None);
            }
            let (targets, earlier) = (edit.hinted().to_vec(), repeated.get_mut(place.key()));
            let known = earlier.as_deref().and_then(Option::as_ref);
            let is_repeated = known.is_some();
            all.push(self.staged(&place, edit, known, terms, &mut changing).await.map(
                |(mut staged, entry)| {
                    entry.into_iter().for_each(|entry| changing.moves.push(*entry, is_repeated));
                    let is_same = |(it, _): &&mut (Place, _)| it.key() == place.key();
                    let hinted = &mut changing.hinted;
                    match is_repeated.then(|| hinted.iter_mut().find(is_same)).flatten() {
                        Some((_, earlier)) => earlier.extend(targets),
                        None if targets.is_empty() => {}
                        None => hinted.push((place.clone(), targets)),
                    }
                    self.add_to(&mut changing, place, &mut staged, earlier);
                    staged.changed
                },
            ));
        }
        let committing = self.queue(changing, &mut all, terms).await;
        (all, committing)
    }

    /// Queues a batch with its hints. If the store refuses it at once, its edits are refused.
    async fn queue<R: From<Refusal>>(
        self: &Arc<Self>,
        mut changing: Changing,
        all: &mut [Result<Changed, R>],
        terms: &ChangeTerms,
    ) -> Committing {
        if changing.batch.is_empty() {
            return self.already_there(&changing.changes, terms);
        }
        for (place, targets) in &changing.hinted {
            Box::pin(self.hints.add_for_absent(&mut changing.hints, place, targets)).await;
        }
        let first = changing.first;
        self.commit(changing, terms.syncing).unwrap_or_else(|refusal| {
            all[first..].fill_with(|| Err(refusal.clone().into()));
            Committing::default()
        })
    }

    /// Computes one change. `known` is the record as an earlier edit of the same batch left it.
    async fn staged<E: Edit>(
        self: &Arc<Self>,
        place: &Place,
        edit: E,
        known: Option<&(usize, Box<Record>, TreeEntry)>,
        terms: &ChangeTerms,
        Changing { guard: held, rows, .. }: &mut Changing,
    ) -> Result<(Staged, Option<Box<EntryMove>>), E::Refused> {
        let mut stored = match known {
            Some((_, record, tree_entry)) => Stored {
                record: record.clone(),
                tree_entry: *tree_entry,
                health: Health::Sound,
                actor: None,
            },
            None => self.stored(place, terms, held).await?,
        };
        if edit.needs_actor() {
            stored.actor = Some(Box::pin(self.actor_of(place)).await?);
        }
        let parsing = match edit.memory_to_parse(&stored) {
            0 => None,
            bytes => Box::pin(terms.in_time(self.runtime.memory.to_parse(bytes))).await?,
        };
        let next = edit.next(&stored)?;
        drop(parsing);
        self.prepare(place, &stored, &next, held).await?;
        let stripped = matches!(next, Next::Strip)
            .then(|| Expiries::of(&*stored.record, self.runtime.shared_ms()));
        let indexed = self.layout.has_indexes(&place.path.bucket).then(|| stored.record.clone());
        let before = StoredBytes::of(&place.path.key, &stored.record);
        let mut staged = self.stage(place, stored, next, terms)?;
        staged.size =
            SizeChange { before, after: StoredBytes::of(&place.path.key, &staged.changed.record) };
        refuse_if_full(&self.disk, terms, &staged)?;
        if let Some(before) = indexed.filter(|_| !matches!(staged.act, Act::Nothing)) {
            let records = [&*before, &*staged.changed.record];
            staged.index_rows = Box::pin(self.changed_rows(place, records, rows, terms)).await?;
        }
        let entry = self.entry_move(place, &staged, stripped).await?;
        Ok((staged, entry))
    }

    /// Checks that the cluster state and the disk allow the change. Needs the key's lock.
    fn admit_by(&self, terms: &ChangeTerms, held: &KeyGuard) -> Result<(), Refusal> {
        if let Some(at) = &terms.at {
            self.admit(at, held)?;
        }
        match terms.when_full {
            WhenFull::Done => Ok(()),
            WhenFull::RefusedIfItWrites => self.disk.refuse_while_failing(),
        }
    }

    /// Loads the record that a change starts from. A damaged record is quarantined, and the change starts from an empty
    /// one.
    async fn stored(
        self: &Arc<Self>,
        place: &Place,
        terms: &ChangeTerms,
        held: &KeyGuard,
    ) -> Result<Stored, Refusal> {
        if terms.verify {
            self.disk.store.doubt(Space::Records, place.key());
        }
        let (record, tree_entry) = match self.load(place, |bytes| decode_with_digest(&bytes)).await
        {
            Ok(Some((record, digest))) => {
                let tree_entry = TreeEntry::with_digest(&record, digest);
                (Box::new(record), tree_entry)
            }
            Ok(None) => (Box::default(), TreeEntry::Absent),
            Err(Unreadable::Failed) => return Err(Refusal::StoreFailed),
            Err(Unreadable::Corrupt) => {
                // Persist the quarantine before the record is overwritten: after a crash the key must not
                // look complete.
                Box::pin(self.put_into_quarantine(place, held)).await?;
                let (record, tree_entry) = (Box::default(), TreeEntry::Absent);
                return Ok(Stored { record, tree_entry, health: Health::Damaged, actor: None });
            }
        };
        let mut health = match self.quarantine.has(place) {
            true => Health::Quarantined,
            false => Health::Sound,
        };
        if terms.verify {
            let indexed = Box::pin(self.trees.tree_entry_in_indexes(place, Some(tree_entry))).await;
            let indexed = indexed.map_err(|_| Refusal::StoreFailed)?;
            if indexed != tree_entry {
                health = Health::WrongTreeEntry(indexed);
            }
        }
        Ok(Stored { record, tree_entry, health, actor: None })
    }

    /// Adds all writes of a change to the batch.
    fn add_to(
        &self,
        changing: &mut Changing,
        place: Place,
        staged: &mut Staged,
        repeated: Option<&mut Repeated>,
    ) {
        let Changing { batch, changes, is_minted, needs_sweep, .. } = changing;
        *is_minted |= staged.changed.wrote.is_some();
        match &staged.act {
            Act::Nothing => {}
            Act::Put(record) => batch.put(Space::Records, place.key().clone(), record.clone()),
            Act::Delete => batch.delete(Space::Records, place.key().clone()),
        }
        batch.append(std::mem::take(&mut staged.index_rows.batch));
        if staged.index_rows.needs_sweep {
            Indexes::mark_for_sweep(batch);
            *needs_sweep = true;
        }
        if staged.ends_quarantine {
            batch.delete(Space::Quarantine, place.key().clone());
        }
        let change = staged.in_indexes();
        change.add_to(batch, &place, self.layout.shape(), self.runtime.time());
        let mut at = changes.len();
        match repeated.as_deref() {
            Some(Some((earlier, ..))) => {
                at = *earlier;
                changes[at].change.after = change.after;
                changes[at].size.after = std::mem::take(&mut staged.size.after);
                changes[at].ends_quarantine |= staged.ends_quarantine;
            }
            _ => changes.push(Queued {
                place,
                change,
                ends_quarantine: staged.ends_quarantine,
                size: std::mem::take(&mut staged.size),
            }),
        }
        if let Some(repeated) = repeated {
            *repeated = Some((at, staged.changed.record.clone(), staged.changed.after));
        }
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
        let (replica, tracked) = (Arc::clone(self), self.runtime.tasks.token());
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
            for Queued { place, change, ends_quarantine, size } in changes {
                self.sizes.change(place, size);
                self.trees.change_tree(place, *change);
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
            Some(found) if found == change.after => self.trees.change_tree(place, change),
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
    fn already_there(self: &Arc<Self>, changes: &[Queued], terms: &ChangeTerms) -> Committing {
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

/// Refuses a change that a full disk has no room for.
fn refuse_if_full(disk: &Disk, terms: &ChangeTerms, staged: &Staged) -> Result<(), Refusal> {
    match (terms.when_full, &staged.act) {
        (WhenFull::Done, _) | (_, Act::Nothing) => Ok(()),
        _ if staged.stores_a_value() => disk.refuse_writes(),
        _ => disk.refuse_deletions(),
    }
}

fn refuse_all<T, R: From<Refusal>>(
    count: usize,
    refusal: &Refusal,
) -> (Vec<Result<T, R>>, Committing) {
    ((0..count).map(|_| Err(R::from(refusal.clone()))).collect(), Committing::default())
}

/// The keys that occur more than once.
fn repeated<E>(edits: &[(Place, E)]) -> BTreeMap<Bytes, Repeated> {
    if edits.len() < 2 {
        return BTreeMap::new();
    }
    let mut keys: Vec<&Bytes> = edits.iter().map(|(place, _)| place.key()).collect();
    keys.sort_unstable();
    let twice = keys.windows(2).filter(|two| two[0] == two[1]);
    twice.map(|two| (two[0].clone(), None)).collect()
}
