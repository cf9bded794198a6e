//! Per-key locks. Every change of a record is read, computed and applied under its key's lock (correctness, section 2,
//! "One lock").
//!
//! Keys share a fixed number of locks, so that memory stays bounded. This can't deadlock: a task
//! holds one lock, or takes several in a fixed order.
//!
//! The *gate* is a node-wide read-write lock. A task that holds a key's lock also read-locks the gate (holds it open).
//! To adopt another epoch, the node write-locks (closes) the gate. This waits for running changes, and blocks new ones
//! until the node knows its new roles (correctness, section 7, rule 3).

use std::collections::BTreeSet;
use std::sync::Arc;

use smallvec::{SmallVec, smallvec};
use tokio::sync::{Mutex, OwnedMutexGuard, OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};
use xxhash_rust::xxh3::xxh3_64;

/// A power of two. With 64 concurrent writers, about 1 write in 130 collides with another key's lock.
const STRIPES: usize = 8_192;

/// All locks of a node.
#[derive(Debug)]
pub struct KeyLocks {
    stripes: Box<[Arc<Mutex<()>>]>,
    gate: Arc<RwLock<()>>,
}

/// Held while a record is changed.
#[derive(Debug)]
pub struct KeyGuard {
    guards: SmallVec<[OwnedMutexGuard<()>; 1]>,
    _gate: OwnedRwLockReadGuard<()>,
}

/// Blocks all changes of records while it is held.
#[derive(Debug)]
pub struct ClosedGate {
    _gate: OwnedRwLockWriteGuard<()>,
}

impl KeyGuard {
    /// Whether some of the `keys` keys that it was taken for share a lock. Otherwise they are all different.
    pub fn has_shared_locks(&self, keys: usize) -> bool {
        self.guards.len() < keys
    }
}

impl KeyLocks {
    pub fn new() -> Self {
        Self { stripes: (0..STRIPES).map(|_| Arc::default()).collect(), gate: Arc::default() }
    }

    /// Tries to lock keys, given in their stored form, without waiting. Fails if a lock is busy or two keys share one.
    pub fn lock_at_once<'a>(
        &self,
        record_keys: impl Iterator<Item = &'a [u8]>,
    ) -> Option<KeyGuard> {
        let mut guards = SmallVec::with_capacity(record_keys.size_hint().0);
        for key in record_keys {
            guards.push(Arc::clone(&self.stripes[stripe_of(key)]).try_lock_owned().ok()?);
        }
        Some(KeyGuard { guards, _gate: Arc::clone(&self.gate).try_read_owned().ok()? })
    }

    /// Locks a key, given in its stored form; first come, first served.
    pub async fn lock(&self, record_key: &[u8]) -> KeyGuard {
        let guard = Arc::clone(&self.stripes[stripe_of(record_key)]).lock_owned().await;
        KeyGuard { guards: smallvec![guard], _gate: self.open_gate().await }
    }

    /// Locks many keys together.
    pub async fn lock_all<'a>(&self, record_keys: impl Iterator<Item = &'a [u8]>) -> KeyGuard {
        let stripes: BTreeSet<usize> = record_keys.map(stripe_of).collect();
        let mut guards = SmallVec::with_capacity(stripes.len());
        for stripe in stripes {
            guards.push(Arc::clone(&self.stripes[stripe]).lock_owned().await);
        }
        // Take the gate only once. A second read lock could deadlock behind a task that is closing the gate.
        KeyGuard { guards, _gate: self.open_gate().await }
    }

    /// Waits until no record is being changed, and blocks changes until the result is dropped.
    pub async fn close_gate(&self) -> ClosedGate {
        ClosedGate { _gate: Arc::clone(&self.gate).write_owned().await }
    }

    async fn open_gate(&self) -> OwnedRwLockReadGuard<()> {
        Arc::clone(&self.gate).read_owned().await
    }
}

fn stripe_of(record_key: &[u8]) -> usize {
    xxh3_64(record_key) as usize % STRIPES
}
