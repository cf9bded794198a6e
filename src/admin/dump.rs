//! The lines of an export file. Most hold a key with its value or siblings. An occasional *mark* line holds the cursor
//! from which an interrupted export can resume.

use std::collections::BTreeMap;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use chrono::{DateTime, Utc};
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;

use starling_api::keys::KeyView;
use starling_types::Key;
use starling_types::dates;

/// One line: a key with all that is stored under it, or a mark.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Entry {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// In place of `key`, in base64url.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_encoding: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub meta: BTreeMap<String, String>,
    /// When the value was written. Restores and imports keep this date.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub modified: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<String>,
    /// In base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The value as text, in human-readable files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The value as JSON, in human-readable files.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(serialize_with = "write_json", deserialize_with = "read_json")]
    pub json: Option<String>,
    /// The siblings, in place of a value; one without a value is a deletion.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub versions: Vec<Entry>,
    /// Makes the line a mark: all earlier lines are complete, and the export resumes from this cursor. `null` marks the
    /// last line.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "read_present")]
    pub next: Option<Option<String>>,
}

/// Reads a field as `Some` even if it is `null`, to distinguish it from an absent one.
fn read_present<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Option<String>>, D::Error> {
    Option::deserialize(from).map(Some)
}

/// Reads JSON verbatim. `null` counts as a value.
fn read_json<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    Box::<RawValue>::deserialize(from).map(|json| Some(json.get().to_owned()))
}

fn write_json<S: Serializer>(json: &Option<String>, to: S) -> Result<S::Ok, S::Error> {
    let json = json.as_deref().map(serde_json::from_str::<&RawValue>).transpose();
    json.map_err(S::Error::custom)?.serialize(to)
}

impl TryFrom<KeyView> for Entry {
    type Error = anyhow::Error;

    fn try_from(view: KeyView) -> anyhow::Result<Self> {
        let versions = view.versions.into_iter().flatten().map(|version| Self {
            content_type: version.content_type,
            content_encoding: version.content_encoding,
            meta: version.meta,
            modified: Some(version.written.unwrap_or(version.modified)),
            expires: version.expires,
            value: version.value,
            ..Self::default()
        });
        let entry = Self {
            key: view.key,
            key64: view.key64,
            content_type: view.content_type,
            content_encoding: view.content_encoding,
            meta: view.meta,
            modified: Some(view.written.unwrap_or(view.modified)),
            // Siblings have dates of their own.
            expires: view.expires.filter(|_| view.siblings == 1),
            value: view.value,
            versions: versions.collect(),
            ..Self::default()
        };
        anyhow::ensure!(
            entry.value.is_some() || !entry.versions.is_empty(),
            "the response has a key without a value"
        );
        Ok(entry)
    }
}

impl Entry {
    /// Validates an entry for import.
    pub fn check(&self) -> anyhow::Result<()> {
        self.name()?;
        let has_value = self.has_value();
        if self.versions.is_empty() {
            // Only siblings can be deletions. A misspelt or forgotten value must not delete the key.
            anyhow::ensure!(has_value, "it needs value, text, json or versions");
        } else {
            anyhow::ensure!(!has_value, "it has both versions and a value");
        }
        for version in self.all_versions() {
            version.body()?;
            version.left_ms(DateTime::UNIX_EPOCH)?;
        }
        Ok(())
    }

    /// The key's siblings, or its single value.
    pub fn all_versions(&self) -> &[Self] {
        if self.versions.is_empty() { std::slice::from_ref(self) } else { &self.versions }
    }

    /// Whether `starling export` wrote the entry. Unlike hand-written entries, exported ones have `modified` on every
    /// version.
    pub fn is_exported(&self) -> bool {
        self.all_versions().iter().all(|version| version.modified.is_some())
    }

    /// The entry's key.
    pub fn name(&self) -> anyhow::Result<Key> {
        let bytes = match (&self.key, &self.key64) {
            (Some(key), None) => key.clone().into_bytes(),
            (None, Some(key)) => URL_SAFE_NO_PAD.decode(key).context("key64 is not base64url")?,
            _ => anyhow::bail!("it needs either key or key64"),
        };
        Ok(Key::new(bytes)?)
    }

    /// The remaining lifetime in milliseconds; 0 if expired, `None` if the entry never expires.
    pub fn left_ms(&self, now: DateTime<Utc>) -> anyhow::Result<Option<u64>> {
        let Some(expires) = &self.expires else { return Ok(None) };
        let expires = dates::parse(expires).context("expires is not an RFC 3339 date")?;
        Ok(Some(u64::try_from((expires - now).num_milliseconds()).unwrap_or_default()))
    }

    /// False for a deletion.
    pub fn has_value(&self) -> bool {
        self.value.is_some() || self.text().is_some()
    }

    /// The value, if it is given as text or JSON.
    pub fn text(&self) -> Option<&str> {
        self.text.as_deref().or(self.json.as_deref())
    }

    /// The value's media type, with the same defaults as in a batch.
    pub fn type_of_value(&self) -> Option<&str> {
        let usual = match (&self.text, &self.json) {
            (Some(_), _) => Some("text/plain; charset=utf-8"),
            (None, Some(_)) => Some("application/json"),
            (None, None) => None,
        };
        self.content_type.as_deref().or(usual)
    }

    /// The value's bytes; `None` for a deletion.
    pub fn body(&self) -> anyhow::Result<Option<Vec<u8>>> {
        let forms = [self.value.is_some(), self.text.is_some(), self.json.is_some()];
        let forms = forms.into_iter().filter(|is_there| *is_there).count();
        anyhow::ensure!(forms <= 1, "it has more than one of value, text and json");
        match &self.value {
            Some(value) => match STANDARD.decode(value) {
                Ok(value) => Ok(Some(value)),
                Err(_) => anyhow::bail!(
                    "value is not standard base64 (A-Z, a-z, 0-9, + and /, padded with =); \
                     text takes a value as it is"
                ),
            },
            None => Ok(self.text().map(|text| text.as_bytes().to_vec())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Entry {
        serde_json::from_str(line).expect(line)
    }

    #[test]
    fn marks_and_keys_are_distinguished_and_round_trip() {
        for (line, next) in [
            (r#"{"next":null}"#, Some(None)),
            (r#"{"next":"abc"}"#, Some(Some("abc".to_owned()))),
            (r#"{"key":"next","value":"YWI="}"#, None),
        ] {
            let entry = read(line);
            assert_eq!(entry.next, next, "{line}");
            assert_eq!(serde_json::to_string(&entry).expect("it encodes"), line);
        }
        let entry = read(r#"{"key64":"_w","text":"ab"}"#);
        assert_eq!(entry.name().expect("a key").as_bytes(), b"\xff");
        assert_eq!(entry.body().expect("a text"), Some(b"ab".to_vec()));
    }

    #[test]
    fn a_value_has_the_type_that_a_batch_would_give_it() {
        for (value, body, of_type) in [
            (r#""text":"a""#, "a", Some("text/plain; charset=utf-8")),
            (r#""text":"a","content_type":"text/html""#, "a", Some("text/html")),
            (r#""json":{"n": 1.50}"#, "{\"n\": 1.50}", Some("application/json")),
            (r#""json":null"#, "null", Some("application/json")),
            (r#""value":"YQ==""#, "a", None),
        ] {
            let entry = read(&format!("{{\"key\":\"k\",{value}}}"));
            assert_eq!(entry.body().expect(value), Some(body.into()), "{value}");
            assert_eq!(entry.type_of_value(), of_type, "{value}");
        }
    }

    #[test]
    fn an_expired_entry_has_no_time_left() {
        let now = DateTime::from_timestamp_secs(784_111_777).expect("in range");
        for (expires, left_ms) in [
            (r#""1994-11-06T08:49:38.500Z""#, Some(1_500)),
            (r#""1994-11-06T08:49:36.000Z""#, Some(0)),
            ("null", None),
        ] {
            let entry = read(&format!(r#"{{"key":"a","value":"","expires":{expires}}}"#));
            assert_eq!(entry.left_ms(now).expect("a date"), left_ms, "{expires}");
        }
    }

    #[test]
    fn incomplete_and_invalid_entries_are_rejected() {
        for wrong in [r#"{"value":""}"#, r#"{"key":"","value":""}"#, r#"{"key64":"%","value":""}"#]
        {
            assert!(read(wrong).name().is_err(), "{wrong}");
        }
        for (wrong, why) in [
            (r#"{"key":"a"}"#, "it needs value, text, json or versions"),
            (r#"{"key":"a","value":null}"#, "it needs value, text, json or versions"),
            (r#"{"key":"a","versions":[]}"#, "it needs value, text, json or versions"),
            (r#"{"key":"a","text":"","json":1}"#, "more than one of value, text and json"),
            (r#"{"key":"a","text":"","versions":[{"text":"b"}]}"#, "both versions and a value"),
            (r#"{"key":"a","value":"_w=="}"#, "value is not standard base64"),
            (r#"{"key":"a","versions":[{"value":"%"}]}"#, "value is not standard base64"),
            (r#"{"key":"a","text":"","expires":"soon"}"#, "expires is not an RFC 3339 date"),
        ] {
            let error = read(wrong).check().expect_err(wrong).to_string();
            assert!(error.contains(why), "{wrong}: {error}");
        }
        let siblings =
            r#"{"key":"a","versions":[{"value":""},{"modified":"2026-12-19T10:00:00Z"}]}"#;
        assert!(read(siblings).check().is_ok(), "one of them is a deletion");
        assert!(serde_json::from_str::<Entry>(r#"{"key":"a","valu":""}"#).is_err());
    }
}
