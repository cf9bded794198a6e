//! Hybrid logical clock stamps (Kulkarni et al., *Logical Physical Clocks*, 2014, section 3).

use std::fmt;

use serde::{Deserialize, Serialize};

/// The time of a write: milliseconds since 1970, and a counter that orders events within a millisecond. Only `lww`
/// buckets use it to choose between different values.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct HlcStamp {
    wall_ms: u64,
    logical: u32,
}

impl HlcStamp {
    pub const fn new(wall_ms: u64, logical: u32) -> Self {
        Self { wall_ms, logical }
    }

    /// Milliseconds since 1970.
    pub const fn wall_ms(self) -> u64 {
        self.wall_ms
    }

    /// The order within one millisecond.
    pub const fn logical(self) -> u32 {
        self.logical
    }
}

impl fmt::Display for HlcStamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.wall_ms, self.logical)
    }
}
