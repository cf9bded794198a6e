//! The JSON of listed keys.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Serialize;

use crate::message::answer::Payload;
use crate::message::late::LateJson;
use crate::routes::kv::describe;
use starling_api::keys::{KeyView, KeysView};
use starling_api::siblings::Sibling;
use starling_node::operation::{ListAnswer, ListedKey};
use starling_protocol::causality::{Shown, Version};
use starling_types::dates;

/// A page as one document.
pub(crate) fn page(page: &ListAnswer, with_values: bool, hint: Option<String>) -> Payload {
    let mut json = LateJson::default();
    // Assemble the object by hand. `put_with_list` requires the array to be the last field, but `keys` is the first.
    json.put_text("{\"keys\":[");
    for (index, key) in page.keys.iter().enumerate() {
        json.put_text(if index == 0 { "" } else { "," });
        put_key(&mut json, key, with_values);
    }
    let rest = KeysView { keys: Vec::new(), sorted: page.is_sorted, next: page.next.clone(), hint };
    let rest = serde_json::to_string(&rest).expect("it has string keys only");
    json.put_text(rest.strip_prefix("{\"keys\":[").expect("the keys are its first field"));
    json.into_payload()
}

/// A page with one key per line.
pub(crate) fn lines(page: &ListAnswer, with_values: bool) -> Payload {
    let mut json = LateJson::default();
    for key in &page.keys {
        put_key(&mut json, key, with_values);
        json.put_text("\n");
    }
    json.into_payload()
}

fn put_key(json: &mut LateJson, key: &ListedKey, with_values: bool) {
    put_key_as(json, key, with_values, |view| view);
}

/// Appends a key's JSON. `wrap` may embed the key's view in a larger object. The view's fields must come last there,
/// because the value is spliced in at the end.
pub(crate) fn put_key_as<T: Serialize>(
    json: &mut LateJson,
    key: &ListedKey,
    with_values: bool,
    wrap: impl Fn(KeyView) -> T,
) {
    let view = view_of(key);
    match &key.shown {
        Shown::One(version) if with_values => match version.value() {
            Some(value) => {
                let view = KeyView { value: Some(String::new()), ..view };
                json.put_with_value(&wrap(view), &value.body);
            }
            None => json.put(&wrap(view)),
        },
        Shown::One(_) | Shown::Nothing { .. } => json.put(&wrap(view)),
        Shown::Siblings(versions) => {
            let view = KeyView { versions: Some(Vec::new()), ..view };
            json.put_with_list(&wrap(view), versions, |json, version| {
                put_version(json, version, with_values);
            });
        }
    }
}

/// Appends a version in the format of a 300 response.
fn put_version(json: &mut LateJson, version: &Version, with_values: bool) {
    let about = describe(version);
    match version.value().filter(|_| with_values) {
        Some(value) => json.put_with_value(&about, &value.body),
        None if with_values => json.put(&about),
        None => {
            let about = serde_json::to_string(&Sibling { value: None, ..about });
            let about = about.expect("it has string keys only");
            json.put_text(
                about.strip_suffix(",\"value\":null}").expect("the value is its last field"),
            );
            json.put_text("}");
        }
    }
}

/// A key's view without its versions and values.
fn view_of(listed: &ListedKey) -> KeyView {
    let versions = listed.shown.versions();
    let only = match versions {
        [only] => Some(only),
        _ => None,
    };
    let bytes = only.and_then(Version::value).map(|value| value.body.len() as u64);
    let bytes = only.and_then(|version| listed.lengths.of(version.dot())).or(bytes);
    let about = only.map(describe);
    let text = std::str::from_utf8(listed.key.as_bytes()).ok();
    let newest = versions.iter().map(|version| version.stamp().wall_ms()).max();
    let form = if only.is_some() { "" } else { ".j" };
    KeyView {
        key: text.map(str::to_owned),
        key64: text.is_none().then(|| URL_SAFE_NO_PAD.encode(listed.key.as_bytes())),
        version: only.map(|version| version.dot().to_string()),
        etag: format!("\"{}{form}\"", listed.set),
        context: listed.context.clone(),
        siblings: versions.len(),
        modified: dates::rfc3339(newest.unwrap_or_default()),
        written: about.as_ref().and_then(|about| about.written.clone()),
        expires: listed.expires_ms.map(dates::rfc3339),
        bytes,
        content_type: about.as_ref().and_then(|about| about.content_type.clone()),
        content_encoding: about.as_ref().and_then(|about| about.content_encoding.clone()),
        meta: about.map_or_else(BTreeMap::new, |about| about.meta),
        revision: listed.revision,
        versions: None,
        value: None,
    }
}
