//! Computes the change of a record under the key's lock. [`super::change`] commits it.

use std::sync::Arc;

use bytes::Bytes;

use crate::layout::{Layout, Place};
use crate::replica::Replica;
use crate::replica::edit::{ChangeOptions, Changed, Edit, Health, Next, Stored, WhenFull, Wrote};
use crate::replica::index::ChangedRows;
use crate::replica::locks::KeyGuard;
use crate::replica::merge::Received;
use crate::replica::pass::Pass;
use crate::replica::sizes::{SizeChange, StoredBytes};
use crate::replica::tree_entry::{TreeEntry, TreeEntryChange};
use crate::replica::vnodes::Minter;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{Carried, Refusal};
use starling_protocol::causality::{Context, Liveness, New, Record, encode_with_digest};
use starling_storage::Syncing;
use starling_types::ActorId;

/// The store operation of a change.
pub(super) enum Act {
    Nothing,
    Put(Bytes),
    Delete,
}

/// A change that is computed but not committed yet.
pub(super) struct Staged {
    pub changed: Changed,
    pub act: Act,
    pub ends_quarantine: bool,
    /// The changes in the indexes that the bucket declares.
    pub index_rows: Option<Box<ChangedRows>>,
    pub size: SizeChange,
}

impl Staged {
    /// A change that leaves the record as it is.
    fn keeping(stored: Stored) -> Self {
        let Stored { record, tree_entry, health, .. } = stored;
        let changed = Changed {
            before: tree_entry,
            after: tree_entry,
            health,
            record,
            carried: None,
            wrote: None,
        };
        Self {
            changed,
            act: Act::Nothing,
            ends_quarantine: false,
            index_rows: None,
            size: SizeChange::default(),
        }
    }

    /// A change that stores another record.
    fn replacing(stored: Stored, record: Record) -> Self {
        let mut staged = Self::keeping(stored);
        let (bytes, digest) = encode_with_digest(&record);
        staged.changed.after = TreeEntry::with_digest(&record, digest);
        *staged.changed.record = record;
        staged.act = Act::Put(bytes);
        staged
    }

    /// Whether a value is written. Deletions write none, nor do expired values that have given up their bytes.
    pub(super) fn stores_a_value(&self) -> bool {
        matches!(self.act, Act::Put(_))
            && !self.changed.record.heads().all(|head| head.deleted || head.is_deletion())
    }

    /// The change of the record's tree entry, relative to the entry in the indexes.
    pub(super) fn in_indexes(&self) -> TreeEntryChange {
        let before = match self.changed.health {
            Health::WrongTreeEntry(indexed) => indexed,
            _ => self.changed.before,
        };
        TreeEntryChange { before, after: self.changed.after }
    }
}

impl Replica {
    /// Asks an edit for its change.
    pub(super) fn decide<E: Edit>(
        &self,
        place: &Place,
        edit: E,
        stored: &Stored,
        layout: &Layout,
    ) -> Result<Next, E::Refused> {
        let next = edit.next(stored)?;
        let is_checked = match next {
            Next::Write { .. } => true,
            Next::Merge(_) => !self.runtime.instruments.has(PlantedBug::MergesNotRefused),
            _ => false,
        };
        if is_checked {
            layout.refuse_closed(&place.path.bucket)?;
        }
        Ok(next)
    }

    /// Persists the state that has to be on disk before a change is computed. See [`needs_preparing`].
    pub(super) async fn prepare(
        self: &Arc<Self>,
        place: &Place,
        stored: &Stored,
        next: &Next,
        held: &KeyGuard,
    ) -> Result<(), Refusal> {
        match next {
            Next::Write { seen, .. } => {
                // Don't mark the vnode as incomplete: this context comes from a client, and can be forged in a cluster
                // without a secret. The next record from a peer shows whether history is lost.
                self.check_for_lost_history(place, &stored.record, seen);
                self.actor_of(place).await?;
            }
            Next::Merge(Received { record: incoming, carried, too_early, .. }) => {
                self.meet_number_of(place, carried.purge).await?;
                let here = too_early.as_deref().unwrap_or(&stored.record);
                if self.check_for_lost_history(place, here, incoming.context()) {
                    self.mark_incomplete(place.vnode).await?;
                }
            }
            Next::Quarantine => self.put_into_quarantine(place, held, Syncing::Later).await?,
            Next::Keep | Next::Strip | Next::FreeExpired | Next::Remove | Next::EndQuarantine => {}
        }
        Ok(())
    }

    /// Computes what an edit changes, unless the disk has no room for it.
    pub(super) fn stage(
        &self,
        place: &Place,
        stored: Stored,
        next: Next,
        terms: &ChangeOptions,
        pass: &mut Pass<'_>,
    ) -> Result<Staged, Refusal> {
        let before = StoredBytes::of(&place.path.key, &stored.record);
        let mut staged = self.compute(place, stored, next, terms, pass)?;
        staged.size =
            SizeChange { before, after: StoredBytes::of(&place.path.key, &staged.changed.record) };
        match (terms.when_full, &staged.act) {
            (WhenFull::Done, _) | (_, Act::Nothing) => {}
            _ if pass.takes_writes => {}
            (WhenFull::RefusedIfItWrites, _) if staged.stores_a_value() => {
                self.disk.refuse_writes()?
            }
            _ => self.disk.refuse_deletions()?,
        }
        Ok(staged)
    }

    fn compute(
        &self,
        place: &Place,
        stored: Stored,
        next: Next,
        terms: &ChangeOptions,
        pass: &mut Pass<'_>,
    ) -> Result<Staged, Refusal> {
        match next {
            Next::Write { new, seen } => stage_write(place, stored, new, seen, terms, pass),
            Next::Merge(received) => Ok(self.stage_merge(place, stored, received, pass)),
            Next::Keep => {
                if matches!(stored.health, Health::WrongTreeEntry(_)) {
                    self.runtime.metrics.alarm("wrong-tree");
                    // The hash tree did not match the records, so invalidate earlier comparisons and rebuild the tree.
                    self.vnodes.note_finding();
                    self.trees.doubt(place.vnode);
                }
                Ok(Staged::keeping(stored))
            }
            Next::Strip => {
                let husk = stored.record.at(self.runtime.shared_ms()).stripped();
                Ok(match husk {
                    Some(husk) => Staged::replacing(stored, husk),
                    None => Staged::keeping(stored),
                })
            }
            Next::FreeExpired => {
                let mut freed = stored.record.freed();
                if self.runtime.instruments.has(PlantedBug::FreedWithoutReceipts) {
                    freed.forget_receipts();
                }
                Ok(Staged::replacing(stored, freed))
            }
            Next::Remove => {
                let mut staged = Staged::keeping(stored);
                staged.changed.after = TreeEntry::Absent;
                *staged.changed.record = Record::absent();
                staged.act = Act::Delete;
                staged.ends_quarantine = self.quarantine.has(place);
                Ok(staged)
            }
            Next::Quarantine => {
                let record = Box::default();
                let tree_entry = TreeEntry::Absent;
                Ok(Staged::keeping(Stored {
                    record,
                    tree_entry,
                    health: Health::Damaged,
                    ..stored
                }))
            }
            Next::EndQuarantine => {
                let mut staged = Staged::keeping(stored);
                staged.ends_quarantine = true;
                Ok(staged)
            }
        }
    }

    /// The actor of a place's vnode. If there is none, persists one for every local vnode that lacks one.
    pub(super) async fn actor_of(&self, place: &Place) -> Result<ActorId, Refusal> {
        if self.vnodes.current(place.vnode).is_none() {
            let own = self.layout.get().map(|layout| layout.own_vnodes()).unwrap_or_default();
            let vnodes = own.into_iter().filter(|vnode| *vnode != place.vnode).chain([place.vnode]);
            let drawn = self.vnodes.draw_actors(vnodes, &self.runtime.random).await;
            drawn.map_err(|_| Refusal::StoreFailed)?;
        }
        self.vnodes.current(place.vnode).map(|minter| minter.actor).ok_or(Refusal::StoreFailed)
    }

    /// Merges another replica's record into the stored one.
    fn stage_merge(
        &self,
        place: &Place,
        stored: Stored,
        received: Received,
        pass: &Pass<'_>,
    ) -> Staged {
        let Received { record: incoming, digest: their_digest, carried, too_early, .. } = received;
        let mut staged = Staged::keeping(stored);
        let record = &mut staged.changed.record;
        if let Some(early) = too_early {
            *record = early;
        }
        let is_absent = record.is_absent();
        let merge = self.merge_records(record, &incoming);
        self.alarm_about(place, &merge);
        let differs = !is_absent && *record != incoming;
        let (bytes, digest) = match differs {
            true => encode_with_digest(record),
            false => (carried.record, their_digest),
        };
        if differs {
            let purge = pass.vnodes.purge_number(place.vnode);
            staged.changed.carried = Some(Carried { record: bytes.clone(), purge });
        }
        if merge.changed {
            staged.changed.after = TreeEntry::with_digest(record, digest);
            staged.act = Act::Put(bytes);
        }
        staged
    }
}

/// Whether [`Replica::prepare`] has anything to do. For most changes it has not.
pub(super) fn needs_preparing(
    place: &Place,
    stored: &Stored,
    next: &Next,
    pass: &Pass<'_>,
) -> bool {
    let minter = pass.vnodes.current(place.vnode);
    let lacks = |there| {
        minter.is_some_and(|it| stored.record.context().lacks_history_of(it.actor, it.floor, there))
    };
    match next {
        Next::Write { seen, .. } => minter.is_none() || lacks(seen),
        Next::Merge(Received { record, carried, .. }) => {
            carried.purge != pass.vnodes.purge_number(place.vnode) || lacks(record.context())
        }
        Next::Quarantine => true,
        Next::Keep | Next::Strip | Next::FreeExpired | Next::Remove | Next::EndQuarantine => false,
    }
}

/// Gives a new version its dot.
fn stage_write(
    place: &Place,
    stored: Stored,
    new: New,
    seen: Context,
    terms: &ChangeOptions,
    pass: &mut Pass<'_>,
) -> Result<Staged, Refusal> {
    // `prepare` ensured an actor. If another key's failed batch has retired it since, no dot is minted.
    let Minter { actor, floor } = pass.vnodes.current(place.vnode).ok_or(Refusal::StoreFailed)?;
    let stamp = pass.next_stamp(new.after_s, terms).ok_or(Refusal::TooLate)?;
    let mut staged = Staged::keeping(stored);
    let record = &mut staged.changed.record;
    let replaced = seen.intersect(record.dots());
    let dot = record.update(&seen, new, stamp, actor, floor);
    let (bytes, digest) = encode_with_digest(record);
    staged.changed.after = TreeEntry::with_digest(record, digest);
    let purge = pass.vnodes.purge_number(place.vnode);
    staged.changed.carried = Some(Carried { record: bytes.clone(), purge });
    staged.changed.wrote = Some(Wrote { dot, seen, replaced });
    staged.act = Act::Put(bytes);
    Ok(staged)
}
