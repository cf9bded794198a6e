//! Choosing between media types by `Accept` (RFC 9110, section 12.5.1).

use std::cmp::Reverse;

use http::HeaderMap;
use http::header::ACCEPT;

/// The index of the type that the client prefers, or of the first in a tie. `None` if none is acceptable. Malformed
/// elements of `Accept` are ignored.
pub(crate) fn preferred(headers: &HeaderMap, types: &[(&str, &str)]) -> Option<usize> {
    let mut ranges = Vec::new();
    for line in headers.get_all(ACCEPT) {
        ranges.extend(line.to_str().unwrap_or_default().split(',').filter_map(Range::parse));
    }
    if ranges.is_empty() {
        return Some(0);
    }
    let weights = types.iter().map(|media_type| weight(&ranges, *media_type)).enumerate();
    let best = weights
        .filter(|(_, weight)| *weight > 0)
        .max_by_key(|(at, weight)| (*weight, Reverse(*at)));
    best.map(|(at, _)| at)
}

struct Range<'a> {
    main: &'a str,
    sub: &'a str,
    thousandths: u16,
}

impl<'a> Range<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let mut pieces = text.split(';').map(str::trim);
        let (main, sub) = pieces.next()?.split_once('/')?;
        let mut thousandths = 1_000;
        for parameter in pieces {
            if let Some(("q" | "Q", weight)) = parameter.split_once('=') {
                thousandths = parse_weight(weight)?;
            }
        }
        Some(Self { main, sub, thousandths })
    }

    /// How specifically the range matches a type: 2 is exact, 0 is `*/*`.
    fn precision(&self, (main, sub): (&str, &str)) -> Option<u8> {
        let main_fits = self.main.eq_ignore_ascii_case(main);
        match (self.main, self.sub) {
            ("*", "*") => Some(0),
            (_, "*") if main_fits => Some(1),
            _ if main_fits && self.sub.eq_ignore_ascii_case(sub) => Some(2),
            _ => None,
        }
    }
}

/// Parses a q-value into thousandths. The leading 0 is optional, because Java's built-in client omits it.
fn parse_weight(text: &str) -> Option<u16> {
    let (whole, decimals) = text.split_once('.').unwrap_or((text, ""));
    if decimals.len() > 3 || !decimals.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let decimals = format!("{decimals:0<3}").parse::<u16>().ok()?;
    match whole {
        "0" | "" => Some(decimals),
        "1" if decimals == 0 => Some(1_000),
        _ => None,
    }
}

/// The weight of the most specific range that matches a type; 0: not acceptable.
fn weight(ranges: &[Range<'_>], media_type: (&str, &str)) -> u16 {
    let fitting = ranges.iter().filter_map(|range| {
        range.precision(media_type).map(|precision| (precision, range.thousandths))
    });
    fitting.max().map_or(0, |(_, thousandths)| thousandths)
}
