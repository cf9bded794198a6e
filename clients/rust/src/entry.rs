//! Entries: values with their version information.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use chrono::DateTime;
use http::{HeaderName, HeaderValue, StatusCode};
use serde::{Deserialize, Deserializer};

use crate::content::{Content, META_PREFIX};
use crate::{Answer, Counters, Error, Key};

/// A key's value with its version, expiry and siblings. `V` is `()` if the call returns no value, as for a write.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Entry<V = ()> {
    /// The key.
    pub key: Key,
    /// The value.
    pub value: V,
    /// Whether the key holds a value.
    pub exists: bool,
    /// The id of the version, if there is exactly one.
    pub version: Option<String>,
    /// When the value expires. `None` if it never does.
    pub expires: Option<SystemTime>,
    /// In an exact bucket, the sequence number of the write. Later writes to the bucket have higher revisions.
    pub revision: Option<u64>,
    /// After a read with `max_staleness`: an upper bound on how stale the value is. Zero after a quorum read.
    pub staleness: Option<Duration>,
    /// After an edit in an atomic batch: the incremented numbers.
    pub counters: Counters,
    /// The key's versions, ETag and context.
    pub seen: Seen,
}

/// The state of a key as a node reported it.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Seen {
    /// All concurrent versions, including tombstones. Usually there is one.
    pub versions: Vec<Version>,
    /// The ETag, for `If-Match`.
    pub etag: Option<String>,
    /// The causal context, for `Starling-Context`.
    pub context: Option<String>,
}

/// A value as it is stored.
#[derive(Clone, Debug, Default, Deserialize)]
#[non_exhaustive]
pub struct Version {
    /// The id of the version.
    #[serde(rename = "version")]
    pub id: Option<String>,
    /// The media type of the value.
    pub content_type: Option<String>,
    /// How the value is compressed.
    pub content_encoding: Option<String>,
    /// The metadata of the value. Names are in lower case.
    #[serde(default, deserialize_with = "null_as_empty")]
    pub meta: BTreeMap<String, String>,
    /// When it was written: in RFC 3339, or as `Last-Modified` if a GET has found no siblings.
    pub(crate) modified: Option<String>,
    /// The stored bytes. `None` for a tombstone.
    #[serde(default, deserialize_with = "from_base64")]
    pub value: Option<Bytes>,
}

impl<V> Entry<V> {
    /// The content type of the value, or of the latest sibling. `None` for a missing key.
    #[must_use]
    pub fn content_type(&self) -> Option<&str> {
        self.latest()?.content_type.as_deref()
    }

    /// The metadata of the value, or of the latest sibling. Names are in lower case.
    #[must_use]
    pub fn meta(&self) -> &BTreeMap<String, String> {
        static NONE: BTreeMap<String, String> = BTreeMap::new();
        self.latest().map_or(&NONE, |version| &version.meta)
    }

    /// When the value or its latest sibling was written. `None` for a missing key, and after a write.
    #[must_use]
    pub fn modified(&self) -> Option<SystemTime> {
        parse_date(self.latest()?.modified.as_deref()?)
    }

    fn latest(&self) -> Option<&Version> {
        self.live().max_by_key(|version| version.modified.as_deref())
    }

    /// The same entry with another value.
    pub(crate) fn with<W>(self, value: W) -> Entry<W> {
        let Self { key, value: _, exists, version, expires, revision, staleness, counters, seen } =
            self;
        Entry { key, value, exists, version, expires, revision, staleness, counters, seen }
    }

    /// Iterates over the versions that are not tombstones.
    pub(crate) fn live(&self) -> impl Iterator<Item = &Version> {
        self.seen.versions.iter().filter(|version| version.value.is_some())
    }
}

impl Entry {
    /// Builds an entry from a response's headers and the given versions.
    pub(crate) fn new(key: Key, answer: &Answer, versions: Vec<Version>) -> Self {
        let own = |name| answer.header(name).map(str::to_owned);
        let number = |name| answer.header(name)?.parse::<u64>().ok();
        Self {
            key,
            value: (),
            exists: versions.iter().any(|version| version.value.is_some()),
            version: own("starling-version"),
            expires: answer.header("starling-expires").and_then(parse_date),
            revision: number("starling-revision"),
            staleness: number("starling-staleness").map(Duration::from_millis),
            counters: Counters::new(),
            seen: Seen { versions, etag: own("etag"), context: own("starling-context") },
        }
    }

    /// Parses the response to a GET.
    pub(crate) fn found(key: Key, answer: &Answer) -> Result<Self, Error> {
        let versions = if answer.is_missing() {
            Vec::new()
        } else if answer.status == StatusCode::MULTIPLE_CHOICES {
            answer.json::<Siblings>()?.siblings
        } else {
            let own = |name| answer.header(name).map(str::to_owned);
            vec![Version {
                id: own("starling-version"),
                content_type: answer.headers.get("content-type").map(text_of),
                content_encoding: own("content-encoding"),
                meta: answer.headers.iter().filter_map(meta_of).collect(),
                modified: own("last-modified"),
                value: Some(answer.body.clone()),
            }]
        };
        Ok(Self::new(key, answer, versions))
    }
}

/// The body of a 300.
#[derive(Deserialize)]
struct Siblings {
    siblings: Vec<Version>,
}

/// One key in a list or batch response. In a batch it also has the operation's outcome.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct Listed {
    #[serde(default)]
    pub(crate) status: u16,
    pub(crate) code: Option<String>,
    pub(crate) detail: Option<String>,
    pub(crate) hint: Option<String>,
    pub(crate) index: Option<String>,
    pub(crate) maybe_applied: Option<bool>,
    /// In seconds.
    pub(crate) retry_after: Option<u32>,
    pub(crate) session: Option<String>,
    /// In ms.
    staleness: Option<u64>,
    key: Option<String>,
    #[serde(default, deserialize_with = "from_base64url")]
    key64: Option<Vec<u8>>,
    etag: Option<String>,
    context: Option<String>,
    modified: Option<String>,
    expires: Option<String>,
    revision: Option<u64>,
    counters: Option<Counters>,
    versions: Option<Vec<Version>>,
    version: Option<String>,
    content_type: Option<String>,
    content_encoding: Option<String>,
    #[serde(default, deserialize_with = "null_as_empty")]
    meta: BTreeMap<String, String>,
    #[serde(default, deserialize_with = "from_base64")]
    value: Option<Bytes>,
}

impl Listed {
    /// Decodes the key from `key` or `key64`.
    pub(crate) fn key(&self) -> Result<Key, Error> {
        let text = || self.key.as_ref().map(Key::from);
        let key = self.key64.clone().map(Key::from).or_else(text);
        key.ok_or_else(|| Error::Invalid("the response has a key without a name".into()))
    }

    /// The result of a PUT, with the value that the PUT has stored.
    pub(crate) fn holding(self, content: Content) -> Self {
        Self { versions: Some(vec![content.into_version(self.version.clone())]), ..self }
    }

    pub(crate) fn into_entry(self, key: Key) -> Entry {
        let content_type = self.content_type;
        let content_encoding = self.content_encoding;
        let only = self.value.map(|value| Version {
            id: self.version.clone(),
            content_type,
            content_encoding,
            meta: self.meta,
            modified: self.modified,
            value: Some(value),
        });
        let versions = self.versions.unwrap_or_else(|| only.into_iter().collect());
        Entry {
            key,
            value: (),
            exists: versions.iter().any(|version| version.value.is_some()),
            version: self.version,
            expires: self.expires.as_deref().and_then(parse_date),
            revision: self.revision,
            staleness: self.staleness.map(Duration::from_millis),
            counters: self.counters.unwrap_or_default(),
            seen: Seen { versions, etag: self.etag, context: self.context },
        }
    }

    /// Returns the entry of an edited key, or `None` if this is not the result of an edit.
    pub(crate) fn into_edited<V>(self, key: Key, edit: &[u8]) -> Option<Entry<Option<V>>> {
        self.counters.as_ref()?;
        // An edit with only `expect` creates no value, and a key without a value has no ETag.
        let is_missing = self.etag.is_none() && has_expect(edit);
        Some(Entry { exists: !is_missing, ..self.into_entry(key).with(None) })
    }
}

fn has_expect(edit: &[u8]) -> bool {
    serde_json::from_slice::<serde_json::Value>(edit).is_ok_and(|edit| !edit["expect"].is_null())
}

/// Nodes store the text of these headers as UTF-8.
fn text_of(header: &HeaderValue) -> String {
    String::from_utf8_lossy(header.as_bytes()).into_owned()
}

fn meta_of((name, text): (&HeaderName, &HeaderValue)) -> Option<(String, String)> {
    Some((name.as_str().strip_prefix(META_PREFIX)?.to_owned(), text_of(text)))
}

fn null_as_empty<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<String, String>, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

fn parse_date(text: &str) -> Option<SystemTime> {
    DateTime::parse_from_rfc3339(text)
        .or_else(|_| DateTime::parse_from_rfc2822(text))
        .ok()
        .map(SystemTime::from)
}

fn from_base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Bytes>, D::Error> {
    let text = Option::<String>::deserialize(deserializer)?;
    let bytes = text.map(|text| STANDARD.decode(text)).transpose();
    Ok(bytes.map_err(serde::de::Error::custom)?.map(Bytes::from))
}

fn from_base64url<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<u8>>, D::Error> {
    let text = Option::<String>::deserialize(deserializer)?;
    let bytes = text.map(|text| URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')));
    bytes.transpose().map_err(serde::de::Error::custom)
}
