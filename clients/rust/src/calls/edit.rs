//! `edit` and `increment`: server-side edits of a JSON value.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::awaited;
use super::scope::{Change, Condition, Scope, stranger};
use super::write::{condition, if_exists};
use crate::exact::to_json;
use crate::options::{call_options, ttl_option};
use crate::values::JSON;
use crate::{Entry, Error, Failure, Key};

/// The numbers that an edit has incremented, by their paths.
pub type Counters = BTreeMap<String, i64>;

#[derive(Deserialize)]
struct Edited {
    counters: Counters,
    hint: Option<String>,
}

/// The JSON of an edit.
pub(super) fn encode(edit: &impl Serialize) -> Result<Bytes, Error> {
    let json = to_json(edit)?;
    if json.starts_with(b"{") {
        return Ok(json.into());
    }
    Err(Error::Invalid(r#"an edit is an object, such as {"increment": {"/visits": 1}}"#.into()))
}

/// Whether an edit has a condition, and changes no field. The client's default `ttl` does not apply to such a check.
pub(super) fn is_check(json: &[u8]) -> bool {
    let Ok(operations) = serde_json::from_slice::<Map<String, Value>>(json) else { return false };
    let is_condition = |name: &str| ["expect", "at_least", "at_most"].contains(&name);
    let is_empty = |operands: &Value| {
        operands.as_object().is_some_and(Map::is_empty)
            || operands.as_array().is_some_and(Vec::is_empty)
    };
    operations.iter().any(|(name, operands)| is_condition(name) && !is_empty(operands))
        && operations.iter().all(|(name, operands)| is_condition(name) || is_empty(operands))
}

/// The edit that increments one number.
pub(crate) fn increment_of(path: &str, by: i64) -> Value {
    serde_json::json!({"increment": {path: by}})
}

/// Refuses a condition that comes from another key's entry.
pub(super) fn check_key<V>(key: &Key, entry: &Entry<V>) -> Result<(), Error> {
    if *key == entry.key {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "replaces has the entry of {:?}, but follows an operation on {key:?}",
        entry.key
    )))
}

/// An edit; see [`Bucket::edit`](crate::Bucket::edit).
#[must_use = "it begins with `.await`"]
pub struct Edit {
    scope: Scope,
    key: Key,
    json: Result<Bytes, Error>,
    change: Result<Change, Error>,
}

impl Edit {
    pub(crate) fn new(mut scope: Scope, key: Key, edit: &impl Serialize) -> Self {
        let json = encode(edit);
        if json.as_deref().is_ok_and(is_check) {
            scope.options.ttl = None;
        }
        Self { scope, key, json, change: Ok(Change::default()) }
    }

    call_options!();
    ttl_option!();
    condition!(check_key);
    if_exists!();

    async fn run(self) -> Result<Counters, Error> {
        let Self { scope, key, json, change } = self;
        let change = Change { ttl: scope.options.ttl, ..change? };
        let deadline = scope.options.deadline()?;
        let mut request = scope.writing(Method::POST, &key, &change)?;
        request.body = json?;
        request.set("content-type", JSON)?;
        request.needs_sender = true;
        let outcome = scope.send(&key, &mut request, deadline).await.and_then(|answer| {
            let edited = answer.json::<Edited>().ok().filter(|_| answer.status == StatusCode::OK);
            let edited = edited.ok_or_else(|| stranger(&request, &answer))?;
            scope.sender.hints.log_once(edited.hint.as_deref());
            Ok(edited.counters)
        });
        let is_settled = outcome.as_ref().err().is_none_or(|error| {
            matches!(error, Error::Conflict(_) | Error::Refused(_) | Error::NotUnique(_))
                && !error.maybe_applied()
        });
        if let Some(name) = request.sender_name.filter(|_| request.failed_tries == 0 && is_settled)
        {
            scope.sender.names.give_back(name);
        }
        outcome
    }
}

awaited!([] Edit => 'static Counters);

/// An increment; see [`Bucket::increment`](crate::Bucket::increment).
#[must_use = "it begins with `.await`"]
pub struct Increment {
    scope: Scope,
    key: Key,
    path: String,
    by: i64,
    change: Result<Change, Error>,
}

impl Increment {
    pub(crate) fn new(scope: Scope, key: Key, path: &str, by: i64) -> Self {
        Self { scope, key, path: path.into(), by, change: Ok(Change::default()) }
    }

    call_options!();
    ttl_option!();
    condition!(check_key);
    if_exists!();

    async fn run(self) -> Result<i64, Error> {
        let Self { scope, key, path, by, change } = self;
        let edit = Edit { change, ..Edit::new(scope, key, &increment_of(&path, by)) };
        edit.run().await?.remove(&path).ok_or_else(|| {
            let message = format!(
                "the response has no number for {path}: is there a proxy, or another server?"
            );
            Error::Refused(Failure { message, maybe_applied: true, ..Failure::default() })
        })
    }
}

awaited!([] Increment => 'static i64);
