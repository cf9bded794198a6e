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

/// The maximum number of operations in a batch.
pub const MOST_OPERATIONS: usize = 1_000;

pub use starling_protocol::causality::WRITTEN;

/// The maximum length of the metadata [`WRITTEN`]: a date with nanoseconds and an offset.
pub const MOST_DATE_BYTES: usize = 35;

/// The maximum size of a value's metadata, names and values together.
pub const MOST_META_BYTES: usize = 4 * 1024;

/// The maximum number of names of metadata in a batch: a hundred for each operation, as a request has a hundred headers.
pub const MOST_META_NAMES: usize = 100 * MOST_OPERATIONS;

/// Operations on keys. Each is done on its own, unless the batch is atomic.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Batch<'a> {
    /// All operations take effect at one moment and in their order, or none does. They have to be in one exact bucket.
    #[serde(default)]
    pub atomic: bool,
    /// Operations on the same key run in order. All others run concurrently.
    #[serde(borrow, deserialize_with = "read_operations")]
    #[schemars(length(max = MOST_OPERATIONS))]
    pub operations: Vec<BatchOperation<'a>>,
}

/// One operation of a batch. The fields mean the same as in a request for a single key.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BatchOperation<'a> {
    /// The kind of operation.
    pub method: BatchMethod,
    /// The namespace.
    #[serde(borrow)]
    pub bucket: Cow<'a, str>,
    /// The key, without any encoding. Set either this or `key64`.
    #[serde(borrow, default)]
    pub key: Option<Str<'a>>,
    /// The key in base64url, for binary keys.
    #[serde(borrow, default)]
    pub key64: Option<Str<'a>>,
    /// The value's bytes. A PUT has one of `value`, `text` and `json`.
    #[serde(borrow, default)]
    #[schemars(extend("contentEncoding" = "base64"))]
    pub value: Option<Str<'a>>,
    /// A value that is a text, stored as UTF-8.
    #[serde(borrow, default)]
    pub text: Option<Str<'a>>,
    /// A JSON value, stored byte for byte as sent.
    #[serde(borrow, default, deserialize_with = "read_json")]
    #[schemars(with = "serde_json::Value")]
    pub json: Option<&'a RawValue>,
    /// The edit of a POST.
    #[serde(borrow, default)]
    #[schemars(with = "EditBody")]
    pub edit: Option<&'a RawValue>,
    /// The value's media type. Defaults to `application/json` for `json`, and to `text/plain; charset=utf-8` for
    /// `text`.
    #[serde(borrow, default)]
    pub content_type: Option<Str<'a>>,
    /// How the value is encoded: stored and returned verbatim.
    #[serde(borrow, default)]
    pub content_encoding: Option<Str<'a>>,
    /// User metadata, like the `Starling-Meta-` headers of other requests.
    #[serde(default, deserialize_with = "read_meta")]
    pub meta: Option<BTreeMap<String, String>>,
    /// The `Starling-Context` of a write.
    #[serde(borrow, default)]
    pub context: Option<Str<'a>>,
    /// When the value expires.
    #[serde(borrow, default)]
    pub ttl: Option<Str<'a>>,
    /// Entity tags with their quotes, or `*`.
    #[serde(borrow, default, deserialize_with = "read_condition")]
    #[schemars(with = "String")]
    pub if_match: Option<Str<'a>>,
    /// Entity tags with their quotes, or `*`.
    #[serde(borrow, default, deserialize_with = "read_condition")]
    #[schemars(with = "String")]
    pub if_none_match: Option<Str<'a>>,
    /// Identifies the write, so that a retry has no second effect.
    #[serde(borrow, default)]
    pub idempotency_key: Option<Str<'a>>,
    /// The `Starling-Sender` of a write.
    #[serde(borrow, default)]
    pub sender: Option<Str<'a>>,
    /// The `Starling-Session`: `new`, or the token from the last result for this key.
    #[serde(borrow, default)]
    pub session: Option<Str<'a>>,
}

impl BatchOperation<'_> {
    /// The number of names in `meta`.
    pub fn meta_names(&self) -> usize {
        self.meta.as_ref().map_or(0, BTreeMap::len)
    }
}

/// The kind of operation.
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

/// A string that borrows from the input, unless it has escapes.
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

/// Reads the `json` field. A `null` becomes `Some`, because it is a JSON value to store and not a missing field.
fn read_json<'de, D: Deserializer<'de>>(from: D) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(from).map(Some)
}

/// Reads a condition. `null` is refused, because an unset variable would otherwise make a write unconditional.
fn read_condition<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Str<'de>>, D::Error> {
    let tags = Option::deserialize(from)?;
    let unset = || {
        serde::de::Error::custom("a condition is null; leave it out for an operation without it")
    };
    tags.ok_or_else(unset).map(Some)
}

/// Reads the `meta` field, but no more names than a batch may have.
fn read_meta<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<BTreeMap<String, String>>, D::Error> {
    struct Meta;

    impl<'de> Visitor<'de> for Meta {
        type Value = Option<BTreeMap<String, String>>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object of texts")
        }

        fn visit_unit<E>(self) -> Result<Self::Value, E> {
            Ok(None)
        }

        fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Self::Value, A::Error> {
            let mut meta = BTreeMap::new();
            while let Some((name, text)) = fields.next_entry()? {
                if meta.len() == MOST_META_NAMES {
                    return Err(A::Error::custom(TOO_MANY_NAMES));
                }
                meta.insert(name, text);
            }
            Ok(Some(meta))
        }
    }

    from.deserialize_any(Meta)
}

/// Reads an object only. Serde's derived code would also accept an array of the fields.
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
            let mut names = 0;
            loop {
                let next = list.next_element::<Element<'de>>();
                match next.map_err(|error| A::Error::custom(at_index(operations.len(), &error)))? {
                    None => return Ok(operations),
                    Some(_) if operations.len() == MOST_OPERATIONS => {
                        return Err(A::Error::custom(TOO_MANY));
                    }
                    Some(Element(operation)) => {
                        names += operation.meta_names();
                        operations.push(operation);
                    }
                }
                if names > MOST_META_NAMES {
                    return Err(A::Error::custom(TOO_MANY_NAMES));
                }
            }
        }
    }

    from.deserialize_seq(Operations)
}

/// The error message for a batch with more than [`MOST_META_NAMES`].
pub const TOO_MANY_NAMES: &str =
    "a batch has at most 100,000 names of metadata; send fewer in each batch";

/// The error message for a batch with more than [`MOST_OPERATIONS`].
pub const TOO_MANY: &str =
    "a batch has at most 1,000 operations; send the others in a batch of their own";

/// Prefixes an error with the index of its operation.
pub fn at_index(index: usize, error: &dyn fmt::Display) -> String {
    format!("operation {} (operations[{index}]): {error}", index + 1)
}

/// The results of a batch.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BatchResults<'a> {
    /// The number of results with a status of 400 or above.
    pub failed: usize,
    /// In the order of the operations.
    pub results: Vec<OperationResult<'a>>,
}

/// The result of one operation, with the status that it would have had as a single request.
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
    /// A write succeeded, or a GET found the value unmodified.
    Done(DoneOperation<'a>),
}

/// Why an operation was not done.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct FailedOperation<'a> {
    /// The HTTP status, 400 or above.
    pub status: u16,
    /// The machine-readable error code.
    pub code: Cow<'a, str>,
    /// The cause of the error, and how to fix it.
    pub detail: Cow<'a, str>,
    /// Whether the write may have been applied despite the error.
    pub maybe_applied: bool,
    /// When to try again, in seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_after: Option<u16>,
    /// The context token of the current value, or of the write that may have been applied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub context: Option<Cow<'a, str>>,
    /// The token for the session's next request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub session: Option<Cow<'a, str>>,
    /// With `max_staleness`: an upper bound on how stale the result is, in ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u32")]
    pub staleness: Option<u32>,
    /// With `not-unique`: the index that has refused the write.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<Cow<'a, str>>,
    /// With `precondition-failed`: the field whose `expect` or bound has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub field: Option<Cow<'a, str>>,
    /// The entity tag of the current value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etag: Option<Cow<'a, str>>,
    /// With `not-found`: whether the key has had a value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "bool")]
    pub deleted: Option<bool>,
}

/// The result of a successful write, or of a GET whose value is unmodified.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct DoneOperation<'a> {
    /// 204; 200 for an edit; or 304.
    pub status: u16,
    /// The version that was written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The entity tag, if the key has a single version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etag: Option<String>,
    /// The token for the next write.
    pub context: Cow<'a, str>,
    /// The token for the session's next request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub session: Option<Cow<'a, str>>,
    /// With `max_staleness`: an upper bound on how stale the result is, in ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u32")]
    pub staleness: Option<u32>,
    /// The number of concurrent versions.
    pub siblings: usize,
    /// When the key expires, if it does.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub expires: Option<String>,
    /// In an exact bucket: the revision of the write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub revision: Option<u64>,
    /// With `idempotency_key`: whether the write had already been applied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replayed: Option<bool>,
    /// For an edit: the incremented numbers, by their paths.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "BTreeMap<String, i64>")]
    pub counters: Option<BTreeMap<String, i64>>,
    /// For an edit with a bound whose field is missing: the likely mistake. The text is for people, and may change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub hint: Option<String>,
}

/// A key with one value.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct FoundValue<'a> {
    /// 200.
    pub status: u16,
    /// The key.
    #[serde(flatten)]
    pub key: KeyName<'a>,
    /// The version's public name.
    pub version: String,
    /// The entity tag, as a GET returns it.
    pub etag: String,
    /// The token for the next write.
    pub context: Cow<'a, str>,
    /// The token for the session's next request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub session: Option<Cow<'a, str>>,
    /// With `max_staleness`: an upper bound on how stale the result is, in ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u32")]
    pub staleness: Option<u32>,
    /// Always 1.
    pub siblings: usize,
    /// When it was written.
    #[schemars(extend("format" = "date-time"))]
    pub modified: String,
    /// For a restored or imported value: the date of its original write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String", extend("format" = "date-time"))]
    pub written: Option<String>,
    /// When it expires; `null`: never.
    #[schemars(extend("format" = "date-time"))]
    pub expires: Option<String>,
    /// In an exact bucket: the revision of the write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub revision: Option<u64>,
    /// The length of the value.
    pub bytes: usize,
    /// The stored media type.
    pub content_type: Cow<'a, str>,
    /// The stored content encoding.
    pub content_encoding: Option<Cow<'a, str>>,
    /// The stored user metadata.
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
    /// The key.
    #[serde(flatten)]
    pub key: KeyName<'a>,
    /// Always `null`; see `versions`.
    pub version: Option<String>,
    /// The entity tag, as a GET returns it.
    pub etag: String,
    /// The context token that covers all siblings. A write with it replaces them.
    pub context: Cow<'a, str>,
    /// The token for the session's next request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub session: Option<Cow<'a, str>>,
    /// With `max_staleness`: an upper bound on how stale the result is, in ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u32")]
    pub staleness: Option<u32>,
    /// The number of concurrent versions.
    pub siblings: usize,
    /// When the latest sibling was written.
    #[schemars(extend("format" = "date-time"))]
    pub modified: String,
    /// When the last sibling expires; `null`: never.
    #[schemars(extend("format" = "date-time"))]
    pub expires: Option<String>,
    /// Always `null`; see `versions`.
    pub bytes: Option<u64>,
    /// Always `null`; see `versions`.
    pub content_type: Option<String>,
    /// Always `null`; see `versions`.
    pub content_encoding: Option<String>,
    /// Always empty; see `versions`.
    pub meta: BTreeMap<String, String>,
    /// The siblings. At least one has a value.
    pub versions: Vec<Sibling>,
}

/// A key in JSON.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub enum KeyName<'a> {
    /// A UTF-8 key.
    #[serde(rename = "key")]
    Text(Cow<'a, str>),
    /// Any other key, in base64url.
    #[serde(rename = "key64")]
    Base64(String),
}

impl<'a> KeyName<'a> {
    /// Chooses the JSON form for `key`.
    pub fn of(key: &'a [u8]) -> Self {
        match std::str::from_utf8(key) {
            Ok(text) => Self::Text(text.into()),
            Err(_) => Self::Base64(URL_SAFE_NO_PAD.encode(key)),
        }
    }
}
