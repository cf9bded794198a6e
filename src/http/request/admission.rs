//! Limits how many requests a node answers at once, so that it stays quick under overload.
//!
//! When requests arrive faster than a cluster can serve them, they queue, and each further request delays all others.
//! Then even the fastest requests are slow, whether the queues are at processors, disks or peers. So every 100 ms a
//! node checks the 10th percentile of its read and write latencies. If that is above the tolerable latency, the limit
//! drops below the number of requests in flight, in proportion to the excess. Otherwise the limit grows in steps, up to
//! `max_requests`. A request beyond the limit gets 429 at once, before it costs anything.
//!
//! Only the fastest tenth of successful requests counts: a slow or dead peer delays only the requests that need it, and
//! is no reason to reject others. (The minimum delay, unlike the mean, distinguishes a standing queue from a draining
//! one: Nichols and Jacobson, "Controlling queue delay", CACM 2012.) The tolerable latency is relative to a baseline
//! measured with few requests in flight, so a slow disk or a distant peer is not mistaken for a queue. Latency counts
//! from when a request has fully arrived, because a slow upload says nothing about the node.

use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::sleep;

use starling_node::memory::Memory;

/// How often the limit is set.
const INTERVAL: Duration = Duration::from_millis(100);
/// How often the requests in flight are counted in each interval.
const COUNTS: u32 = 10;
/// The lowest concurrency limit, which is still enough to keep a node busy. It is also the threshold of light load: the
/// baseline latency is measured with fewer requests in flight than this.
const FEW: usize = 32;
/// The tolerable latency, as a multiple of the baseline.
const TOLERABLE: f64 = 2.0;
/// A latency up to this is always tolerable.
const UNNOTICED: Duration = Duration::from_millis(8);
/// The tolerable latency while the baseline is unknown.
const TOLERABLE_UNKNOWN: Duration = Duration::from_millis(40);
/// Latency must be too high for this many intervals in a row before the limit drops. Shorter bursts are ignored.
const LASTING: usize = 2;
/// After this many intervals without successful requests, earlier high latencies no longer lower the limit.
const FORGOTTEN: u32 = 10;
/// The minimum number of samples for a percentile.
const ENOUGH: u32 = 5;
/// The weight of one interval in the baseline's moving average.
const LEARNING: f64 = 1.0 / 8.0;

/// The kind of a key request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    Read,
    Write,
}

/// An adaptive limit on concurrent requests.
#[derive(Debug)]
pub(crate) struct Admission {
    max_requests: usize,
    limit: AtomicUsize,
    in_flight: AtomicUsize,
    /// Latencies, by [`Class`].
    times: [Times; 2],
    /// Latencies of the requests that were admitted while few were in flight.
    times_of_few: [Times; 2],
}

/// Counts an admitted request as in flight until it is dropped.
#[derive(Debug)]
pub(crate) struct Permit<'a> {
    in_flight: &'a AtomicUsize,
    /// How many requests were in flight when it was admitted.
    pub(crate) before: usize,
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Admitted requests that wait in a queue of their own. Its length does not delay other requests.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Idle {
    /// These count towards no limit.
    for_memory: usize,
    /// These count only towards `max_requests`, which bounds the memory of their texts.
    for_parsing: usize,
}

impl From<&Memory> for Idle {
    fn from(memory: &Memory) -> Self {
        Self { for_memory: memory.waiting(), for_parsing: memory.waiting_to_parse() }
    }
}

/// How busy a node is.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// The limit on concurrent requests. Further ones get 429.
    pub limit: usize,
    /// Requests that are being answered.
    pub in_flight: usize,
}

impl Admission {
    pub(crate) fn new(max_requests: usize) -> Self {
        Self {
            max_requests,
            limit: AtomicUsize::new(max_requests),
            in_flight: AtomicUsize::new(0),
            times: Default::default(),
            times_of_few: Default::default(),
        }
    }

    /// Admits a key request, or fails with the current concurrency limit.
    pub(crate) fn admit(&self, idle: Idle) -> Result<Permit<'_>, usize> {
        self.admit_within(self.limit.load(Ordering::Relaxed), idle)
    }

    /// Like `admit`, but checks against `max_requests` instead of the adaptive limit. Used for requests that must be
    /// served even while key requests are rejected.
    pub(crate) fn admit_first(&self, idle: Idle) -> Result<Permit<'_>, usize> {
        self.admit_within(self.max_requests, idle)
    }

    /// The present limit, if a request for a key would be refused now.
    pub(crate) fn exceeded(&self, idle: Idle) -> Option<usize> {
        let limit = self.limit.load(Ordering::Relaxed);
        (self.in_flight.load(Ordering::Relaxed) >= self.places(limit, idle)).then_some(limit)
    }

    fn admit_within(&self, limit: usize, idle: Idle) -> Result<Permit<'_>, usize> {
        let before = self.in_flight.fetch_add(1, Ordering::Relaxed);
        // If the request is rejected, dropping the permit undoes the increment above.
        let permit = Permit { in_flight: &self.in_flight, before };
        if before < self.places(limit, idle) { Ok(permit) } else { Err(limit) }
    }

    fn places(&self, limit: usize, idle: Idle) -> usize {
        (limit + idle.for_parsing).min(self.max_requests) + idle.for_memory
    }

    /// Records a successful request's latency. `before` is the number of requests that were in flight when it was
    /// admitted.
    pub(crate) fn succeeded(&self, class: Class, before: usize, took: Duration) {
        self.times[class as usize].add(took);
        if before < FEW {
            self.times_of_few[class as usize].add(took);
        }
    }

    /// Adjusts the limit every [`INTERVAL`], for as long as it is polled.
    pub(crate) async fn watch(&self, tell: impl Fn(Load)) {
        let mut authorize = Judge::default();
        loop {
            let in_flight = self.in_flight_on_average().await;
            authorize.look_at(self);
            let limit = self.limit.load(Ordering::Relaxed);
            let limit = next_limit(limit, self.max_requests, in_flight, authorize.lasting_excess());
            self.limit.store(limit, Ordering::Relaxed);
            tell(Load { limit, in_flight: self.in_flight.load(Ordering::Relaxed) });
        }
    }

    /// The mean number of requests in flight over an interval.
    async fn in_flight_on_average(&self) -> usize {
        let counts = match self.in_flight.load(Ordering::Relaxed) {
            // Sample only once under light load, to save wake-ups.
            in_flight if in_flight < FEW => 1,
            _ => COUNTS,
        };
        let mut counted = 0;
        for _ in 0..counts {
            sleep(INTERVAL / counts).await;
            counted += self.in_flight.load(Ordering::Relaxed);
        }
        counted / counts as usize
    }
}

/// The latency history from which the limit is computed.
#[derive(Debug, Default)]
struct Judge {
    /// The baseline: the 10th percentile while few requests are in flight, in seconds, by [`Class`].
    usual: [Option<f64>; 2],
    /// The 10th percentile divided by the tolerable latency, for the latest intervals with enough samples.
    excesses: [f64; LASTING],
    /// The number of consecutive intervals without enough samples.
    silent: u32,
}

impl Judge {
    fn look_at(&mut self, admission: &Admission) {
        for (usual, times) in self.usual.iter_mut().zip(&admission.times_of_few) {
            if let Some(quickest) = times.take_quickest() {
                let so_far = usual.unwrap_or(quickest);
                *usual = Some(so_far + (quickest - so_far) * LEARNING);
            }
        }
        let excess = |(times, usual): (&Times, &Option<f64>)| {
            let tolerable = usual.map_or(TOLERABLE_UNKNOWN.as_secs_f64(), |it| it * TOLERABLE);
            Some(times.take_quickest()? / tolerable.max(UNNOTICED.as_secs_f64()))
        };
        // Judge by reads or by writes, whichever look less overloaded. A persistent queue would slow down both.
        let found = admission.times.iter().zip(&self.usual).filter_map(excess).reduce(f64::min);
        match found {
            Some(excess) => {
                self.excesses.rotate_right(1);
                self.excesses[0] = excess;
                self.silent = 0;
            }
            None if self.silent < FORGOTTEN => self.silent += 1,
            None => self.excesses = [0.0; LASTING],
        }
    }

    fn lasting_excess(&self) -> f64 {
        self.excesses.iter().copied().fold(f64::INFINITY, f64::min)
    }
}

/// The limit after an interval with an average of `in_flight` requests.
fn next_limit(limit: usize, max: usize, in_flight: usize, excess: f64) -> usize {
    let least = FEW.min(max);
    if excess <= 1.0 {
        return (limit + limit / 8 + 1).min(max);
    }
    // Cut to no less than half of the requests in flight in one step, because the existing queue needs time to drain.
    let share = excess.recip().max(0.5);
    ((in_flight as f64 * share) as usize).clamp(least, limit.max(least))
}

/// A histogram of how long requests took, with four steps for each power of two of microseconds.
#[derive(Debug)]
struct Times([AtomicU32; Self::STEPS]);

impl Default for Times {
    fn default() -> Self {
        Self([const { AtomicU32::new(0) }; Self::STEPS])
    }
}

impl Times {
    /// Enough steps for 67 s. Longer times count as 67 s.
    const STEPS: usize = 4 * 26;

    fn add(&self, took: Duration) {
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX).max(4);
        let power = us.ilog2();
        let quarter = (us >> (power - 2)) & 3;
        let step = (4 * power as usize + quarter as usize).min(Self::STEPS - 1);
        self.0[step].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the 10th percentile in seconds, and resets the histogram. With too few samples, returns `None` and keeps
    /// them.
    fn take_quickest(&self) -> Option<f64> {
        if self.0.iter().map(|count| count.load(Ordering::Relaxed)).sum::<u32>() < ENOUGH {
            return None;
        }
        let counts = self.0.each_ref().map(|count| count.swap(0, Ordering::Relaxed));
        let all: u32 = counts.iter().sum();
        let mut so_far = 0;
        let step = counts.iter().position(|count| {
            so_far += count;
            so_far > all / 10
        })?;
        let us = (1_u64 << (step / 4)) as f64 * (1.0 + (step % 4 + 1) as f64 / 4.0);
        Some(us / 1e6)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: usize = 1_024;
    const MANY: usize = 100;
    const NONE: Idle = Idle { for_memory: 0, for_parsing: 0 };

    #[test]
    fn a_quiet_node_admits_up_to_the_maximum() {
        let limit = (0..100).fold(FEW, |limit, _| next_limit(limit, MAX, 10, 0.5));
        assert_eq!(limit, MAX);
    }

    #[test]
    fn slow_requests_lower_the_limit_below_the_number_in_flight() {
        assert_eq!(next_limit(MAX, MAX, 100, 1.25), 80);
        assert_eq!(next_limit(MAX, MAX, 500, 20.0), 250);
    }

    #[test]
    fn the_limit_never_falls_below_its_minimum() {
        assert_eq!(next_limit(40, MAX, 2, 100.0), FEW);
        assert_eq!(next_limit(8, 8, 8, 100.0), 8);
    }

    /// Models a latency that is proportional to the requests in flight, and just tolerable at 100 requests. The limit
    /// must settle near 100, whether it starts low or high.
    #[test]
    fn the_limit_settles_where_it_is_tolerable() {
        for start in [FEW, MAX] {
            let mut limit = start;
            for round in 0..100 {
                limit = next_limit(limit, MAX, limit, limit as f64 / 100.0);
                assert!(round < 20 || (85..=115).contains(&limit), "from {start}: {limit}");
            }
        }
    }

    #[test]
    fn requests_are_counted_while_they_are_answered() {
        let admission = Admission::new(2);
        let held = [admission.admit(NONE), admission.admit(NONE)];
        assert!(held.iter().flatten().map(|permit| permit.before).eq([0, 1]));
        assert_eq!((admission.admit(NONE).err(), admission.exceeded(NONE)), (Some(2), Some(2)));
        let one = Idle { for_memory: 1, ..NONE };
        assert!(admission.admit(one).is_ok() && admission.exceeded(one).is_none());
        drop(held);
        assert!(admission.admit(NONE).is_ok());
    }

    #[test]
    fn requests_that_wait_to_parse_count_only_towards_the_maximum() {
        let admission = Admission::new(3);
        admission.limit.store(1, Ordering::Relaxed);
        let admitted =
            [0, 1, 2, 3].map(|for_parsing| admission.admit(Idle { for_parsing, ..NONE }));
        assert_eq!(admitted.each_ref().map(Result::is_ok), [true, true, true, false]);
    }

    #[test]
    fn priority_requests_are_admitted_while_key_requests_are_rejected() {
        let admission = Admission::new(MAX);
        admission.limit.store(1, Ordering::Relaxed);
        let _held = admission.admit(NONE);
        assert!(admission.admit(NONE).is_err());
        assert!(admission.admit_first(NONE).is_ok());
    }

    #[test]
    fn the_histogram_returns_the_tenth_percentile() {
        let times = Times::default();
        assert_eq!(times.take_quickest(), None);
        (1..ENOUGH).for_each(|_| times.add(Duration::from_millis(1)));
        assert_eq!(times.take_quickest(), None, "too few");
        times.add(Duration::from_millis(1));
        assert!(times.take_quickest().is_some(), "those before count too");
        (1..=100).for_each(|ms| times.add(Duration::from_millis(ms)));
        let quickest = times.take_quickest().expect("enough");
        assert!((0.010..=0.013).contains(&quickest), "{quickest}");
        times.add(Duration::ZERO);
        times.add(Duration::from_secs(1_000_000));
        (0..ENOUGH).for_each(|_| times.add(Duration::from_millis(1)));
        assert!(times.take_quickest().is_some_and(|quickest| quickest < 0.001));
    }

    /// Records 20 requests that took `ms` each, with `before` others in flight.
    fn take(admission: &Admission, class: Class, before: usize, ms: u64) {
        (0..20).for_each(|_| admission.succeeded(class, before, Duration::from_millis(ms)));
    }

    /// Simulates [`LASTING`] intervals of requests that take `ms` each. Returns the ratio of measured to tolerable
    /// latency.
    fn excess(authorize: &mut Judge, class: Class, before: usize, ms: u64) -> f64 {
        let admission = Admission::new(MAX);
        for _ in 0..LASTING {
            take(&admission, class, before, ms);
            authorize.look_at(&admission);
        }
        authorize.lasting_excess()
    }

    #[test]
    fn the_tolerable_latency_follows_the_baseline() {
        let mut authorize = Judge::default();
        assert!(excess(&mut authorize, Class::Write, MANY, 200) > 2.0, "nothing is known");
        // A disk on which each write takes 200 ms.
        assert!(excess(&mut authorize, Class::Write, FEW - 1, 200) < 1.0);
        assert!(excess(&mut authorize, Class::Write, MANY, 200) < 1.0);
        assert!(excess(&mut authorize, Class::Write, MANY, 1_000) > 2.0);
        assert!(excess(&mut authorize, Class::Read, MANY, 100) > 1.0, "of reads nothing is known");
    }

    #[test]
    fn latency_under_load_never_enters_the_baseline() {
        let mut authorize = Judge::default();
        excess(&mut authorize, Class::Write, 0, 1);
        for _ in 0..100 {
            assert!(excess(&mut authorize, Class::Write, MANY, 100) > 10.0);
        }
    }

    #[test]
    fn a_short_burst_is_not_overload() {
        let mut authorize = Judge::default();
        let admission = Admission::new(MAX);
        take(&admission, Class::Write, MANY, 1_000);
        authorize.look_at(&admission);
        assert_eq!(authorize.lasting_excess(), 0.0);
    }

    #[test]
    fn fast_reads_with_slow_writes_are_not_overload() {
        let mut authorize = Judge::default();
        let admission = Admission::new(MAX);
        for _ in 0..LASTING {
            take(&admission, Class::Read, MANY, 1);
            take(&admission, Class::Write, MANY, 5_000);
            authorize.look_at(&admission);
        }
        assert!(authorize.lasting_excess() < 1.0);
    }

    #[test]
    fn past_excess_is_forgotten_when_no_request_succeeds() {
        let mut authorize = Judge::default();
        assert!(excess(&mut authorize, Class::Write, MANY, 1_000) > 1.0);
        let admission = Admission::new(MAX);
        (0..FORGOTTEN).for_each(|_| authorize.look_at(&admission));
        assert!(authorize.lasting_excess() > 1.0, "they may still be under way");
        authorize.look_at(&admission);
        assert_eq!(authorize.lasting_excess(), 0.0);
    }
}
