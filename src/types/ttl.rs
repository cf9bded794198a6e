//! How long a value lives.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::duration;

/// A time to live, at most ten years. It is stored as a whole number with one unit (`ms`, `s`, `m`, `h` or `d`). For
/// example, `30m` is stored as written, and `1h30m` is converted to `90m`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(inline, with = "String", extend("pattern" = format!("^{}$", duration::PATTERN)))]
pub struct Ttl {
    count: u64,
    unit: Unit,
}

/// The text is not a valid [`Ttl`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a duration such as 500ms, 1.5s, 1h30m or 7d, above 0 and at most 3650d")]
pub struct TtlError;

/// The text is not a valid [`Lifespan`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("none, keep, or {0}")]
pub struct LifespanError(#[from] TtlError);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unit {
    Milliseconds,
    Seconds,
    Minutes,
    Hours,
    Days,
}

impl Unit {
    /// From the smallest to the largest.
    const ALL: [Self; 5] =
        [Self::Milliseconds, Self::Seconds, Self::Minutes, Self::Hours, Self::Days];

    const fn name(self) -> &'static str {
        match self {
            Self::Milliseconds => "ms",
            Self::Seconds => "s",
            Self::Minutes => "m",
            Self::Hours => "h",
            Self::Days => "d",
        }
    }

    const fn ms(self) -> u64 {
        match self {
            Self::Milliseconds => 1,
            Self::Seconds => 1_000,
            Self::Minutes => 60 * 1_000,
            Self::Hours => 3_600 * 1_000,
            Self::Days => 24 * 3_600 * 1_000,
        }
    }
}

impl Ttl {
    /// The maximum: ten years.
    pub const MOST_MS: u64 = 3_650 * Unit::Days.ms();

    /// In milliseconds.
    pub const fn ms(self) -> u64 {
        self.count * self.unit.ms()
    }

    /// The result may exceed the maximum, so it must be neither stored nor sent.
    #[must_use]
    pub const fn prolonged(self, by_ms: u64) -> Self {
        Self { count: self.ms().saturating_add(by_ms), unit: Unit::Milliseconds }
    }
}

impl FromStr for Ttl {
    type Err = TtlError;

    fn from_str(text: &str) -> Result<Self, TtlError> {
        let ms = duration::parse_ms(text).filter(|ms| (1..=Self::MOST_MS).contains(ms));
        let ms = ms.ok_or(TtlError)?;
        // Convert to a whole number with one unit. Older releases can't parse any other form from disk or from peers.
        let written = text.trim_start_matches(|c: char| c.is_ascii_digit());
        let own = Unit::ALL.into_iter().find(|unit| unit.name() == written);
        let largest = || Unit::ALL.into_iter().rfind(|unit| ms.is_multiple_of(unit.ms()));
        let unit = own.or_else(largest).unwrap_or(Unit::Milliseconds);
        Ok(Self { count: ms / unit.ms(), unit })
    }
}

impl TryFrom<String> for Ttl {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse().map_err(|error: TtlError| format!("a ttl is {error}; or null, for none"))
    }
}

impl From<Ttl> for String {
    fn from(ttl: Ttl) -> Self {
        ttl.to_string()
    }
}

impl fmt::Display for Ttl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.count, self.unit.name())
    }
}

/// The `ttl` parameter of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lifespan {
    /// Omitted: the bucket's default applies.
    #[default]
    OfBucket,
    /// `none`: the value never expires.
    Endless,
    /// `keep`: the value inherits the expiry of the versions that it replaces.
    Kept,
    /// The value expires after this duration.
    Limited(Ttl),
}

/// Gives [`Lifespan::Kept`] access to a stored version's expiry.
pub trait Expiring {
    /// The expiry in ms since 1970, with 0 for never. `None` if the version is deleted or has expired.
    fn live_until_ms(&self, now_ms: u64) -> Option<u64>;
}

impl Lifespan {
    /// The expiry of a value that is written now, in ms since 1970, with 0 for never. `replaced` are the
    /// versions that the value replaces.
    pub fn end_ms(
        self,
        now_ms: u64,
        of_bucket: Option<Ttl>,
        replaced: impl Iterator<Item = impl Expiring>,
    ) -> u64 {
        let live = replaced.filter_map(|version| version.live_until_ms(now_ms));
        // The wrapping subtraction makes 0 (never) the latest expiry.
        let kept = (self == Self::Kept).then(|| live.max_by_key(|ms| ms.wrapping_sub(1)));
        kept.flatten().unwrap_or_else(|| self.first_end_ms(now_ms, of_bucket))
    }

    /// See [`Ttl::prolonged`].
    #[must_use]
    pub const fn prolonged(self, by_ms: u64) -> Self {
        match self {
            Self::Limited(ttl) => Self::Limited(ttl.prolonged(by_ms)),
            other => other,
        }
    }

    /// Like `end_ms`, for a value that replaces no version.
    pub fn first_end_ms(self, now_ms: u64, of_bucket: Option<Ttl>) -> u64 {
        let after = |ttl: Ttl| now_ms.saturating_add(ttl.ms());
        match self {
            Self::OfBucket | Self::Kept => of_bucket.map_or(0, after),
            Self::Endless => 0,
            Self::Limited(ttl) => after(ttl),
        }
    }
}

impl FromStr for Lifespan {
    type Err = LifespanError;

    fn from_str(text: &str) -> Result<Self, LifespanError> {
        match text {
            "none" => Ok(Self::Endless),
            "keep" => Ok(Self::Kept),
            _ => Ok(Self::Limited(text.parse()?)),
        }
    }
}

impl fmt::Display for Lifespan {
    /// Writes the parameter's value, or nothing if it was omitted.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OfBucket => Ok(()),
            Self::Endless => f.write_str("none"),
            Self::Kept => f.write_str("keep"),
            Self::Limited(ttl) => ttl.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ttl_keeps_its_form_and_knows_its_length() {
        for (text, ms) in [
            ("1ms", 1),
            ("90s", 90_000),
            ("30m", 1_800_000),
            ("36h", 129_600_000),
            ("3650d", 315_360_000_000),
            ("315360000000ms", 315_360_000_000),
        ] {
            let ttl: Ttl = text.parse().expect(text);
            assert_eq!((ttl.to_string().as_str(), ttl.ms()), (text, ms));
        }
    }

    #[test]
    fn other_durations_get_the_form_that_older_releases_read() {
        for (text, stored) in [
            ("1.5s", "1500ms"),
            ("30m0s", "30m"),
            ("1h30m", "90m"),
            ("24h0m0s", "1d"),
            ("1us", "1ms"),
        ] {
            assert_eq!(String::from(text.parse::<Ttl>().expect(text)), stored);
        }
    }

    #[test]
    fn invalid_ttls_are_rejected() {
        for bad in [
            "",
            "m",
            "ms",
            "0s",
            "05s",
            "5",
            "+5s",
            "-5s",
            "5 s",
            "5S",
            "0m0s",
            "3650d1ms",
            "1w",
            "1y",
            "5mss",
            "3651d",
            "315360000001ms",
            "99999999999999999999d",
            "9999999999999999999d",
        ] {
            assert_eq!(bad.parse::<Ttl>(), Err(TtlError), "{bad:?}");
        }
    }

    #[test]
    fn a_lifespan_displays_as_it_was_sent() {
        for text in ["none", "keep", "90s"] {
            assert_eq!(text.parse::<Lifespan>().expect(text).to_string(), text);
        }
        assert_eq!(Lifespan::default().to_string(), "");
        assert!("".parse::<Lifespan>().is_err() && "never".parse::<Lifespan>().is_err());
    }
}
