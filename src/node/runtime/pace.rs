//! How fast background work goes: within a budget of bytes, and out of the way of clients.
//!
//! Work is done in small pieces with a rest after each. While clients are served, a rest is a
//! multiple of the piece before it. So background work takes at most a small share of a core, and
//! most of it runs on threads that give way (`tasks`). The multiple depends on how long new
//! foreground work waits before it begins: if processors are free, a rest helps no client. (LEDBAT,
//! RFC 6817, yields to others on a network in the same way, by the delay that it sees.)

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::runtime::Runtime;

/// While clients are served, a rest lasts up to this many times the work before it, unless set
/// otherwise.
const RESTS: u32 = 4;

/// The longest rest for the sake of clients.
const LONGEST_REST: Duration = Duration::from_millis(50);

/// Rests are longest if new foreground work waits this long. On a free processor it begins after 10
/// to 20 µs.
const CROWDED: Duration = Duration::from_micros(50);

/// Roughly how many waits the moving mean covers.
const WAITS: u32 = 8;

/// The clients' requests being served now, by this node or by others that need its part.
#[derive(Debug)]
pub struct Clients {
    in_flight: AtomicUsize,
    begun: AtomicU64,
    /// How long new work waits in the foreground: a moving mean, in nanoseconds.
    wait: AtomicU64,
}

/// A client's request, while it is worked on.
pub struct Serving<'a>(&'a Clients);

impl Clients {
    /// A request has begun; it ends when this is dropped.
    pub fn serve(&self) -> Serving<'_> {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        self.begun.fetch_add(1, Ordering::Relaxed);
        Serving(self)
    }

    /// Records how long new foreground work has waited. A single long wait makes the node count as
    /// fully crowded, but not for long.
    fn have_waited(&self, now: Duration) {
        let mean = (self.wait() * (WAITS - 1) + now.min(CROWDED * WAITS)) / WAITS;
        self.wait.store(u64::try_from(mean.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    fn wait(&self) -> Duration {
        Duration::from_nanos(self.wait.load(Ordering::Relaxed))
    }

    /// How crowded the foreground is: from 0, if new work begins at once, to 1; 1 if it is not
    /// known.
    fn crowding(&self) -> f64 {
        self.wait().div_duration_f64(CROWDED).min(1.0)
    }
}

impl Default for Clients {
    fn default() -> Self {
        let wait = AtomicU64::new(CROWDED.as_nanos() as u64);
        Self { in_flight: AtomicUsize::default(), begun: AtomicU64::default(), wait }
    }
}

impl Drop for Serving<'_> {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The pace of background work, piece by piece.
pub struct Pace {
    runtime: Arc<Runtime>,
    bytes_per_second: u64,
    rests: u32,
    /// How many nodes do this work at once.
    together: u32,
    /// Rests for clients don't slow the work below this rate; 0: they may.
    least_bytes_per_second: u64,
    piece_begun: Instant,
    requests_before: u64,
    were_clients_served: bool,
}

impl Pace {
    /// A pace of at most so many bytes a second; 0 for no limit.
    pub fn new(runtime: &Arc<Runtime>, bytes_per_second: u64) -> Self {
        let requests_before = runtime.clients.begun.load(Ordering::Relaxed);
        Self {
            runtime: Arc::clone(runtime),
            bytes_per_second,
            rests: RESTS,
            together: 1,
            least_bytes_per_second: 0,
            piece_begun: Instant::now(),
            requests_before,
            were_clients_served: false,
        }
    }

    /// Sets how many times the work before it a rest may last while clients are served.
    pub const fn resting(mut self, rests: u32) -> Self {
        self.rests = rests;
        self
    }

    /// Sets how many nodes do this at once. A client's request needs several nodes, and the more
    /// nodes are busy, the more often it meets one. So each node rests longer, and together they
    /// delay clients as much as one alone would.
    pub const fn together_with(mut self, nodes: u32) -> Self {
        self.together = nodes;
        self
    }

    /// Sets a rate below which rests for clients don't slow the work. On a slow disk, or beside
    /// others that wait for the processor, a piece takes long without doing much.
    pub const fn at_least(mut self, bytes_per_second: u64) -> Self {
        self.least_bytes_per_second = bytes_per_second;
        self
    }

    /// Whether clients were served during the last piece: then pieces should be small.
    pub fn are_clients_served(&self) -> bool {
        let clients = &self.runtime.clients;
        clients.begun.load(Ordering::Relaxed) != self.requests_before
            || clients.in_flight.load(Ordering::Relaxed) > 0
            || self.were_clients_served
    }

    /// Ends a piece that has moved so many bytes, and rests before the next.
    pub async fn rest(&mut self, bytes: u64) {
        let ended = Instant::now();
        let took = ended - self.piece_begun;
        let due = time_for(bytes, self.bytes_per_second).unwrap_or_default();
        self.were_clients_served = false;
        self.were_clients_served = self.are_clients_served();
        self.requests_before = self.runtime.clients.begun.load(Ordering::Relaxed);
        let for_clients = match self.were_clients_served {
            true => {
                if let Some(delay) = self.runtime.tasks.foreground_delay().await {
                    self.runtime.clients.have_waited(delay);
                }
                let rests = self.rests * self.together;
                let rests = times_to_rest(rests, self.runtime.clients.crowding());
                rest_for_clients(took.mul_f64(rests), took, bytes, self.least_bytes_per_second)
            }
            false => Duration::ZERO,
        };
        let rest = due.saturating_sub(took).max(for_clients);
        if rest.is_zero() {
            tokio::task::yield_now().await;
        } else {
            // A stop waits for the work, and so not for its rests.
            let is_over = self.runtime.phase.wait_for(|phase| phase.is_over());
            drop(tokio::time::timeout_at(ended + rest, is_over).await);
        }
        self.piece_begun = Instant::now();
    }
}

/// How many times the work before it a rest lasts: up to `most`, and at least once. How crowded
/// this node is does not show how long others wait for the disk, or on the node that the data comes
/// from.
fn times_to_rest(most: u32, crowding: f64) -> f64 {
    (f64::from(most) * crowding).max(1.0)
}

/// The rest after a piece: `rest`, or less if the work would otherwise fall below the least rate.
fn rest_for_clients(rest: Duration, took: Duration, bytes: u64, least_per_second: u64) -> Duration {
    // A piece that moved nothing says nothing about the rate.
    let least = time_for(bytes, least_per_second).filter(|_| bytes > 0);
    let most = least.map_or(LONGEST_REST, |time| time.saturating_sub(took));
    rest.min(most).min(LONGEST_REST)
}

/// How long so many bytes take; `None` without a rate.
fn time_for(bytes: u64, bytes_per_second: u64) -> Option<Duration> {
    let micros = bytes.saturating_mul(1_000_000).checked_div(bytes_per_second);
    micros.map(Duration::from_micros)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longer_new_work_waits_the_more_crowded_it_is() {
        let clients = Clients::default();
        let after = |count, micros| {
            (0..count).for_each(|_| clients.have_waited(Duration::from_micros(micros)));
            (clients.crowding() * 100.0).round() as u32
        };
        assert_eq!(after(0, 0), 100, "nothing is known yet");
        assert_eq!(after(100, 0), 0);
        assert_eq!(after(100, 25), 50);
        assert_eq!(after(1, 60_000), 100, "one long wait");
        assert!(after(8, 0) < 60, "is soon forgotten");
    }

    #[test]
    fn rests_last_as_long_as_the_work_at_least() {
        let times = [0.0, 0.1, 0.5, 1.0].map(|crowding| times_to_rest(8, crowding));
        assert_eq!(times, [1.0, 1.0, 4.0, 8.0]);
    }

    #[test]
    fn rests_make_it_no_slower_than_the_least_rate() {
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
