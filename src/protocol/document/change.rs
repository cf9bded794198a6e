//! Applies a write to the fields of a document's state. The caller has already validated the write against the visible
//! JSON.

use std::collections::{BTreeMap, BTreeSet};

use super::edit::{DocumentEdit, PathAction};
use super::json::{Fields, Json};
use super::state::{CounterShare, Field, FieldEntry, Item, RunningSum, Shape, SlotId, WriteTime};

impl Field {
    /// Applies an edit to the root of a document.
    pub(super) fn edit(&mut self, edit: &DocumentEdit, at: WriteTime) {
        self.make_object(at);
        for (path, action) in &edit.actions {
            let (parents, name) = path.split();
            let parent =
                parents.iter().fold(&mut *self, |field, name| field.child(name).make_object(at));
            let field = parent.child(name);
            match action {
                PathAction::Increment(amount) => field.increment(*amount, at),
                PathAction::Elements { removed, added } => {
                    field.change_elements(removed, added, at)
                }
                PathAction::Set(value) => field.set(value, at),
                PathAction::Delete => field.clear(),
            }
        }
    }

    /// Changes an object's fields from `before` to `after`. Equal fields are left untouched, so that concurrent writes
    /// to them take effect.
    pub(super) fn replace(&mut self, before: &Fields, after: &Fields, at: WriteTime) {
        self.make_object(at);
        for name in before.keys().filter(|name| !after.contains_key(*name)) {
            self.child(name).clear();
        }
        for (name, value) in after {
            match (before.get(name), value) {
                (Some(Json::Object(before)), Json::Object(after)) if before != after => {
                    self.child(name).replace(before, after, at);
                }
                (before, value) if before != Some(value) => self.child(name).set(value, at),
                _ => {}
            }
        }
    }

    /// Clears this field and its descendants. A writer's counter share is kept, with its increments so far marked as
    /// removed, because that writer may be adding to the share concurrently.
    pub(super) fn clear(&mut self) {
        self.entries.clear();
        self.shares.iter_mut().for_each(CounterShare::cut_to_its_end);
        self.clear_children();
    }

    /// Drops the counter shares of the slot `own` whose increments were all removed, and any fields that become empty.
    pub(super) fn tidy(&mut self, own: SlotId) {
        self.shares.retain(|share| share.first.slot != own || !share.is_cut_to_its_end());
        self.children.retain(|_, child| {
            child.tidy(own);
            !child.is_empty()
        });
    }

    pub(super) fn make_object(&mut self, at: WriteTime) -> &mut Self {
        self.keep_only(Shape::Object);
        if self.entries.is_empty() {
            self.entries = vec![FieldEntry { at, item: Item::ObjectMarker }];
        }
        self
    }

    fn child(&mut self, name: &str) -> &mut Self {
        self.children.entry(name.to_owned()).or_default()
    }

    fn clear_children(&mut self) {
        self.children.retain(|_, child| {
            child.clear();
            !child.is_empty()
        });
    }

    /// Removes the field's values whose type is not `shape`. Concurrent writes may have left such values. They are
    /// hidden now, but would reappear if the newest value were removed.
    fn keep_only(&mut self, shape: Shape) {
        self.entries.retain(|entry| entry.item.shape() == shape);
        if shape != Shape::Integer {
            self.shares.iter_mut().for_each(CounterShare::cut_to_its_end);
        }
        if shape != Shape::Object {
            self.clear_children();
        }
    }

    fn set(&mut self, value: &Json, at: WriteTime) {
        self.clear();
        let item = match value {
            Json::Scalar(text) => Item::Scalar(text.clone()),
            Json::Array(elements) => Item::WholeArray(elements.clone()),
            Json::Object(fields) => {
                fields.iter().for_each(|(name, value)| self.child(name).set(value, at));
                Item::ObjectMarker
            }
        };
        self.entries = vec![FieldEntry { at, item }];
    }

    fn increment(&mut self, amount: i64, at: WriteTime) {
        self.keep_only(Shape::Integer);
        let amount = i128::from(amount);
        match self.shares.iter_mut().find(|share| share.first.slot == at.slot) {
            Some(own) => {
                own.sum = RunningSum { time: at.time, total: own.sum.total.wrapping_add(amount) }
            }
            None => self.shares.push(CounterShare {
                first: at,
                sum: RunningSum { time: at.time, total: amount },
                cut: RunningSum::default(),
                repeats: BTreeMap::new(),
            }),
        }
    }

    /// Removes and adds array elements. Adding an existing element gives it a new entry, so that it survives a
    /// concurrent `remove`.
    fn change_elements(&mut self, removed: &BTreeSet<String>, added: &[String], at: WriteTime) {
        self.keep_only(Shape::Array);
        self.entries.retain_mut(|entry| match &mut entry.item {
            Item::Added(_, element) => !removed.contains(element),
            Item::WholeArray(elements) => {
                elements.retain(|element| !removed.contains(element));
                true
            }
            _ => true,
        });
        if self.entries.iter().all(|entry| matches!(entry.item, Item::Added(..))) {
            self.entries.push(FieldEntry { at, item: Item::ArrayMarker });
        }
        let entry = |(place, element): (u64, &String)| FieldEntry {
            at,
            item: Item::Added(place, element.clone()),
        };
        self.entries.extend((1..).zip(added).map(entry));
    }
}
