//! Tracks each peer's recent latency, and limits the number of hedged reads.
//!
//! Hedging after the p95 at a bounded cost: Dean and Barroso, *The Tail at Scale* (2013).

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The number of responses that the p95 covers.
const WINDOW: usize = 128;

/// The number of responses between two updates of the p95.
const REFRESH: usize = 32;

/// The p95 to assume until there are enough samples, and its lower bound: hedging earlier gains nothing.
const INITIAL: Duration = Duration::from_millis(20);
const LEAST: Duration = Duration::from_millis(1);

/// How long a peer counts as reachable after a look at its connections. Each key of a request needs that fact.
const REACHABLE_FOR: Duration = Duration::from_millis(10);

/// The recent p95 of one peer's read latency, and the time of its last response.
#[derive(Debug)]
pub(crate) struct Latency {
    contact: Mutex<LastContact>,
    window: Mutex<Window>,
    p95_us: AtomicU64,
    /// The time of the latest ping; 0 before the first.
    round_trip_us: AtomicU64,
}

#[derive(Debug, Default)]
struct LastContact {
    responded: Option<Instant>,
    /// The first call since the last response.
    called: Option<Instant>,
    reachable_until: Option<Instant>,
}

#[derive(Debug)]
struct Window {
    samples_us: [u32; WINDOW],
    count: usize,
}

impl Default for Latency {
    fn default() -> Self {
        let window = Window { samples_us: [0; WINDOW], count: 0 };
        let p95_us = AtomicU64::new(INITIAL.as_micros() as u64);
        let round_trip_us = AtomicU64::new(0);
        Self { contact: Mutex::default(), window: Mutex::new(window), p95_us, round_trip_us }
    }
}

impl Latency {
    /// Records a response to a call of any kind.
    pub(crate) fn note_response(&self, at: Instant) {
        let mut contact = self.contact.lock();
        contact.responded = Some(at);
        contact.called = None;
    }

    pub(crate) fn note_call(&self, at: Instant) {
        self.contact.lock().called.get_or_insert(at);
    }

    /// Whether the peer was called, and has been silent since for much longer than a read usually takes.
    pub(crate) fn is_overdue(&self) -> bool {
        let called = self.contact.lock().called;
        called.is_some_and(|at| at.elapsed() > INITIAL.max(2 * self.hedge_after()))
    }

    /// Calls `look` to find out whether the peer is reachable, unless it was a moment ago.
    pub(crate) fn is_reachable(&self, look: impl FnOnce() -> bool) -> bool {
        let now = Instant::now();
        if self.contact.lock().reachable_until.is_some_and(|until| now < until) {
            return true;
        }
        let is_reachable = look();
        self.contact.lock().reachable_until = is_reachable.then(|| now + REACHABLE_FOR);
        is_reachable
    }

    /// Whether the peer's last response is at most this old.
    pub(crate) fn has_responded_within(&self, age: Duration) -> bool {
        let responded = self.contact.lock().responded;
        responded.is_some_and(|at| at.elapsed() <= age)
    }

    pub(crate) fn note_ping(&self, took: Duration) {
        self.round_trip_us.store(took.as_micros() as u64, Ordering::Relaxed);
    }

    /// The latency of the link alone; zero if it is unknown.
    pub(crate) fn round_trip(&self) -> Duration {
        Duration::from_micros(self.round_trip_us.load(Ordering::Relaxed))
    }

    /// Records a latency sample.
    pub(crate) fn record(&self, took: Duration) {
        let mut window = self.window.lock();
        let at = window.count % WINDOW;
        window.samples_us[at] = u32::try_from(took.as_micros()).unwrap_or(u32::MAX);
        window.count += 1;
        if window.count.is_multiple_of(REFRESH) && window.count >= WINDOW {
            let mut sorted = window.samples_us;
            let (_, p95, _) = sorted.select_nth_unstable(WINDOW * 95 / 100);
            self.p95_us.store(u64::from(*p95), Ordering::Relaxed);
        }
    }

    /// How long a read waits for this peer before it sends a hedged request.
    pub(crate) fn hedge_after(&self) -> Duration {
        Duration::from_micros(self.p95_us.load(Ordering::Relaxed)).max(LEAST)
    }
}

/// The number of reads that earn one hedge.
const READS_PER_HEDGE: u64 = 20;

/// The maximum number of hedges that can be saved up.
const MAX_HEDGES: u64 = 100;

/// Limits hedging to one read in twenty.
#[derive(Debug, Default)]
pub(crate) struct HedgeBudget {
    /// Each read adds 1, and each hedge costs `READS_PER_HEDGE`.
    credit: AtomicU64,
}

impl HedgeBudget {
    /// Credits reads.
    pub(crate) fn earn(&self, reads: usize) {
        let earned = |credit: u64| (credit + reads as u64).min(MAX_HEDGES * READS_PER_HEDGE);
        self.credit.update(Ordering::Relaxed, Ordering::Relaxed, earned);
    }

    /// Spends one hedge. False if the budget is empty.
    pub(crate) fn spend(&self) -> bool {
        let spent = |credit: u64| credit.checked_sub(READS_PER_HEDGE);
        self.credit.try_update(Ordering::Relaxed, Ordering::Relaxed, spent).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_p95_follows_the_window() {
        let latency = Latency::default();
        for i in 0..WINDOW as u64 {
            latency.record(Duration::from_micros(if i % 10 == 0 { 9_000 } else { 2_000 }));
        }
        assert_eq!(latency.hedge_after(), Duration::from_millis(9));
        (0..WINDOW).for_each(|_| latency.record(Duration::from_micros(100)));
        assert_eq!(latency.hedge_after(), LEAST);
    }

    #[test]
    fn one_read_in_twenty_may_be_hedged() {
        let budget = HedgeBudget::default();
        assert!(!budget.spend());
        (0..40).for_each(|_| budget.earn(1));
        assert_eq!((0..40).filter(|_| budget.spend()).count(), 2);
        (0..1_000_000).for_each(|_| budget.earn(1));
        assert_eq!((0..1_000).filter(|_| budget.spend()).count() as u64, MAX_HEDGES);
    }
}
