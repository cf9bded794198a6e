//! `POST /v1/kv/{bucket}/{key}`: an edit of a JSON value.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Number, Value};

pub use starling_protocol::document::check_document;

/// Operations on a JSON object, by JSON Pointers. All of them happen, or none. At most 100 paths, and none may contain another.
// Nodes parse edits with `DocumentEdit`, which keeps numbers as they are written. This type only describes them.
#[derive(Debug, Default, Serialize, JsonSchema)]
#[schemars(rename = "Edit", default)]
pub struct EditBody {
    /// Adds to integers. A missing one counts as 0.
    pub increment: BTreeMap<String, i64>,
    /// Appends elements to arrays. An element replaces any equal one.
    pub add: BTreeMap<String, Vec<Value>>,
    /// Takes elements out of arrays.
    pub remove: BTreeMap<String, Vec<Value>>,
    /// Replaces values.
    pub set: BTreeMap<String, Value>,
    /// Removes fields.
    pub delete: Vec<String>,
    /// Conditions, in an exact bucket: the edit fails with 412 unless each field has this value before the edit. `null` also
    /// matches a missing field. An edit that has `expect` and changes no field writes nothing.
    pub expect: BTreeMap<String, Value>,
    /// Lower bounds, in an exact bucket: the edit fails with 412 if a resulting number is below its bound.
    pub at_least: BTreeMap<String, Number>,
    /// Upper bounds, in an exact bucket: the edit fails with 412 if a resulting number is above its bound.
    pub at_most: BTreeMap<String, Number>,
}

/// The response to an edit.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Edited {
    /// The incremented numbers as the replica saw them, by path. Concurrent increments may return the same number,
    /// except in an exact bucket.
    pub counters: BTreeMap<String, i64>,
    /// If the field of a bound is missing: the likely mistake. The text is for people, and may change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub hint: Option<String>,
}
