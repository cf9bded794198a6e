//! The indexes in a bucket's properties.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::display_as_in_json;
use starling_protocol::cluster::IndexChange;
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
}

impl From<&IndexDefinition> for IndexView {
    fn from(definition: &IndexDefinition) -> Self {
        Self { fields: definition.pointers(), unique: definition.is_unique() }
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
    /// It is unique, and its build has found two keys with the same values. It enforces nothing.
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

/// The shape of the property `indexes` in a request.
pub(super) type IndexesShape = Option<BTreeMap<String, Option<IndexView>>>;

/// Parses the `indexes` property of a request. If `drops_others` is set, the result also drops every index that the
/// request omits.
///
/// # Errors
/// A sentence that says what is wrong.
pub fn parse_indexes(indexes: &Value, drops_others: bool) -> Result<IndexChange, String> {
    const EXAMPLE: &str = r#"{"fields": ["/status", "/date"], "unique": false}"#;
    let declarations = match indexes {
        Value::Null => return Ok(IndexChange { drops_others: true, ..IndexChange::default() }),
        Value::Object(declarations) => declarations,
        _ => return Err(format!(r#"indexes is an object, such as {{"by-status": {EXAMPLE}}}"#)),
    };
    let is_known = |field: &String| ["fields", "unique"].contains(&field.as_str());
    let mut named = BTreeMap::new();
    for (name, declaration) in declarations {
        let name = IndexName::new(name).map_err(|error| format!("indexes is wrong: {error}"))?;
        let has_shape = declaration.as_object().is_some_and(|fields| fields.keys().all(is_known));
        let definition = match IndexView::deserialize(declaration) {
            _ if declaration.is_null() => None,
            Ok(IndexView { fields, unique }) if has_shape => Some(
                IndexDefinition::new(&fields, unique)
                    .map_err(|why| format!("index {name} is wrong: {why}"))?,
            ),
            _ => {
                return Err(format!(
                    "index {name} is wrong: write it as {EXAMPLE}, or as null to drop it"
                ));
            }
        };
        named.insert(name, definition);
    }
    Ok(IndexChange { drops_others, named, failed: Vec::new() })
}
