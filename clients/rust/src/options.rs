//! The options of a call.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use tokio::time::Instant;

use crate::Error;
use crate::sending::deadline::Deadline;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer timeouts are capped to this, which is unlimited in practice.
const LONGEST_TIMEOUT: Duration = Duration::from_hours(365 * 24);
const STALENESS_MS: RangeInclusive<u128> = 1..=3_600_000;

/// How many replicas have to answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Level {
    /// One replica. A read may be stale, and a write is lost if that node loses its disk.
    One,
    /// Two replicas.
    Two,
    /// Three replicas.
    Three,
    /// A majority of the replicas. Each read sees all writes before it.
    Quorum,
    /// All replicas. Fails while any is down.
    All,
    /// For writes: one durable copy, on any node. Reads use `One`.
    Any,
}

impl Level {
    const ALL: [(Self, &'static str); 6] = [
        (Self::One, "one"),
        (Self::Two, "two"),
        (Self::Three, "three"),
        (Self::Quorum, "quorum"),
        (Self::All, "all"),
        (Self::Any, "any"),
    ];
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let found = Self::ALL.iter().find(|(level, _)| level == self);
        f.pad(found.map_or("", |(_, name)| name))
    }
}

impl FromStr for Level {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let found = Self::ALL.iter().find(|(_, name)| name.eq_ignore_ascii_case(text));
        found.map(|(level, _)| *level).ok_or_else(|| {
            let names = Self::ALL.map(|(_, name)| name).join(", ");
            Error::Invalid(format!("{text:?} is not a consistency level: use one of {names}"))
        })
    }
}

/// How long a value lives. From then on its key reads as deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Ttl {
    /// Expires this long after the write, in whole milliseconds.
    After(Duration),
    /// Never expires, even if the bucket has a default `ttl`.
    Never,
    /// Keeps the expiry of the replaced value.
    Keep,
}

impl From<Duration> for Ttl {
    fn from(life: Duration) -> Self {
        Self::After(life)
    }
}

/// Formats the `ttl` parameter, in the largest unit that needs no fraction.
impl fmt::Display for Ttl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let life = match self {
            Self::After(life) => life.as_millis(),
            Self::Never => return f.write_str("none"),
            Self::Keep => return f.write_str("keep"),
        };
        let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")];
        let whole = units.iter().find(|(millis, _)| life > 0 && life.is_multiple_of(*millis));
        let (millis, unit) = whole.unwrap_or(&(1, "ms"));
        write!(f, "{}{unit}", life / millis)
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Options {
    pub(crate) timeout: Duration,
    pub(crate) level: Option<Level>,
    pub(crate) ttl: Option<Ttl>,
    pub(crate) max_staleness: Option<Duration>,
}

impl Default for Options {
    fn default() -> Self {
        Self { timeout: DEFAULT_TIMEOUT, level: None, ttl: None, max_staleness: None }
    }
}

impl Options {
    /// Returns the deadline of a call that begins now.
    pub(crate) fn deadline(&self) -> Result<Deadline, Error> {
        if self.timeout.is_zero() {
            return Err(Error::Invalid("the timeout is 0: give the call some time".into()));
        }
        Ok(Deadline::new(self.timeout.min(LONGEST_TIMEOUT), Instant::now()))
    }

    /// The query parameters of a read. `any` becomes `one`, because a read needs a replica.
    pub(crate) fn for_reads(&self) -> Result<String, Error> {
        if let Some(bound) = self.max_staleness {
            if !STALENESS_MS.contains(&bound.as_millis()) {
                return Err(Error::Invalid(format!("max_staleness is {bound:?}: use 1 ms to 1 h")));
            }
            return Ok(format!("&max_staleness={}ms", bound.as_millis()));
        }
        let level = self.level.map(|level| if level == Level::Any { Level::One } else { level });
        Ok(level.map_or_else(String::new, |level| format!("&consistency={level}")))
    }

    /// The query parameters of a write, except `ttl`.
    pub(crate) fn for_writes(&self) -> String {
        self.level.map_or_else(String::new, |level| format!("&consistency={level}"))
    }
}

/// Defines the `timeout` and `consistency` methods. Use it in the `impl` of a type with a `scope` field.
macro_rules! call_options {
    () => {
        /// The timeout of the whole call, including retries and waits.
        pub fn timeout(mut self, timeout: std::time::Duration) -> Self {
            self.scope.options.timeout = timeout;
            self
        }

        /// How many replicas have to answer.
        pub fn consistency(mut self, level: crate::Level) -> Self {
            self.scope.options.level = Some(level);
            self
        }
    };
}

/// Defines the `ttl` method, for writes that store values.
macro_rules! ttl_option {
    () => {
        /// How long the value lives: a `Duration`, or another `Ttl`.
        pub fn ttl(mut self, ttl: impl Into<crate::Ttl>) -> Self {
            self.scope.options.ttl = Some(ttl.into());
            self
        }
    };
}

/// Defines the `max_staleness` method, for `get`, `get_many` and key listings.
macro_rules! staleness_option {
    () => {
        /// Allows the read to be stale by up to `bound` (1 ms to 1 h), and overrides the consistency level. Lists
        /// support this only in an exact bucket.
        pub fn max_staleness(mut self, bound: std::time::Duration) -> Self {
            self.scope.options.max_staleness = Some(bound);
            self
        }
    };
}

pub(crate) use {call_options, staleness_option, ttl_option};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ttl_is_formatted_in_the_largest_whole_unit() {
        let written = |seconds| Ttl::After(Duration::from_millis(seconds)).to_string();
        assert_eq!(written(1_800_000), "30m");
        assert_eq!(written(604_800_000), "7d");
        assert_eq!(written(90_000), "90s");
        assert_eq!(written(1_500), "1500ms");
        assert_eq!(written(0), "0ms");
    }

    #[test]
    fn consistency_levels_round_trip_as_text() {
        for (level, name) in Level::ALL {
            assert_eq!(level.to_string(), name);
            assert_eq!(name.parse::<Level>().unwrap(), level);
            assert_eq!(name.to_uppercase().parse::<Level>().unwrap(), level);
        }
        assert!("most".parse::<Level>().unwrap_err().to_string().contains("quorum"));
    }
}
