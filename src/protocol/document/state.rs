//! The parts of a document's state, and the JSON that they show.

use std::collections::{BTreeMap, BTreeSet};

use super::json::{self, Fields, Json};
use super::receipts::DocumentReceipt;
use starling_types::ActorId;

/// The value of a version in a document bucket: its JSON, and who wrote which part of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DocumentState {
    pub(super) slots: Slots,
    pub(super) root: Field,
    /// Oldest first.
    pub(super) receipts: Vec<DocumentReceipt>,
    /// The fields that the last yielding write has changed, as they were before. See `yielding.rs`.
    pub(super) replaced: Option<Field>,
}

/// A slot's id. It is random instead of the actor's id, so that an actor gets a new slot after a purge. Otherwise a
/// state from before the purge could appear to have seen the actor's new writes.
pub(super) type SlotId = u64;

pub(super) type Slots = BTreeMap<SlotId, Slot>;

/// One writer of a document. The state has seen all of this writer's writes up to `time`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Slot {
    /// The time of the slot's last write.
    pub time: u64,
    pub actor: ActorId,
}

/// Identifies a write. The time is later than that of every write that the minter had seen, except in the entries
/// of a yielding write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WriteTime {
    /// In microseconds since 1970, and above 0.
    pub time: u64,
    pub slot: SlotId,
}

/// The writes at one path and below it. Concurrent writes may have left values of several types.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Field {
    /// In the order of [`FieldEntry::id`].
    pub entries: Vec<FieldEntry>,
    /// Sorted by first increment.
    pub shares: Vec<CounterShare>,
    /// No child is empty.
    pub children: BTreeMap<String, Field>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FieldEntry {
    pub at: WriteTime,
    pub item: Item,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Item {
    /// The field is an object, even if it has no children.
    ObjectMarker,
    /// The field is an array, even if it has no elements.
    ArrayMarker,
    Scalar(String),
    WholeArray(Vec<String>),
    /// An added element, with its 1-based index among the elements that its write added.
    Added(u64, String),
}

/// One writer's contribution to a counter: the increments that its slot made at one path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CounterShare {
    pub first: WriteTime,
    /// All increments.
    pub sum: RunningSum,
    /// The increments that were removed. The time is 0 if there are none.
    pub cut: RunningSum,
    /// Increments that another replica also applied, because of a retry: their amounts, keyed by time. They are
    /// subtracted from `sum`. All are later than `cut`.
    pub repeats: BTreeMap<u64, i64>,
}

/// The total of a share's increments up to a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RunningSum {
    pub time: u64,
    pub total: i128,
}

/// The JSON type that an entry, a counter share or a child gives its field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Shape {
    Object,
    Array,
    Integer,
    OtherScalar,
}

impl DocumentState {
    /// The JSON that a reader is shown.
    pub fn to_json(&self) -> String {
        json::text_of(&self.fields())
    }

    pub(super) fn fields(&self) -> Fields {
        self.root.shown_children().0
    }
}

impl WriteTime {
    pub(super) fn is_seen_by(self, slots: &Slots) -> bool {
        slots.get(&self.slot).is_some_and(|slot| self.time <= slot.time)
    }
}

impl FieldEntry {
    /// Identifies the entry within its field.
    pub(super) fn id(&self) -> (WriteTime, u64) {
        (self.at, if let Item::Added(place, _) = self.item { place } else { 0 })
    }
}

impl Item {
    pub(super) fn shape(&self) -> Shape {
        match self {
            Self::ObjectMarker => Shape::Object,
            Self::ArrayMarker | Self::WholeArray(_) | Self::Added(..) => Shape::Array,
            Self::Scalar(text) if json::integer(text).is_some() => Shape::Integer,
            Self::Scalar(_) => Shape::OtherScalar,
        }
    }
}

impl CounterShare {
    pub(super) fn is_cut_to_its_end(&self) -> bool {
        self.cut.time >= self.sum.time
    }

    pub(super) fn cut_to_its_end(&mut self) {
        self.cut = self.sum;
        self.repeats.clear();
    }

    fn amount(&self) -> i128 {
        let repeated: i128 = self.repeats.values().copied().map(i128::from).sum();
        self.sum.total.wrapping_sub(self.cut.total).wrapping_sub(repeated)
    }
}

impl Field {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.shares.is_empty() && self.children.is_empty()
    }

    fn uncut_shares(&self) -> impl Iterator<Item = &CounterShare> {
        self.shares.iter().filter(|share| !share.is_cut_to_its_end())
    }

    /// The field's visible value, and the time of its latest write. If concurrent writes left several types, the type
    /// written last wins.
    pub(super) fn shown(&self) -> Option<(Json, WriteTime)> {
        let (children, in_children) = self.shown_children();
        let last_increment =
            |share: &CounterShare| WriteTime { time: share.sum.time, slot: share.first.slot };
        let latest = [
            self.entries.last().map(|entry| (entry.at, entry.item.shape())),
            self.uncut_shares().map(last_increment).max().map(|at| (at, Shape::Integer)),
            in_children.map(|at| (at, Shape::Object)),
        ];
        let (at, shape) = latest.into_iter().flatten().max()?;
        let value = match shape {
            Shape::Object => Json::Object(children),
            Shape::Array => Json::Array(self.elements()),
            Shape::Integer => Json::Scalar(self.integer()),
            Shape::OtherScalar => Json::Scalar(self.latest_scalar(shape)?.clone()),
        };
        Some((value, at))
    }

    fn shown_children(&self) -> (Fields, Option<WriteTime>) {
        let mut latest = None;
        let shown = self.children.iter().filter_map(|(name, child)| {
            let (value, at) = child.shown()?;
            latest = latest.max(Some(at));
            Some((name.clone(), value))
        });
        (shown.collect(), latest)
    }

    fn latest_scalar(&self, shape: Shape) -> Option<&String> {
        self.entries.iter().rev().find_map(|entry| match &entry.item {
            Item::Scalar(text) if entry.item.shape() == shape => Some(text),
            _ => None,
        })
    }

    fn integer(&self) -> String {
        let base = self.latest_scalar(Shape::Integer);
        if let (Some(text), None) = (base, self.uncut_shares().next()) {
            return text.clone();
        }
        let base = base.and_then(|text| json::integer(text)).unwrap_or(0);
        self.uncut_shares().map(CounterShare::amount).fold(base, i128::saturating_add).to_string()
    }

    /// The latest whole array, followed by the added elements. An added element appears once, at its latest position.
    fn elements(&self) -> Vec<String> {
        let mut added = BTreeSet::new();
        let mut whole = None;
        let mut elements = Vec::new();
        for entry in self.entries.iter().rev() {
            match &entry.item {
                Item::Added(_, element) if added.insert(element) => elements.push(element.clone()),
                Item::WholeArray(all) => whole = whole.or(Some(all)),
                _ => {}
            }
        }
        let others = whole.into_iter().flatten().rev().filter(|element| !added.contains(element));
        elements.extend(others.cloned());
        elements.reverse();
        elements
    }
}
