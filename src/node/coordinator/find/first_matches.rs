//! Collects the first positions of a page. One key can have many more positions than a page holds.

use std::collections::BTreeMap;

use bytes::Bytes;

use starling_peer::messages::IndexRange;
use starling_protocol::index::positions_up_to;
use starling_types::{KeyRange, Order};

/// All positions that were added, up to the end of the page. The page ends earlier when it gets too large.
pub(super) struct FirstMatches<T> {
    /// The part of the query's range that the page covers.
    covered: KeyRange,
    order: Order,
    /// The position at which the page ends; `None` if it covers the whole range.
    last: Option<Bytes>,
    found: BTreeMap<Bytes, T>,
    /// The length of the positions in `found`.
    bytes: usize,
    most_positions: usize,
    most_bytes: usize,
}

impl<T> FirstMatches<T> {
    pub(super) fn new(range: &IndexRange, most_positions: usize, most_bytes: usize) -> Self {
        let covered = range.positions.clone();
        let order = range.order;
        let found = BTreeMap::new();
        Self { covered, order, last: None, found, bytes: 0, most_positions, most_bytes }
    }

    /// Ends the page at a position, unless it ends earlier.
    pub(super) fn end_at(&mut self, last: Bytes) {
        if self.covered.contains(&last) {
            self.covered = positions_up_to(&self.covered, &last, self.order);
            self.last = Some(last);
        }
    }

    /// Adds a position. Returns false if it is outside the page.
    pub(super) fn add(&mut self, position: Bytes, item: impl FnOnce() -> T) -> bool {
        if !self.covered.contains(&position) {
            return false;
        }
        let length = position.len();
        if self.found.insert(position, item()).is_none() {
            self.bytes += length;
        }
        while self.found.len() > 1
            && (self.found.len() > self.most_positions || self.bytes > self.most_bytes)
        {
            let (dropped, kept) = match self.order {
                Order::Ascending => (self.found.pop_last(), self.found.last_key_value()),
                Order::Descending => (self.found.pop_first(), self.found.first_key_value()),
            };
            let (Some((dropped, _)), Some(last)) = (dropped, kept.map(|it| it.0.clone())) else {
                break;
            };
            self.bytes -= dropped.len();
            self.end_at(last);
        }
        true
    }

    /// The positions in the order of the query, and the position at which the page ends.
    pub(super) fn into_sorted(self) -> (Vec<(Bytes, T)>, Option<Bytes>) {
        let mut found = Vec::from_iter(self.found);
        found.retain(|(position, _)| self.covered.contains(position));
        if self.order == Order::Descending {
            found.reverse();
        }
        (found, self.last)
    }
}
