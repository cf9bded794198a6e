//! Writes that wait for the same key share a round. Each has the same outcome as if it had run alone.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::documents::documents;
use super::world::{World, address, id, keys, path, terms};
use crate::PlantedBug;
use crate::layout::Place;
use crate::operation::{Service, Write};
use crate::replica::turns::TurnKind;
use starling_protocol::causality::{Content, Intent, Value};
use starling_protocol::operation::{Condition, Mutation, OperationError, Seen, WriteAnswer};
use starling_storage::{CommitFault, Space, Store};
use starling_types::{KeyPath, Level, RequestId};

const HOP: Duration = Duration::from_millis(2);
const SLOW_FSYNC: Duration = Duration::from_millis(100);

/// Starts nodes with network latency, so that writes have to wait for one another.
pub(super) async fn started(world: World, size: usize) -> World {
    let world = world.started().await;
    world.settle().await;
    delay_all(&world, size, HOP);
    world
}

/// Starts three nodes with round trips of 100 ms.
async fn far_apart() -> World {
    let world = started(World::new(3), 3).await;
    delay_all(&world, 3, Duration::from_millis(50));
    world
}

/// Starts nodes whose disks are all slow, and returns a key that each node has written.
async fn with_slow_disks(size: usize) -> (World, KeyPath) {
    let world = started(World::new(size), size).await;
    let (key, _) = hot_key(&world);
    for node in 1..=size {
        world.put(node, &key, "old").level(Level::All).ok().await;
    }
    for node in 1..=size {
        world.member(node).store.delay_commits(SLOW_FSYNC);
    }
    (world, key)
}

pub(super) fn delay_all(world: &World, size: usize, hop: Duration) {
    for (from, to) in (1..=size).flat_map(|from| (1..=size).map(move |to| (from, to))) {
        world.network.delay(&address(from), &address(to), hop..=hop);
    }
}

/// A key, and its replicas in their order.
pub(super) fn hot_key(world: &World) -> (KeyPath, Vec<usize>) {
    let key = path("b", "hot");
    let (_, replicas) = world.member(1).node.place_of(&key).expect("it serves");
    let numbers = replicas.iter().filter_map(|it| (1..=9).find(|i| id(*i) == *it));
    (key.clone(), numbers.collect())
}

pub(super) fn commits(world: &World, i: usize) -> u64 {
    world.member(i).store.statistics().batches
}

pub(super) fn named_write(key: &KeyPath, name: u128) -> Write {
    let value = Value { body: format!("v{name}").into(), ..Value::default() };
    let path = key.clone();
    let content = Content::Value(value);
    let seen = Seen::OwnRead;
    let mutation = Mutation { path, content, seen, conditions: Vec::new() };
    let intent = Some(Intent { key: name, request: 1 });
    Write { intent, ..Write::new(mutation, terms(None)) }
}

#[tokio::test(start_paused = true)]
async fn sixty_writes_of_one_key_take_a_few_commits_and_leave_one_value() {
    for size in [3, 5] {
        let world = started(World::new(size), size).await;
        let (key, replicas) = hot_key(&world);
        world.put(1, &key, "first").ok().await;
        let before = commits(&world, replicas[0]);
        let writes = (0..60).map(|i| world.put(i % size + 1, &key, &format!("v{i}")).ok());
        let written = join_all(writes).await;
        assert_eq!(written.iter().map(|it| it.version).collect::<BTreeSet<_>>().len(), 60);
        assert!(written.iter().all(|it| it.siblings == 1 && it.acks.got >= 2));
        assert_eq!(world.values(1, &key).await.len(), 1);
        let commits = commits(&world, replicas[0]) - before;
        assert!(commits <= 12, "{commits}");
    }
}

#[tokio::test(start_paused = true)]
async fn values_of_32_kib_share_rounds_whatever_their_content_type() {
    let world = started(World::new(3), 3).await;
    let (key, replicas) = hot_key(&world);
    let before = commits(&world, replicas[0]);
    let writes = (0..60).map(|name| {
        let mut write = named_write(&key, name);
        let content_type = Some("t".repeat(4_000).as_str().into());
        let body = vec![name as u8; 32 << 10].into();
        write.mutation.content = Content::Value(Value { body, content_type, ..Value::default() });
        world.member(replicas[0]).node.write(write)
    });
    assert!(join_all(writes).await.iter().all(Result::is_ok));
    let commits = commits(&world, replicas[0]) - before;
    assert!(commits <= 12, "{commits}");
}

#[tokio::test(start_paused = true)]
async fn a_context_or_etag_covers_no_later_write_of_its_round() {
    let world = started(World::new(3), 3).await;
    let (key, replicas) = hot_key(&world);
    let writes = (0..10).map(|i| world.put(replicas[1], &key, &format!("v{i}")).ok());
    let written = join_all(writes).await;
    assert_eq!(world.values(1, &key).await, ["v9"]);
    let present = Some(world.get(1, &key).await.set);
    assert!(written[..9].iter().all(|it| it.set != present) && written[9].set == present);
    world.put(2, &key, "unaware").context(&written[8].context).ok().await;
    assert_eq!(world.values(1, &key).await, ["unaware", "v9"]);
}

#[tokio::test(start_paused = true)]
async fn writes_with_contexts_stay_siblings_in_a_round_and_those_beyond_the_limit_fail_alone() {
    let world = started(World::new(3).configure(|it| it.max_siblings = 4), 3).await;
    let (key, _) = hot_key(&world);
    let context = world.put(1, &key, "first").ok().await.context;
    let writes = (0..7).map(|i| world.put(1, &key, &format!("v{i}")).context(&context).send());
    let written = join_all(writes).await;
    assert!(written[..4].iter().all(Result::is_ok));
    let is_refused = |it: &Result<_, _>| matches!(it, Err(OperationError::TooManySiblings { .. }));
    assert!(written[4..].iter().all(is_refused), "{written:?}");
    assert_eq!(world.values(2, &key).await, ["v0", "v1", "v2", "v3"]);
}

#[tokio::test(start_paused = true)]
async fn each_write_of_a_round_has_its_receipt_and_is_done_once() {
    let world = started(World::new(3), 3).await;
    let (key, replicas) = hot_key(&world);
    let before = commits(&world, replicas[0]);
    let send = |name: u128| world.member(replicas[0]).node.write(named_write(&key, name));
    // Idempotency key 7 occurs twice in one round, and key 0 is retried while its first attempt is in flight.
    let written = join_all((0..40).chain([7, 0]).map(send)).await;
    let written: Vec<WriteAnswer> = written.into_iter().map(|it| it.expect("all are up")).collect();
    assert!(commits(&world, replicas[0]) - before <= 6);
    assert!(written[..40].iter().all(|it| !it.is_replay));
    assert!(written[40].is_replay && written[40].version == written[7].version);
    assert!(written[41].is_replay && written[41].version == written[0].version);
    for (name, first) in (0..40).zip(&written) {
        let again = world.member(2).node.write(named_write(&key, name)).await.expect("it was done");
        assert!(again.is_replay && again.version == first.version, "{name}");
    }
    assert_eq!(world.values(1, &key).await, ["v39"]);
}

#[tokio::test(start_paused = true)]
async fn a_replay_counts_no_replica_that_it_has_only_read() {
    let world = started(World::new(3), 3).await;
    let (key, replicas) = hot_key(&world);
    let send = |name: u128| {
        let mut write = named_write(&key, name);
        write.terms.level = Some(Level::One);
        world.member(replicas[0]).node.write(write)
    };
    let written = join_all([0, 1, 1].map(send)).await;
    let replay = written[2].as_ref().expect("all are up");
    assert!(replay.is_replay);
    assert_eq!((replay.acks.got, replay.acks.required), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_repeated_write_is_done_once_although_its_round_pushes_out_its_receipt() {
    for level in [Level::One, Level::Quorum] {
        let world = started(World::new(3), 3).await;
        let (key, replicas) = hot_key(&world);
        let send = |name: u128| {
            let mut write = named_write(&key, name);
            write.terms.level = Some(level);
            world.member(replicas[0]).node.write(write)
        };
        for name in 0..100 {
            send(name).await.expect("all are up");
        }
        let written = join_all((100..105).chain([0]).chain(105..160).map(send)).await;
        assert!(written[5].as_ref().is_ok_and(|it| it.is_replay), "{:?}", written[5]);
        assert_eq!(world.values(replicas[0], &key).await, ["v159"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_joins_no_round_whose_read_has_begun() {
    for bug in [None, Some(PlantedBug::RunningReadJoined)] {
        let mut world = World::new(3);
        world.bug = bug;
        let world = started(world, 3).await;
        let (key, replicas) = hot_key(&world);
        let ms = Duration::from_millis;
        world.network.delay(&address(replicas[0]), &address(replicas[1]), ms(100)..=ms(100));
        world.network.delay(&address(replicas[2]), &address(replicas[1]), ms(500)..=ms(500));
        let put = |value| world.put(replicas[1], &key, value).ok();
        let meanwhile = async {
            // The first turn is on its way now, with the versions of the first replica.
            sleep(ms(30)).await;
            world.put(replicas[2], &key, "acknowledged").seen_nothing().ok().await;
            put("last").await
        };
        tokio::join!(biased; put("first"), put("second"), meanwhile);
        assert_eq!(world.values(replicas[0], &key).await == ["last"], bug.is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn writes_beside_a_large_value_take_one_commit_each() {
    let world = started(World::new(3), 3).await;
    let (key, replicas) = hot_key(&world);
    world.put(1, &key, &"v".repeat(1 << 20)).ok().await;
    let before = commits(&world, replicas[1]);
    join_all((0..8).map(|i| world.put(replicas[1], &key, &format!("v{i}")).seen_nothing().ok()))
        .await;
    assert!(commits(&world, replicas[1]) - before >= 8);
    assert_eq!(world.values(1, &key).await.len(), 9);
}

#[tokio::test(start_paused = true)]
async fn no_write_of_a_round_is_acknowledged_below_its_own_level() {
    let world = started(World::new(3), 3).await;
    let (key, replicas) = hot_key(&world);
    world.member(replicas[2]).store.leave_free(Some(0));
    sleep(Duration::from_secs(1)).await;
    let level = |i: usize| if i.is_multiple_of(2) { Level::Quorum } else { Level::All };
    let writes = (0..20).map(|i| world.put(replicas[1], &key, "v").level(level(i)).send());
    for (i, written) in join_all(writes).await.iter().enumerate() {
        assert_eq!(written.is_ok(), level(i) == Level::Quorum, "{i}: {written:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn all_writes_of_a_round_that_fails_are_in_doubt_with_their_own_contexts() {
    let world = started(World::new(3), 3).await;
    let (key, replicas) = hot_key(&world);
    let first = world.put(replicas[1], &key, "first").level(Level::All).ok();
    let round = (0..5).map(|i| world.put(replicas[1], &key, &format!("v{i}")).level(Level::All));
    let fail_later = async {
        first.await;
        world.member(replicas[2]).store.fail_next_commit(CommitFault::NotApplied);
    };
    let ((), failed) = tokio::join!(biased; fail_later, join_all(round.map(|it| it.send())));
    let context_of = |failed: Result<WriteAnswer, _>| match failed {
        Err(OperationError::LevelNotReached { maybe_applied: true, context, .. }) => context,
        other => panic!("{other:?}"),
    };
    let contexts: Vec<String> = failed.into_iter().filter_map(context_of).collect();
    world.put(1, &key, "again").context(&contexts[3]).ok().await;
    assert_eq!(world.values(1, &key).await, ["again", "v4"]);
}

#[tokio::test(start_paused = true)]
async fn a_short_timeout_does_not_end_the_writes_that_wait_with_it() {
    let world = started(World::new(3), 3).await;
    let (key, replicas) = hot_key(&world);
    let slow = Duration::from_millis(100);
    for to in [replicas[0], replicas[2]] {
        world.network.delay(&address(replicas[1]), &address(to), slow..=slow);
    }
    let begun = Instant::now();
    let send = async |ms: u64| {
        let put = world.put(replicas[1], &key, "v").within(Duration::from_millis(ms));
        (put.send().await.is_ok(), begun.elapsed() <= Duration::from_millis(ms + 10))
    };
    let ended = join_all([5_000, 50, 5_000, 50, 5_000].map(send)).await;
    assert_eq!(ended, [true, false, true, false, true].map(|is_ok| (is_ok, true)));
}

#[tokio::test(start_paused = true)]
async fn forwarded_and_local_writes_with_any_deadlines_share_rounds() {
    let world = started(World::new(3), 3).await;
    let (key, replicas) = hot_key(&world);
    let before = commits(&world, replicas[0]);
    let writes = (0..60).map(|name| {
        let mut write = named_write(&key, name);
        write.terms.deadline += Duration::from_millis(500 * name as u64);
        world.member(replicas[name as usize % 3]).node.write(write)
    });
    assert!(join_all(writes).await.iter().all(Result::is_ok));
    let commits = commits(&world, replicas[0]) - before;
    assert!(commits <= 5, "{commits}");
}

#[tokio::test(start_paused = true)]
async fn each_write_of_a_round_ends_at_its_own_deadline_and_none_is_minted_later() {
    for bug in [None, Some(PlantedBug::DeadlinesBundled)] {
        let mut world = World::new(3);
        world.bug = bug;
        let world = started(world, 3).await;
        let (key, replicas) = hot_key(&world);
        let ms = Duration::from_millis;
        for to in [replicas[1], replicas[2]] {
            world.network.delay(&address(replicas[0]), &address(to), ms(100)..=ms(100));
        }
        let send = async |(after, timeout): (u64, u64)| {
            sleep(ms(after)).await;
            world.put(replicas[0], &key, &format!("v{timeout}")).within(ms(timeout)).send().await
        };
        // The second round mints after 200 ms, and is acknowledged after 300.
        let ended = join_all([(0, 5_000), (2, 4_000), (4, 250), (6, 150)].map(send)).await;
        assert!(
            matches!(
                ended[..],
                [
                    Ok(_),
                    Ok(_),
                    Err(OperationError::Timeout { maybe_applied: true, context: Some(_), .. }),
                    Err(OperationError::Timeout { maybe_applied: false, .. })
                ]
            ),
            "{ended:?}"
        );
        assert_eq!(world.values(1, &key).await == ["v250"], bug.is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_that_goes_alone_is_refused_before_its_wait_can_leave_it_in_doubt() {
    let timeout = Duration::from_secs(2);
    for (busy_for, is_stored) in [(timeout * 3 / 5, true), (timeout - HOP, false)] {
        let world = started(World::new(3), 3).await;
        let (key, replicas) = hot_key(&world);
        world.put(1, &key, "old").level(Level::All).ok().await;
        let minter = &world.member(replicas[0]).node;
        let place = Place::new(minter.layout.get().unwrap().replica_set(&key).vnode, key.clone());
        let earlier_commits = minter.replica.locks.lock(place.key()).await;
        let end_commits = async {
            sleep(busy_for).await;
            drop(earlier_commits);
        };
        let conditional = replicas.iter().map(async |through| {
            let put = world.put(*through, &key, "conditional").only_if(Condition::SomethingLive);
            put.within(timeout).send().await
        });
        let first = world.put(replicas[0], &key, "first").ok();
        let (_, ended, ()) = tokio::join!(biased; first, join_all(conditional), end_commits);
        for outcome in &ended {
            let is_refused =
                matches!(outcome, Err(OperationError::Timeout { maybe_applied: false, .. }));
            assert!(if is_stored { outcome.is_ok() } else { is_refused }, "{ended:?}");
        }
        assert_eq!(world.values(1, &key).await, [if is_stored { "conditional" } else { "first" }]);
    }
}

/// A turn lasts up to a round trip of 100 ms. Each second, 25 writes come that go alone, and 75 that share rounds.
#[tokio::test(start_paused = true)]
async fn too_many_conditional_or_large_writes_starve_no_plain_write_of_their_key() {
    let large = "v".repeat(40_000);
    for (is_large, timeout_s) in [(false, 2), (false, 5), (true, 2), (true, 5)] {
        let world = far_apart().await;
        let (key, _) = hot_key(&world);
        world.put(1, &key, "old").level(Level::All).ok().await;
        let send = async |i: usize| {
            sleep(Duration::from_millis(10) * i as u32).await;
            let is_lone = i.is_multiple_of(4);
            let mut put = match (is_lone, is_large) {
                (true, true) => world.put(i % 3 + 1, &key, &large),
                (true, false) => world.put(i % 3 + 1, &key, "v").only_if(Condition::SomethingLive),
                (false, _) => world.put(i % 3 + 1, &key, "v"),
            };
            put.write.terms.request_id = RequestId::from_random(i as u128);
            (is_lone, put.within(Duration::from_secs(timeout_s)).send().await)
        };
        let mut lone_stored = 0;
        for (is_lone, outcome) in join_all((0..800).map(send)).await {
            match outcome {
                Ok(wrote) => {
                    assert_eq!(wrote.siblings, 1);
                    lone_stored += usize::from(is_lone);
                }
                Err(OperationError::Timeout { maybe_applied: false, .. }) if is_lone => {}
                Err(error) => panic!("{is_large} {timeout_s} {is_lone}: {error}"),
            }
        }
        assert!((25..200).contains(&lone_stored), "{is_large} {timeout_s}: {lone_stored}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_hot_key_on_slow_disks_needs_a_timeout_of_five_fsyncs() {
    for (size, per_second) in [(3, 10), (3, 13), (3, 30), (5, 30)] {
        let (world, key) = with_slow_disks(size).await;
        let send = async |i: u32| {
            sleep(Duration::from_secs(1) * i / per_second).await;
            world.put(i as usize % size + 1, &key, "v").within(5 * SLOW_FSYNC).ok().await
        };
        let written = join_all((0..10 * per_second).map(send)).await;
        assert!(written.iter().all(|it| it.siblings == 1), "{size} {per_second}");
    }
}

/// The conditional writes come five times as fast as the disks can store them.
#[tokio::test(start_paused = true)]
async fn conditional_writes_that_miss_their_turns_fail_no_plain_write() {
    for timeout in [10 * SLOW_FSYNC, 15 * SLOW_FSYNC] {
        let (world, key) = with_slow_disks(3).await;
        let put = |i: u32| world.put(i as usize % 3 + 1, &key, "v").within(timeout);
        let plain = async |i: u32| {
            sleep(SLOW_FSYNC * i).await;
            put(i).ok().await
        };
        let conditional = async |i: u32| {
            sleep(SLOW_FSYNC * i / 5).await;
            put(i).only_if(Condition::SomethingLive).send().await
        };
        let (_, outcomes) =
            tokio::join!(biased; join_all((0..60).map(plain)), join_all((0..300).map(conditional)));
        let stored = outcomes.iter().filter(|it| it.is_ok()).count();
        assert!(stored >= 20, "{stored} in {timeout:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn writes_that_arrive_during_the_wait_for_a_turn_share_that_turn() {
    for minter in 0..2 {
        let world = started(World::new(3), 3).await;
        let (key, replicas) = hot_key(&world);
        world.put(replicas[minter], &key, "old").level(Level::All).ok().await;
        let before = commits(&world, replicas[minter]);
        let giver = &world.member(replicas[0]).node.replica;
        let other_turn = giver.turns.take_own_free([&key]);
        let send = async |i: u32| {
            sleep(10 * HOP * i).await;
            world.put(replicas[minter], &key, &format!("v{i}")).ok().await
        };
        let end_turn = async {
            sleep(100 * HOP).await;
            drop(other_turn);
        };
        tokio::join!(biased; join_all((0..10).map(send)), end_turn);
        assert_eq!(commits(&world, replicas[minter]) - before, 1);
        assert_eq!(world.values(1, &key).await, ["v9"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_that_gives_up_on_its_turn_takes_no_waiting_write_along() {
    for minter in 0..2 {
        let world = started(World::new(3), 3).await;
        let (key, replicas) = hot_key(&world);
        let giver = &world.member(replicas[0]).node.replica;
        let _other_turn = giver.turns.take_own_free([&key]);
        let begun = Instant::now();
        let hasty = world.put(replicas[minter], &key, "hasty").within(100 * HOP).send();
        let patient = async {
            sleep(HOP).await;
            world.put(replicas[minter], &key, "patient").ok().await
        };
        drop(tokio::join!(biased; hasty, patient));
        assert!(begun.elapsed() >= 200 * HOP, "the second write waits for its turn");
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_backlog_of_conditional_writes_fails_none() {
    let world = far_apart().await;
    let (key, replicas) = hot_key(&world);
    world.put(1, &key, "old").level(Level::All).ok().await;
    let send = async |i: u32| {
        sleep(Duration::from_millis(50) * i).await;
        world.put(replicas[0], &key, "v").only_if(Condition::SomethingLive).ok().await
    };
    join_all((0..40).map(send)).await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_is_slower_than_the_minter_stores_many_rounds_with_one_commit() {
    let world = started(World::new(3), 3).await;
    let (key, replicas) = hot_key(&world);
    let slow = &world.member(replicas[2]).node;
    let place = Place::new(slow.layout.get().unwrap().replica_set(&key).vnode, key.clone());
    let slow_commit = slow.replica.locks.lock(place.key()).await;
    for (name, other) in (0..).zip(keys(20)) {
        let batch =
            [&key, &other].map(|it| Write { intent: None, ..named_write(it, name) }).to_vec();
        let written = world.member(replicas[0]).node.write_all(batch).await;
        assert!(written.iter().all(Result::is_ok));
        sleep(HOP).await;
        assert!(world.is_everywhere(&other), "only the busy key waits");
    }
    let before = commits(&world, replicas[2]);
    drop(slow_commit);
    sleep(HOP).await;
    assert!(world.is_everywhere(&key));
    assert_eq!(commits(&world, replicas[2]) - before, 1);
}

#[tokio::test(start_paused = true)]
async fn a_round_keeps_one_hint_for_a_replica_that_is_down() {
    let mut world = started(World::new(3), 3).await;
    let (key, replicas) = hot_key(&world);
    world.crash(replicas[2]);
    world.settle().await;
    join_all((0..20).map(|i| world.put(replicas[1], &key, &format!("v{i}")).ok())).await;
    assert_eq!(world.count(replicas[1], Space::Hints), 1);
    assert_eq!(world.member(replicas[1]).node.replica.hints.hints_view()[0].count, 1);
    world.start(&[replicas[2]]).await;
    world.within(10, "the hint is delivered", |world| world.is_everywhere(&key)).await;
}

#[tokio::test(start_paused = true)]
async fn writes_meet_although_the_first_replica_is_full() {
    let world = started(World::new(3), 3).await;
    let (key, replicas) = hot_key(&world);
    world.put(1, &key, "old").level(Level::All).ok().await;
    world.member(replicas[0]).store.leave_free(Some(0));
    sleep(Duration::from_secs(1)).await;
    for after in 0..16 {
        let conditional = world.put(replicas[1], &key, "v").only_if(Condition::SomethingLive);
        let plain = async {
            sleep(HOP * after / 2).await;
            world.put(replicas[2], &key, "w").ok().await
        };
        tokio::join!(biased; conditional.ok(), plain);
        assert_eq!(world.values(replicas[1], &key).await.len(), 1, "{after}");
        sleep(Duration::from_secs(2)).await;
    }
}

/// The writes come almost three times as fast as they could read one after the other.
#[tokio::test(start_paused = true)]
async fn the_losers_of_races_on_slow_links_do_not_hold_up_their_key() {
    for bucket in ["b", "docs"] {
        let world = started(World::new(3), 3).await;
        let docs = path("docs", "k").bucket;
        world.member(1).node.patch_bucket(docs, documents()).await.expect("it is empty");
        world.settle().await;
        delay_all(&world, 3, Duration::from_millis(20));
        let key = path(bucket, "hot");
        let first = world.put(1, &key, "{}").level(Level::All).ok().await;
        let latest = Cell::new(first.set.expect("it has one version"));
        let write = async |i: u32| {
            sleep(Duration::from_millis(15) * i).await;
            let begun = Instant::now();
            let seen = latest.get();
            let put = world.put(i as usize % 3 + 1, &key, &format!(r#"{{"n": {i}}}"#));
            let outcome = put.only_if(Condition::SetIsOneOf(vec![seen])).send().await;
            assert!(begun.elapsed() < Duration::from_millis(400), "{:?}", begun.elapsed());
            match outcome {
                Ok(won) => latest.set(won.set.expect("it has one version")),
                Err(OperationError::PreconditionFailed { .. }) => return None,
                Err(error) => panic!("{error}"),
            }
            Some(seen.0)
        };
        let won: Vec<_> = join_all((0..200).map(write)).await.into_iter().flatten().collect();
        assert_eq!(
            won.iter().collect::<BTreeSet<_>>().len(),
            won.len(),
            "one winner for each ETag"
        );
        assert!(won.len() >= 15, "{bucket}: {}", won.len());
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_whose_condition_holds_after_it_has_returned_its_turn_waits_for_another_one() {
    let world = started(World::new(3), 3).await;
    let (key, replicas) = hot_key(&world);
    let minter = &world.member(replicas[0]);
    world.put(replicas[1], &key, "old").level(Level::All).ok().await;
    // Only the minter misses the value that the condition names.
    minter.store.fail_next_commit(CommitFault::NotApplied);
    let set = world.put(replicas[1], &key, "new").ok().await.set.expect("it has one version");
    let turns = &minter.node.replica.turns;
    let first_turn = turns.take_own_free([&key]);
    let begun = Instant::now();
    let conditional = world.put(replicas[0], &key, "v").only_if(Condition::SetIsOneOf(vec![set]));
    let others = async {
        sleep(HOP).await;
        let next_turn = turns.take_own(&key, TurnKind::Alone, begun + 100 * HOP);
        let (next_turn, ()) = tokio::join!(biased; next_turn, async { drop(first_turn) });
        sleep(20 * HOP).await;
        assert!(next_turn.is_ok());
        assert_eq!(world.values(replicas[1], &key).await, ["new"]);
    };
    tokio::join!(biased; conditional.ok(), others);
    assert_eq!(world.values(replicas[1], &key).await, ["v"]);
}
