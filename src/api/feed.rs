//! `GET /v1/changes/{bucket}`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::keys::KeyView;

/// A page of a bucket's changes.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Changes")]
pub struct ChangesView {
    /// The latest state of each key that has changed. A state may come again in a later page.
    pub changes: Vec<ChangeView>,
    /// The position after this page: `since` of the next request, on any node.
    pub next: String,
    /// Whether the feed starts over with this page. It then sends every key that has a value, over one or more pages.
    /// The last of these pages has `caught_up` set to true.
    pub reset: bool,
    /// There are no further changes at the moment.
    pub caught_up: bool,
    /// In an exact bucket, with `caught_up`: the pages so far have all writes up to this revision, and no later one. An
    /// empty page may lack the field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub revision: Option<u64>,
}

/// The latest state of one key.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(rename = "Change")]
pub enum ChangeView {
    /// The key has a value.
    Written(Box<WrittenKeyView>),
    /// The key was deleted, or its value has expired.
    Deleted(DeletedKeyView),
}

/// A key that has a value.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "WrittenKey")]
pub struct WrittenKeyView {
    /// Always false.
    pub deleted: bool,
    /// The fields of a listed key.
    #[serde(flatten)]
    pub listed: KeyView,
}

/// A key that has no value.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DeletedKey")]
pub struct DeletedKeyView {
    /// The key.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub key: Option<String>,
    /// Replaces `key` if the key is not UTF-8: the key in base64url.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub key64: Option<String>,
    /// Always true.
    pub deleted: bool,
    /// The token for a write that follows the deletion.
    pub context: String,
}
