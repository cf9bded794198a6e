//! A flag that ends a background thread.

use std::time::Duration;

use parking_lot::{Condvar, Mutex};

#[derive(Default)]
pub(crate) struct Stop {
    is_stopped: Mutex<bool>,
    changed: Condvar,
}

impl Stop {
    pub(crate) fn set(&self) {
        *self.is_stopped.lock() = true;
        self.changed.notify_all();
    }

    /// Waits for this time; true if stopped.
    pub(crate) fn wait(&self, time: Duration) -> bool {
        let mut is_stopped = self.is_stopped.lock();
        self.changed.wait_while_for(&mut is_stopped, |stopped| !*stopped, time);
        *is_stopped
    }

    pub(crate) fn is_stopped(&self) -> bool {
        *self.is_stopped.lock()
    }
}
