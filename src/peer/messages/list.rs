//! What is asked of a replica for a listing.

use serde::{Deserialize, Serialize};

use super::Part;
use starling_types::{Bucket, KeyRange, Order, VnodeId};

/// Asks for a bucket's records in some vnodes.
///
/// A single vnode with [`Part::Heads`] asks for checkpoints in the deleted records with which its range begins, instead of
/// records ([`starling_protocol::listing::Checkpoint`]). Release 0.2.0 answers that with digests of records, in which no
/// checkpoint is found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListAsk {
    /// Which bucket.
    pub bucket: Bucket,
    /// Which keys of it.
    pub range: KeyRange,
    /// In which order, within each vnode.
    pub order: Order,
    /// Which vnodes, and how much of their records.
    pub vnodes: Vec<(VnodeId, Part)>,
    /// At most this many records of all vnodes together.
    pub max_records: u32,
    /// At most this many bytes of records are read, but at least one record.
    pub max_bytes: u32,
}
