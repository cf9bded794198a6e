//! One write of an import: an operation of a batch, or a request of its own.

use std::collections::{BTreeMap, VecDeque};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use chrono::{DateTime, TimeDelta, Utc};
use serde::Serialize;
use starling_client::Request;

use super::place::Place;
use super::reading::FoundEntry;
use starling_admin::client::{self, Client, LONGEST};
use starling_admin::dump::Entry;
use starling_admin::errors::NotUnique;
use starling_admin::errors::doubted;
use starling_api::batch::{KeyName, MOST_DATE_BYTES, WRITTEN};
use starling_api::siblings::Sibling;
use starling_types::{Bucket, Key, Ttl};

/// The `ttl` of values that never expire.
const ENDLESS: &str = "none";

/// The write that imports one version of a key.
#[derive(Debug)]
pub(super) struct Write {
    /// The entry's position in the file.
    pub(super) place: Place,
    /// The sequence number of the file entry that this write imports.
    number: u64,
    /// The index among the entry's versions. The first replaces the key's value, and the others become its siblings.
    version_number: usize,
    pub(super) key: Key,
    version: Entry,
    /// Computed once, so that retries are identical.
    ttl: Option<String>,
    /// When its entry was modified, if the entry says so.
    pub(super) modified: Option<DateTime<Utc>>,
    pub(super) condition: Option<WriteCondition>,
    /// Whether a failed try may have been applied.
    pub(super) is_in_doubt: bool,
    /// Whether a sibling in its entry has expired, and none is a deletion.
    pub(super) has_expired_sibling: bool,
    /// Whether a unique index has refused it.
    pub(super) is_duplicate: bool,
}

/// The precondition of a write.
#[derive(Debug)]
pub(super) enum WriteCondition {
    NoValue,
    /// The key has this entity tag.
    Unchanged(String),
}

/// An operation in a batch request.
#[derive(Serialize)]
struct Operation<'a> {
    method: &'static str,
    bucket: &'a str,
    #[serde(flatten)]
    key: KeyName<'a>,
    value: Option<&'a str>,
    text: Option<&'a str>,
    content_type: Option<&'a str>,
    content_encoding: Option<&'a str>,
    meta: &'a BTreeMap<String, String>,
    context: Option<&'static str>,
    ttl: Option<&'a str>,
    idempotency_key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    if_match: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    if_none_match: Option<&'a str>,
}

impl Write {
    /// Converts the file's `number`th entry into one write per version, oldest first. Skips expired versions.
    pub(super) fn all_of(
        found: FoundEntry,
        number: u64,
        now: DateTime<Utc>,
    ) -> anyhow::Result<VecDeque<Self>> {
        let FoundEntry { entry, place, .. } = found;
        let key = entry.name()?;
        let modified = super::newer::modified(&entry).ok();
        let mut versions = if entry.versions.is_empty() { vec![entry] } else { entry.versions };
        versions.sort_by_cached_key(|version| super::newer::modified(version).ok());
        let had_value = versions.iter().any(Entry::has_value);
        let has_expired_sibling = versions.len() > 1
            && versions.iter().all(Entry::has_value)
            && versions.iter().any(|it| matches!(it.left_ms(now), Ok(Some(0))));
        let mut writes = VecDeque::new();
        for version in versions {
            let left_ms = version.left_ms(now)?;
            if left_ms != Some(0) {
                // An exported value without an expiry must not get the bucket's default ttl.
                let endless = || version.modified.as_ref().map(|_| ENDLESS.to_owned());
                // Cap the ttl. If the clock that set the expiry was ahead, the remaining time may exceed the maximum.
                let limited = left_ms.map(|left_ms| format!("{}ms", left_ms.min(Ttl::MOST_MS)));
                let ttl = limited.or_else(endless);
                writes.push_back(Self {
                    place,
                    number,
                    version_number: writes.len(),
                    key: key.clone(),
                    version,
                    ttl,
                    modified,
                    condition: None,
                    is_in_doubt: false,
                    has_expired_sibling,
                    is_duplicate: false,
                });
            }
        }
        // If all of the entry's values have expired, write nothing. Otherwise a deletion among its siblings would be
        // imported alone, and delete the key's current value.
        if had_value && !writes.iter().any(|write| write.version.has_value()) {
            writes.clear();
        }
        Ok(writes)
    }

    /// Keeps only the newest value among the writes of one key. In a bucket that uses `lww`, the last write would win,
    /// even if it is a deletion.
    pub(super) fn keep_newest_value(writes: &mut VecDeque<Self>) {
        if let Some(newest) = writes.iter().rposition(|write| write.version.has_value()) {
            writes.truncate(newest + 1);
            writes.drain(..newest);
            writes[0].version_number = 0;
        }
    }

    /// Makes the write store the date of its value, so that a later `--keep-newer` compares that date.
    pub(super) fn keep_date(&mut self) {
        let is_stored =
            |date: &String| date.len() <= MOST_DATE_BYTES && super::newer::parse(date).is_ok();
        let date = self
            .version
            .modified
            .clone()
            .filter(|date| self.version.has_value() && is_stored(date));
        self.version.meta.extend(date.map(|date| (WRITTEN.to_owned(), date)));
    }

    /// Whether the bucket has what this write would store.
    pub(super) fn is_stored_as(&self, found: &Sibling) -> bool {
        let version = &self.version;
        let date =
            |text: &Option<String>| text.as_deref().map(super::newer::parse).transpose().ok();
        // Allow some difference, because the node recomputes the expiry from the remaining ttl.
        let is_same_end = match (date(&version.expires), date(&found.expires)) {
            (Some(Some(one)), Some(Some(other))) => (one - other).abs() < TimeDelta::minutes(1),
            (one, other) => one == Some(None) && other == Some(None),
        };
        if found.deleted {
            return !version.has_value();
        }
        let content_type = version.type_of_value().unwrap_or("application/octet-stream");
        let value = version.text().map(|text| STANDARD.encode(text));
        is_same_end
            && value.as_ref().or(version.value.as_ref()) == found.value.as_ref()
            && Some(content_type) == found.content_type.as_deref()
            && version.content_encoding == found.content_encoding
            && version.meta == found.meta
    }

    /// Whether the stored version would expire noticeably earlier than this write's.
    pub(super) fn outlasts(&self, found: &Sibling) -> bool {
        let [own, stored] = [&self.version.expires, &found.expires]
            .map(|date| super::newer::parse(date.as_ref()?).ok());
        own.zip(stored).is_some_and(|(own, stored)| own - stored > TimeDelta::seconds(1))
    }

    pub(super) fn quoted_key(&self) -> String {
        client::quoted_key(&self.key)
    }

    pub(super) fn not_unique(&self) -> NotUnique {
        NotUnique(self.quoted_key())
    }

    /// Adds to the error of the last try that the write may have been applied, if that is so.
    pub(super) fn failure(&self, why: anyhow::Error) -> anyhow::Error {
        if self.is_in_doubt { doubted(why, "it may have been written all the same") } else { why }
    }

    fn context(&self) -> Option<&'static str> {
        (self.version_number > 0).then_some("none")
    }

    fn if_match(&self) -> Option<&str> {
        match &self.condition {
            Some(WriteCondition::Unchanged(etag)) => Some(etag),
            _ => None,
        }
    }

    fn if_none_match(&self) -> Option<&'static str> {
        matches!(self.condition, Some(WriteCondition::NoValue)).then_some("*")
    }

    /// Identifies the write, so that a retry has no second effect.
    fn idempotency_key(&self, import: u128) -> String {
        format!("{import:032x}-{}-{}", self.number, self.version_number)
    }

    /// Appends the write as a line of a batch.
    pub(super) fn put_line(
        &self,
        lines: &mut Vec<u8>,
        bucket: &Bucket,
        import: u128,
    ) -> anyhow::Result<()> {
        let is_deletion = !self.version.has_value();
        let version = &self.version;
        let operation = Operation {
            method: if is_deletion { "DELETE" } else { "PUT" },
            bucket: bucket.as_str(),
            key: KeyName::of(self.key.as_bytes()),
            value: version.value.as_deref(),
            text: version.text(),
            content_type: version.type_of_value(),
            content_encoding: version.content_encoding.as_deref(),
            meta: &version.meta,
            context: self.context(),
            ttl: self.ttl.as_deref().filter(|_| !is_deletion),
            idempotency_key: self.idempotency_key(import),
            if_match: self.if_match(),
            if_none_match: self.if_none_match(),
        };
        serde_json::to_writer(&mut *lines, &operation)?;
        lines.push(b'\n');
        Ok(())
    }

    /// `None` for a deletion.
    pub(super) fn body(&self) -> anyhow::Result<Option<Bytes>> {
        Ok(self.version.body()?.map(Bytes::from))
    }

    /// Builds a single request for the write.
    pub(super) fn request(
        &self,
        client: &Client,
        bucket: &Bucket,
        parameters: &str,
        import: u128,
        body: Option<Bytes>,
    ) -> Request {
        let name = client::KeyName::new(bucket.clone(), self.key.clone());
        let mut path = format!("{}?{parameters}", name.path("kv"));

        let method = if body.is_some() { "PUT" } else { "DELETE" };
        if let Some(ttl) = self.ttl.as_ref().filter(|_| body.is_some()) {
            path += &format!("&ttl={ttl}");
        }
        let mut request = client.request(method, &path).timeout(LONGEST);
        for (name, value) in [
            ("content-type", self.version.type_of_value()),
            ("content-encoding", self.version.content_encoding.as_deref()),
            ("starling-context", self.context()),
            ("if-match", self.if_match()),
            ("if-none-match", self.if_none_match()),
            ("idempotency-key", Some(&self.idempotency_key(import))),
        ] {
            if let Some(value) = value {
                request = request.header(name, value);
            }
        }
        for (name, value) in &self.version.meta {
            request = request.header(&format!("starling-meta-{name}"), value);
        }
        request.body(body.unwrap_or_default())
    }
}
