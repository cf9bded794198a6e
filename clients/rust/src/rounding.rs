//! Finds the numbers of a JSON text that `serde_json` has rounded to fit a float.

use std::collections::HashMap;

use crate::Error;

/// An `f64` keeps every number that is shorter than this and has no exponent.
const SHORTEST_ROUNDED_BYTES: usize = 16;

/// Fails if decoding `data` has rounded a number to an `f64`. `encode` returns the JSON of the decoded value.
pub(crate) fn refuse_rounded(
    data: &[u8],
    encode: impl FnOnce() -> Result<Vec<u8>, Error>,
) -> Result<(), Error> {
    let Some(number) = first_rounded(data, rounded_to_f64, encode)? else { return Ok(()) };
    Err(Error::Invalid(format!(
        "{number} would be rounded: read it into a type that keeps its digits, or with Client::text"
    )))
}

/// As [`refuse_rounded`], for an `f32`. A program may read with less precision, but must not store the result.
pub(crate) fn refuse_narrowed(
    data: &[u8],
    encode: impl FnOnce() -> Result<Vec<u8>, Error>,
) -> Result<(), Error> {
    let Some(number) = first_rounded(data, rounded_to_f32, encode)? else { return Ok(()) };
    Err(Error::Invalid(format!(
        "the stored number {number} would be rounded to an f32, so nothing was written: use an f64"
    )))
}

/// Returns the first number of `data` that `encode` has replaced with its `rounding`. The value's type may also keep a
/// number, or ignore it.
fn first_rounded(
    data: &[u8],
    rounding: impl Fn(&str) -> Option<String>,
    encode: impl FnOnce() -> Result<Vec<u8>, Error>,
) -> Result<Option<&str>, Error> {
    let at_risk: Vec<_> = numbers(data).filter_map(|text| Some((text, rounding(text)?))).collect();
    if at_risk.is_empty() {
        return Ok(None);
    }
    let again = encode()?;
    let mut gained = HashMap::<&str, isize>::new();
    for text in numbers(&again) {
        *gained.entry(text).or_default() += 1;
    }
    for text in numbers(data) {
        *gained.entry(text).or_default() -= 1;
    }
    let gain = |text: &str| gained.get(text).copied().unwrap_or_default();
    let found = at_risk.iter().find(|(text, rounded)| gain(text) < 0 && gain(rounded) > 0);
    Ok(found.map(|(text, _)| *text))
}

/// Returns the JSON of the nearest `f64`, if that is another number.
fn rounded_to_f64(text: &str) -> Option<String> {
    if text.len() < SHORTEST_ROUNDED_BYTES && !text.contains(['e', 'E']) {
        return None;
    }
    let float: f64 = text.parse().ok()?;
    let shortest = serde_json::to_string(&float).ok()?;
    let is_kept = if text.contains(['.', 'e', 'E']) {
        // C's `%.17g` writes 0.1 as 0.10000000000000001.
        has_same_digits(text, &shortest) || has_same_digits(text, &format!("{float:.16e}"))
    } else {
        has_same_digits(text, &shortest) && format!("{float:.0}") == text
    };
    (!is_kept).then_some(shortest)
}

/// Returns the JSON of the nearest `f32`, if that is another number.
fn rounded_to_f32(text: &str) -> Option<String> {
    let shortest = serde_json::to_string(&text.parse::<f32>().ok()?).ok()?;
    (shortest.parse::<f64>() != text.parse::<f64>()).then_some(shortest)
}

/// Compares significant digits. That is enough for a number and its nearest float.
fn has_same_digits(one: &str, other: &str) -> bool {
    one == other || significant_digits(one).eq(significant_digits(other))
}

fn significant_digits(number: &str) -> impl Iterator<Item = u8> {
    let mantissa = number.split_once(['e', 'E']).map_or(number, |(mantissa, _)| mantissa);
    mantissa.trim_matches(['-', '0', '.']).bytes().filter(u8::is_ascii_digit)
}

/// The numbers of a JSON text, as they are written.
fn numbers(json: &[u8]) -> impl Iterator<Item = &str> {
    let mut rest = json;
    std::iter::from_fn(move || {
        loop {
            let at = rest.iter().position(|b| matches!(b, b'"' | b'-' | b'0'..=b'9'))?;
            let end = if rest[at] == b'"' {
                end_of_string(&rest[at..])
            } else {
                rest[at..]
                    .iter()
                    .position(|b| !matches!(b, b'-' | b'+' | b'.' | b'e' | b'E' | b'0'..=b'9'))
            };
            let (token, after) = rest[at..].split_at(end.unwrap_or(rest.len() - at));
            rest = after;
            if token[0] != b'"' {
                return std::str::from_utf8(token).ok();
            }
        }
    })
}

/// Returns the length of the JSON string at the start of `text`, including its quotes.
fn end_of_string(text: &[u8]) -> Option<usize> {
    let mut at = 1;
    loop {
        match text.get(at)? {
            b'"' => return Some(at + 1),
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
}
