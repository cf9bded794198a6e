//! Decides which batches may overtake a batch that waits for its large records to be written.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;

use crate::{Batch, BatchEntry, Space, Syncing};

/// The batches that wait for large records: their own, or those of a batch that they must not overtake.
#[derive(Debug, Default)]
pub struct SlowBatches {
    count: usize,
    /// How many of their changes have each key.
    keys: BTreeMap<(Space, Bytes), usize>,
    ranges: usize,
}

impl SlowBatches {
    /// Whether a batch has to follow the slow ones.
    ///
    /// [`Syncing::Always`] promises that all earlier batches are durable. Exact buckets commit each write that way, but
    /// depend on no record, so their batches are the exception.
    pub fn hold_up(&self, batch: &Batch, syncing: Syncing) -> bool {
        if self.count == 0 {
            return false;
        }
        let changes = || batch.changes().iter();
        let is_exact = |change: &BatchEntry| matches!(change.space(), Space::Exact | Space::Log);
        let is_shared = |change: &BatchEntry| match change {
            BatchEntry::Put { space, key, .. } | BatchEntry::Delete { space, key } => {
                self.keys.contains_key(&(*space, key.clone()))
            }
            BatchEntry::DeleteRange { space, start, end } => {
                self.keys.range((*space, start.clone())..(*space, end.clone())).next().is_some()
            }
        };
        self.ranges > 0
            || (syncing == Syncing::Always && (batch.is_empty() || !changes().all(is_exact)))
            || changes().any(is_shared)
    }

    pub fn add(&mut self, batch: &Batch) {
        self.count += 1;
        for change in batch.changes() {
            match key_of(change) {
                Some(key) => *self.keys.entry(key).or_default() += 1,
                None => self.ranges += 1,
            }
        }
    }

    /// Forgets a batch that was added, once no other batch can overtake it any longer.
    pub fn remove(&mut self, batch: &Batch) {
        self.count -= 1;
        for change in batch.changes() {
            match key_of(change).map(|key| self.keys.entry(key)) {
                Some(Entry::Occupied(mut entry)) if *entry.get() > 1 => *entry.get_mut() -= 1,
                Some(Entry::Occupied(entry)) => drop(entry.remove()),
                Some(Entry::Vacant(_)) => {}
                None => self.ranges -= 1,
            }
        }
    }
}

/// `None` for a range.
fn key_of(change: &BatchEntry) -> Option<(Space, Bytes)> {
    match change {
        BatchEntry::Put { space, key, .. } | BatchEntry::Delete { space, key } => {
            Some((*space, key.clone()))
        }
        BatchEntry::DeleteRange { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(space: Space, key: &'static str) -> Batch {
        let mut batch = Batch::new();
        batch.put(space, key, "");
        batch
    }

    fn range(start: &'static str, end: &'static str) -> Batch {
        let mut batch = Batch::new();
        batch.delete_range(Space::Records, start, end);
        batch
    }

    #[test]
    fn a_batch_waits_only_if_it_shares_a_key_or_promises_that_earlier_ones_are_durable() {
        let mut slow = SlowBatches::default();
        let large = put(Space::Records, "k");
        let cases = [
            (put(Space::Records, "k"), Syncing::Later, true),
            (put(Space::Records, "other"), Syncing::AsConfigured, false),
            (put(Space::Trees, "k"), Syncing::AsConfigured, false),
            (range("a", "z"), Syncing::Later, true),
            (range("a", "k"), Syncing::Later, false),
            (Batch::new(), Syncing::Always, true),
            (put(Space::Meta, "m"), Syncing::Always, true),
            (put(Space::Log, "l"), Syncing::Always, false),
        ];
        slow.add(&large);
        slow.add(&large);
        slow.remove(&large);
        for (batch, syncing, waits) in &cases {
            assert_eq!(slow.hold_up(batch, *syncing), *waits, "{batch:?}");
        }
        slow.remove(&large);
        assert!(cases.iter().all(|(batch, syncing, _)| !slow.hold_up(batch, *syncing)));
        slow.add(&range("a", "z"));
        assert!(slow.hold_up(&large, Syncing::Later));
    }
}
