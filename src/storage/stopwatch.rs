//! Times a disk's operations, including those that never end.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The stopwatches of a store. They leave out the time that an operation waits in a queue.
#[derive(Debug, Default)]
pub struct DiskTimes {
    /// Commits and fsyncs.
    pub writes: Stopwatch,
    /// Clients' reads of single keys that were not in memory.
    pub reads: Stopwatch,
}

/// Finds the slowest of concurrent operations.
#[derive(Debug, Default)]
pub struct Stopwatch(Mutex<Laps>);

#[derive(Debug, Default)]
struct Laps {
    /// When each running operation began.
    running: Vec<Instant>,
    longest_ended: Option<Duration>,
}

/// Times an operation until it is dropped.
#[derive(Debug)]
pub struct Lap<'a> {
    stopwatch: &'a Stopwatch,
    begun: Instant,
}

impl Stopwatch {
    pub fn start(&self) -> Lap<'_> {
        let begun = Instant::now();
        self.0.lock().running.push(begun);
        Lap { stopwatch: self, begun }
    }

    /// The age of the oldest operation that has not ended; zero if there is none.
    pub fn longest_running(&self) -> Duration {
        self.0.lock().running.iter().min().map_or(Duration::ZERO, Instant::elapsed)
    }

    /// Returns the longest time of the operations that have ended since the last call, and of those that have been
    /// running for more than `overdue`. A younger one may still turn out slow.
    pub fn take_longest(&self, overdue: Duration) -> Option<Duration> {
        let running = Some(self.longest_running()).filter(|age| *age > overdue);
        self.0.lock().longest_ended.take().max(running)
    }
}

impl Drop for Lap<'_> {
    fn drop(&mut self) {
        let took = self.begun.elapsed();
        let mut laps = self.stopwatch.0.lock();
        laps.longest_ended = laps.longest_ended.max(Some(took));
        if let Some(own) = laps.running.iter().position(|begun| *begun == self.begun) {
            laps.running.swap_remove(own);
        }
    }
}
