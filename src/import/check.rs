//! Finds entries that a node would reject, before anything is written.

use anyhow::{Context as _, anyhow, ensure};
use chrono::{DateTime, Utc};
use http::{HeaderName, HeaderValue};

use starling_admin::client::Client;
use starling_admin::dump::Entry;
use starling_admin::transition::settled_properties;
use starling_api::batch::MOST_META_BYTES;
use starling_api::cluster::LimitsView;
use starling_api::edits::check_document;
use starling_types::{Bucket, Ttl};

/// How far the clock that set an expiry date may have been ahead of the nodes' clock.
const CLOCKS_DIFFER_MS: u64 = 24 * 3_600 * 1_000;

/// The constraints that entries must meet.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    now: DateTime<Utc>,
    node: LimitsView,
    /// Each entry must say when it was modified.
    needs_dates: bool,
    /// The bucket is exact, so a key can have no siblings.
    pub is_exact: bool,
    /// Each value has to be a document.
    pub has_documents: bool,
    /// The bucket uses `lww`, so a key shows only one of its versions.
    pub is_lww: bool,
    /// Some node's clock is wrong. That node may be the replica that computes a write's expiry date. The import could
    /// then replace a live value with one that has already expired.
    pub has_wrong_clock: bool,
}

impl Limits {
    pub fn new(node: LimitsView, now: DateTime<Utc>) -> Self {
        Self {
            now,
            node,
            needs_dates: false,
            is_exact: false,
            has_documents: false,
            is_lww: false,
            has_wrong_clock: false,
        }
    }

    /// Adds the constraints of the bucket's properties.
    pub async fn of_bucket(self, client: &Client, bucket: &Bucket) -> anyhow::Result<Self> {
        let mut properties = client.bucket_view(bucket).await?;
        // A bucket that uses `lww` gets only one sibling of each key. A running transition may be about to end `lww`.
        if properties.resolve == "lww" {
            properties = settled_properties(client, bucket).await?;
        }
        Ok(Self {
            is_exact: properties.exact,
            has_documents: properties.documents,
            is_lww: properties.resolve == "lww",
            ..self
        })
    }

    /// Whether a write has to yield, so that it can't replace a client's simultaneous write. Other kinds of bucket keep
    /// both writes, or refuse one.
    pub const fn needs_yielding(&self) -> bool {
        (self.is_lww || self.has_documents) && !self.is_exact
    }

    pub(super) fn needing_dates(self, needs_dates: bool) -> Self {
        Self { needs_dates, ..self }
    }

    pub(super) fn with_wrong_clock(self) -> Self {
        Self { has_wrong_clock: true, ..self }
    }

    /// Whether all values of a checked entry have expired.
    pub(super) fn has_expired(&self, entry: &Entry) -> bool {
        let mut values = entry.all_versions().iter().filter(|it| it.has_value()).peekable();
        values.peek().is_some() && values.all(|it| matches!(it.left_ms(self.now), Ok(Some(0))))
    }

    pub fn check(&self, entry: &Entry) -> anyhow::Result<()> {
        entry.check()?;
        if self.needs_dates {
            super::newer::modified(entry)?;
        }
        let versions = entry.all_versions();
        ensure!(
            !(self.is_exact || self.has_documents) || versions.len() == 1,
            "it has siblings, and a key of {} bucket has one value; resolve the siblings first",
            if self.is_exact { "an exact" } else { "a document" }
        );
        let mut bytes = 0;
        for version in versions {
            check_head(version)?;
            ensure!(
                !self.has_wrong_clock || version.expires.is_none(),
                "it expires, and a node's clock is wrong; correct that clock or stop that node, and try again"
            );
            let left_ms = version.left_ms(self.now)?.unwrap_or_default();
            ensure!(
                left_ms <= Ttl::MOST_MS + CLOCKS_DIFFER_MS,
                "expires is more than ten years ahead; leave it out for values that never expire"
            );
            let body = version.body()?;
            let length = body.as_ref().map_or(0, |body| body.len()) as u64;
            if let Some(body) = body.filter(|_| self.has_documents) {
                let is_plain = version.meta.is_empty() && version.content_encoding.is_none();
                ensure!(
                    is_plain,
                    "it has metadata or an encoding, which a document can't have; remove them"
                );
                check_document(&body, self.node.max_value_bytes.try_into().unwrap_or(usize::MAX))?;
            }
            bytes += length;
            let most = self.node.max_value_bytes;
            ensure!(
                length <= most,
                "the value has {length} bytes; the node takes at most {most} (max_value_bytes)"
            );
        }
        if versions.len() <= 1 {
            return Ok(());
        }
        let count = versions.len() as u64;
        let most = self.node.max_siblings;
        ensure!(
            count <= most,
            "it has {count} versions; the node takes at most {most} (max_siblings)"
        );
        let most = self.node.max_siblings_bytes;
        ensure!(
            bytes <= most,
            "its versions have {bytes} bytes; the node takes at most {most} per key"
        );
        Ok(())
    }
}

/// Checks the fields that must be valid as HTTP headers.
fn check_head(version: &Entry) -> anyhow::Result<()> {
    let is_header =
        |text: &str| HeaderValue::from_bytes(text.trim_matches([' ', '\t']).as_bytes()).is_ok();
    for (name, text) in
        [("content_type", &version.content_type), ("content_encoding", &version.content_encoding)]
    {
        let is_good = text.as_ref().is_none_or(|text| is_header(text));
        ensure!(is_good, "{name} has a control character, such as a line end");
    }
    let mut names: Vec<HeaderName> = Vec::new();
    for (name, text) in &version.meta {
        let refusal =
            || anyhow!("{name:?} can't be the name of metadata; use letters, digits and -");
        let parsed = HeaderName::from_bytes(name.as_bytes()).ok().with_context(refusal)?;
        ensure!(!names.contains(&parsed), "the metadata {name:?} is there twice");
        names.push(parsed);
        ensure!(
            is_header(text),
            "the metadata {name:?} has a control character, such as a line end"
        );
    }
    let bytes: usize = version.meta.iter().map(|(name, text)| name.len() + text.len()).sum();
    ensure!(
        bytes <= MOST_META_BYTES,
        "the metadata has {bytes} bytes; at most {MOST_META_BYTES} are stored"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn entries_that_a_node_would_reject_are_found_first() {
        let node = LimitsView { max_value_bytes: 10, max_siblings: 3, max_siblings_bytes: 25 };
        let limits = Limits::new(node, DateTime::UNIX_EPOCH);
        let versions = |count, text: &str| vec![json!({"text": text}); count];
        for (fields, why) in [
            (json!({"text": "", "expires": "1979-12-29T00:00:00Z"}), None),
            (
                json!({"text": "", "expires": "2099-12-31T23:59:59Z"}),
                Some("expires is more than ten years"),
            ),
            (json!({"text": "0123456789"}), None),
            (
                json!({"text": "0123456789a"}),
                Some("the value has 11 bytes; the node takes at most 10"),
            ),
            (json!({"text": "", "content_type": " text/plain "}), None),
            (
                json!({"text": "", "content_type": "text/plain\n"}),
                Some("content_type has a control"),
            ),
            (json!({"text": "", "content_encoding": "gzip, é"}), None),
            (
                json!({"text": "", "meta": {"two words": "a"}}),
                Some("\"two words\" can't be the name"),
            ),
            (json!({"text": "", "meta": {"a": "\n"}}), Some("the metadata \"a\" has a control")),
            (
                json!({"text": "", "meta": {"a": "", "A": ""}}),
                Some("the metadata \"a\" is there twice"),
            ),
            (
                json!({"text": "", "meta": {"a": "v".repeat(4_096)}}),
                Some("the metadata has 4097 bytes"),
            ),
            (json!({"versions": versions(3, "12345678")}), None),
            (json!({"versions": versions(3, "123456789")}), Some("its versions have 27 bytes")),
            (json!({"versions": versions(4, "")}), Some("it has 4 versions")),
        ] {
            let mut fields = fields;
            fields["key"] = "a".into();
            let checked = limits.check(&serde_json::from_value(fields.clone()).expect("an entry"));
            let refusal = checked.err().map(|error| error.to_string());
            match why {
                None => assert_eq!(refusal, None, "{fields}"),
                Some(why) => {
                    assert!(
                        refusal.as_ref().is_some_and(|it| it.starts_with(why)),
                        "{why}: {refusal:?}"
                    )
                }
            }
        }
    }
}
