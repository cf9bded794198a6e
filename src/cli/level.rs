//! Consistency levels and bounds of staleness as arguments.

use std::ffi::OsStr;

use clap::builder::{PossibleValue, TypedValueParser};
use clap::{Arg, Command};

use starling_types::{Level, duration};

/// The parser of consistency levels for reads.
pub(super) fn of_reads() -> impl TypedValueParser<Value = Level> {
    LevelParser(&Level::NAMES_FOR_READS).try_map(|level| match level {
        Level::Any => Err("any is a level for writes only"),
        level => Ok(level),
    })
}

/// The parser of consistency levels for writes.
pub(super) fn of_writes() -> impl TypedValueParser<Value = Level> {
    LevelParser(&Level::NAMES)
}

/// Parses the bound of `--max-staleness`. Returns milliseconds.
pub(super) fn parse_staleness(text: &str) -> Result<u64, &'static str> {
    let bound_ms = duration::parse_ms(text).filter(|ms| (1..=3_600_000).contains(ms));
    bound_ms.ok_or("use a duration from 1ms to 1h, such as 10s")
}

/// Parses with [`Level::parse`], and offers these names in the help and in completions.
#[derive(Clone)]
struct LevelParser(&'static [&'static str]);

impl TypedValueParser for LevelParser {
    type Value = Level;

    fn parse_ref(
        &self,
        command: &Command,
        argument: Option<&Arg>,
        text: &OsStr,
    ) -> Result<Level, clap::Error> {
        Level::parse.parse_ref(command, argument, text)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(self.0.iter().copied().map(PossibleValue::new)))
    }
}
