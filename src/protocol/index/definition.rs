//! The declaration of an index.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use starling_types::IndexName;

/// The most indexes of a bucket.
pub const MOST_INDEXES: usize = 8;

/// The most fields of an index.
pub(super) const MOST_FIELDS: usize = 4;

/// The longest JSON Pointer, in bytes.
const MOST_POINTER_BYTES: usize = 256;

/// The most steps of a JSON Pointer. Each step parses a part of the value again.
const MOST_STEPS: usize = 32;

/// Names one declaration. An index that is declared again gets another id, so its old rows never count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct IndexId(pub [u8; 8]);

impl IndexId {
    /// The id of an index that is declared on top of the cluster state with this hash. After a restore of all disks, that
    /// state can come again with another declaration.
    pub fn new(name: &IndexName, definition: &IndexDefinition, state_hash: u64) -> Self {
        let declaration = postcard::to_stdvec(&(name, definition)).expect("they have no maps");
        Self(xxh3_64_with_seed(&declaration, state_hash).to_be_bytes())
    }
}

/// An index as the cluster state has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeclaredIndex {
    /// Its name in the bucket.
    pub name: IndexName,
    /// Names its rows.
    pub id: IndexId,
    /// Its fields.
    pub definition: IndexDefinition,
}

/// The fields of an index, and whether it is unique.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexDefinition {
    /// The steps of each JSON Pointer.
    pub(super) fields: Vec<Vec<String>>,
    is_unique: bool,
}

impl IndexDefinition {
    /// Checks a declaration.
    ///
    /// # Errors
    /// A sentence that says what is wrong.
    pub fn new(pointers: &[impl AsRef<str>], is_unique: bool) -> Result<Self, String> {
        if !(1..=MOST_FIELDS).contains(&pointers.len()) {
            return Err(format!("it needs 1 to {MOST_FIELDS} fields, such as [\"/status\"]"));
        }
        let fields = pointers.iter().map(|pointer| steps_of(pointer.as_ref()));
        Ok(Self { fields: fields.collect::<Result<_, _>>()?, is_unique })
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
}

/// Parses a JSON Pointer (RFC 6901).
fn steps_of(pointer: &str) -> Result<Vec<String>, String> {
    let mut parts = pointer.split('/');
    if pointer.len() > MOST_POINTER_BYTES || parts.clone().count() > 1 + MOST_STEPS {
        return Err(format!(
            "a field is a JSON Pointer of at most {MOST_POINTER_BYTES} bytes and {MOST_STEPS} levels"
        ));
    }
    if parts.next() != Some("") {
        return Err(format!(
            "{pointer:?} is no JSON Pointer; write a slash before each name, such as /mail or /address/city"
        ));
    }
    if pointer.split('~').skip(1).any(|rest| !rest.starts_with(['0', '1'])) {
        return Err(format!(
            "{pointer:?} is no JSON Pointer; write ~ as ~0, and / in a name as ~1"
        ));
    }
    Ok(parts.map(|step| step.replace("~1", "/").replace("~0", "~")).collect())
}
