//! Runs work that a node repeats until it stops.
//!
//! Each kind of work says when it is due and what one round of it does. The runner waits, runs the
//! round on the right threads, ends the work with the node, and survives panics. It also tells
//! operators what runs, since when, how far it is, and what it waits for.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::runtime::Runtime;
use crate::view::{TaskState, TaskView, span};

/// How long work rests after one of its rounds has panicked.
const AFTER_PANIC: Duration = Duration::from_secs(10);

/// The remaining time is estimated after 1 % of the work, or after this time.
const ENOUGH_FOR_AN_ESTIMATE: Duration = Duration::from_secs(10);

/// A background task that runs repeatedly. Each run is a *round*.
pub(crate) trait Recurring: Send + 'static {
    /// The name that operators see.
    const NAME: &'static str;

    /// Whether the work runs on the low-priority background threads. Work that others wait for runs in the foreground.
    const LOW_PRIORITY: bool;

    /// Resolves when the next round is due.
    fn due(&mut self) -> impl Future<Output = ()> + Send;

    /// Does one round. A shutdown waits for the round to finish.
    fn round(&mut self, report: &Report) -> impl Future<Output = RoundOutcome> + Send;

    /// Called when the node stops.
    fn end(&mut self) {}
}

/// [`Recurring`] as a trait object, so that the runner is compiled once for all kinds of work.
trait AnyRecurring: Send {
    fn boxed_due(&mut self) -> BoxFuture<'_, ()>;
    fn boxed_round<'a>(&'a mut self, report: &'a Report) -> BoxFuture<'a, RoundOutcome>;
    fn finish(&mut self);
}

impl<W: Recurring> AnyRecurring for W {
    fn boxed_due(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.due())
    }

    fn boxed_round<'a>(&'a mut self, report: &'a Report) -> BoxFuture<'a, RoundOutcome> {
        Box::pin(self.round(report))
    }

    fn finish(&mut self) {
        self.end();
    }
}

/// The outcome of a round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RoundOutcome {
    /// Nothing is left to do for now.
    Done,
    /// The work is blocked. The text names what it waits for.
    Waiting(String),
    /// The round failed for this reason, and will be retried.
    Failed(String),
}

/// A handle through which work reports its progress.
#[derive(Clone, Debug)]
pub(crate) struct Report(Arc<Mutex<Status>>);

#[derive(Debug)]
struct Status {
    name: &'static str,
    /// `None` while a round runs.
    outcome: Option<RoundOutcome>,
    since: Instant,
    /// The current step of the running round.
    at: Option<String>,
    estimate: Estimate,
}

/// Estimates the remaining time of long work from its progress.
#[derive(Debug, Default)]
pub(crate) struct Estimate {
    /// When the work first reported its progress, and how much was done then.
    first: Option<(Instant, usize)>,
    /// The same for its latest step.
    last: Option<(Instant, usize)>,
    total: usize,
}

impl Estimate {
    pub(crate) fn describe(&mut self, work: &str, done: usize, total: usize) -> String {
        // Work that grows was probably held up by the cause of that.
        if self.total != total {
            *self = Self { total, ..Self::default() };
        }
        let now = (Instant::now(), done);
        let (since, before) = *self.first.get_or_insert(now);
        let (until, _) = *self.last.insert(self.last.filter(|it| it.1 == done).unwrap_or(now));
        let took = until - since;
        let advanced = done.saturating_sub(before);
        let left = took.as_secs_f64() / advanced as f64 * total.saturating_sub(done) as f64;
        let is_known = 100 * advanced >= total || took >= ENOUGH_FOR_AN_ESTIMATE;
        // Work that stands still for longer than it has advanced has lost its pace.
        let is_current = until.elapsed() <= took.max(ENOUGH_FOR_AN_ESTIMATE);
        let left = match left.is_normal() && left >= 1.0 && is_known && is_current {
            true => format!(", about {} to go", span(left as u64)),
            false => String::new(),
        };
        format!("{work}: {} %{left}", (100 * done / total.max(1)).min(99))
    }
}

impl Report {
    fn new(name: &'static str) -> Self {
        let outcome = Some(RoundOutcome::Done);
        let since = Instant::now();
        Self(Arc::new(Mutex::new(Status {
            name,
            outcome,
            since,
            at: None,
            estimate: Estimate::default(),
        })))
    }

    /// Reports what the present round is doing.
    pub(crate) fn at(&self, text: impl Into<String>) {
        self.0.lock().at = Some(text.into());
    }

    /// Reports how much of its work the present round has done, and estimates the remaining time. `work` completes the
    /// sentence "The node is ...".
    pub(crate) fn progress(&self, work: &str, done: usize, total: usize) {
        let mut status = self.0.lock();
        status.at = Some(status.estimate.describe(work, done, total));
    }

    fn begin(&self) {
        let mut status = self.0.lock();
        status.outcome = None;
        status.since = Instant::now();
        status.at = None;
        status.estimate = Estimate::default();
    }

    fn end(&self, outcome: RoundOutcome) {
        let mut status = self.0.lock();
        status.outcome = Some(outcome);
        status.since = Instant::now();
        status.at = None;
    }

    fn view(&self) -> TaskView {
        let status = self.0.lock();
        let (state, detail) = match &status.outcome {
            None => (TaskState::Running, status.at.clone()),
            Some(RoundOutcome::Done) => (TaskState::Idle, None),
            Some(RoundOutcome::Waiting(what)) => (TaskState::Waiting, Some(what.clone())),
            Some(RoundOutcome::Failed(why)) => (TaskState::Failed, Some(why.clone())),
        };
        let since_seconds = status.since.elapsed().as_secs_f64();
        TaskView { name: status.name, state, since_seconds, detail }
    }
}

/// The reports of all work that was started.
#[derive(Debug, Default)]
pub(crate) struct Reports(Arc<Mutex<Vec<Report>>>);

impl Reports {
    fn add(&self, name: &'static str) -> Report {
        let report = Report::new(name);
        self.0.lock().push(report.clone());
        report
    }

    /// Lists work that runs once, for as long as the result exists.
    pub(crate) fn add_running(&self, name: &'static str) -> RunningReport {
        let report = self.add(name);
        report.begin();
        RunningReport { reports: Self(Arc::clone(&self.0)), report }
    }

    /// The status of each task for operators, in the order in which the tasks were started.
    pub(crate) fn view(&self) -> Vec<TaskView> {
        self.0.lock().iter().map(Report::view).collect()
    }
}

/// See [`Reports::add_running`].
pub(crate) struct RunningReport {
    reports: Reports,
    pub report: Report,
}

impl RunningReport {
    /// Reports what the work is doing, and that it no longer waits.
    pub(crate) fn run_at(&self, text: String) {
        let mut status = self.report.0.lock();
        status.outcome = None;
        status.at = Some(text);
    }

    /// Reports what the work waits for. Its time goes on counting.
    pub(crate) fn wait_for(&self, what: String) {
        self.report.0.lock().outcome = Some(RoundOutcome::Waiting(what));
    }
}

impl Drop for RunningReport {
    fn drop(&mut self) {
        self.reports.0.lock().retain(|other| !Arc::ptr_eq(&other.0, &self.report.0));
    }
}

impl Runtime {
    /// Repeats this work until the node stops or refuses to serve.
    pub(crate) fn run<W: Recurring>(self: &Arc<Self>, work: W) {
        let running = Arc::clone(self).run_rounds(Box::new(work), self.reports.add(W::NAME));
        match W::LOW_PRIORITY {
            true => self.tasks.spawn_background(running),
            false => self.tasks.spawn_untracked(running),
        }
    }

    /// Like [`Runtime::run`], but always in the foreground, and a shutdown also waits for `end`.
    pub(crate) fn run_to_its_end<W: Recurring>(self: &Arc<Self>, work: W) {
        let running = Arc::clone(self).run_rounds(Box::new(work), self.reports.add(W::NAME));
        drop(self.tasks.spawn(running));
    }

    async fn run_rounds(self: Arc<Self>, mut work: Box<dyn AnyRecurring>, report: Report) {
        let task = report.0.lock().name;
        let phase = self.phase();
        loop {
            let due = tokio::select! {
                biased;
                _ = phase.wait_for(|phase| phase.is_over()) => return work.finish(),
                due = AssertUnwindSafe(work.boxed_due()).catch_unwind() => due,
            };
            report.begin();
            let round = async {
                due?;
                AssertUnwindSafe(work.boxed_round(&report)).catch_unwind().await
            };
            match self.tasks.track(round).await {
                Ok(outcome) => report.end(outcome),
                Err(_) => {
                    tracing::error!(task, "a task has panicked, and will be restarted");
                    self.metrics.alarm("task-panicked");
                    report.end(RoundOutcome::Failed("it panicked; see the log".into()));
                    // A shutdown cuts this pause short.
                    drop(timeout(AFTER_PANIC, phase.wait_for(|phase| phase.is_over())).await);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
