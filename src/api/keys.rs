//! `GET /v1/keys/{bucket}`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::problem::Problem;
use super::siblings::Sibling;

/// The most keys that one request counts.
pub const MOST_COUNTED: usize = 10_000;

/// A page of a bucket's keys.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Keys")]
pub struct KeysView {
    /// The keys that have values. A page may be short or empty even if `next` is set.
    pub keys: Vec<KeyView>,
    /// Whether the keys of all pages are in the order of their bytes.
    pub sorted: bool,
    /// The cursor of the next page; `null` on the last one.
    pub next: Option<String>,
    /// Only for a query that may not find what it was meant to: the likely mistake, and what to do. The text is for people, and may change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub hint: Option<String>,
}

/// The number of keys on a page, with `count=true`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Count")]
pub struct CountView {
    /// The keys of this page alone. Add up the pages until `next` is `null`.
    pub count: u64,
    /// The cursor of the next page; `null` on the last one.
    pub next: Option<String>,
    /// Only for a query that may not find what it was meant to: the likely mistake, and what to do. The text is for people, and may change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub hint: Option<String>,
}

/// One key of a list.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Key")]
pub struct KeyView {
    /// The key.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub key: Option<String>,
    /// Replaces `key` if the key is not UTF-8: the key in base64url.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub key64: Option<String>,
    /// The version's public name; `null` if there are siblings.
    pub version: Option<String>,
    /// The entity tag, as a GET returns it.
    pub etag: String,
    /// The context token. A write with it replaces all versions shown.
    pub context: String,
    /// The number of concurrent versions.
    pub siblings: usize,
    /// When the latest version was written.
    #[schemars(extend("format" = "date-time"))]
    pub modified: String,
    /// For a restored or imported value: the date of its original write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String", extend("format" = "date-time"))]
    pub written: Option<String>,
    /// When the key expires; `null` if it does not.
    #[schemars(extend("format" = "date-time"))]
    pub expires: Option<String>,
    /// The length of the value; `null` if there are siblings.
    pub bytes: Option<u64>,
    /// The stored media type; `null` if there are siblings.
    pub content_type: Option<String>,
    /// The stored content encoding.
    pub content_encoding: Option<String>,
    /// The stored `Starling-Meta-` headers, without that prefix.
    pub meta: BTreeMap<String, String>,
    /// In an exact bucket: the revision of the write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub revision: Option<u64>,
    /// All versions, where there are siblings; with their values if those were asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<Sibling>")]
    pub versions: Option<Vec<Sibling>>,
    /// The value, if it was asked for and there are no siblings.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String", extend("contentEncoding" = "base64"))]
    pub value: Option<String>,
}

/// The last line of a list that is streamed with one key per line.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EndOfKeys<'a> {
    /// The cursor to resume from after an error; `null` if the list is complete.
    pub next: Option<String>,
    /// With a session: the token that covers all pages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
    /// As in [`KeysView`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// Why the list ends here.
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub error: Option<Problem<'a>>,
}
