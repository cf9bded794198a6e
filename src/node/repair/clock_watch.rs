//! Decides whether a replica may destroy expired values by its own clock.
//!
//! Replicas check each other's clocks. A sole replica relies on an operator, who gets `gc_grace` to notice a wrong one.

use std::time::Duration;

use parking_lot::Mutex;

use crate::layout::Layout;
use crate::repair::Repair;
use crate::runtime::seams::Clock;
use starling_types::VnodeId;

/// A smaller step forward is an ordinary adjustment.
const LEAST_JUMP_MS: u64 = 10_000;

/// Notices when the wall clock is put forward, also to a time that it has shown before.
pub(super) struct ClockWatch(Mutex<LastLook>);

struct LastLook {
    wall_ms: u64,
    steady: Duration,
    /// The monotonic time of the node's start, or of the last jump.
    jumped_at: Duration,
}

impl ClockWatch {
    pub(super) fn new(clock: &dyn Clock) -> Self {
        let steady = clock.steady();
        Self(Mutex::new(LastLook { wall_ms: clock.wall_ms(), steady, jumped_at: steady }))
    }

    /// Returns for how long the clock has run without a jump forward.
    pub(super) fn look(&self, clock: &dyn Clock) -> Duration {
        let mut last = self.0.lock();
        let wall_ms = clock.wall_ms();
        let steady = clock.steady();
        let passed_ms = steady.saturating_sub(last.steady).as_millis() as u64;
        let has_jumped = wall_ms.saturating_sub(last.wall_ms) > passed_ms + LEAST_JUMP_MS;
        let jumped_at = if has_jumped { steady } else { last.jumped_at };
        *last = LastLook { wall_ms, steady, jumped_at };
        steady.saturating_sub(jumped_at)
    }
}

impl Repair {
    pub(super) fn trusts_clock(&self, layout: &Layout, vnode: VnodeId) -> bool {
        layout.replicas_of(vnode).peers.len() >= 2
            || self.clock_watch.look(&*self.runtime.clock) >= self.runtime.settings.gc_grace
    }
}
