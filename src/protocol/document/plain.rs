//! Applies an edit to plain JSON. This defines what an edit means, in both kinds of bucket.

use super::conditions::FieldNote;
use super::edit::{DocumentEdit, PathAction, Pointer};
use super::json::{self, Fields, Json, JsonRules, SourceKind};
use super::{
    Counters, DocumentError, DocumentLimit, JSON_TYPE, JsonType, MOST_DOCUMENT_BYTES,
    MOST_INCREMENTED_BYTES, MOST_LEVELS, MOST_OBJECTS,
};
use crate::causality::{Text, Value};
use crate::json_text::without_byte_order_mark;

const DOCUMENT: SourceKind = SourceKind {
    demand: "each value of a document bucket is a JSON object",
    advice: "put it into a field",
    most_levels: MOST_LEVELS,
    most_objects: MOST_OBJECTS,
};

/// The value that an edit finds in an exact bucket.
const STORED: SourceKind = SourceKind {
    demand: "the key's value can't be edited until a PUT replaces it: an edit needs a JSON object",
    ..DOCUMENT
};

/// The size of a document's JSON.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DocumentSize {
    pub bytes: usize,
    /// Counts the root object, but not objects inside arrays.
    objects: usize,
}

impl DocumentSize {
    pub(super) fn of(fields: &Fields) -> Self {
        Self { bytes: json::length_of(fields), objects: 1 + json::objects_in(fields) }
    }

    /// Refuses a size beyond a limit, unless the document was at least as large before the write.
    pub(super) fn check(self, before: Self) -> Result<(), DocumentLimit> {
        if self.bytes > MOST_DOCUMENT_BYTES.max(before.bytes) {
            return Err(DocumentLimit::Bytes);
        }
        if self.objects > MOST_OBJECTS.max(before.objects) {
            Err(DocumentLimit::Objects)
        } else {
            Ok(())
        }
    }
}

/// The outcome of an edit of plain JSON.
pub(crate) struct EditOutcome {
    /// `None` if a condition has failed.
    pub result: Option<(Value, Counters)>,
    pub note: Option<FieldNote>,
}

/// Edits the value of a key in an exact bucket. Returns `None` if one of the edit's conditions fails.
///
/// # Errors
/// Any [`DocumentError`] that depends on the stored value. `most_bytes` is the setting `max_value_bytes`.
pub fn edit_value(
    value: Option<Value>,
    edit: &DocumentEdit,
    most_bytes: usize,
) -> Result<Option<(Value, Counters)>, DocumentError> {
    Ok(edit_with_note(value, edit, most_bytes)?.result)
}

pub(crate) fn edit_with_note(
    value: Option<Value>,
    edit: &DocumentEdit,
    most_bytes: usize,
) -> Result<EditOutcome, DocumentError> {
    let mut fields = match &value {
        None => Fields::new(),
        Some(value) if value.content_encoding.is_some() => return Err(DocumentError::NoObject),
        Some(value) => parse_stored(&value.body, edit.rules)?,
    };
    if let note @ Some(_) = edit.check_expect(&fields)? {
        return Ok(EditOutcome { result: None, note });
    }
    let types = edit.types_in(&fields);
    let counters = edit.apply(&mut fields)?;
    let note = edit.check_bounds(&types, &fields)?;
    if note.is_some_and(FieldNote::has_failed) {
        return Ok(EditOutcome { result: None, note });
    }
    let text = json::text_of(&fields);
    let mut value = value.unwrap_or_default();
    DocumentSize::of(&fields).check(DocumentSize { bytes: value.body.len(), objects: 0 })?;
    if text.len() > most_bytes.max(value.body.len()) {
        return Err(DocumentLimit::StoredBytes.into());
    }
    value.content_type = value
        .content_type
        .filter(|named| named.contains("json"))
        .or(Some(Text::from_static(JSON_TYPE)));
    Ok(EditOutcome {
        result: Some((Value { body: text.into(), ..value.rewritten() }, counters)),
        note,
    })
}

/// Applies an edit with only increments to a value of an `lww` bucket.
///
/// # Errors
/// As [`edit_value`]. A value above [`MOST_INCREMENTED_BYTES`] is refused too.
pub fn increment_value(
    value: Value,
    edit: &DocumentEdit,
    most_bytes: usize,
) -> Result<Value, DocumentError> {
    if value.body.len() > MOST_INCREMENTED_BYTES {
        let why = "rewrite takes values of at most 4 KiB; give the number a key of its own";
        return Err(DocumentError::Unreadable(why.into()));
    }
    let edited = edit_value(Some(value), edit, most_bytes)?;
    let has_bounds = || DocumentError::Invalid("bounds need an exact bucket".into());
    edited.map(|(value, _)| value).ok_or_else(has_bounds)
}

fn parse_stored(body: &[u8], rules: JsonRules) -> Result<Fields, DocumentError> {
    let is_object = without_byte_order_mark(body).trim_ascii_start().starts_with(b"{");
    json::parse_object(body, &STORED, rules).map_err(|error| match error {
        DocumentError::Invalid(why) if is_object && rules == JsonRules::Lenient => {
            DocumentError::Unreadable(why)
        }
        DocumentError::TooLarge(_) => error,
        _ => DocumentError::NoObject,
    })
}

pub(super) fn parse_document(source: &[u8]) -> Result<Fields, DocumentError> {
    json::parse_object(source, &DOCUMENT, JsonRules::Lenient)
}

impl DocumentEdit {
    /// The integers that a value has at the edit's paths.
    pub fn counters_in(&self, value: &Value) -> Counters {
        let fields = parse_stored(&value.body, self.rules).unwrap_or_default();
        let counter = |path: &Pointer| {
            let found = find(&fields, path).ok()??;
            Some((path.text.clone(), incremented(path, Some(found), 0).ok()?))
        };
        self.actions.keys().filter_map(counter).collect()
    }

    /// Does all operations, or none. Conditions are not checked.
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

/// The value at a path; `None` if it or a parent is missing.
pub(super) fn find<'a>(
    document: &'a Fields,
    path: &Pointer,
) -> Result<Option<&'a Json>, DocumentError> {
    let (parents, name) = path.split();
    let mut fields = document;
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

pub(super) fn wrong_type(path: String, found: &Json, needed: JsonType) -> DocumentError {
    DocumentError::WrongType { path, found: found.json_type(), needed }
}
