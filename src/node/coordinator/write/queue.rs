//! The queue of each key: writes that arrive while one is under way wait here, and form the next round.
//!
//! The queue only gathers writes, and keeps no order. So it is safe for a round that has
//! waited too long to run concurrently with the previous one.

use std::collections::hash_map::Entry;
use std::sync::Arc;

use foldhash::HashMap;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use starling_types::KeyPath;

/// A round that can take the writes of another one.
pub(super) trait Joinable {
    fn takes(&self, other: &Self) -> bool;

    fn join(&mut self, other: Self);
}

/// The queues of all keys with a write under way.
pub(crate) struct KeyQueues<R> {
    queues: Arc<Mutex<Queues<R>>>,
}

struct Queues<R> {
    by_key: HashMap<KeyPath, KeyQueue<R>>,
    /// The number of the latest round.
    rounds: u64,
}

struct KeyQueue<R> {
    /// The number of the round that the others wait for.
    running: u64,
    waiting: Vec<Waiting<R>>,
}

struct Waiting<R> {
    number: u64,
    round: R,
    /// `None` once the round is woken.
    wake: Option<oneshot::Sender<()>>,
}

/// The place of a round in its key's queue. Dropping it lets the next round begin.
pub(super) struct Ticket<R> {
    /// `None` once the next round may begin.
    queues: Option<Arc<Mutex<Queues<R>>>>,
    path: KeyPath,
    number: u64,
    /// `None` once the round may begin.
    woken: Option<oneshot::Receiver<()>>,
}

impl<R> KeyQueues<R> {
    /// Returns a ticket for each key that has no write under way.
    pub(super) fn enter_free<'a>(
        &self,
        paths: impl Iterator<Item = &'a KeyPath>,
    ) -> Vec<Option<Ticket<R>>> {
        let mut queues = self.queues.lock();
        queues.rounds += 1;
        let number = queues.rounds;
        let enter = |path: &KeyPath| {
            let Entry::Vacant(entry) = queues.by_key.entry(path.clone()) else { return None };
            entry.insert(KeyQueue { running: number, waiting: Vec::new() });
            Some(Ticket {
                queues: Some(Arc::clone(&self.queues)),
                path: path.clone(),
                number,
                woken: None,
            })
        };
        paths.map(enter).collect()
    }

    /// Does the same as dropping these tickets, under one lock.
    pub(super) fn leave(&self, tickets: impl Iterator<Item = Ticket<R>>) {
        let mut queues = self.queues.lock();
        for mut ticket in tickets {
            ticket.queues = None;
            queues.leave(&ticket);
        }
    }

    /// Queues a round. Returns its ticket, or `None` if it has joined a waiting round.
    pub(super) fn enter(&self, path: KeyPath, round: R) -> Option<Ticket<R>>
    where
        R: Joinable,
    {
        let mut queues = self.queues.lock();
        queues.rounds += 1;
        let number = queues.rounds;
        let free = KeyQueue { running: number, waiting: Vec::new() };
        let queue = queues.by_key.entry(path.clone()).or_insert(free);
        if let Some(open) = queue.waiting.iter_mut().find(|it| it.round.takes(&round)) {
            open.round.join(round);
            return None;
        }
        let (wake, woken) = oneshot::channel();
        let wake = (queue.running != number).then_some(wake);
        queue.waiting.push(Waiting { number, round, wake });
        drop(queues);
        Some(Ticket { queues: Some(Arc::clone(&self.queues)), path, number, woken: Some(woken) })
    }
}

impl<R> Default for KeyQueues<R> {
    fn default() -> Self {
        Self { queues: Arc::new(Mutex::new(Queues { by_key: HashMap::default(), rounds: 0 })) }
    }
}

impl<R> Ticket<R> {
    /// Waits for the earlier rounds to end, but not beyond `until`.
    pub(super) async fn wait(&mut self, until: Instant) {
        if let Some(woken) = self.woken.take() {
            drop(timeout_at(until, woken).await);
        }
    }

    /// Closes the round, and returns its writes. Later rounds wait for this one. `None` if an earlier round has taken
    /// the writes.
    pub(super) fn close(&self) -> Option<R> {
        let mut queues = self.queues.as_ref()?.lock();
        let queue = queues.by_key.get_mut(&self.path)?;
        let round = queue.take(self.number)?;
        queue.running = self.number;
        Some(round)
    }

    /// Takes the writes of the first waiting round that `fits`, and ends that round's wait.
    pub(super) fn take_waiting(&self, fits: impl Fn(&R) -> bool) -> Option<R> {
        let mut queues = self.queues.as_ref()?.lock();
        let waiting = &mut queues.by_key.get_mut(&self.path)?.waiting;
        let at = waiting.iter().position(|it| fits(&it.round))?;
        Some(waiting.remove(at).round)
    }
}

impl<R> Drop for Ticket<R> {
    fn drop(&mut self) {
        if let Some(queues) = &self.queues {
            queues.lock().leave(self);
        }
    }
}

impl<R> Queues<R> {
    fn leave(&mut self, Ticket { path, number, .. }: &Ticket<R>) {
        let Some(queue) = self.by_key.get_mut(path) else { return };
        // A round is left unclosed only if its task was cancelled at shutdown. Its writes have no tickets.
        drop(queue.take(*number));
        if queue.running == *number {
            match queue.waiting.first_mut() {
                Some(next) => {
                    queue.running = next.number;
                    let _ = next.wake.take().map(|wake| wake.send(()));
                }
                None => drop(self.by_key.remove(path)),
            }
        }
    }
}

impl<R> KeyQueue<R> {
    fn take(&mut self, number: u64) -> Option<R> {
        let at = self.waiting.iter().position(|waiting| waiting.number == number)?;
        Some(self.waiting.remove(at).round)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;

    use super::*;
    use starling_types::{Bucket, Key};

    const SECOND: Duration = Duration::from_secs(1);

    /// A test round: even numbers share one round, and odd numbers another.
    struct Numbers(Vec<u32>);

    impl Joinable for Numbers {
        fn takes(&self, other: &Self) -> bool {
            self.0[0] % 2 == other.0[0] % 2
        }

        fn join(&mut self, other: Self) {
            self.0.extend(other.0);
        }
    }

    fn enter(queues: &KeyQueues<Numbers>, write: u32) -> Option<Ticket<Numbers>> {
        let bucket = Bucket::new("b").expect("a valid name");
        let path = KeyPath { bucket, key: Key::new(b"k".to_vec()).expect("a valid key") };
        queues.enter(path, Numbers(vec![write]))
    }

    fn is_woken(ticket: &mut Ticket<Numbers>) -> bool {
        ticket.woken.as_mut().expect("it has not waited yet").now_or_never().is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn rounds_begin_in_order_and_a_closed_round_takes_no_write() {
        let queues = KeyQueues::default();
        let mut first = enter(&queues, 1).expect("it leads");
        assert!(is_woken(&mut first));
        first.close();
        let mut odd = enter(&queues, 3).unwrap();
        let mut even = enter(&queues, 4).unwrap();
        assert!(enter(&queues, 5).is_none() && enter(&queues, 6).is_none());
        assert!(!is_woken(&mut odd));
        drop(first);
        assert!(is_woken(&mut odd) && !is_woken(&mut even));
        assert_eq!(odd.close().unwrap().0, [3, 5]);
        let late = enter(&queues, 7).expect("it leads a new round");
        drop(odd);
        assert!(is_woken(&mut even));
        assert_eq!(even.close().unwrap().0, [4, 6]);
        drop((even, late));
        assert!(queues.queues.lock().by_key.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_round_whose_writes_were_taken_ends_without_waking_the_next_one() {
        let queues = KeyQueues::default();
        let first = enter(&queues, 1).unwrap();
        first.close();
        let mut even = enter(&queues, 2).unwrap();
        let mut odd = enter(&queues, 3).unwrap();
        assert!(enter(&queues, 5).is_none());
        assert_eq!(first.take_waiting(|it| it.0[0] == 3).unwrap().0, [3, 5]);
        assert!(is_woken(&mut odd) && odd.close().is_none());
        drop(odd);
        assert!(!is_woken(&mut even));
        drop(first);
        assert!(is_woken(&mut even));
    }

    #[tokio::test(start_paused = true)]
    async fn a_round_that_hangs_holds_up_only_the_next_one() {
        let queues = KeyQueues::default();
        let hanging = enter(&queues, 1).unwrap();
        hanging.close();
        let mut second = enter(&queues, 2).unwrap();
        second.wait(Instant::now() + SECOND).await;
        second.close();
        let mut third = enter(&queues, 3).unwrap();
        drop(second);
        assert!(is_woken(&mut third));
        third.close();
        let mut fourth = enter(&queues, 4).unwrap();
        drop(hanging);
        assert!(!is_woken(&mut fourth), "it waits for the third");
    }
}
