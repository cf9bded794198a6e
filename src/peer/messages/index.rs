//! The messages about indexes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::VnodeSet;
use starling_protocol::index::{BuildState, IndexId, RowPage, key_at};
use starling_types::{Bucket, Key, KeyRange, Order};

/// A request about indexes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum IndexAsk {
    /// Reads the first rows of a range in an ordinary bucket, up to the given number of positions.
    Rows(Bucket, IndexRange, u32),
    /// Asks for the progress of the receiver's index builds.
    Builds,
}

/// The part of an index that a page reads.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct IndexRange {
    pub id: IndexId,
    /// The positions that remain to be read.
    pub positions: KeyRange,
    /// Whether the range is read in ascending or descending order.
    pub order: Order,
    /// Rows of keys without this prefix are skipped.
    pub key_prefix: Bytes,
}

impl IndexRange {
    /// Whether the key in an index position starts with `key_prefix`. Only for ordinary buckets.
    pub fn has_key_at(&self, position: &Bytes) -> bool {
        self.key_prefix.is_empty()
            || key_at(position).is_some_and(|key| key.as_bytes().starts_with(&self.key_prefix))
    }
}

/// The response to an [`IndexAsk`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum IndexAnswer {
    /// The rows, and the vnodes that may lack some.
    Rows(RowPage, VnodeSet),
    /// The node has not built the index yet.
    Building,
    /// To [`IndexAsk::Builds`].
    Builds(Vec<BuildReport>),
}

/// A node's indexes of one bucket. For an exact bucket, these are the indexes that the node's member has applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuildReport {
    pub bucket: Bucket,
    /// Each index with its state.
    pub indexes: Vec<(IndexId, BuildState)>,
}

impl BuildReport {
    /// Whether any index is being built.
    pub fn is_building(&self) -> bool {
        self.indexes.iter().any(|(_, state)| matches!(state, BuildState::Building(_)))
    }

    /// The state of an index, if the report has it.
    pub fn state_of(&self, id: IndexId) -> Option<&BuildState> {
        self.indexes.iter().find(|(reported, _)| *reported == id).map(|(_, state)| state)
    }
}

/// Says where or why a page of an index query ended, in an exact bucket.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum IndexPageEnd {
    /// The keys were read up to this position; `None` if no further key matches.
    Read(Option<Bytes>),
    /// Nothing was read: the index is not built yet.
    Building,
    /// Nothing was read: building the unique index failed, because these two keys have the same term.
    Failed(Key, Key),
    /// Takes the place of [`Self::Read`] if this many keys were only counted.
    Counted(u32, Option<Bytes>),
}
