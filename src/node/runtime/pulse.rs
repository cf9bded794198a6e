//! Detects pauses of this process (SIGSTOP) or of its machine (suspended, paused).
//!
//! Frames that arrive during a pause wait in the sockets, and their timeouts start only when they are read. An old
//! forwarded write could thus be applied after its client was told that it failed, and overwrite newer data. So
//! forwarded writes are refused for a short time after a pause, before they have any effect.
//!
//! Timers, and thus deadlines, stand still while a machine is suspended. Work that must not run after its deadline also
//! counts the suspended time, which this module measures.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::runtime::Runtime;
use crate::runtime::local_time::LastReading;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};

/// The interval of the process's heartbeat.
const BEAT: Duration = Duration::from_millis(100);

/// A gap of this length between heartbeats counts as a pause.
const PAUSE: Duration = Duration::from_secs(1);

/// How long after a pause old frames may still be read.
const DISTRUST: Duration = Duration::from_secs(1);

/// When this process was last seen to run, by the machine's steady clock.
#[derive(Debug, Default)]
pub(super) struct Pulse {
    /// The time of the first heartbeat, on tokio's clock and on the steady clock.
    begun: OnceLock<(Instant, Duration)>,
    last_beat_ms: AtomicU64,
    distrust_until_ms: AtomicU64,
    last_reading: LastReading,
}

impl Pulse {
    pub(super) fn new() -> Self {
        Self::default()
    }

    /// The last synchronization of local time with the wall clock.
    pub(super) const fn last_reading(&self) -> &LastReading {
        &self.last_reading
    }

    fn begin(&self, now: Duration) {
        self.begun.get_or_init(|| (Instant::now(), now));
        self.last_beat_ms.store(in_ms(now), Ordering::SeqCst);
    }

    fn beat(&self, now: Duration) {
        let now_ms = in_ms(now);
        let last_ms = self.last_beat_ms.load(Ordering::SeqCst);
        if now_ms.saturating_sub(last_ms) > in_ms(PAUSE) {
            tracing::warn!(paused_ms = now_ms - last_ms, "the process was stopped for a while");
            // Store this before the beat, or the pause would be invisible between the two stores.
            self.distrust_until_ms.store(now_ms + in_ms(DISTRUST), Ordering::SeqCst);
        }
        self.last_beat_ms.store(now_ms, Ordering::SeqCst);
    }

    /// Whether a message read now may have arrived before a pause.
    fn was_paused(&self, now: Duration) -> bool {
        let now_ms = in_ms(now);
        let silence_ms = now_ms.saturating_sub(self.last_beat_ms.load(Ordering::SeqCst));
        silence_ms > in_ms(PAUSE) || now_ms < self.distrust_until_ms.load(Ordering::SeqCst)
    }

    /// How long timers have stood still since the beginning.
    fn suspended(&self, now: Duration) -> Duration {
        let Some((instant, steady)) = self.begun.get() else { return Duration::ZERO };
        now.saturating_sub(*steady).saturating_sub(instant.elapsed())
    }
}

const fn in_ms(time: Duration) -> u64 {
    time.as_millis() as u64
}

struct Beats(Arc<Runtime>);

impl Recurring for Beats {
    const NAME: &'static str = "pause-detection";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        sleep(BEAT).await;
    }

    async fn round(&mut self, _report: &Report) -> RoundOutcome {
        self.0.pulse.beat(self.0.clock.steady());
        RoundOutcome::Done
    }
}

impl Runtime {
    /// Runs the heartbeat until the node stops.
    pub(crate) fn keep_pulse(self: &Arc<Self>) {
        self.pulse.begin(self.clock.steady());
        self.run(Beats(Arc::clone(self)));
    }

    /// Whether a message read now may have arrived before a pause.
    pub(crate) fn was_paused(&self) -> bool {
        self.pulse.was_paused(self.clock.steady())
    }

    /// For how long this machine has been suspended since the node began to serve.
    pub(crate) fn suspended(&self) -> Duration {
        self.pulse.suspended(self.clock.steady())
    }

    /// Whether a deadline has passed, counting the time for which the machine was suspended.
    /// `suspended` is what [`Runtime::suspended`] returned when the deadline was set.
    pub(crate) fn is_too_late(&self, deadline: Instant, suspended: Duration) -> bool {
        let since = self.suspended().saturating_sub(suspended);
        Instant::now() + since >= deadline
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_gap_in_heartbeats_counts_as_a_pause_until_shortly_after_it() {
        let pulse = Pulse::new();
        let mut now = Duration::from_secs(1_000);
        pulse.begin(now);
        assert!(!pulse.was_paused(now));
        // Timers may stand still meanwhile.
        now += Duration::from_secs(20);
        assert!(pulse.was_paused(now), "before the first beat after it");
        assert_eq!(pulse.suspended(now), Duration::from_secs(20));
        pulse.beat(now);
        assert!(pulse.was_paused(now), "old frames may still be read");
        for _ in 0..11 {
            now += BEAT;
            tokio::time::advance(BEAT).await;
            pulse.beat(now);
        }
        assert!(!pulse.was_paused(now));
        assert_eq!(pulse.suspended(now), Duration::from_secs(20));
    }
}
