//! Terms and positions as sortable bytes.
//!
//! | part | bytes |
//! |---|---|
//! | `null`, `false`, `true` | 1, 2, 3 |
//! | number | 4, the bytes that `number.rs` describes |
//! | string | 5, the escaped bytes, 0, 1 |
//! | string above 256 bytes | 5, the first 256 bytes escaped, 0, 2, 16 bytes of its BLAKE3 |
//! | position | the fields of the term, 0, the escaped key, 0, 1 |
//! | position of a unique term | the fields of the term, 0 |
//!
//! Escaping writes the byte 0 as 0, 255. So no position is a prefix of another.

use std::ops::Range;

use bytes::Bytes;

use super::IndexDefinition;
use super::fields::{elements, pick};
use super::number::{self, NumberRules};
use crate::causality::Value;
use crate::json_text::{string_bytes, without_byte_order_mark};
use starling_types::Key;

/// Longer strings sort by this many bytes, and then by a hash.
pub(super) const SORTED_BYTES: usize = 256;

/// The maximum number of terms per value and index.
pub(super) const MAX_ELEMENTS: usize = 256;

const END_OF_TERM: u8 = 0;
const NULL: u8 = 1;
const FALSE: u8 = 2;
const TRUE: u8 = 3;
const NUMBER: u8 = 4;
const STRING: u8 = 5;

/// The range of a position's first byte.
pub(super) const FIRST_BYTES: Range<u8> = FALSE..STRING + 1;

pub(super) const HASH_BYTES: usize = 16;
const END_OF_TEXT: [u8; 2] = [0, 1];
const HASH_FOLLOWS: [u8; 2] = [0, 2];
const ESCAPED_ZERO: [u8; 2] = [0, 0xff];

/// One field of a term.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Scalar<'a> {
    Null,
    Boolean(bool),
    /// The number's JSON.
    Number(&'a str),
    String(Vec<u8>),
}

impl<'a> Scalar<'a> {
    /// Reads valid JSON without outer white space. `None` for an object or an array.
    pub(super) fn of(json: &'a str) -> Option<Self> {
        match json.as_bytes().first()? {
            b'{' | b'[' => None,
            b'n' => Some(Self::Null),
            first @ (b't' | b'f') => Some(Self::Boolean(*first == b't')),
            b'"' => string_bytes(json).map(Self::String),
            _ => Some(Self::Number(json)),
        }
    }

    /// The range of the first byte for scalars of this type.
    pub(super) const fn type_bytes(&self) -> Range<u8> {
        match self {
            Self::Null => NULL..FALSE,
            Self::Boolean(_) => FALSE..NUMBER,
            Self::Number(..) => NUMBER..STRING,
            Self::String(_) => STRING..STRING + 1,
        }
    }

    pub(super) fn write(&self, rules: NumberRules, out: &mut Vec<u8>) {
        match self {
            Self::Null => out.push(NULL),
            Self::Boolean(is_true) => out.push(if *is_true { TRUE } else { FALSE }),
            Self::Number(json) => {
                out.push(NUMBER);
                number::write(json, rules, out);
            }
            Self::String(bytes) if bytes.len() <= SORTED_BYTES => {
                write_start_of_string(bytes, out);
                out.extend(END_OF_TEXT);
            }
            Self::String(bytes) => {
                write_start_of_string(&bytes[..SORTED_BYTES], out);
                out.extend(HASH_FOLLOWS);
                out.extend(&blake3::hash(bytes).as_bytes()[..HASH_BYTES]);
            }
        }
    }
}

/// Writes the common encoded prefix of all strings that start with `prefix`.
pub(super) fn write_start_of_string(prefix: &[u8], out: &mut Vec<u8>) {
    out.push(STRING);
    write_escaped(prefix, out);
}

fn write_escaped(bytes: &[u8], out: &mut Vec<u8>) {
    for (place, part) in bytes.split(|byte| *byte == 0).enumerate() {
        out.extend_from_slice(if place == 0 { &[] } else { &ESCAPED_ZERO });
        out.extend_from_slice(part);
    }
}

/// Unescapes bytes up to their terminator. Returns them and the rest of the input, which starts with the terminator.
fn read_escaped(mut rest: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut bytes = Vec::new();
    loop {
        let (plain, marked) = rest.split_at(rest.iter().position(|byte| *byte == 0)?);
        bytes.extend_from_slice(plain);
        let Some(after) = marked.strip_prefix(&ESCAPED_ZERO) else { return Some((bytes, marked)) };
        bytes.push(0);
        rest = after;
    }
}

/// The key of a position; `None` if it has none.
pub fn key_at(position: &[u8]) -> Option<Key> {
    let mut rest = position;
    loop {
        rest = match rest.split_first()? {
            (&END_OF_TERM, key) => {
                let (key, end) = read_escaped(key)?;
                return Key::new(key).ok().filter(|_| end == END_OF_TEXT);
            }
            (&(NULL..=TRUE), rest) => rest,
            (&NUMBER, number) => number::skip(number)?,
            (&STRING, string) => match read_escaped(string)?.1.split_first_chunk()? {
                (&END_OF_TEXT, rest) => rest,
                (&HASH_FOLLOWS, hash) => hash.get(HASH_BYTES..)?,
                _ => return None,
            },
            _ => return None,
        };
    }
}

/// The bytes with which all positions of one key end.
pub(super) struct PositionEnd(Vec<u8>);

impl PositionEnd {
    pub(super) fn of(key: &Key) -> Self {
        let mut end = Vec::with_capacity(key.as_bytes().len() + 3);
        end.push(END_OF_TERM);
        write_escaped(key.as_bytes(), &mut end);
        end.extend(END_OF_TEXT);
        Self(end)
    }
}

/// The indexed fields of a value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Term {
    bytes: Vec<u8>,
    has_null: bool,
}

impl Term {
    /// The position of a key with this term.
    pub fn position(&self, key: &Key) -> Bytes {
        self.position_with(&PositionEnd::of(key))
    }

    pub(super) fn position_with(&self, end: &PositionEnd) -> Bytes {
        [&self.bytes[..], &end.0].concat().into()
    }

    pub(super) fn position_bytes(&self, end: &PositionEnd) -> usize {
        self.bytes.len() + end.0.len()
    }

    /// The position of this term in a unique index, where positions omit the key. `None` if the term contains a `null`,
    /// because several keys may share such a term.
    pub fn unique_position(&self) -> Option<Bytes> {
        (!self.has_null).then(|| [&self.bytes[..], &[END_OF_TERM]].concat().into())
    }
}

/// The terms of one value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValueTerms {
    /// Each index's terms, sorted and deduplicated.
    pub by_index: Vec<Vec<Term>>,
    /// The value could not be parsed, or an array was truncated.
    pub is_skipped: bool,
}

impl ValueTerms {
    /// The terms of a key's value. The value is not parsed if no index covers the key.
    pub fn of_key(key: &Key, value: &Value, indexes: &[&IndexDefinition]) -> Self {
        if indexes.iter().all(|index| index.covers(key)) {
            return Self::of(value, indexes);
        }
        let (places, covering): (Vec<usize>, Vec<&IndexDefinition>) =
            indexes.iter().enumerate().filter(|(_, index)| index.covers(key)).unzip();
        let mut all = Self { by_index: vec![Vec::new(); indexes.len()], is_skipped: false };
        if !covering.is_empty() {
            let found = Self::of(value, &covering);
            all.is_skipped = found.is_skipped;
            for (place, terms) in places.into_iter().zip(found.by_index) {
                all.by_index[place] = terms;
            }
        }
        all
    }

    /// Whether a value may have terms that an index does not see: it is compressed, it is meant as JSON and is none, or an
    /// array is too long.
    pub fn are_hidden(value: &Value, index: &IndexDefinition) -> bool {
        let text = without_byte_order_mark(&value.body).trim_ascii_start();
        let first_field = text.strip_prefix(b"{").map(<[u8]>::trim_ascii_start);
        let is_like_object =
            first_field.is_some_and(|it| it.starts_with(b"\"") || it.starts_with(b"'"));
        let media_type =
            value.content_type.as_deref().and_then(|it| it.split(';').next()).unwrap_or_default();
        let has_json_type =
            ["/json", "+json"].iter().any(|end| media_type.trim_end().ends_with(end));
        let has_lines = media_type.contains("ndjson") || media_type.contains("jsonl");
        let is_meant_as_json =
            (has_json_type && !text.is_empty()) || (is_like_object && !has_lines);
        let terms = Self::of(value, &[index]);
        terms.is_skipped
            && (value.content_encoding.is_some()
                || is_meant_as_json
                || !terms.by_index[0].is_empty())
    }

    /// Parses a value once for all indexes, whatever their prefixes.
    pub fn of(value: &Value, indexes: &[&IndexDefinition]) -> Self {
        let paths = indexes.iter().flat_map(|index| &index.fields).map(Vec::as_slice);
        let Some(found) = text_of(value).and_then(|json| pick(json, &Vec::from_iter(paths))) else {
            return Self { by_index: vec![Vec::new(); indexes.len()], is_skipped: true };
        };
        let mut by_index = Vec::with_capacity(indexes.len());
        let mut is_skipped = false;
        let mut rest = found.as_slice();
        for index in indexes {
            let fields;
            (fields, rest) = rest.split_at(index.fields.len());
            let (terms, is_cut) = terms_of(fields, index.numbers);
            by_index.push(terms);
            is_skipped |= is_cut;
        }
        Self { by_index, is_skipped }
    }
}

fn text_of(value: &Value) -> Option<&str> {
    let body = value.content_encoding.is_none().then_some(&value.body)?;
    std::str::from_utf8(without_byte_order_mark(body)).ok()
}

/// The terms of an index's fields, and whether an array was truncated.
fn terms_of(fields: &[Option<&str>], rules: NumberRules) -> (Vec<Term>, bool) {
    // Encode each field once, not for each element: a field may have megabytes.
    let encoded = |json: Option<&str>| {
        let mut bytes = Vec::with_capacity(32);
        json.and_then(Scalar::of).unwrap_or(Scalar::Null).write(rules, &mut bytes);
        bytes
    };
    let mut scalars: Vec<Vec<u8>> = fields.iter().copied().map(encoded).collect();
    let Some(array) = fields.iter().position(|it| it.is_some_and(|json| json.starts_with('[')))
    else {
        return (Vec::from_iter(term_of(&scalars)), false);
    };
    let (mut first, is_cut) =
        fields[array].and_then(|json| elements(json, MAX_ELEMENTS)).unwrap_or_default();
    first.extend(first.is_empty().then_some("null"));
    let with_element = |element| {
        scalars[array] = encoded(Some(element));
        term_of(&scalars)
    };
    let mut terms: Vec<Term> = first.into_iter().filter_map(with_element).collect();
    terms.sort_unstable();
    terms.dedup();
    (terms, is_cut)
}

/// Joins encoded scalars. `None` if the term begins with `null`.
fn term_of(scalars: &[Vec<u8>]) -> Option<Term> {
    let is_null = |scalar: &Vec<u8>| *scalar == [NULL];
    let term = || Term { bytes: scalars.concat(), has_null: scalars.iter().any(is_null) };
    (!scalars.first().is_some_and(is_null)).then(term)
}
