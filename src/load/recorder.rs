//! Records a thread's results in intervals of one second.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use tokio::time::Instant;

use super::session::{Failure, RequestOutcome};
use super::workload::Operation;

/// Longer latencies are clamped to this value.
const LONGEST_NANOSECONDS: u64 = 120_000_000_000;

/// An empty histogram of nanoseconds, exact to three digits.
pub fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LONGEST_NANOSECONDS, 3).expect("its bounds are in order")
}

/// The results of operations of one kind.
#[derive(Clone, Debug)]
pub struct Tally {
    /// The latencies of successful operations, in nanoseconds: from the due time (open loop) or the send time (closed
    /// loop) to the end of the response.
    pub latency: Histogram<u64>,
    /// The latencies from the send time, in nanoseconds. Differs from `latency` in an open loop, where requests wait
    /// for a free connection.
    pub service: Histogram<u64>,
    /// The number of operations that found several values.
    pub siblings: u64,
    /// The number of operations that found no value.
    pub missing: u64,
}

impl Default for Tally {
    fn default() -> Self {
        Self { latency: histogram(), service: histogram(), siblings: 0, missing: 0 }
    }
}

impl Tally {
    /// Adds the results of another thread or interval.
    pub(super) fn add(&mut self, other: &Self) {
        self.latency.add(&other.latency).expect("histograms have equal bounds");
        self.service.add(&other.service).expect("histograms have equal bounds");
        self.siblings += other.siblings;
        self.missing += other.missing;
    }
}

/// The results of one time interval.
#[derive(Clone, Debug, Default)]
pub struct Interval {
    pub tallies: BTreeMap<Operation, Tally>,
    /// The number of failures, by kind of error.
    pub errors: BTreeMap<String, u64>,
}

impl Interval {
    /// Adds the results of another thread or interval.
    pub fn add(&mut self, other: &Self) {
        for (operation, tally) in &other.tallies {
            self.tallies.entry(*operation).or_default().add(tally);
        }
        for (error, count) in &other.errors {
            *self.errors.entry(error.clone()).or_default() += count;
        }
    }

    /// Counts the successful operations.
    pub fn done(&self) -> u64 {
        self.tallies.values().map(|tally| tally.latency.len()).sum()
    }

    /// Counts the failed operations.
    pub fn failed(&self) -> u64 {
        self.errors.values().sum()
    }

    /// The latencies of all operations, in nanoseconds.
    pub fn latency(&self) -> Histogram<u64> {
        let mut all = histogram();
        for tally in self.tallies.values() {
            all.add(&tally.latency).expect("histograms have equal bounds");
        }
        all
    }

    fn note(&mut self, noted: &Noted) {
        match &noted.result {
            Ok(outcome) => {
                let tally = self.tallies.entry(noted.operation).or_default();
                tally.latency.saturating_record(nanoseconds(noted.ended - noted.due));
                tally.service.saturating_record(nanoseconds(noted.ended - noted.sent));
                tally.siblings += u64::from(*outcome == RequestOutcome::Siblings);
                tally.missing += u64::from(*outcome == RequestOutcome::Missing);
            }
            Err(failure) => *self.errors.entry(failure.to_string()).or_default() += 1,
        }
    }
}

/// A thread's unreported results. Reporting may be late, so this holds the next interval as well as the current one.
#[derive(Debug)]
pub(super) struct Notes {
    now: Interval,
    next: Interval,
    boundary: Instant,
}

impl Notes {
    /// Starts with an interval that ends at `boundary`.
    pub(crate) fn until(boundary: Instant) -> Self {
        Self { now: Interval::default(), next: Interval::default(), boundary }
    }

    pub(crate) fn note(&mut self, noted: &Noted) {
        let is_next = noted.ended >= self.boundary;
        if is_next { &mut self.next } else { &mut self.now }.note(noted);
    }

    /// Ends the interval and returns it. The next one ends at `boundary`.
    pub(crate) fn turn(&mut self, boundary: Instant) -> Interval {
        self.boundary = boundary;
        let next = std::mem::take(&mut self.next);
        std::mem::replace(&mut self.now, next)
    }
}

/// One operation that has ended.
#[derive(Debug)]
pub(super) struct Noted {
    pub operation: Operation,
    pub due: Instant,
    pub sent: Instant,
    pub ended: Instant,
    pub result: Result<RequestOutcome, Failure>,
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
