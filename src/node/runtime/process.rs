//! The process that a node's tasks run in.
//!
//! On a real machine, the operating system stops, resumes and kills the process. In a simulation, many nodes share one
//! thread, and each has a gate that its tasks pass on every poll. A stopped process polls nothing, so messages and
//! expired timers wait, as after SIGSTOP. A killed process drops its tasks wherever they are.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tracing::Span;

/// A handle on the process. Clones refer to the same process.
#[derive(Clone, Debug, Default)]
pub struct Process {
    gate: Option<Arc<Gate>>,
    threads: Option<Threads>,
}

/// The tokio runtimes on which tasks run.
#[derive(Clone, Debug)]
pub(crate) struct Threads {
    /// For work that clients wait for.
    pub(crate) foreground: Handle,
    /// For repair and streams.
    pub(crate) background: Handle,
}

#[derive(Debug)]
struct Gate {
    state: Mutex<GateState>,
    killed: Notify,
    /// The span for the logs of the process's tasks.
    span: Span,
}

#[derive(Debug, Default)]
struct GateState {
    is_stopped: bool,
    is_killed: bool,
    /// Tasks that were woken while the process was stopped, in order.
    waiting: Vec<Waker>,
}

impl Process {
    /// A process that can be stopped, resumed and killed; its logs are within the span.
    pub fn simulated(span: Span) -> Self {
        let gate = Gate { state: Mutex::default(), killed: Notify::new(), span };
        Self { gate: Some(Arc::new(gate)), threads: None }
    }

    /// A real process with separate threads for repair and streams. Everything else runs on the
    /// present runtime. Must be called within a tokio runtime.
    pub fn with_background(background: Handle) -> Self {
        let threads = Threads { foreground: Handle::current(), background };
        Self { gate: None, threads: Some(threads) }
    }

    /// Polls nothing from now on.
    pub fn stop(&self) {
        self.change(|state| state.is_stopped = true);
    }

    /// Resumes a stopped process.
    pub fn resume(&self) {
        self.change(|state| state.is_stopped = false);
    }

    /// Never polls anything again.
    pub fn kill(&self) {
        self.change(|state| state.is_killed = true);
        if let Some(gate) = &self.gate {
            gate.killed.notify_waiters();
        }
    }

    /// Resolves when the process is killed; never for a real process.
    pub async fn killed(&self) {
        let Some(gate) = &self.gate else { return std::future::pending().await };
        let killed = gate.killed.notified();
        if !gate.with(|state| state.is_killed) {
            killed.await;
        }
    }

    /// Runs work in this process.
    pub fn run<F: Future>(&self, work: F) -> Running<F> {
        Running { gate: self.gate.clone(), work: Some(Box::pin(work)) }
    }

    /// The runtimes for tasks; `None` if all tasks use the current runtime.
    pub(crate) const fn threads(&self) -> Option<&Threads> {
        self.threads.as_ref()
    }

    /// Whether tasks have to pass a gate.
    pub(crate) fn is_simulated(&self) -> bool {
        self.gate.is_some()
    }

    fn change(&self, change: impl FnOnce(&mut GateState)) {
        let Some(gate) = &self.gate else { return };
        let due = gate.with(|state| {
            change(state);
            if state.is_stopped && !state.is_killed {
                Vec::new()
            } else {
                std::mem::take(&mut state.waiting)
            }
        });
        due.into_iter().for_each(Waker::wake);
    }
}

/// Whether a task may go on.
enum Passage {
    Open,
    Stopped,
    Killed,
}

impl Gate {
    /// Lets a woken task run, or parks it until the process is resumed.
    fn pass(&self, waker: &Waker) -> Passage {
        self.with(|state| match (state.is_killed, state.is_stopped) {
            (true, _) => Passage::Killed,
            (false, true) => {
                state.waiting.push(waker.clone());
                Passage::Stopped
            }
            (false, false) => Passage::Open,
        })
    }

    fn with<T>(&self, work: impl FnOnce(&mut GateState) -> T) -> T {
        work(&mut self.state.lock())
    }
}

/// Work in a [`Process`].
pub struct Running<F> {
    /// `None` for a real process.
    gate: Option<Arc<Gate>>,
    /// `None` once the process was killed.
    work: Option<Pin<Box<F>>>,
}

impl<F: Future> Future for Running<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let Self { gate, work } = self.get_mut();
        let Some(working) = work.as_mut() else { return Poll::Pending };
        let Some(gate) = gate else { return working.as_mut().poll(context) };
        match gate.pass(context.waker()) {
            Passage::Open => {
                let _entered = gate.span.enter();
                working.as_mut().poll(context)
            }
            Passage::Stopped => Poll::Pending,
            Passage::Killed => {
                *work = None;
                Poll::Pending
            }
        }
    }
}

impl<F> fmt::Debug for Running<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Running")
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::time::Duration;

    use tokio::time::sleep;

    use super::*;

    /// A task that counts every millisecond.
    fn counting(process: &Process) -> Arc<AtomicU32> {
        let count = Arc::new(AtomicU32::new(0));
        let counter = Arc::clone(&count);
        tokio::spawn(process.run(async move {
            loop {
                sleep(Duration::from_millis(1)).await;
                counter.fetch_add(1, Ordering::Relaxed);
            }
        }));
        count
    }

    #[tokio::test(start_paused = true)]
    async fn a_stopped_process_can_resume_and_a_killed_one_cannot() {
        let process = Process::simulated(Span::none());
        let count = counting(&process);
        sleep(Duration::from_micros(10_500)).await;
        process.stop();
        let stopped_at = count.load(Ordering::Relaxed);
        assert!(stopped_at >= 9);
        sleep(Duration::from_millis(50)).await;
        assert_eq!(count.load(Ordering::Relaxed), stopped_at);
        process.resume();
        sleep(Duration::from_micros(10_500)).await;
        let killed_at = count.load(Ordering::Relaxed);
        assert!(
            killed_at > stopped_at && killed_at < stopped_at + 15,
            "missed ticks are not replayed"
        );
        process.kill();
        sleep(Duration::from_millis(50)).await;
        assert_eq!(count.load(Ordering::Relaxed), killed_at);
        assert_eq!(Arc::strong_count(&count), 1, "the task is dropped");
        process.killed().await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_process_that_is_killed_while_stopped_drops_its_work() {
        let process = Process::simulated(Span::none());
        let count = counting(&process);
        process.stop();
        sleep(Duration::from_millis(5)).await;
        process.kill();
        sleep(Duration::from_millis(5)).await;
        assert_eq!(Arc::strong_count(&count), 1);
    }
}
