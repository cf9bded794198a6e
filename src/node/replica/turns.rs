//! Orders the writes that replace a key's current value.
//!
//! Each such write requests a turn from the key's first live replica, which also returns its current versions. So the
//! second of two concurrent writes sees the first, even if different nodes mint them. A turn ends when the write
//! reaches that replica. If the writer is lost, its turn expires after one second, and siblings are possible.
//!
//! Writers are served in the order of their arrival. But a round that has waited long overtakes the writes that go alone,
//! because those can arrive faster than the disk stores them.

use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use foldhash::{HashMap, HashMapExt};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use starling_types::{KeyPath, RequestId};

/// How long a turn lasts at most while others wait.
const LONGEST: Duration = Duration::from_secs(1);

/// A round overtakes after this time, or after half of its time to wait if that is less.
const OVERTAKES_AFTER: Duration = Duration::from_millis(500);

/// Expired turns are removed only once at least this many keys have a turn.
const MANY: usize = 1_024;

#[derive(Debug, Default)]
pub(crate) struct Turns {
    keys: Arc<Mutex<Keys>>,
}

#[derive(Debug)]
struct Keys {
    turns: HashMap<KeyPath, KeyTurn>,
    /// The number of keys at which expired turns are next removed.
    many: usize,
    /// The number of the latest [`Writer::Own`].
    own_writers: u64,
}

/// The current turn of a key, and the queue of waiting writers.
#[derive(Debug)]
struct KeyTurn {
    writer: Writer,
    until: Instant,
    waiting: VecDeque<Waiter>,
    /// How many turns went to writes that go alone, after a wait.
    lone_turns: u64,
}

#[derive(Debug)]
struct Waiter {
    writer: Writer,
    kind: TurnKind,
    /// From then on, a round may overtake, and any other writer is refused if it is overtaken.
    late_at: Instant,
    /// The key's `lone_turns` when this writer came.
    lone_turns: u64,
    /// Dropping it refuses the writer.
    grant: oneshot::Sender<()>,
}

/// A turn serves all writes that wait for the key at one minter, or one write that goes alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TurnKind {
    Round,
    Alone,
}

/// Why a writer got no turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoTurn {
    /// The deadline has passed. The writer may go on without a turn.
    TimedOut,
    /// Too many writes of the key go alone. The write must fail, or it would delay the rounds at the key's lock.
    Excess,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Writer {
    /// Another node mints the write. The turn ends when a record of that request arrives.
    Remote(RequestId),
    /// This node mints the write, and no arriving record ends its turn. It has a number, because clients may give many
    /// requests the same id.
    Own(u64),
}

/// The turn of a write that this node mints. Dropping it ends the turn.
#[derive(Debug)]
pub(crate) struct OwnTurn {
    /// `None` once the turn has ended.
    keys: Option<Arc<Mutex<Keys>>>,
    path: KeyPath,
    writer: Writer,
}

impl Turns {
    /// Takes the turn of each key that has none. Returns for each key whether it did.
    pub(crate) fn take_free<'a>(
        &self,
        paths: impl IntoIterator<Item = &'a KeyPath>,
        writer: &RequestId,
    ) -> Vec<bool> {
        let writer = Writer::Remote(writer.clone());
        let now = Instant::now();
        let mut keys = self.keys.lock();
        paths.into_iter().map(|path| keys.take_if_free(path, &writer, now)).collect()
    }

    /// Waits for a turn.
    ///
    /// # Errors
    /// [`NoTurn`].
    pub(crate) async fn take(
        &self,
        path: &KeyPath,
        writer: &RequestId,
        kind: TurnKind,
        deadline: Instant,
    ) -> Result<(), NoTurn> {
        self.wait_for_turn(path, Writer::Remote(writer.clone()), kind, deadline).await
    }

    async fn wait_for_turn(
        &self,
        path: &KeyPath,
        writer: Writer,
        kind: TurnKind,
        deadline: Instant,
    ) -> Result<(), NoTurn> {
        let mut granted = {
            let mut keys = self.keys.lock();
            let Some(turn) = keys.turns.get_mut(path) else {
                keys.take_if_free(path, &writer, Instant::now());
                return Ok(());
            };
            turn.enqueue(writer.clone(), kind, deadline)
        };
        loop {
            let until = self.keys.lock().turns.get(path).map_or(deadline, |turn| turn.until);
            tokio::select! {
                biased;
                granted = &mut granted => return granted.map_err(|_| NoTurn::Excess),
                () = sleep_until(until.min(deadline)) => {}
            }
            let now = Instant::now();
            let mut keys = self.keys.lock();
            keys.expire(path, now);
            if now >= deadline {
                let is_excess = keys.turns.get(path).is_some_and(|turn| turn.is_excess(&writer));
                let why = if is_excess { NoTurn::Excess } else { NoTurn::TimedOut };
                // The turn may have come at this very moment.
                return granted.try_recv().map_err(|_| why);
            }
        }
    }

    /// Like [`Turns::take_free`], for writes that this node mints.
    pub(crate) fn take_own_free<'a>(
        &self,
        paths: impl IntoIterator<Item = &'a KeyPath>,
    ) -> Vec<Option<OwnTurn>> {
        let now = Instant::now();
        let mut keys = self.keys.lock();
        let writer = keys.new_own_writer();
        let own = |path: &KeyPath| OwnTurn {
            keys: Some(Arc::clone(&self.keys)),
            path: path.clone(),
            writer: writer.clone(),
        };
        paths
            .into_iter()
            .map(|path| keys.take_if_free(path, &writer, now).then(|| own(path)))
            .collect()
    }

    /// Like [`Turns::take`], for a write that this node mints.
    ///
    /// # Errors
    /// [`NoTurn`].
    pub(crate) async fn take_own(
        &self,
        path: &KeyPath,
        kind: TurnKind,
        deadline: Instant,
    ) -> Result<OwnTurn, NoTurn> {
        let writer = self.keys.lock().new_own_writer();
        let keys = Some(Arc::clone(&self.keys));
        // The guard exists during the wait, because the caller may stop waiting just as the turn comes.
        let own = OwnTurn { keys, path: path.clone(), writer: writer.clone() };
        self.wait_for_turn(path, writer, kind, deadline).await.map(|()| own)
    }

    /// Ends the turns that another node's writes have.
    pub(crate) fn end<'a>(
        &self,
        paths: impl IntoIterator<Item = &'a KeyPath>,
        writer: Option<&RequestId>,
    ) {
        let is_theirs =
            |turn: &KeyTurn| matches!(&turn.writer, Writer::Remote(id) if Some(id) == writer);
        let mut keys = self.keys.lock();
        paths.into_iter().for_each(|path| keys.end_if(path, is_theirs));
    }

    /// Does the same as dropping these turns, under one lock.
    pub(crate) fn end_own(&self, turns: impl Iterator<Item = OwnTurn>) {
        let mut keys = self.keys.lock();
        for mut own in turns {
            own.keys = None;
            keys.end_if(&own.path, |turn| turn.writer == own.writer);
        }
    }
}

impl Default for Keys {
    fn default() -> Self {
        Self { turns: HashMap::new(), many: MANY, own_writers: 0 }
    }
}

impl Keys {
    const fn new_own_writer(&mut self) -> Writer {
        self.own_writers += 1;
        Writer::Own(self.own_writers)
    }

    fn take_if_free(&mut self, path: &KeyPath, writer: &Writer, now: Instant) -> bool {
        if self.turns.len() >= self.many {
            self.turns.retain(|_, turn| turn.until > now || !turn.waiting.is_empty());
            self.many = MANY.max(2 * self.turns.len());
        }
        let Entry::Vacant(free) = self.turns.entry(path.clone()) else { return false };
        free.insert(KeyTurn {
            writer: writer.clone(),
            until: now + LONGEST,
            waiting: VecDeque::new(),
            lone_turns: 0,
        });
        true
    }

    /// Ends the key's turn if it has lasted too long. A lost writer is no sign of an excess, so it makes no waiter late.
    fn expire(&mut self, path: &KeyPath, now: Instant) {
        let Some(turn) = self.turns.get_mut(path).filter(|turn| turn.until <= now) else { return };
        for waiter in &mut turn.waiting {
            waiter.late_at += LONGEST;
        }
        self.end_if(path, |_| true);
    }

    /// Ends the key's current turn if `is_meant` returns true for it, and starts the next one.
    fn end_if(&mut self, path: &KeyPath, is_meant: impl FnOnce(&KeyTurn) -> bool) {
        let Some(turn) = self.turns.get_mut(path).filter(|turn| is_meant(turn)) else { return };
        while let Some(Waiter { writer, kind, grant, .. }) = turn.next_waiter() {
            // Skip writers that no longer wait.
            if grant.send(()).is_ok() {
                turn.writer = writer;
                turn.until = Instant::now() + LONGEST;
                turn.lone_turns += u64::from(kind == TurnKind::Alone);
                return;
            }
        }
        self.turns.remove(path);
    }
}

impl KeyTurn {
    fn enqueue(
        &mut self,
        writer: Writer,
        kind: TurnKind,
        deadline: Instant,
    ) -> oneshot::Receiver<()> {
        let now = Instant::now();
        let half = deadline.saturating_duration_since(now) / 2;
        let late_at = match kind {
            TurnKind::Round => now + half.min(OVERTAKES_AFTER),
            TurnKind::Alone => now + half,
        };
        let (grant, granted) = oneshot::channel();
        self.waiting.push_back(Waiter {
            writer,
            kind,
            late_at,
            lone_turns: self.lone_turns,
            grant,
        });
        granted
    }

    /// Whether a write that goes alone has spent its wait behind others of its kind, while a round waits. Without a turn,
    /// it would delay that round at the key's lock.
    fn is_excess(&self, writer: &Writer) -> bool {
        let Some(waiter) = self.waiting.iter().find(|it| it.writer == *writer) else {
            return false;
        };
        // No turn begins behind a lost writer.
        let has_turn_begun_since_late = self.until > waiter.late_at + LONGEST;
        waiter.kind == TurnKind::Alone
            && self.lone_turns > waiter.lone_turns
            && has_turn_begun_since_late
            && self.waiting.iter().any(Waiter::is_waiting_round)
    }

    /// Removes the writer whose turn is next. A round that overtakes refuses the late writes that came earlier.
    fn next_waiter(&mut self) -> Option<Waiter> {
        let Some(at) = self.waiting.iter().position(Waiter::is_waiting_round) else {
            return self.waiting.pop_front();
        };
        let round = &self.waiting[at];
        // Each round lets one other write go first. Otherwise the rounds of three minters could take all turns.
        if at == 0 || round.lone_turns == self.lone_turns || Instant::now() < round.late_at {
            return self.waiting.pop_front();
        }
        let mut behind = self.waiting.split_off(at);
        let round = behind.pop_front();
        let now = Instant::now();
        self.waiting.retain(|overtaken| now < overtaken.late_at);
        self.waiting.append(&mut behind);
        round
    }
}

impl Waiter {
    fn is_waiting_round(&self) -> bool {
        self.kind == TurnKind::Round && !self.grant.is_closed()
    }
}

impl Drop for OwnTurn {
    fn drop(&mut self) {
        if let Some(keys) = &self.keys {
            keys.lock().end_if(&self.path, |turn| turn.writer == self.writer);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::join_all;

    use super::TurnKind::{Alone, Round};
    use super::*;
    use starling_types::{Bucket, Key};

    fn key(name: &str) -> KeyPath {
        let bucket = Bucket::new("b").expect("a valid name");
        KeyPath { bucket, key: Key::new(name.as_bytes().to_vec()).expect("a valid key") }
    }

    fn writer(number: u128) -> RequestId {
        RequestId::from_random(number)
    }

    #[tokio::test(start_paused = true)]
    async fn writers_take_turns_in_the_order_in_which_they_came() {
        let turns = Turns::default();
        let key = key("k");
        let late = Instant::now() + 10 * LONGEST;
        let first = turns.take_own(&key, Round, late).await.expect("nobody else is there");
        assert!(!turns.take_free([&key], &writer(9))[0]);
        let writers = [writer(2), writer(3)];
        let mut second = Box::pin(turns.take(&key, &writers[0], Round, late));
        let mut third = Box::pin(turns.take(&key, &writers[1], Round, late));
        assert!((&mut second).now_or_never().is_none() && (&mut third).now_or_never().is_none());
        turns.end([&key], Some(&writer(3)));
        assert!((&mut second).now_or_never().is_none(), "it was not the third one's turn");
        drop(first);
        assert!((&mut third).now_or_never().is_none());
        assert_eq!((&mut second).now_or_never(), Some(Ok(())));
        turns.end([&key], Some(&writer(2)));
        assert_eq!((&mut third).now_or_never(), Some(Ok(())));
        turns.end([&key], Some(&writer(3)));
        assert!(turns.keys.lock().turns.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_round_overtakes_after_one_other_write_and_refuses_only_late_ones() {
        let turns = Turns::default();
        let key = key("k");
        let soon = Instant::now() + LONGEST;
        let late = Instant::now() + 10 * LONGEST;
        assert!(turns.take_free([&key], &writer(0))[0]);
        let writers = [1, 2, 3, 4].map(writer);
        let mut waits = [(0, Alone, late), (1, Alone, soon), (2, Alone, late), (3, Round, late)]
            .map(|(at, kind, until)| Box::pin(turns.take(&key, &writers[at], kind, until)));
        let mut outcome = |at: usize| (&mut waits[at]).now_or_never();
        assert!((0..4).all(|at| outcome(at).is_none()));
        tokio::time::advance(OVERTAKES_AFTER).await;
        turns.end([&key], Some(&writer(0)));
        assert_eq!([0, 3].map(&mut outcome), [Some(Ok(())), None]);
        turns.end([&key], Some(&writer(1)));
        assert_eq!([1, 2, 3].map(&mut outcome), [Some(Err(NoTurn::Excess)), None, Some(Ok(()))]);
        turns.end([&key], Some(&writer(4)));
        assert_eq!(outcome(2), Some(Ok(())));
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_repair_of_the_same_request_does_not_end_an_own_turn() {
        let turns = Turns::default();
        let key = key("k");
        let own = turns.take_own_free([&key]).remove(0).expect("nobody else is there");
        turns.end([&key], Some(&writer(1)));
        assert!(!turns.take_free([&key], &writer(2))[0]);
        drop(own);
        assert!(turns.take_free([&key], &writer(2))[0]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_writer_that_gives_up_ends_no_other_turn() {
        let turns = Turns::default();
        let key = key("k");
        let _own = turns.take_own_free([&key]);
        let hasty = turns.take_own(&key, Alone, Instant::now() + LONGEST / 2).await;
        assert_eq!(hasty.err(), Some(NoTurn::TimedOut));
        assert!(!turns.take_free([&key], &writer(2))[0]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_writer_blocks_others_only_briefly() {
        let turns = Turns::default();
        let key = key("k");
        let begun = Instant::now();
        let late = begun + 10 * LONGEST;
        assert!(turns.take(&key, &writer(1), Round, late).await.is_ok());
        // Writer 2 has stopped waiting when its turn comes.
        assert!(Box::pin(turns.take(&key, &writer(2), Round, late)).now_or_never().is_none());
        assert_eq!(
            turns.take(&key, &writer(3), Round, begun + LONGEST / 2).await,
            Err(NoTurn::TimedOut)
        );
        assert!(turns.take(&key, &writer(4), Round, late).await.is_ok());
        assert_eq!(begun.elapsed().as_secs(), LONGEST.as_secs());
    }

    #[tokio::test(start_paused = true)]
    async fn lost_writers_get_no_other_write_refused() {
        let turns = Turns::default();
        let key = key("k");
        let until = Instant::now() + LONGEST * 5 / 2;
        assert!(turns.take_free([&key], &writer(0))[0]);
        let write = async |(number, kind)| {
            let taken = turns.take(&key, &writer(number), kind, until).await;
            // Writer 1 is lost too.
            if number > 1 {
                turns.end([&key], Some(&writer(number)));
            }
            taken
        };
        let writers = [(1, Round), (2, Alone), (3, Alone), (4, Round)];
        assert_eq!(join_all(writers.map(write)).await, [Ok(()); 4]);
    }

    #[tokio::test(start_paused = true)]
    async fn abandoned_turns_do_not_leak_memory() {
        let turns = Turns::default();
        for round in 0..10 {
            for i in 0..MANY {
                assert!(turns.take_free([&key(&format!("{round}-{i}"))], &writer(1))[0]);
            }
            tokio::time::advance(2 * LONGEST).await;
        }
        assert!(turns.keys.lock().turns.len() <= 2 * MANY);
    }
}
