//! Throttles background work, to keep it within a byte rate and out of the way of clients.
//!
//! Work is done in pieces. The higher the strain on clients (see `clients`), the smaller each piece and the longer the
//! rest after it. So background work uses only spare capacity. LEDBAT (RFC 6817) yields to other network traffic in the
//! same way, by observing delay.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::runtime::Runtime;

/// The default ratio of rest time to work time at full strain.
const RESTS: u32 = 4;

/// The longest rest for the sake of clients.
const LONGEST_REST: Duration = Duration::from_millis(50);

/// The pace of background work, piece by piece.
pub(crate) struct Pace {
    runtime: Arc<Runtime>,
    bytes_per_second: u64,
    rests: u32,
    /// How many nodes do this work at once.
    together: u32,
    /// Rests for clients never slow the work below this rate; 0 for no minimum.
    least_bytes_per_second: u64,
    piece_begun: Instant,
    requests_before: u64,
    were_clients_served: bool,
    /// The strain at the last rest.
    strain: f64,
}

impl Pace {
    /// Creates a pace of at most `bytes_per_second`; 0 for no limit.
    pub(crate) fn new(runtime: &Arc<Runtime>, bytes_per_second: u64) -> Self {
        let requests_before = runtime.clients.begun();
        Self {
            runtime: Arc::clone(runtime),
            bytes_per_second,
            rests: RESTS,
            together: 1,
            least_bytes_per_second: 0,
            piece_begun: Instant::now(),
            requests_before,
            were_clients_served: false,
            strain: runtime.clients.strain(),
        }
    }

    /// Sets the ratio of rest time to work time at full strain.
    pub(crate) const fn resting(mut self, rests: u32) -> Self {
        self.rests = rests;
        self
    }

    /// Sets how many nodes do this work at once. Each then rests proportionally longer. A client's request involves
    /// several nodes, so without the longer rests it would meet a busy node more often.
    pub(crate) const fn together_with(mut self, nodes: u32) -> Self {
        self.together = nodes;
        self
    }

    /// Sets a rate below which rests for clients don't slow the work. On a slow disk or a busy processor, even a small
    /// piece takes long, and would cause a long rest.
    pub(crate) const fn at_least(mut self, bytes_per_second: u64) -> Self {
        self.least_bytes_per_second = bytes_per_second;
        self
    }

    /// Whether clients were served during the last piece: then pieces should be small.
    pub(crate) fn are_clients_served(&self) -> bool {
        let clients = &self.runtime.clients;
        clients.begun() != self.requests_before || clients.are_served() || self.were_clients_served
    }

    /// The size of the next piece while clients are served: the smallest in `sizes` at full strain, the largest at
    /// none.
    pub(crate) fn piece(&self, sizes: RangeInclusive<usize>) -> usize {
        size_at(self.strain, sizes)
    }

    /// Ends a piece that has moved `bytes`, and rests before the next.
    pub(crate) async fn rest(&mut self, bytes: u64) {
        let ended = Instant::now();
        let took = ended - self.piece_begun;
        let due = time_for(bytes, self.bytes_per_second).unwrap_or_default();
        self.were_clients_served = false;
        self.were_clients_served = self.are_clients_served();
        self.requests_before = self.runtime.clients.begun();
        let for_clients = match self.were_clients_served {
            true => {
                self.runtime.measure_wait().await;
                self.strain = self.runtime.clients.strain();
                // Squared, so that a low strain shrinks the pieces but adds almost no rest.
                let rests = f64::from(self.rests * self.together) * self.strain.powi(2);
                rest_for_clients(took.mul_f64(rests), took, bytes, self.least_bytes_per_second)
            }
            false => Duration::ZERO,
        };
        let rest = due.saturating_sub(took).max(for_clients);
        if rest.is_zero() {
            tokio::task::yield_now().await;
        } else {
            // A shutdown waits for the work, so it cuts the rest short.
            let is_over = self.runtime.phase.wait_for(|phase| phase.is_over());
            drop(tokio::time::timeout_at(ended + rest, is_over).await);
        }
        self.piece_begun = Instant::now();
    }
}

impl Runtime {
    /// Measures how long new foreground work waits, for the strain.
    pub(crate) async fn measure_wait(&self) {
        if let Some(wait) = self.tasks.foreground_delay().await {
            self.clients.note_wait(wait);
        }
    }
}

/// Interpolates geometrically between the largest size, at strain 0, and the smallest, at strain 1.
fn size_at(strain: f64, sizes: RangeInclusive<usize>) -> usize {
    let least = *sizes.start() as f64;
    let most = *sizes.end() as f64;
    (most * (least / most).powf(strain)).round() as usize
}

/// The rest after a piece: `rest`, or less if the work would otherwise fall below the minimum rate.
fn rest_for_clients(rest: Duration, took: Duration, bytes: u64, least_per_second: u64) -> Duration {
    // A piece that moved nothing says nothing about the rate.
    let least = time_for(bytes, least_per_second).filter(|_| bytes > 0);
    let most = least.map_or(LONGEST_REST, |time| time.saturating_sub(took));
    rest.min(most).min(LONGEST_REST)
}

/// The time to move `bytes`; `None` if the rate is 0.
pub(crate) fn time_for(bytes: u64, bytes_per_second: u64) -> Option<Duration> {
    let micros = bytes.saturating_mul(1_000_000).checked_div(bytes_per_second);
    micros.map(Duration::from_micros)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_shrink_with_the_strain() {
        assert_eq!([0.0, 0.5, 1.0].map(|strain| size_at(strain, 8..=128)), [128, 32, 8]);
    }

    #[test]
    fn rests_never_slow_work_below_the_minimum_rate() {
        const RATE: u64 = 2_000_000;
        let rest = |took, bytes, least| {
            let took = Duration::from_millis(took);
            rest_for_clients(took * 8, took, bytes, least).as_millis()
        };
        assert_eq!(rest(1, 20_000, RATE), 8, "quick pieces rest in full");
        assert_eq!(rest(6, 20_000, RATE), 4, "10 ms for 20 KB in all");
        assert_eq!(rest(60, 20_000, RATE), 0, "it is slower than that already");
        assert_eq!(rest(60, 20_000, 0), 50);
        assert_eq!(rest(2, 0, RATE), 16, "nothing was moved");
    }
}
