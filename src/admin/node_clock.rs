//! An estimate of the nodes' clock. That clock decides when values expire, and this machine's may be wrong.

use std::time::Duration;

use chrono::{DateTime, TimeDelta, Utc};
use rustix::time::{ClockId, clock_gettime};

use crate::progress::Progress;
use crate::words::span;
use starling_types::dates;

/// If two clocks differ by more than this, one of them counts as wrong.
pub const TOLERANCE: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
pub struct NodeClock {
    /// The nodes' time at the moment when this machine booted.
    at_boot: DateTime<Utc>,
}

impl NodeClock {
    /// This machine's clock, for use when no node reports its time.
    pub fn local() -> Self {
        Self::starting_at(Utc::now())
    }

    /// The clock of a node that reported the time `reported`, in a request that took `round_trip` and has just ended.
    /// Warns if this machine's clock differs much.
    pub fn of_response(reported: DateTime<Utc>, round_trip: Duration, progress: &Progress) -> Self {
        let ahead = Utc::now() - reported;
        // The node read its clock at an unknown moment during the request. If the local clock showed the same time at
        // some moment of the request, it is the more precise estimate.
        if ahead.to_std().is_ok_and(|ahead| ahead <= round_trip) {
            return Self::local();
        }
        let apart = ahead.abs().to_std().unwrap_or_default();
        if apart > TOLERANCE + round_trip {
            progress.note(&format!("warning: this machine's clock is {} {} the node's. Values expire by the node's clock, so \
                 check that it is right",
                span(apart.as_secs()),
                if ahead < TimeDelta::zero() { "behind" } else { "ahead of" }));
        }
        Self::starting_at(reported)
    }

    pub fn now(self) -> DateTime<Utc> {
        self.at_boot + uptime()
    }

    /// The time in ms since 1970.
    pub fn now_ms(self) -> u64 {
        dates::ms_of(self.now())
    }

    fn starting_at(now: DateTime<Utc>) -> Self {
        Self { at_boot: now - uptime() }
    }
}

/// Unlike `Instant`, the uptime advances while the machine is suspended. Unlike the wall clock, it never jumps.
pub fn uptime() -> Duration {
    #[cfg(target_os = "linux")]
    const STEADY: ClockId = ClockId::Boottime;
    #[cfg(not(target_os = "linux"))]
    const STEADY: ClockId = ClockId::Monotonic;
    clock_gettime(STEADY).try_into().unwrap_or_default()
}
