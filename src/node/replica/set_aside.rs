//! Saves this node's values of a bucket that was set up without it, before they are removed (correctness, section 10,
//! rule 8). The file has the format of `starling export`.

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use serde_json::{Map, Value as Json, json};

use crate::replica::Replica;
use crate::replica::hints::Hint;
use crate::replica::holdings::{PAGE, resumed};
use crate::view::rfc3339;
use starling_protocol::causality::{Liveness, Record, Resolve, Shown, Version};
use starling_storage::Space;
use starling_storage::schema::{parse_hint_key, parse_record_key};
use starling_types::{Bucket, Key, Order};

/// Tells `starling import` that the file is complete.
const LAST_LINE: &[u8] = b"{\"next\":null}\n";

impl Replica {
    /// Writes the bucket's values, from records and from hints, into a file and raises an alarm. Does neither if there
    /// are no values.
    pub async fn set_aside(&self, bucket: &Bucket) -> anyhow::Result<()> {
        let name = format!("set-aside-{bucket}-{}.ndjson", self.runtime.opened.boot.this.number);
        let file = self.runtime.settings.data_dir.join(&name);
        let append = async |lines: Bytes| {
            let appended = self.disk.store.append_to_file(&name, lines).await;
            appended.with_context(|| format!("can't write {}", file.display()))
        };
        let mut count = 0;
        for (space, mut left) in [
            (Space::Hints, self.hint_ranges_of(bucket).await?),
            (Space::Records, self.ranges_of(bucket).await?),
        ] {
            while !left.is_empty() {
                let page =
                    self.disk.store.walk(space, left.clone(), Order::Ascending, PAGE).await?;
                let records = page.entries.into_iter().filter_map(|it| record_of(space, it));
                let now_ms = self.runtime.shared_ms();
                let lines: Vec<String> =
                    records.filter_map(|(key, record)| line_of(&key, &record.at(now_ms))).collect();
                if !lines.is_empty() {
                    count += lines.len();
                    append(lines.concat().into()).await?;
                }
                left = page.next.map_or_else(Vec::new, |next| resumed(left, next));
            }
        }
        if count > 0 {
            append(Bytes::from_static(LAST_LINE)).await?;
            self.runtime.metrics.alarm("keys-set-aside");
            tracing::error!(
                keys = count,
                "bucket {bucket} was set up with --accept-loss while this node had keys of it. To keep them, run \
                 `starling import {bucket} {} --only-missing`",
                file.display()
            );
        }
        Ok(())
    }
}

/// The record in a stored entry. `None` if it is damaged, or is a hint that only refers to this node's own record.
fn record_of(space: Space, (key, value): (Bytes, Bytes)) -> Option<(Key, Record)> {
    let (path, stored) = match space {
        Space::Hints => (parse_hint_key(&key).ok()?.2, Hint::decode(&value).ok()?.record?),
        _ => (parse_record_key(&key).ok()?.1, value),
    };
    Some((path.key, Record::from_stored_bytes(stored).ok()?))
}

/// A key's line. `None` if the key has no value.
fn line_of(key: &Key, record: &Record) -> Option<String> {
    let mut line = match record.shown(Resolve::Siblings) {
        Shown::Nothing { .. } => return None,
        Shown::One(version) => describe(&version),
        Shown::Siblings(versions) => {
            json!({"versions": Json::from_iter(versions.iter().map(describe))})
        }
    };
    match str::from_utf8(key.as_bytes()) {
        Ok(text) => line["key"] = text.into(),
        Err(_) => line["key64"] = URL_SAFE_NO_PAD.encode(key.as_bytes()).into(),
    }
    Some(format!("{line}\n"))
}

fn describe(version: &Version) -> Json {
    let modified = rfc3339(version.stamp().wall_ms());
    let Some(value) = version.value() else { return json!({"modified": modified}) };
    let meta = value.shown_meta().map(|(name, text)| (name.to_string(), text.as_str().into()));
    json!({
        "content_type": value.content_type.as_ref().map(|it| it.as_str()),
        "content_encoding": value.content_encoding.as_ref().map(|it| it.as_str()),
        "meta": meta.collect::<Map<String, Json>>(),
        "modified": value.written().map_or(modified, ToString::to_string),
        "expires": version.expires_ms().map(rfc3339),
        "value": STANDARD.encode(&value.body),
    })
}
