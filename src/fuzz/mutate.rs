//! Generates inputs by seeded random mutation.

use std::collections::HashSet;
use std::ops::Range;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{ParsedShape, Target};

/// The maximum length of an input.
const MAX_BYTES: usize = 16 << 10;

/// The maximum size of the corpus. Once it is full, a new input replaces an old one.
const MAX_KEPT: usize = 1_024;

/// The maximum number of mutations per input.
const MAX_CHANGES: usize = 5;

/// Boundary values of signed integers, unsigned integers and varints.
const NUMBERS: [u64; 12] = [
    0,
    1,
    0x7f,
    0x80,
    0xff,
    0x7fff,
    0xffff,
    1 << 31,
    u32::MAX as u64,
    1 << 63,
    u64::MAX - 1,
    u64::MAX,
];

/// Boundary values for text formats.
static WORDS: [&str; 12] = [
    "",
    "0",
    "-1",
    "+1",
    "00",
    "256",
    "4294967296",
    "18446744073709551616",
    "\0",
    "%00",
    "\u{fffd}",
    "\r\n",
];

/// The inputs that mutations start from.
pub(crate) struct Corpus {
    random: StdRng,
    words: &'static [&'static str],
    kept: Vec<Vec<u8>>,
    known: HashSet<ParsedShape>,
}

impl Corpus {
    /// Begins with the samples of a target.
    pub(crate) fn new(target: &Target, seed: u64) -> Self {
        let random = StdRng::seed_from_u64(seed);
        Self { random, words: target.words, kept: (target.samples)(), known: HashSet::new() }
    }

    /// Generates an input by mutating one from the corpus.
    pub(crate) fn make(&mut self) -> Vec<u8> {
        let mut input = self.any().to_vec();
        for _ in 0..self.random.random_range(1..=MAX_CHANGES) {
            self.change(&mut input);
        }
        input.truncate(MAX_BYTES);
        input
    }

    /// Adds an input to the corpus if no earlier input had the same kind of parse result.
    pub(crate) fn learn(&mut self, input: Vec<u8>, reading: ParsedShape) {
        if !self.known.insert(reading) {
            return;
        }
        if self.kept.len() < MAX_KEPT {
            self.kept.push(input);
        } else {
            let at = self.random.random_range(0..MAX_KEPT);
            self.kept[at] = input;
        }
    }

    /// Picks the shorter of two random inputs. Long inputs are slow to parse, and seldom find more bugs.
    fn any(&mut self) -> &[u8] {
        let [one, other] = [0, 1].map(|_| self.random.random_range(0..self.kept.len()));
        let one = &self.kept[one];
        let other = &self.kept[other];
        if one.len() < other.len() { one } else { other }
    }

    /// Picks a random range within `length` bytes, usually a short one.
    fn part(&mut self, length: usize) -> Range<usize> {
        let start = self.random.random_range(0..=length);
        let most = (length - start).min(1 << self.random.random_range(0..12));
        start..start + self.random.random_range(0..=most)
    }

    fn word(&mut self) -> &'static [u8] {
        let at = self.random.random_range(0..self.words.len() + WORDS.len());
        self.words.get(at).unwrap_or_else(|| &WORDS[at - self.words.len()]).as_bytes()
    }

    /// Picks a boundary value in a random encoding.
    fn number(&mut self) -> Vec<u8> {
        let number = NUMBERS[self.random.random_range(0..NUMBERS.len())];
        match self.random.random_range(0..5) {
            0 => vec![number as u8],
            1 => (number as u32).to_be_bytes().to_vec(),
            2 => number.to_be_bytes().to_vec(),
            3 => number.to_string().into_bytes(),
            _ => postcard::to_vec(&number).expect("a number always encodes"),
        }
    }

    fn change(&mut self, input: &mut Vec<u8>) {
        let part = self.part(input.len());
        let at = part.start;
        match self.random.random_range(0..10) {
            0 | 1 if at < input.len() => input[at] ^= 1 << self.random.random_range(0..8),
            2 if at < input.len() => input[at] = self.random.random(),
            3 => drop(input.drain(part)),
            4 => input.truncate(at),
            5 => {
                let times = 1 << self.random.random_range(0..8).min(self.random.random_range(0..8));
                let most = MAX_BYTES / part.len().max(1);
                let again = input[part].repeat(times.min(most));
                drop(input.splice(at..at, again));
            }
            6 => {
                let new = self.number();
                let end = input.len().min(at + new.len());
                drop(input.splice(at..end, new));
            }
            7 => drop(input.splice(part, self.word().iter().copied())),
            8 => drop(input.splice(at..at, self.word().iter().copied())),
            _ => {
                let other = self.any().to_vec();
                let theirs = self.part(other.len());
                drop(input.splice(part, other[theirs].iter().copied()));
            }
        }
    }
}
