//! Lets the write of an undo or a restore yield to concurrent writes, field by field (correctness, section 15, rule 12).
//!
//! Its entries have the earliest time, so every concurrent value wins. A removal leaves no entry that could win. So the
//! version also keeps the fields that it has replaced, and a join finds out which of those its rivals have removed.

use std::collections::BTreeSet;

use super::join::SeenSlots;
use super::json::Json;
use super::state::{DocumentState, Field, FieldEntry, Item, Slots};
use crate::causality::VersionHead;

/// The time of the entries that a yielding write makes.
pub(super) const YIELDING_TIME: u64 = 1;

/// Takes back the parts of yielding siblings that conflict with other siblings. Their join then no longer yields.
pub(super) fn settle(siblings: &mut [(VersionHead, DocumentState)]) {
    if siblings.iter().all(|(head, _)| head.yields()) {
        return;
    }
    let (yielding, rivals): (Vec<_>, Vec<_>) =
        siblings.iter_mut().partition(|(head, _)| head.yields());
    for (head, state) in yielding {
        let Some(replaced) = state.replaced.take() else { continue };
        // A value that had expired before the write is no rival. This must not depend on the reader's clock.
        let had_expired =
            |it: &VersionHead| !it.is_deletion() && it.has_expired(head.stamp.wall_ms());
        for (_, rival) in rivals.iter().map(|it| &**it).filter(|(it, _)| !had_expired(it)) {
            if head.is_deletion() {
                // A rival's PUT writes only the fields that it changes, and needs the others.
                state.root.clone_from(&replaced);
            } else {
                state.yield_to(rival, &replaced);
            }
        }
    }
}

impl DocumentState {
    fn yield_to(&mut self, rival: &Self, replaced: &Field) {
        let mut changed = replaced.clone();
        changed.join(rival.root.clone(), SeenSlots { ours: &self.slots, theirs: &rival.slots });
        self.root.yield_to(replaced, &changed, &rival.slots);
    }
}

impl Field {
    /// Removes the descendants that are the same in `after`.
    pub(super) fn keep_differences(&mut self, after: &Self) {
        self.children.retain(|name, child| {
            let Some(after) = after.children.get(name) else { return true };
            if child == after {
                return false;
            }
            child.keep_differences(after);
            !child.is_empty()
        });
    }

    /// `before` is this field without the yielding write, and `after` is what the rival has made of that.
    fn yield_to(&mut self, before: &Self, after: &Self, seen: &Slots) {
        let is_kept = |entry: &FieldEntry| after.entries.iter().any(|it| it.id() == entry.id());
        let is_replaced = !before.entries.is_empty() && !before.entries.iter().any(is_kept);
        let is_object = |field: &Self| matches!(field.shown(), Some((Json::Object(_), _)));
        match (before.shown(), after.shown()) {
            (None, None) => {}
            // An edit creates the objects along its path, and must not discard their other fields.
            (None, Some(_)) if !is_object(self) || !is_object(after) => self.withdraw(seen),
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
