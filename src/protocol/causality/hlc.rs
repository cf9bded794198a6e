//! A hybrid logical clock (Kulkarni et al., *Logical Physical Clocks*, 2014, section 3).

use super::modified::is_dated_later;
use starling_types::HlcStamp;

/// A peer's stamp advances the local clock only if it is at most this far ahead of local wall time.
pub const MAX_DRIFT_MS: u64 = 500;

/// Stamps keep rising if wall time goes back by at most this much. A larger step means that the clock was wrong, so
/// stamps go back too. If they stayed ahead, this node's writes would beat all others in `lww` buckets until wall time
/// caught up.
pub(super) const MAX_STEP_BACK_MS: u64 = 60_000;

/// A node's clock. Its stamps stay close to wall time, follow every observed stamp, and increase unless wall time goes
/// back by more than `MAX_STEP_BACK_MS`. Callers pass in the wall time, in ms since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hlc {
    last: HlcStamp,
}

/// A peer's stamp was too far ahead and was not adopted. The caller should count, log and report this.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a peer's clock is {ahead_ms} ms ahead of this node's")]
pub struct Drift {
    pub ahead_ms: u64,
}

impl Hlc {
    /// A clock whose next stamp comes after this one.
    pub const fn new(last: HlcStamp) -> Self {
        Self { last }
    }

    /// The latest stamp given out or adopted.
    pub const fn last(&self) -> HlcStamp {
        self.last
    }

    /// Reads the clock without advancing it, in ms since 1970: the wall time, or the last stamp's time if that is
    /// later.
    pub const fn now_ms(&self, wall_ms: u64) -> u64 {
        let last_ms = self.last.wall_ms();
        let is_back = last_ms.saturating_sub(wall_ms) > MAX_STEP_BACK_MS;
        if last_ms > wall_ms && !is_back { last_ms } else { wall_ms }
    }

    /// Stamps an event. The stamp is greater than all earlier ones, even if wall time stalls or goes back a little.
    pub fn tick(&mut self, wall_ms: u64) -> HlcStamp {
        let now_ms = self.now_ms(wall_ms);
        self.last = match now_ms == self.last.wall_ms() {
            true => next_after(self.last),
            false => HlcStamp::new(now_ms, 0),
        };
        self.last
    }

    /// Stamps an update of a key that was last modified at `before_s`, in seconds since 1970. If the key was already
    /// modified in this second, the update's last-modified date must be the next second ([`super::Modified`]). The
    /// stamp records this by an odd logical counter.
    pub fn tick_after(&mut self, wall_ms: u64, before_s: Option<u64>) -> HlcStamp {
        let stamp = self.tick(wall_ms);
        let is_later = before_s.is_some_and(|before_s| is_dated_later(stamp, before_s));
        if (stamp.logical() % 2 == 1) != is_later {
            self.last = next_after(stamp);
        }
        self.last
    }

    /// Adopts a peer's stamp: later stamps of this clock come after it.
    ///
    /// # Errors
    /// [`Drift`] if the stamp is more than [`MAX_DRIFT_MS`] ahead of wall time. The clock is then unchanged.
    pub fn observe(&mut self, remote: HlcStamp, wall_ms: u64) -> Result<(), Drift> {
        let ahead_ms = remote.wall_ms().saturating_sub(wall_ms);
        if ahead_ms > MAX_DRIFT_MS {
            return Err(Drift { ahead_ms });
        }
        self.last = self.last.max(remote);
        Ok(())
    }
}

fn next_after(stamp: HlcStamp) -> HlcStamp {
    match stamp.logical().checked_add(1) {
        Some(logical) => HlcStamp::new(stamp.wall_ms(), logical),
        None => HlcStamp::new(stamp.wall_ms().saturating_add(1), 0),
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::{any, proptest};

    use super::*;

    proptest! {
        #[test]
        fn stamps_increase_and_follow_all_adopted_stamps(
            steps in vec((any::<bool>(), 0u64..2_000, 0u32..4), 1..60),
        ) {
            let mut clock = Hlc::default();
            let mut latest = clock.last();
            for (is_tick, wall_ms, logical) in steps {
                if is_tick {
                    let stamp = clock.tick(wall_ms);
                    assert!(stamp > latest && stamp.wall_ms() >= wall_ms);
                    latest = stamp;
                } else {
                    let remote = HlcStamp::new(wall_ms, logical);
                    if clock.observe(remote, 700).is_ok() {
                        latest = latest.max(remote);
                    }
                }
            }
        }
    }

    #[test]
    fn a_clock_far_ahead_does_not_drag_this_one_along() {
        let mut clock = Hlc::default();
        assert_eq!(clock.observe(HlcStamp::new(1_500, 9), 1_000), Ok(()));
        assert_eq!(clock.last(), HlcStamp::new(1_500, 9));
        let drift = clock.observe(HlcStamp::new(1_501, 0), 1_000);
        assert_eq!(drift, Err(Drift { ahead_ms: 501 }));
        assert_eq!(clock.tick(1_000), HlcStamp::new(1_500, 10));
    }

    #[test]
    fn stamps_return_to_wall_time_after_a_large_step_back() {
        let mut clock = Hlc::default();
        let ahead = clock.tick(MAX_STEP_BACK_MS + 1_000);
        assert_eq!(clock.tick(1_000), HlcStamp::new(ahead.wall_ms(), 1));
        assert_eq!((clock.now_ms(1_000), clock.now_ms(999)), (ahead.wall_ms(), 999));
        assert_eq!(clock.tick(999), HlcStamp::new(999, 0));
    }

    #[test]
    fn a_full_logical_part_carries_into_wall_time() {
        let mut clock = Hlc::new(HlcStamp::new(5, u32::MAX));
        assert_eq!(clock.tick(3), HlcStamp::new(6, 0));
    }
}
