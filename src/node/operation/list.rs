//! Listing the keys of a bucket.

use super::{EtagSet, OperationError, ReadFreshness, RequestOptions};
use crate::memory::Share;
use starling_protocol::causality::{BodyLengths, Shown};
pub use starling_protocol::listing::{CursorError, Selection};
use starling_types::Key;

/// A page of a bucket's keys.
#[derive(Clone, Debug)]
pub struct List {
    /// Which keys.
    pub selection: Selection,
    /// At most so many.
    pub limit: usize,
    /// Whether the values' bodies are wanted.
    pub with_values: bool,
    /// Where the page before ended.
    pub cursor: Option<String>,
    /// Level, deadline, request id.
    pub terms: RequestOptions,
}

/// A key that has a value, as a GET at the list's level would show it.
#[derive(Clone, Debug)]
pub struct ListedKey {
    /// Which key.
    pub key: Key,
    /// Its value or siblings, under the bucket's policy.
    pub shown: Shown,
    /// The lengths of the bodies, if they were left out.
    pub lengths: BodyLengths,
    /// From when on it reads as deleted, in ms since 1970; `None`: never.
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
    /// Fewer than asked for, or none, if it took long to find them.
    pub keys: Vec<ListedKey>,
    /// Whether the keys of all pages are in the order of their bytes.
    pub is_sorted: bool,
    /// One member of an exact bucket was read without asking the others.
    pub is_stale: bool,
    /// The cursor of the next page; `None`: this is the last one.
    pub next: Option<String>,
    /// The memory reserved for the values while they are held.
    pub shares: Vec<Share>,
    /// Only an exact bucket sets this.
    pub freshness: ReadFreshness,
}

/// Why keys were not listed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ListError {
    /// The cursor can't be used for this list.
    #[error(transparent)]
    Cursor(#[from] CursorError),
    /// The keys are in no order that could be reversed.
    #[error(
        "reverse goes only with the keys of one group: prefix has to contain the group_by of the bucket"
    )]
    Unsorted,
    /// Nodes of release 0.1.0, which can't list keys, are still in the cluster.
    #[error(
        "some nodes still run release 0.1.0, which can't list keys; upgrade them (see `starling cluster upgrade`)"
    )]
    OldNodes,
    /// The keys could not be read.
    #[error(transparent)]
    Operation(#[from] OperationError),
}
