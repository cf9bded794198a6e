//! Remembers which keys a run has stored, so that `--verify` can tell a lost key from one that never had a value.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use parking_lot::Mutex;

use super::session::RequestOutcome;
use super::workload::{BATCH_KEYS, Operation};

/// A set of key numbers, with one bit for each.
#[derive(Clone, Debug, Default)]
pub struct KeySet(BTreeMap<u64, u64>);

impl KeySet {
    pub fn insert(&mut self, key: u64) {
        *self.0.entry(key / 64).or_default() |= 1 << (key % 64);
    }

    pub fn remove(&mut self, key: u64) {
        self.0.entry(key / 64).and_modify(|bits| *bits &= !(1 << (key % 64)));
    }

    fn contains(&self, key: u64) -> bool {
        self.0.get(&(key / 64)).is_some_and(|bits| bits & 1 << (key % 64) != 0)
    }

    /// The keys, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u64> {
        self.0.keys().flat_map(|word| word * 64..=word * 64 + 63).filter(|key| self.contains(*key))
    }
}

/// The keys whose writes were acknowledged. Shared by threads.
#[derive(Debug, Default)]
pub struct StoredKeys {
    acknowledged: Mutex<KeySet>,
    missed: Mutex<BTreeSet<u64>>,
}

impl StoredKeys {
    pub fn add(&self, keys: Range<u64>) {
        let mut acknowledged = self.acknowledged.lock();
        keys.for_each(|key| acknowledged.insert(key));
    }

    pub fn all(&self) -> KeySet {
        self.acknowledged.lock().clone()
    }

    /// The keys that had no value in a read that began after their write. A later write may have stored them again.
    pub fn missed(&self) -> BTreeSet<u64> {
        self.missed.lock().clone()
    }

    pub(super) fn contains(&self, key: u64) -> bool {
        self.acknowledged.lock().contains(key)
    }

    /// Records a successful operation. `was_stored` says whether its key was stored before it began.
    pub(super) fn note(
        &self,
        operation: Operation,
        key: u64,
        outcome: RequestOutcome,
        was_stored: bool,
    ) {
        let written = match operation {
            // Their outcome does not say which key is missing. Their workloads write nothing, so it stays missing.
            Operation::BatchRead | Operation::List => return,
            Operation::Read => 0,
            Operation::Batch | Operation::InsertBatch => BATCH_KEYS,
            Operation::Write
            | Operation::Insert
            | Operation::ReadModifyWrite
            | Operation::Increment => 1,
        };
        if was_stored && outcome == RequestOutcome::Missing {
            self.missed.lock().insert(key);
        }
        self.add(key..key + written);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_key_that_was_stored_before_its_read_is_missed() {
        let stored = StoredKeys::default();
        for (operation, key) in [
            (Operation::Read, 1),
            (Operation::Read, 1),
            (Operation::ReadModifyWrite, 63),
            (Operation::ReadModifyWrite, 64),
            (Operation::ReadModifyWrite, 64),
        ] {
            stored.note(operation, key, RequestOutcome::Missing, stored.contains(key));
        }
        assert_eq!(Vec::from_iter(stored.all().iter()), [63, 64]);
        assert_eq!(stored.missed(), [64].into());
    }
}
