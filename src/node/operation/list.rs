//! Listing the keys of a bucket.

use super::{EtagSet, OperationError, ReadFreshness, RequestOptions};
use crate::memory::Share;
use starling_protocol::causality::{BodyLengths, Shown};
pub use starling_protocol::listing::{CursorError, Selection};
use starling_types::Key;

/// A request for one page of a bucket's keys.
#[derive(Clone, Debug)]
pub struct List {
    pub selection: Selection,
    /// The maximum number of keys.
    pub limit: usize,
    /// Whether the values' bodies are wanted.
    pub with_values: bool,
    /// The page has only the number of its keys.
    pub is_count: bool,
    /// Where the previous page ended.
    pub cursor: Option<String>,
    pub terms: RequestOptions,
}

/// A key that has a value, as a GET at the list's level would show it.
#[derive(Clone, Debug)]
pub struct ListedKey {
    pub key: Key,
    /// The value or the siblings, under the bucket's policy.
    pub shown: Shown,
    /// The lengths of the bodies, if they were left out.
    pub lengths: BodyLengths,
    /// The expiry, in ms since 1970; `None` means never.
    pub expires_ms: Option<u64>,
    /// Identifies the set of versions.
    pub set: EtagSet,
    /// The sealed context token.
    pub context: String,
    /// In an exact bucket: the revision of its last write.
    pub revision: Option<u64>,
}

/// A page of a list.
#[derive(Debug, Default)]
pub struct ListAnswer {
    /// May be short or empty, if the scan took too long.
    pub keys: Vec<ListedKey>,
    /// The number of keys that were counted instead of listed.
    pub counted: usize,
    /// Whether the keys are in byte order across all pages.
    pub is_sorted: bool,
    /// One member of an exact bucket was read without asking the others.
    pub is_stale: bool,
    /// The index rounds an integer of the query, so neighbouring integers match too.
    pub is_rounded: bool,
    /// The cursor of the next page; `None`: this is the last one.
    pub next: Option<String>,
    /// The memory reserved for the values while they are held.
    pub shares: Vec<Share>,
    /// Only an exact bucket sets this.
    pub freshness: ReadFreshness,
}

impl ListAnswer {
    /// The number of keys on the page, whether they were listed or counted.
    pub const fn key_count(&self) -> usize {
        self.keys.len() + self.counted
    }
}

/// Why keys were not listed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ListError {
    /// The cursor can't be used for this list.
    #[error(transparent)]
    Cursor(#[from] CursorError),
    /// `reverse` was requested, but the keys are not sorted.
    #[error(
        "reverse works only with the keys of one group: prefix has to contain the group_by of the bucket"
    )]
    Unsorted,
    /// The keys could not be read.
    #[error(transparent)]
    Operation(#[from] OperationError),
}
