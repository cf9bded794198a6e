//! Ranges of keys, in the order of their bytes.

use std::ops::Bound;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The direction in which keys are read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// The least key first.
    #[default]
    Ascending,
    /// The greatest key first.
    Descending,
}

impl Order {
    /// The bound that makes [`KeyRange::left_from`] resume after `key`.
    pub fn behind(self, key: &[u8]) -> Bytes {
        match self {
            Self::Ascending => successor_of(key),
            Self::Descending => Bytes::copy_from_slice(key),
        }
    }

    /// The bound that makes [`KeyRange::left_from`] resume at `key`.
    pub fn with(self, key: &[u8]) -> Bytes {
        match self {
            Self::Ascending => Bytes::copy_from_slice(key),
            Self::Descending => successor_of(key),
        }
    }
}

/// The next possible key: `key` with a zero byte appended.
fn successor_of(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// The half-open range of keys from `start` to `end`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    /// The inclusive lower bound.
    pub start: Bytes,
    /// The exclusive upper bound, if any.
    pub end: Option<Bytes>,
}

impl KeyRange {
    pub fn new(start: impl Into<Bytes>, end: impl Into<Bytes>) -> Self {
        Self { start: start.into(), end: Some(end.into()) }
    }

    /// Every key.
    pub const fn all() -> Self {
        Self { start: Bytes::new(), end: None }
    }

    /// The keys that begin with `prefix`.
    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        let start = prefix.into();
        let end = end_of_prefix(&start);
        Self { start, end }
    }

    /// One key alone.
    pub fn only(key: Bytes) -> Self {
        let end = successor_of(&key);
        Self::new(key, end)
    }

    /// The part of this range at or after `key`.
    #[must_use]
    pub fn resume_at(&self, key: Bytes) -> Self {
        Self { start: key.max(self.start.clone()), end: self.end.clone() }
    }

    /// The part of this range after `key`.
    #[must_use]
    pub fn resume_behind(&self, key: &[u8]) -> Self {
        self.resume_at(successor_of(key))
    }

    /// The unread part of this range after a scan up to `bound`: the keys at or above it if ascending, or below it if
    /// descending.
    #[must_use]
    pub fn left_from(&self, bound: Bytes, order: Order) -> Self {
        match order {
            Order::Ascending => self.resume_at(bound),
            Order::Descending => {
                let end = self.end.as_ref().map_or(bound.clone(), |end| bound.min(end.clone()));
                Self { start: self.start.clone(), end: Some(end) }
            }
        }
    }

    /// The part of this range that a scan has read when it has passed `last`.
    #[must_use]
    pub fn read_through(&self, last: &[u8], order: Order) -> Self {
        let backwards = match order {
            Order::Ascending => Order::Descending,
            Order::Descending => Order::Ascending,
        };
        self.left_from(order.behind(last), backwards)
    }

    pub fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.start <= key && self.end.as_ref().is_none_or(|end| key < end)
    }

    /// The bounds for `BTreeMap::range`. That method panics if `start` is above `end`, so check `is_empty` first.
    pub fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        let end = self.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        (Bound::Included(&self.start), end)
    }
}

/// The lowest key above all keys with `prefix`. `None` if there is none.
fn end_of_prefix(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|byte| *byte != 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end.into())
}
