//! Saves this node's values of a bucket that was set up without it, before they are removed (correctness, section 10,
//! rule 8). The file has the format of `starling export`.

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use serde_json::{Map, Value as Json, json};

use crate::layout::Layout;
use crate::replica::Replica;
use crate::replica::hints::Hint;
use crate::replica::holdings::{PAGE, resumed};
use starling_protocol::causality::{Liveness, Record, Resolve, Shown, Version};
use starling_storage::schema::{parse_hint_key, parse_record_key};
use starling_storage::{FilePart, Space};
use starling_types::dates;
use starling_types::shell;
use starling_types::{Bucket, Key, Order};

/// Tells `starling import` that the file is complete.
const LAST_LINE: &[u8] = b"{\"next\":null}\n";

const NAME_PREFIX: &str = "set-aside-";
const NAME_SUFFIX: &str = ".ndjson";

impl Replica {
    /// Writes the bucket's values, from records and from hints, into a file. Writes no file if there are none, or if this
    /// directory has missed a real drop of the bucket.
    pub(crate) async fn set_aside(&self, layout: &Layout, bucket: &Bucket) -> anyhow::Result<()> {
        let features = &layout.state.features;
        let Some(past) = features.unasked_since(bucket, self.last_drop()) else { return Ok(()) };
        let settings = &self.runtime.settings;
        let store = &self.disk.store;
        let number = features.drops().last_of(bucket).unwrap_or_default();
        let name = format!("{NAME_PREFIX}{bucket}-{}-{number}{NAME_SUFFIX}", settings.id);
        // An earlier start has written the file, and may have removed some of the records since.
        if store.file_names().await?.contains(&name) {
            return Ok(());
        }
        let write = async |part: FilePart| {
            let file = settings.data_dir.join(&name);
            store.write_file(&name, part).await.with_context(|| {
                format!(
                    "its keys can't be saved in {}; make room there, and start again",
                    file.display()
                )
            })
        };
        // Leave versions out only if the bucket hid them both here and at its set-up. Either state may be too new.
        let own = self.runtime.opened.state.as_ref().and_then(|it| it.buckets.get(bucket)?.resolve);
        let resolve =
            match [own, past.resolve].map(|it| it.unwrap_or(settings.bucket(bucket).resolve)) {
                [Resolve::Lww, Resolve::Lww] => Resolve::Lww,
                _ => Resolve::Siblings,
            };
        let mut is_first = true;
        for (space, mut left) in [
            (Space::Hints, self.hint_ranges_of(bucket).await?),
            (Space::Records, self.ranges_of(bucket).await?),
        ] {
            while !left.is_empty() {
                let page = store.walk(space, left.clone(), Order::Ascending, PAGE).await?;
                let records = page.entries.into_iter().filter_map(|it| record_of(space, it));
                let now_ms = self.runtime.shared_ms();
                let lines: String = records
                    .filter_map(|(key, record)| line_of(&key, record.at(now_ms).shown(resolve)))
                    .collect();
                if !lines.is_empty() {
                    let is_first = std::mem::take(&mut is_first);
                    write(FilePart { bytes: lines.into(), is_first, is_last: false }).await?;
                }
                left = page.next.map_or_else(Vec::new, |next| resumed(left, next));
            }
        }
        if !is_first {
            write(FilePart { bytes: Bytes::from_static(LAST_LINE), is_first, is_last: true })
                .await?;
        }
        Ok(())
    }

    /// Raises an alarm for each file of [`Self::set_aside`] that no operator has removed yet.
    pub(crate) async fn report_set_aside(&self) {
        let names = self.disk.store.file_names().await.unwrap_or_default();
        for name in
            names.iter().filter(|it| it.starts_with(NAME_PREFIX) && it.ends_with(NAME_SUFFIX))
        {
            self.runtime.metrics.alarm("keys-set-aside");
            tracing::error!(
                "a bucket was set up with --accept-loss while this node had keys of it. `starling import NEW-BUCKET {}` \
                 puts them into a bucket of their own. Then delete the file",
                shell::quote(self.runtime.settings.data_dir.join(name))
            );
        }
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
fn line_of(key: &Key, shown: Shown) -> Option<String> {
    let mut line = match shown {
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
    let modified = dates::short_rfc3339(version.stamp().wall_ms());
    let Some(value) = version.value() else { return json!({"modified": modified}) };
    let meta = value.shown_meta().map(|(name, text)| (name.to_string(), text.as_str().into()));
    json!({
        "content_type": value.content_type.as_ref().map(|it| it.as_str()),
        "content_encoding": value.content_encoding.as_ref().map(|it| it.as_str()),
        "meta": meta.collect::<Map<String, Json>>(),
        "modified": value.written().map_or(modified, ToString::to_string),
        "expires": version.expires_ms().map(dates::short_rfc3339),
        "value": STANDARD.encode(&value.body),
    })
}
