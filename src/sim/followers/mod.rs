//! Readers of the change feed. During random faults they switch nodes, crash, and resume from stored positions. `plots`
//! scripts the situations that random runs seldom reach.

pub(super) mod plots;
pub(super) mod reader;
pub(super) mod stage;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use self::reader::{BucketCopy, Manner, through};
use super::evidence::Violation;
use super::properties::p15_latest_states as p15;
use super::scenario::Following;
use super::world::World;
use starling_node::operation::{BucketPatch, Service};
use starling_types::Bucket;

/// How long readers may take to catch up at the end. It is long because a node with a fast clock puts expiries into its
/// change list early. A reader can't pass such an entry until its own read shows the value as expired.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(600);

/// How a reader behaves.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Habit {
    /// Never pauses. A long pause could cause a reset, whose full copy would hide a missed change.
    Steady,
    /// Crashes, and resumes a few pages earlier.
    Crashing,
    /// Stays away for longer than deletions are kept, or starts over with `since=now`.
    Absent,
}

const READERS: [(&str, Habit); 5] = [
    ("free", Habit::Steady),
    ("free", Habit::Steady),
    ("free", Habit::Crashing),
    ("free", Habit::Absent),
    ("lww", Habit::Crashing),
];

/// The readers of a run.
pub(crate) struct Followers {
    readers: Vec<JoinHandle<BucketCopy>>,
    is_over: Arc<AtomicBool>,
}

impl Followers {
    /// Starts the readers, if the scenario has any.
    pub(crate) fn start(world: &Arc<World>) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let habits =
            READERS.into_iter().filter(|_| world.scenario.following == Following::AtRandom);
        let start = |(number, (bucket, habit))| {
            let copy = BucketCopy::new(world, Bucket::new(bucket).expect("a valid bucket"));
            let random = StdRng::seed_from_u64(world.scenario.seed ^ 0xfeed_0000 ^ number as u64);
            tokio::spawn(read(Arc::clone(world), copy, habit, random, Arc::clone(&is_over)))
        };
        Self { readers: habits.enumerate().map(start).collect(), is_over }
    }

    /// Lets the readers catch up with a cluster that has converged, and checks them.
    pub(crate) async fn finish(self, world: &World) -> Vec<Violation> {
        self.is_over.store(true, Ordering::Relaxed);
        let mut violations = Vec::new();
        for reader in self.readers {
            let mut copy = reader.await.expect("a reader does not panic");
            let is_caught_up = catch_up(world, &mut copy, CAUGHT_UP_WITHIN).await;
            violations.extend(p15::check(world, &copy, is_caught_up));
        }
        violations
    }
}

/// Enables `changes` for a bucket through a node. Returns whether that succeeded.
async fn switch_on(world: &World, node: usize, bucket: &Bucket) -> bool {
    let bucket = bucket.clone();
    let patch = BucketPatch { changes: Some(Some(true)), ..BucketPatch::default() };
    through(world, node, |node| async move { node.patch_bucket(bucket, patch).await.ok() })
        .await
        .is_some()
}

/// Reads pages through one node after another, until a page has `caught_up`. Returns false on timeout.
async fn catch_up(world: &World, copy: &mut BucketCopy, within: Duration) -> bool {
    let until = Instant::now() + within;
    for node in (0..world.machines.len()).cycle().take_while(|_| Instant::now() < until) {
        if copy.ask(node, Manner::default()).await == Some(true) {
            return true;
        }
        sleep(Duration::from_millis(100)).await;
    }
    false
}

async fn read(
    world: Arc<World>,
    mut copy: BucketCopy,
    habit: Habit,
    mut random: StdRng,
    is_over: Arc<AtomicBool>,
) -> BucketCopy {
    let ms = Duration::from_millis;
    sleep(ms(random.random_range(0..15_000))).await;
    let mut is_on = false;
    let mut begins_now = random.random_bool(0.5);
    let mut bookmarks = Vec::new();
    while !is_over.load(Ordering::Relaxed) {
        let node = random.random_range(0..world.machines.len());
        let manner = Manner {
            limit: [1, 3, 100, 100][random.random_range(0..4)],
            wait: ms([0, 500, 4_000][random.random_range(0..3)]),
            pages: random.random_range(1..=4),
            ..Manner::default()
        };
        if !is_on {
            is_on = switch_on(&world, node, &copy.bucket).await;
        } else if begins_now {
            begins_now = !copy.begin_now(node).await;
            bookmarks.clear();
        } else {
            bookmarks.push(copy.bookmark.clone());
            copy.ask(node, manner).await;
        }
        sleep(ms(random.random_range(1..300))).await;
        match habit {
            Habit::Crashing if random.random_bool(0.1) => {
                bookmarks.truncate(bookmarks.len().saturating_sub(random.random_range(0..4)));
                bookmarks.pop().into_iter().for_each(|bookmark| copy.crash(bookmark));
            }
            Habit::Absent if random.random_bool(0.1) => {
                sleep(ms(random.random_range(0..30_000))).await
            }
            Habit::Absent => begins_now |= random.random_bool(0.03),
            Habit::Steady | Habit::Crashing => {}
        }
    }
    // Faults can keep a new cluster below the feature level of `changes` until the end.
    let until = Instant::now() + CAUGHT_UP_WITHIN;
    while !is_on && Instant::now() < until {
        is_on = switch_on(&world, random.random_range(0..world.machines.len()), &copy.bucket).await;
        sleep(ms(1_000)).await;
    }
    copy
}
