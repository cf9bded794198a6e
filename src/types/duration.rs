//! Durations as people and programs write them: `30s`, `1.5s`, `1h30m`, and Go's `30m0s`.

/// The grammar as a regular expression without anchors, for descriptions of the API.
pub const PATTERN: &str = r"([0-9]+(\.[0-9]+)?(d|h|m|s|ms|us|µs|ns))+";

const MILLISECOND_NS: u128 = 1_000_000;

/// The units with their nanoseconds, from the largest to the smallest.
const UNITS: [(&[&str], u128); 7] = [
    (&["d"], 86_400_000 * MILLISECOND_NS),
    (&["h"], 3_600_000 * MILLISECOND_NS),
    (&["m"], 60_000 * MILLISECOND_NS),
    (&["s"], 1_000 * MILLISECOND_NS),
    (&["ms"], MILLISECOND_NS),
    (&["us", "µs"], 1_000),
    (&["ns"], 1),
];

/// Parses numbers with units, the largest unit first. Returns milliseconds, or `None` for any other text.
///
/// A part of a millisecond is rounded up, so only a duration of zero returns 0.
pub fn parse_ms(text: &str) -> Option<u64> {
    if matches!(text.as_bytes(), [] | [b'0', b'0'..=b'9', ..]) {
        return None;
    }
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut rest = text;
    let mut units = UNITS.iter();
    let mut total_ns = 0_u128;
    while !rest.is_empty() {
        let (number, behind) = rest.split_at(rest.find(|c| !is_numeric(c))?);
        let (unit, behind) = behind.split_at(behind.find(is_numeric).unwrap_or(behind.len()));
        // The search resumes after the previous unit, which rejects `5s5s` and `30s1m`.
        let (_, unit_ns) = units.find(|(names, _)| names.contains(&unit))?;
        total_ns = total_ns.checked_add(nanoseconds(number, *unit_ns)?)?;
        rest = behind;
    }
    total_ns.div_ceil(MILLISECOND_NS).try_into().ok()
}

/// Multiplies a decimal number by its unit, using integers. With floats, `1.1s` would come to slightly more than 1,100
/// ms.
fn nanoseconds(number: &str, unit_ns: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let scale = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    let [whole, fraction] =
        [whole, fraction].map(|it| it.parse::<u128>().ok()?.checked_mul(unit_ns));
    whole?.checked_add(fraction?.div_ceil(scale))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fractions_and_several_units_are_accepted() {
        for (text, ms) in [
            ("0s", 0),
            ("500ms", 500),
            ("0.5s", 500),
            ("1.1s", 1_100),
            ("30m0s", 1_800_000),
            ("1h30m", 5_400_000),
            ("1h05m", 3_900_000),
            ("1h0m0.5s", 3_600_500),
            ("1d12h", 129_600_000),
            ("1m1ms", 60_001),
        ] {
            assert_eq!(parse_ms(text), Some(ms), "{text}");
        }
    }

    #[test]
    fn a_part_of_a_millisecond_is_rounded_up() {
        for (text, ms) in [("4.999000001s", 5_000), ("1.5ms", 2), ("250µs", 1), ("0.1ns", 1)] {
            assert_eq!(parse_ms(text), Some(ms), "{text}");
        }
    }

    #[test]
    fn other_texts_are_refused() {
        let wrong = "5 s .5s 1.s 1.2.3s 1,5s 05s -5s +5s 5S 1w 1h30 5s5s 30s1m 1h-5m 1e3s";
        let long = [format!("{}d", "9".repeat(40)), format!("0.{}s", "1".repeat(40))];
        let others = ["", "5 s", "1h 30m", "99999999999999999999s", &long[0], &long[1]];
        for text in wrong.split(' ').chain(others) {
            assert_eq!(parse_ms(text), None, "{text:?}");
        }
    }
}
