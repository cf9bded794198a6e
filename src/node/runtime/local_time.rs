//! The time by which a node dates what it stores, and tells how long ago that was.
//!
//! Tombstones wait to be purged, and hints for their targets, while an operator may set the wall
//! clock by years in either direction. So the wall clock is read once, when the node starts, and
//! from then on this time runs by itself. If the wall clock is ahead later, it was behind before:
//! this time follows it, but nothing grows older by the jump. If the wall clock goes back, this
//! time goes on.
//!
//! A start reads the wall clock anew, so stored dates may lie in the future. Code that finds such a
//! date replaces it with the present time. So things may wait longer than they have to, but neither
//! for ever nor for too short a time.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use crate::runtime::Runtime;
use crate::runtime::seams::Clock;

/// How far this time may be behind the wall clock, in ms. That is nothing to waits of minutes.
/// Without it, a clock that is put forward a little again and again would restart the waits each
/// time.
const MOST_BEHIND_MS: u64 = 10_000;

/// The time of a node, in ms since 1970 as far as its wall clock is right. See the module's head.
#[derive(Clone, Copy)]
pub struct LocalTime<'a> {
    clock: &'a dyn Clock,
    reading: &'a LastReading,
}

/// When the wall clock was last followed; `None` before the first time.
pub type LastReading = Mutex<Option<ClockReading>>;

/// What the clocks of a machine said at one moment.
#[derive(Clone, Copy, Debug)]
pub struct ClockReading {
    wall_ms: u64,
    steady: Duration,
    /// Anything with an earlier date counts from here.
    counts_from_ms: u64,
}

impl<'a> LocalTime<'a> {
    pub const fn new(clock: &'a dyn Clock, reading: &'a LastReading) -> Self {
        Self { clock, reading }
    }

    /// The date for what is stored now.
    pub fn now_ms(self) -> u64 {
        self.read().0
    }

    /// The moment from which something with this date counts: the date itself, unless it lies in
    /// the future, or the wall clock was behind then.
    pub fn counts_from(self, date_ms: u64) -> u64 {
        let (now_ms, counts_from_ms) = self.read();
        date_ms.clamp(counts_from_ms, now_ms)
    }

    /// The least age of something with this date, in ms.
    pub fn age_ms(self, date_ms: u64) -> u64 {
        let (now_ms, counts_from_ms) = self.read();
        now_ms - date_ms.clamp(counts_from_ms, now_ms)
    }

    /// Now, and the moment before which no date counts.
    fn read(self) -> (u64, u64) {
        let mut last = self.reading.lock().unwrap_or_else(PoisonError::into_inner);
        let (wall_ms, steady) = (self.clock.wall_ms(), self.clock.steady());
        let Some(reading) = *last else {
            *last = Some(ClockReading { wall_ms, steady, counts_from_ms: 0 });
            return (wall_ms, 0);
        };
        let passed = steady.saturating_sub(reading.steady);
        let now_ms = reading.wall_ms.saturating_add(passed.as_millis() as u64);
        let behind_ms = wall_ms.saturating_sub(now_ms);
        if behind_ms <= MOST_BEHIND_MS {
            return (now_ms, reading.counts_from_ms);
        }
        tracing::warn!(
            by_ms = behind_ms,
            "the wall clock was put forward: what waits here for its time waits anew"
        );
        *last = Some(ClockReading { wall_ms, steady, counts_from_ms: wall_ms });
        (wall_ms, wall_ms)
    }
}

impl Runtime {
    /// The time by which this node dates what it stores.
    pub fn time(&self) -> LocalTime<'_> {
        LocalTime::new(&*self.clock, self.pulse.last_reading())
    }
}
