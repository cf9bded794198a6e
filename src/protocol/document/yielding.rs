//! Lets the write of an undo or a restore yield to concurrent writes, field by field (correctness, section 15, rule 12).
//!
//! Its entries have the earliest time, so every concurrent value wins. A removal leaves no entry that could win. So the
//! version also keeps the fields that it has replaced, and a join finds out which of those its rivals have removed.
//! Later versions inherit those fields for a while, because a further client may write before the removal arrives.

use std::collections::BTreeSet;

use super::draft::NO_ACTOR;
use super::join::SeenSlots;
use super::json::Json;
use super::state::{DocumentState, Field, FieldEntry, Item, Slots, WriteTime};
use crate::causality::VersionHead;

/// The time of the entries that a yielding write makes.
pub(super) const YIELDING_TIME: u64 = 1;

/// How long later versions inherit the replaced fields, in microseconds.
const INHERITED_FOR_US: u64 = 24 * 3_600 * 1_000_000;

/// Takes back the parts of yielding writes that conflict with other siblings.
pub(super) fn settle(siblings: &mut [(VersionHead, DocumentState)]) {
    for index in 0..siblings.len() {
        let (earlier, rest) = siblings.split_at_mut(index);
        let ((head, state), later) = rest.split_first_mut().expect("the index is in range");
        let Some(replaced) = state.replaced.take() else { continue };
        for (rival_head, rival) in earlier.iter().chain(&*later) {
            // A value that had expired before the write is no rival. This must not depend on the reader's clock.
            let had_expired =
                !rival_head.is_deletion() && rival_head.has_expired(head.stamp.wall_ms());
            // The successors of two attempts of an undo would yield to each other, and leave no value.
            let is_mutual =
                !head.yields() && rival.yielding_writes().any(|it| !it.is_seen_by(&state.slots));
            if rival_head.yields() || had_expired || is_mutual {
                continue;
            }
            if head.yields() && head.is_deletion() {
                // A rival's PUT writes only the fields that it changes, and needs the others.
                state.root.clone_from(&replaced);
            } else {
                state.yield_to(rival, &replaced);
            }
        }
        state.replaced = Some(replaced);
    }
}

impl DocumentState {
    /// Drops the inherited fields once their write is old, or has no entry left that could yield.
    pub(super) fn drop_needless_replaced(&mut self, now_ms: u64) {
        let oldest = now_ms.saturating_mul(1_000).saturating_sub(INHERITED_FOR_US);
        if self.replaced.is_some()
            && (self.yielding_writes().all(|it| it.time < oldest)
                || !self.root.has_yielding_entry())
        {
            self.replaced = None;
        }
    }

    pub(super) fn yielding_writes(&self) -> impl Iterator<Item = WriteTime> {
        let slots = self.slots.iter().filter(|(_, slot)| slot.actor == NO_ACTOR);
        slots.map(|(id, slot)| WriteTime { time: slot.time, slot: *id })
    }

    fn yield_to(&mut self, rival: &Self, replaced: &Field) {
        let mut changed = replaced.clone();
        changed.join(rival.root.clone(), SeenSlots { ours: &self.slots, theirs: &rival.slots });
        self.root.yield_to(replaced, &changed, &rival.slots);
    }
}

impl Field {
    /// Removes the descendants that are the same in `after`, except what an `earlier` yielding write has replaced there.
    pub(super) fn keep_differences(&mut self, after: &Self, mut earlier: Self) {
        self.children.retain(|name, child| {
            let Some(after) = after.children.get(name) else { return true };
            let earlier = earlier.children.remove(name).unwrap_or_default();
            if child == after {
                *child = earlier;
            } else {
                child.keep_differences(after, earlier);
            }
            !child.is_empty()
        });
    }

    fn has_yielding_entry(&self) -> bool {
        self.entries.iter().any(|entry| entry.at.time == YIELDING_TIME)
            || self.children.values().any(Self::has_yielding_entry)
    }

    /// `before` is this field without the yielding write, and `after` is what the rival has made of that.
    fn yield_to(&mut self, before: &Self, after: &Self, seen: &Slots) {
        let is_kept = |entry: &FieldEntry| after.entries.iter().any(|it| it.id() == entry.id());
        let is_replaced = !before.entries.is_empty() && !before.entries.iter().any(is_kept);
        match (before.shown(), after.shown()) {
            (None, None) => {}
            (None, Some(_)) if !after.only_adds_to(self) => self.withdraw(seen),
            (Some(_), None) => self.withdraw(seen),
            _ if is_replaced => self.withdraw(seen),
            (Some((Json::Array(before), _)), Some((Json::Array(after), _))) => {
                self.withdraw_elements(
                    &(&BTreeSet::from_iter(before) - &BTreeSet::from_iter(after)),
                    seen,
                );
            }
            _ => {
                let absent = Self::default();
                self.children.retain(|name, child| {
                    let [before, after] =
                        [before, after].map(|it| it.children.get(name).unwrap_or(&absent));
                    child.yield_to(before, after, seen);
                    !child.is_empty()
                });
            }
        }
    }

    /// An edit creates the object, array or counter that it adds to. That must not discard the one that an undo puts back.
    fn only_adds_to(&self, other: &Self) -> bool {
        let is_set =
            |entry: &FieldEntry| matches!(entry.item, Item::Scalar(_) | Item::WholeArray(_));
        let kind = |field: &Self| field.shown().map(|(json, _)| std::mem::discriminant(&json));
        !self.entries.iter().any(is_set) && kind(self) == kind(other)
    }

    fn withdraw(&mut self, seen: &Slots) {
        self.entries.retain(|entry| !entry.yields_to(seen));
        self.children.retain(|_, child| {
            child.withdraw(seen);
            !child.is_empty()
        });
    }

    fn withdraw_elements(&mut self, removed: &BTreeSet<String>, seen: &Slots) {
        for entry in self.entries.iter_mut().filter(|entry| entry.yields_to(seen)) {
            if let Item::WholeArray(elements) = &mut entry.item {
                elements.retain(|element| !removed.contains(element));
            }
        }
    }
}

impl FieldEntry {
    /// Whether a yielding write has made this entry, and a state with these slots has not seen it.
    fn yields_to(&self, seen: &Slots) -> bool {
        self.at.time == YIELDING_TIME && !self.at.is_seen_by(seen)
    }
}
