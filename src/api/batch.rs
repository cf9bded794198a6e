//! `POST /v1/batch`: operations on many keys in one request.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::ops::Deref;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::value::MapAccessDeserializer;
use serde::de::{Error as _, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

use super::edits::EditBody;
use super::siblings::Sibling;

/// The most operations of a batch.
pub const MOST_OPERATIONS: usize = 1_000;

/// The most bytes that the names and texts of a value's metadata have together.
pub const MOST_META_BYTES: usize = 4 * 1024;

/// Operations on keys. Each is done on its own, unless the batch is atomic.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Batch<'a> {
    /// All operations take effect at one moment and in their order, or none does. They have to be in one exact bucket.
    #[serde(default)]
    pub atomic: bool,
    /// Those on one key are done in their order, all others at the same time.
    #[serde(borrow, deserialize_with = "read_operations")]
    #[schemars(length(max = MOST_OPERATIONS))]
    pub operations: Vec<BatchOperation<'a>>,
}

/// One operation of a batch. What it has in common with a request for a single key means the same.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BatchOperation<'a> {
    /// What is done.
    pub method: BatchMethod,
    /// The namespace.
    #[serde(borrow)]
    pub bucket: Cow<'a, str>,
    /// The key, as it is: nothing in it is decoded. This or `key64`.
    #[serde(borrow, default)]
    pub key: Option<Str<'a>>,
    /// The base64url of the key, for one that is no text.
    #[serde(borrow, default)]
    pub key64: Option<Str<'a>>,
    /// The value's bytes. A PUT has one of `value`, `text` and `json`.
    #[serde(borrow, default)]
    #[schemars(extend("contentEncoding" = "base64"))]
    pub value: Option<Str<'a>>,
    /// A value that is a text, stored as UTF-8.
    #[serde(borrow, default)]
    pub text: Option<Str<'a>>,
    /// A value that is JSON, stored byte for byte as it stands here.
    #[serde(borrow, default, deserialize_with = "read_json")]
    #[schemars(with = "serde_json::Value")]
    pub json: Option<&'a RawValue>,
    /// The edit of a POST.
    #[serde(borrow, default)]
    #[schemars(with = "EditBody")]
    pub edit: Option<&'a RawValue>,
    /// The value's type. Where it is absent, a `json` has `application/json`, and a `text` `text/plain; charset=utf-8`.
    #[serde(borrow, default)]
    pub content_type: Option<Str<'a>>,
    /// How the value is encoded: stored and returned verbatim.
    #[serde(borrow, default)]
    pub content_encoding: Option<Str<'a>>,
    /// What other requests have in `Starling-Meta-` headers.
    #[serde(default)]
    pub meta: Option<BTreeMap<String, String>>,
    /// The `Starling-Context` of a write.
    #[serde(borrow, default)]
    pub context: Option<Str<'a>>,
    /// When the value expires.
    #[serde(borrow, default)]
    pub ttl: Option<Str<'a>>,
    /// Entity tags with their quotes, or `*`.
    #[serde(borrow, default)]
    pub if_match: Option<Str<'a>>,
    /// Entity tags with their quotes, or `*`.
    #[serde(borrow, default)]
    pub if_none_match: Option<Str<'a>>,
    /// Names the write, so that it has no second effect where it is sent again.
    #[serde(borrow, default)]
    pub idempotency_key: Option<Str<'a>>,
    /// The `Starling-Sender` of a write.
    #[serde(borrow, default)]
    pub sender: Option<Str<'a>>,
    /// The `Starling-Session`: `new`, or the token from the last result for this key.
    #[serde(borrow, default)]
    pub session: Option<Str<'a>>,
}

/// What an operation does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
#[schemars(inline)]
pub enum BatchMethod {
    /// Reads a key.
    Get,
    /// Stores a value.
    Put,
    /// Deletes a value.
    Delete,
    /// Edits a JSON value.
    Post,
}

/// A text that stays where it was read, unless it has escapes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Str<'a>(#[serde(borrow)] pub Cow<'a, str>);

impl Deref for Str<'_> {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl JsonSchema for Str<'_> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        String::schema_name()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        String::json_schema(generator)
    }
}

/// `null` is a value here, and not the absence of one.
fn read_json<'de, D: Deserializer<'de>>(from: D) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(from).map(Some)
}

/// Reads an object. What serde derives would also take a list of its fields in their order.
pub fn read_object<'de, T, D>(from: D) -> Result<T, D::Error>
where
    T: Deserialize<'de>,
    D: Deserializer<'de>,
{
    struct Object<T>(PhantomData<T>);

    impl<'de, T: Deserialize<'de>> Visitor<'de> for Object<T> {
        type Value = T;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object")
        }

        fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<T, A::Error> {
            T::deserialize(MapAccessDeserializer::new(fields))
        }
    }

    from.deserialize_map(Object(PhantomData))
}

/// An element of the list of operations.
struct Element<'a>(BatchOperation<'a>);

impl<'de: 'a, 'a> Deserialize<'de> for Element<'a> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        read_object(from).map(Self)
    }
}

/// Reads the list of operations. An error names the one that is wrong.
fn read_operations<'de, D>(from: D) -> Result<Vec<BatchOperation<'de>>, D::Error>
where
    D: Deserializer<'de>,
{
    struct Operations;

    impl<'de> Visitor<'de> for Operations {
        type Value = Vec<BatchOperation<'de>>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list of operations")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
            let mut operations = Vec::new();
            loop {
                let next = list.next_element::<Element<'de>>();
                match next.map_err(|error| A::Error::custom(at_index(operations.len(), &error)))? {
                    None => return Ok(operations),
                    Some(_) if operations.len() == MOST_OPERATIONS => {
                        return Err(A::Error::custom(TOO_MANY));
                    }
                    Some(Element(operation)) => operations.push(operation),
                }
            }
        }
    }

    from.deserialize_seq(Operations)
}

/// What is said of a batch with more than [`MOST_OPERATIONS`].
pub const TOO_MANY: &str =
    "a batch has at most 1,000 operations; send the others in a batch of their own";

/// An error with the place of its operation in the list.
pub fn at_index(index: usize, error: &dyn fmt::Display) -> String {
    format!("operation {} (operations[{index}]): {error}", index + 1)
}

/// What became of the operations of a batch.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BatchResults<'a> {
    /// How many of them have a status from 400 up.
    pub failed: usize,
    /// In the order of the operations.
    pub results: Vec<OperationResult<'a>>,
}

/// What became of one operation, with the status that a request of its own would have had.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
pub enum OperationResult<'a> {
    /// It failed.
    Failed(FailedOperation<'a>),
    /// A GET found one value.
    Found(FoundValue<'a>),
    /// A GET found several versions.
    Siblings(FoundSiblings<'a>),
    /// A write was done, or a GET found what the client has already.
    Done(DoneOperation<'a>),
}

/// Why an operation was not done.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct FailedOperation<'a> {
    /// From 400 up.
    pub status: u16,
    /// Names the error for programs.
    pub code: Cow<'a, str>,
    /// What to do.
    pub detail: Cow<'a, str>,
    /// Whether the write may be there all the same.
    pub maybe_applied: bool,
    /// When to try again, in seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_after: Option<u16>,
    /// The token of what is there now, or of the write that may be there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub context: Option<Cow<'a, str>>,
    /// The token for the session's next request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub session: Option<Cow<'a, str>>,
    /// With `max_staleness`: the proven age of the read, in ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u32")]
    pub staleness: Option<u32>,
    /// With `not-unique`: the index that has refused the write.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<Cow<'a, str>>,
    /// The entity tag of what is there now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etag: Option<Cow<'a, str>>,
}

/// What an operation left or found.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct DoneOperation<'a> {
    /// 204; 200 for an edit; or 304.
    pub status: u16,
    /// The version that was written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Where one version stands.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etag: Option<String>,
    /// The token for the next write.
    pub context: Cow<'a, str>,
    /// The token for the session's next request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub session: Option<Cow<'a, str>>,
    /// With `max_staleness`: the proven age of the read, in ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u32")]
    pub staleness: Option<u32>,
    /// How many versions stand side by side.
    pub siblings: usize,
    /// When the key expires, if it does.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub expires: Option<String>,
    /// In an exact bucket: the revision of the write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub revision: Option<u64>,
    /// Whether the write had been done before; where the operation has an `idempotency_key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replayed: Option<bool>,
    /// For an edit: the incremented numbers, by their paths.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "BTreeMap<String, i64>")]
    pub counters: Option<BTreeMap<String, i64>>,
}

/// A key with one value.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct FoundValue<'a> {
    /// 200.
    pub status: u16,
    /// Which key.
    #[serde(flatten)]
    pub key: KeyName<'a>,
    /// The version's public name.
    pub version: String,
    /// As a GET has it.
    pub etag: String,
    /// The token for the next write.
    pub context: Cow<'a, str>,
    /// The token for the session's next request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub session: Option<Cow<'a, str>>,
    /// With `max_staleness`: the proven age of the read, in ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u32")]
    pub staleness: Option<u32>,
    /// 1: it stands alone.
    pub siblings: usize,
    /// When it was written.
    #[schemars(extend("format" = "date-time"))]
    pub modified: String,
    /// When it expires; `null`: never.
    #[schemars(extend("format" = "date-time"))]
    pub expires: Option<String>,
    /// In an exact bucket: the revision of the write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub revision: Option<u64>,
    /// The length of the value.
    pub bytes: usize,
    /// As it was stored.
    pub content_type: Cow<'a, str>,
    /// As it was stored.
    pub content_encoding: Option<Cow<'a, str>>,
    /// As it was stored.
    pub meta: BTreeMap<Cow<'a, str>, Cow<'a, str>>,
    /// The value.
    #[schemars(extend("contentEncoding" = "base64"))]
    pub value: String,
}

/// A key with several versions.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct FoundSiblings<'a> {
    /// 300.
    pub status: u16,
    /// Which key.
    #[serde(flatten)]
    pub key: KeyName<'a>,
    /// `null`: each has its own.
    pub version: Option<String>,
    /// As a GET has it.
    pub etag: String,
    /// The token that stands for all of them: a write with it replaces them.
    pub context: Cow<'a, str>,
    /// The token for the session's next request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub session: Option<Cow<'a, str>>,
    /// With `max_staleness`: the proven age of the read, in ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u32")]
    pub staleness: Option<u32>,
    /// How many there are.
    pub siblings: usize,
    /// When the latest of them was written.
    #[schemars(extend("format" = "date-time"))]
    pub modified: String,
    /// When the last of them expires; `null`: never.
    #[schemars(extend("format" = "date-time"))]
    pub expires: Option<String>,
    /// `null`: each has its own.
    pub bytes: Option<u64>,
    /// `null`: each has its own.
    pub content_type: Option<String>,
    /// `null`: each has its own.
    pub content_encoding: Option<String>,
    /// Empty: each has its own.
    pub meta: BTreeMap<String, String>,
    /// One or more of them have a value.
    pub versions: Vec<Sibling>,
}

/// A key as JSON names it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub enum KeyName<'a> {
    /// One that is UTF-8.
    #[serde(rename = "key")]
    Text(Cow<'a, str>),
    /// The base64url of any other.
    #[serde(rename = "key64")]
    Base64(String),
}

impl<'a> KeyName<'a> {
    /// The name of a key.
    pub fn of(key: &'a [u8]) -> Self {
        match std::str::from_utf8(key) {
            Ok(text) => Self::Text(text.into()),
            Err(_) => Self::Base64(URL_SAFE_NO_PAD.encode(key)),
        }
    }
}
