//! Statistics of clients' key requests: totals since the start, and latencies of the last minute.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hdrhistogram::Histogram;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use starling_api::codes::Code;
use starling_peer::messages::Requests;

/// Recent statistics cover between one and two periods.
const PERIOD: Duration = Duration::from_secs(30);

/// The upper bound of the latency histograms, in microseconds.
const LONGEST_US: u64 = 60_000_000;

/// A node counts as overloaded only if it has rejected at least this many requests in the last minute.
const LEAST_REFUSED: u64 = 10;

/// A node does not count as overloaded if it accepts more than this many requests for each rejected one.
const TAKEN_FOR_EACH: u64 = 100;

#[derive(Debug)]
pub(crate) struct Tally {
    reads: AtomicU64,
    writes: AtomicU64,
    refused: AtomicU64,
    failed: AtomicU64,
    recent: Mutex<Recent>,
}

#[derive(Debug)]
struct Recent {
    since: Instant,
    now: Period,
    before: Period,
}

#[derive(Debug)]
struct Period {
    /// In microseconds.
    reads: Histogram<u32>,
    writes: Histogram<u32>,
    refused: u64,
}

/// Statistics of recent requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lately {
    /// The p50 and p99 of reads, then the p50 and p99 of writes, in microseconds.
    pub latencies_us: [Option<u32>; 4],
    /// Many requests were rejected.
    pub is_overloaded: bool,
}

impl Default for Tally {
    fn default() -> Self {
        let recent = Recent { since: Instant::now(), now: Period::new(), before: Period::new() };
        Self {
            reads: AtomicU64::new(0),
            writes: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            recent: Mutex::new(recent),
        }
    }
}

impl Period {
    fn new() -> Self {
        let histogram = || Histogram::new_with_max(LONGEST_US, 2).expect("two digits are possible");
        Self { reads: histogram(), writes: histogram(), refused: 0 }
    }

    fn clear(&mut self) {
        self.reads.reset();
        self.writes.reset();
        self.refused = 0;
    }
}

impl Recent {
    /// Begins a new period if the present one is over.
    fn turn(&mut self) {
        let age = self.since.elapsed();
        if age < PERIOD {
            return;
        }
        std::mem::swap(&mut self.now, &mut self.before);
        self.now.clear();
        if age >= 2 * PERIOD {
            self.before.clear();
        }
        self.since = Instant::now();
    }
}

impl Tally {
    /// Counts a finished request. `operation` and `outcome` are as in the metrics; only requests for keys count.
    pub(crate) fn count(&self, operation: &str, outcome: &str, took: Duration) {
        let is_write = match operation {
            "get" | "head" | "list" | "find" => false,
            "put" | "edit" | "patch" | "delete" | "batch" => true,
            _ => return,
        };
        // Rate limiting is caused by the tenant, not by the node's health.
        if outcome == Code::RateLimited.name() {
            return;
        }
        let total = if is_write { &self.writes } else { &self.reads };
        total.fetch_add(1, Ordering::Relaxed);
        let is_refused = outcome == Code::Overloaded.name();
        if is_refused {
            self.refused.fetch_add(1, Ordering::Relaxed);
        } else if outcome != "ok" && is_own_fault(outcome) {
            self.failed.fetch_add(1, Ordering::Relaxed);
        }
        let mut recent = self.recent();
        if is_refused {
            // Don't record the latency: fast rejections would distort the percentiles.
            recent.now.refused += 1;
            return;
        }
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let period = &mut recent.now;
        let latencies = if is_write { &mut period.writes } else { &mut period.reads };
        latencies.saturating_record(took_us);
    }

    /// The totals since the start.
    pub(crate) fn totals(&self) -> Requests {
        let of = |count: &AtomicU64| count.load(Ordering::Relaxed);
        Requests {
            reads: of(&self.reads),
            writes: of(&self.writes),
            refused: of(&self.refused),
            failed: of(&self.failed),
        }
    }

    /// The statistics of about the last minute.
    pub(crate) fn lately(&self) -> Lately {
        let recent = self.recent();
        let both = |of: fn(&Period) -> &Histogram<u32>| {
            let mut both = of(&recent.now).clone();
            both.add(of(&recent.before)).expect("both have the same bounds");
            both
        };
        let reads = both(|period| &period.reads);
        let writes = both(|period| &period.writes);
        let refused = recent.now.refused + recent.before.refused;
        let taken = reads.len() + writes.len();
        let below = |all: &Histogram<u32>, share: f64| {
            (!all.is_empty()).then(|| all.value_at_quantile(share) as u32)
        };
        Lately {
            latencies_us: [
                below(&reads, 0.5),
                below(&reads, 0.99),
                below(&writes, 0.5),
                below(&writes, 0.99),
            ],
            is_overloaded: refused >= LEAST_REFUSED && refused * TAKEN_FOR_EACH >= taken,
        }
    }

    fn recent(&self) -> MutexGuard<'_, Recent> {
        let mut recent = self.recent.lock();
        recent.turn();
        recent
    }
}

/// Whether an outcome is a server error.
fn is_own_fault(outcome: &str) -> bool {
    Code::by_name(outcome).is_some_and(|code| code.about().status.is_server_error())
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUICK: Duration = Duration::from_micros(500);

    #[tokio::test(start_paused = true)]
    async fn key_requests_are_counted_by_outcome() {
        let tally = Tally::default();
        for (operation, outcome) in [
            ("get", "ok"),
            ("head", "not-found"),
            ("put", "timeout"),
            ("patch", "ok"),
            ("edit", "ok"),
            ("batch", "ok"),
            ("get", "overloaded"),
            ("cluster", "internal"),
        ] {
            tally.count(operation, outcome, QUICK);
        }
        let expected = Requests { reads: 3, writes: 4, refused: 1, failed: 1 };
        assert_eq!(tally.totals(), expected);
        assert!(!tally.lately().is_overloaded, "one is not many");
    }

    #[tokio::test(start_paused = true)]
    async fn latencies_and_rejections_cover_the_last_minute() {
        let tally = Tally::default();
        assert_eq!(tally.lately().latencies_us, [None; 4]);
        (0..90).for_each(|_| tally.count("get", "ok", QUICK));
        (0..10).for_each(|_| tally.count("get", "ok", 100 * QUICK));
        (0..10).for_each(|_| tally.count("put", "overloaded", Duration::ZERO));
        tokio::time::advance(PERIOD).await;
        let Lately { latencies_us: [Some(half), Some(most), None, None], is_overloaded: true } =
            tally.lately()
        else {
            panic!("expected overload, and latencies for reads only: {:?}", tally.lately())
        };
        assert!((500..=510).contains(&half) && (50_000..=51_000).contains(&most));
        tokio::time::advance(PERIOD).await;
        let nothing = Lately { latencies_us: [None; 4], is_overloaded: false };
        assert_eq!(tally.lately(), nothing);
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_rejects_a_small_share_is_not_overloaded() {
        let tally = Tally::default();
        (0..10_000).for_each(|_| tally.count("get", "ok", QUICK));
        (0..20).for_each(|_| tally.count("get", "overloaded", Duration::ZERO));
        assert!(!tally.lately().is_overloaded);
    }
}
