//! Ends a wait whose client has gone.
//!
//! hyper does not read while a request is being answered, so nobody would notice that the connection has ended. During a
//! wait the wire reads ahead instead. A client that has only closed its sending side can't be told from one that has
//! gone, and gets the response that is due at that moment.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio_util::sync::CancellationToken;

/// Whether the request of a connection waits.
#[derive(Debug, Default)]
pub struct Presence {
    /// Spares other requests the lock.
    is_waiting: AtomicBool,
    wait: Mutex<Option<CancellationToken>>,
}

impl Presence {
    /// The token is cancelled if the client goes.
    pub fn begin_wait(&self, stop: CancellationToken) {
        *self.wait() = Some(stop);
        self.is_waiting.store(true, Ordering::Relaxed);
    }

    pub fn end_wait(&self) {
        self.is_waiting.store(false, Ordering::Relaxed);
        *self.wait() = None;
    }

    pub fn is_waiting(&self) -> bool {
        self.is_waiting.load(Ordering::Relaxed)
    }

    /// The connection has ended.
    pub fn note_gone(&self) {
        self.is_waiting.store(false, Ordering::Relaxed);
        self.wait().take().inspect(CancellationToken::cancel);
    }

    fn wait(&self) -> MutexGuard<'_, Option<CancellationToken>> {
        self.wait.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
