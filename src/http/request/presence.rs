//! Ends a long poll when its client disconnects.
//!
//! Hyper does not read the socket while it handles a request, so it would not notice a disconnect. During a long poll,
//! the `wire` module therefore keeps reading. A half-closed connection looks the same as a closed one, so its long poll
//! also ends early, and responds with the current state.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// Tracks a connection's long poll, so that a disconnect can cancel it.
#[derive(Debug, Default)]
pub(crate) struct Presence {
    /// Lets requests that don't wait skip the lock.
    is_waiting: AtomicBool,
    wait: Mutex<Option<CancellationToken>>,
}

impl Presence {
    /// `stop` is cancelled if the client disconnects.
    pub(crate) fn begin_wait(&self, stop: CancellationToken) {
        *self.wait.lock() = Some(stop);
        self.is_waiting.store(true, Ordering::Relaxed);
    }

    pub(crate) fn end_wait(&self) {
        self.is_waiting.store(false, Ordering::Relaxed);
        *self.wait.lock() = None;
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.is_waiting.load(Ordering::Relaxed)
    }

    /// The connection has ended.
    pub(crate) fn note_gone(&self) {
        self.is_waiting.store(false, Ordering::Relaxed);
        self.wait.lock().take().inspect(CancellationToken::cancel);
    }
}
