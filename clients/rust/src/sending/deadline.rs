//! The deadline of a call, which covers all its attempts and waits.

use std::time::Duration;

use tokio::time::Instant;

/// One attempt gets `1 / TRIES` of the timeout, which leaves time for retries.
const TRIES: u32 = 3;
/// No attempt starts in the last `1 / LEAST_PARTS` of the timeout. It would probably time out, and leave a write in
/// doubt.
const LEAST_PARTS: u32 = 50;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    pub(crate) total: Duration,
    pub(crate) end: Instant,
}

impl Deadline {
    pub(crate) fn new(total: Duration, now: Instant) -> Self {
        Self { total, end: now + total }
    }

    /// Whether `at` is too late to start an attempt.
    pub(crate) fn has_passed(&self, at: Instant) -> bool {
        self.end.saturating_duration_since(at) < self.total / LEAST_PARTS
    }

    /// Returns the deadline of an attempt that starts at `at`.
    pub(crate) fn of_try(&self, at: Instant) -> Instant {
        self.end.min(at + self.total / TRIES)
    }

    /// Adds time that should not count towards the timeout.
    pub(crate) fn extend(&mut self, by: Duration) {
        self.end += by;
    }
}
