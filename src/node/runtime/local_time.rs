//! The clock with which a node dates stored items and computes their age.
//!
//! Tombstones wait to be purged, and hints wait for their targets, while an operator may move the wall clock by years
//! in either direction. So the wall clock is read once, at startup, and local time then advances monotonically. If the
//! wall clock jumps forward, local time follows, but no item ages by the jump. If the wall clock jumps back, local time
//! ignores it.
//!
//! A restart reads the wall clock again, so stored dates may lie in the future. Code that finds such a date replaces it
//! with the current time. So an item may wait longer than necessary, but never forever or too briefly.

use std::time::Duration;

use parking_lot::Mutex;

use crate::runtime::Runtime;
use crate::runtime::seams::Clock;

/// How far local time may lag behind the wall clock, in ms. This is negligible for waits of minutes. Without the
/// tolerance, every small forward adjustment of the clock would restart the waits.
const MAX_BEHIND_MS: u64 = 10_000;

/// A node's local time, in ms since 1970 if its wall clock is right.
#[derive(Clone, Copy)]
pub struct LocalTime<'a> {
    clock: &'a dyn Clock,
    reading: &'a LastReading,
}

/// The last synchronization with the wall clock; `None` before the first.
pub type LastReading = Mutex<Option<ClockReading>>;

/// A simultaneous reading of the wall clock and the monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct ClockReading {
    wall_ms: u64,
    steady: Duration,
    /// Items with an earlier date age from this time.
    counts_from_ms: u64,
}

impl<'a> LocalTime<'a> {
    pub const fn new(clock: &'a dyn Clock, reading: &'a LastReading) -> Self {
        Self { clock, reading }
    }

    /// The date for items that are stored now.
    pub fn now_ms(self) -> u64 {
        self.read().0
    }

    /// The time from which an item with this date ages. This is the date itself, unless it lies in the future or before
    /// a forward jump of the wall clock.
    pub fn counts_from(self, date_ms: u64) -> u64 {
        let (now_ms, counts_from_ms) = self.read();
        date_ms.clamp(counts_from_ms, now_ms)
    }

    /// A lower bound on the age of an item with this date, in ms.
    pub fn age_ms(self, date_ms: u64) -> u64 {
        let (now_ms, counts_from_ms) = self.read();
        now_ms - date_ms.clamp(counts_from_ms, now_ms)
    }

    /// Returns the current time, and the earliest time from which items age.
    fn read(self) -> (u64, u64) {
        let mut last = self.reading.lock();
        let (wall_ms, steady) = (self.clock.wall_ms(), self.clock.steady());
        let Some(reading) = *last else {
            *last = Some(ClockReading { wall_ms, steady, counts_from_ms: 0 });
            return (wall_ms, 0);
        };
        let passed = steady.saturating_sub(reading.steady);
        let now_ms = reading.wall_ms.saturating_add(passed.as_millis() as u64);
        let behind_ms = wall_ms.saturating_sub(now_ms);
        if behind_ms <= MAX_BEHIND_MS {
            return (now_ms, reading.counts_from_ms);
        }
        tracing::warn!(
            by_ms = behind_ms,
            "the wall clock was put forward: waiting periods of hints and tombstones restart"
        );
        *last = Some(ClockReading { wall_ms, steady, counts_from_ms: wall_ms });
        (wall_ms, wall_ms)
    }
}

impl Runtime {
    /// The clock with which this node dates stored items.
    pub fn time(&self) -> LocalTime<'_> {
        LocalTime::new(&*self.clock, self.pulse.last_reading())
    }
}
