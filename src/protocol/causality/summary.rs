//! A record without its values: enough to compare, to merge and to say what a write has seen.

use super::record::Record;
use super::shown::distinct;
use super::survivors::Survivors;
use super::version::{Version, VersionHead};

/// A [`Record`] without the contents of its versions.
///
/// Summarizing and merging commute: the summary of a merge is the merge of the summaries.
pub type Summary = Survivors<VersionHead>;

impl From<&Record> for Summary {
    fn from(record: &Record) -> Self {
        Self {
            context: record.context().clone(),
            versions: record.versions().iter().map(Version::head).collect(),
            receipts: record.receipts().clone(),
        }
    }
}

impl Survivors<VersionHead> {
    /// The number of siblings that a client sees. Duplicate values or tombstones count once; contents are compared by
    /// checksum.
    pub fn sibling_count(&self) -> usize {
        distinct(self, |_, _| true).len()
    }
}
