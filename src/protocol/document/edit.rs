//! Parses an edit, and does the checks that don't depend on the stored value.

use std::collections::{BTreeMap, BTreeSet};

use super::conditions::{FieldCondition, FieldTest};
use super::json::{self, Json, JsonRules, SourceKind, quoted, shortened};
use super::{
    DocumentError, DocumentLimit, JsonType, MOST_DOCUMENT_BYTES, MOST_LEVELS, MOST_OBJECTS,
    MOST_PATHS,
};
use crate::causality::Value;

const EDIT: SourceKind = SourceKind {
    demand: "an edit is a JSON object",
    advice: r#"send one such as {"increment": {"/visits": 1}}"#,
    // One extra level: a top-level field's value is at depth 1 in the document, but at depth 2 in an edit.
    most_levels: MOST_LEVELS + 1,
    // Allow for the edit's own objects. Members of all releases must refuse the same edits, so this number never changes.
    most_objects: MOST_OBJECTS + 6,
};

/// Atomic operations on one JSON object.
#[derive(Clone, Debug, Default)]
pub struct DocumentEdit {
    /// No path contains another, so their order does not matter.
    pub(super) actions: BTreeMap<Pointer, PathAction>,
    pub(super) conditions: Vec<FieldCondition>,
    /// Also holds for the value that is edited.
    pub(super) rules: JsonRules,
}

/// A JSON Pointer (RFC 6901) to a field.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pointer {
    /// Never empty.
    pub names: Vec<String>,
    pub text: String,
}

/// The operation of an edit at one path.
#[derive(Clone, Debug)]
pub(super) enum PathAction {
    Increment(i64),
    /// Removes all elements in `removed`, then appends `added`. `removed` includes the added elements.
    Elements {
        removed: BTreeSet<String>,
        added: Vec<String>,
    },
    Set(Json),
    Delete,
}

fn invalid<T>(why: String) -> Result<T, DocumentError> {
    Err(DocumentError::Invalid(why))
}

/// Returns the body of an edit or a document. Rejects metadata and a content encoding.
pub(super) fn plain_body(value: &Value) -> Result<&[u8], DocumentError> {
    if value.shown_meta().next().is_none() && value.content_encoding.is_none() {
        return Ok(&value.body);
    }
    invalid("edits and documents have no metadata and no Content-Encoding; send plain JSON, and keep metadata in fields".into())
}

impl DocumentEdit {
    /// Parses the JSON of an edit.
    ///
    /// # Errors
    /// [`DocumentError::Invalid`] and [`DocumentError::TooLarge`].
    pub fn parse(source: &[u8]) -> Result<Self, DocumentError> {
        Self::parse_by(source, JsonRules::Lenient)
    }

    pub(crate) fn parse_by(source: &[u8], rules: JsonRules) -> Result<Self, DocumentError> {
        let mut edit = Self { rules, ..Self::default() };
        for (operation, operands) in json::parse_object(source, &EDIT, rules)? {
            for (path, operand) in operands_of(&operation, operands)? {
                edit.add(&operation, Pointer::parse(path)?, operand)?;
            }
        }
        let paths = edit.actions.keys().chain(edit.conditions.iter().map(|it| &it.path));
        match paths.collect::<BTreeSet<_>>().len() {
            0 => {
                return invalid(
                    r#"the edit has no path; send one such as {"increment": {"/visits": 1}}"#
                        .into(),
                );
            }
            count if count > MOST_PATHS => return Err(DocumentLimit::Paths.into()),
            _ => {}
        }
        if edit.actions.values().map(PathAction::written_bytes).sum::<usize>() > MOST_DOCUMENT_BYTES
        {
            return Err(DocumentLimit::Bytes.into());
        }
        // In sorted order, a path is directly followed by its descendants.
        let mut pairs = edit.actions.keys().zip(edit.actions.keys().skip(1));
        match pairs.find(|(outer, inner)| inner.names.starts_with(&outer.names)) {
            Some((outer, inner)) => {
                invalid(format!("the path {outer} contains {inner}; change them in two edits"))
            }
            None => Ok(edit),
        }
    }

    /// Parses the value of a request.
    ///
    /// # Errors
    /// As [`Self::parse`]. Metadata and an encoding are refused too.
    pub fn of_value(value: &Value) -> Result<Self, DocumentError> {
        Self::parse(plain_body(value)?)
    }

    /// Whether the edit has no other operation than `increment`.
    pub fn has_only_increments(&self) -> bool {
        let is_increment = |action: &PathAction| matches!(action, PathAction::Increment(_));
        self.conditions.is_empty() && self.actions.values().all(is_increment)
    }

    /// The paths that the edit increments, with their amounts.
    pub(crate) fn increments(&self) -> impl Iterator<Item = (&String, i64)> {
        self.actions.iter().filter_map(|(path, action)| match action {
            PathAction::Increment(amount) => Some((&path.text, *amount)),
            _ => None,
        })
    }

    fn add(&mut self, operation: &str, path: Pointer, operand: Json) -> Result<(), DocumentError> {
        if path.names.len() + operand.levels() > MOST_LEVELS {
            return Err(DocumentLimit::Levels.into());
        }
        let is_number = matches!(operand.json_type(), JsonType::Integer | JsonType::Number);
        let wrong = |needed| invalid(format!("{operation} of {path} takes {needed}"));
        let action = match (operation, operand) {
            ("set", value) => PathAction::Set(value),
            ("delete", _) => PathAction::Delete,
            ("increment", Json::Scalar(text)) if text.parse::<i64>().is_ok() => {
                PathAction::Increment(text.parse().expect("it was just parsed"))
            }
            ("increment", _) => {
                return wrong("a 64-bit integer without a fraction, such as 1 or -5");
            }
            ("add", Json::Array(mut added)) => {
                let mut removed = BTreeSet::new();
                added.reverse();
                added.retain(|element| removed.insert(element.clone()));
                added.reverse();
                PathAction::Elements { removed, added }
            }
            ("remove", Json::Array(removed)) => {
                PathAction::Elements { removed: removed.into_iter().collect(), added: Vec::new() }
            }
            ("add" | "remove", _) => return wrong(r#"a list of elements, such as ["new"]"#),
            (_, operand) => {
                let test = match (operation, operand) {
                    ("expect", expected) => FieldTest::Expect(expected),
                    ("at_least", Json::Scalar(limit)) if is_number => FieldTest::AtLeast(limit),
                    ("at_most", Json::Scalar(limit)) if is_number => FieldTest::AtMost(limit),
                    _ => return wrong("a number"),
                };
                self.conditions.push(FieldCondition { path, test });
                return Ok(());
            }
        };
        match (self.actions.get_mut(&path), action) {
            (None, action) => drop(self.actions.insert(path, action)),
            // Operations are processed in alphabetical order, so this is a `remove` after an `add`.
            (
                Some(PathAction::Elements { removed, .. }),
                PathAction::Elements { removed: more, .. },
            ) => {
                if let Some(both) = more.intersection(removed).next() {
                    let both = shortened(both);
                    return invalid(format!(
                        "{both} is both added to {path} and removed; do one of them"
                    ));
                }
                removed.extend(more);
            }
            _ => return invalid(format!("the edit changes {path} twice; name it once")),
        }
        Ok(())
    }
}

impl PathAction {
    /// The size of the values that this action writes, as a lower bound on the result's size.
    fn written_bytes(&self) -> usize {
        match self {
            Self::Set(value) => value.length(),
            Self::Elements { added, .. } => added.iter().map(String::len).sum(),
            Self::Increment(_) | Self::Delete => 0,
        }
    }
}

/// The paths of one operation, each with its operand.
fn operands_of(operation: &str, operands: Json) -> Result<Vec<(String, Json)>, DocumentError> {
    let no_list = || invalid(r#"delete takes a list of paths, such as ["/draft"]"#.into());
    let all: Vec<(String, Json)> = match (operation, operands) {
        ("delete", Json::Array(paths)) => {
            let path = |text: &String| Some((json::name(text)?, Json::Scalar(String::new())));
            match paths.iter().take(MOST_PATHS + 1).map(path).collect() {
                Some(paths) => paths,
                None => return no_list(),
            }
        }
        ("delete", _) => return no_list(),
        ("increment" | "add" | "remove" | "set" | "expect" | "at_least" | "at_most", operands) => {
            match operands {
                Json::Object(paths) => paths.into_iter().collect(),
                _ => {
                    return invalid(format!(
                        r#"{operation} takes an object of paths, such as {{"/field": …}}"#
                    ));
                }
            }
        }
        (other, _) => {
            return invalid(format!(
                "an edit has no operation {}; it has increment, add, remove, set, delete, expect, at_least and at_most",
                quoted(other)
            ));
        }
    };
    if all.len() > MOST_PATHS { Err(DocumentLimit::Paths.into()) } else { Ok(all) }
}

impl Pointer {
    fn parse(text: String) -> Result<Self, DocumentError> {
        let Some(rest) = text.strip_prefix('/') else {
            return invalid(format!(
                r#"the path {} does not begin with a slash; write it as a JSON Pointer, such as "/address/city""#,
                quoted(&text)
            ));
        };
        if rest.split('~').skip(1).any(|after| !after.starts_with(['0', '1'])) {
            return invalid(format!(
                "the path {} has a bare ~; write ~ as ~0, and / as ~1",
                quoted(&text)
            ));
        }
        let name = |name: &str| name.replace("~1", "/").replace("~0", "~");
        Ok(Self { names: rest.split('/').take(MOST_LEVELS + 1).map(name).collect(), text })
    }

    /// The names of the objects above the field, and the field's own name.
    pub(super) fn split(&self) -> (&[String], &String) {
        let (last, parents) = self.names.split_last().expect("a path has a name");
        (parents, last)
    }

    /// The path's first `names` segments, for an error message.
    pub(super) fn start(&self, names: usize) -> String {
        let end = self.text.match_indices('/').nth(names).map_or(self.text.len(), |(at, _)| at);
        shortened(&self.text[..end])
    }
}

impl std::fmt::Display for Pointer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&shortened(&self.text))
    }
}

/// The segment of a JSON Pointer for this name, with its slash.
pub(super) fn segment_of(name: &str) -> String {
    format!("/{}", name.replace('~', "~0").replace('/', "~1"))
}
