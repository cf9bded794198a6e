//! The bounded queue of commits for the writer thread.

use std::collections::VecDeque;

use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use starling_storage::{Batch, CommitError, NotAppliedCause, Syncing};

use super::values::Pin;

/// The capacity of the queue. Further commits are refused, because they would miss their deadlines anyway. The byte
/// limit is larger than the in-flight request data of a few nodes together, so one large value can't fill the queue.
const QUEUE_BATCHES: usize = 65_536;
const QUEUE_BYTES: usize = 256 << 20;

/// The limits of one group commit. A single larger batch is written alone.
const COMMIT_BATCHES: usize = 1_024;
const COMMIT_BYTES: usize = 4 << 20;

/// A batch that waits for the writer.
pub(super) struct Waiting {
    pub(super) batch: Batch,
    pub(super) syncing: Syncing,
    pub(super) done: oneshot::Sender<Written>,
    /// Set if the batch has pointers into a value file.
    pub(super) pin: Option<Pin>,
}

impl Waiting {
    pub(super) fn new(batch: Batch, syncing: Syncing) -> (Self, oneshot::Receiver<Written>) {
        let (done, outcome) = oneshot::channel();
        (Self { batch, syncing, done, pin: None }, outcome)
    }

    /// Tells the caller the outcome.
    pub(super) fn end(self, outcome: Result<(), CommitError>) {
        // Fails if the caller has dropped the future.
        let _ = self.done.send(Written { outcome, _batch: self.batch });
    }
}

/// A batch that a queue has refused, and why.
pub(super) type Refused = (NotAppliedCause, Waiting);

/// The outcome of a batch.
pub(super) struct Written {
    pub(super) outcome: Result<(), CommitError>,
    /// Sent back so that the committing thread frees it: freeing memory on another thread is expensive.
    pub(super) _batch: Batch,
}

#[derive(Default)]
pub(super) struct Queue {
    state: Mutex<QueueState>,
    changed: Condvar,
}

#[derive(Default)]
struct QueueState {
    waiting: VecDeque<Waiting>,
    bytes: usize,
    closed: bool,
    /// The writer sleeps, and nobody is about to wake it.
    idle: bool,
    refused: u64,
}

/// The current size of the queue, and the total number of refused batches.
pub(super) struct Fill {
    pub(super) batches: u64,
    pub(super) bytes: u64,
    pub(super) refused: u64,
}

impl Queue {
    /// Queues a batch behind all others. True if the writer sleeps: the caller has to wake it by
    /// [`Queue::ring`], since no other caller will.
    pub(super) fn push(&self, waiting: Waiting) -> Result<bool, Refused> {
        let mut state = self.state.lock();
        if state.closed {
            return Err((NotAppliedCause::Closed, waiting));
        }
        let bytes = waiting.batch.bytes();
        // An empty queue accepts an oversized batch, which could otherwise never be written.
        let full = state.waiting.len() >= QUEUE_BATCHES || state.bytes + bytes > QUEUE_BYTES;
        if full && !state.waiting.is_empty() {
            state.refused += 1;
            return Err((NotAppliedCause::QueueFull, waiting));
        }
        state.bytes += bytes;
        state.waiting.push_back(waiting);
        Ok(std::mem::take(&mut state.idle))
    }

    /// Queues a batch, and wakes the writer at once.
    pub(super) fn push_and_ring(&self, waiting: Waiting) -> Result<(), Refused> {
        if self.push(waiting)? {
            self.ring();
        }
        Ok(())
    }

    /// Wakes the writer.
    pub(super) fn ring(&self) {
        self.changed.notify_one();
    }

    /// Moves queued batches into `commit`, up to the limits of a group commit. Blocks while the queue is empty. Returns
    /// `false` once the queue is closed and drained.
    pub(super) fn pop_commit(&self, commit: &mut Vec<Waiting>) -> bool {
        let mut state = self.state.lock();
        while state.waiting.is_empty() {
            if state.closed {
                return false;
            }
            state.idle = true;
            self.changed.wait(&mut state);
            state.idle = false;
        }
        let mut commit_bytes = 0;
        while let Some(next) = state.waiting.front() {
            let bytes = next.batch.bytes();
            let full = commit.len() == COMMIT_BATCHES || commit_bytes + bytes > COMMIT_BYTES;
            if full && !commit.is_empty() {
                break;
            }
            commit_bytes += bytes;
            commit.extend(state.waiting.pop_front());
        }
        state.bytes -= commit_bytes;
        true
    }

    /// Refuses new batches. Queued batches are still written.
    pub(super) fn close(&self) {
        self.state.lock().closed = true;
        self.changed.notify_all();
    }

    /// Closes the queue and drops its batches, because the writer is gone. Callers see their channels close.
    pub(super) fn abandon(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        state.waiting.clear();
        state.bytes = 0;
    }

    pub(super) fn fill(&self) -> Fill {
        let state = self.state.lock();
        Fill {
            batches: state.waiting.len() as u64,
            bytes: state.bytes as u64,
            refused: state.refused,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use starling_storage::Space;

    fn push(queue: &Queue, bytes: usize) -> Result<bool, NotAppliedCause> {
        let mut batch = Batch::new();
        batch.put(Space::Records, "k", vec![0; bytes]);
        queue.push(Waiting::new(batch, Syncing::AsConfigured).0).map_err(|(cause, _)| cause)
    }

    fn commit_sizes(queue: &Queue) -> Vec<usize> {
        let mut sizes = Vec::new();
        let mut commit = Vec::new();
        while queue.pop_commit(&mut commit) {
            sizes.push(commit.len());
            commit.clear();
        }
        sizes
    }

    #[test]
    fn a_full_queue_refuses_and_counts_it() {
        let queue = Queue::default();
        assert_eq!(push(&queue, QUEUE_BYTES), Ok(false), "alone, any size is taken");
        assert_eq!(push(&queue, 1), Err(NotAppliedCause::QueueFull));
        let fill = queue.fill();
        assert_eq!((fill.batches, fill.refused), (1, 1));
        assert!(queue.pop_commit(&mut Vec::new()));
        assert_eq!(queue.fill().bytes, 0);
        assert_eq!(push(&queue, 1), Ok(false), "nobody sleeps");
    }

    #[test]
    fn commits_are_bounded_in_number_and_bytes() {
        let queue = Queue::default();
        for _ in 0..=COMMIT_BATCHES {
            push(&queue, 1).expect("room");
        }
        for bytes in [COMMIT_BYTES / 2, COMMIT_BYTES, 1] {
            push(&queue, bytes).expect("room");
        }
        queue.close();
        assert_eq!(commit_sizes(&queue), [COMMIT_BATCHES, 2, 1, 1]);
        assert_eq!(push(&queue, 1), Err(NotAppliedCause::Closed));
    }
}
