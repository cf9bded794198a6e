//! Values that expire: they read as deleted from their date on, and are purged like deletions.

mod freeing;
mod wrong_clocks;

use std::time::Duration;

use bytes::Bytes;

use super::world::{Request, World, id, keys, path, values_of};
use crate::Clock;
use crate::operation::{BucketChange, Service};
use crate::replica::Disposal;
use starling_config::BucketSettings;
use starling_protocol::causality::{Intent, Resolve, Shown};
use starling_protocol::operation::{Condition, OperationError};
use starling_storage::schema::record_key;
use starling_storage::{Batch, Space, Store, Syncing};
use starling_types::{Bucket, KeyPath, Level};

const GRACE: Duration = Duration::from_secs(120);

const YEAR_MS: i64 = 365 * 24 * 60 * 60 * 1_000;

impl Request<'_> {
    /// Sets the `ttl` parameter.
    fn ttl(mut self, ttl: &str) -> Self {
        self.write.lifespan = ttl.parse().expect("valid");
        self
    }

    /// Sets an `Idempotency-Key`.
    fn with_key(mut self, key: u128) -> Self {
        self.write.intent = Some(Intent { key, request: 1 });
        self
    }
}

async fn three() -> World {
    let world = World::new(3).configure(|settings| settings.gc_grace = GRACE).started().await;
    world.settle().await;
    world
}

async fn wait(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

async fn is_deleted(world: &World, through: usize, key: &KeyPath, level: Level) -> bool {
    let answer = world.get_at(through, key, level).await.expect("the read succeeds");
    matches!(answer.shown, Shown::Nothing { deleted: true })
}

fn is_empty(world: &World) -> bool {
    let spaces = [Space::Records, Space::Deletes, Space::Trees, Space::Hints];
    (1..=3).all(|i| spaces.iter().all(|space| world.count(i, *space) == 0))
}

#[tokio::test(start_paused = true)]
async fn a_value_reads_as_deleted_from_its_date_on_at_every_level_and_through_every_node() {
    let world = three().await;
    let key = path("b", "k");
    let written = world.put(2, &key, "v").ttl("10s").level(Level::All).ok().await;
    let read = world.get(3, &key).await;
    assert_eq!(values_of(&read), ["v"]);
    assert_eq!((written.expires_ms, written.set), (read.expires_ms, Some(read.set)));
    let left_ms = read.expires_ms.expect("it expires") - world.member(3).node.runtime.shared_ms();
    assert!((9_000..=10_000).contains(&left_ms), "{left_ms} ms");
    wait(9_000).await;
    assert_eq!(world.values(1, &key).await, ["v"]);
    wait(1_000).await;
    for through in 1..=3 {
        for level in [Level::One, Level::Quorum, Level::All] {
            assert!(is_deleted(&world, through, &key, level).await, "{through} {level:?}");
        }
        let head = world.head_at(through, &key, Level::Quorum).await;
        assert_eq!((head.expires_ms, values_of(&head).len()), (None, 0));
    }
    let old = Condition::SetIsOneOf(vec![read.set]);
    for condition in [Condition::SomethingLive, old] {
        let refused = world.put(1, &key, "new").only_if(condition).send().await;
        assert!(matches!(refused, Err(OperationError::PreconditionFailed { .. })), "{refused:?}");
    }
    world.put(1, &key, "new").only_if(Condition::NothingLive).ok().await;
    assert_eq!(world.values(3, &key).await, ["new"]);
}

/// A client that has seen a value expire must not see the value again, whichever clocks are ahead.
#[tokio::test(start_paused = true)]
async fn once_a_value_has_expired_for_one_reader_it_has_for_all() {
    for ahead_ms in [[0, 250, 450], [450, 0, 250], [250, 450, 0], [-200, 0, 200]] {
        let world = three().await;
        (1..=3).for_each(|i| world.clock(i).set_ahead(ahead_ms[i - 1]));
        for (round, key) in keys(12).iter().enumerate() {
            world.put(1 + round % 3, key, "v").ttl("2s").level(Level::All).ok().await;
            let mut was_deleted = false;
            for step in 0..160 {
                let through = 1 + (step * 7 + round) % 3;
                let now = is_deleted(&world, through, key, Level::Quorum).await;
                assert!(
                    now || !was_deleted,
                    "{ahead_ms:?}, round {round}, step {step}: it is back"
                );
                was_deleted = now;
                wait(20).await;
            }
            assert!(was_deleted);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_is_a_year_ahead_expires_nothing_for_others() {
    let world = World::new(3).without_clock_votes().configure(|settings| settings.gc_grace = GRACE);
    let world = world.started().await;
    world.settle().await;
    let key = path("b", "k");
    world.put(1, &key, "v").ttl("1h").level(Level::All).ok().await;
    world.clock(3).set_ahead(YEAR_MS);
    assert!(is_deleted(&world, 3, &key, Level::All).await, "expired by node 3's clock");
    assert_eq!(values_of(&world.get_at(1, &key, Level::All).await.expect("up")), ["v"]);
    // The value is not purged either, although it expired long ago by node 3's clock.
    tokio::time::sleep(GRACE * 5).await;
    assert_eq!(values_of(&world.get_at(1, &key, Level::All).await.expect("up")), ["v"]);
    world.clock(3).set_ahead(0);
    tokio::time::sleep(GRACE * 5).await;
    assert_eq!(values_of(&world.get_at(3, &key, Level::All).await.expect("up")), ["v"]);
}

#[tokio::test(start_paused = true)]
async fn expired_keys_are_purged_and_leave_nothing_behind() {
    let world = three().await;
    let keys = keys(60);
    for key in &keys {
        world.put(1, key, "old").ok().await;
        world.put(2, key, "v").ttl("1h").ok().await;
    }
    tokio::time::sleep(GRACE * 10).await;
    assert_eq!([1, 2, 3].map(|i| world.count(i, Space::Deletes)), [60; 3]);
    assert_eq!(world.values(3, &keys[0]).await, ["v"], "it has not expired");
    world.assert_trees_are_right().await;
    tokio::time::sleep(Duration::from_hours(1) - GRACE * 10 + GRACE / 2).await;
    assert!(is_deleted(&world, 3, &keys[0], Level::One).await);
    assert!(!is_empty(&world), "the grace has only begun");
    world.within(10 * GRACE.as_secs(), "all is gone", is_empty).await;
    tokio::time::sleep(GRACE * 10).await;
    assert!(is_empty(&world), "and nothing comes back");
}

/// Without the purge, the space would never be freed.
#[tokio::test(start_paused = true)]
async fn expired_values_are_purged_while_disks_are_full() {
    let world = three().await;
    for key in &keys(60) {
        world.put(1, key, "v").ttl("1h").level(Level::All).ok().await;
    }
    world.settle().await;
    for i in 1..=3 {
        world.member(i).store.leave_free(Some(0));
    }
    world.within(3_600 + 10 * GRACE.as_secs(), "all is gone", is_empty).await;
}

/// If the live replicas dropped the expired value early, the returning replica would bring back the previous value.
#[tokio::test(start_paused = true)]
async fn a_replica_that_was_down_while_a_value_expired_does_not_bring_back_the_one_before() {
    let mut world = three().await;
    let keys = keys(20);
    for key in &keys {
        world.put(1, key, "old").level(Level::All).ok().await;
    }
    world.crash(3);
    for key in &keys {
        world.put(1, key, "short-lived").ttl("5s").ok().await;
    }
    tokio::time::sleep(GRACE * 3).await;
    assert_eq!(world.count(1, Space::Records), keys.len(), "one is down: nothing is purged");
    world.start(&[3]).await;
    world.within(60, "it knows", |world| keys.iter().all(|key| world.is_everywhere(key))).await;
    for key in &keys {
        assert!(is_deleted(&world, 3, key, Level::One).await);
    }
    world.within(20 * GRACE.as_secs(), "all is gone", is_empty).await;
    for key in &keys {
        let read = world.get_at(3, key, Level::All).await.expect("up");
        assert_eq!(read.shown, Shown::Nothing { deleted: false });
    }
}

#[tokio::test(start_paused = true)]
async fn a_live_sibling_blocks_the_purge_and_stays_hidden_under_lww() {
    let lww = BucketSettings { resolve: Resolve::Lww, ..BucketSettings::default() };
    let bucket = Bucket::new("lww").expect("valid");
    let world = World::new(3)
        .configure(|settings| {
            settings.gc_grace = GRACE;
            settings.buckets = [(bucket, lww)].into();
        })
        .started()
        .await;
    world.settle().await;
    let both = path("b", "k");
    let hidden = path("lww", "k");
    for key in [&both, &hidden] {
        world.put(1, key, "for ever").seen_nothing().level(Level::All).ok().await;
        wait(10).await;
        world.put(2, key, "for now").seen_nothing().ttl("5s").level(Level::All).ok().await;
    }
    assert_eq!(world.values(3, &both).await, ["for ever", "for now"]);
    assert_eq!(world.values(3, &hidden).await, ["for now"]);
    tokio::time::sleep(GRACE * 10).await;
    assert_eq!(world.values(3, &both).await, ["-", "for ever"]);
    assert!(is_deleted(&world, 3, &hidden, Level::Quorum).await);
    assert!(world.stored(1, &hidden).is_some_and(|record| record.versions().len() == 2));
    world.put(1, &hidden, "new").only_if(Condition::NothingLive).ok().await;
    assert_eq!(world.values(2, &hidden).await, ["new"]);
}

/// If the receipt were purged, a retry of the write would be applied again.
#[tokio::test(start_paused = true)]
async fn a_write_with_an_idempotency_key_is_not_purged_for_a_day() {
    const DAY_MS: i64 = 24 * 3_600 * 1_000;
    let world = three().await;
    let key = path("b", "k");
    let first = world.put(1, &key, "v").with_key(7).ok().await;
    world.delete(2, &key).ok().await;
    tokio::time::sleep(GRACE * 10).await;
    let again = world.put(3, &key, "v").with_key(7).ok().await;
    assert_eq!((again.version, again.is_replay), (first.version, true));
    assert!(is_deleted(&world, 1, &key, Level::Quorum).await);
    (1..=3).for_each(|i| world.clock(i).set_ahead(DAY_MS));
    world.within(20 * GRACE.as_secs(), "it is gone", is_empty).await;
}

#[tokio::test(start_paused = true)]
async fn a_ttl_is_kept_inherited_from_the_bucket_or_overridden() {
    let world = three().await;
    let bucket = Bucket::new("b").expect("valid");
    let node = &world.member(2).node;
    let change = BucketChange { ttl: "1h".parse().ok(), ..BucketChange::default() };
    let (view, moves) = node.change_bucket(bucket.clone(), Some(change)).await.expect("fits");
    assert_eq!((view.ttl, moves), ("1h".parse().ok(), false));
    let seconds = async |through: usize, key: &KeyPath| {
        let expires_ms = world.get(through, key).await.expires_ms?;
        Some((expires_ms - world.member(through).node.runtime.shared_ms()).div_ceil(1_000))
    };
    let key = path("b", "k");
    world.put(1, &key, "default").ok().await;
    assert_eq!(seconds(2, &key).await, Some(3_600));
    world.put(2, &key, "override").ttl("none").ok().await;
    assert_eq!(seconds(3, &key).await, None);
    world.put(3, &key, "kept").ttl("keep").ok().await;
    assert_eq!(seconds(1, &key).await, None, "`keep` preserves the lack of an expiry");
    world.put(1, &key, "short").ttl("100s").ok().await;
    tokio::time::sleep(Duration::from_secs(40)).await;
    world.put(2, &key, "kept again").ttl("keep").ok().await;
    assert_eq!(seconds(3, &key).await, Some(60));
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(is_deleted(&world, 3, &key, Level::Quorum).await);
    world.put(2, &key, "anew").ttl("keep").ok().await;
    assert_eq!(seconds(3, &key).await, Some(3_600), "no live value, so the bucket's ttl applies");
    node.change_bucket(bucket, None).await.expect("it fits");
    world.put(1, &key, "for ever").ok().await;
    assert_eq!(seconds(2, &key).await, None);
}

#[tokio::test(start_paused = true)]
async fn with_lww_a_kept_expiry_is_that_of_the_winner() {
    let world = three().await;
    let change = BucketChange { resolve: Some(Resolve::Lww), ..BucketChange::default() };
    let bucket = Bucket::new("b").expect("valid");
    world.member(1).node.change_bucket(bucket, Some(change)).await.expect("it fits");
    for (hidden, shown) in [("none", "60s"), ("1h", "60s"), ("60s", "none")] {
        let key = path("b", hidden);
        let first = world.put(1, &key, "first").ok().await;
        world.put(1, &key, "hidden").context(&first.context).ttl(hidden).ok().await;
        let winner = world.put(1, &key, "shown").context(&first.context).ttl(shown).ok().await;
        let kept = world.put(2, &key, "kept").ttl("keep").ok().await;
        assert_eq!(kept.expires_ms, winner.expires_ms, "{shown} beside {hidden}");
    }
}

#[tokio::test(start_paused = true)]
async fn two_writes_with_one_context_both_keep_the_expiry() {
    for resolve in [Resolve::Lww, Resolve::Siblings] {
        let world = three().await;
        let key = path("b", "k");
        let change = BucketChange { resolve: Some(resolve), ..BucketChange::default() };
        world
            .member(1)
            .node
            .change_bucket(key.bucket.clone(), Some(change))
            .await
            .expect("it fits");
        let first = world.put(1, &key, "first").ttl("1h").ok().await;
        for through in 1..=2 {
            let kept =
                world.put(through, &key, "next").context(&first.context).ttl("keep").ok().await;
            assert_eq!(kept.expires_ms, first.expires_ms, "{resolve:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_holds_no_replica_passes_the_ttl_on() {
    let world = World::new(5).started().await;
    world.settle().await;
    for key in keys(10) {
        let (_, replicas) = world.member(1).node.place_of(&key).expect("it serves");
        let outside = (1..=5).find(|i| !replicas.contains(&id(*i))).expect("two of five");
        let plain = world.put(outside, &key, "v").ttl("10s").ok().await;
        assert!(plain.expires_ms.is_some());
        let over = world.put(outside, &key, "w").context(&plain.context).ttl("20s").ok().await;
        assert!(over.expires_ms > plain.expires_ms);
        assert_eq!(world.get(outside, &key).await.expires_ms, over.expires_ms);
    }
}

#[tokio::test(start_paused = true)]
async fn a_bucket_that_moves_keeps_its_expiry_dates() {
    let world = World::new(4).configure(|settings| settings.gc_grace = GRACE).started().await;
    world.settle().await;
    let keys: Vec<KeyPath> = (0..40).map(|i| path("moving", &format!("k{i}"))).collect();
    for key in &keys {
        world.put(1, key, "v").ttl("1h").level(Level::All).ok().await;
    }
    let bucket = Bucket::new("moving").expect("valid");
    for n in [2, 4, 3] {
        let change = BucketChange { n: Some(n), ..BucketChange::default() };
        let node = &world.member(2).node;
        node.change_bucket(bucket.clone(), Some(change)).await.expect("it fits");
        world.settled(60).await;
        world.assert_trees_are_right().await;
        let noted: usize = (1..=4).map(|i| world.count(i, Space::Deletes)).sum();
        assert_eq!(noted, 40 * usize::from(n));
    }
    let is_gone = |world: &World| (1..=4).all(|i| world.count(i, Space::Records) == 0);
    world.within(3_600 + 20 * GRACE.as_secs(), "all is gone", is_gone).await;
}

/// An expiring record has an index entry under its expiry date. If the record is damaged, the entry has to be found
/// without that date.
#[tokio::test(start_paused = true)]
async fn emptying_a_bucket_removes_the_date_entry_of_a_damaged_record() {
    let world = three().await;
    let key = path("b", "k");
    world.put(1, &key, "v").ttl("1h").level(Level::All).ok().await;
    let member = world.member(1);
    let (vnode, _) = member.node.place_of(&key).expect("it serves");
    member.store.damage(Space::Records, record_key(vnode, &key), Bytes::from_static(b"damaged"));
    let partitions = world.state(1).partitions;
    let mut batch = Batch::default();
    let disposal = Disposal::new(&member.node.replica);
    let is_emptied = disposal.empty_of(&mut batch, vnode, &key.bucket, partitions).await;
    assert!(is_emptied.expect("it can be read"));
    member.store.commit(batch, Syncing::Always).await.expect("it takes writes");
    assert_eq!([Space::Records, Space::Deletes].map(|space| world.count(1, space)), [0; 2]);
}

/// A client may make a write conditional on the modification date that it has read.
#[tokio::test(start_paused = true)]
async fn a_second_change_within_a_second_is_dated_later_through_any_node() {
    let world = World::new(3).started().await;
    let key = path("b", "k");
    let modified =
        async |through| world.get(through, &key).await.modified.expect("the key was written");
    let into_second_ms = world.clock(1).wall_ms() % 1_000;
    tokio::time::sleep(Duration::from_millis(1_100 - into_second_ms)).await;
    world.put(1, &key, "first").ok().await;
    let first = modified(2).await;
    assert_eq!(first.shown_s, first.dated_s);
    world.put(3, &key, "second").ok().await;
    let second = modified(1).await;
    assert_eq!((second.shown_s, second.dated_s), (first.shown_s, first.shown_s + 1));
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(modified(2).await.shown_s, second.dated_s);
}
