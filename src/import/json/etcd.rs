//! Imports the output of `etcdctl get --write-out json`.

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::place::Place;
use crate::reading::FoundEntry;
use starling_admin::dump::Entry;

#[derive(Debug, Deserialize)]
pub(super) struct EtcdResponse {
    #[serde(rename = "header")]
    _header: EtcdHeader,
    /// Missing if there are no keys.
    #[serde(default)]
    kvs: Vec<EtcdKey>,
    /// How many keys the range has.
    #[serde(default)]
    count: usize,
}

#[derive(Debug, Deserialize)]
struct EtcdHeader {
    #[serde(rename = "raft_term")]
    _raft_term: IgnoredAny,
}

/// The key and the value are in base64.
#[derive(Debug, Deserialize)]
pub(super) struct EtcdKey {
    key: String,
    /// Missing if it is empty.
    #[serde(default)]
    value: String,
    #[serde(rename = "mod_revision")]
    _mod_revision: IgnoredAny,
}

impl EtcdResponse {
    /// The entries of a response that begins at `place`. Only the last of several pages has to end the range.
    pub(super) fn entries(self, place: Place, is_last: bool) -> anyhow::Result<Vec<FoundEntry>> {
        ensure!(
            !is_last || self.count <= self.kvs.len(),
            "the file lacks {} keys: run etcdctl without --limit and --count-only. To import this part, use the lines of jq -c '.kvs[]'",
            self.count - self.kvs.len()
        );
        // Importing such a list would replace all values with empty ones.
        ensure!(
            self.kvs.is_empty() || self.kvs.iter().any(|key| !key.value.is_empty()),
            "no key has a value: run etcdctl without --keys-only. If the values are empty, import the lines of jq -c '.kvs[]'"
        );
        let line = match place {
            Place::Line(line) | Place::Object { line, .. } => line,
            Place::Row(_) | Place::Key(_) => 1,
        };
        let found = |(number, key): (u64, EtcdKey)| {
            let place = Place::Object { number, line };
            let entry = key.entry().with_context(|| place.to_string())?;
            Ok(FoundEntry { place, ..FoundEntry::of_backup(entry, number) })
        };
        (1..).zip(self.kvs).map(found).collect()
    }
}

impl EtcdKey {
    pub(super) fn entry(self) -> anyhow::Result<Entry> {
        let key =
            STANDARD.decode(&self.key).context("the key is not base64, as etcdctl writes it")?;
        let entry = Entry { value: Some(self.value), ..Entry::default() };
        Ok(match String::from_utf8(key) {
            Ok(key) => Entry { key: Some(key), ..entry },
            Err(binary) => {
                Entry { key64: Some(URL_SAFE_NO_PAD.encode(binary.as_bytes())), ..entry }
            }
        })
    }
}
