//! Times on the command line.

use std::str::FromStr;

use chrono::{
    DateTime, Local, MappedLocalTime, NaiveDateTime, NaiveTime, SecondsFormat, TimeZone as _,
};

use starling_types::Ttl;

const FORMS: &str = "a time is like 2026-12-29T13:05:00Z, a local 13:05 or '2026-12-29 13:05:30', 90m for that long ago, or latest";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeArg {
    /// In ms since 1970.
    Absolute(u64),
    /// Like `Absolute`, but typed without a date. It means another time tomorrow.
    Today(u64),
    AgoMs(u64),
    Latest,
}

impl TimeArg {
    /// The time in ms since 1970; `None` for `latest`.
    pub const fn ms(self, now_ms: u64) -> Option<u64> {
        match self {
            Self::Absolute(ms) | Self::Today(ms) => Some(ms),
            Self::AgoMs(ms) => Some(now_ms.saturating_sub(ms)),
            Self::Latest => None,
        }
    }
}

impl FromStr for TimeArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if text == "latest" {
            return Ok(Self::Latest);
        }
        if let Ok(ago) = text.parse::<Ttl>() {
            return Ok(Self::AgoMs(ago.ms()));
        }
        // `date --iso-8601=ns` writes a decimal comma.
        let text = text.to_uppercase().replacen('T', " ", 1).replace(',', ".");
        for clock in ["%H:%M:%S%.f", "%H:%M"] {
            if let Ok(time) = DateTime::parse_from_str(&text, &format!("%F {clock}%#z")) {
                return since_1970(time.timestamp_millis()).map(Self::Absolute);
            }
            if let Ok(time) = NaiveDateTime::parse_from_str(&text, &format!("%F {clock}")) {
                return local_ms(time).map(Self::Absolute);
            }
            if let Ok(time) = NaiveTime::parse_from_str(&text, clock) {
                return local_ms(Local::now().date_naive().and_time(time)).map(Self::Today);
            }
        }
        Err(FORMS.into())
    }
}

fn since_1970(ms: i64) -> Result<u64, String> {
    ms.try_into().map_err(|_| FORMS.into())
}

fn local_ms(time: NaiveDateTime) -> Result<u64, String> {
    match Local.from_local_datetime(&time) {
        MappedLocalTime::Single(time) => since_1970(time.timestamp_millis()),
        MappedLocalTime::Ambiguous(one, other) => Err(format!(
            "this time is ambiguous, because the clocks were set back: write {} or {}",
            one.min(other).to_rfc3339(),
            one.max(other).to_rfc3339()
        )),
        MappedLocalTime::None => {
            Err("this time does not exist, because the clocks were set forward: add its offset, such as +01:00".into())
        }
    }
}

/// Formats a time in this machine's zone, in a form that the commands accept.
pub fn shown_time(ms: u64) -> String {
    let time = i64::try_from(ms).ok().and_then(DateTime::from_timestamp_millis).unwrap_or_default();
    time.with_timezone(&Local).to_rfc3339_opts(SecondsFormat::Millis, true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_in_the_usual_forms() {
        for (text, time) in [
            ("1970-01-01T00:01:02.345Z", TimeArg::Absolute(62_345)),
            ("1970-01-01 01:01:02,345678+01:00", TimeArg::Absolute(62_345)),
            ("1970-01-01t00:01z", TimeArg::Absolute(60_000)),
            ("1970-01-01 02:01:00 +0200", TimeArg::Absolute(60_000)),
            (&shown_time(1_798_000_000_001), TimeArg::Absolute(1_798_000_000_001)),
            ("1h30m", TimeArg::AgoMs(5_400_000)),
            ("latest", TimeArg::Latest),
        ] {
            assert_eq!(text.parse(), Ok(time), "{text}");
        }
        assert!(matches!("13:05".parse(), Ok(TimeArg::Today(_))));
        for text in ["", "90", "2026-12-29", "25:00", "1/2/2026 13:05", "26-12-29 13:05", "1:05 PM"]
        {
            assert_eq!(text.parse::<TimeArg>(), Err(FORMS.into()), "{text}");
        }
    }
}
