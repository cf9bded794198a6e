//! `/v1/tokens` and below.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::buckets::read_present;
use super::limits::{LimitValues, LimitsPatch};
use starling_types::{BucketPattern, CallerName, Rights};

/// A token to be made.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "NewToken")]
pub struct TokenRequest {
    /// What it is called. Two valid tokens can have one name, so that one can replace the other.
    pub name: CallerName,
    /// What its holder may do. `admin` is everything, in all buckets.
    pub rights: Rights,
    /// Where: names of buckets, beginnings of names with `*` behind them, or `*` for all. Needed but for `admin`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<BucketPattern>")]
    pub buckets: Option<Vec<BucketPattern>>,
    /// Until when: a moment (RFC 3339), or how long from now on (`90d`). Absent or null: without end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<String>,
    /// The name in a client's certificate that may stand for the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<CallerName>,
    /// Limits for all tokens of this name. Limits that are left out stay as that name has them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<LimitsPatch>,
    /// Its rights hold only for keys that begin with this text. Such a token is always isolated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// Hides the names and figures of other buckets from it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub isolated: bool,
}

/// A change of all tokens that have one name.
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
    /// Names it. It stands in the token itself, so one that leaked can be found.
    pub id: String,
    /// What it is called.
    pub name: String,
    /// What its holder may do.
    #[schemars(with = "Rights")]
    pub rights: Vec<String>,
    /// In which buckets.
    pub buckets: Vec<String>,
    /// Until when (RFC 3339); null: without end.
    pub expires: Option<String>,
    /// The name in a client's certificate that may stand for it.
    pub certificate: Option<String>,
    /// When it was made (RFC 3339).
    #[serde(default)]
    pub created: Option<String>,
    /// Its limits. Absent: it has none.
    #[serde(default, skip_serializing_if = "LimitValues::is_empty")]
    pub limits: LimitValues,
    /// Its rights hold only for keys that begin with this text. Absent: for all keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub prefix: Option<String>,
    /// Whether the names and figures of other buckets are hidden from it. Absent: they are not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub isolated: bool,
}

/// A token that was made.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MadeToken {
    /// What is kept of it.
    #[serde(flatten)]
    pub token: TokenView,
    /// The token as it is sent: `Authorization: Bearer <secret>`. Nobody can find it out again.
    pub secret: String,
}

/// All tokens.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Tokens")]
pub struct TokensView {
    /// In the order of their ids. Each node has one for whoever administers its machine.
    pub tokens: Vec<TokenView>,
}
