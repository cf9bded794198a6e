//! The indexes in a bucket's properties.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::buckets::read_present;
use super::display_as_in_json;
use starling_protocol::cluster::{IndexChange, IndexEdit};
use starling_protocol::index::{BuildState, IndexDefinition};
use starling_types::IndexName;

/// The declaration of an index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "IndexDeclaration")]
pub struct IndexView {
    /// JSON Pointers, such as `/status`. Results are sorted by these fields, and then by key.
    #[schemars(length(min = 1, max = 4))]
    pub fields: Vec<String>,
    /// Whether no two keys may have the same values in these fields. Only in an exact bucket. Absent: they may.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unique: bool,
    /// Only keys that begin with this are indexed. Absent: all keys.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub prefix: String,
}

impl From<&IndexDefinition> for IndexView {
    fn from(definition: &IndexDefinition) -> Self {
        Self {
            fields: definition.pointers(),
            unique: definition.is_unique(),
            prefix: definition.prefix().into(),
        }
    }
}

/// The state of an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum IndexState {
    /// Some node that is up has not indexed all its keys yet.
    Building,
    /// It is built on all nodes that are up.
    Ready,
    /// It is unique, and its build has found two keys with the same values. This declaration enforces nothing.
    Failed,
    /// A value from a later release.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

display_as_in_json!(IndexState);

impl From<&BuildState> for IndexState {
    fn from(state: &BuildState) -> Self {
        match state {
            BuildState::Building(_) => Self::Building,
            BuildState::Built => Self::Ready,
            BuildState::Failed(..) => Self::Failed,
        }
    }
}

/// A merge patch of an index's declaration.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub(super) struct IndexPatch {
    /// JSON Pointers, such as `/status`. A new index needs them. Unchanged if omitted.
    #[serde(deserialize_with = "read_present")]
    #[schemars(with = "Vec<String>", length(min = 1, max = 4))]
    fields: Option<Vec<String>>,
    /// Whether no two keys may have the same values in these fields. Only in an exact bucket. Unchanged if omitted.
    #[serde(deserialize_with = "read_present")]
    #[schemars(with = "Option<bool>")]
    unique: Option<Option<bool>>,
    /// Only keys that begin with this are indexed, such as `user/`. At most 256 bytes. `null`: all keys. Unchanged if omitted.
    #[serde(deserialize_with = "read_present")]
    #[schemars(with = "Option<String>")]
    prefix: Option<Option<String>>,
}

/// The shape of the property `indexes` in a request.
pub(super) type IndexesShape<Index> = Option<BTreeMap<String, Option<Index>>>;

/// Parses the `indexes` property of a request. With `is_whole`, it replaces all declarations. Otherwise it is a merge
/// patch of them. [`IndexChange::applied`] checks the fields.
///
/// # Errors
/// A sentence that says what is wrong.
pub fn parse_indexes(indexes: &Value, is_whole: bool) -> Result<IndexChange, String> {
    const EXAMPLE: &str =
        r#"{"fields": ["/status", "/date"], "unique": false, "prefix": "order/"}"#;
    let declarations = match indexes {
        Value::Null => return Ok(IndexChange { drops_others: true, ..IndexChange::default() }),
        Value::Object(declarations) => declarations,
        _ => return Err(format!(r#"indexes is an object, such as {{"by-status": {EXAMPLE}}}"#)),
    };
    let mut named = BTreeMap::new();
    for (name, declaration) in declarations {
        let name = IndexName::new(name).map_err(|error| format!("indexes is wrong: {error}"))?;
        let edit = match IndexPatch::deserialize(declaration) {
            _ if declaration.is_null() => None,
            Ok(IndexPatch { fields, unique, prefix })
                if declaration.is_object() && (fields.is_some() || !is_whole) =>
            {
                let is_unique = unique.map(Option::unwrap_or_default).or(is_whole.then_some(false));
                let prefix = prefix.map(Option::unwrap_or_default).or(is_whole.then(String::new));
                Some(IndexEdit { fields, is_unique, prefix })
            }
            _ => {
                return Err(format!(
                    "index {name} is wrong: write it as {EXAMPLE}, or as null to drop it"
                ));
            }
        };
        named.insert(name, edit);
    }
    Ok(IndexChange { drops_others: is_whole, named, failed: Vec::new() })
}
