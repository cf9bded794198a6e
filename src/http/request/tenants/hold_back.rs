//! Delays the responses to rate-limited requests. Otherwise a client that retries in a tight loop would load the node
//! almost as much as if it were served.

use std::time::Duration;

use tokio::time::Instant;

const SHORTEST: Duration = Duration::from_millis(250);
const LONGEST: Duration = Duration::from_millis(500);

/// The gap between rejections. Clients that are rejected together would retry together, and their burst would delay
/// other tenants.
const SPACING: Duration = Duration::from_millis(4);

#[derive(Debug, Default)]
pub(super) struct HoldBack {
    last: Option<Instant>,
}

impl HoldBack {
    /// Schedules the next rejection, and returns its time.
    pub(super) fn next_release(&mut self, now: Instant) -> Instant {
        let spaced = self.last.map(|last| last + SPACING).filter(|it| *it <= now + LONGEST);
        *self.last.insert(spaced.unwrap_or(now).max(now + SHORTEST))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_of_one_moment_are_spread_within_the_bounds() {
        let mut hold_back = HoldBack::default();
        let now = Instant::now();
        let delays = Vec::from_iter((0..1_000).map(|_| hold_back.next_release(now) - now));
        assert_eq!(delays[0], SHORTEST);
        assert!(delays.iter().all(|delay| (SHORTEST..=LONGEST).contains(delay)));
        assert!(delays.windows(2).all(|pair| pair[0].abs_diff(pair[1]) >= SPACING));
    }
}
