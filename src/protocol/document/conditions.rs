//! The conditions of an edit on fields: `expect` before its operations, `at_least` and `at_most` after them.

use std::cmp::Ordering;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::edit::{DocumentEdit, Pointer};
use super::json::{self, Fields, Json, JsonRules};
use super::plain::{find, wrong_type};
use super::{DocumentError, JsonType};
use crate::json_text::without_byte_order_mark;

/// A condition on one field.
#[derive(Clone, Debug)]
pub(super) struct FieldCondition {
    pub path: Pointer,
    pub test: FieldTest,
}

#[derive(Clone, Debug)]
pub(super) enum FieldTest {
    Expect(Json),
    /// Holds the text of a number.
    AtLeast(String),
    /// Holds the text of a number.
    AtMost(String),
}

/// The condition that has refused an edit, or else a bound without a field. Exact buckets store this in receipts, so
/// it has a number instead of the path, which can have a megabyte.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FieldNote {
    /// The place among the edit's conditions.
    condition: u16,
    has_failed: bool,
    /// The type of the field; `None` if it is missing. For a failed bound, that is before the edit.
    found: Option<JsonType>,
}

/// A [`FieldNote`] for the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldReport {
    /// The JSON Pointer, shortened if it is long.
    pub field: String,
    /// Says what has happened. It shows no stored value.
    pub text: String,
}

/// The kinds of condition that an edit names, also those without a path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NamedConditions {
    pub has_expect: bool,
    pub has_bounds: bool,
}

impl NamedConditions {
    /// Reads the JSON of a valid edit. Builds nothing, unlike [`DocumentEdit::parse`].
    pub fn of(source: &[u8]) -> Self {
        #[derive(Default, Deserialize)]
        struct Names {
            expect: Option<IgnoredAny>,
            at_least: Option<IgnoredAny>,
            at_most: Option<IgnoredAny>,
        }
        let Names { expect, at_least, at_most } =
            serde_json::from_slice(without_byte_order_mark(source)).unwrap_or_default();
        Self { has_expect: expect.is_some(), has_bounds: at_least.or(at_most).is_some() }
    }
}

impl FieldNote {
    pub(super) const fn has_failed(self) -> bool {
        self.has_failed
    }
}

impl DocumentEdit {
    /// Whether the edit has `at_least` or `at_most`.
    pub fn has_bounds(&self) -> bool {
        self.conditions.iter().any(|it| !matches!(it.test, FieldTest::Expect(_)))
    }

    /// Whether the edit has `expect`.
    pub fn has_expect(&self) -> bool {
        self.conditions.iter().any(|it| matches!(it.test, FieldTest::Expect(_)))
    }

    /// Whether the edit has conditions, and changes no field.
    pub fn is_check(&self) -> bool {
        self.actions.is_empty() && !self.conditions.is_empty()
    }

    /// Finds the first `expect` that fails.
    pub(super) fn check_expect(&self, before: &Fields) -> Result<Option<FieldNote>, DocumentError> {
        for (condition, FieldCondition { path, test }) in (0..).zip(&self.conditions) {
            let FieldTest::Expect(expected) = test else { continue };
            let found = match find(before, path) {
                // The element may exist, so it must not count as missing.
                Err(DocumentError::WrongType { path, found: JsonType::Array, .. }) => {
                    return Err(DocumentError::Unreadable(format!(
                        "{path} is an array, and no path of an edit leads into one; expect the whole array, or keep the element in a field of its own"
                    )));
                }
                // A scalar has no fields.
                Err(DocumentError::WrongType { .. }) => None,
                found => found?,
            };
            let holds =
                found.map_or(expected.json_type() == JsonType::Null, |it| it.equals(expected));
            if !holds {
                return Ok(Some(FieldNote {
                    condition,
                    has_failed: true,
                    found: found.map(Json::json_type),
                }));
            }
        }
        Ok(None)
    }

    /// The type of each condition's field; `None` if the field is missing.
    pub(super) fn types_in(&self, document: &Fields) -> Vec<Option<JsonType>> {
        let type_at = |path| Some(find(document, path).ok()??.json_type());
        self.conditions.iter().map(|it| type_at(&it.path)).collect()
    }

    /// Finds the first bound that fails. If all hold, finds the first one without a field. `before` is from
    /// [`Self::types_in`].
    pub(super) fn check_bounds(
        &self,
        before: &[Option<JsonType>],
        after: &Fields,
    ) -> Result<Option<FieldNote>, DocumentError> {
        let mut without_field = None;
        for (condition, FieldCondition { path, test }) in (0..).zip(&self.conditions) {
            let (limit, outside) = match test {
                FieldTest::Expect(_) => continue,
                FieldTest::AtLeast(limit) => (limit, Ordering::Less),
                FieldTest::AtMost(limit) => (limit, Ordering::Greater),
            };
            let number = number_at(after, path)?;
            if compare(number.unwrap_or("0"), limit, self.rules) == Some(outside) {
                let found = before[usize::from(condition)];
                return Ok(Some(FieldNote { condition, has_failed: true, found }));
            }
            if number.is_none() {
                without_field.get_or_insert(FieldNote {
                    condition,
                    has_failed: false,
                    found: None,
                });
            }
        }
        Ok(without_field)
    }

    /// Puts a note about this edit into words.
    pub fn report(&self, note: FieldNote) -> Option<FieldReport> {
        let FieldCondition { path, test } = self.conditions.get(usize::from(note.condition))?;
        let bound = if matches!(test, FieldTest::AtLeast(_)) { "at_least" } else { "at_most" };
        let text = match (test, note.found) {
            (FieldTest::Expect(expected), Some(found))
                if is_other_type(found, expected.json_type()) =>
            {
                format!("{path} is {found}, but expect has {}", expected.json_type())
            }
            (FieldTest::Expect(_), Some(_)) => format!("{path} does not have the value in expect"),
            (FieldTest::Expect(_), None) => {
                format!("{path} is missing, so it does not have the value in expect")
            }
            (_, Some(_)) => format!("the result would be outside {bound} of {path}"),
            (_, None) if note.has_failed => {
                format!(
                    "the result would be outside {bound} of {path}, which is missing and counts as 0"
                )
            }
            (_, None) => format!(
                "{bound} of {path} can't be checked, because the result has no such field. Check the spelling of the path, \
                 or increment the field by 0"
            ),
        };
        Some(FieldReport { field: path.to_string(), text })
    }
}

/// Whether two types differ so much that one was probably a mistake. `null` usually stands for "not yet".
fn is_other_type(one: JsonType, other: JsonType) -> bool {
    let is_number = |it| matches!(it, JsonType::Integer | JsonType::Number);
    one != other && !(is_number(one) && is_number(other)) && ![one, other].contains(&JsonType::Null)
}

/// The text of the number at a path; `None` if the field is missing.
fn number_at<'a>(document: &'a Fields, path: &Pointer) -> Result<Option<&'a str>, DocumentError> {
    match find(document, path)? {
        None => Ok(None),
        Some(found @ Json::Scalar(text))
            if matches!(found.json_type(), JsonType::Integer | JsonType::Number) =>
        {
            Ok(Some(text))
        }
        Some(found) => Err(wrong_type(path.to_string(), found, JsonType::Integer)),
    }
}

fn compare(number: &str, limit: &str, rules: JsonRules) -> Option<Ordering> {
    match (json::integer(number), json::integer(limit)) {
        (Some(number), Some(limit)) => Some(number.cmp(&limit)),
        _ if rules == JsonRules::Lenient && is_integer(number) && is_integer(limit) => {
            Some(compare_integers(number, limit))
        }
        _ => number.parse::<f64>().ok().partial_cmp(&limit.parse().ok()),
    }
}

fn is_integer(number: &str) -> bool {
    !number.contains(['.', 'e', 'E'])
}

/// Compares JSON integers of any length. They have no leading zeros.
fn compare_integers(one: &str, other: &str) -> Ordering {
    let by_digits = |one: &str, other: &str| (one.len(), one).cmp(&(other.len(), other));
    match (one.strip_prefix('-'), other.strip_prefix('-')) {
        (None, None) => by_digits(one, other),
        (Some(one), Some(other)) => by_digits(other, one),
        (Some(_), None) => Ordering::Less,
        (None, Some(_)) => Ordering::Greater,
    }
}
