//! Levels as arguments.

use clap::builder::{PossibleValuesParser, TypedValueParser};

use starling_types::{Level, LevelError};

/// Takes the levels of reads.
pub(super) fn of_reads() -> impl TypedValueParser<Value = Level> {
    named(Level::NAMES_FOR_READS)
}

/// Takes the levels of writes.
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

fn named(names: impl IntoIterator<Item = &'static str>) -> impl TypedValueParser<Value = Level> {
    PossibleValuesParser::new(names).try_map(|name| Level::parse_name(&name))
}
