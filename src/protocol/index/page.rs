//! The rows that nodes have found for a page, and their merge.

use std::cmp::Ordering;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use starling_types::Order;

/// The first positions of a range, without gaps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowPage {
    /// In query order, without duplicates.
    pub positions: Vec<Bytes>,
    /// The last position scanned. `None` if the range has no further rows.
    pub last: Option<Bytes>,
}

impl RowPage {
    /// Builds a page from one scan. Each of `rows` is a position, and whether its row is live. `next` is the position
    /// of the first row that was not scanned. Rows at that position are left to the next page.
    ///
    /// A position can have one row per ring table. So the scan must read more rows than there are tables. Otherwise all
    /// scanned rows could be at position `next`, and paging would make no progress.
    pub fn of_scan(rows: Vec<(Bytes, bool)>, next: Option<&Bytes>, limit: usize) -> Self {
        let mut positions = Vec::new();
        let mut last = None;
        for (position, is_live) in rows.into_iter().take_while(|(it, _)| Some(it) != next) {
            if is_live && positions.last() != Some(&position) {
                if positions.len() == limit {
                    return Self { last: positions.last().cloned(), positions };
                }
                positions.push(position.clone());
            }
            last = Some(position);
        }
        Self { positions, last: last.filter(|_| next.is_some()) }
    }

    /// Merges the nodes' pages. The result ends where the shortest scan ended. Going further could skip rows that only
    /// the node with that scan has.
    pub fn merge(pages: Vec<Self>, order: Order, limit: usize) -> Self {
        let compare = |one: &Bytes, other: &Bytes| match order {
            Order::Ascending => one.cmp(other),
            Order::Descending => other.cmp(one),
        };
        let mut last = pages.iter().filter_map(|page| page.last.clone()).min_by(compare);
        let mut positions: Vec<Bytes> = pages.into_iter().flat_map(|page| page.positions).collect();
        positions
            .retain(|it| last.as_ref().is_none_or(|last| compare(it, last) != Ordering::Greater));
        positions.sort_by(compare);
        positions.dedup();
        if positions.len() > limit {
            positions.truncate(limit);
            last = positions.last().cloned();
        }
        Self { positions, last }
    }
}
