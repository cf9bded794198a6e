//! A query as a range of positions.

use bytes::Bytes;
use serde_json::value::RawValue;

use super::IndexDefinition;
use super::definition::MAX_FIELDS;
use super::fields::elements;
use super::number::{NumberRules, is_long_integer};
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
    /// The matching positions in an index with [`NumberRules::Exact`].
    range: KeyRange,
    /// The same in an index with [`NumberRules::Rounded`].
    rounded_range: KeyRange,
    has_long_integer: bool,
    /// How many fields have a condition.
    fields: usize,
}

/// The parsed conditions of a query.
struct Conditions<'a> {
    equal: Vec<Scalar<'a>>,
    start: Option<Scalar<'a>>,
    end: Option<Scalar<'a>>,
    prefix: Option<&'a [u8]>,
}

impl<'a> Conditions<'a> {
    fn parse(parts: &'a QueryParts) -> Result<Self, String> {
        let equal = parts.equal.as_deref().map(parse_equal).transpose()?.unwrap_or_default();
        let start = parts.start.as_deref().map(|json| parse_bound("start", json)).transpose()?;
        let end = parts.end.as_deref().map(|json| parse_bound("end", json)).transpose()?;
        let prefix = parts.prefix.as_deref();
        if prefix.is_some() && (start.is_some() || end.is_some()) {
            return Err("send prefix, or start and end, but not both".into());
        }
        refuse_long("prefix", prefix.unwrap_or_default())?;
        if start.as_ref().zip(end.as_ref()).is_some_and(|(a, b)| a.type_bytes() != b.type_bytes()) {
            return Err("start and end have different types; give both the field's type".into());
        }
        Ok(Self { equal, start, end, prefix })
    }

    fn bound(&self) -> Option<&Scalar<'a>> {
        self.start.as_ref().or(self.end.as_ref())
    }

    fn range(&self, rules: NumberRules) -> KeyRange {
        let mut base = Vec::new();
        self.equal.iter().for_each(|scalar| scalar.write(rules, &mut base));
        if let Some(of_type) = self.bound().map(Scalar::type_bytes) {
            let at = |bound: &Option<Scalar<'_>>, otherwise: u8| {
                let mut bytes = base.clone();
                match bound {
                    Some(bound) => bound.write(rules, &mut bytes),
                    None => bytes.push(otherwise),
                }
                bytes
            };
            return KeyRange::new(at(&self.start, of_type.start), at(&self.end, of_type.end));
        }
        self.prefix.into_iter().for_each(|prefix| write_start_of_string(prefix, &mut base));
        match base.is_empty() {
            true => KeyRange::new(vec![FIRST_BYTES.start], vec![FIRST_BYTES.end]),
            false => KeyRange::prefix(base),
        }
    }
}

impl IndexQuery {
    /// Checks the conditions.
    ///
    /// # Errors
    /// A message that says what is wrong.
    pub fn new(index: IndexName, parts: &QueryParts) -> Result<Self, String> {
        let conditions = Conditions::parse(parts)?;
        let Conditions { equal, start, end, prefix } = &conditions;
        let is_long = |it: &Scalar<'_>| matches!(it, Scalar::Number(json) if is_long_integer(json));
        Ok(Self {
            index,
            range: conditions.range(NumberRules::Exact),
            rounded_range: conditions.range(NumberRules::Rounded),
            has_long_integer: equal.iter().chain(start).chain(end).any(is_long),
            fields: equal.len() + usize::from(conditions.bound().is_some() || prefix.is_some()),
        })
    }

    /// Whether an index rounds an integer of this query, so that neighbouring integers match too.
    pub fn is_rounded_in(&self, definition: &IndexDefinition) -> bool {
        self.has_long_integer && definition.numbers == NumberRules::Rounded
    }

    /// The positions that match in an index.
    ///
    /// # Errors
    /// A message, if the index has too few fields.
    pub fn range_in(&self, definition: &IndexDefinition) -> Result<&KeyRange, String> {
        if self.fields <= definition.fields.len() {
            return Ok(match definition.numbers {
                NumberRules::Exact => &self.range,
                NumberRules::Rounded => &self.rounded_range,
            });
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

fn parse_equal(json: &[u8]) -> Result<Vec<Scalar<'_>>, String> {
    let wrong = "equal is a JSON array of strings, numbers, booleans or null, such as [\"paid\"]";
    let json = std::str::from_utf8(json).map_err(|_| wrong)?;
    let (first, has_more) = elements(json, MAX_FIELDS).ok_or(wrong)?;
    if has_more {
        return Err(format!(
            "equal has too many elements: an index has at most {MAX_FIELDS} fields"
        ));
    }
    first.into_iter().map(Scalar::of).collect::<Option<_>>().ok_or_else(|| wrong.into())
}

fn parse_bound<'a>(name: &str, json: &'a [u8]) -> Result<Scalar<'a>, String> {
    let valid = serde_json::from_slice::<&RawValue>(json).ok();
    let bound = valid.and_then(|json| Scalar::of(json.get())).ok_or_else(|| {
        format!("{name} is a JSON scalar, such as 10 or \"2026-12\"; a string needs its quotes")
    })?;
    match &bound {
        Scalar::String(text) => refuse_long(name, text)?,
        Scalar::Number(json) => refuse_long(name, json.as_bytes())?,
        Scalar::Null | Scalar::Boolean(_) => {}
    }
    Ok(bound)
}

fn refuse_long(name: &str, text: &[u8]) -> Result<(), String> {
    if text.len() <= SORTED_BYTES {
        return Ok(());
    }
    Err(format!(
        "{name} has at most {SORTED_BYTES} bytes, because strings and numbers are sorted only by these; shorten it, or use equal"
    ))
}
