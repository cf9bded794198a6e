//! Tells a slow node from the others. `clients/behaviours/README.md` has the rules.

use std::time::Duration;

use tokio::time::Instant;

use super::nodes::LONGEST_PAUSE;

/// An attempt is slow if it takes this many times as long as at the fastest other node.
const SLOW_FACTOR: u32 = 4;
/// No shorter attempt is slow.
const LEAST_SLOW: Duration = Duration::from_millis(75);
const FIRST_PAUSE: Duration = Duration::from_secs(2);
const PAUSE_FACTOR: u32 = 4;

/// Requests whose times can be compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    Get,
    Write,
    GetMany,
    WriteMany,
    List,
}

impl Work {
    pub(super) const COUNT: usize = 5;

    pub(super) const fn is_read(self) -> bool {
        matches!(self, Self::Get | Self::GetMany | Self::List)
    }
}

/// The time after which an attempt is slow, if another node usually takes `usual`.
pub(super) fn patience(usual: Duration) -> Duration {
    (usual * SLOW_FACTOR).max(LEAST_SLOW)
}

/// The speed of one node at one kind of work.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pace {
    /// A moving average of the attempts' times.
    pub(super) usual: Option<Duration>,
    /// The pause that the next slow attempt causes. `None` if the last attempt was not slow.
    next_pause: Option<Duration>,
    /// Earlier attempts don't count, so simultaneous ones count once.
    counts_from: Option<Instant>,
}

impl Pace {
    /// Records an attempt. Returns the node's pause from the second slow attempt in a row on.
    pub(super) fn record(
        &mut self,
        began: Instant,
        now: Instant,
        is_slow: bool,
    ) -> Option<Duration> {
        let time = now - began;
        self.usual = Some(self.usual.map_or(time, |usual| (3 * usual + time) / 4));
        if self.counts_from.is_some_and(|from| began < from) {
            return None;
        }
        let pause = self.next_pause.take().filter(|_| is_slow);
        if is_slow {
            let next = pause.map_or(FIRST_PAUSE, |pause| pause * PAUSE_FACTOR);
            self.next_pause = Some(next.min(LONGEST_PAUSE));
            self.counts_from = Some(now);
        }
        pause
    }
}
