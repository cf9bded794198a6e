//! Serializes a client's updates of one key.
//!
//! Of several concurrent read-modify-writes, only one succeeds. The others retry, which adds load and causes more
//! conflicts. So the backlog after even a short stall would never clear on a hot key. To prevent this, updates take
//! turns.
//!
//! This is only an optimization, because each write is conditional anyway. An update therefore waits only briefly
//! before it proceeds without its turn. Waiters take a free turn themselves instead of being handed it, so a future
//! that is no longer polled blocks nobody.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::Key;

/// After this time, a slow update stops blocking the next one.
const LONGEST: Duration = Duration::from_millis(250);

type Name = (Arc<str>, Key);

/// All keys that are being updated.
#[derive(Debug, Default)]
pub(crate) struct Turns(Mutex<HashMap<Name, Arc<Line>>>);

/// The queue of updates for one key.
#[derive(Debug, Default)]
struct Line {
    /// When the current turn began. `None` if the turn is free.
    taken: Mutex<Option<Instant>>,
    freed: Notify,
}

/// An update's membership in a key's queue. The queue is removed when its last member is dropped.
pub(crate) struct Place<'a> {
    turns: &'a Turns,
    name: Name,
    line: Arc<Line>,
}

/// The turn to update a key. It ends when this is dropped.
pub(crate) struct Turn<'a> {
    line: &'a Line,
    since: Instant,
}

impl Turns {
    /// Joins the queue of updates for a key.
    pub(crate) fn enter(&self, bucket: &Arc<str>, key: &Key) -> Place<'_> {
        let name = (Arc::clone(bucket), key.clone());
        let line = Arc::clone(self.lines().entry(name.clone()).or_default());
        Place { turns: self, name, line }
    }

    fn lines(&self) -> MutexGuard<'_, HashMap<Name, Arc<Line>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Line {
    fn taken(&self) -> MutexGuard<'_, Option<Instant>> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the turn. If the turn is held, fails with the time at which it expires.
    fn take(&self) -> Result<Turn<'_>, Instant> {
        let mut taken = self.taken();
        let now = Instant::now();
        match *taken {
            Some(since) if now < since + LONGEST => Err(since + LONGEST),
            _ => {
                *taken = Some(now);
                Ok(Turn { line: self, since: now })
            }
        }
    }
}

impl Place<'_> {
    /// Waits for the turn. Returns `None` on timeout.
    pub(crate) async fn come(&self, until: Instant) -> Option<Turn<'_>> {
        loop {
            let mut freed = std::pin::pin!(self.line.freed.notified());
            // Register first, so that a release between the check and the wait is not missed.
            freed.as_mut().enable();
            let busy_until = match self.line.take() {
                Ok(turn) => return Some(turn),
                Err(_) if Instant::now() >= until => return None,
                Err(busy_until) => busy_until,
            };
            let _ = timeout_at(busy_until.min(until), freed).await;
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut taken = self.line.taken();
        // If this turn has expired, another update may have taken over.
        if *taken == Some(self.since) {
            *taken = None;
            self.line.freed.notify_waiters();
        }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut lines = self.turns.lines();
        // The only references left are the map's and this one.
        if Arc::strong_count(&self.line) == 2 {
            lines.remove(&self.name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_updates_of_a_key_take_turns_and_leave_nothing_behind() {
        let turns = Turns::default();
        let bucket = Arc::from("b");
        let [one, again, other] = ["k", "k", "l"].map(|key| turns.enter(&bucket, &Key::from(key)));
        let began = Instant::now();
        let soon = Instant::now() + LONGEST / 2;
        let turn = one.come(soon).await.expect("nobody else has it");
        assert!(other.come(soon).await.is_some() && again.come(soon).await.is_none());
        let late = again.come(began + 2 * LONGEST).await.expect("the first one takes long");
        assert_eq!(began.elapsed(), LONGEST);
        drop(turn);
        assert!(one.come(Instant::now()).await.is_none(), "an expired turn freed its successor");
        drop(late);
        assert!(one.come(Instant::now()).await.is_some());
        drop((one, again, other));
        assert!(turns.lines().is_empty());
    }
}
