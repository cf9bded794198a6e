//! The calls that wait for one key of this node to change. They also work in buckets without a change feed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::layout::Place;
use crate::runtime::watched::Watched;

#[derive(Debug, Default)]
pub(crate) struct KeyWaiters {
    /// Lets writes skip the lock while there are no waiters.
    count: AtomicUsize,
    keys: Mutex<BTreeMap<Bytes, AwaitedKey>>,
}

#[derive(Debug)]
struct AwaitedKey {
    waiters: usize,
    changes: Watched<u64>,
}

/// The registration of one waiting call.
pub(super) struct KeyWaiter<'a> {
    all: &'a KeyWaiters,
    key: Bytes,
    /// Counts the changes of the record.
    pub changes: Watched<u64>,
}

impl KeyWaiters {
    /// Counts the changes of a record from now on.
    pub(super) fn enter(&self, place: &Place) -> KeyWaiter<'_> {
        let mut keys = self.keys.lock();
        let new = || AwaitedKey { waiters: 0, changes: Watched::new(0) };
        let awaited = keys.entry(place.key().clone()).or_insert_with(new);
        awaited.waiters += 1;
        self.count.fetch_add(1, Ordering::SeqCst);
        KeyWaiter { all: self, key: place.key().clone(), changes: awaited.changes.clone() }
    }

    /// Wakes the waiters of a record whose batch has ended.
    pub(crate) fn wake(&self, place: &Place) {
        if self.count.load(Ordering::SeqCst) > 0
            && let Some(awaited) = self.keys.lock().get(place.key())
        {
            awaited.changes.change(|changes| {
                *changes += 1;
                true
            });
        }
    }
}

impl Drop for KeyWaiter<'_> {
    fn drop(&mut self) {
        let mut keys = self.all.keys.lock();
        self.all.count.fetch_sub(1, Ordering::SeqCst);
        let awaited = keys.get_mut(&self.key).expect("a key stays registered while it has waiters");
        awaited.waiters -= 1;
        if awaited.waiters == 0 {
            keys.remove(&self.key);
        }
    }
}
