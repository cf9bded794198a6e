//! The request that a listing sends to a replica.

use serde::{Deserialize, Serialize};

use super::Part;
use starling_types::{Bucket, KeyRange, Order, VnodeId};

/// Asks for a bucket's records in some vnodes.
///
/// A single vnode with [`Part::Heads`] is a special case. If the range starts with a run of deleted records, the
/// response has checkpoints in that run ([`starling_protocol::listing::Checkpoint`]). Each states that all records up
/// to some key are deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListAsk {
    pub bucket: Bucket,
    pub range: KeyRange,
    /// The key order within each vnode.
    pub order: Order,
    /// The vnodes to list, each with the part of the records to return.
    pub vnodes: Vec<(VnodeId, Part)>,
    /// At most this many records of all vnodes together.
    pub max_records: u32,
    /// At most this many bytes of records are read, but at least one record.
    pub max_bytes: u32,
}
