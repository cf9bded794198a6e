//! The tasks of a node, all of them in its [`Process`].
//!
//! Repair and streams are *background* work. They run on separate, low-priority threads, so that their long
//! computations don't delay clients. Steps that others wait for (a commit that holds key locks, a closed gate) are
//! spawned on the foreground threads.
//!
//! Tasks spawned for a client's request inherit the request's [`Scope`]. Recurring work has no scope.
//!
//! All tasks are boxed. Tokio's code for a task is large, and would be compiled several times for each type of future.

use std::future::Future;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::runtime::process::{Process, Threads};
use starling_telemetry::Scope;

/// Spawns a node's tasks, and tracks those that a shutdown has to wait for.
#[derive(Debug)]
pub(crate) struct Tasks {
    process: Process,
    tracker: TaskTracker,
}

impl Tasks {
    pub(crate) fn new(process: Process) -> Self {
        Self { process, tracker: TaskTracker::new() }
    }

    /// Spawns a task that a shutdown waits for. It always runs in the foreground.
    pub(crate) fn spawn<F>(&self, work: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.spawn_in(Scope::present(), Box::pin(work))
    }

    /// Like [`Tasks::spawn`], for other requests than those of the present task.
    pub(crate) fn spawn_in<T: Send + 'static>(
        &self,
        scope: Scope,
        work: BoxFuture<'static, T>,
    ) -> JoinHandle<T> {
        let work = scope.run(self.gated(work));
        match self.process.threads() {
            Some(threads) => self.tracker.spawn_on(work, &threads.foreground),
            None => self.tracker.spawn_on(work, &Handle::current()),
        }
    }

    /// Makes the work stop and end with a simulated process.
    fn gated<T: 'static>(&self, work: BoxFuture<'static, T>) -> BoxFuture<'static, T> {
        if self.process.is_simulated() { Box::pin(self.process.run(work)) } else { work }
    }

    /// Like [`Tasks::spawn`], for work whose owner is being dropped. Does nothing if the runtime is gone.
    pub(crate) fn adopt(&self, work: impl Future<Output = ()> + Send + 'static) {
        if Handle::try_current().is_ok() {
            self.spawn(work);
        }
    }

    /// Spawns a task that a shutdown does not wait for. The task has to end by itself when the node stops.
    pub(crate) fn spawn_untracked<F>(&self, work: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.detach(self.process.threads().map(|it| &it.foreground), Box::pin(work));
    }

    /// Like [`Tasks::spawn_untracked`], but in the background.
    pub(crate) fn spawn_background<F>(&self, work: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.detach(self.process.threads().map(|it| &it.background), Box::pin(work));
    }

    fn detach(&self, runtime: Option<&Handle>, work: BoxFuture<'static, ()>) {
        runtime.cloned().unwrap_or_else(Handle::current).spawn(self.gated(work));
    }

    /// Runs a future in the background. Once started, it runs to completion.
    pub(crate) async fn in_background<F>(&self, work: F) -> F::Output
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let work: BoxFuture<'static, F::Output> = Box::pin(work);
        match self.process.threads() {
            Some(threads) => done(threads.background.spawn(Scope::present().run(work))).await,
            None => work.await,
        }
    }

    /// Runs a step of background work in the foreground, because others wait for it. Once started, it runs to
    /// completion, and a shutdown waits for it.
    pub(crate) async fn in_foreground<F>(&self, work: F) -> F::Output
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let work: BoxFuture<'static, F::Output> = Box::pin(work);
        match self.process.threads() {
            Some(_) => done(self.spawn_in(Scope::present(), work)).await,
            None => work.await,
        }
    }

    /// How long new foreground work waits before it begins; `None` if the background has no threads
    /// of its own.
    pub(crate) async fn foreground_delay(&self) -> Option<Duration> {
        let Threads { foreground, background } = self.process.threads()?.clone();
        // Measure from a background thread: a task that a foreground thread spawns may jump the queue.
        let looking = async move {
            let begun = Instant::now();
            done(foreground.spawn(async move { begun.elapsed() })).await
        };
        Some(done(background.spawn(looking)).await)
    }

    /// Runs work in the caller's task, and makes a shutdown wait for it.
    pub(crate) async fn track<F: Future>(&self, work: F) -> F::Output {
        self.tracker.track_future(work).await
    }

    /// A shutdown waits until this token is dropped.
    pub(crate) fn token(&self) -> TaskTrackerToken {
        self.tracker.token()
    }

    /// The number of tasks and tokens that a shutdown would wait for now.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn count(&self) -> usize {
        self.tracker.len()
    }

    /// Allows [`Tasks::wait`] to return.
    pub(crate) fn close(&self) {
        self.tracker.close();
    }

    /// Waits until all tracked work is done.
    pub(crate) async fn wait(&self) {
        self.tracker.wait().await;
    }
}

/// Awaits a task's output, and propagates its panic.
async fn done<T>(task: JoinHandle<T>) -> T {
    match task.await {
        Ok(output) => output,
        Err(died) => match died.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // Tasks are never aborted, so the process must be exiting.
            Err(_) => std::future::pending().await,
        },
    }
}
