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
pub(crate) struct LocalTime<'a> {
    clock: &'a dyn Clock,
    reading: &'a LastReading,
}

/// The state of local time; `None` before the first reading.
pub(crate) type LastReading = Mutex<Option<ClockReading>>;

/// A simultaneous reading of the wall clock and the monotonic clock.
#[derive(Clone, Copy, Debug)]
struct Moment {
    wall_ms: u64,
    steady: Duration,
}

impl Moment {
    /// The wall time at a later moment, if nobody has set the clock.
    fn continued_ms(self, later: Self) -> u64 {
        self.wall_ms.saturating_add(later.steady.saturating_sub(self.steady).as_millis() as u64)
    }

    fn has_jumped_since(self, earlier: Self) -> bool {
        self.wall_ms.saturating_sub(earlier.continued_ms(self)) > MAX_BEHIND_MS
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockReading {
    /// Local time continues from this moment.
    base: Moment,
    latest: Moment,
    /// Items with an earlier date age from this time.
    counts_from_ms: u64,
    /// The monotonic time of the first reading, or of the last jump forward.
    jumped_at: Duration,
}

impl ClockReading {
    fn now_ms(&self) -> u64 {
        self.base.continued_ms(self.latest)
    }
}

impl<'a> LocalTime<'a> {
    pub(crate) const fn new(clock: &'a dyn Clock, reading: &'a LastReading) -> Self {
        Self { clock, reading }
    }

    /// The date for items that are stored now.
    pub(crate) fn now_ms(self) -> u64 {
        self.read().now_ms()
    }

    /// The time from which an item with this date ages. This is the date itself, unless it lies in the future or before
    /// a forward jump of the wall clock.
    pub(crate) fn counts_from(self, date_ms: u64) -> u64 {
        let reading = self.read();
        date_ms.clamp(reading.counts_from_ms, reading.now_ms())
    }

    /// A lower bound on the age of an item with this date, in ms.
    pub(crate) fn age_ms(self, date_ms: u64) -> u64 {
        let reading = self.read();
        reading.now_ms() - date_ms.clamp(reading.counts_from_ms, reading.now_ms())
    }

    /// For how long the wall clock has run without a jump forward, even to a time that it has shown before.
    pub(crate) fn since_jump(self) -> Duration {
        let reading = self.read();
        reading.latest.steady.saturating_sub(reading.jumped_at)
    }

    fn read(self) -> ClockReading {
        let mut last = self.reading.lock();
        let now = Moment { wall_ms: self.clock.wall_ms(), steady: self.clock.steady() };
        let first =
            ClockReading { base: now, latest: now, counts_from_ms: 0, jumped_at: now.steady };
        let reading = last.get_or_insert(first);
        if now.has_jumped_since(reading.latest) {
            reading.jumped_at = now.steady;
        }
        reading.latest = now;
        if now.has_jumped_since(reading.base) {
            tracing::warn!(
                by_ms = now.wall_ms - reading.now_ms(),
                "the wall clock was put forward: waiting periods of hints and tombstones restart"
            );
            reading.base = now;
            reading.counts_from_ms = now.wall_ms;
        }
        *reading
    }
}

impl Runtime {
    /// The clock with which this node dates stored items.
    pub(crate) fn time(&self) -> LocalTime<'_> {
        LocalTime::new(&*self.clock, self.pulse.last_reading())
    }
}
