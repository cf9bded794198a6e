//! Indexes, which find JSON values by their fields (correctness, section 16).
//!
//! A value's *term* is the list of its indexed fields. A *position* is a term and a key, as bytes that sort in the
//! order of a query's results. Replicas store these bytes, so the encoding must never change.
//!
//! | file | what it does |
//! |---|---|
//! | `definition.rs` | checks a declaration |
//! | `fields.rs`, `term.rs`, `number.rs` | find the fields in JSON, and make terms and positions of them |
//! | `rows.rs` | computes the rows that a replica of an ordinary bucket keeps for a record |
//! | `query.rs`, `page.rs` | turn a query into a range of positions, and merge the nodes' rows |
//!
//! `exact/machine/indexes.rs` keeps the indexes of an exact bucket.

mod definition;
mod fields;
mod number;
mod page;
mod query;
mod rows;
mod term;

#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub use definition::{DeclaredIndex, IndexDefinition, IndexId, MOST_INDEXES};
pub(crate) use number::are_equal_numbers;
pub use page::RowPage;
pub use query::{IndexQuery, QueryParts, positions_after, positions_up_to};
pub use rows::{
    IndexedValue, RecordRows, RecordTerms, guess_row_bytes, positions_of, positions_shown,
};
pub use term::{Term, ValueTerms, key_at};

use starling_types::Key;

/// The state of an index on one node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BuildState {
    /// This percentage of the keys is done.
    Building(u8),
    /// Every stored value has its rows.
    Built,
    /// The index is unique, and these two keys share a term.
    Failed(Key, Key),
}

impl BuildState {
    /// Combines the nodes' states. An ordinary bucket uses the slowest node's state. An exact bucket uses the most
    /// advanced one, because its members all apply the same log.
    pub fn of_nodes<'a>(states: impl Iterator<Item = &'a Self>, is_exact: bool) -> Option<Self> {
        if is_exact { states.max() } else { states.min() }.cloned()
    }
}
