//! `/v1/tokens` and below.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::buckets::read_present;
use super::limits::{LimitValues, LimitsPatch};
use starling_types::{BucketPattern, CallerName, Rights};

/// A request to create a token.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "NewToken")]
pub struct TokenRequest {
    /// The token's name. Two valid tokens can share a name, which allows rotation. A new token inherits the limits,
    /// the prefix and the isolation of its name.
    pub name: CallerName,
    /// The token's rights. `admin` allows everything, in all buckets.
    pub rights: Rights,
    /// The buckets in which the rights apply: names, prefixes followed by `*`, or `*` for all. Required except for
    /// `admin`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<BucketPattern>")]
    pub buckets: Option<Vec<BucketPattern>>,
    /// The expiry: a timestamp (RFC 3339), or a duration from now (`90d`). Absent or null: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<String>,
    /// The name in a client certificate that can be used instead of the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<CallerName>,
    /// Limits for all tokens of this name. Omitted limits are unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<LimitsPatch>,
    /// Restricts the rights to keys with this prefix, which has to end with a separator: an ASCII character that is not
    /// a letter or a digit. A prefix also sets `isolated`. Absent or null: the prefix of the tokens with this name, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// Hides the names and figures of other buckets from it. Always true if a token with this name is isolated.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub isolated: bool,
}

/// An update that applies to all tokens with the same name.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TokenPatch {
    /// The limits to change. `null` removes one, or all.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "read_present")]
    #[schemars(with = "Option<LimitsPatch>")]
    pub limits: Option<Option<LimitsPatch>>,
}

/// A token, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Token")]
pub struct TokenView {
    /// The token's id. It is part of the secret, so a leaked token can be identified.
    pub id: String,
    /// The token's name.
    pub name: String,
    /// The token's rights.
    #[schemars(with = "Rights")]
    pub rights: Vec<String>,
    /// The buckets in which the rights apply.
    pub buckets: Vec<String>,
    /// The expiry (RFC 3339); null: never.
    pub expires: Option<String>,
    /// The name in a client certificate that can be used instead of the token.
    pub certificate: Option<String>,
    /// When it was made (RFC 3339).
    pub created: Option<String>,
    /// The token's limits. Absent if there are none.
    #[serde(default, skip_serializing_if = "LimitValues::is_empty")]
    pub limits: LimitValues,
    /// Restricts the rights to keys with this prefix. Absent: all keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub prefix: Option<String>,
    /// Whether the names and figures of other buckets are hidden from it. Absent: they are not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub isolated: bool,
}

/// A newly created token.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MadeToken {
    /// The token's stored properties.
    #[serde(flatten)]
    pub token: TokenView,
    /// The secret to send as `Authorization: Bearer <secret>`. It can't be retrieved later.
    pub secret: String,
}

/// All tokens.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Tokens")]
pub struct TokensView {
    /// Sorted by id. Includes one token per node, for the administrator of that machine.
    pub tokens: Vec<TokenView>,
}
