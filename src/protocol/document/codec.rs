//! The canonical encoding of a document's state. Equal states have equal bytes, and non-canonical input is rejected.
//!
//! ```text
//! state   = format (1), slots, field, receipts           a list is its length and its items
//! slot    = id (8 bytes), actor (8 bytes), time          numbers have 7 bits a byte
//! field   = entries, shares, children (name, field)
//! entry   = write, kind, the item's texts
//! share   = first write, sum, cut, repeats (time, amount)
//! receipt = write, key (16 bytes), request (8 bytes), sender (none, or 8 bytes), increments (path (8 bytes), amount, result)
//! write   = the index of its slot in the list, time
//! ```
//!
//! In format 2, the field that a yielding write has replaced follows the receipts.
//!
//! A write's time is encoded as its distance from the time of its slot's last write.

use std::collections::BTreeMap;

use super::MOST_LEVELS;
use super::receipts::{DocumentReceipt, DoneIncrement, Sender};
use super::state::{
    CounterShare, DocumentState, Field, FieldEntry, Item, RunningSum, Slot, SlotId, WriteTime,
};
use crate::causality::wire::{Reader, put_varint};
use crate::causality::{Intent, Malformed};
use starling_types::ActorId;

const FORMAT: u8 = 1;
const YIELDING_FORMAT: u8 = 2;

/// The most items for which a list allocates memory before it has read them.
const TRUSTED_COUNT: usize = 1 << 10;

const OBJECT_MARKER: u8 = 0;
const ARRAY_MARKER: u8 = 1;
const SCALAR: u8 = 2;
const WHOLE_ARRAY: u8 = 3;
const ADDED: u8 = 4;

impl DocumentState {
    pub fn encode(&self) -> Vec<u8> {
        let slots = self.slots.iter().map(|(id, slot)| (*id, slot.time)).collect();
        let mut writer = StateWriter { out: Vec::with_capacity(256), slots };
        writer.out.push(if self.replaced.is_some() { YIELDING_FORMAT } else { FORMAT });
        writer.list(self.slots.iter(), |writer, (id, slot)| {
            writer.fixed(*id);
            writer.fixed(slot.actor.get());
            writer.number(slot.time);
        });
        writer.field(&self.root);
        writer.list(self.receipts.iter(), StateWriter::receipt);
        if let Some(replaced) = &self.replaced {
            writer.field(replaced);
        }
        writer.out
    }

    /// Decodes the output of [`Self::encode`].
    ///
    /// # Errors
    /// [`Malformed`] for all other bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = StateReader { bytes: Reader::new(bytes), slots: Vec::new() };
        let format = reader.bytes.byte()?;
        if format != FORMAT && format != YIELDING_FORMAT {
            return Err(Malformed::Kind);
        }
        let slots = reader.sorted(
            |(id, _)| *id,
            |StateReader { bytes, .. }| {
                let id = bytes.u64()?;
                let actor = ActorId::new(bytes.u64()?);
                Ok((id, Slot { time: bytes.varint()?, actor }))
            },
        )?;
        reader.slots = slots.iter().map(|(id, slot)| (*id, slot.time)).collect();
        let root = reader.field(0)?;
        let receipts = reader.sorted(|it: &DocumentReceipt| it.at, StateReader::receipt)?;
        let replaced = (format == YIELDING_FORMAT).then(|| reader.field(0)).transpose()?;
        reader.bytes.finish()?;
        Ok(Self { slots: slots.into_iter().collect(), root, receipts, replaced })
    }
}

struct StateWriter {
    out: Vec<u8>,
    /// Ids and times, sorted.
    slots: Vec<(SlotId, u64)>,
}

impl StateWriter {
    fn number(&mut self, number: u64) {
        put_varint(&mut self.out, number);
    }

    fn fixed(&mut self, number: u64) {
        self.out.extend_from_slice(&number.to_be_bytes());
    }

    /// The sign is the lowest bit, so that small negative numbers are short too.
    fn signed(&mut self, number: i64) {
        self.number(((number << 1) ^ (number >> 63)).cast_unsigned());
    }

    fn text(&mut self, text: &str) {
        self.number(text.len() as u64);
        self.out.extend_from_slice(text.as_bytes());
    }

    fn list<T>(&mut self, items: impl ExactSizeIterator<Item = T>, write: impl Fn(&mut Self, T)) {
        self.number(items.len() as u64);
        items.for_each(|item| write(self, item));
    }

    /// Encodes `at`, and returns the time of its slot.
    fn write_time(&mut self, at: WriteTime) -> u64 {
        let place = self.slots.partition_point(|(id, _)| *id < at.slot);
        let slot_time = self.slots[place].1;
        self.number(place as u64);
        self.number(slot_time - at.time);
        slot_time
    }

    fn field(&mut self, field: &Field) {
        self.list(field.entries.iter(), Self::entry);
        self.list(field.shares.iter(), Self::share);
        self.list(field.children.iter(), |writer, (name, child)| {
            writer.text(name);
            writer.field(child);
        });
    }

    fn entry(&mut self, entry: &FieldEntry) {
        self.write_time(entry.at);
        match &entry.item {
            Item::ObjectMarker => self.out.push(OBJECT_MARKER),
            Item::ArrayMarker => self.out.push(ARRAY_MARKER),
            Item::Scalar(text) => {
                self.out.push(SCALAR);
                self.text(text);
            }
            Item::WholeArray(elements) => {
                self.out.push(WHOLE_ARRAY);
                self.list(elements.iter(), |writer, element| writer.text(element));
            }
            Item::Added(place, element) => {
                self.out.push(ADDED);
                self.number(*place);
                self.text(element);
            }
        }
    }

    fn share(&mut self, share: &CounterShare) {
        let slot_time = self.write_time(share.first);
        for RunningSum { time, total } in [share.sum, share.cut] {
            self.number(slot_time - time);
            // Write the low 64 bits as a signed number, then the remainder, which is 0 for any total that fits into an
            // i64.
            self.signed(total as i64);
            self.signed((total.wrapping_sub((total as i64).into()) >> 64) as i64);
        }
        self.list(share.repeats.iter(), |writer, (time, amount)| {
            writer.number(slot_time - time);
            writer.signed(*amount);
        });
    }

    fn receipt(&mut self, receipt: &DocumentReceipt) {
        self.write_time(receipt.at);
        self.out.extend_from_slice(&receipt.intent.key.to_be_bytes());
        self.fixed(receipt.intent.request);
        self.list(receipt.sender.iter(), |writer, sender| writer.fixed(sender.0));
        self.list(receipt.increments.iter(), |writer, increment| {
            writer.fixed(increment.path);
            writer.signed(increment.amount);
            writer.signed(increment.result);
        });
    }
}

struct StateReader<'a> {
    bytes: Reader<'a>,
    /// Ids and times, sorted.
    slots: Vec<(SlotId, u64)>,
}

impl StateReader<'_> {
    fn signed(&mut self) -> Result<i64, Malformed> {
        let number = self.bytes.varint()?;
        Ok((number >> 1).cast_signed() ^ -(number & 1).cast_signed())
    }

    fn text(&mut self) -> Result<String, Malformed> {
        std::str::from_utf8(self.bytes.sized()?).map(String::from).map_err(|_| Malformed::Text)
    }

    fn list<T>(
        &mut self,
        read: impl Fn(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Vec<T>, Malformed> {
        let count = self.bytes.count(1)?;
        // Most lists have one item, and a `Vec` that grows by itself begins with room for four.
        let mut items = Vec::with_capacity(count.min(TRUSTED_COUNT));
        for _ in 0..count {
            items.push(read(self)?);
        }
        items.shrink_to_fit();
        Ok(items)
    }

    fn sorted<T, K: Ord>(
        &mut self,
        key: impl Fn(&T) -> K,
        read: impl Fn(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Vec<T>, Malformed> {
        let items = self.list(read)?;
        canonical(items.is_sorted_by(|one, next| key(one) < key(next)), items)
    }

    fn time(&mut self, slot_time: u64) -> Result<u64, Malformed> {
        slot_time.checked_sub(self.bytes.varint()?).ok_or(Malformed::Number)
    }

    /// Decodes a `WriteTime`, and also returns the time of its slot.
    fn write_time(&mut self) -> Result<(WriteTime, u64), Malformed> {
        let place = usize::try_from(self.bytes.varint()?).ok();
        let (slot, slot_time) =
            *place.and_then(|it| self.slots.get(it)).ok_or(Malformed::Number)?;
        Ok((WriteTime { time: self.time(slot_time)?, slot }, slot_time))
    }

    fn field(&mut self, level: usize) -> Result<Field, Malformed> {
        if level > MOST_LEVELS {
            return Err(Malformed::NotCanonical);
        }
        let entries = self.sorted(FieldEntry::id, Self::entry)?;
        let shares = self.sorted(|share: &CounterShare| share.first, Self::share)?;
        let children = self.list(|reader| Ok((reader.text()?, reader.field(level + 1)?)))?;
        let is_canonical = children.is_sorted_by(|one, next| one.0 < next.0)
            && children.iter().all(|(_, child)| !child.is_empty());
        canonical(is_canonical, Field { entries, shares, children: children.into_iter().collect() })
    }

    fn entry(&mut self) -> Result<FieldEntry, Malformed> {
        let (at, _) = self.write_time()?;
        let item = match self.bytes.byte()? {
            OBJECT_MARKER => Item::ObjectMarker,
            ARRAY_MARKER => Item::ArrayMarker,
            SCALAR => Item::Scalar(self.text()?),
            WHOLE_ARRAY => Item::WholeArray(self.list(Self::text)?),
            ADDED => Item::Added(self.bytes.varint()?, self.text()?),
            _ => return Err(Malformed::Kind),
        };
        Ok(FieldEntry { at, item })
    }

    fn running_sum(&mut self, slot_time: u64) -> Result<RunningSum, Malformed> {
        let time = self.time(slot_time)?;
        let low = self.signed()?;
        let high = self.signed()?;
        Ok(RunningSum { time, total: (i128::from(high) << 64).wrapping_add(low.into()) })
    }

    fn share(&mut self) -> Result<CounterShare, Malformed> {
        let (first, slot_time) = self.write_time()?;
        let sum = self.running_sum(slot_time)?;
        let cut = self.running_sum(slot_time)?;
        let repeats =
            self.sorted(|(time, _)| *time, |it| Ok((it.time(slot_time)?, it.signed()?)))?;
        Ok(CounterShare { first, sum, cut, repeats: BTreeMap::from_iter(repeats) })
    }

    fn receipt(&mut self) -> Result<DocumentReceipt, Malformed> {
        let (at, _) = self.write_time()?;
        let key = u128::from(self.bytes.u64()?) << 64 | u128::from(self.bytes.u64()?);
        let intent = Intent { key, request: self.bytes.u64()? };
        let sender = match self.bytes.byte()? {
            0 => None,
            1 => Some(Sender(self.bytes.u64()?)),
            _ => return Err(Malformed::Kind),
        };
        let increments = self.list(|reader| {
            let path = reader.bytes.u64()?;
            Ok(DoneIncrement { path, amount: reader.signed()?, result: reader.signed()? })
        })?;
        Ok(DocumentReceipt { at, intent, sender, increments })
    }
}

fn canonical<T>(is_canonical: bool, value: T) -> Result<T, Malformed> {
    if is_canonical { Ok(value) } else { Err(Malformed::NotCanonical) }
}
