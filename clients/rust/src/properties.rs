//! The properties of a bucket, as `configure` sends and compares them.

use std::time::Duration;

use serde::Serialize;
use serde_json::{Map, Value};

use crate::exact::refuse_non_finite;
use crate::{Error, Ttl};

const LONGEST_TTL: Duration = Duration::from_hours(3_650 * 24);

/// Duration units, with their lengths in milliseconds. Units are matched by prefix, so `ms` must come before `m`.
const UNITS: [(&str, f64); 5] = [("ms", 1.0), ("s", 1e3), ("m", 6e4), ("h", 3.6e6), ("d", 8.64e7)];

/// The body of the request. A `ttl` may be a number of seconds, or `none`.
pub(crate) fn to_patch(properties: &impl Serialize) -> Result<Value, Error> {
    refuse_non_finite(properties)?;
    let patch = serde_json::to_value(properties);
    let mut patch = patch.map_err(|error| Error::Invalid(error.to_string()))?;
    match patch.get_mut("ttl") {
        Some(ttl) if *ttl == "none" => *ttl = Value::Null,
        Some(ttl) if ttl.is_number() => {
            let life = ttl.as_f64().and_then(|seconds| rounded(seconds * 1e3));
            let life = life.filter(|life| !life.is_zero() && *life <= LONGEST_TTL);
            let wrong =
                || Error::Invalid(format!("ttl is {ttl} s: use 1 ms to 3650 days, or null"));
            *ttl = Ttl::After(life.ok_or_else(wrong)?).to_string().into();
        }
        _ => {}
    }
    Ok(patch)
}

/// Whether a bucket with the `current` properties would stay as it is.
pub(crate) fn changes_nothing(patch: &Map<String, Value>, current: &Map<String, Value>) -> bool {
    let of = |name: &str| current.get(name).unwrap_or(&Value::Null);
    let is_same = |(name, wanted): (&String, &Value)| match (name.as_str(), of(name)) {
        ("ttl", ttl) => ttl == wanted || length(ttl).is_some_and(|it| length(wanted) == Some(it)),
        ("indexes", indexes) => match wanted.as_object() {
            Some(named) => named.iter().all(|(name, index)| is_same_index(index, &indexes[name])),
            None => wanted.is_null() && indexes.as_object().is_none_or(Map::is_empty),
        },
        ("limits", limits) => match wanted.as_object() {
            Some(named) => named.iter().all(|(name, limit)| *limit == limits[name]),
            None => wanted.is_null() && limits.as_object().is_none_or(Map::is_empty),
        },
        ("sites", sites) => are_same_sites(wanted, sites),
        ("group_by", separator) => separator == wanted,
        ("exact" | "documents" | "changes" | "declared", Value::Null | Value::Bool(false)) => {
            matches!(wanted, Value::Null | Value::Bool(false))
        }
        // `null` resets any other property to a node setting that the client does not know, so treat it as a change.
        (_, value) => !value.is_null() && value == wanted,
    };
    // A bucket that is being dropped is about to lose its properties, so every patch counts as a change.
    of("dropping").is_null() && patch.iter().all(is_same)
}

/// The indexes that a patch declares, and that have this state.
///
/// If the node reports a different definition than the patch, the index counts as `building`, because the patch may not
/// have reached that node yet.
pub(crate) fn indexes_in_state(
    patch: &Map<String, Value>,
    current: &Map<String, Value>,
    state: &str,
) -> Vec<String> {
    let of = |property: &str, name: &str| current.get(property)?.get(name);
    let state_of = |name: &str, wanted: &Value| {
        let is_known = of("indexes", name).is_some_and(|index| is_same_index(wanted, index));
        of("index_states", name).and_then(Value::as_str).filter(|_| is_known).unwrap_or("building")
    };
    let named = patch.get("indexes").and_then(Value::as_object).into_iter().flatten();
    let found = named.filter(|(name, wanted)| !wanted.is_null() && state_of(name, wanted) == state);
    found.map(|(name, _)| name.clone()).collect()
}

/// Whether a patch leaves a definition as it is. `null` stands for no index.
fn is_same_index(wanted: &Value, current: &Value) -> bool {
    let Some(named) = wanted.as_object().filter(|_| current.is_object()) else {
        return wanted.is_null() && current.is_null();
    };
    named.iter().all(|(name, value)| match (name.as_str(), value) {
        ("unique", Value::Null | Value::Bool(false)) => current[name] != true,
        ("prefix", Value::Null) => current[name].is_null() || current[name] == "",
        ("prefix", Value::String(prefix)) => current[name].as_str().unwrap_or_default() == prefix,
        _ => current.get(name) == Some(value),
    })
}

/// Compares two lists in any order. `null` stands for an empty one.
fn are_same_sites(wanted: &Value, current: &Value) -> bool {
    let current = current.as_array().map_or(&[][..], Vec::as_slice);
    let Some(named) = wanted.as_array() else { return wanted.is_null() && current.is_empty() };
    named.iter().all(|it| current.contains(it)) && current.iter().all(|it| named.contains(it))
}

/// The length of a duration such as `"1h30m"`.
fn length(duration: &Value) -> Option<Duration> {
    let mut rest = duration.as_str()?;
    let mut ms = 0.0;
    while !rest.is_empty() {
        let (number, behind) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit() && c != '.')?);
        let (unit, unit_ms) = UNITS.iter().find(|(unit, _)| behind.starts_with(unit))?;
        ms += number.parse::<f64>().ok()? * unit_ms;
        rest = &behind[unit.len()..];
    }
    rounded(ms)
}

/// Rounds to whole milliseconds.
fn rounded(ms: f64) -> Option<Duration> {
    Some(Duration::try_from_secs_f64(ms.round()).ok()? / 1_000)
}
