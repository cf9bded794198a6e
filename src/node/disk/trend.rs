//! Predicts from the loss of free space whether a disk is about to be full.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// A disk runs full if its room would be gone within this time. That leaves the short grace period of expired values
/// enough time to take effect.
const HORIZON: Duration = Duration::from_mins(15);

/// The rate of the loss is measured over this time.
const WINDOW: Duration = Duration::from_secs(30);

const SAMPLE_EVERY: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Trend {
    /// The room at recent times, the oldest first.
    samples: VecDeque<(Instant, u64)>,
    /// The verdict lasts, because freeing space ends the loss that has led to it.
    runs_full_until: Option<Instant>,
}

impl Trend {
    /// Notes the room: the bytes that the disk can take before it refuses writes.
    pub(super) fn note(&mut self, room_bytes: u64, now: Instant) {
        if self.samples.back().is_none_or(|(at, _)| now - *at >= SAMPLE_EVERY) {
            self.samples.push_back((now, room_bytes));
        }
        while self.samples.get(1).is_some_and(|(at, _)| now - *at >= WINDOW) {
            self.samples.pop_front();
        }
        let (since, earlier_bytes) = self.samples[0];
        let lost_bytes = earlier_bytes.saturating_sub(room_bytes) as f64;
        let expected_bytes = lost_bytes * HORIZON.div_duration_f64(WINDOW.max(now - since));
        if room_bytes as f64 <= expected_bytes {
            self.runs_full_until = Some(now + HORIZON);
        }
    }

    pub(super) fn runs_full(&self, now: Instant) -> bool {
        self.runs_full_until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first and the last second in which a disk with this room runs full, during an hour.
    fn warned(room_at: impl Fn(u64) -> u64) -> Option<(u64, u64)> {
        let mut trend = Trend::default();
        let begun = Instant::now();
        let runs_full = |second: &u64| {
            let now = begun + Duration::from_secs(*second);
            trend.note(room_at(*second), now);
            trend.runs_full(now)
        };
        let seconds: Vec<u64> = (0..3_600).filter(runs_full).collect();
        Some((*seconds.first()?, *seconds.last()?))
    }

    #[test]
    fn a_disk_runs_full_a_quarter_of_an_hour_before_it_is_full() {
        assert_eq!(warned(|second| 3_600 - second), Some((2_700, 3_599)));
        assert_eq!(warned(|second| 5_000 - second), None);
        assert_eq!(warned(|_| 1), None);
        assert_eq!(warned(|_| 0), Some((0, 3_599)));
    }

    #[test]
    fn a_fast_loss_is_noticed_within_seconds_and_remembered_after_it_has_ended() {
        let (first, last) = warned(|second| 300 - second.min(130)).expect("it runs full");
        assert!(first <= 10 && (1_030..1_060).contains(&last), "{first} to {last}");
    }
}
