//! Computes what a reader sees of a record. GETs, lists, change feeds and backups all use this module.

use std::borrow::Cow;

use crate::causality::{
    Content, Context, Liveness, New, Record, Resolve, Shown, Text, TokenRoom, Value, Version,
    token_cover_for_get,
};
use crate::document::{DocumentState, JSON_TYPE};
use crate::operation::EtagSet;

/// The way a bucket shows concurrent versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadPolicy {
    /// Some or all versions, as they were written.
    Versions(Resolve),
    /// One document that joins all versions.
    Document,
}

impl From<Resolve> for ReadPolicy {
    fn from(resolve: Resolve) -> Self {
        Self::Versions(resolve)
    }
}

/// A record as a reader sees it at a given time.
#[derive(Debug)]
pub struct RecordView<'a> {
    /// The record with tombstones in place of expired values.
    pub current: Cow<'a, Record>,
    /// The versions that a reader gets.
    pub shown: Shown,
    /// When the key expires, in ms since 1970. `None` if it never does, or has no value.
    pub expires_ms: Option<u64>,
    is_missing_document: bool,
}

impl<'a> RecordView<'a> {
    /// The view of a record at `now_ms`. A document needs the bodies of all versions, including expired ones.
    pub fn of(record: &'a Record, policy: ReadPolicy, now_ms: u64) -> Self {
        let current = record.at(now_ms);
        let (resolve, is_document) = match policy {
            ReadPolicy::Versions(resolve) => (resolve, false),
            ReadPolicy::Document => (Resolve::Siblings, true),
        };
        let expires_ms = current.expires_ms(resolve);
        let is_missing_document = is_document && !current.has_live_value();
        let document =
            (is_document && !is_missing_document).then(|| joined(record, expires_ms, now_ms));
        // Values that are not document states are shown unchanged, so that nothing is hidden.
        let shown = document.flatten().map_or_else(|| current.shown(resolve), Shown::One);
        Self { current, shown, expires_ms, is_missing_document }
    }

    /// The ETag of the versions.
    pub fn set(&self) -> EtagSet {
        EtagSet(self.current.etag_set())
    }

    /// The context for the reader's token. It is empty for a missing document. If it were not, tokens read before and
    /// after a document expired could not be told apart.
    pub fn cover(&self, room: TokenRoom) -> Context {
        match self.is_missing_document {
            true => Context::empty(),
            false => token_cover_for_get(&self.current, room),
        }
    }
}

/// The joined JSON of a document, with the dot of its latest version.
fn joined(record: &Record, expires_ms: Option<u64>, now_ms: u64) -> Option<Version> {
    let latest = record.heads().max_by_key(|head| (head.stamp, head.dot))?;
    let body = DocumentState::of_record(record, now_ms).ok()?.to_json().into();
    // The date of an original write holds only for a document that has met no other write.
    let meta = match record.versions() {
        [only] => only.value().map(|value| value.meta.clone()).unwrap_or_default(),
        _ => Vec::new(),
    };
    let content_type = Some(Text::from_static(JSON_TYPE));
    let value = Value { content_type, meta, body, ..Value::default() };
    let new = New { expires_ms: expires_ms.unwrap_or(0), ..New::from(Content::Value(value)) };
    Some(Version::new(latest.dot, latest.stamp, new))
}
