//! Canonical JSON: no white space, fields sorted by their bytes, minimal escapes, and numbers kept as written.
//!
//! All members of an exact bucket must compute the same bytes, so this form never changes. `serde_json` validates the
//! input. Its `Value` is not used, because it would round numbers.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use super::{DocumentError, DocumentLimit, JsonType, MOST_OBJECTS, MOST_SOURCE_BYTES};
use crate::index::are_equal_numbers;
use crate::json_text::{string_bytes, without_byte_order_mark};

/// The JSON that edits and documents accept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum JsonRules {
    /// Refuses a byte order mark and half of a surrogate pair, for the log entries of release 0.4.0. Bounds round integers beyond 128 bits.
    Strict,
    /// Drops a byte order mark. Half of a surrogate pair stays an escape in a value, and becomes U+FFFD in a name.
    #[default]
    Lenient,
}

/// The fields of an object.
pub(super) type Fields = BTreeMap<String, Json>;

/// A JSON value. An edit's paths can't point into an array, so array elements are kept as text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Json {
    /// The text of a string, a number, a boolean or null.
    Scalar(String),
    Array(Vec<String>),
    Object(Fields),
}

impl Json {
    pub(super) fn json_type(&self) -> JsonType {
        match self {
            Self::Object(_) => JsonType::Object,
            Self::Array(_) => JsonType::Array,
            Self::Scalar(text) => match text.as_bytes().first() {
                Some(b'"') => JsonType::String,
                Some(b't' | b'f') => JsonType::Boolean,
                Some(b'n') => JsonType::Null,
                _ if text.contains(['.', 'e', 'E']) => JsonType::Number,
                _ => JsonType::Integer,
            },
        }
    }

    /// The nesting depth of objects and arrays.
    pub(super) fn levels(&self) -> usize {
        match self {
            Self::Scalar(_) => 0,
            Self::Array(elements) => 1 + elements.iter().map(|it| levels_of(it)).max().unwrap_or(0),
            Self::Object(fields) => 1 + fields.values().map(Self::levels).max().unwrap_or(0),
        }
    }

    /// JSON equality. Numbers are compared as in an index, so `1` equals `1.0`.
    pub(super) fn equals(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Scalar(one), Self::Scalar(other)) => are_equal(one, other),
            (Self::Array(one), Self::Array(other)) => {
                one.len() == other.len() && one.iter().zip(other).all(|(a, b)| are_equal(a, b))
            }
            (Self::Object(one), Self::Object(other)) => {
                one.keys().eq(other.keys())
                    && one.values().zip(other.values()).all(|(a, b)| a.equals(b))
            }
            _ => false,
        }
    }

    /// The length of the canonical text.
    pub(super) fn length(&self) -> usize {
        let mut length = 0;
        self.write(&mut |part| length += part.len());
        length
    }

    fn write(&self, out: &mut impl FnMut(&str)) {
        match self {
            Self::Scalar(text) => out(text),
            Self::Array(elements) => {
                out("[");
                for (index, element) in elements.iter().enumerate() {
                    out(if index == 0 { "" } else { "," });
                    out(element);
                }
                out("]");
            }
            Self::Object(fields) => write_object(fields, out),
        }
    }

    fn into_text(self) -> String {
        if let Self::Scalar(text) = self {
            return text;
        }
        let mut text = String::new();
        self.write(&mut |part| text.push_str(part));
        text
    }
}

/// Whether two canonical texts differ at most in how their numbers are written.
fn are_equal(mut one: &str, mut other: &str) -> bool {
    while !one.is_empty() && !other.is_empty() {
        let mine = take_token(&mut one);
        let theirs = take_token(&mut other);
        if mine != theirs
            && !(is_number(mine) && is_number(theirs) && are_equal_numbers(mine, theirs))
        {
            return false;
        }
    }
    one == other
}

/// Takes a string, a number or one other character from the start of a canonical text.
fn take_token<'a>(text: &mut &'a str) -> &'a str {
    let length = if text.starts_with('"') {
        string_length(text.as_bytes())
    } else if is_number(text) {
        text.find([',', ']', '}']).unwrap_or(text.len())
    } else {
        1
    };
    let (token, rest) = text.split_at(length);
    *text = rest;
    token
}

fn is_number(text: &str) -> bool {
    matches!(text.as_bytes().first(), Some(b'-' | b'0'..=b'9'))
}

/// The value of a scalar, if it is an integer of at most 128 bits.
pub(super) fn integer(scalar: &str) -> Option<i128> {
    scalar.parse().ok()
}

/// The name that a scalar stands for, if it is a string.
pub(super) fn name(scalar: &str) -> Option<String> {
    let mut name = String::new();
    for (text, half) in unicode_parts(&string_bytes(scalar)?) {
        name.push_str(text);
        name.extend(half.map(|_| char::REPLACEMENT_CHARACTER));
    }
    Some(name)
}

/// Splits the bytes of a JSON string into valid Unicode, and the half of a surrogate pair that follows it.
fn unicode_parts(mut rest: &[u8]) -> impl Iterator<Item = (&str, Option<u16>)> {
    std::iter::from_fn(move || {
        let text = rest.utf8_chunks().next()?.valid();
        rest = &rest[text.len()..];
        // The parser encodes a surrogate in three bytes, like any other code point of its size.
        let half = rest
            .split_off(..3)
            .map(|bytes| 0xd000 | u16::from(bytes[1] & 0x3f) << 6 | u16::from(bytes[2] & 0x3f));
        Some((text, half))
    })
}

/// The text of an object.
pub(super) fn text_of(fields: &Fields) -> String {
    let mut text = String::new();
    write_object(fields, &mut |part| text.push_str(part));
    text
}

/// The length of an object's canonical text.
pub(super) fn length_of(fields: &Fields) -> usize {
    let mut length = 0;
    write_object(fields, &mut |part| length += part.len());
    length
}

/// Counts the nested objects, except those inside arrays.
pub(super) fn objects_in(fields: &Fields) -> usize {
    let objects =
        |value: &Json| if let Json::Object(inner) = value { 1 + objects_in(inner) } else { 0 };
    fields.values().map(objects).sum()
}

fn write_object(fields: &Fields, out: &mut impl FnMut(&str)) {
    out("{");
    for (index, (name, value)) in fields.iter().enumerate() {
        out(if index == 0 { "\"" } else { ",\"" });
        write_escaped(name, out);
        out("\":");
        value.write(out);
    }
    out("}");
}

fn write_escaped(string: &str, out: &mut impl FnMut(&str)) {
    if !string.bytes().any(|byte| byte < b' ' || byte == b'"' || byte == b'\\') {
        return out(string);
    }
    let quoted = serde_json::to_string(string).expect("a string always encodes");
    out(&quoted[1..quoted.len() - 1]);
}

/// The canonical text of a valid JSON string.
fn canonical_string(quoted: &str) -> String {
    if !quoted.contains('\\') {
        return quoted.into();
    }
    let mut canonical = String::from('"');
    for (text, half) in unicode_parts(&string_bytes(quoted).unwrap_or_default()) {
        write_escaped(text, &mut |part| canonical.push_str(part));
        canonical.extend(half.map(|half| format!("\\u{half:04x}")));
    }
    canonical + "\""
}

/// A kind of JSON object that clients send.
pub(super) struct SourceKind {
    /// The start of each error message.
    pub demand: &'static str,
    /// The advice given if the JSON is not an object.
    pub advice: &'static str,
    pub most_levels: usize,
    /// Counts the root object, but not objects inside arrays.
    pub most_objects: usize,
}

/// Parses an object.
pub(super) fn parse_object(
    mut source: &[u8],
    kind: &SourceKind,
    rules: JsonRules,
) -> Result<Fields, DocumentError> {
    if source.len() > MOST_SOURCE_BYTES {
        return Err(DocumentLimit::SourceBytes.into());
    }
    if rules == JsonRules::Lenient {
        source = without_byte_order_mark(source);
    }
    let invalid = |why: String| DocumentError::Invalid(format!("{}, but {why}", kind.demand));
    let valid: &RawValue = serde_json::from_slice(source)
        .map_err(|error| invalid(format!("this is not valid JSON: {error}")))?;
    let other = match valid.get().as_bytes().first() {
        Some(b'{') => {
            check_shape(valid.get(), kind)?;
            return ValidJson(valid.get(), rules).object().map_err(invalid);
        }
        Some(b'[') => JsonType::Array,
        _ => Json::Scalar(valid.get().into()).json_type(),
    };
    Err(invalid(format!("this is {other}; {}", kind.advice)))
}

/// Checks the limits that bound the parser's recursion and memory. `text` must be valid JSON.
fn check_shape(text: &str, kind: &SourceKind) -> Result<(), DocumentLimit> {
    let mut level = 0;
    let mut outermost_array = None;
    let mut outside_arrays = 0;
    let mut in_element = 0;
    for byte in outside_strings(text) {
        if outermost_array == Some(level) && matches!(byte, b',' | b']') {
            in_element = 0;
            outermost_array = outermost_array.filter(|_| byte == b',');
        }
        match byte {
            b'{' if outermost_array.is_some() => (level, in_element) = (level + 1, in_element + 1),
            b'{' => (level, outside_arrays) = (level + 1, outside_arrays + 1),
            b'[' => (level, outermost_array) = (level + 1, outermost_array.or(Some(level + 1))),
            b'}' | b']' => level -= 1,
            _ => continue,
        }
        if level > kind.most_levels {
            return Err(DocumentLimit::Levels);
        }
        if outside_arrays > kind.most_objects || in_element > MOST_OBJECTS {
            return Err(DocumentLimit::Objects);
        }
    }
    Ok(())
}

/// The nesting depth of valid JSON.
fn levels_of(text: &str) -> usize {
    let levels = outside_strings(text).scan(0_usize, |level, byte| {
        match byte {
            b'{' | b'[' => *level += 1,
            b'}' | b']' => *level = level.saturating_sub(1),
            _ => {}
        }
        Some(*level)
    });
    levels.max().unwrap_or(0)
}

/// The bytes of valid JSON, with one quote in place of each string.
fn outside_strings(text: &str) -> impl Iterator<Item = u8> {
    let mut rest = text.as_bytes();
    std::iter::from_fn(move || {
        let byte = *rest.first()?;
        rest = &rest[if byte == b'"' { string_length(rest) } else { 1 }..];
        Some(byte)
    })
}

/// The length of the string at the start of valid JSON, with its quotes.
fn string_length(text: &[u8]) -> usize {
    let mut at = 1;
    while at < text.len() && text[at] != b'"' {
        at += if text[at] == b'\\' { 2 } else { 1 };
    }
    text.len().min(at + 1)
}

/// The unparsed remainder of a text that `serde_json` has validated.
struct ValidJson<'a>(&'a str, JsonRules);

impl<'a> ValidJson<'a> {
    /// Skips white space, commas and colons. Returns the byte that follows.
    fn next_byte(&mut self) -> Option<u8> {
        self.0 = self.0.trim_start_matches([' ', '\t', '\n', '\r', ',', ':']);
        self.0.as_bytes().first().copied()
    }

    fn take(&mut self, length: usize) -> &'a str {
        let (taken, rest) = self.0.split_at(length);
        self.0 = rest;
        taken
    }

    fn value(&mut self) -> Result<Json, String> {
        match self.next_byte() {
            Some(b'{') => self.object().map(Json::Object),
            Some(b'[') => self.array().map(Json::Array),
            Some(b'"') => Ok(Json::Scalar(canonical_string(self.string()?))),
            _ => {
                let end = self.0.find([' ', '\t', '\n', '\r', ',', ']', '}']);
                Ok(Json::Scalar(self.take(end.unwrap_or(self.0.len())).into()))
            }
        }
    }

    /// The next string, with its quotes.
    fn string(&mut self) -> Result<&'a str, String> {
        let quoted = self.take(string_length(self.0.as_bytes()));
        if self.1 == JsonRules::Strict && serde_json::from_str::<String>(quoted).is_err() {
            return Err("a string has half of a surrogate pair; send valid Unicode".into());
        }
        Ok(quoted)
    }

    fn array(&mut self) -> Result<Vec<String>, String> {
        self.take(1);
        let mut elements = Vec::new();
        while self.next_byte() != Some(b']') {
            elements.push(self.value()?.into_text());
        }
        self.take(1);
        elements.shrink_to_fit();
        Ok(elements)
    }

    fn object(&mut self) -> Result<Fields, String> {
        self.take(1);
        let mut fields = Fields::new();
        while self.next_byte() != Some(b'}') {
            let name = name(self.string()?).unwrap_or_default();
            if fields.contains_key(&name) {
                return Err(format!("it has the field {} twice; name it once", quoted(&name)));
            }
            fields.insert(name, self.value()?);
        }
        self.take(1);
        Ok(fields)
    }
}

/// Truncates a client's text for an error message.
pub(super) fn shortened(text: &str) -> String {
    match text.char_indices().nth(200) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.into(),
    }
}

/// Truncates and quotes a client's text for an error message.
pub(super) fn quoted(text: &str) -> String {
    format!("{:?}", shortened(text))
}
