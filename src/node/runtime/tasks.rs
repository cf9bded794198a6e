//! The tasks of a node, all of them in its [`Process`].
//!
//! Repair and streams are *background* work. It runs on threads of its own, which the system runs
//! only when no others want to, so neither a long list nor a large page delays a client. A part
//! that others wait for (a commit that holds keys' locks, a closed gate) is spawned, and so runs on
//! the other threads.
//!
//! What is begun for a client's request stays in the request's [`Scope`]. Recurring work is in none.

use std::future::Future;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::runtime::process::{Process, Threads};
use starling_telemetry::Scope;

/// Larger futures than this are moved to the heap before they become tasks: else each step on that way copies them.
const MOST_BYTES_MOVED: usize = 512;

/// Spawns the work of a node, and waits for what a stop has to wait for.
#[derive(Debug)]
pub struct Tasks {
    process: Process,
    tracker: TaskTracker,
}

impl Tasks {
    pub fn new(process: Process) -> Self {
        Self { process, tracker: TaskTracker::new() }
    }

    /// Begins work that a stop waits for. It always runs in the foreground.
    pub fn spawn<F>(&self, work: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        if size_of::<F>() > MOST_BYTES_MOVED {
            self.begin(Box::pin(work))
        } else {
            self.begin(work)
        }
    }

    fn begin<F>(&self, work: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let work = Scope::present().run(work);
        match self.process.threads() {
            Some(threads) => self.tracker.spawn_on(work, &threads.foreground),
            None if self.process.is_simulated() => self.tracker.spawn(self.process.run(work)),
            None => self.tracker.spawn(work),
        }
    }

    /// Like [`Tasks::spawn`], for work whose owner is being dropped. Does nothing if the runtime is gone.
    pub fn adopt(&self, work: impl Future<Output = ()> + Send + 'static) {
        if tokio::runtime::Handle::try_current().is_ok() {
            self.spawn(work);
        }
    }

    /// Begins work that ends by itself when the node stops, and that a stop does not wait for.
    pub fn spawn_untracked<F>(&self, work: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        match self.process.threads() {
            Some(threads) => drop(threads.foreground.spawn(work)),
            None if self.process.is_simulated() => drop(tokio::spawn(self.process.run(work))),
            None => drop(tokio::spawn(work)),
        }
    }

    /// Like [`Tasks::spawn_untracked`], but in the background.
    pub fn spawn_background<F>(&self, work: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        match self.process.threads() {
            Some(threads) => drop(threads.background.spawn(work)),
            None => self.spawn_untracked(work),
        }
    }

    /// Does something in the background; once begun, it runs to its end.
    pub async fn in_background<F>(&self, work: F) -> F::Output
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        match self.process.threads() {
            Some(threads) => done(threads.background.spawn(Scope::present().run(work))).await,
            None => work.await,
        }
    }

    /// Does a part of background work in the foreground, because others wait for it. Once begun, it
    /// runs to its end, and a stop waits for it.
    pub async fn in_foreground<F>(&self, work: F) -> F::Output
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        match self.process.threads() {
            Some(_) => done(self.spawn(work)).await,
            None => work.await,
        }
    }

    /// How long new foreground work waits before it begins; `None` if the background has no threads
    /// of its own.
    pub async fn foreground_delay(&self) -> Option<Duration> {
        let Threads { foreground, background } = self.process.threads()?.clone();
        // Measured from outside: work that a foreground thread spawns may overtake all that waits
        // there.
        let looking = async move {
            let begun = Instant::now();
            done(foreground.spawn(async move { begun.elapsed() })).await
        };
        Some(done(background.spawn(looking)).await)
    }

    /// Does work in the caller's task, and has a stop wait for it.
    pub async fn track<F: Future>(&self, work: F) -> F::Output {
        self.tracker.track_future(work).await
    }

    /// A stop waits until this is dropped.
    pub fn token(&self) -> TaskTrackerToken {
        self.tracker.token()
    }

    /// How many pieces of work a stop would wait for now.
    #[cfg(any(test, feature = "sim"))]
    pub fn count(&self) -> usize {
        self.tracker.len()
    }

    /// From now on [`Tasks::wait`] can end.
    pub fn close(&self) {
        self.tracker.close();
    }

    /// Waits until all tracked work is done.
    pub async fn wait(&self) {
        self.tracker.wait().await;
    }
}

/// The output of a task. If the task panicked, the panic goes on here.
async fn done<T>(task: JoinHandle<T>) -> T {
    match task.await {
        Ok(output) => output,
        Err(died) => match died.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // Nothing aborts tasks: the process ends.
            Err(_) => std::future::pending().await,
        },
    }
}
