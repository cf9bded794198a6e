//! Generates values that can be verified when they are read back.
//!
//! A value consists of its key's number, an offset into a pool of random bytes, and the pool's bytes from that offset.
//! So it takes one copy to generate, and does not compress. All processes have the same pool, so any of them can check
//! every byte.
//!
//! JSON values are for buckets with indexes, and are not checked.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use rand::distr::Distribution as _;
use rand::distr::weighted::WeightedIndex;
use rand::rngs::StdRng;
use rand::{Rng as _, RngExt, SeedableRng};

/// The size of the pool. It is prime, so that offsets don't align with any other period.
const POOL_BYTES: usize = 65_537;
/// The seed is fixed, so that one process can check the values of another.
const POOL_SEED: u64 = 0x5741_524c;
/// The size of a value's header: the key's number and the offset.
const HEAD_BYTES: usize = 12;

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
            let (from, to) = (from.parse().ok()?, to.parse().ok()?);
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
    /// The pool, repeated for the length of the longest value so that no value wraps around.
    pool: Vec<u8>,
    /// Whether the pool holds JSON fields instead of random bytes.
    is_json: bool,
}

impl Values {
    /// Creates a generator of binary values.
    pub fn new(sizes: ValueSizes) -> Self {
        let mut once = vec![0; POOL_BYTES];
        StdRng::seed_from_u64(POOL_SEED).fill_bytes(&mut once);
        let length = POOL_BYTES + sizes.longest() as usize;
        let pool = once.iter().copied().cycle().take(length).collect();
        Self { sizes, pool, is_json: false }
    }

    /// Creates a generator of JSON objects of at least [`LEAST_JSON_BYTES`]. Each has a random string in the field
    /// `term`, and many short fields.
    pub fn json(sizes: ValueSizes) -> Self {
        let mut rng = StdRng::seed_from_u64(POOL_SEED);
        let field = |number| format!(r#""f{number:09}":"{:016x}","#, rng.next_u64());
        let fields = (POOL_BYTES + sizes.longest() as usize) / FIELD_BYTES + 1;
        Self { sizes, pool: (0..fields).map(field).collect::<String>().into_bytes(), is_json: true }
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
        let place = rng.random_range(0..POOL_BYTES);
        if self.is_json {
            return self.write_json(place, size, rng.next_u64(), into);
        }
        let head = head(key, place);
        let head_bytes = size.min(HEAD_BYTES);
        into.extend_from_slice(&head[..head_bytes]);
        into.extend_from_slice(&self.pool[place..place + size - head_bytes]);
    }

    fn write_json(&self, place: usize, size: usize, term: u64, into: &mut Vec<u8>) {
        let (first, more) = (place - place % FIELD_BYTES, size - LEAST_JSON_BYTES as usize);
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
        let (number, place) = head.split_at(head.len().min(8));
        if number != &key.to_le_bytes()[..number.len()] {
            return Err(WrongValue::OfAnotherKey);
        }
        let Ok(place) = place.try_into().map(u32::from_le_bytes) else {
            // The value is shorter than a header, so there is nothing else to check.
            return Ok(());
        };
        let is_stored = (place as usize) < POOL_BYTES && self.holds(place as usize, body);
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

fn head(key: u64, place: usize) -> [u8; HEAD_BYTES] {
    let mut head = [0; HEAD_BYTES];
    head[..8].copy_from_slice(&key.to_le_bytes());
    head[8..].copy_from_slice(&(place as u32).to_le_bytes());
    head
}

#[cfg(test)]
mod tests {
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
        let (values, mut rng) =
            (Values::json(ValueSizes::Between(0..=200)), StdRng::seed_from_u64(1));
        for _ in 0..500 {
            let (size, mut value) = (values.choose_size(&mut rng), Vec::new());
            values.write(1, size, &mut rng, &mut value);
            let json: serde_json::Value = serde_json::from_slice(&value).expect("it is JSON");
            assert!(value.len() == size && json["term"].is_string());
        }
    }
}
