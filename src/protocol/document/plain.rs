//! Applies an edit to plain JSON. This defines what an edit means, in both kinds of bucket.

use super::edit::{Bound, DocumentEdit, PathAction, Pointer};
use super::json::{self, Fields, Json};
use super::{
    Counters, DocumentError, DocumentLimit, JSON_TYPE, JsonType, MOST_DOCUMENT_BYTES, MOST_LEVELS,
};
use crate::causality::{Text, Value};

/// Edits the value of a key in an exact bucket. Returns `None` if the result is outside the edit's bounds.
///
/// # Errors
/// All of [`DocumentError`] that depend on the value. `most_bytes` is the setting `max_value_bytes`.
pub fn edit_value(
    value: Option<Value>,
    edit: &DocumentEdit,
    most_bytes: usize,
) -> Result<Option<(Value, Counters)>, DocumentError> {
    let mut fields = match &value {
        None => Fields::new(),
        Some(value) if value.content_encoding.is_some() => return Err(DocumentError::NoObject),
        Some(value) => parse_document(&value.body).map_err(|error| {
            if matches!(error, DocumentError::TooLarge(_)) {
                error
            } else {
                DocumentError::NoObject
            }
        })?,
    };
    let counters = edit.apply(&mut fields)?;
    for bound in &edit.bounds {
        if !bound.holds(&fields)? {
            return Ok(None);
        }
    }
    let (text, mut value) = (json::text_of(&fields), value.unwrap_or_default());
    if text.len() > value.body.len() {
        check_lengths(text.len(), text.len(), most_bytes)?;
    }
    value.content_type = value
        .content_type
        .filter(|named| named.contains("json"))
        .or(Some(Text::from_static(JSON_TYPE)));
    Ok(Some((Value { body: text.into(), ..value }, counters)))
}

/// Checks that a document bucket takes this JSON as a new document.
///
/// # Errors
/// [`DocumentError::Invalid`] and [`DocumentError::TooLarge`].
pub fn check_document(source: &[u8]) -> Result<(), DocumentError> {
    Ok(check_lengths(json::length_of(&parse_document(source)?), 0, 0)?)
}

pub(super) fn parse_document(source: &[u8]) -> Result<Fields, DocumentError> {
    json::parse_object(source, MOST_LEVELS, "each value of a document bucket")
}

/// Checks a document that a write has enlarged.
pub(super) fn check_lengths(
    json_bytes: usize,
    stored_bytes: usize,
    most_stored_bytes: usize,
) -> Result<(), DocumentLimit> {
    if json_bytes > MOST_DOCUMENT_BYTES {
        return Err(DocumentLimit::Bytes);
    }
    if stored_bytes > most_stored_bytes { Err(DocumentLimit::StoredBytes) } else { Ok(()) }
}

impl DocumentEdit {
    /// Does all operations, or none. Bounds are not checked.
    pub(super) fn apply(&self, document: &mut Fields) -> Result<Counters, DocumentError> {
        let mut counters = Counters::new();
        for (path, action) in &self.actions {
            match (action, find(document, path)?) {
                (PathAction::Increment(amount), found) => {
                    counters.insert(path.text.clone(), incremented(path, found, *amount)?);
                }
                (
                    PathAction::Elements { .. },
                    Some(found @ (Json::Scalar(_) | Json::Object(_))),
                ) => {
                    return Err(wrong_type(path.to_string(), found, JsonType::Array));
                }
                _ => {}
            }
        }
        for (path, action) in &self.actions {
            let (parents, name) = path.split();
            let fields =
                parents.iter().fold(&mut *document, |fields, name| object_in(fields, name));
            let value = match (action, fields.remove(name)) {
                (PathAction::Delete, _) => continue,
                (PathAction::Increment(_), _) => Json::Scalar(counters[&path.text].to_string()),
                (PathAction::Set(value), _) => value.clone(),
                (PathAction::Elements { removed, added }, found) => {
                    let mut elements =
                        if let Some(Json::Array(all)) = found { all } else { Vec::new() };
                    elements.retain(|element| !removed.contains(element));
                    elements.extend_from_slice(added);
                    Json::Array(elements)
                }
            };
            fields.insert(name.clone(), value);
        }
        Ok(counters)
    }
}

impl Bound {
    fn holds(&self, document: &Fields) -> Result<bool, DocumentError> {
        let number = match find(document, &self.path)? {
            None => "0",
            Some(found @ Json::Scalar(text))
                if matches!(found.json_type(), JsonType::Integer | JsonType::Number) =>
            {
                text
            }
            Some(found) => return Err(wrong_type(self.path.to_string(), found, JsonType::Integer)),
        };
        let order = match (json::integer(number), json::integer(&self.limit)) {
            (Some(number), Some(limit)) => Some(number.cmp(&limit)),
            _ => number.parse::<f64>().ok().partial_cmp(&self.limit.parse().ok()),
        };
        Ok(order != Some(self.outside))
    }
}

/// The value at a path; `None` if it or a parent is missing.
fn find<'a>(document: &'a Fields, path: &Pointer) -> Result<Option<&'a Json>, DocumentError> {
    let ((parents, name), mut fields) = (path.split(), document);
    for (index, parent) in parents.iter().enumerate() {
        match fields.get(parent) {
            None => return Ok(None),
            Some(Json::Object(inner)) => fields = inner,
            Some(other) => return Err(wrong_type(path.start(index + 1), other, JsonType::Object)),
        }
    }
    Ok(fields.get(name))
}

fn incremented(path: &Pointer, found: Option<&Json>, amount: i64) -> Result<i64, DocumentError> {
    let before = match found {
        None => Some(0),
        Some(found @ Json::Scalar(text)) if found.json_type() == JsonType::Integer => {
            json::integer(text)
        }
        Some(found) => return Err(wrong_type(path.to_string(), found, JsonType::Integer)),
    };
    let after = before.and_then(|before| before.checked_add(amount.into())?.try_into().ok());
    after.ok_or_else(|| DocumentError::Overflow(path.to_string()))
}

/// The object in a field, which is created if it is missing.
fn object_in<'a>(fields: &'a mut Fields, name: &str) -> &'a mut Fields {
    match fields.entry(name.to_owned()).or_insert_with(|| Json::Object(Fields::new())) {
        Json::Object(inner) => inner,
        _ => unreachable!("all paths were checked, and none contains another"),
    }
}

fn wrong_type(path: String, found: &Json, needed: JsonType) -> DocumentError {
    DocumentError::WrongType { path, found: found.json_type(), needed }
}
