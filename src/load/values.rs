//! Generates values that can be verified when they are read back.
//!
//! A value consists of its key's number, a seed, and random bytes that follow from the seed. So any process can check
//! every byte. No two values share their bytes, so they don't compress, alone or together.
//!
//! JSON values are for buckets with indexes, and are not checked.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use rand::distr::Distribution as _;
use rand::distr::weighted::WeightedIndex;
use rand::rngs::StdRng;
use rand::{Rng as _, RngExt, SeedableRng};

/// The size of the pool of JSON fields. Releases up to 0.4.0 also cut binary values from a pool of this size, so a lower
/// seed is an offset into that pool.
const POOL_BYTES: usize = 65_537;
/// The seed is fixed, so that one process can check the values of another.
const POOL_SEED: u64 = 0x5741_524c;
/// The size of a value's header: the key's number and the seed.
const HEAD_BYTES: usize = 12;

/// A value that is to compress has each 8 random bytes this many times in a row.
const REPEATS: usize = 4;

/// The length of the shortest JSON value: the field `term` with 16 hex digits, and an empty field `rest`.
pub const LEAST_JSON_BYTES: u32 = 37;
/// The length of each further field of a JSON value, with its comma.
const FIELD_BYTES: usize = 32;

/// The distribution of value sizes.
#[derive(Clone, Debug, PartialEq)]
pub enum ValueSizes {
    /// A uniform distribution over this range, in bytes.
    Between(RangeInclusive<u32>),
    /// Pairs of a size in bytes and its weight.
    Weighted(Vec<(u32, u32)>, WeightedIndex<u32>),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "'{0}' is not a value size: give bytes (1024), a range (100-10000), or sizes with weights \
     (100:9,65536:1)"
)]
pub struct InvalidSizes(String);

impl ValueSizes {
    pub fn fixed(bytes: u32) -> Self {
        Self::Between(bytes..=bytes)
    }

    /// The greatest length, in bytes.
    pub fn longest(&self) -> u32 {
        match self {
            Self::Between(range) => *range.end(),
            Self::Weighted(sizes, _) => sizes.iter().map(|(bytes, _)| *bytes).max().unwrap_or(0),
        }
    }

    fn choose(&self, rng: &mut StdRng) -> usize {
        let bytes = match self {
            Self::Between(range) => rng.random_range(range.clone()),
            Self::Weighted(sizes, weights) => sizes[weights.sample(rng)].0,
        };
        bytes as usize
    }

    fn parse(text: &str) -> Option<Self> {
        if let Some((from, to)) = text.split_once('-') {
            let from = from.parse().ok()?;
            let to = to.parse().ok()?;
            return (from <= to).then_some(Self::Between(from..=to));
        }
        if !text.contains(':') {
            return text.parse().ok().map(Self::fixed);
        }
        let weighted = |part: &str| {
            let (bytes, weight) = part.split_once(':')?;
            Some((bytes.parse().ok()?, weight.parse().ok()?))
        };
        let sizes: Vec<(u32, u32)> = text.split(',').map(weighted).collect::<Option<_>>()?;
        let weights = WeightedIndex::new(sizes.iter().map(|(_, weight)| *weight)).ok()?;
        Some(Self::Weighted(sizes, weights))
    }
}

impl fmt::Display for ValueSizes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Between(range) if range.start() == range.end() => write!(f, "{}", range.start()),
            Self::Between(range) => write!(f, "{}-{}", range.start(), range.end()),
            Self::Weighted(sizes, _) => {
                let sizes = sizes.iter().map(|(bytes, weight)| format!("{bytes}:{weight}"));
                f.write_str(&sizes.collect::<Vec<_>>().join(","))
            }
        }
    }
}

impl FromStr for ValueSizes {
    type Err = InvalidSizes;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::parse(text).ok_or_else(|| InvalidSizes(text.into()))
    }
}

/// The reason why a value failed verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WrongValue {
    #[error("the value of another key")]
    OfAnotherKey,
    #[error("bytes that were never stored")]
    Corrupt,
}

/// Makes values, and checks them.
#[derive(Debug)]
pub struct Values {
    sizes: ValueSizes,
    /// JSON fields, enough for the longest value. Otherwise the bytes from which older releases cut their values.
    pool: Vec<u8>,
    /// Whether the pool holds JSON fields instead of random bytes.
    is_json: bool,
    compresses: bool,
}

impl Values {
    /// Creates a generator of binary values.
    pub fn new(sizes: ValueSizes) -> Self {
        let mut pool = vec![0; POOL_BYTES];
        StdRng::seed_from_u64(POOL_SEED).fill_bytes(&mut pool);
        Self { sizes, pool, is_json: false, compresses: false }
    }

    /// Creates a generator of binary values that compress to about a third.
    pub fn compressible(sizes: ValueSizes) -> Self {
        Self { compresses: true, ..Self::new(sizes) }
    }

    /// Creates a generator of JSON objects of at least [`LEAST_JSON_BYTES`]. Each has a random string in the field
    /// `term`, and many short fields.
    pub fn json(sizes: ValueSizes) -> Self {
        let mut rng = StdRng::seed_from_u64(POOL_SEED);
        let field = |number| format!(r#""f{number:09}":"{:016x}","#, rng.next_u64());
        let fields = (POOL_BYTES + sizes.longest() as usize) / FIELD_BYTES + 1;
        let pool = (0..fields).map(field).collect::<String>().into_bytes();
        Self { sizes, pool, is_json: true, compresses: true }
    }

    pub fn sizes(&self) -> &ValueSizes {
        &self.sizes
    }

    /// The length of the next value, in bytes.
    pub(super) fn choose_size(&self, rng: &mut StdRng) -> usize {
        self.sizes.choose(rng).max(if self.is_json { LEAST_JSON_BYTES as usize } else { 0 })
    }

    /// Appends a value of `size` bytes for `key`.
    pub(super) fn write(&self, key: u64, size: usize, rng: &mut StdRng, into: &mut Vec<u8>) {
        if self.is_json {
            return self.write_json(rng.random_range(0..POOL_BYTES), size, rng.next_u64(), into);
        }
        // The seed's lowest bit says whether the value compresses.
        let seed = rng.random_range(POOL_BYTES as u32..1 << 31) << 1 | u32::from(self.compresses);
        let head = head(key, seed);
        let head_bytes = size.min(HEAD_BYTES);
        into.extend_from_slice(&head[..head_bytes]);
        append_random(key, seed, size - head_bytes, into);
    }

    fn write_json(&self, place: usize, size: usize, term: u64, into: &mut Vec<u8>) {
        let first = place - place % FIELD_BYTES;
        let more = size - LEAST_JSON_BYTES as usize;
        into.extend_from_slice(format!(r#"{{"term":"{term:016x}","#).as_bytes());
        into.extend_from_slice(&self.pool[first..first + more - more % FIELD_BYTES]);
        into.extend_from_slice(br#""rest":""#);
        into.resize(into.len() + more % FIELD_BYTES, b'x');
        into.extend_from_slice(br#""}"#);
    }

    /// Checks that `value` was generated for `key`, by any process.
    ///
    /// # Errors
    /// The value belongs to another key, or is corrupt.
    pub fn check(&self, key: u64, value: &[u8]) -> Result<(), WrongValue> {
        let (head, body) = value.split_at(value.len().min(HEAD_BYTES));
        let (number, seed) = head.split_at(head.len().min(8));
        if number != &key.to_le_bytes()[..number.len()] {
            return Err(WrongValue::OfAnotherKey);
        }
        let Ok(seed) = seed.try_into().map(u32::from_le_bytes) else {
            // The value is shorter than a header, so there is nothing else to check.
            return Ok(());
        };
        let is_stored = if (seed as usize) < POOL_BYTES {
            self.holds(seed as usize, body)
        } else {
            let mut expected = Vec::new();
            append_random(key, seed, body.len(), &mut expected);
            body == expected
        };
        if is_stored { Ok(()) } else { Err(WrongValue::Corrupt) }
    }

    /// Whether `body` matches the pool from the offset `place`, wrapping around at the pool's end.
    fn holds(&self, place: usize, mut body: &[u8]) -> bool {
        let mut at = place;
        while !body.is_empty() {
            let length = body.len().min(POOL_BYTES - at);
            if body[..length] != self.pool[at..at + length] {
                return false;
            }
            body = &body[length..];
            at = 0;
        }
        true
    }
}

/// Appends the bytes that follow from a key and a seed. The generator is SplitMix64, which never changes and is faster
/// than the network.
fn append_random(key: u64, seed: u32, length: usize, into: &mut Vec<u8>) {
    let start = into.len();
    let mut state = key.rotate_left(32) ^ u64::from(seed);
    let run = if seed % 2 == 1 { REPEATS } else { 1 };
    into.resize(start + length.next_multiple_of(8 * run), 0);
    for words in into[start..].as_chunks_mut::<8>().0.chunks_exact_mut(run) {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        words.fill((mixed ^ (mixed >> 31)).to_le_bytes());
    }
    into.truncate(start + length);
}

fn head(key: u64, seed: u32) -> [u8; HEAD_BYTES] {
    let mut head = [0; HEAD_BYTES];
    head[..8].copy_from_slice(&key.to_le_bytes());
    head[8..].copy_from_slice(&seed.to_le_bytes());
    head
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::{ValueSizes, Values, WrongValue};

    fn value(values: &Values, key: u64, rng: &mut StdRng) -> Vec<u8> {
        let mut value = Vec::new();
        values.write(key, values.choose_size(rng), rng, &mut value);
        value
    }

    #[test]
    fn a_value_passes_only_for_its_own_key_and_only_if_intact() {
        let mut rng = StdRng::seed_from_u64(1);
        let values = Values::new("0-200000".parse().expect("sizes"));
        let reader = Values::new(ValueSizes::fixed(0));
        for key in 0..200 {
            let mut value = value(&values, key, &mut rng);
            for checker in [&values, &reader] {
                assert_eq!(checker.check(key, &value), Ok(()));
            }
            if value.len() < 13 {
                continue;
            }
            assert_eq!(values.check(key + 1, &value), Err(WrongValue::OfAnotherKey));
            *value.last_mut().expect("a byte") ^= 1;
            assert_eq!(values.check(key, &value), Err(WrongValue::Corrupt));
        }
    }

    #[test]
    fn values_repeat_no_bytes_unless_they_are_to_compress() {
        let mut rng = StdRng::seed_from_u64(3);
        let sizes = ValueSizes::fixed(12 + 320_000);
        for (values, distinct) in
            [(Values::new(sizes.clone()), 80_000), (Values::compressible(sizes), 20_000)]
        {
            let two = [value(&values, 1, &mut rng), value(&values, 1, &mut rng)];
            let words: BTreeSet<&[u8]> = two.iter().flat_map(|it| it[12..].chunks(8)).collect();
            assert_eq!(words.len(), distinct);
            assert_eq!(Values::new(ValueSizes::fixed(0)).check(1, &two[0]), Ok(()));
        }
    }

    #[test]
    fn a_value_of_release_0_4_0_passes() {
        let values = Values::new(ValueSizes::fixed(0));
        let value =
            [&super::head(7, 65_000)[..], &values.pool[65_000..], &values.pool[..9]].concat();
        assert_eq!(values.check(7, &value), Ok(()));
    }

    #[test]
    fn value_sizes_match_the_configuration() {
        let mut rng = StdRng::seed_from_u64(2);
        for (text, expected) in
            [("7", vec![7]), ("3-5", vec![3, 4, 5]), ("1:1,9:3,2:0", vec![1, 9])]
        {
            let values = Values::new(text.parse().expect(text));
            let mut seen: Vec<usize> =
                (0..300).map(|_| value(&values, 5, &mut rng).len()).collect();
            seen.sort_unstable();
            seen.dedup();
            assert_eq!(seen, expected, "{text}");
        }
        for text in ["", "x", "5-3", "-1", "1:", "1:0", "1:1,"] {
            text.parse::<ValueSizes>().expect_err(text);
        }
    }

    #[test]
    fn json_values_have_their_length_and_a_term() {
        let values = Values::json(ValueSizes::Between(0..=200));
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..500 {
            let size = values.choose_size(&mut rng);
            let mut value = Vec::new();
            values.write(1, size, &mut rng, &mut value);
            let json: serde_json::Value = serde_json::from_slice(&value).expect("it is JSON");
            assert!(value.len() == size && json["term"].is_string());
        }
    }
}
