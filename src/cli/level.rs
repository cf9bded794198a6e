//! Consistency levels and bounds of staleness as arguments.

use clap::builder::{PossibleValuesParser, TypedValueParser};

use starling_types::{Level, LevelError, duration};

/// The parser of consistency levels for reads.
pub(super) fn of_reads() -> impl TypedValueParser<Value = Level> {
    named(Level::NAMES_FOR_READS)
}

/// The parser of consistency levels for writes.
pub(super) fn of_writes() -> impl TypedValueParser<Value = Level> {
    named(Level::NAMES_FOR_READS.into_iter().chain(["any"]))
}

/// Parses a level's name, or a number of replicas.
pub(super) fn parse_any(text: &str) -> Result<Level, LevelError> {
    match text.bytes().all(|b| b.is_ascii_digit()) {
        true => Level::parse_count(text),
        false => Level::parse_name(text),
    }
}

/// Parses the bound of `--max-staleness`. Returns milliseconds.
pub(super) fn parse_staleness(text: &str) -> Result<u64, &'static str> {
    let bound_ms = duration::parse_ms(text).filter(|ms| (1..=3_600_000).contains(ms));
    bound_ms.ok_or("use a duration from 1ms to 1h, such as 10s")
}

fn named(names: impl IntoIterator<Item = &'static str>) -> impl TypedValueParser<Value = Level> {
    PossibleValuesParser::new(names).try_map(|name| Level::parse_name(&name))
}
