//! Clocks that are wrong, that jump, or that advance while the machine is suspended.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use super::world::{World, keys, path};
use crate::Clock;
use crate::layout::Place;
use starling_config::BucketSettings;
use starling_protocol::causality::Resolve;
use starling_protocol::operation::OperationError;
use starling_storage::Space;
use starling_types::{Bucket, Level};

/// The clocks of a machine. They follow tokio's paused clock.
pub(super) struct TestClock {
    begun: Instant,
    ahead_ms: AtomicI64,
    suspended_ms: AtomicU64,
}

impl TestClock {
    pub(super) fn new(begun: Instant) -> Self {
        Self { begun, ahead_ms: AtomicI64::new(0), suspended_ms: AtomicU64::new(0) }
    }

    /// Sets the wall clock's offset from the true time, in ms.
    pub(super) fn set_ahead(&self, by_ms: i64) {
        self.ahead_ms.store(by_ms, Ordering::SeqCst);
    }

    /// Advances the clocks as if the machine had been suspended for `time`.
    pub(super) fn suspend(&self, time: Duration) {
        self.suspended_ms.fetch_add(time.as_millis() as u64, Ordering::SeqCst);
    }
}

impl Clock for TestClock {
    fn wall_ms(&self) -> u64 {
        let right_ms = 1_700_000_000_000 + self.steady().as_millis() as u64;
        right_ms.saturating_add_signed(self.ahead_ms.load(Ordering::SeqCst))
    }

    fn steady(&self) -> Duration {
        self.begun.elapsed() + Duration::from_millis(self.suspended_ms.load(Ordering::SeqCst))
    }
}

const GRACE: Duration = Duration::from_secs(120);

const YEAR_MS: i64 = 365 * 24 * 60 * 60 * 1_000;

/// Three nodes, not started.
fn three() -> World {
    World::new(3).configure(|settings| settings.gc_grace = GRACE)
}

fn deletions(world: &World) -> [usize; 3] {
    [1, 2, 3].map(|i| world.count(i, Space::Deletes))
}

async fn restart(world: &mut World, i: usize) {
    world.stop(i).await;
    world.start(&[i]).await;
    world.settle().await;
}

#[tokio::test(start_paused = true)]
async fn a_key_deleted_while_a_clock_was_a_year_ahead_is_purged() {
    let mut world = three().started().await;
    world.settle().await;
    for is_wrong_at_the_start in [false, true] {
        world.clock(3).set_ahead(YEAR_MS);
        if is_wrong_at_the_start {
            restart(&mut world, 3).await;
        }
        for key in &keys(20) {
            world.put(1, key, "v").level(Level::All).ok().await;
            world.delete(2, key).level(Level::All).ok().await;
        }
        world.clock(3).set_ahead(0);
        if is_wrong_at_the_start {
            restart(&mut world, 3).await;
        }
        assert_eq!(deletions(&world), [20; 3]);
        let is_gone = |world: &World| deletions(world) == [0; 3];
        world.within(5 * GRACE.as_secs(), "all of it is gone", is_gone).await;
    }
}

#[tokio::test(start_paused = true)]
async fn tombstones_do_not_age_when_clocks_jump_forward() {
    let mut world = three();
    (1..=3).for_each(|i| world.clock(i).set_ahead(-YEAR_MS));
    world.start(&[1, 2, 3]).await;
    world.settle().await;
    world.delete(1, &path("b", "k")).level(Level::All).ok().await;
    (1..=3).for_each(|i| world.clock(i).set_ahead(0));
    tokio::time::sleep(GRACE / 2).await;
    assert_eq!(deletions(&world), [1; 3]);
    // A restart discards the nodes' earlier clock readings.
    for i in 1..=3 {
        restart(&mut world, i).await;
    }
    tokio::time::sleep(GRACE / 4).await;
    assert_eq!(deletions(&world), [1; 3]);
    let is_gone = |world: &World| deletions(world) == [0; 3];
    world.within(5 * GRACE.as_secs(), "it is gone", is_gone).await;
}

#[tokio::test(start_paused = true)]
async fn a_hint_stored_while_a_clock_was_ahead_still_ages() {
    let mut world = World::new(3).configure(|settings| settings.hints.max_age = GRACE);
    world.clock(1).set_ahead(YEAR_MS);
    world.start(&[1, 2, 3]).await;
    world.settle().await;
    world.crash(3);
    world.settle().await;
    world.put(1, &path("b", "k"), "v").ok().await;
    assert_eq!(world.count(1, Space::Hints), 1);
    world.clock(1).set_ahead(0);
    restart(&mut world, 1).await;
    tokio::time::sleep(GRACE / 2).await;
    let oldest = world.member(1).node.replica.hints.hints_view()[0].oldest_seconds;
    assert!((50..70).contains(&oldest), "{oldest} s");
    let is_gone = |world: &World| world.count(1, Space::Hints) == 0;
    world.within(2 * GRACE.as_secs(), "it is dropped", is_gone).await;
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_was_a_year_ahead_does_not_win_later_lww_conflicts() {
    let lww = BucketSettings { resolve: Resolve::Lww, ..BucketSettings::default() };
    let bucket = Bucket::new("lww").expect("valid");
    let world = World::new(3).without_clock_votes();
    let world = world.configure(|s| s.buckets = [(bucket, lww)].into()).started().await;
    world.settle().await;
    let early = path("lww", "early");
    let late = path("lww", "late");
    world.clock(1).set_ahead(YEAR_MS);
    world.put(1, &early, "first").ok().await;
    world.clock(1).set_ahead(0);
    world.put(2, &early, "second").ok().await;
    assert_eq!(world.values(3, &early).await, ["second"], "a write that has seen it replaces it");
    world.put(1, &late, "first").seen_nothing().level(Level::All).ok().await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    world.put(2, &late, "second").seen_nothing().level(Level::All).ok().await;
    assert_eq!(world.values(3, &late).await, ["second"], "neither has seen the other");
}

#[tokio::test(start_paused = true)]
async fn a_write_that_a_suspended_machine_had_begun_is_not_minted_hours_later() {
    let world = World::new(3).started().await;
    world.settle().await;
    let key = path("b", "k");
    let node = &world.member(1).node;
    let (vnode, _) = node.place_of(&key).expect("it serves");
    let held = node.replica.locks.lock(Place::new(vnode, key.clone()).key()).await;
    let suspended = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        world.clock(1).suspend(Duration::from_secs(7_200));
        drop(held);
    };
    let (written, ()) = tokio::join!(world.put(1, &key, "late").send(), suspended);
    let is_unbegun = matches!(written, Err(OperationError::Timeout { maybe_applied: false, .. }));
    assert!(is_unbegun, "{written:?}");
    assert!(world.stored(1, &key).is_none());
    world.put(1, &key, "new").ok().await;
}
