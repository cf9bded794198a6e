//! Finds the readable parts of a damaged key range.
//!
//! An iterator stops at the first damaged block, in either direction, and doesn't say where the next intact block
//! begins. So the range is read from both ends, and the remaining gap is bisected repeatedly.

use std::collections::{BTreeSet, VecDeque};

use rocksdb::{DB, DBRawIteratorWithThreadMode};

use starling_storage::Space;

use super::database::Database;
use super::monitor::damaged_file;
use super::read;

type Key = Vec<u8>;

/// A first and a last key.
type Part = (Key, Key);

/// The maximum number of bisections for a range. Intact data between two damaged blocks is missed only if its keys span
/// a tiny part of the searched range.
const TRIES: u32 = 1_024;

pub(super) struct Readable<'a> {
    database: &'a Database,
    space: Space,
    iterator: DBRawIteratorWithThreadMode<'a, DB>,
    /// Files that could not be read.
    damaged: BTreeSet<u64>,
}

/// A run of keys that were read in one direction.
struct Run {
    /// The first key that was read, and the last one.
    read: Option<(Key, Key)>,
    /// No damage ended the run.
    is_whole: bool,
}

impl<'a> Readable<'a> {
    pub(super) fn new(database: &'a Database, space: Space) -> Self {
        let iterator = iterator_over(database, space);
        Self { database, space, iterator, damaged: BTreeSet::new() }
    }

    pub(super) fn into_damaged(self) -> BTreeSet<u64> {
        self.damaged
    }

    /// The readable parts of `first..=last`, in order.
    pub(super) fn parts_of(&mut self, first: &[u8], last: &[u8]) -> Vec<Part> {
        let mut parts = Vec::new();
        let mut gaps: VecDeque<Part> = self.read_from_ends(first, last, &mut parts).into();
        for _ in 0..TRIES {
            let Some((below, above)) = gaps.pop_front() else { break };
            let Some(middle) = middle(&below, &above) else { continue };
            let lower = self.read_down(&middle, &below);
            let upper = self.read_up(&middle, |key| key < above.as_slice());
            let from = lower.read.as_ref().map(|(_, lowest)| lowest);
            let from = from.or(upper.read.as_ref().map(|(first, _)| first)).cloned();
            let to = upper.read.as_ref().map(|(_, highest)| highest);
            let to = to.or(lower.read.as_ref().map(|(first, _)| first)).cloned();
            if !lower.is_whole {
                gaps.push_back((below, from.clone().unwrap_or_else(|| middle.clone())));
            }
            if !upper.is_whole {
                gaps.push_back((to.clone().unwrap_or(middle), above));
            }
            parts.extend(from.zip(to));
        }
        parts.sort();
        parts
    }

    /// Reads up from the first key and down from the last one. Returns the gap in between, if there is one.
    fn read_from_ends(&mut self, first: &[u8], last: &[u8], parts: &mut Vec<Part>) -> Vec<Part> {
        let lower = self.read_up(first, |key| key <= last);
        let below = lower.read.as_ref().map_or(first, |(_, highest)| highest).to_vec();
        parts.extend(lower.read);
        if lower.is_whole {
            return Vec::new();
        }
        let upper = self.read_down(last, &below);
        // A key right behind the damage can't be read backwards. So the gap includes the last key until it is read.
        let above = upper.read.as_ref().map_or([last, &[0]].concat(), |(_, lowest)| lowest.clone());
        parts.extend(upper.read.map(|(highest, lowest)| (lowest, highest)));
        if upper.is_whole { Vec::new() } else { vec![(below, above)] }
    }

    /// Reads upwards from a key while `belongs` is true.
    fn read_up(&mut self, from: &[u8], belongs: impl Fn(&[u8]) -> bool) -> Run {
        self.iterator.seek(from);
        self.run(belongs, DBRawIteratorWithThreadMode::next)
    }

    /// Reads downwards from `from` to `to`, excluding `to`.
    fn read_down(&mut self, from: &[u8], to: &[u8]) -> Run {
        self.iterator.seek_for_prev(from);
        self.run(|key| key > to, DBRawIteratorWithThreadMode::prev)
    }

    fn run(
        &mut self,
        belongs: impl Fn(&[u8]) -> bool,
        go_on: impl Fn(&mut DBRawIteratorWithThreadMode<'a, DB>),
    ) -> Run {
        let mut read: Option<(Key, Key)> = None;
        while let Some(key) = self.iterator.key() {
            if !belongs(key) {
                return Run { read, is_whole: true };
            }
            match &mut read {
                Some((_, last)) => key.clone_into(last),
                None => read = Some((key.to_vec(), key.to_vec())),
            }
            go_on(&mut self.iterator);
        }
        Run { read, is_whole: self.is_sound() }
    }

    /// Calls `found` for each readable entry in `first..=last`, in order.
    pub(super) fn walk(&mut self, first: &[u8], last: &[u8], mut found: impl FnMut(&[u8], &[u8])) {
        let mut highest: Option<Key> = None;
        self.iterator.seek(first);
        while let Some((key, value)) = self.iterator.item().filter(|(key, _)| *key <= last) {
            found(key, value);
            match &mut highest {
                Some(highest) => key.clone_into(highest),
                None => highest = Some(key.to_vec()),
            }
            self.iterator.next();
        }
        if self.is_sound() {
            return;
        }
        // Read backwards too. A forward scan fails as soon as one file reaches a damaged block, and so misses the keys
        // of other files that sort just before that block.
        let is_new = |key: &[u8]| highest.as_deref().map_or(key >= first, |highest| key > highest);
        let mut rest = Vec::new();
        self.iterator.seek_for_prev(last);
        while let Some((key, value)) = self.iterator.item().filter(|(key, _)| is_new(key)) {
            rest.push((key.to_vec(), value.to_vec()));
            self.iterator.prev();
        }
        self.is_sound();
        rest.iter().rev().for_each(|(key, value)| found(key, value));
    }

    /// Whether the iterator ended without an error. A failed iterator is unusable, and is replaced.
    fn is_sound(&mut self) -> bool {
        match self.iterator.status() {
            Ok(()) => true,
            Err(error) => {
                self.damaged.extend(damaged_file(&error));
                self.iterator = iterator_over(self.database, self.space);
                false
            }
        }
    }
}

fn iterator_over(database: &Database, space: Space) -> DBRawIteratorWithThreadMode<'_, DB> {
    let mut options = read::checked();
    options.fill_cache(false);
    database.db().raw_iterator_cf_opt(database.family(space), options)
}

/// A key about halfway between two others; `None` if they are too close.
fn middle(below: &[u8], above: &[u8]) -> Option<Key> {
    const LONGEST: usize = 64;
    let length = (below.len().max(above.len()) + 1).min(LONGEST);
    let digit = |key: &[u8], at: usize| u16::from(key.get(at).copied().unwrap_or_default());
    // Treat both keys as base-256 fractions, and average them.
    let mut carry = 0;
    let mut sum: Vec<u16> = vec![0; length + 1];
    for at in (0..length).rev() {
        let digits = digit(below, at) + digit(above, at) + carry;
        sum[at + 1] = digits & 0xff;
        carry = digits >> 8;
    }
    sum[0] = carry;
    let mut rest = 0;
    let mut halves = Vec::with_capacity(length + 1);
    for digit in sum {
        let digit = digit + (rest << 8);
        halves.push((digit / 2) as u8);
        rest = digit % 2;
    }
    let middle = halves.split_off(1);
    (middle.as_slice() > below && middle.as_slice() < above).then_some(middle)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert, proptest};

    use super::*;

    proptest! {
        #[test]
        fn a_middle_lies_between(
            a in proptest::collection::vec(any::<u8>(), 0..8),
            b in proptest::collection::vec(any::<u8>(), 0..8),
        ) {
            let (below, above) = if a < b { (a, b) } else { (b, a) };
            if let Some(middle) = middle(&below, &above) {
                prop_assert!(below < middle && middle < above);
            }
        }
    }

    #[test]
    fn a_middle_is_found_where_there_is_room_for_one() {
        assert_eq!(middle(b"a", b"c"), Some(b"b\0".to_vec()));
        assert_eq!(middle(b"a", b"b"), Some(b"a\x80".to_vec()));
        assert_eq!(middle(b"a", b"a\0"), None);
    }
}
