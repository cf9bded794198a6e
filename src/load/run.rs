//! Runs a plan and collects the results of its threads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::mpsc::{Receiver, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::LocalSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::plan::{Length, Plan};
use super::recorder::Interval;
use super::worker::{Event, Worker};

const SECOND: Duration = Duration::from_secs(1);

/// The phase of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    WarmUp,
    Measured,
    /// After the measurement, while the last responses arrive. They count for latency, but not for throughput.
    Late,
}

/// When a run begins and ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Period {
    pub begin: Instant,
    pub measured_from: Instant,
    /// `None` if the run ends after a number of operations.
    pub end: Option<Instant>,
}

impl Period {
    fn new(begin: Instant, plan: &Plan) -> Self {
        let measured_from = begin + plan.warm_up;
        let end = match plan.length {
            Length::For(duration) => Some(measured_from + duration),
            Length::Count(_) => None,
        };
        Self { begin, measured_from, end }
    }

    /// The end of interval `number`. Intervals last one second, but are cut where the measurement begins and ends.
    pub(crate) fn boundary(&self, number: usize) -> Instant {
        let seconds = |count: usize| SECOND * u32::try_from(count).unwrap_or(u32::MAX);
        let warm = whole_seconds(self.measured_from - self.begin);
        if number < warm {
            return (self.begin + seconds(number + 1)).min(self.measured_from);
        }
        let number = number - warm;
        let plain = self.measured_from + seconds(number + 1);
        let Some(end) = self.end else { return plain };
        let measured = whole_seconds(end - self.measured_from);
        if number < measured { plain.min(end) } else { end + seconds(number - measured + 1) }
    }

    /// The start of interval `number`.
    fn start(&self, number: usize) -> Instant {
        number.checked_sub(1).map_or(self.begin, |before| self.boundary(before))
    }

    pub(crate) fn part_at(&self, moment: Instant) -> Part {
        if moment < self.measured_from {
            Part::WarmUp
        } else if self.end.is_some_and(|end| moment >= end) {
            Part::Late
        } else {
            Part::Measured
        }
    }
}

/// A duration in seconds, rounded up.
fn whole_seconds(duration: Duration) -> usize {
    duration.as_nanos().div_ceil(SECOND.as_nanos()).try_into().unwrap_or(usize::MAX)
}

/// A second of a run, as it is reported during the run.
#[derive(Clone, Debug)]
pub struct Second {
    pub part: Part,
    /// The offset from the start of the measurement. Zero during the warm-up.
    pub start: Duration,
    /// Less than a second if the start or end of the measurement cuts the interval.
    pub length: Duration,
    pub interval: Interval,
    /// The CPU time of each generator thread.
    pub cpu: Vec<Duration>,
}

/// The results of a run.
#[derive(Clone, Debug)]
pub struct Measured {
    /// The duration of the measurement.
    pub elapsed: Duration,
    /// The operations that finished within `elapsed`.
    pub in_time: Interval,
    /// All measured operations, including the ones that finished late.
    pub all: Interval,
    /// Requests that were due but never sent, because all connections were busy.
    pub unsent: u64,
    /// The CPU time of each generator thread.
    pub cpu: Vec<Duration>,
    /// The results of each second, excluding the warm-up.
    pub seconds: Vec<Second>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RunError {
    /// A node could not be reached at the beginning.
    #[error("{0}; is the node running? Choose other nodes with --node")]
    Unreachable(String),
    /// A bug of the generator.
    #[error("a thread of the load generator failed; this is a bug")]
    Failed,
}

/// Runs a plan, and calls `show` after each second. `stop` ends the run early, with the results so far. Blocks.
///
/// # Errors
/// A node is unreachable at the start. Later failures are counted in the results.
pub fn run(
    plan: &Plan,
    stop: &CancellationToken,
    show: &mut dyn FnMut(&Second),
) -> Result<Measured, RunError> {
    let count = match plan.length {
        Length::Count(count) => count,
        Length::For(_) => 0,
    };
    let left = Arc::new(AtomicU64::new(count));
    let (report, events) = channel();
    let (begin, period) = watch::channel(None);
    let threads = (0..plan.thread_count()).map(|thread| {
        let plan = plan.clone();
        let report = report.clone();
        let stop = stop.clone();
        let worker = Worker { plan, thread, left: Arc::clone(&left), stop, report };
        start(worker, period.clone())
    });
    let threads: Vec<JoinHandle<()>> = threads.collect();
    drop((report, period));
    wait_until_connected(&events, threads.len())?;
    let period = Period::new(Instant::now(), plan);
    begin.send_replace(Some(period));
    let mut collector = Collector::new(period, threads.len());
    while let Ok(event) = events.recv() {
        collector.handle(event, show);
    }
    for thread in threads {
        thread.join().map_err(|_| RunError::Failed)?;
    }
    Ok(collector.end(show))
}

fn start(worker: Worker, period: watch::Receiver<Option<Period>>) -> JoinHandle<()> {
    let run = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("a single-threaded runtime can be built");
        LocalSet::new().block_on(&runtime, worker.run(period));
    };
    let builder = std::thread::Builder::new().name("load".into());
    builder.spawn(run).expect("a few threads can be started")
}

fn wait_until_connected(events: &Receiver<Event>, threads: usize) -> Result<(), RunError> {
    for _ in 0..threads {
        match events.recv() {
            Ok(Event::Connected) => {}
            Ok(Event::Unreachable(why)) => return Err(RunError::Unreachable(why)),
            Ok(Event::Interval { .. } | Event::Ended { .. }) | Err(_) => {
                return Err(RunError::Failed);
            }
        }
    }
    Ok(())
}

/// Combines the reports of the threads.
struct Collector {
    period: Period,
    threads: usize,
    /// Incomplete intervals by number, each with the count of threads that have reported it.
    open: BTreeMap<usize, (usize, Second)>,
    measured: Measured,
    /// The end time of the latest measured interval.
    last: Instant,
}

impl Collector {
    fn new(period: Period, threads: usize) -> Self {
        let measured = Measured {
            elapsed: Duration::ZERO,
            in_time: Interval::default(),
            all: Interval::default(),
            unsent: 0,
            cpu: vec![Duration::ZERO; threads],
            seconds: Vec::new(),
        };
        Self { period, threads, open: BTreeMap::new(), measured, last: period.measured_from }
    }

    fn handle(&mut self, event: Event, show: &mut dyn FnMut(&Second)) {
        match event {
            Event::Interval { thread, number, interval, cpu } => {
                let second = self.second(number);
                let (heard, second) = self.open.entry(number).or_insert((0, second));
                *heard += 1;
                second.interval.add(&interval);
                second.cpu[thread as usize] += cpu;
                if *heard == self.threads {
                    self.close(number, show);
                }
            }
            Event::Ended { unsent } => self.measured.unsent += unsent,
            Event::Connected | Event::Unreachable(_) => {}
        }
    }

    fn second(&self, number: usize) -> Second {
        let start = self.period.start(number);
        Second {
            part: self.period.part_at(start),
            start: start.saturating_duration_since(self.period.measured_from),
            length: Duration::ZERO,
            interval: Interval::default(),
            cpu: vec![Duration::ZERO; self.threads],
        }
    }

    fn close(&mut self, number: usize, show: &mut dyn FnMut(&Second)) {
        let Some((_, mut second)) = self.open.remove(&number) else { return };
        // The last interval ends early if the run is stopped or has reached its number of operations.
        let end = self.period.boundary(number).min(Instant::now());
        second.length = end.saturating_duration_since(self.period.start(number));
        show(&second);
        if second.part == Part::WarmUp {
            return;
        }
        self.measured.all.add(&second.interval);
        if second.part == Part::Measured {
            self.measured.in_time.add(&second.interval);
            self.last = self.last.max(end);
            for (all, cpu) in self.measured.cpu.iter_mut().zip(&second.cpu) {
                *all += *cpu;
            }
        }
        self.measured.seconds.push(second);
    }

    fn end(mut self, show: &mut dyn FnMut(&Second)) -> Measured {
        for number in self.open.keys().copied().collect::<Vec<usize>>() {
            self.close(number, show);
        }
        self.measured.elapsed = self.last - self.period.measured_from;
        self.measured
    }
}
