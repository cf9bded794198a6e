//! One generator thread. It runs one operation at a time on each of its connections, and reports once a second.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::keys::{Chooser, Keys};
use super::pace::{Pacer, Schedule};
use super::plan::{Length, Pace, Plan};
use super::recorder::{Interval, Noted, Notes};
use super::run::{Part, Period};
use super::session::{Failure, Purpose, RequestOutcome, Session};
use super::workload::{Operation, Workload};

/// How long a client waits before it tries to connect again.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// The delay before a rejected request is retried. It equals the `Retry-After` that nodes send.
const REFUSED_DELAY: Duration = Duration::from_secs(1);

/// A report from a worker thread.
#[derive(Debug)]
pub(super) enum Event {
    /// All connections of the thread are open.
    Connected,
    /// A connection could not be opened.
    Unreachable(String),
    /// The results of one interval.
    Interval { thread: u32, number: usize, interval: Box<Interval>, cpu: Duration },
    /// The thread has ended. `unsent` counts the requests that were due but never sent.
    Ended { unsent: u64 },
}

/// A thread's part of a run.
pub(super) struct Worker {
    pub plan: Plan,
    pub thread: u32,
    /// The number of operations left to start, if the run has a fixed count.
    pub left: Arc<AtomicU64>,
    pub stop: CancellationToken,
    pub report: std::sync::mpsc::Sender<Event>,
}

impl Worker {
    /// Connects, waits for the run's start and end times, and generates load.
    pub(crate) async fn run(self, mut period: watch::Receiver<Option<Period>>) {
        let connected = tokio::select! {
            connected = self.connect() => connected,
            () = self.stop.cancelled() => Err("the run was stopped while connecting".into()),
        };
        let sessions = match connected {
            Ok(sessions) => sessions,
            Err(error) => return self.report(Event::Unreachable(error)),
        };
        self.report(Event::Connected);
        let Ok(period) = period.wait_for(Option::is_some).await.map(|period| *period) else {
            return;
        };
        let Some(period) = period else { return };
        self.work(sessions, period).await;
    }

    async fn connect(&self) -> Result<Vec<Session>, String> {
        let plan = &self.plan;
        let purpose = Purpose {
            nodes: Arc::clone(&plan.nodes),
            target: plan.target.clone(),
            values: Arc::clone(&plan.values),
            is_verifying: plan.is_verifying,
            patience: plan.patience,
        };
        let numbers = (self.thread..plan.connections.get()).step_by(plan.thread_count() as usize);
        let connect = |number: u32| {
            let mut session = Session::new(purpose.clone(), number as usize);
            async move {
                let node = session.node();
                match timeout(plan.patience, session.connect()).await {
                    Ok(Ok(())) => Ok(session),
                    Ok(Err(error)) => Err(format!("can't reach {node}: {error}")),
                    Err(_) => Err(format!("{node} did not answer within {:?}", plan.patience)),
                }
            }
        };
        try_join_all(numbers.map(connect)).await
    }

    async fn work(self, sessions: Vec<Session>, period: Period) {
        let notes = Rc::new(RefCell::new(Notes::until(period.boundary(0))));
        let pacer = self.pacer(&period);
        let clients = sessions.into_iter().zip(0..).map(|(session, number)| Client {
            session,
            rng: StdRng::seed_from_u64(self.seed_of(number)),
            workload: self.plan.workload.clone(),
            keys: Arc::clone(&self.plan.keys),
            chooser: self.chooser(),
            turns: Turns {
                pacer: pacer.clone(),
                period,
                left: matches!(self.plan.length, Length::Count(_)).then(|| self.left.clone()),
                stop: self.stop.clone(),
            },
            notes: Rc::clone(&notes),
            persistence: self.plan.persistence,
            is_verifying: self.plan.is_verifying,
        });
        let clients = join_all(clients.map(|client| tokio::task::spawn_local(client.run())));
        let mut ticker = Ticker { worker: &self, notes, period, number: 0, cpu: thread_time() };
        let unsent = tokio::select! {
            unsent = async { tokio::join!(clients, self.drive(pacer, period)).1 } => unsent,
            never = ticker.tick() => never,
        };
        // Report twice, to flush both the current interval and the next one. Operations that finished after the current
        // interval's end were recorded in the next one.
        ticker.report();
        ticker.report();
        self.report(Event::Ended { unsent });
    }

    fn chooser(&self) -> Option<Chooser> {
        let keys = Arc::clone(&self.plan.keys);
        (!self.plan.workload.only_inserts()).then(|| Chooser::new(keys, self.plan.distribution))
    }

    fn seed_of(&self, connection: u64) -> u64 {
        self.plan.seed.wrapping_add(connection << 16).wrapping_add(self.thread.into())
    }

    /// The pacer of an open loop.
    fn pacer(&self, period: &Period) -> Option<Rc<Pacer>> {
        let Pace::Open(per_second) = self.plan.pace else { return None };
        let threads = self.plan.thread_count();
        let schedule = Schedule::of_thread(period.begin, per_second, self.thread, threads);
        let count = match (period.end, self.plan.length) {
            (Some(end), _) => schedule.due_before(end),
            (None, Length::Count(count)) => {
                let share = count / u64::from(threads);
                let is_more = u64::from(self.thread) < count % u64::from(threads);
                schedule.due_before(period.measured_from) + share + u64::from(is_more)
            }
            (None, Length::For(_)) => unreachable!("a timed run has an end"),
        };
        Some(Pacer::new(schedule, count))
    }

    /// Releases requests until the run ends, and returns how many were never sent. A run with a fixed count sends all
    /// requests, however late.
    async fn drive(&self, pacer: Option<Rc<Pacer>>, period: Period) -> u64 {
        let Some(pacer) = pacer else { return 0 };
        let over = async {
            match period.end {
                Some(end) => sleep_until(end).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = self.stop.cancelled() => pacer.end(period.measured_from),
            () = over => pacer.end(period.measured_from),
            () = drive_to_the_end(&pacer, period) => 0,
        }
    }

    fn report(&self, event: Event) {
        // The receiver is gone if the run was aborted.
        let _ = self.report.send(event);
    }
}

async fn drive_to_the_end(pacer: &Pacer, period: Period) {
    pacer.drive().await.expect("the system timer works");
    if period.end.is_some() {
        // In a timed run, never return. The caller waits for the end time, and then counts the requests that never got
        // a connection.
        std::future::pending().await
    }
}

/// Reports the results at the end of each interval.
struct Ticker<'a> {
    worker: &'a Worker,
    notes: Rc<RefCell<Notes>>,
    period: Period,
    number: usize,
    cpu: Duration,
}

impl Ticker<'_> {
    async fn tick<T>(&mut self) -> T {
        loop {
            sleep_until(self.period.boundary(self.number)).await;
            self.report();
        }
    }

    fn report(&mut self) {
        let now = thread_time();
        let interval = self.notes.borrow_mut().turn(self.period.boundary(self.number + 1));
        self.worker.report(Event::Interval {
            thread: self.worker.thread,
            number: self.number,
            interval: Box::new(interval),
            cpu: now.saturating_sub(self.cpu),
        });
        self.number += 1;
        self.cpu = now;
    }
}

/// The CPU time of this thread, or zero if it is unavailable. Uses `/proc`, because the library call for this clock
/// kills the process under valgrind.
fn thread_time() -> Duration {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let nanoseconds = text.split(' ').next().and_then(|text| text.parse().ok());
    Duration::from_nanos(nanoseconds.unwrap_or(0))
}

/// Decides when a client starts its operations.
struct Turns {
    pacer: Option<Rc<Pacer>>,
    period: Period,
    left: Option<Arc<AtomicU64>>,
    stop: CancellationToken,
}

impl Turns {
    /// Waits for the next operation and returns its due time, or `None` when the run is over.
    async fn next(&self) -> Option<Instant> {
        if let Some(pacer) = &self.pacer {
            let from = self.period.measured_from;
            let mut due = pacer.next().await?;
            // Requests left over from the warm-up are not sent: they would take time from the
            // measured ones.
            while due < from && Instant::now() >= from {
                due = pacer.next().await?;
            }
            return Some(due);
        }
        let now = Instant::now();
        let is_over = self.period.end.is_some_and(|end| now >= end) || self.stop.is_cancelled();
        let is_counted = self.period.part_at(now) != Part::WarmUp;
        let is_left = match &self.left {
            Some(left) if is_counted => take_one(left),
            _ => true,
        };
        (!is_over && is_left).then_some(now)
    }

    /// Whether an operation was due during the warm-up but finished later. It then counts for neither phase.
    fn is_left_from_warm_up(&self, noted: &Noted) -> bool {
        let from = self.period.measured_from;
        noted.due < from && noted.ended >= from
    }
}

fn take_one(left: &AtomicU64) -> bool {
    let less = |left: u64| left.checked_sub(1);
    left.try_update(Ordering::Relaxed, Ordering::Relaxed, less).is_ok()
}

/// One connection's operations.
struct Client {
    session: Session,
    rng: StdRng,
    workload: Workload,
    keys: Arc<Keys>,
    chooser: Option<Chooser>,
    turns: Turns,
    notes: Rc<RefCell<Notes>>,
    persistence: Duration,
    is_verifying: bool,
}

impl Client {
    async fn run(mut self) {
        while let Some(due) = self.turns.next().await {
            let operation = self.workload.choose(&mut self.rng);
            let key = self.key_for(operation);
            let was_stored = self.is_verifying && self.keys.stored().contains(key);
            let sent = Instant::now();
            let result = self.perform(operation, key).await;
            if let (true, Ok(outcome)) = (self.is_verifying, &result) {
                self.keys.stored().note(operation, key, *outcome, was_stored);
            }
            if operation.is_insert() {
                self.keys.end_insert(key);
            }
            let is_unconnected = matches!(result, Err(Failure::Connection(_)));
            let noted = Noted { operation, due, sent, ended: Instant::now(), result };
            if !self.turns.is_left_from_warm_up(&noted) {
                self.notes.borrow_mut().note(&noted);
            }
            if is_unconnected {
                sleep(RECONNECT_DELAY).await;
            }
        }
    }

    /// Performs an operation. Retries temporary rejections for as long as the plan allows.
    async fn perform(&mut self, operation: Operation, key: u64) -> Result<RequestOutcome, Failure> {
        let begun = Instant::now();
        loop {
            let result = self.session.perform(operation, key, &mut self.rng).await;
            let is_refused = result.as_ref().is_err_and(Failure::is_for_now);
            let may_wait = begun.elapsed() + REFUSED_DELAY <= self.persistence;
            if !is_refused || !may_wait || self.turns.stop.is_cancelled() {
                return result;
            }
            sleep(REFUSED_DELAY).await;
        }
    }

    fn key_for(&mut self, operation: Operation) -> u64 {
        match &self.chooser {
            Some(chooser) if !operation.is_insert() => {
                self.keys.with_room(chooser.choose(&mut self.rng), operation.keys_in_a_row())
            }
            _ => self.keys.begin_insert(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn requests_left_from_the_warm_up_are_not_sent() {
        let begin = Instant::now();
        let measured_from = begin + Duration::from_micros(5_500);
        let schedule = Schedule { first: begin, period_seconds: 1e-3 };
        let pacer = Pacer::new(schedule, 10);
        pacer.drive().await.expect("a timer");
        let turns = Turns {
            pacer: Some(pacer),
            period: Period { begin, measured_from, end: None },
            left: None,
            stop: CancellationToken::new(),
        };
        for number in 6..10 {
            assert_eq!(turns.next().await, Some(schedule.due(number)));
        }
        assert_eq!(turns.next().await, None);
    }
}
