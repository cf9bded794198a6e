//! `GET /v1/keys/{bucket}`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::problem::Problem;
use super::siblings::Sibling;

/// A page of a bucket's keys.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Keys")]
pub struct KeysView {
    /// Those that have values. There may be few or none while `next` says that there is more.
    pub keys: Vec<KeyView>,
    /// Whether the keys of all pages are in the order of their bytes.
    pub sorted: bool,
    /// The cursor of the next page; `null` on the last one.
    pub next: Option<String>,
}

/// One key of a list.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Key")]
pub struct KeyView {
    /// The key.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub key: Option<String>,
    /// In place of `key`, the base64url of a key that is no UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub key64: Option<String>,
    /// The version's public name; `null` where there are siblings.
    pub version: Option<String>,
    /// As GET sends it.
    pub etag: String,
    /// The token that stands for all that is shown: a write with it replaces that.
    pub context: String,
    /// How many versions stand side by side.
    pub siblings: usize,
    /// When the latest of them was written.
    #[schemars(extend("format" = "date-time"))]
    pub modified: String,
    /// When the key expires; `null` where it does not.
    #[schemars(extend("format" = "date-time"))]
    pub expires: Option<String>,
    /// The length of the value; `null` where there are siblings.
    pub bytes: Option<u64>,
    /// As it was stored; `null` where there are siblings.
    pub content_type: Option<String>,
    /// As it was stored.
    pub content_encoding: Option<String>,
    /// What was stored with it in `Starling-Meta-` headers, without that prefix.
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

/// The last line of a list that is sent a key a line.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EndOfKeys<'a> {
    /// Where to go on after an error; `null`: these were all keys.
    pub next: Option<String>,
    /// With a session: the token that covers all pages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
    /// Why the list ends here.
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub error: Option<Problem<'a>>,
}
