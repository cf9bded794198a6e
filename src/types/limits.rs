//! The limits of a token or a bucket.

use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// One kind of limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Limit {
    /// The request rate on each node. Each operation of a batch and each listed key also counts.
    RequestsPerSecond,
    /// The bytes of values read or written per second, on each node.
    BytesPerSecond,
    /// Open requests, on each node.
    RequestsAtOnce,
    /// The quota of a bucket: its keys and values in the whole cluster.
    StoredBytes,
}

impl Limit {
    /// All kinds.
    pub const ALL: [Self; 4] =
        [Self::RequestsPerSecond, Self::BytesPerSecond, Self::RequestsAtOnce, Self::StoredBytes];

    /// The name in the API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::RequestsPerSecond => "requests_per_second",
            Self::BytesPerSecond => "bytes_per_second",
            Self::RequestsAtOnce => "requests_at_once",
            Self::StoredBytes => "stored_bytes",
        }
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The text is not the name of a [`Limit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a limit is requests_per_second, bytes_per_second, requests_at_once or stored_bytes")]
pub struct LimitError;

impl FromStr for Limit {
    type Err = LimitError;

    fn from_str(text: &str) -> Result<Self, LimitError> {
        Self::ALL.into_iter().find(|limit| limit.name() == text).ok_or(LimitError)
    }
}

/// A value for each limit that is set. The array is stored in the cluster state, so its length is fixed. A new kind of
/// limit needs its own field in the cluster state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits([Option<NonZeroU64>; 4]);

impl Limits {
    /// The value of a limit, if it is set.
    pub fn get(&self, limit: Limit) -> Option<u64> {
        self.0[limit as usize].map(NonZeroU64::get)
    }

    /// Sets or removes a limit.
    pub const fn set(&mut self, limit: Limit, value: Option<NonZeroU64>) {
        self.0[limit as usize] = value;
    }

    /// Whether no limit is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The limits that are set.
    pub fn iter(&self) -> impl Iterator<Item = (Limit, u64)> {
        Limit::ALL.into_iter().filter_map(|limit| Some((limit, self.get(limit)?)))
    }
}
