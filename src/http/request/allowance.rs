//! Time limits for uploads and downloads. They apply only while other requests are waiting for memory.
//!
//! A slow or malicious client holds memory for its value for as long as the transfer lasts. That is harmless while the
//! memory budget has space. Once another request waits for memory, a transfer is ended if its average rate is below
//! [`HttpLimits::least_bytes_per_second`].

use std::time::Duration;

use tokio::time::Instant;

use crate::message::limits::HttpLimits;
use starling_node::memory::{Room, SMALL_BYTES};

/// How often an overdue transfer checks whether other requests need its memory or its place.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// The time limit of one upload or download.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allowance {
    until: Instant,
    /// How far each transferred byte extends the deadline. Zero if the length is known in advance.
    per_byte: Duration,
}

impl Allowance {
    /// The time allowed for `bytes` at the minimum rate, plus one `body_timeout`. `None` for small transfers, which
    /// hold no shared memory.
    pub(crate) fn new(bytes: u64, limits: &HttpLimits) -> Option<Self> {
        let needed = || Duration::from_secs(bytes) / limits.least_bytes_per_second.max(1);
        let until = || Instant::now() + limits.body_timeout + needed();
        (bytes > SMALL_BYTES as u64).then(|| Self { until: until(), per_byte: Duration::ZERO })
    }

    /// The time limit for a transfer of unknown length. It starts at `body_timeout`, and each transferred byte extends
    /// it (see `earn`).
    pub(crate) fn of_unknown_length(limits: &HttpLimits) -> Self {
        let per_byte = Duration::from_secs(1) / limits.least_bytes_per_second.max(1);
        Self { until: Instant::now() + limits.body_timeout, per_byte }
    }

    /// Adds the time for bytes that were sent or received.
    pub(crate) fn earn(&mut self, bytes: usize) {
        self.until += self.per_byte * u32::try_from(bytes).unwrap_or(u32::MAX);
    }

    /// Returns the time at which to call this again. A time in the past means that the transfer must be aborted.
    pub(crate) fn look_at(self, room: &Room) -> Instant {
        next_look(self.until, || room.is_wanted())
    }
}

/// The time of the next check of a transfer that is overdue from `until`. It is in the past only if the transfer is
/// overdue and others need what it holds.
pub(crate) fn next_look(until: Instant, is_wanted: impl FnOnce() -> bool) -> Instant {
    let now = Instant::now();
    if now < until || is_wanted() { until } else { now + LOOK_EVERY }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use starling_node::memory::Memory;

    #[tokio::test(start_paused = true)]
    async fn only_slow_transfers_end_and_only_while_others_wait() {
        let memory = Memory::new(8 << 20);
        let room = &memory.clients;
        let limits = HttpLimits::default();
        assert!(Allowance::new(SMALL_BYTES as u64, &limits).is_none());
        let allowance = Allowance::new(4 << 20, &limits).expect("it is large");
        let _held = room.try_take(4 << 20).expect("there");
        let waiting = room.take(1 << 20, Instant::now() + Duration::from_secs(60));
        tokio::pin!(waiting);
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(allowance.look_at(room) > Instant::now(), "it has just begun");
        tokio::time::advance(limits.body_timeout + Duration::from_secs(17)).await;
        assert!(allowance.look_at(room) <= Instant::now(), "4 MiB take 16 s");
        let mut earning = Allowance::of_unknown_length(&limits);
        tokio::time::advance(limits.body_timeout).await;
        assert!(earning.look_at(room) <= Instant::now(), "nothing was sent");
        earning.earn(1 << 20);
        let earned = earning.look_at(room) - Instant::now();
        assert!((3.9..=4.0).contains(&earned.as_secs_f64()), "{earned:?} for 1 MiB");
        waiting.set(room.take(1, Instant::now()));
        assert!(allowance.look_at(room) > Instant::now(), "nobody waits any more");
    }
}
