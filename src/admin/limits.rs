//! Parses and formats the limits of tokens and buckets.

use std::num::NonZeroU64;

use anyhow::Context as _;

use starling_api::limits::{LimitValues, LimitsPatch};
use starling_types::Limit;

const UNITS: [(&str, u64); 5] =
    [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];

/// One `--limit`. `None` removes the limit.
pub type LimitArg = (Limit, Option<NonZeroU64>);

/// The units that a limit takes, the largest first.
fn units(limit: Limit) -> &'static [(&'static str, u64)] {
    match limit {
        Limit::BytesPerSecond | Limit::StoredBytes => &UNITS,
        Limit::RequestsPerSecond | Limit::RequestsAtOnce => &[],
    }
}

pub fn parse(text: &str) -> anyhow::Result<LimitArg> {
    let (name, value) =
        text.split_once('=').context("write NAME=VALUE, such as requests_per_second=1000")?;
    let limit: Limit = name.parse()?;
    if value == "none" {
        return Ok((limit, None));
    }
    let with_unit =
        units(limit).iter().find_map(|(unit, factor)| Some((value.strip_suffix(*unit)?, *factor)));
    let (digits, factor) = with_unit.unwrap_or((value, 1));
    let number = digits.parse::<u64>().ok().and_then(|it| NonZeroU64::new(it.checked_mul(factor)?));
    let size =
        if units(limit).is_empty() { "" } else { " a size such as 10MiB (KiB, MiB, GiB, TiB)," };
    let number =
        number.with_context(|| format!("{limit} is a whole number from 1 up,{size} or none"))?;
    Ok((limit, Some(number)))
}

pub fn parse_for_token(text: &str) -> anyhow::Result<LimitArg> {
    let (limit, value) = parse(text)?;
    anyhow::ensure!(
        limit != Limit::StoredBytes,
        "only buckets have {limit}: use `starling bucket set`"
    );
    Ok((limit, value))
}

/// Builds a request's `limits` field from the `--limit` arguments. Returns `None` if there are none.
pub fn patch(arguments: &[LimitArg]) -> Option<LimitsPatch> {
    (!arguments.is_empty()).then(|| LimitsPatch(arguments.iter().copied().collect()))
}

/// Writes each limit as `--limit` takes it. Returns `None` without limits.
pub fn describe(limits: &LimitValues) -> Option<String> {
    let one = |(name, value): (&String, &u64)| {
        let known = name.parse::<Limit>().map(units).unwrap_or_default();
        let fitting = known.iter().find(|(_, factor)| value.is_multiple_of(*factor));
        let (unit, factor) = fitting.copied().unwrap_or(("", 1));
        format!("{name}={}{unit}", value / factor)
    };
    (!limits.is_empty()).then(|| limits.0.iter().map(one).collect::<Vec<_>>().join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_shown_as_they_are_typed() {
        for text in ["stored_bytes=3GiB", "bytes_per_second=1025B", "requests_per_second=1024"] {
            let (limit, value) = parse(text).expect("valid");
            let limits = LimitValues([(limit.to_string(), value.expect("a value").get())].into());
            assert_eq!(describe(&limits).as_deref(), Some(text));
        }
        assert_eq!(parse("stored_bytes=none").ok(), Some((Limit::StoredBytes, None)));
    }

    #[test]
    fn wrong_limits_are_rejected() {
        for value in ["", "0", "0MiB", "-1", "1.5GiB", "10MB", "99999999TiB"] {
            assert!(parse(&format!("stored_bytes={value}")).is_err(), "{value}");
        }
        for text in ["requests_at_once", "speed=1", "requests_at_once=1KiB", "stored_bytes=1"] {
            assert!(parse_for_token(text).is_err(), "{text}");
        }
    }
}
