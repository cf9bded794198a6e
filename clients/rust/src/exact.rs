//! Rejects JSON values that would not round-trip: `NaN` and infinities, which `serde_json` writes as `null`, and
//! integers that it rounds when parsing.

use std::collections::HashSet;
use std::fmt;

use serde::ser::{self, Serialize, Serializer};

use crate::Error;

/// An integer with fewer digits than this always fits an `f64` exactly.
const FEWEST_ROUNDED_DIGITS: usize = 16;

/// Fails if a value contains `NaN` or an infinity.
pub(crate) fn refuse_non_finite<T: Serialize + ?Sized>(value: &T) -> Result<(), Error> {
    value.serialize(Finite { takes_none: true }).map_err(|Unfit(why)| Error::Invalid(why))
}

/// Whether a finite scalar is `None`. Its JSON would not tell it from `null`.
pub(crate) fn is_none(scalar: &impl Serialize) -> bool {
    scalar.serialize(Finite { takes_none: false }).is_err()
}

/// Fails if parsing `data` into `value` has rounded an integer.
pub(crate) fn refuse_rounded<T: Serialize>(data: &[u8], value: &T) -> Result<(), Error> {
    let at_risk: Vec<_> =
        numbers(data).filter_map(|text| Some((text, rounding_of(text)?))).collect();
    if at_risk.is_empty() {
        return Ok(());
    }
    let again = serde_json::to_vec(value).map_err(|error| Error::Invalid(error.to_string()))?;
    let kept: HashSet<&str> = numbers(&again).collect();
    match at_risk.iter().find(|(text, rounded)| !kept.contains(text) && kept.contains(&**rounded)) {
        Some((text, _)) => {
            Err(Error::Invalid(format!("{text} would be rounded: read it into a larger integer")))
        }
        None => Ok(()),
    }
}

/// Returns the number that `serde_json` rounds an integer to. `None` if the text is not an integer, or fits an `f64`
/// exactly.
fn rounding_of(text: &str) -> Option<String> {
    let digits = text.trim_start_matches('-');
    let is_long = digits.len() >= FEWEST_ROUNDED_DIGITS;
    if !is_long || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let rounded: f64 = text.parse().ok()?;
    if format!("{rounded:.0}") == text { None } else { serde_json::to_string(&rounded).ok() }
}

/// The numbers of a JSON text, as they are written.
fn numbers(json: &[u8]) -> impl Iterator<Item = &str> {
    let mut rest = json;
    std::iter::from_fn(move || {
        loop {
            let at = rest.iter().position(|b| matches!(b, b'"' | b'-' | b'0'..=b'9'))?;
            let end = if rest[at] == b'"' {
                end_of_string(&rest[at..])
            } else {
                rest[at..]
                    .iter()
                    .position(|b| !matches!(b, b'-' | b'+' | b'.' | b'e' | b'E' | b'0'..=b'9'))
            };
            let (token, after) = rest[at..].split_at(end.unwrap_or(rest.len() - at));
            rest = after;
            if token[0] != b'"' {
                return std::str::from_utf8(token).ok();
            }
        }
    })
}

/// Returns the length of the JSON string at the start of `text`, including its quotes.
fn end_of_string(text: &[u8]) -> Option<usize> {
    let mut at = 1;
    loop {
        match text.get(at)? {
            b'"' => return Some(at + 1),
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
}

/// Walks through a value, and fails at the first non-finite number.
#[derive(Clone, Copy)]
struct Finite {
    takes_none: bool,
}

#[derive(Debug)]
struct Unfit(String);

impl fmt::Display for Unfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Unfit {}

impl ser::Error for Unfit {
    fn custom<T: fmt::Display>(why: T) -> Self {
        Self(why.to_string())
    }
}

type Checked = Result<(), Unfit>;

/// Methods for values that are always fine.
macro_rules! fine {
    ($($method:ident($kind:ty)),* $(,)?) => {
        $(fn $method(self, _: $kind) -> Checked {
            Ok(())
        })*
    };
}

/// Methods for compound values.
macro_rules! compound {
    ($($method:ident($($kind:ty),*)),* $(,)?) => {
        $(fn $method(self, $(_: $kind),*) -> Result<Self, Unfit> {
            Ok(self)
        })*
    };
}

impl Serializer for Finite {
    type Ok = ();
    type Error = Unfit;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    fine!(
        serialize_bool(bool),
        serialize_i8(i8),
        serialize_i16(i16),
        serialize_i32(i32),
        serialize_i64(i64),
        serialize_i128(i128),
        serialize_u8(u8),
        serialize_u16(u16),
        serialize_u32(u32),
        serialize_u64(u64),
        serialize_u128(u128),
        serialize_char(char),
        serialize_str(&str),
        serialize_bytes(&[u8]),
        serialize_unit_struct(&'static str),
    );

    compound!(
        serialize_seq(Option<usize>),
        serialize_tuple(usize),
        serialize_tuple_struct(&'static str, usize),
        serialize_tuple_variant(&'static str, u32, &'static str, usize),
        serialize_map(Option<usize>),
        serialize_struct(&'static str, usize),
        serialize_struct_variant(&'static str, u32, &'static str, usize),
    );

    fn serialize_f32(self, number: f32) -> Checked {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Checked {
        if number.is_finite() {
            return Ok(());
        }
        Err(Unfit(format!("JSON has no {number}: store it as text, or leave it out")))
    }

    fn serialize_none(self) -> Checked {
        if self.takes_none { Ok(()) } else { Err(Unfit("it is None".into())) }
    }

    fn serialize_unit(self) -> Checked {
        Ok(())
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, _: &'static str) -> Checked {
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Checked {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Checked {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        value: &T,
    ) -> Checked {
        value.serialize(self)
    }

    fn collect_str<T: fmt::Display + ?Sized>(self, _: &T) -> Checked {
        Ok(())
    }
}

/// Methods for the elements of sequences and the fields of structs.
macro_rules! within {
    ($($kind:ident::$method:ident($($name:ty)?)),* $(,)?) => {
        $(impl ser::$kind for Finite {
            type Ok = ();
            type Error = Unfit;

            fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? value: &T) -> Checked {
                value.serialize(*self)
            }

            fn end(self) -> Checked {
                Ok(())
            }
        })*
    };
}

within!(
    SerializeSeq::serialize_element(),
    SerializeTuple::serialize_element(),
    SerializeTupleStruct::serialize_field(),
    SerializeTupleVariant::serialize_field(),
    SerializeStruct::serialize_field(&'static str),
    SerializeStructVariant::serialize_field(&'static str),
);

impl ser::SerializeMap for Finite {
    type Ok = ();
    type Error = Unfit;

    /// `serde_json` itself rejects invalid keys.
    fn serialize_key<T: Serialize + ?Sized>(&mut self, _: &T) -> Checked {
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Checked {
        value.serialize(*self)
    }

    fn end(self) -> Checked {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
