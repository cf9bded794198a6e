//! A query as a range of positions.

use bytes::Bytes;
use serde_json::value::RawValue;

use super::IndexDefinition;
use super::definition::MOST_FIELDS;
use super::fields::elements;
use super::term::{FIRST_BYTES, SORTED_BYTES, Scalar, write_start_of_string};
use starling_types::{IndexName, KeyRange, Order};

/// The conditions of a query, as a client has sent them.
#[derive(Clone, Debug, Default)]
pub struct QueryParts {
    /// A JSON array with the values of the leading fields.
    pub equal: Option<Bytes>,
    /// A JSON scalar: the inclusive lower bound of the next field.
    pub start: Option<Bytes>,
    /// A JSON scalar: the exclusive upper bound of the next field.
    pub end: Option<Bytes>,
    /// The text with which the next field begins.
    pub prefix: Option<Bytes>,
}

/// A checked query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexQuery {
    pub index: IndexName,
    range: KeyRange,
    /// How many fields have a condition.
    fields: usize,
}

impl IndexQuery {
    /// Checks the conditions.
    ///
    /// # Errors
    /// A message that says what is wrong.
    pub fn new(index: IndexName, parts: &QueryParts) -> Result<Self, String> {
        let equal = parts.equal.as_deref().map(parse_equal).transpose()?.unwrap_or_default();
        let start = parts.start.as_deref().map(|json| parse_bound("start", json)).transpose()?;
        let end = parts.end.as_deref().map(|json| parse_bound("end", json)).transpose()?;
        let mut base = Vec::new();
        equal.iter().for_each(|scalar| scalar.write(&mut base));
        let bound = start.as_ref().or(end.as_ref());
        let fields = equal.len() + usize::from(bound.is_some() || parts.prefix.is_some());
        let range = match (&parts.prefix, bound) {
            (Some(_), Some(_)) => return Err("send prefix, or start and end, but not both".into()),
            (Some(prefix), None) => {
                refuse_long("prefix", prefix)?;
                write_start_of_string(prefix, &mut base);
                KeyRange::prefix(base)
            }
            (None, Some(bound)) => {
                let of_type = bound.type_bytes();
                if end.as_ref().is_some_and(|end| end.type_bytes() != of_type) {
                    return Err(
                        "start and end have different types; give both the field's type".into()
                    );
                }
                let at = |bound: Option<Scalar>, otherwise: u8| {
                    let mut bytes = base.clone();
                    match bound {
                        Some(bound) => bound.write(&mut bytes),
                        None => bytes.push(otherwise),
                    }
                    bytes
                };
                KeyRange::new(at(start, of_type.start), at(end, of_type.end))
            }
            (None, None) if base.is_empty() => {
                KeyRange::new(vec![FIRST_BYTES.start], vec![FIRST_BYTES.end])
            }
            (None, None) => KeyRange::prefix(base),
        };
        Ok(Self { index, range, fields })
    }

    /// The positions that match in an index.
    ///
    /// # Errors
    /// A message, if the index has too few fields.
    pub fn range_in(&self, definition: &IndexDefinition) -> Result<&KeyRange, String> {
        if self.fields <= definition.fields.len() {
            return Ok(&self.range);
        }
        Err(format!(
            "the query has conditions for {} fields, and index {} has only {:?}. start, end and prefix are for the field \
             after those in equal",
            self.fields,
            self.index,
            definition.pointers()
        ))
    }
}

/// The part of a range that follows a position in this order.
pub fn positions_after(range: &KeyRange, position: &Bytes, order: Order) -> KeyRange {
    match order {
        Order::Ascending => range.left_from(above(position), order),
        Order::Descending => range.left_from(position.clone(), order),
    }
}

/// The part of a range up to and including a position, in this order.
pub fn positions_up_to(range: &KeyRange, position: &Bytes, order: Order) -> KeyRange {
    match order {
        Order::Ascending => range.left_from(above(position), Order::Descending),
        Order::Descending => range.left_from(position.clone(), Order::Ascending),
    }
}

/// A bound above all rows of `position` and below the next position. A row's key is its position plus one byte.
fn above(position: &[u8]) -> Bytes {
    [position, &[u8::MAX]].concat().into()
}

fn parse_equal(json: &[u8]) -> Result<Vec<Scalar>, String> {
    let wrong = "equal is a JSON array of strings, numbers, booleans or null, such as [\"paid\"]";
    let json = std::str::from_utf8(json).map_err(|_| wrong)?;
    let (first, has_more) = elements(json, MOST_FIELDS).ok_or(wrong)?;
    if has_more {
        return Err(format!(
            "equal has too many elements: an index has at most {MOST_FIELDS} fields"
        ));
    }
    first.into_iter().map(Scalar::of).collect::<Option<_>>().ok_or_else(|| wrong.into())
}

fn parse_bound(name: &str, json: &[u8]) -> Result<Scalar, String> {
    let valid = serde_json::from_slice::<&RawValue>(json).ok();
    let bound = valid.and_then(|json| Scalar::of(json.get())).ok_or_else(|| {
        format!("{name} is a JSON scalar, such as 10 or \"2026-12\"; a string needs its quotes")
    })?;
    if let Scalar::String(text) = &bound {
        refuse_long(name, text)?;
    }
    Ok(bound)
}

fn refuse_long(name: &str, text: &[u8]) -> Result<(), String> {
    if text.len() <= SORTED_BYTES {
        return Ok(());
    }
    Err(format!(
        "{name} has at most {SORTED_BYTES} bytes, because strings are sorted only by these; shorten it, or use equal"
    ))
}
