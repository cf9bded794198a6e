//! Tracks newcomers: connections that have not identified themselves yet.
//!
//! Even a silent connection takes one of a port's limited slots. So when the port is full, a new connection evicts the
//! newcomer that has been silent longest. A connection stops being a newcomer with its first request, or when its TLS
//! handshake completes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tokio::time::Instant;

/// A newcomer must be silent this long before it can be evicted.
const SILENT_MS: u64 = 1_000;

/// The newcomers of one port.
#[derive(Debug)]
pub struct Newcomers {
    origin: Instant,
    waiting: Mutex<Waiting>,
}

#[derive(Debug, Default)]
struct Waiting {
    count: u64,
    /// The newcomers, ordered by their last recorded activity (`Seat::noted`). `Seat::number` breaks ties.
    by_silence: BTreeMap<(u64, u64), Arc<Seat>>,
}

/// The shared state of one newcomer.
#[derive(Debug)]
pub struct Seat {
    number: u64,
    /// The time of the last received data, in ms since the port was opened.
    heard: AtomicU64,
    /// The value of `heard` when this seat was inserted into `by_silence`. Changes only under the lock.
    noted: AtomicU64,
    task: OnceLock<AbortHandle>,
}

/// Marks a connection as a newcomer. Drop this guard once the connection has identified itself.
#[derive(Debug)]
pub struct Newcomer {
    newcomers: Arc<Newcomers>,
    seat: Arc<Seat>,
}

impl Default for Newcomers {
    fn default() -> Self {
        Self { origin: Instant::now(), waiting: Mutex::default() }
    }
}

impl Newcomers {
    fn now(&self) -> u64 {
        u64::try_from(self.origin.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Registers a new connection. The caller must then pass the connection's task to `Seat::is_served_by`.
    pub fn enter(self: &Arc<Self>) -> (Newcomer, Arc<Seat>) {
        let now = self.now();
        let mut waiting = self.waiting.lock();
        waiting.count += 1;
        let seat = Arc::new(Seat {
            number: waiting.count,
            heard: AtomicU64::new(now),
            noted: AtomicU64::new(now),
            task: OnceLock::new(),
        });
        waiting.by_silence.insert((now, seat.number), Arc::clone(&seat));
        drop(waiting);
        (Newcomer { newcomers: Arc::clone(self), seat: Arc::clone(&seat) }, seat)
    }

    /// Closes the newcomer that has been silent longest. Returns false if all were active recently.
    pub fn make_room(&self) -> bool {
        let now = self.now();
        let mut waiting = self.waiting.lock();
        while let Some(entry) = waiting.by_silence.first_entry() {
            let (noted, number) = *entry.key();
            if now.saturating_sub(noted) < SILENT_MS {
                return false;
            }
            let seat = entry.remove();
            let heard = seat.heard.load(Ordering::Relaxed);
            if heard > noted {
                seat.noted.store(heard, Ordering::Relaxed);
                waiting.by_silence.insert((heard, number), seat);
            } else if let Some(task) = seat.task.get() {
                task.abort();
                return true;
            }
        }
        false
    }
}

impl Seat {
    /// Sets the task to abort if the connection is evicted.
    pub fn is_served_by(&self, task: AbortHandle) {
        // A connection has only one task.
        let _ = self.task.set(task);
    }
}

impl Newcomer {
    /// Records that the connection has received data.
    pub fn is_heard(&self) {
        self.seat.heard.store(self.newcomers.now(), Ordering::Relaxed);
    }
}

impl Drop for Newcomer {
    fn drop(&mut self) {
        let mut waiting = self.newcomers.waiting.lock();
        let noted = self.seat.noted.load(Ordering::Relaxed);
        waiting.by_silence.remove(&(noted, self.seat.number));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use tokio::task::JoinHandle;
    use tokio::time::sleep;

    use super::{Newcomer, Newcomers};

    fn enter(newcomers: &Arc<Newcomers>) -> (Newcomer, JoinHandle<()>) {
        let (newcomer, seat) = newcomers.enter();
        let task = tokio::spawn(std::future::pending());
        seat.is_served_by(task.abort_handle());
        (newcomer, task)
    }

    #[tokio::test(start_paused = true)]
    async fn the_connection_that_was_silent_longest_is_evicted() {
        let newcomers = Arc::new(Newcomers::default());
        let (first, first_task) = enter(&newcomers);
        sleep(Duration::from_millis(500)).await;
        let (_second, second_task) = enter(&newcomers);
        assert!(!newcomers.make_room());
        sleep(Duration::from_millis(600)).await;
        first.is_heard();
        assert!(!newcomers.make_room(), "neither connection has been silent for a second");
        sleep(Duration::from_millis(600)).await;
        assert!(newcomers.make_room());
        assert!(second_task.await.expect_err("ended").is_cancelled());
        assert!(!newcomers.make_room());
        sleep(Duration::from_millis(600)).await;
        drop(first);
        assert!(!newcomers.make_room(), "an identified connection is not evicted");
        assert!(!first_task.is_finished());
    }
}
