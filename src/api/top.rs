//! `GET /v1/top`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The busiest buckets, keys and tokens of the last minute, in requests that clients sent to this node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Top")]
pub struct TopView {
    /// The 100 buckets with the most requests and the 100 with the most bytes, sorted by requests.
    pub buckets: Vec<RatesView>,
    /// The same for keys. Keys that are rarely used may be missing.
    pub keys: Vec<RatesView>,
    /// The same for the names of tokens.
    pub tokens: Vec<TokenRatesView>,
    /// Up to 100 keys that had 10 siblings or more within the last five minutes, the most first.
    pub many_siblings: Vec<ManySiblingsView>,
    /// For each bucket, the number of requests that now wait for its changes or stream them.
    pub followers: BTreeMap<String, u64>,
}

/// How much a bucket or a key is used.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct RatesView {
    /// The bucket.
    pub bucket: String,
    /// The key, with unusual characters percent-encoded; null for a whole bucket.
    pub key: Option<String>,
    /// Reads, and pages of lists.
    pub reads_per_second: f64,
    /// Writes and deletions.
    pub writes_per_second: f64,
    /// Bytes of values that are read.
    pub read_bytes_per_second: f64,
    /// Bytes of values that are written.
    pub written_bytes_per_second: f64,
}

/// How much the tokens of one name are used.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct TokenRatesView {
    /// The name.
    pub token: String,
    /// Reads, and pages of lists.
    pub reads_per_second: f64,
    /// Writes and deletions.
    pub writes_per_second: f64,
    /// Bytes of values that are read.
    pub read_bytes_per_second: f64,
    /// Bytes of values that are written.
    pub written_bytes_per_second: f64,
}

/// A key with many siblings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ManySiblingsView {
    /// The bucket.
    pub bucket: String,
    /// The key, with unusual characters percent-encoded.
    pub key: String,
    /// How many siblings it had at the last request.
    pub siblings: u64,
}
