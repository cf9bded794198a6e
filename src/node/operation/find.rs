//! Finding keys by an index.

use bytes::Bytes;

use super::{CursorError, ListedKey, OperationError, Reached};
use crate::memory::Share;
pub use starling_protocol::index::{IndexQuery, QueryParts};
use starling_types::{Bucket, IndexName, Key};

/// The keys of one page of a query.
#[derive(Debug, Default)]
pub(crate) struct FoundPage {
    pub keys: Vec<ListedKey>,
    /// The number of keys that were counted instead.
    pub counted: usize,
    /// The position after which the next page begins; `None` if this is the last page.
    pub last: Option<Bytes>,
    /// The memory reserved for the values.
    pub shares: Vec<Share>,
}

/// Why a query has no result.
#[derive(Clone, Debug, thiserror::Error)]
pub enum FindError {
    /// The bucket has no index of this name.
    #[error(
        "bucket {0} has no index {1}; check the name with `starling bucket get {0}`, or declare it with `starling index \
         create {0} {1} /FIELD`"
    )]
    NoSuchIndex(Bucket, IndexName),
    /// The query does not fit the index.
    #[error("{0}")]
    Unfit(String),
    /// The cursor can't be used for this query.
    #[error("{}", wrong_cursor(*.0))]
    Cursor(#[from] CursorError),
    /// Too few replicas have built the index.
    #[error("index {0} is being built; retry later. `starling cluster status` shows the progress")]
    Building(IndexName),
    /// The build of this unique index has found two keys with one term.
    #[error(
        "index {} is unique, but the keys {} and {} had the same values when it was built, so it enforces nothing. If \
         such keys may share values, declare it with the prefix of those that may not, or drop it. Otherwise change or delete \
         one of them, and declare the index again",
        .0, quoted(.1), quoted(.2)
    )]
    Failed(IndexName, Key, Key),
    /// Too few replicas of this partition are up and complete.
    #[error(
        "a query needs a majority of the replicas of every partition, and one partition has only {} of {} that are up and \
         complete; retry, and see `starling cluster status`",
        .0.acks.got, .0.acks.n
    )]
    Unavailable(Reached),
    /// The keys could not be read.
    #[error(transparent)]
    Operation(#[from] OperationError),
}

const fn wrong_cursor(error: CursorError) -> &'static str {
    match error {
        CursorError::Foreign => {
            "the cursor was not made for this query, or the index was declared again since; send `next` as it was, with \
             the same equal, start, end, prefix and reverse, or begin again without a cursor"
        }
        CursorError::Old => "the cursor is older than 24 hours; begin again without one",
    }
}

/// Quotes a key for a message.
/// Says that the successor of a unique index has found two keys with one term.
pub(crate) fn why_unchanged(index: &IndexName, one: &Key, other: &Key) -> String {
    format!(
        "index {index} stays as it was, because the keys {} and {} have the same values under its new declaration. Change or \
         delete one of them and declare it again, or go back to its former declaration",
        quoted(one),
        quoted(other)
    )
}

fn quoted(key: &Key) -> String {
    match std::str::from_utf8(key.as_bytes()) {
        Ok(text) => format!("{text:?}"),
        Err(_) => format!("\"{}\"", key.as_bytes().escape_ascii()),
    }
}
