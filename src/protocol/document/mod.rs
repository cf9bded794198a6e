//! Edits of JSON, and documents whose concurrent writes merge (correctness, section 15).
//!
//! A [`DocumentEdit`] changes plain JSON, which is all that an exact bucket needs. In a document bucket, the value of each
//! version is a *state*: the JSON, and who wrote which part of it. Siblings are *joined* when they are read or replaced.
//!
//! | file | what it does |
//! |---|---|
//! | `json.rs` | parses JSON, and writes its canonical form |
//! | `edit.rs`, `plain.rs` | parse an edit, and apply it to plain JSON |
//! | `conditions.rs` | checks `expect` and the bounds of an edit |
//! | `state.rs`, `codec.rs` | the parts of a state, the JSON that they show, and their bytes |
//! | `join.rs`, `receipts.rs` | join siblings, and count a repeated increment once |
//! | `draft.rs`, `change.rs` | make the next state from clients' writes |
//! | `yielding.rs` | lets clients' writes win over an undo |
//! | `purged.rs` | removes the writes that a rollback has brought back |
//! | `memory.rs` | estimates the memory that parsing takes |
//!
//! Sources: Almeida, Shoker, Baquero, *Delta State Replicated Data Types* (2018), for the rule that a join drops an
//! entry if one side has seen it but no longer holds it.

mod change;
mod codec;
mod conditions;
mod draft;
mod edit;
mod join;
mod json;
mod memory;
mod plain;
mod purged;
mod receipts;
mod state;
mod yielding;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use conditions::{FieldNote, FieldReport, NamedConditions};
pub use draft::{
    DocumentDraft, DocumentWrite, DocumentWriter, NO_ACTOR, Replay, check_document, context_holds,
};
pub use edit::DocumentEdit;
pub use json::JsonRules;
pub use memory::{memory_for_record, memory_for_source};
pub(crate) use plain::{EditOutcome, edit_with_note};
pub use plain::{edit_value, increment_value};
pub use receipts::Sender;
pub use state::DocumentState;

use starling_types::Bucket;

/// The maximum number of paths in an edit.
pub const MOST_PATHS: usize = 100;

/// The maximum nesting depth of objects and arrays, including the root.
pub const MOST_LEVELS: usize = 32;

/// No write makes the JSON of a document longer than this.
pub const MOST_DOCUMENT_BYTES: usize = 1 << 20;

/// The maximum number of objects outside a document's arrays, and also within each array element. The limit bounds
/// memory, because each parsed object takes kilobytes.
pub const MOST_OBJECTS: usize = 10_000;

/// The longest JSON that is parsed. It leaves room for white space, and for documents that merges have enlarged.
pub const MOST_SOURCE_BYTES: usize = 4 * MOST_DOCUMENT_BYTES;

/// The longest value of an `lww` bucket that takes increments, and the longest such edit. Both are parsed without a
/// reservation of memory.
pub const MOST_INCREMENTED_BYTES: usize = 4 << 10;

/// The `Content-Type` of a document.
pub const JSON_TYPE: &str = "application/json";

/// The numbers that an edit has incremented, by their paths.
pub type Counters = BTreeMap<String, i64>;

/// The meaning of a write's value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteKind {
    /// The key's new value, or a tombstone.
    #[default]
    Whole,
    /// The JSON of a [`DocumentEdit`].
    Edit,
    /// The value is ignored: the key only gets a new expiry. Outside documents, since feature level 5.
    Touch,
    /// Like `Whole`, but concurrent writes of other kinds win. Since feature level 5.
    Yielding,
    /// Like `Whole`, for a touch that brings the current value with it. A condition must name the versions that it has
    /// read. Since feature level 5.
    Rewrite,
    /// An edit with only increments, which the minter applies to the existing value of an `lww` bucket. Since feature
    /// level 5.
    Increment,
}

impl WriteKind {
    /// Whether the write's value is the JSON of a [`DocumentEdit`].
    pub const fn is_edit(self) -> bool {
        matches!(self, Self::Edit | Self::Increment)
    }
}

/// Why an edit or a document was refused. Nothing was written.
///
/// Exact buckets store these, so variants are only added at the end.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum DocumentError {
    /// The request is invalid regardless of the stored value.
    #[error("{0}")]
    Invalid(String),
    /// The bucket does not support edits.
    #[error(
        "bucket {0} takes no edits; if it is empty, run `starling bucket set {0} --documents true`. Otherwise use a document \
         bucket or an exact one"
    )]
    Off(Bucket),
    /// The stored value can't be edited.
    #[error("the key's value is not a JSON object, so it can't be edited; replace it with a PUT")]
    NoObject,
    /// The value at a path has the wrong type.
    #[error(
        "{path} is {found}, but the edit needs {needed} there; replace it with set, or delete it"
    )]
    WrongType {
        /// The JSON Pointer of the value.
        path: String,
        /// The type at that path.
        found: JsonType,
        /// The type that the edit needs.
        needed: JsonType,
    },
    /// The number at this path would leave the range of 64 bits.
    #[error("{0} would leave the range of 64-bit integers; replace it with set, or delete it")]
    Overflow(String),
    /// A limit is exceeded.
    #[error(transparent)]
    TooLarge(#[from] DocumentLimit),
    /// The stored value can't be parsed, for this reason.
    #[error("{0}")]
    Unreadable(String),
}

/// A limit of edits and documents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum DocumentLimit {
    /// [`MOST_PATHS`].
    #[error("an edit has at most {MOST_PATHS} paths; split it into several edits")]
    Paths,
    /// [`MOST_LEVELS`].
    #[error(
        "a document has at most {MOST_LEVELS} levels of objects and arrays; reduce the nesting"
    )]
    Levels,
    /// [`MOST_DOCUMENT_BYTES`].
    #[error(
        "a document has at most 1 MiB of JSON; remove something, or spread it over several keys"
    )]
    Bytes,
    /// The setting `max_value_bytes`.
    #[error(
        "the stored document would exceed max_value_bytes; remove something, or spread it over several keys"
    )]
    StoredBytes,
    /// [`MOST_OBJECTS`].
    #[error(
        "a document has at most {MOST_OBJECTS} objects, and so has each element of an array; put them into an array, or \
         spread them over several keys"
    )]
    Objects,
    /// [`MOST_SOURCE_BYTES`].
    #[error(
        "the JSON is longer than 4 MiB, and a document has at most 1 MiB without white space; send less"
    )]
    SourceBytes,
}

/// The type of a JSON value, as errors name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JsonType {
    Object,
    Array,
    Integer,
    Number,
    String,
    Boolean,
    Null,
}

impl std::fmt::Display for JsonType {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Object => "an object",
            Self::Array => "an array",
            Self::Integer => "an integer",
            Self::Number => "a number with a fraction or an exponent",
            Self::String => "a string",
            Self::Boolean => "a boolean",
            Self::Null => "null",
        })
    }
}
