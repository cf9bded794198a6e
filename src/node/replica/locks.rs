//! Per-key locks. Every change of a record is read, computed and applied under its key's lock (correctness, section 2,
//! "One lock").
//!
//! One table has the hashes of all locked keys, so bundles of different keys never wait for each other. This can't
//! deadlock: a task takes all its locks at once, or one after the other in the order of their hashes.
//!
//! The *gate* is a node-wide read-write lock. A task that holds a key's lock also read-locks the gate (holds it open).
//! To adopt another epoch, the node write-locks (closes) the gate. This waits for running changes, and blocks new ones
//! until the node knows its new roles (correctness, section 7, rule 3).

use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use foldhash::HashMap;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock, oneshot};
use xxhash_rust::xxh3::xxh3_64;

/// The hash of each locked key, with the tasks that wait for it.
type Table = Arc<Mutex<HashMap<u64, VecDeque<oneshot::Sender<Held>>>>>;

/// All locks of a node.
#[derive(Debug, Default)]
pub(crate) struct KeyLocks {
    table: Table,
    gate: Arc<RwLock<()>>,
}

/// Held while a record is changed.
#[derive(Debug)]
pub(crate) struct KeyGuard {
    held: Held,
    _gate: OwnedRwLockReadGuard<()>,
}

/// Locks. Dropping them passes each to the task that has waited longest for it.
#[derive(Debug)]
struct Held {
    table: Table,
    hashes: SmallVec<u64, 2>,
}

/// Blocks all changes of records while it is held.
#[derive(Debug)]
pub(crate) struct ClosedGate {
    _gate: OwnedRwLockWriteGuard<()>,
}

impl KeyGuard {
    /// Whether some of the `keys` keys that it was taken for share a lock. Otherwise they are all different.
    pub(crate) fn has_shared_locks(&self, keys: usize) -> bool {
        self.held.hashes.len() < keys
    }
}

impl KeyLocks {
    /// Locks a key, given in its stored form; first come, first served.
    pub(crate) async fn lock(&self, record_key: &[u8]) -> KeyGuard {
        self.lock_all(std::iter::once(record_key)).await
    }

    /// Locks many keys together.
    pub(crate) async fn lock_all<'a>(
        &self,
        record_keys: impl Iterator<Item = &'a [u8]>,
    ) -> KeyGuard {
        let mut wanted: SmallVec<u64, 2> = record_keys.map(xxh3_64).collect();
        wanted.sort_unstable();
        wanted.dedup();
        let hashes = SmallVec::with_capacity(wanted.len());
        let mut held = Held { table: Arc::clone(&self.table), hashes };
        while let Some(passed) = held.take_free(&wanted) {
            let mut passed = passed.await.expect("a lock is passed on to each task that waits");
            held.hashes.append(&mut passed.hashes);
        }
        debug_assert_eq!(held.hashes, wanted, "locks are taken in the order of their hashes");
        // Take the gate only once. A second read lock could deadlock behind a task that is closing the gate.
        KeyGuard { held, _gate: Arc::clone(&self.gate).read_owned().await }
    }

    /// Whether [`Self::lock_all`] would have to wait for one of these keys.
    pub(crate) fn is_any_locked<'a>(
        &self,
        mut record_keys: impl Iterator<Item = &'a [u8]>,
    ) -> bool {
        let table = self.table.lock();
        !table.is_empty() && record_keys.any(|key| table.contains_key(&xxh3_64(key)))
    }

    /// Waits until no record is being changed, and blocks changes until the result is dropped.
    pub(crate) async fn close_gate(&self) -> ClosedGate {
        ClosedGate { _gate: Arc::clone(&self.gate).write_owned().await }
    }
}

impl Held {
    /// Takes the next locks of `wanted`. Returns the wait for the first one that is busy.
    fn take_free(&mut self, wanted: &[u64]) -> Option<oneshot::Receiver<Self>> {
        let mut table = self.table.lock();
        for hash in &wanted[self.hashes.len()..] {
            match table.entry(*hash) {
                Entry::Vacant(free) => _ = free.insert(VecDeque::new()),
                Entry::Occupied(busy) => {
                    let (pass, passed) = oneshot::channel();
                    busy.into_mut().push_back(pass);
                    return Some(passed);
                }
            }
            self.hashes.push(*hash);
        }
        None
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let mut table = self.table.lock();
        let mut next = Vec::new();
        for hash in &self.hashes {
            let Entry::Occupied(mut waiting) = table.entry(*hash) else { continue };
            match std::iter::from_fn(|| waiting.get_mut().pop_front()).find(|it| !it.is_closed()) {
                Some(pass) => next.push((pass, *hash)),
                None => drop(waiting.remove()),
            }
        }
        drop(table);
        for (pass, hash) in next {
            // If that task has just stopped waiting, the lock is dropped again, and goes to the next one.
            drop(pass.send(Self { table: Arc::clone(&self.table), hashes: [hash].into() }));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_task_that_stops_waiting_leaves_no_key_locked() {
        let locks = KeyLocks::default();
        let keys = || [&b"a"[..], b"b", b"c", b"a"].into_iter();
        for is_passed_first in [false, true] {
            let first = locks.lock(b"b").now_or_never().expect("it is free");
            let mut second = locks.lock_all(keys()).boxed();
            let mut third = locks.lock_all(keys()).boxed();
            assert!(
                (&mut second).now_or_never().is_none() && (&mut third).now_or_never().is_none()
            );
            assert!(locks.lock(b"other").now_or_never().is_some());
            let first = (!is_passed_first).then_some(first);
            drop(second);
            drop(first);
            assert!(third.now_or_never().expect("it is next").has_shared_locks(4));
            assert!(locks.table.lock().is_empty());
        }
    }
}
