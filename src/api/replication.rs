//! `POST /v1/replication/{bucket}`, the route by which sites read from each other.
//!
//! Unlike other requests, these may have unknown fields, because the other site may run a newer release.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::sites::ReversePull;
use starling_types::{ClusterId, Key};

/// The maximum number of keys in a request or a response.
pub const MOST_KEYS: usize = 1_000;

/// A request from another site about a shared bucket.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReplicationRequest {
    /// The id of the cluster that asks.
    pub from: HexClusterId,
    /// The id of the cluster that is asked.
    pub to: HexClusterId,
    /// The feature level of the cluster that asks.
    pub feature_level: u8,
    /// The last position that the cluster that asks has got for this bucket. It reveals a rollback of the asked cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub seen: Option<String>,
    /// The cluster that asks only checks its own records. It gets a response even from a cluster that was rolled back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_check: bool,
    /// For a check: the last era in which the cluster that asks has shared the bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub era: Option<u64>,
    /// The question.
    #[serde(flatten)]
    pub ask: ReplicationAsk,
}

/// The questions that sites ask.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "ask", rename_all = "lowercase")]
#[schemars(inline)]
pub enum ReplicationAsk {
    /// Asks whether this cluster holds nothing of the bucket, and has never exchanged a record of it.
    Describe {
        /// Whether to count the bucket's keys too.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        count: bool,
    },
    /// Which keys have changed? The response waits up to a second for a change.
    Changes {
        /// The `next` field of the previous page. If absent, the feed starts with a full copy of all keys.
        #[serde(default)]
        since: Option<String>,
    },
    /// Which records do these keys have at quorum?
    Records {
        /// The keys.
        keys64: Vec<Base64Key>,
    },
    /// For each key: does every replica hold one of the two expected records? In a check: does a quorum hold the first?
    Holds {
        /// The keys and their records.
        keys: Vec<ExpectedRecord>,
    },
}

/// The response to another site. Each question has its own field.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ReplicationResponse {
    /// The id of this cluster, and the ids of the bucket's other sites.
    pub sites: BTreeSet<HexClusterId>,
    /// Whether the bucket holds documents.
    pub documents: bool,
    /// The responding node's clock, in ms since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub now_ms: Option<u64>,
    /// The last position that this cluster has got from the one that asks. It reveals a rollback of that cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub seen: Option<String>,
    /// This cluster's pull from the one that asks, as it was before the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "ReversePull")]
    pub pull: Option<ReversePull>,
    /// For a check: the position up to which that pull has stored all records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub position: Option<String>,
    /// For a check: this cluster was rolled back, and has not finished its rejoin.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restored: bool,
    /// For a check: this cluster has all writes that any site had acknowledged by this date, in ms since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub caught_up_ms: Option<u64>,
    /// For `describe`: this cluster holds nothing of the bucket, and has never exchanged a record of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "bool")]
    pub is_new: Option<bool>,
    /// For `describe`: this cluster may have exchanged records of the bucket, so a drop would not make it new.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "bool")]
    pub has_exchanged: Option<bool>,
    /// For `describe`: this cluster's feature level. Absent in other responses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u8")]
    pub feature_level: Option<u8>,
    /// For `describe` with `count`. Absent if the keys can't be counted now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "KeyCount")]
    pub count: Option<KeyCount>,
    /// For `changes`: a node of this cluster is not up, so the pages may lack writes below `quorum`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_nodes: bool,
    /// For `changes`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "DigestsPage")]
    pub page: Option<DigestsPage>,
    /// For `records`: the records of the requested keys, in order. The list may stop early. It has at least one item,
    /// unless `unread` is set. `null` for a key without versions; in a check, only for a key without a record.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub records: Vec<Option<Base64Record>>,
    /// For `records`: the key after the last record is damaged, and this is the error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub unread: Option<String>,
    /// For `holds`: one result for each key.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub held: Vec<bool>,
}

/// An estimate of a bucket's keys.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct KeyCount {
    /// The keys that have a value.
    pub keys: u64,
    /// The number of those keys whose value a restore or an import has stored.
    pub copied: u64,
}

/// A page of changed keys, or of a full copy of all keys. It includes deleted keys.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct DigestsPage {
    /// Each key once at most.
    pub changes: Vec<KeyDigest>,
    /// The position after this page.
    pub next: String,
    /// This page begins a copy of all keys.
    pub reset: bool,
    /// Whether a full copy of all keys continues on the next page.
    pub copying: bool,
    /// The pages up to this one cover all writes that were acknowledged before the request.
    pub caught_up: bool,
}

/// A key that has changed.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct KeyDigest {
    /// The key.
    pub key64: Base64Key,
    /// The digest of its record; `null` if its replicas differ, or can't be read.
    pub digest: Option<HexDigest>,
}

/// A key that the other site is purging.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ExpectedRecord {
    /// The key.
    pub key64: Base64Key,
    /// The digests of the record before and after a step of the purge.
    pub digests: [HexDigest; 2],
}

/// Defines a wrapper that is a string in JSON.
macro_rules! as_text {
    ($name:ident($inner:ty), $form:literal, $write:expr, $read:expr) => {
        #[doc = concat!("A ", $form, ".")]
        #[derive(
            Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
        )]
        #[serde(try_from = "String", into = "String")]
        #[schemars(inline)]
        pub struct $name(pub $inner);

        impl From<$name> for String {
            fn from(wrapper: $name) -> Self {
                let write: fn($inner) -> Self = $write;
                write(wrapper.0)
            }
        }

        impl TryFrom<String> for $name {
            type Error = &'static str;

            fn try_from(text: String) -> Result<Self, Self::Error> {
                let read: fn(&str) -> Option<$inner> = $read;
                read(&text).map(Self).ok_or(concat!("expected a ", $form))
            }
        }
    };
}

as_text!(HexClusterId(ClusterId), "cluster id in hex", |id| id.to_string(), |text| {
    u128::from_str_radix(text, 16).ok().map(ClusterId::new)
});
as_text!(HexDigest(u64), "digest in hex", |digest| format!("{digest:016x}"), |text| {
    u64::from_str_radix(text, 16).ok()
});
as_text!(
    Base64Key(Key),
    "key in base64url",
    |key| URL_SAFE_NO_PAD.encode(key.as_bytes()),
    |text| { Key::new(URL_SAFE_NO_PAD.decode(text).ok()?).ok() }
);
as_text!(
    Base64Record(Bytes),
    "stored record in base64",
    |record| STANDARD.encode(record),
    |text| { STANDARD.decode(text).ok().map(Bytes::from) }
);
