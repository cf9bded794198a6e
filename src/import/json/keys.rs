//! Imports objects that describe a key and its value: lines of `starling export`, hand-written lines, the output of
//! `consul kv export`, and single keys of etcd.

use std::collections::BTreeMap;

use anyhow::{anyhow, ensure};
use serde::Deserialize;

use super::bare_words;
use super::etcd::EtcdKey;
use super::fields::Fields;
use starling_admin::dump::Entry;
use starling_admin::errors::WrongUsage;

/// A key as Consul exports it. Its HTTP API writes the same fields with capital letters, and more of them.
#[derive(Debug, Deserialize)]
struct ConsulKey {
    #[serde(alias = "Key")]
    key: String,
    /// An opaque number that Consul stores for applications.
    #[serde(alias = "Flags")]
    flags: u64,
    /// In base64; `null` if it is empty.
    #[serde(alias = "Value")]
    value: Option<String>,
}

impl From<ConsulKey> for Entry {
    fn from(of: ConsulKey) -> Self {
        let flags = (of.flags != 0).then(|| ("flags".to_owned(), of.flags.to_string()));
        Self {
            key: Some(of.key),
            value: Some(of.value.unwrap_or_default()),
            meta: flags.into_iter().collect::<BTreeMap<_, _>>(),
            ..Self::default()
        }
    }
}

/// Texts such as `1234` and `true` are valid base64 too, and would be stored as other bytes.
fn refuse_plain_value(entry: &Entry) -> anyhow::Result<()> {
    if entry.value.is_none() || entry.content_type.is_some() || entry.is_exported() {
        return Ok(());
    }
    ensure!(
        entry.body()?.is_none_or(|body| str::from_utf8(&body).is_ok()),
        "its `value` is read as base64, which gives no text. Add `content_type` if that is meant, rename the field to \
         `text`, or store the whole objects with --key key"
    );
    Ok(())
}

/// The entry that an object describes.
pub(super) fn entry(text: &[u8]) -> anyhow::Result<Entry> {
    let error = match serde_json::from_slice::<Entry>(text) {
        Ok(entry) => return refuse_plain_value(&entry).map(|()| entry),
        Err(error) => error,
    };
    if let Ok(key) = serde_json::from_slice::<ConsulKey>(text) {
        return Ok(key.into());
    }
    if let Ok(key) = serde_json::from_slice::<EtcdKey>(text) {
        return key.entry();
    }
    // Each object is parsed separately, so the parser's line number is not the file's.
    let why = error.to_string().replace(" at line 1 column ", " at column ");
    let fields = serde_json::from_slice::<Fields<'_>>(text)
        .map_err(|error| anyhow!(bare_words::describe(text, &error)))?;
    if ["key", "key64", "next"].iter().any(|name| fields.get(name).is_some()) {
        return Err(anyhow!("it is not a line of an export: {why}"));
    }
    let names = fields.names();
    let message = format!("name the field with the keys: --key FIELD; there are {names}");
    Err(WrongUsage(message).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_of_consul_is_read_with_its_flags() {
        let exported = r#"{"key": "web/port", "flags": 42, "value": "ODA4MA=="}"#;
        let entry = entry(exported.as_bytes()).expect("a key");
        assert_eq!(entry.body().expect("base64"), Some(b"8080".to_vec()));
        assert_eq!(entry.meta["flags"], "42");
        let listed = r#"{"LockIndex":0,"Key":"web/","Flags":0,"Value":null,"CreateIndex":7}"#;
        let entry = super::entry(listed.as_bytes()).expect("a key");
        assert_eq!((entry.key.as_deref(), entry.value.as_deref()), (Some("web/"), Some("")));
        assert!(entry.meta.is_empty());
    }

    #[test]
    fn other_objects_need_the_name_of_the_field_with_the_keys() {
        for (text, why) in [
            (
                r#"{"id":1,"name":"Ada"}"#,
                "name the field with the keys: --key FIELD; there are id, name",
            ),
            (r#"{"key":"a","valu":""}"#, "it is not a line of an export: unknown field `valu`"),
            (r#"{"key":"a",}"#, "it is not a JSON object: trailing comma at column 12"),
        ] {
            let error = entry(text.as_bytes()).expect_err(text).to_string();
            assert!(error.starts_with(why), "{error}");
        }
    }
}
