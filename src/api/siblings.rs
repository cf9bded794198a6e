//! The JSON form of a key's siblings.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// All versions of a key that has several.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Siblings {
    /// The context token that covers all siblings. A write with it replaces them.
    pub context: String,
    /// The siblings. At least one has a value.
    pub siblings: Vec<Sibling>,
}

/// One of several versions.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Sibling {
    /// The version's public name.
    pub version: String,
    /// Whether it is a tombstone.
    pub deleted: bool,
    /// The stored media type.
    pub content_type: Option<String>,
    /// The stored content encoding.
    pub content_encoding: Option<String>,
    /// The stored `Starling-Meta-` headers, without that prefix.
    pub meta: BTreeMap<String, String>,
    /// When it was written.
    #[schemars(extend("format" = "date-time"))]
    pub modified: String,
    /// For a restored or imported value: the date of its original write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String", extend("format" = "date-time"))]
    pub written: Option<String>,
    /// When the value expires; absent: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub expires: Option<String>,
    /// The value; `null` for a tombstone.
    #[schemars(extend("contentEncoding" = "base64"))]
    pub value: Option<String>,
}
