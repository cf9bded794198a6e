//! The declaration of an index.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::number::NumberRules;
use starling_types::{IndexName, Key};

/// The maximum number of indexes per bucket.
pub const MOST_INDEXES: usize = 8;

/// The maximum number of fields per index.
pub(super) const MAX_FIELDS: usize = 4;

/// The longest JSON Pointer, in bytes.
const MAX_POINTER_BYTES: usize = 256;

/// The longest key prefix, in bytes.
const MAX_PREFIX_BYTES: usize = 256;

/// The maximum number of segments in a JSON Pointer. Each segment reparses a part of the value.
const MAX_STEPS: usize = 32;

/// Identifies one declaration. A redeclared index gets a new id, so its old rows are ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct IndexId(pub [u8; 8]);

impl IndexId {
    /// Derives the id from the declaration and the cluster state's hash. The hash alone is not unique: restoring all
    /// disks brings back an earlier cluster state, in which a different index may then be declared.
    pub fn new(name: &IndexName, definition: &IndexDefinition, state_hash: u64) -> Self {
        let declaration = postcard::to_vec(&(name, definition)).expect("plain data always encodes");
        Self(xxh3_64_with_seed(&declaration, state_hash).to_be_bytes())
    }
}

/// An index's entry in the cluster state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeclaredIndex {
    pub name: IndexName,
    /// The id under which the rows are stored.
    pub id: IndexId,
    pub definition: IndexDefinition,
}

/// The fields of an index, the keys that it covers, and whether it is unique.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "WrittenDefinition", into = "WrittenDefinition")]
pub struct IndexDefinition {
    /// The segments of each JSON Pointer.
    pub(super) fields: Vec<Vec<String>>,
    is_unique: bool,
    pub(super) numbers: NumberRules,
    /// Only keys that begin with this have rows.
    prefix: String,
}

/// An [`IndexDefinition`] as it is stored and sent.
#[derive(Serialize, Deserialize)]
struct WrittenDefinition(Vec<Vec<String>>, WrittenOptions);

/// The first two variants encode like the `is_unique` that release 0.4.0 has in this position.
#[derive(Serialize, Deserialize)]
enum WrittenOptions {
    Rounded,
    RoundedUnique,
    Exact,
    ExactUnique,
    /// Since feature level 5, at which the numbers of all new indexes are exact.
    WithPrefix {
        is_unique: bool,
        prefix: String,
    },
}

impl From<IndexDefinition> for WrittenDefinition {
    fn from(IndexDefinition { fields, is_unique, numbers, prefix }: IndexDefinition) -> Self {
        let options = match (numbers, is_unique) {
            _ if !prefix.is_empty() => WrittenOptions::WithPrefix { is_unique, prefix },
            (NumberRules::Rounded, false) => WrittenOptions::Rounded,
            (NumberRules::Rounded, true) => WrittenOptions::RoundedUnique,
            (NumberRules::Exact, false) => WrittenOptions::Exact,
            (NumberRules::Exact, true) => WrittenOptions::ExactUnique,
        };
        Self(fields, options)
    }
}

impl From<WrittenDefinition> for IndexDefinition {
    fn from(WrittenDefinition(fields, options): WrittenDefinition) -> Self {
        let (numbers, is_unique, prefix) = match options {
            WrittenOptions::Rounded => (NumberRules::Rounded, false, String::new()),
            WrittenOptions::RoundedUnique => (NumberRules::Rounded, true, String::new()),
            WrittenOptions::Exact => (NumberRules::Exact, false, String::new()),
            WrittenOptions::ExactUnique => (NumberRules::Exact, true, String::new()),
            WrittenOptions::WithPrefix { is_unique, prefix } => {
                (NumberRules::Exact, is_unique, prefix)
            }
        };
        Self { fields, is_unique, numbers, prefix }
    }
}

impl IndexDefinition {
    /// Checks a declaration.
    ///
    /// # Errors
    /// A message that says what is wrong.
    pub fn new(pointers: &[impl AsRef<str>], is_unique: bool) -> Result<Self, String> {
        if !(1..=MAX_FIELDS).contains(&pointers.len()) {
            return Err(format!("it needs 1 to {MAX_FIELDS} fields, such as [\"/status\"]"));
        }
        let fields = pointers.iter().map(|pointer| steps_of(pointer.as_ref()));
        Ok(Self {
            fields: fields.collect::<Result<_, _>>()?,
            is_unique,
            numbers: NumberRules::Exact,
            prefix: String::new(),
        })
    }

    /// Limits the index to the keys with a prefix.
    ///
    /// # Errors
    /// A message, if the prefix is too long.
    pub fn with_prefix(self, prefix: String) -> Result<Self, String> {
        if prefix.len() > MAX_PREFIX_BYTES {
            return Err(format!("its prefix has at most {MAX_PREFIX_BYTES} bytes; shorten it"));
        }
        Ok(Self { prefix, ..self })
    }

    /// Whether users would declare both alike. The feature level of the declarations may differ.
    pub fn is_declared_like(&self, other: &Self) -> bool {
        self.fields == other.fields
            && self.is_unique == other.is_unique
            && self.prefix == other.prefix
    }

    /// Whether this index refuses every duplicate that `other` would refuse.
    pub fn is_as_strict_as(&self, other: &Self) -> bool {
        self.is_unique && self.fields == other.fields && other.prefix.starts_with(&self.prefix)
    }

    /// The JSON Pointers, as they were declared.
    pub fn pointers(&self) -> Vec<String> {
        let written = |step: &String| format!("/{}", step.replace('~', "~0").replace('/', "~1"));
        self.fields.iter().map(|steps| steps.iter().map(written).collect()).collect()
    }

    /// Whether no two keys may share a term.
    pub const fn is_unique(&self) -> bool {
        self.is_unique
    }

    /// The beginning of all indexed keys. Empty if the index covers the whole bucket.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Whether a key can have rows in the index.
    pub fn covers(&self, key: &Key) -> bool {
        key.as_bytes().starts_with(self.prefix.as_bytes())
    }
}

/// Parses a JSON Pointer (RFC 6901).
fn steps_of(pointer: &str) -> Result<Vec<String>, String> {
    let mut parts = pointer.split('/');
    if pointer.len() > MAX_POINTER_BYTES || parts.clone().count() > 1 + MAX_STEPS {
        return Err(format!(
            "a field is a JSON Pointer of at most {MAX_POINTER_BYTES} bytes and {MAX_STEPS} levels"
        ));
    }
    if parts.next() != Some("") {
        return Err(format!(
            "{pointer:?} is not a JSON Pointer; write a slash before each name, such as /mail or /address/city"
        ));
    }
    if pointer.split('~').skip(1).any(|rest| !rest.starts_with(['0', '1'])) {
        return Err(format!(
            "{pointer:?} is not a JSON Pointer; write ~ as ~0, and / in a name as ~1"
        ));
    }
    Ok(parts.map(|step| step.replace("~1", "/").replace("~0", "~")).collect())
}
