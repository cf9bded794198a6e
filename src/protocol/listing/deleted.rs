//! Comparing long runs of deleted keys, so that a list can skip them.
//!
//! A deleted key leaves a record on each replica until it is purged. Sending these records one by one would make
//! listings slower with every delete. Instead, each replica sums the hashes of consecutive deleted records and responds
//! with *checkpoints*: a key, and the sum up to that key. Replicas with a common checkpoint hold the same records up to
//! it, so the listing resumes after it.
//!
//! A replica makes a checkpoint at each *border key*; the records between two border keys are a *run*. So if replicas
//! differ in one record, the checkpoints before that record still match. Border keys are chosen by hash, so all
//! replicas choose the same ones.

use std::collections::BTreeSet;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::merge::{FoundRecord, ListedPage, ListedRecord};
use crate::causality::BodyLengths;
use starling_types::Key;

/// The batch sizes of a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListSteps {
    /// The minimum number of records that a replica reads at once. It applies even to a small page, because all of
    /// these records may be deleted. After this many deleted keys in a row, a listing tries to skip ahead.
    pub least_records: usize,
    /// How many records a run has on average.
    pub run_records: u64,
}

impl ListSteps {
    /// For simulations: even a few keys make several runs.
    pub const SHORT: Self = Self { least_records: 1, run_records: 2 };

    /// Whether a run ends with this key. `path` is the key with its bucket.
    pub fn is_border(self, path: &[u8]) -> bool {
        xxh3_64(path).is_multiple_of(self.run_records)
    }
}

impl Default for ListSteps {
    fn default() -> Self {
        Self { least_records: 128, run_records: 128 }
    }
}

/// States that all of a replica's records in the range, up to a key, are deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The last deleted key, in listing order.
    pub key: Key,
    /// The sum of the records' hashes ([`crate::merkle::entry_hash`]).
    pub sum: u64,
}

impl From<Checkpoint> for ListedRecord {
    /// The wire form. The empty record distinguishes a checkpoint from a single record's digest.
    fn from(Checkpoint { key, sum }: Checkpoint) -> Self {
        let found = FoundRecord { record: Bytes::new(), lengths: BodyLengths::default() };
        Self { key, digest: sum, found: Some(found) }
    }
}

/// The key and the sum of a received checkpoint. `None` if `record` is not a checkpoint.
fn received(record: &ListedRecord) -> Option<(&Key, u64)> {
    let is_checkpoint = record.found.as_ref().is_some_and(|found| found.record.is_empty());
    is_checkpoint.then_some((&record.key, record.digest))
}

/// The last key up to which these replicas hold identical records and no live key.
pub fn last_common_checkpoint(pages: &[ListedPage]) -> Option<Key> {
    let (first, others) = pages.split_first()?;
    let others = others.iter().map(|page| page.records.iter().filter_map(received).collect());
    let others: Vec<BTreeSet<(&Key, u64)>> = others.collect();
    let mut latest_first = first.records.iter().rev().filter_map(received);
    let common = latest_first.find(|one| others.iter().all(|others| others.contains(one)));
    common.map(|(key, _)| key.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(checkpoints: &[(&'static str, u64)]) -> ListedPage {
        let checkpoint = |(key, sum): &(&'static str, u64)| {
            Checkpoint { key: Key::new(*key).expect("valid"), sum: *sum }.into()
        };
        ListedPage { records: checkpoints.iter().map(checkpoint).collect(), rest: None }
    }

    fn last_common(pages: &[ListedPage]) -> Option<String> {
        let key = last_common_checkpoint(pages)?;
        Some(String::from_utf8_lossy(key.as_bytes()).into_owned())
    }

    #[test]
    fn a_listing_resumes_after_the_last_common_checkpoint() {
        let one = page(&[("b", 1), ("d", 2), ("f", 3)]);
        let other = page(&[("b", 1), ("d", 2)]);
        assert_eq!(last_common(&[one.clone(), other.clone()]).as_deref(), Some("d"));
        assert_eq!(last_common(&[other, one.clone()]).as_deref(), Some("d"));
        assert_eq!(last_common(std::slice::from_ref(&one)).as_deref(), Some("f"));
        let differs_early = page(&[("b", 7), ("d", 8), ("f", 9)]);
        assert_eq!(last_common(&[one.clone(), differs_early]), None);
        assert_eq!(last_common(&[one, page(&[])]), None);
        assert_eq!(last_common(&[]), None);
    }

    #[test]
    fn the_digest_of_a_single_record_is_no_checkpoint() {
        let single = ListedRecord { key: Key::new("b").expect("valid"), digest: 1, found: None };
        let page = ListedPage { records: vec![single], rest: None };
        assert_eq!(last_common(&[page.clone(), page]), None);
    }
}
