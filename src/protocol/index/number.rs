//! Numbers as sortable bytes.
//!
//! | number | bytes |
//! |---|---|
//! | below 2^53 | the nearest double (8), 128, 0 |
//! | from 2^53 on | the nearest double (8), 255, 255, the power of ten (8), the digits, 1 |
//! | with more than 256 digits | the same with the first 256 digits, then 2 and 16 bytes of the BLAKE3 of all digits |
//! | from 2^53 on, by [`NumberRules::Rounded`] | the nearest double (8), the remainder of a 64-bit integer (2) |
//!
//! The digits have no leading or trailing zeros. For a negative number, all bytes after 255, 255 are inverted.

use super::term::{HASH_BYTES, SORTED_BYTES};

/// From this number on, different integers can have the same nearest double.
const FIRST_SHARED_DOUBLE: f64 = (1_u64 << 53) as f64;

const DIGITS_FOLLOW: [u8; 2] = [u8::MAX; 2];
const END_OF_DIGITS: u8 = 1;
const HASH_FOLLOWS: u8 = 2;

/// How an index encodes large numbers. It is fixed when the index is declared, because its rows have that encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NumberRules {
    /// Integers beyond 64 bits are rounded to a double. For indexes that were declared below feature level 4.
    Rounded,
    /// Integers of any length are exact.
    Exact,
}

/// Appends the bytes of a valid JSON number.
pub(super) fn write(json: &str, rules: NumberRules, out: &mut Vec<u8>) {
    // Adding zero turns -0 into 0.
    let nearest = json.parse::<f64>().unwrap_or_default() + 0.0;
    let bits = nearest.to_bits();
    out.extend((if nearest < 0.0 { !bits } else { bits | 1 << 63 }).to_be_bytes());
    if rules == NumberRules::Exact && nearest.abs() >= FIRST_SHARED_DOUBLE {
        out.extend(DIGITS_FOLLOW);
        let start = out.len();
        write_digits(json.trim_start_matches('-'), out);
        return out[start..].iter_mut().filter(|_| nearest < 0.0).for_each(|byte| *byte = !*byte);
    }
    let remainder = integer_of_64_bits(json).map_or(0, |it| (it - nearest as i128) as i16);
    out.extend((remainder.cast_unsigned() ^ 1 << 15).to_be_bytes());
}

/// Whether two valid JSON numbers have the same term.
pub(crate) fn are_equal_numbers(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|json| {
        let mut bytes = Vec::new();
        write(json, NumberRules::Exact, &mut bytes);
        bytes
    });
    one == other
}

/// Appends the power of ten and the digits of a number that is at least 1.
fn write_digits(json: &str, out: &mut Vec<u8>) {
    let (mantissa, exponent) = json.split_once(['e', 'E']).unwrap_or((json, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let all = [whole, fraction].concat();
    let digits = all.trim_start_matches('0');
    let places = digits.len() as i64 - fraction.len() as i64;
    out.extend(exponent.parse().unwrap_or(i64::MAX).saturating_add(places).to_be_bytes());
    let digits = digits.trim_end_matches('0').as_bytes();
    out.extend_from_slice(&digits[..digits.len().min(SORTED_BYTES)]);
    if digits.len() <= SORTED_BYTES {
        return out.push(END_OF_DIGITS);
    }
    out.push(HASH_FOLLOWS);
    out.extend(&blake3::hash(digits).as_bytes()[..HASH_BYTES]);
}

fn integer_of_64_bits(json: &str) -> Option<i128> {
    json.parse().ok().filter(|it| (i64::MIN.into()..=u64::MAX.into()).contains(it))
}

/// Whether a valid JSON number is an integer that [`NumberRules::Rounded`] rounds.
pub(super) fn is_long_integer(json: &str) -> bool {
    !json.contains(['.', 'e', 'E']) && integer_of_64_bits(json).is_none()
}

/// The bytes that follow the number at the start of `bytes`.
pub(super) fn skip(bytes: &[u8]) -> Option<&[u8]> {
    let (nearest, rest) = bytes.split_first_chunk::<8>()?;
    let Some(rest) = rest.strip_prefix(&DIGITS_FOLLOW) else { return rest.get(2..) };
    let inverted = if nearest[0] < 1 << 7 { u8::MAX } else { 0 };
    let digits = rest.get(size_of::<i64>()..)?;
    let end = digits.iter().position(|byte| !(byte ^ inverted).is_ascii_digit())?;
    match digits[end] ^ inverted {
        END_OF_DIGITS => digits.get(end + 1..),
        HASH_FOLLOWS => digits.get(end + 1 + HASH_BYTES..),
        _ => None,
    }
}
