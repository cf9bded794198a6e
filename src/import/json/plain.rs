//! Converts the typed JSON of MongoDB and DynamoDB exports to plain JSON.

use std::borrow::Cow;

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chrono::{DateTime, Datelike};
use serde::Deserialize;
use serde_json::value::RawValue;
use uuid::Uuid;

use super::fields::Fields;
use starling_types::dates;

/// The maximum nesting depth of objects and arrays.
const MAX_DEPTH: usize = 128;

/// The types of DynamoDB's attributes.
const ATTRIBUTE_TYPES: [&str; 10] = ["S", "N", "B", "BOOL", "NULL", "M", "L", "SS", "NS", "BS"];

/// An object as plain JSON without spaces. Numbers and texts stay as they are written, fields keep their order.
pub(super) fn json(object: &RawValue) -> anyhow::Result<String> {
    let fields: Fields<'_> =
        serde_json::from_str(object.get()).context("it is not a JSON object")?;
    let item = match fields.only() {
        Some(("Item", item)) => serde_json::from_str(item.get()).ok().filter(is_item),
        _ => None,
    };
    let mut plain = Plain { text: String::with_capacity(object.get().len()), depth: 0 };
    match item {
        Some(item) => plain.put_object(&item, Plain::put_attribute)?,
        None if is_item(&fields) => plain.put_object(&fields, Plain::put_attribute)?,
        None => plain.put(object)?,
    }
    Ok(plain.text)
}

/// Whether the fields of an object are attributes of DynamoDB.
fn is_item(fields: &Fields<'_>) -> bool {
    let is_attribute = |value: &RawValue| {
        let fields: Option<Fields<'_>> = serde_json::from_str(value.get()).ok();
        fields.is_some_and(|of| of.only().is_some_and(|(name, _)| ATTRIBUTE_TYPES.contains(&name)))
    };
    !fields.0.is_empty() && fields.0.iter().all(|(_, value)| is_attribute(value))
}

/// Plain JSON that is being written.
struct Plain {
    text: String,
    depth: usize,
}

type Put = fn(&mut Plain, &RawValue) -> anyhow::Result<()>;

impl Plain {
    /// Appends any JSON value, and unwraps MongoDB's Extended JSON.
    fn put(&mut self, value: &RawValue) -> anyhow::Result<()> {
        match value.get().as_bytes().first() {
            Some(b'{') => {
                let fields: Fields<'_> = serde_json::from_str(value.get())?;
                let typed = fields.only().filter(|(name, _)| name.starts_with('$'));
                match typed.map(|(name, value)| extended(name, value)).transpose()?.flatten() {
                    Some(plain) => self.text += &plain,
                    None => self.put_object(&fields, Self::put)?,
                }
            }
            Some(b'[') => self.put_list(value, Self::put)?,
            _ => self.text += value.get(),
        }
        Ok(())
    }

    /// Appends a DynamoDB attribute.
    fn put_attribute(&mut self, value: &RawValue) -> anyhow::Result<()> {
        let fields: Fields<'_> = serde_json::from_str(value.get())?;
        let Some((name, value)) = fields.only() else { bail!("an attribute has no type") };
        match name {
            "S" | "B" | "BOOL" | "SS" | "BS" => self.put(value),
            "NULL" => {
                self.text += "null";
                Ok(())
            }
            "N" => self.put_number(value),
            "NS" => self.put_list(value, Self::put_number),
            "L" => self.put_list(value, Self::put_attribute),
            "M" => self.put_object(&serde_json::from_str(value.get())?, Self::put_attribute),
            _ => bail!("an attribute has the unknown type {name:?}"),
        }
    }

    /// Appends a number that is given as a string.
    fn put_number(&mut self, value: &RawValue) -> anyhow::Result<()> {
        self.text += &number(value)?;
        Ok(())
    }

    fn put_object(&mut self, fields: &Fields<'_>, put: Put) -> anyhow::Result<()> {
        self.go_deeper()?;
        self.text.push('{');
        for (at, (name, value)) in fields.0.iter().enumerate() {
            if at > 0 {
                self.text.push(',');
            }
            self.text += &serde_json::to_string(name)?;
            self.text.push(':');
            put(self, value)?;
        }
        self.text.push('}');
        self.depth -= 1;
        Ok(())
    }

    fn put_list(&mut self, value: &RawValue, put: Put) -> anyhow::Result<()> {
        self.go_deeper()?;
        self.text.push('[');
        for (at, item) in Vec::<&RawValue>::deserialize(value)?.into_iter().enumerate() {
            if at > 0 {
                self.text.push(',');
            }
            put(self, item)?;
        }
        self.text.push(']');
        self.depth -= 1;
        Ok(())
    }

    fn go_deeper(&mut self) -> anyhow::Result<()> {
        self.depth += 1;
        ensure!(self.depth <= MAX_DEPTH, "JSON is nested deeper than {MAX_DEPTH} levels");
        Ok(())
    }
}

/// Converts a value of MongoDB's Extended JSON. Returns `None` for types without a plain equivalent, which stay
/// unchanged.
fn extended(name: &str, value: &RawValue) -> anyhow::Result<Option<String>> {
    let is_text = value.get().starts_with('"');
    Ok(match name {
        "$oid" | "$uuid" | "$symbol" if is_text => Some(value.get().to_owned()),
        "$numberInt" | "$numberLong" | "$numberDouble" | "$numberDecimal" if is_text => {
            Some(number(value).unwrap_or_else(|_| value.get().to_owned()))
        }
        "$date" if is_text => Some(value.get().to_owned()),
        "$date" => Some(date(value)?),
        "$binary" if !is_text => Some(binary(value)?),
        _ => None,
    })
}

/// Unquotes a number that is given as a string, and keeps all its digits.
fn number(value: &RawValue) -> anyhow::Result<String> {
    let text: Cow<'_, str> = serde_json::from_str(value.get())?;
    serde_json::from_str::<serde_json::Number>(&text)
        .with_context(|| format!("{text:?} is not a number"))?;
    Ok(text.trim().to_owned())
}

/// Converts milliseconds since 1970 to an RFC 3339 string.
fn date(value: &RawValue) -> anyhow::Result<String> {
    let fields = serde_json::from_str::<Fields<'_>>(value.get()).ok();
    let long = fields.as_ref().and_then(|fields| fields.get("$numberLong"));
    let ms: i64 = long.map_or_else(|| Ok(value.get().to_owned()), number)?.parse()?;
    let date = DateTime::from_timestamp_millis(ms).filter(|date| (0..=9999).contains(&date.year()));
    let date = date.context("$date is not within the years 0 to 9999")?;
    Ok(format!("\"{}\"", dates::shortest_rfc3339(date)))
}

/// Converts a `$binary` value. This includes UUIDs, which may be keys.
fn binary(value: &RawValue) -> anyhow::Result<String> {
    #[derive(Deserialize)]
    struct Binary<'a> {
        base64: &'a str,
        #[serde(rename = "subType")]
        sub_type: &'a str,
    }
    let Binary { base64, sub_type } = serde_json::from_str(value.get())?;
    let bytes = STANDARD.decode(base64).context("$binary is not base64")?;
    match Uuid::from_slice(&bytes) {
        Ok(uuid) if sub_type.trim_start_matches('0') == "4" => Ok(format!("\"{uuid}\"")),
        _ => Ok(format!("\"{base64}\"")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plain(text: &str) -> String {
        json(serde_json::from_str(text).expect(text)).expect(text)
    }

    #[test]
    fn extended_json_of_mongodb_becomes_plain() {
        for (typed, expected) in [
            (r#"{"$oid":"65a1"}"#, r#""65a1""#),
            (r#"{"$date":"2026-01-02T03:04:05Z"}"#, r#""2026-01-02T03:04:05Z""#),
            (r#"{"$date":{"$numberLong":"1767323045678"}}"#, r#""2026-01-02T03:04:05.678Z""#),
            (r#"{"$numberLong":"9007199254740993"}"#, "9007199254740993"),
            (r#"{"$numberDecimal":"1.500"}"#, "1.500"),
            (r#"{"$numberDouble":"NaN"}"#, r#""NaN""#),
            (r#"{"$binary":{"base64":"AQI=","subType":"00"}}"#, r#""AQI=""#),
            (
                r#"{"$binary":{"base64":"ASNFZ4mrze8BI0VniavN7w==","subType":"04"}}"#,
                r#""01234567-89ab-cdef-0123-456789abcdef""#,
            ),
            (r#"{"$minKey":1}"#, r#"{"$minKey":1}"#),
            (r#"[{"$oid":"1"}, {"a": {"$oid":"2"}}]"#, r#"["1",{"a":"2"}]"#),
        ] {
            assert_eq!(plain(&format!(r#"{{"a": {typed}}}"#)), format!(r#"{{"a":{expected}}}"#));
        }
    }

    #[test]
    fn attributes_of_dynamodb_become_plain() {
        let item = r#"{"s":{"S":"a \"b\""},"n":{"N":"12345678901234567890.5"},"y":{"BOOL":true},"z":{"NULL":true},
            "b":{"B":"AQI="},"m":{"M":{"S":{"S":"x"}}},"l":{"L":[{"N":"1"},{"M":{}}]},"ss":{"SS":["a"]},"ns":{"NS":["1","2"]}}"#;
        let expected = r#"{"s":"a \"b\"","n":12345678901234567890.5,"y":true,"z":null,"b":"AQI=","m":{"S":"x"},"l":[1,{}],"ss":["a"],"ns":[1,2]}"#;
        assert_eq!(plain(item), expected);
        assert_eq!(plain(&format!("{{\"Item\":{item}}}")), expected);
    }

    #[test]
    fn deeply_nested_json_is_rejected() {
        let deep = |depth: usize| format!("{{\"a\":{}{}}}", "[".repeat(depth), "]".repeat(depth));
        let read = |text: &str| json(serde_json::from_str(text).expect("JSON"));
        assert!(read(&deep(MAX_DEPTH - 1)).is_ok());
        assert!(read(&deep(100_000)).is_err());
    }
}
