//! How much a node stores of each bucket.

use serde::{Deserialize, Serialize};

/// Counts a bucket's live keys in some vnodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketCount {
    pub keys: u64,
    /// The total size of the values.
    pub bytes: u64,
    /// Only some of the vnodes were counted, and the totals are extrapolated from them.
    pub is_estimated: bool,
}

impl std::ops::AddAssign for BucketCount {
    fn add_assign(&mut self, other: Self) {
        self.keys = self.keys.saturating_add(other.keys);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.is_estimated = self.is_estimated || other.is_estimated;
    }
}

/// A bucket's live keys in some vnodes, and its expired values that still take space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketCensus {
    pub live: BucketCount,
    pub expired_bytes: u64,
}

impl std::ops::AddAssign for BucketCensus {
    fn add_assign(&mut self, other: Self) {
        self.live += other.live;
        self.expired_bytes = self.expired_bytes.saturating_add(other.expired_bytes);
    }
}
