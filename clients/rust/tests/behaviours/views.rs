//! Converts values, entries and errors to the JSON form that the shared behaviour tests use.

use std::time::{Duration, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use starling_client::{Bucket, Bytes, Entry, Error, Format, Json, Text, Ttl};

/// A value format that behaviours use.
pub(crate) trait Held: Format<Value: Clone> {
    /// Converts a step's value. Returns `None` if it does not fit the Rust type.
    fn given(value: &Value) -> Option<Self::Value>;

    fn view(value: &Self::Value) -> Value;

    /// Applies a step's change, as the function of an `update`.
    fn change(_: &mut Option<Self::Value>, change: &Value) -> Option<Self::Value> {
        panic!("only JSON can be changed so: {change}")
    }
}

impl Held for Json<Value> {
    fn given(value: &Value) -> Option<Value> {
        Some(value.clone())
    }

    fn view(value: &Value) -> Value {
        value.clone()
    }

    fn change(value: &mut Option<Value>, change: &Value) -> Option<Value> {
        for (field, more) in change["add"].as_object().into_iter().flatten() {
            let number = &mut value.get_or_insert_with(|| json!({}))[field];
            *number = json!(number.as_i64().unwrap_or(0) + more.as_i64().expect("a number"));
        }
        if let Some(other) = change.get("set") {
            *value = Some(other.clone());
        }
        if change["delete"] == true {
            *value = None;
        }
        change.get("return").cloned()
    }
}

impl Held for Text {
    fn given(value: &Value) -> Option<String> {
        value.as_str().map(str::to_owned)
    }

    fn view(value: &String) -> Value {
        value.as_str().into()
    }
}

impl Held for Bytes {
    /// From base64.
    fn given(value: &Value) -> Option<Vec<u8>> {
        STANDARD.decode(value.as_str()?).ok()
    }

    fn view(value: &Vec<u8>) -> Value {
        STANDARD.encode(value).into()
    }
}

/// Merges two objects by taking the greater number of each field.
pub(crate) fn greatest(mut one: Value, other: Value) -> Value {
    for (field, number) in other.as_object().expect("an object") {
        if one[field].as_i64() < number.as_i64() {
            one[field] = number.clone();
        }
    }
    one
}

pub(crate) fn view_entry<F: Held>(bucket: &Bucket<F>, entry: &Entry<Option<F::Value>>) -> Value {
    let value = entry.value.as_ref().map(F::view);
    let siblings = bucket.siblings(entry).expect("readable");
    let since = |date: &std::time::SystemTime| date.duration_since(UNIX_EPOCH).expect("later");
    json!({
        "key": entry.key.to_string(),
        "key64": STANDARD.encode(&entry.key),
        "value": value,
        "value64": value,
        "exists": entry.exists,
        "siblings": siblings.iter().map(F::view).collect::<Vec<_>>(),
        "version": entry.version,
        "revision": entry.revision, "counters": entry.counters,
        "staleness": entry.staleness.map(|age| age.as_millis()),
        "content_type": entry.content_type(),
        "meta": entry.meta(),
        "modified": entry.modified().as_ref().map(|date| since(date).as_millis().to_string()),
        "expires": entry.expires.as_ref().map(|date| since(date).as_millis().to_string()),
    })
}

pub(crate) fn view_error<F: Held>(bucket: &Bucket<F>, error: &Error) -> Value {
    let (name, more) = match error {
        Error::Conflict(_) => {
            ("Conflict", error.changed_keys().iter().map(ToString::to_string).collect())
        }
        Error::Refused(_) => ("Refused", json!(null)),
        Error::NotUnique(refusal) => ("NotUnique", json!(refusal.index)),
        Error::Unavailable(_) => ("Unavailable", json!(null)),
        Error::MaybeWritten(_) => ("MaybeWritten", json!(null)),
        Error::Siblings(entry) => {
            let siblings = bucket.siblings(entry).expect("readable");
            ("Siblings", siblings.iter().map(F::view).collect())
        }
        Error::SomeFailed(some) => ("SomeFailed", some.keys().map(ToString::to_string).collect()),
        Error::Invalid(_) => ("invalid", json!(null)),
        other => panic!("a kind that no behaviour has: {other:?}"),
    };
    let errors: Option<serde_json::Map<_, _>> = match error {
        Error::SomeFailed(some) => Some(
            some.errors.iter().map(|(key, it)| (key.to_string(), view_error(bucket, it))).collect(),
        ),
        _ => None,
    };
    json!({
        "index": more, "errors": errors, "field": error.field(),
        "error": name, "code": error.code(), "request_id": error.request_id(),
        "maybe_applied": error.maybe_applied(), "keys": more, "siblings": more,
    })
}

pub(crate) fn duration(seconds: &Value) -> Option<Duration> {
    seconds.as_f64().map(Duration::from_secs_f64)
}

/// Parses a `ttl` such as `30m`.
pub(crate) fn ttl(text: &Value) -> Option<Ttl> {
    let text = text.as_str()?;
    let (number, unit) = text.split_at(text.len() - 1);
    let seconds = match unit {
        "d" => 86_400,
        "h" => 3_600,
        "m" => 60,
        "s" => 1,
        _ => return Some(Ttl::Never),
    };
    Some(Duration::from_secs(seconds * number.parse::<u64>().expect("a number")).into())
}
