//! Joins the states of siblings. The order of the siblings does not matter.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use super::state::{CounterShare, DocumentState, Field, FieldEntry, Item, Slots, WriteTime};
use super::yielding;
use crate::causality::{EXPIRED_AT_ONCE_MS, Malformed, Record};

/// The slots of both sides of a join, which say what each has seen.
#[derive(Clone, Copy)]
pub(super) struct SeenSlots<'a> {
    pub ours: &'a Slots,
    pub theirs: &'a Slots,
}

impl DocumentState {
    /// Joins the versions of a record. Expiry is checked against `now_ms`.
    ///
    /// # Errors
    /// A value of the record is not a document state.
    pub fn of_record(record: &Record, now_ms: u64) -> Result<Self, Malformed> {
        let mut siblings = Vec::new();
        for version in record.versions() {
            let Some(value) = version.value() else { continue };
            siblings.push((version.head(), Self::decode(&value.body)?));
        }
        yielding::settle(&mut siblings);
        let is_deleted = record.is_deleted_beside_yielding();
        let mut states = Vec::new();
        let mut expired = Vec::new();
        for (head, state) in siblings {
            if is_deleted {
                expired.push((EXPIRED_AT_ONCE_MS, state));
            } else if head.has_expired(now_ms) {
                expired.push((head.expires_ms, state));
            } else {
                states.push(state);
            }
        }
        if !expired.is_empty() {
            clear_ended(&mut expired, states.iter().flat_map(Self::root_markers).collect());
            states.extend(expired.into_iter().map(|(_, state)| state));
        }
        Ok(Self::join_all(states))
    }

    pub fn join_all(states: impl IntoIterator<Item = Self>) -> Self {
        let mut states = states.into_iter().peekable();
        let mut joined = states.next().unwrap_or_default();
        if states.peek().is_some() {
            states.for_each(|other| joined.join(other));
            joined.settle_receipts();
        }
        joined
    }

    pub(super) fn root_markers(&self) -> impl Iterator<Item = WriteTime> {
        self.root.entries.iter().map(|entry| entry.at)
    }

    fn join(&mut self, other: Self) {
        if other.replaced.is_some()
            && (self.replaced.is_none()
                || other.yielding_writes().max() > self.yielding_writes().max())
        {
            self.replaced = other.replaced;
        }
        self.root.join(other.root, SeenSlots { ours: &self.slots, theirs: &other.slots });
        for (id, theirs) in other.slots {
            self.slots.entry(id).and_modify(|ours| *ours = theirs.max(*ours)).or_insert(theirs);
        }
        self.receipts.extend(other.receipts);
    }
}

/// A document can expire and be created again. This function clears the expired siblings of the old document. A cleared
/// state adds no data to a join, but still removes the writes that it has seen.
///
/// A *marker* is a write that created a sibling's root object. `markers` starts with the live siblings' markers. An
/// expired sibling still belongs to the live document if it has a marker in this set, or if it expired after the set's
/// earliest marker was written. That sibling is not cleared, and adds its own markers to the set.
///
/// `expired` pairs each state with its expiry, in ms since 1970.
fn clear_ended(expired: &mut [(u64, DocumentState)], mut markers: BTreeSet<WriteTime>) {
    let mut ended = Vec::from_iter(expired);
    loop {
        let begun_ms = markers.first().map_or(u64::MAX, |marker| marker.time / 1_000);
        let is_part = |(expires_ms, state): &&mut (u64, DocumentState)| {
            begun_ms < *expires_ms || state.root_markers().any(|marker| markers.contains(&marker))
        };
        let Some(part) = ended.iter().position(is_part) else { break };
        markers.extend(ended.swap_remove(part).1.root_markers());
    }
    ended.into_iter().for_each(|(_, state)| state.expire());
}

/// A `FieldEntry` or a `CounterShare`.
trait FieldPart {
    /// The write that created this part, and the part's index within that write.
    fn id(&self) -> (WriteTime, u64);

    /// Joins another sibling's copy of the same part.
    fn join(&mut self, other: Self);
}

impl Field {
    pub(super) fn join(&mut self, mut other: Self, seen: SeenSlots<'_>) {
        self.entries = join_parts(std::mem::take(&mut self.entries), other.entries, seen);
        self.shares = join_parts(std::mem::take(&mut self.shares), other.shares, seen);
        for (name, child) in &mut self.children {
            child.join(other.children.remove(name).unwrap_or_default(), seen);
        }
        for (name, theirs) in other.children {
            self.children.entry(name).or_default().join(theirs, seen);
        }
        self.children.retain(|_, child| !child.is_empty());
    }
}

/// Merges two sorted lists of parts. Drops a part if one side has seen it but no longer holds it.
fn join_parts<P: FieldPart>(ours: Vec<P>, theirs: Vec<P>, seen: SeenSlots<'_>) -> Vec<P> {
    let mut ours = ours.into_iter().peekable();
    let mut theirs = theirs.into_iter().peekable();
    let mut joined = Vec::with_capacity(ours.len().max(theirs.len()));
    loop {
        let order = match (ours.peek(), theirs.peek()) {
            (None, None) => return joined,
            (Some(our), Some(their)) => our.id().cmp(&their.id()),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
        };
        joined.extend(match order {
            Ordering::Less => ours.next().filter(|our| !our.id().0.is_seen_by(seen.theirs)),
            Ordering::Greater => theirs.next().filter(|their| !their.id().0.is_seen_by(seen.ours)),
            Ordering::Equal => ours.next().zip(theirs.next()).map(|(mut our, their)| {
                our.join(their);
                our
            }),
        });
    }
}

impl FieldPart for FieldEntry {
    fn id(&self) -> (WriteTime, u64) {
        self.id()
    }

    fn join(&mut self, other: Self) {
        if let (Item::WholeArray(ours), Item::WholeArray(theirs)) = (&mut self.item, &other.item)
            && ours != theirs
        {
            let held: BTreeSet<&String> = theirs.iter().collect();
            ours.retain(|element| held.contains(element));
        }
    }
}

impl FieldPart for CounterShare {
    fn id(&self) -> (WriteTime, u64) {
        (self.first, 0)
    }

    fn join(&mut self, other: Self) {
        self.sum = self.sum.max(other.sum);
        self.cut = self.cut.max(other.cut);
        self.repeats.extend(other.repeats);
        self.repeats.retain(|time, _| *time > self.cut.time);
    }
}
