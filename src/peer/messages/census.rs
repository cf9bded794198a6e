//! How much a node stores of each bucket.

use serde::{Deserialize, Serialize};

/// The keys of a bucket that have a value, in some vnodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketCount {
    /// How many there are.
    pub keys: u64,
    /// The size of their values.
    pub bytes: u64,
    /// Only some of the vnodes were counted.
    pub is_estimated: bool,
}

impl std::ops::AddAssign for BucketCount {
    fn add_assign(&mut self, other: Self) {
        self.keys = self.keys.saturating_add(other.keys);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.is_estimated = self.is_estimated || other.is_estimated;
    }
}
