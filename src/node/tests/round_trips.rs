//! The round trips in a row that a request takes (docs/internals/measurements.md), and the rules of the shortcuts.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::documents::{documents, edit, named};
use super::rounds::{delay_all, hot_key};
use super::world::{Request, World, address, assert_finds, id, keys, needs_rule, path, reading};
use crate::PlantedBug;
use crate::operation::Service;
use starling_protocol::operation::{Condition, OperationError, WriteAnswer};
use starling_types::{KeyPath, Level, RequestId};

const HOP: Duration = Duration::from_millis(8);
const ROUND_TRIP: Duration = HOP.saturating_mul(2);
const LOST: Duration = Duration::from_secs(60);
const SIZE: usize = 5;

/// Five nodes with equal links. The bucket `docs` holds documents.
async fn started(world: World) -> World {
    let world = world.started().await;
    world.settle().await;
    let bucket = path("docs", "k").bucket;
    world.member(1).node.patch_bucket(bucket, documents()).await.expect("it is empty");
    world.settle().await;
    delay_all(&world, SIZE, HOP);
    world
}

/// The key's first replica, its last one, and a node without a copy.
fn coordinators(world: &World, key: &KeyPath) -> [usize; 3] {
    let (_, replicas) = world.member(1).node.place_of(key).expect("it serves");
    let number = |at: usize| (1..=SIZE).find(|i| id(*i) == replicas[at]).unwrap();
    let outside = (1..=SIZE).find(|i| !replicas.contains(&id(*i))).unwrap();
    [number(0), number(2), outside]
}

/// Counts the round trips of a request through each of the key's [`coordinators`]. It takes the most of three tries,
/// because a node skips the probe of a minter that has just responded.
async fn count(world: &World, key: &KeyPath, send: impl AsyncFn(usize, &WriteAnswer)) -> Vec<u128> {
    let mut counts = Vec::new();
    for through in coordinators(world, key) {
        let mut longest = Duration::ZERO;
        for _ in 0..3 {
            let before = world.put(1, key, "{}").level(Level::All).ok().await;
            sleep(10 * ROUND_TRIP).await;
            let begun = Instant::now();
            send(through, &before).await;
            longest = longest.max(begun.elapsed());
        }
        counts.push(longest.as_millis().div_ceil(ROUND_TRIP.as_millis()));
    }
    counts
}

/// Adds a new `Idempotency-Key`.
fn once<'a>(request: Request<'a>, before: &WriteAnswer) -> Request<'a> {
    named(request, xxhash_rust::xxh3::xxh3_128(before.context.as_bytes()))
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_request_takes_the_round_trips_of_the_manual() {
    let world = started(World::new(SIZE)).await;
    let key = path("b", "k");
    let document = path("docs", "k");
    for (level, plain, with_context, with_key, at_first_replica, read) in [
        (Level::Quorum, [2, 2, 3], [1, 1, 2], [2, 2, 3], [2, 3, 3], [1, 1, 1]),
        (Level::One, [0, 1, 1], [0, 0, 1], [0, 1, 2], [0, 2, 2], [0, 0, 1]),
    ] {
        let put = |through| world.put(through, &key, "v").level(level);
        let counts = count(&world, &key, async |i, _| _ = put(i).ok().await).await;
        assert_eq!(counts, plain, "{level}");
        let send = async |i, it: &WriteAnswer| _ = put(i).context(&it.context).ok().await;
        assert_eq!(count(&world, &key, send).await, with_context, "{level}");
        let send = async |i, it: &WriteAnswer| _ = once(put(i), it).ok().await;
        assert_eq!(count(&world, &key, send).await, with_key, "{level}");
        let send = async |i, it: &WriteAnswer| _ = once(put(i).context(&it.context), it).ok().await;
        assert_eq!(count(&world, &key, send).await, with_key, "{level}");
        let send = async |i, it: &WriteAnswer| {
            once(world.delete(i, &key).level(level), it).ok().await;
        };
        assert_eq!(count(&world, &key, send).await, with_key, "{level}");
        let send = async |i, _: &_| _ = put(i).only_if(Condition::SomethingLive).ok().await;
        assert_eq!(count(&world, &key, send).await, at_first_replica, "{level}");
        let send = async |i, _: &_| {
            edit(&world, i, &document, r#"{"increment": {"/n": 1}}"#).level(level).ok().await;
        };
        assert_eq!(count(&world, &document, send).await, at_first_replica, "{level}");
        let send = async |i, _: &_| _ = world.read(i, reading(&key, level)).await.unwrap();
        assert_eq!(count(&world, &key, send).await, read, "{level}");
    }
}

fn delay_long(world: &World, one: usize, other: usize) {
    let long = Duration::from_millis(400);
    world.network.delay(&address(one), &address(other), long..=long);
}

#[tokio::test(start_paused = true)]
async fn a_retry_through_a_replica_that_has_missed_the_first_attempt_is_not_done_again() {
    needs_rule(PlantedBug::OnlyOwnReceiptsChecked, async |world| {
        let (key, replicas) = hot_key(&world);
        delay_all(&world, 3, HOP);
        delay_long(&world, replicas[1], replicas[2]);
        let send = |through| named(world.put(through, &key, "v").seen_nothing(), 1).ok();
        let first = send(replicas[1]).await;
        let again = send(replicas[2]).await;
        again.is_replay && again.version == first.version
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn simultaneous_attempts_through_all_nodes_make_one_version() {
    let world = started(World::new(SIZE)).await;
    let key = path("b", "k");
    let answers = join_all((1..=SIZE).map(|i| named(world.put(i, &key, "v"), 1).ok())).await;
    assert!(answers.iter().all(|it| it.version == answers[0].version), "{answers:?}");
    assert_eq!(answers.iter().filter(|it| !it.is_replay).count(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_batch_whose_keys_are_busy_is_forwarded_in_a_few_messages() {
    let world = World::new(3).started().await;
    world.settle().await;
    delay_all(&world, 3, HOP);
    let keys = keys(300);
    let forwards = || world.metric(1, "starling_replica_calls_total");
    let batch = |name: u128| {
        let writes = keys.iter().map(|key| named(world.put(1, key, "v"), name).write).collect();
        world.member(1).node.write_all(writes)
    };
    let before = forwards();
    let (first, second) = tokio::join!(biased; batch(1), batch(2));
    assert!(first.iter().chain(&second).all(Result::is_ok));
    assert!(forwards() - before < 50.0, "{} calls", forwards() - before);
}

#[tokio::test(start_paused = true)]
async fn a_key_that_is_no_longer_busy_is_minted_on_arrival_again() {
    let world = started(World::new(SIZE)).await;
    let key = path("b", "k");
    join_all((0..20).map(|i| named(world.put(i % SIZE + 1, &key, "v"), i as u128).ok())).await;
    sleep(Duration::from_secs(1)).await;
    let send = async |i, it: &WriteAnswer| _ = once(world.put(i, &key, "v"), it).ok().await;
    assert_eq!(count(&world, &key, send).await, [2, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_minter_that_lacks_a_probed_version_reads_for_itself() {
    needs_rule(PlantedBug::StaleMinterTrusted, async |world| {
        let (key, replicas) = hot_key(&world);
        delay_all(&world, 3, HOP);
        delay_long(&world, replicas[1], replicas[0]);
        world.put(replicas[1], &key, "acknowledged").seen_nothing().ok().await;
        let create = world.put(replicas[2], &key, "v").only_if(Condition::NothingLive);
        matches!(create.send().await, Err(OperationError::PreconditionFailed { .. }))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_round_does_not_share_the_probe_of_its_first_write() {
    assert_finds(&[PlantedBug::RoundSharesProbe], async |bug| {
        let mut world = World::new(SIZE);
        world.bug = bug;
        let world = started(world).await;
        let (key, replicas) = hot_key(&world);
        let [.., outside] = coordinators(&world, &key);
        delay_long(&world, replicas[1], replicas[0]);
        let turns = &world.member(replicas[0]).node.replica.turns;
        let other_turn = turns.take_own_free([&key]);
        let meanwhile = async {
            // The first write now waits for its turn, with the heads of its probe.
            sleep(4 * ROUND_TRIP).await;
            world.put(replicas[1], &key, "acknowledged").seen_nothing().ok().await;
            let end_turn = async {
                sleep(HOP).await;
                drop(other_turn);
            };
            tokio::join!(biased; named(world.put(replicas[0], &key, "last"), 2).ok(), end_turn);
        };
        tokio::join!(biased; named(world.put(outside, &key, "first"), 1).ok(), meanwhile);
        world.values(replicas[2], &key).await == ["last"]
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_write_that_has_waited_for_a_lost_turn_reads_again() {
    let world = started(World::new(SIZE)).await;
    let (key, replicas) = hot_key(&world);
    world.network.delay(&address(replicas[1]), &address(replicas[0]), LOST..=LOST);
    let turns = &world.member(replicas[0]).node.replica.turns;
    assert!(turns.take_free([&key], &RequestId::from_random(9))[0]);
    let create = world.put(replicas[2], &key, "v").only_if(Condition::NothingLive).send();
    let holder_of_turn = async {
        sleep(4 * ROUND_TRIP).await;
        world.put(replicas[1], &key, "acknowledged").seen_nothing().ok().await
    };
    let (created, _) = tokio::join!(biased; create, holder_of_turn);
    assert!(matches!(created, Err(OperationError::PreconditionFailed { .. })), "{created:?}");
}
