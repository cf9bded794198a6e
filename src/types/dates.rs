//! Dates as text (RFC 3339).

use chrono::{DateTime, ParseError, SecondsFormat, Utc};

/// The end of the year 9999, in ms since 1970. Later times can't be written.
pub const LAST_MS: u64 = 253_402_300_799_999;

/// The date of a time in ms since 1970, clamped to [`LAST_MS`].
pub fn date_at(ms: u64) -> DateTime<Utc> {
    DateTime::from_timestamp_millis(ms.min(LAST_MS).cast_signed()).expect("it is in range")
}

/// A date in ms since 1970. Earlier dates give 0.
pub fn ms_of(date: DateTime<Utc>) -> u64 {
    date.timestamp_millis().try_into().unwrap_or_default()
}

/// Writes a time in ms since 1970, with three decimals.
pub fn rfc3339(ms: u64) -> String {
    date_at(ms).to_rfc3339_opts(SecondsFormat::Millis, true)
}

/// Writes a date with as few decimals as it needs.
pub fn shortest_rfc3339(date: DateTime<Utc>) -> String {
    let text = date.format("%FT%T%.9f").to_string();
    format!("{}Z", text.trim_end_matches('0').trim_suffix('.'))
}

/// Like [`shortest_rfc3339`], for a time in ms since 1970.
pub fn short_rfc3339(ms: u64) -> String {
    shortest_rfc3339(date_at(ms))
}

/// Reads a date with any offset.
///
/// # Errors
/// The text is not RFC 3339.
pub fn parse(text: &str) -> Result<DateTime<Utc>, ParseError> {
    DateTime::parse_from_rfc3339(text).map(|date| date.to_utc())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_written_and_read_up_to_the_year_9999() {
        for (ms, with_ms, shortest) in [
            (0, "1970-01-01T00:00:00.000Z", "1970-01-01T00:00:00Z"),
            (784_111_770_500, "1994-11-06T08:49:30.500Z", "1994-11-06T08:49:30.5Z"),
            (u64::MAX, "9999-12-31T23:59:59.999Z", "9999-12-31T23:59:59.999Z"),
        ] {
            assert_eq!(rfc3339(ms), with_ms);
            assert_eq!(short_rfc3339(ms), shortest);
            assert_eq!(parse(shortest).map(ms_of), Ok(ms.min(LAST_MS)));
        }
    }
}
