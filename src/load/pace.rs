//! Schedules the requests of an open loop.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::clock::Timer;

/// One thread's schedule: a request is due at `first`, and then once per period.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Schedule {
    pub first: Instant,
    /// Not a [`Duration`], whose rounding to nanoseconds would add up over a long run.
    pub period_seconds: f64,
}

impl Schedule {
    /// Schedules one thread's share of the total rate. The threads' requests are interleaved evenly.
    pub(crate) fn of_thread(begin: Instant, per_second: f64, thread: u32, threads: u32) -> Self {
        let period_seconds = f64::from(threads) / per_second;
        let turn = f64::from(thread) / f64::from(threads);
        let first = begin + Duration::from_secs_f64(period_seconds * turn);
        Self { first, period_seconds }
    }

    /// The due time of request `number`.
    pub(crate) fn due(&self, number: u64) -> Instant {
        self.first + Duration::from_secs_f64(self.period_seconds * number as f64)
    }

    /// Counts the requests that are due at or before `now`.
    pub(crate) fn due_by(&self, now: Instant) -> u64 {
        self.count_while(now, |due| due <= now)
    }

    /// Counts the requests that are due strictly before `end`.
    pub(crate) fn due_before(&self, end: Instant) -> u64 {
        self.count_while(end, |due| due < end)
    }

    fn count_while(&self, moment: Instant, is_counted: impl Fn(Instant) -> bool) -> u64 {
        let Some(elapsed) = moment.checked_duration_since(self.first) else { return 0 };
        let number = (elapsed.as_secs_f64() / self.period_seconds) as u64;
        // The division rounds, so check the request at the boundary directly.
        if is_counted(self.due(number)) { number + 1 } else { number }
    }
}

/// Assigns a thread's due requests to its connections, longest-idle connection first.
#[derive(Debug)]
pub(super) struct Pacer {
    schedule: Schedule,
    count: u64,
    due: Semaphore,
    taken: Cell<u64>,
}

impl Pacer {
    /// Creates a pacer for `count` requests.
    pub(crate) fn new(schedule: Schedule, count: u64) -> Rc<Self> {
        let due = Semaphore::new(0);
        if count == 0 {
            due.close();
        }
        Rc::new(Self { schedule, count, due, taken: Cell::new(0) })
    }

    /// Waits until a request is due, and takes it. Returns the request's due time, or `None` if no requests are left.
    pub(crate) async fn next(&self) -> Option<Instant> {
        self.due.acquire().await.ok()?.forget();
        let number = self.taken.get();
        self.taken.set(number + 1);
        if number + 1 == self.count {
            self.due.close();
        }
        Some(self.schedule.due(number))
    }

    /// Releases each request when it is due.
    ///
    /// # Errors
    /// The system's timer failed.
    pub(crate) async fn drive(&self) -> io::Result<()> {
        let timer = Timer::new()?;
        let mut released = 0;
        while released < self.count {
            timer.wait_until(self.schedule.due(released)).await?;
            let due = self.schedule.due_by(Instant::now()).clamp(released, self.count);
            self.due.add_permits((due - released) as usize);
            released = due;
        }
        Ok(())
    }

    /// Stops handing out requests. Returns the number of unsent requests that were due at or after `from`.
    pub(crate) fn end(&self, from: Instant) -> u64 {
        self.due.close();
        // Compute the due requests from the schedule instead of counting those that the timer has released, because the
        // timer lags on a busy machine.
        let due = self.schedule.due_by(Instant::now()).clamp(self.taken.get(), self.count);
        due.saturating_sub(self.taken.get().max(self.schedule.due_before(from)))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::Instant;

    use super::{Pacer, Schedule};

    #[tokio::test]
    async fn the_number_of_due_requests_matches_the_rate() {
        let begin = Instant::now();
        for per_second in [0.5, 3.0, 999.0, 123_456.0] {
            let threads = 3;
            let end = begin + Duration::from_secs(20);
            let all = (0..threads)
                .map(|thread| Schedule::of_thread(begin, per_second, thread, threads))
                .map(|schedule| schedule.due_before(end))
                .sum::<u64>();
            let expected = 20.0 * per_second;
            assert!((all as f64 - expected).abs() <= 3.0, "{all} at {per_second} a second");
        }
    }

    #[tokio::test]
    async fn due_by_is_inclusive_and_due_before_is_exclusive() {
        let first = Instant::now();
        let schedule = Schedule { first, period_seconds: 0.5 };
        let later = first + Duration::from_millis(1_200);
        assert_eq!((schedule.due_by(first), schedule.due_before(first)), (1, 0));
        assert_eq!((schedule.due_by(later), schedule.due_before(later)), (3, 3));
        let earlier = Schedule { first: later, ..schedule };
        assert_eq!((earlier.due_by(first), earlier.due_before(first)), (0, 0));
    }

    #[tokio::test]
    async fn due_requests_are_taken_in_order_or_counted_as_unsent() {
        let begin = Instant::now();
        let schedule = Schedule { first: begin, period_seconds: 1e-4 };
        let pacer = Pacer::new(schedule, 11);
        pacer.drive().await.expect("a timer");
        assert!(begin.elapsed() >= Duration::from_millis(1));
        for number in 0..4 {
            assert_eq!(pacer.next().await, Some(schedule.due(number)));
        }
        let sixth = schedule.due(6);
        assert_eq!((pacer.end(begin), pacer.end(sixth)), (7, 5));
        assert_eq!(pacer.next().await, None);
    }

    #[tokio::test]
    async fn requests_that_a_late_timer_missed_count_as_unsent() {
        let first = Instant::now() - Duration::from_secs(1);
        let pacer = Pacer::new(Schedule { first, period_seconds: 1e-3 }, 5);
        assert_eq!(pacer.end(first), 5);
    }

    #[tokio::test]
    async fn waiters_get_none_after_the_last_request() {
        let schedule = Schedule { first: Instant::now(), period_seconds: 1e-6 };
        let pacer = Pacer::new(schedule, 1);
        let (one, other, _) = tokio::join!(pacer.next(), pacer.next(), pacer.drive());
        assert_eq!((one, other), (Some(schedule.first), None));
        assert_eq!(pacer.end(pacer.schedule.first), 0);
    }
}
