//! Whether this process was stopped for a while (SIGSTOP), or its machine (suspended, paused).
//!
//! Frames that arrive during a pause wait in the sockets, and their time left counts from when they
//! are read. An old forwarded write could so be done after its client was told that it failed, and
//! replace what was written since. So for a moment after a pause, forwarded writes are refused,
//! unbegun.
//!
//! While a machine is suspended, timers stand still, and deadlines with them. Work that must not be
//! done after its deadline looks here how long the machine was suspended.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::runtime::Runtime;
use crate::runtime::local_time::LastReading;
use crate::runtime::runner::{Recurring, Report, Stand};

/// How often the process shows that it runs.
const BEAT: Duration = Duration::from_millis(100);

/// A silence of this length is a pause.
const PAUSE: Duration = Duration::from_secs(1);

/// How long after a pause old frames may still be read.
const DISTRUST: Duration = Duration::from_secs(1);

/// When this process was last seen to run, by the machine's steady clock.
#[derive(Debug, Default)]
pub struct Pulse {
    /// When the pulse began, by timers and by the steady clock.
    begun: OnceLock<(Instant, Duration)>,
    last_beat_ms: AtomicU64,
    distrust_until_ms: AtomicU64,
    last_reading: LastReading,
}

impl Pulse {
    pub fn new() -> Self {
        Self::default()
    }

    /// When the wall clock was last followed.
    pub const fn last_reading(&self) -> &LastReading {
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
            // Before the beat, so that there is no moment between in which all looks well.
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
    const GIVES_WAY: bool = false;

    async fn due(&mut self) {
        sleep(BEAT).await;
    }

    async fn round(&mut self, _report: &Report) -> Stand {
        self.0.pulse.beat(self.0.clock.steady());
        Stand::Done
    }
}

impl Runtime {
    /// Keeps the pulse until the node stops.
    pub fn keep_pulse(self: &Arc<Self>) {
        self.pulse.begin(self.clock.steady());
        self.run(Beats(Arc::clone(self)));
    }

    /// Whether a message read now may have arrived before a pause.
    pub fn was_paused(&self) -> bool {
        self.pulse.was_paused(self.clock.steady())
    }

    /// For how long this machine has been suspended since the node began to serve.
    pub fn suspended(&self) -> Duration {
        self.pulse.suspended(self.clock.steady())
    }

    /// Whether a deadline has passed, counting the time for which the machine was suspended.
    /// `suspended` is what [`Runtime::suspended`] returned when the deadline was set.
    pub fn is_too_late(&self, deadline: Instant, suspended: Duration) -> bool {
        let since = self.suspended().saturating_sub(suspended);
        Instant::now() + since >= deadline
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_silence_is_a_pause_during_it_and_for_a_moment_after() {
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
