//! A summary of the data that a node stores for a bucket.

use serde::{Deserialize, Serialize};

/// Reported by a node that has at least one record or hint of the bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holdings {
    /// There are values, or records that can't be read.
    pub has_values: bool,
    /// The node stores hints for other nodes.
    pub has_hints: bool,
    /// The minimum time until deleted keys can be purged.
    pub grace_left_ms: u64,
}

impl Holdings {
    /// Combines the holdings of two nodes.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            has_values: self.has_values || other.has_values,
            has_hints: self.has_hints || other.has_hints,
            grace_left_ms: self.grace_left_ms.max(other.grace_left_ms),
        }
    }
}
