//! Imports JSON objects as values, with a key built from some of their fields.

use anyhow::{Context as _, bail};
use serde_json::value::RawValue;

use super::fields::Fields;
use super::{bare_words, plain};
use crate::keying::Keying;
use crate::place::Place;
use crate::reading::FoundEntry;
use crate::short;
use starling_admin::errors::WrongUsage;

/// The entry of an object.
pub(super) fn entry(text: &[u8], keying: &Keying, place: Place) -> anyhow::Result<FoundEntry> {
    let object: &RawValue = serde_json::from_slice(text)
        .map_err(|error| anyhow::anyhow!(bare_words::describe(text, &error)))?;
    let json = plain::json(object)?;
    let fields: Fields<'_> = serde_json::from_str(&json).context("it is not a JSON object")?;
    let parts =
        keying.fields.iter().map(|key| text_of(&fields, key)).collect::<anyhow::Result<_>>()?;
    let is_set = |name: &&str| fields.get(name).is_some_and(|value| value.get() != "null");
    let expiry = keying.expires.as_deref().filter(is_set).map(|name| text_of(&fields, name));
    keying.entry(parts, &expiry.transpose()?.unwrap_or_default(), json, place)
}

/// The text of a field that is a string or a number.
fn text_of(fields: &Fields<'_>, key: &str) -> anyhow::Result<String> {
    let Some(value) = fields.get(key) else { return Err(without_key(fields, key).into()) };
    Ok(match value.get().as_bytes() {
        [b'"', ..] => serde_json::from_str(value.get())?,
        [b'-' | b'0'..=b'9', ..] => value.get().to_owned(),
        _ => bail!("the field {key:?} is {}, not a string or a number", short(value.get())),
    })
}

fn without_key(fields: &Fields<'_>, key: &str) -> WrongUsage {
    let mut message = format!("there is no field {key:?}; there are {}", fields.names());
    let is_list = |value: &RawValue| value.get().starts_with('[') && value.get().contains('{');
    // Many programs wrap their list of results in an object.
    if let Some((name, _)) = fields.0.iter().find(|(_, value)| is_list(value)) {
        message +=
            &format!(". If the objects are in {name}, take them out first: jq -c '.{name}[]'");
    }
    WrongUsage(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str, key: &str) -> Result<(String, String), String> {
        let keys: Vec<String> = key.split('+').map(str::to_owned).collect();
        let keying =
            Keying::of(&crate::About { keys: &keys, ..Default::default() }).expect("valid");
        let entry =
            entry(text.as_bytes(), &keying, Place::Line(1)).map_err(|it| it.to_string())?.entry;
        Ok((entry.key.unwrap_or_default(), entry.json.unwrap_or_default()))
    }

    #[test]
    fn an_object_is_stored_under_the_key_that_it_has() {
        let numbers = r#"{"id": 12345678901234567890, "b": 1.50, "a": "\u00e9"}"#;
        for (text, field, key, stored) in [
            (
                numbers,
                "id",
                "12345678901234567890",
                r#"{"id":12345678901234567890,"b":1.50,"a":"\u00e9"}"#,
            ),
            (r#"{"id":"a\"b"}"#, "id", "a\"b", r#"{"id":"a\"b"}"#),
            (
                r#"{"_id":{"$oid":"65a1b2c3d4e5f60718293a4b"},"n":{"$numberLong":"5"}}"#,
                "_id",
                "65a1b2c3d4e5f60718293a4b",
                r#"{"_id":"65a1b2c3d4e5f60718293a4b","n":5}"#,
            ),
            (
                r#"{"Item":{"pk":{"S":"user#1"},"age":{"N":"36"}}}"#,
                "pk",
                "user#1",
                r#"{"pk":"user#1","age":36}"#,
            ),
            (r#"{"pk":"user#1","sk":7}"#, "pk+sk", "user#1/7", r#"{"pk":"user#1","sk":7}"#),
        ] {
            assert_eq!(read(text, field), Ok((key.into(), stored.into())), "{text}");
        }
    }

    #[test]
    fn an_object_without_a_usable_key_is_rejected_with_a_remedy() {
        for (text, why) in [
            (r#"{"ID":1,"name":""}"#, "there is no field \"id\"; there are ID, name"),
            (r#"{"id":null}"#, "the field \"id\" is null, not a string or a number"),
            (r#"{"id":{"a":1}}"#, "the field \"id\" is {\"a\":1}, not a string or a number"),
            (
                r#"{"Items":[{"id":{"S":"a"}}],"Count":1}"#,
                "there is no field \"id\"; there are Items, Count. If the objects are in Items, take them out first: \
                 jq -c '.Items[]'",
            ),
            (r#"{"id":1,}"#, "it is not a JSON object: key must be a string at column 9"),
        ] {
            assert_eq!(read(text, "id"), Err(why.into()), "{text}");
        }
    }
}
