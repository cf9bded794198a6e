//! Times on the command line.

use std::path::Path;
use std::str::FromStr;

use chrono::{
    DateTime, Days, FixedOffset, Local, MappedLocalTime, NaiveDate, NaiveDateTime, NaiveTime,
    SecondsFormat, TimeZone as _, Utc,
};

use starling_types::Ttl;

const FORMS: &str = "a time is like 2026-12-29T13:05:00Z, '2026-12-29 13:05:30 UTC', a local 13:05 or 'yesterday 13:05', 90m for that long ago, now, or latest. Seconds since 1970 need an @ before them";

/// Where `chrono` looks for a zone's name.
const ZONE_FOLDERS: [&str; 4] =
    ["/usr/share/zoneinfo", "/share/zoneinfo", "/etc/zoneinfo", "/usr/share/lib/zoneinfo"];

/// The year 10000. A larger number of seconds is probably meant as milliseconds.
const END_MS: i64 = 253_402_300_800_000;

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
        if let Ok(ago) = text.trim_suffix(" ago").parse::<Ttl>() {
            return Ok(Self::AgoMs(ago.ms()));
        }
        let text = text.to_lowercase();
        match &*text {
            "latest" => return Ok(Self::Latest),
            "now" => return Ok(Self::AgoMs(0)),
            _ => {}
        }
        if let Some(time) = written_by_program(&text) {
            return since_1970(time.timestamp_millis()).map(Self::Absolute);
        }
        if let Ok((date, clock)) = NaiveDate::parse_and_remainder(&text, "%F") {
            let clock = Clock::parse(clock.trim_prefix('t')).ok_or(FORMS)?;
            return clock.ms_on(date).map(Self::Absolute);
        }
        let (days_ago, clock) = match text.split_once(' ') {
            Some(("today", clock)) => (0, clock),
            Some(("yesterday", clock)) => (1, clock),
            _ => (0, &*text),
        };
        let clock = Clock::parse(clock).ok_or(FORMS)?;
        clock.ms_on(clock.today() - Days::new(days_ago)).map(Self::Today)
    }
}

/// Reads a date of HTTP, the output of `date -u` or `date -R`, a backup's name, or `@` with the seconds since 1970.
fn written_by_program(text: &str) -> Option<DateTime<Utc>> {
    if let Ok(time) = DateTime::parse_from_str(text, "%a, %d %b %Y %T %z") {
        return Some(time.to_utc());
    }
    ["%a, %d %b %Y %T gmt", "%a %b %e %T utc %Y", "%Ft%H%M%S%.fz", "@%s%.f"]
        .into_iter()
        .find_map(|form| NaiveDateTime::parse_from_str(text, form).ok())
        .map(|time| time.and_utc())
}

/// A time of day.
#[derive(Clone, Copy)]
struct Clock {
    time: NaiveTime,
    /// `None` for local time.
    offset: Option<FixedOffset>,
}

impl Clock {
    fn parse(text: &str) -> Option<Self> {
        // `date --iso-8601=ns` writes a decimal comma.
        let text = text.trim().replace(',', ".");
        let (time, zone) = ["%H:%M:%S%.f", "%H:%M"]
            .into_iter()
            .find_map(|form| NaiveTime::parse_and_remainder(&text, form).ok())?;
        // Other names of zones are ambiguous: CST and IST each stand for several.
        let zone = match zone.trim() {
            "" => return Some(Self { time, offset: None }),
            "z" | "utc" | "gmt" => "+00",
            offset => offset,
        };
        let dated = DateTime::parse_from_str(&format!("2000-01-01 00:00{zone}"), "%F %H:%M%#z");
        Some(Self { time, offset: Some(*dated.ok()?.offset()) })
    }

    fn today(self) -> NaiveDate {
        match self.offset {
            Some(offset) => Utc::now().with_timezone(&offset).date_naive(),
            None => Local::now().date_naive(),
        }
    }

    fn ms_on(self, date: NaiveDate) -> Result<u64, String> {
        let time = date.and_time(self.time);
        let Some(offset) = self.offset else { return local_ms(time) };
        since_1970(time.and_utc().timestamp_millis() - 1_000 * i64::from(offset.local_minus_utc()))
    }
}

fn since_1970(ms: i64) -> Result<u64, String> {
    u64::try_from(ms).ok().filter(|_| ms < END_MS).ok_or_else(|| FORMS.into())
}

/// Whether `TZ` names a zone's file, or is a POSIX rule such as `CET-1CEST`. Otherwise `chrono` silently takes another
/// zone.
fn is_known_zone(zone: &str) -> bool {
    let name = zone.trim_prefix(':');
    let offset = zone.trim_start_matches(|it: char| it.is_ascii_alphabetic());
    let has_offset =
        offset.trim_start_matches(['+', '-']).starts_with(|it: char| it.is_ascii_digit());
    matches!(name, "" | "UTC" | "localtime")
        || ZONE_FOLDERS.iter().any(|folder| Path::new(folder).join(name).is_file())
        || zone.starts_with('<')
        || (zone.len() >= offset.len() + 3 && has_offset)
}

fn local_ms(time: NaiveDateTime) -> Result<u64, String> {
    if let Some(zone) = std::env::var("TZ").ok().filter(|zone| !is_known_zone(zone)) {
        return Err(format!(
            "this machine does not know the time zone in TZ, {zone:?}: write a name such as Europe/Berlin, install tzdata, \
             or add an offset to the time, such as +01:00"
        ));
    }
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
            ("1970-01-01 00:01:02 UTC", TimeArg::Absolute(62_000)),
            ("1970-01-01 03:01+03", TimeArg::Absolute(60_000)),
            ("Thu, 01 Jan 1970 00:01:02 GMT", TimeArg::Absolute(62_000)),
            ("Thu Jan  1 00:01:02 UTC 1970", TimeArg::Absolute(62_000)),
            ("@1798549500", TimeArg::Absolute(1_798_549_500_000)),
            ("Thu, 01 Jan 1970 01:01:02 +0100", TimeArg::Absolute(62_000)),
            ("1970-01-01T000102.345Z", TimeArg::Absolute(62_345)),
            ("@62.345", TimeArg::Absolute(62_345)),
            ("1h30m", TimeArg::AgoMs(5_400_000)),
            ("90m ago", TimeArg::AgoMs(5_400_000)),
            ("now", TimeArg::AgoMs(0)),
            ("latest", TimeArg::Latest),
        ] {
            assert_eq!(text.parse(), Ok(time), "{text}");
        }
    }

    #[test]
    fn a_time_without_a_date_is_on_the_present_day_of_its_zone() {
        const DAY_MS: u64 = 86_400_000;
        let now_ms = || u64::try_from(Utc::now().timestamp_millis()).expect("after 1970");
        for (text, days_ago) in
            [("00:00Z", 0), ("today 00:00 +14:00", 0), ("yesterday 00:00 UTC", 1)]
        {
            let before_ms = now_ms();
            let Ok(TimeArg::Today(ms)) = text.parse() else { panic!("{text}") };
            let midnight_ms = ms + days_ago * DAY_MS;
            assert!(midnight_ms <= now_ms() && before_ms < midnight_ms + DAY_MS, "{text}");
        }
        assert!(matches!("13:05".parse(), Ok(TimeArg::Today(_))));
    }

    #[test]
    fn ambiguous_times_are_refused() {
        let others = ["13:05 CST", "13:05 UTC+1", "yesterday", "1798549500", "@1798549500000"];
        let dates = ["2026-12-29", "1/2/2026 13:05", "26-12-29 13:05"];
        for text in ["", "90", "25:00", "1:05 PM"].into_iter().chain(dates).chain(others) {
            assert_eq!(text.parse::<TimeArg>(), Err(FORMS.into()), "{text}");
        }
    }

    #[test]
    fn a_zone_is_a_file_or_a_rule() {
        for zone in ["", "UTC", "UTC0", "CET-1CEST,M3.5.0,M10.5.0/3", "<+03>-3"] {
            assert!(is_known_zone(zone), "{zone}");
        }
        for zone in ["Europe/Berln", "Europe", "Berlin", "CEST", "+01:00"] {
            assert!(!is_known_zone(zone), "{zone}");
        }
    }
}
