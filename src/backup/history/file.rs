//! The content of a history's file: a format byte and one Zstandard frame.
//!
//! The frame has a key and a state for each change, and then the head. Each of them follows its length in four bytes.
//! States and the head are JSON. The state of a deleted key is a string: its context, which tells two deletions apart.

use anyhow::{Context as _, ensure};
use bytes::{Buf as _, BufMut as _, Bytes};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use starling_admin::dump::Entry;
use starling_api::keys::KeyView;

const FORMAT: u8 = 1;

/// A file ends once its changes have this size.
const FULL_BYTES: usize = 8 << 20;

const COMPRESSION_LEVEL: i32 = 1;

/// A longer time without a mark is a gap, unless nothing has changed.
pub const GAP_MS: u64 = 10_000;

/// A moment that can be restored. Its state has all writes that were acknowledged before `begun_ms`, and none that began
/// after `ended_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    pub begun_ms: u64,
    pub ended_ms: u64,
    /// Set in exact buckets.
    pub revision: Option<u64>,
    /// Equal in all marks between two changes: the `ended_ms` of the first one.
    pub state_id: u64,
}

impl Mark {
    pub const fn new(begun_ms: u64, ended_ms: u64, revision: Option<u64>) -> Self {
        Self { begun_ms, ended_ms, revision, state_id: ended_ms }
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct FileHead {
    /// Each mark follows the number of the file's changes that precede it.
    pub marks: Vec<(usize, Mark)>,
    /// The bucket's properties at these marks, as the API shows them.
    pub properties: Value,
    /// The cluster's default for `n`.
    pub default_n: u8,
    /// The position after the file's changes.
    pub position: Option<String>,
    /// The latest mark since the last reset, also if it is in an earlier file.
    pub last_mark: Option<Mark>,
    /// Whether keys or properties have changed since that mark.
    pub has_changed: bool,
}

/// The state of a key that has a value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyState {
    pub etag: String,
    pub entry: Entry,
}

impl TryFrom<KeyView> for KeyState {
    type Error = anyhow::Error;

    fn try_from(mut view: KeyView) -> anyhow::Result<Self> {
        Ok(Self { etag: std::mem::take(&mut view.etag), entry: view.try_into()? })
    }
}

impl KeyState {
    /// `None` for a deleted key.
    pub fn decode(stored: &[u8]) -> anyhow::Result<Option<Self>> {
        let state = has_value(stored).then(|| serde_json::from_slice(stored));
        state.transpose().context("a state in the history can't be read")
    }
}

/// Whether an encoded state has a value. An empty one stands for a key that the history lacks.
pub fn has_value(state: &[u8]) -> bool {
    state.first().is_some_and(|first| *first != b'"')
}

/// A key and its encoded state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub key: Bytes,
    pub state: Bytes,
}

/// Collects the changes of one file.
#[derive(Debug, Default)]
pub struct FileBuilder {
    plain: Vec<u8>,
    pub changes: usize,
}

impl FileBuilder {
    pub fn push(&mut self, change: &Change) {
        self.put(&change.key);
        self.put(&change.state);
        self.changes += 1;
    }

    fn put(&mut self, field: &[u8]) {
        self.plain.put_u32(u32::try_from(field.len()).expect("no node sends 4 GiB for one key"));
        self.plain.put_slice(field);
    }

    pub const fn bytes(&self) -> usize {
        self.plain.len()
    }

    pub const fn is_full(&self) -> bool {
        self.bytes() >= FULL_BYTES
    }

    /// Returns the file's content, and empties the builder.
    pub fn finish(&mut self, head: &FileHead) -> Bytes {
        self.put(&serde_json::to_vec(head).expect("the keys of its maps are texts"));
        let plain = std::mem::take(self).plain;
        let mut content = vec![0; 1 + zstd_safe::compress_bound(plain.len())];
        content[0] = FORMAT;
        let length = zstd_safe::compress(&mut content[1..], &plain, COMPRESSION_LEVEL);
        content.truncate(1 + length.expect("the buffer is large enough"));
        content.into_boxed_slice().into()
    }
}

#[derive(Debug)]
pub struct HistoryFile {
    pub head: FileHead,
    pub changes: Vec<Change>,
}

impl HistoryFile {
    /// Decodes a file whose checksum is right.
    pub fn decode(content: &[u8]) -> anyhow::Result<Self> {
        ensure!(content.first() == Some(&FORMAT), "a newer release has written it; use that one");
        Self::of_frame(&content[1..]).context("its content is invalid")
    }

    fn of_frame(frame: &[u8]) -> Option<Self> {
        let mut plain = vec![0; zstd_safe::get_frame_content_size(frame).ok()??.try_into().ok()?];
        zstd_safe::decompress(&mut plain[..], frame).ok()?;
        let mut rest = Bytes::from(plain);
        let mut changes = Vec::new();
        loop {
            let field = take_field(&mut rest)?;
            if rest.is_empty() {
                return Some(Self { head: serde_json::from_slice(&field).ok()?, changes });
            }
            changes.push(Change { key: field, state: take_field(&mut rest)? });
        }
    }
}

fn take_field(rest: &mut Bytes) -> Option<Bytes> {
    let length = rest.try_get_u32().ok()? as usize;
    (length <= rest.len()).then(|| rest.split_to(length))
}
