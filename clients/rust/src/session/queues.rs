//! Serializes a session's requests for one key. If two ran concurrently, each would return a session token that misses
//! what the other read or wrote.
//!
//! Unlike the queues in `sending/turns.rs`, these never let a request overtake a slow one.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use super::KeyName;

type ByKey = HashMap<KeyName, VecDeque<Arc<Notify>>>;

/// The queues of all keys that are in use.
#[derive(Default)]
pub(super) struct KeyQueues(Mutex<ByKey>);

/// A request's position in the queue of each of its keys. Dropping this removes the request from those queues.
pub(super) struct QueuePlace<'a> {
    queues: &'a KeyQueues,
    pub(super) names: Vec<KeyName>,
    moved: Arc<Notify>,
}

impl KeyQueues {
    /// Joins the queues of all given keys atomically, so that two batches can't deadlock.
    pub(super) fn enter(&self, names: Vec<KeyName>) -> QueuePlace<'_> {
        let mut all = self.lock();
        let moved = Arc::new(Notify::new());
        for name in &names {
            all.entry(name.clone()).or_default().push_back(Arc::clone(&moved));
        }
        QueuePlace { queues: self, names, moved }
    }

    fn lock(&self) -> MutexGuard<'_, ByKey> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl QueuePlace<'_> {
    pub(super) fn is_first(&self) -> bool {
        let all = self.queues.lock();
        let mut firsts = self.names.iter().filter_map(|name| all.get(name)?.front());
        firsts.all(|first| Arc::ptr_eq(first, &self.moved))
    }

    pub(super) async fn until_first(&self) {
        while !self.is_first() {
            self.moved.notified().await;
        }
    }
}

impl Drop for QueuePlace<'_> {
    fn drop(&mut self) {
        let mut all = self.queues.lock();
        for name in &self.names {
            let Some(queue) = all.get_mut(name) else { continue };
            if let Some(at) = queue.iter().position(|other| Arc::ptr_eq(other, &self.moved)) {
                queue.remove(at);
            }
            if let Some(first) = queue.front() {
                first.notify_one();
            } else {
                all.remove(name);
            }
        }
    }
}
