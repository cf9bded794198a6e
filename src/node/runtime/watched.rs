//! A value whose changes tasks can wait for.
//!
//! Like `tokio::sync::watch`, but tasks are woken in the order in which they began to wait. `watch`
//! wakes them in a random order, and a simulation could not repeat a run.

use std::sync::Arc;

use parking_lot::{RwLock, RwLockReadGuard};
use tokio::sync::Notify;

/// Clones share the same value.
#[derive(Debug)]
pub struct Watched<T> {
    shared: Arc<WatchedValue<T>>,
}

#[derive(Debug)]
struct WatchedValue<T> {
    value: RwLock<T>,
    changed: Notify,
}

impl<T> Clone for Watched<T> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared) }
    }
}

impl<T> Watched<T> {
    pub(crate) fn new(value: T) -> Self {
        Self {
            shared: Arc::new(WatchedValue { value: RwLock::new(value), changed: Notify::new() }),
        }
    }

    /// The current value. Don't hold the guard for long: it blocks updates.
    pub fn borrow(&self) -> RwLockReadGuard<'_, T> {
        self.shared.value.read()
    }

    /// Changes the value. Wakes the waiting tasks if `change` returns true.
    pub(crate) fn change(&self, change: impl FnOnce(&mut T) -> bool) {
        let mut value = self.shared.value.write();
        let is_changed = change(&mut value);
        drop(value);
        if is_changed {
            self.shared.changed.notify_waiters();
        }
    }

    /// Waits until the value satisfies the predicate. Returns at once if it already does.
    pub async fn wait_for(&self, mut is_it: impl FnMut(&T) -> bool) {
        loop {
            // Register before the check, so that no update between the check and the wait is missed.
            let changed = self.shared.changed.notified();
            if is_it(&self.borrow()) {
                return;
            }
            changed.await;
        }
    }
}
