//! Simultaneous requests for different keys share their messages and commits. Each ends as if it had run alone.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::world::{Request, World, address, id, keys, needs_rule, path, reading, values_of};
use crate::layout::Place;
use crate::{Node, PlantedBug};
use starling_peer::messages::{Envelope, KeyAsk, KeyRequest, Request as PeerRequest, decode};
use starling_peer::{Caller, Handler};
use starling_protocol::causality::{Content, Intent, Value};
use starling_protocol::operation::{Condition, OperationError};
use starling_storage::{BoxFuture, Store};
use starling_types::{KeyPath, Level, Release, RequestId};

const HOP: Duration = Duration::from_millis(2);

async fn started(world: World) -> World {
    let world = world.started().await;
    world.settle().await;
    for (from, to) in (1..=3).flat_map(|from| (1..=3).map(move |to| (from, to))) {
        world.network.delay(&address(from), &address(to), HOP..=HOP);
    }
    // The first write draws the actors.
    for i in 1..=3 {
        world.put(i, &path("b", "first"), "v").ok().await;
    }
    sleep(10 * HOP).await;
    world
}

/// A PUT through node 1, with a request id of its own.
fn put<'a>(world: &'a World, (number, key): (usize, &KeyPath), has_intent: bool) -> Request<'a> {
    let mut request = world.put(1, key, &format!("v{number}"));
    request.write.terms.request_id = RequestId::from_random(number as u128 + 100);
    request.write.intent = has_intent.then_some(Intent { key: number as u128, request: 1 });
    request
}

fn calls(world: &World) -> f64 {
    (1..=3).map(|i| world.metric(i, "starling_replica_calls_total")).sum()
}

fn is_first(world: &World, i: usize, key: &KeyPath) -> bool {
    world.member(1).node.place_of(key).expect("it serves").1[0] == id(i)
}

fn silence(world: &World, i: usize) {
    let long = Duration::from_secs(60);
    (1..=4).for_each(|other| world.network.delay(&address(i), &address(other), long..=long));
}

#[tokio::test(start_paused = true)]
async fn sixty_puts_take_a_few_calls_and_commits_and_so_do_sixty_gets() {
    for has_intent in [false, true] {
        let world = started(World::new(3)).await;
        let keys = keys(60);
        let commits = || world.member(2).store.statistics().batches;
        let before = (calls(&world), commits());
        let written =
            join_all(keys.iter().enumerate().map(|it| put(&world, it, has_intent).ok())).await;
        sleep(10 * HOP).await;
        assert!(written.iter().all(|it| it.siblings == 1 && it.acks.got == 2));
        assert!(keys.iter().all(|key| world.is_everywhere(key)));
        assert!(calls(&world) - before.0 < 25.0, "{} calls", calls(&world) - before.0);
        assert!(commits() - before.1 < 8, "{} commits", commits() - before.1);
        let before = calls(&world);
        let read = join_all(keys.iter().map(|key| world.get(1, key))).await;
        assert!(calls(&world) - before < 10.0, "{} calls", calls(&world) - before);
        for (number, (read, written)) in read.iter().zip(&written).enumerate() {
            assert_eq!(
                (values_of(read), read.set),
                (vec![format!("v{number}")], written.set.unwrap())
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_replica_holds_up_only_the_writes_that_need_it() {
    for has_intent in [false, true] {
        let world = started(World::new(3)).await;
        let keys = keys(60);
        silence(&world, 3);
        let begun = Instant::now();
        let write = async |(number, key)| {
            let level = if number % 4 == 0 { Level::All } else { Level::Quorum };
            let outcome = put(&world, (number, key), has_intent).level(level).send().await;
            if level == Level::All {
                assert!(outcome.is_err());
            } else if !is_first(&world, 3, key) {
                assert!(
                    outcome.is_ok() && begun.elapsed() < Duration::from_millis(300),
                    "{:?}",
                    begun.elapsed()
                );
            }
            begun.elapsed()
        };
        let took = join_all(keys.iter().enumerate().map(write)).await;
        // The keys whose turns node 2 grants wait no longer than node 3 usually takes.
        let unaffected = took.iter().filter(|took| **took < Duration::from_millis(50));
        assert!(unaffected.count() >= 10, "{took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_replica_holds_up_only_the_reads_that_need_it() {
    let world = started(World::new(3)).await;
    let keys = keys(40);
    join_all(keys.iter().enumerate().map(|it| put(&world, it, false).level(Level::All).ok())).await;
    silence(&world, 3);
    let begun = Instant::now();
    let read = async |(number, key): (usize, _)| {
        let level = [Level::All, Level::Quorum, Level::One][number % 3];
        let is_read = world.get_at(1, key, level).await.is_ok();
        match level {
            Level::All => assert!(!is_read),
            Level::One => assert!(is_read && begun.elapsed() < HOP),
            _ => assert!(is_read && begun.elapsed() < Duration::from_millis(300)),
        }
    };
    join_all(keys.iter().enumerate().map(read)).await;
}

#[tokio::test(start_paused = true)]
async fn of_simultaneous_conditional_writes_one_wins_for_each_key() {
    let world = started(World::new(3)).await;
    let keys = keys(12);
    let create = |it| put(&world, it, false).only_if(Condition::NothingLive).send();
    let outcomes = join_all(keys.iter().cycle().take(48).enumerate().map(create)).await;
    for (at, key) in keys.iter().enumerate() {
        let mut won = Vec::new();
        for (number, outcome) in outcomes.iter().enumerate().skip(at).step_by(12) {
            match outcome {
                Ok(_) => won.push(format!("v{number}")),
                Err(OperationError::PreconditionFailed { reached, .. }) => {
                    assert_eq!(reached.acks.got, 2)
                }
                Err(other) => panic!("{other}"),
            }
        }
        assert_eq!((won.len(), world.values(2, key).await), (1, won));
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_is_not_minted_after_its_deadline_because_another_has_more_time() {
    needs_rule(PlantedBug::DeadlinesBundled, async |world| {
        let keys = keys(3);
        let node = &world.member(1).node;
        let place = Place::new(node.place_of(&keys[1]).unwrap().0, keys[1].clone());
        let held = node.replica.locks.lock(place.key()).await;
        let hasty = put(&world, (1, &keys[1]), false).within(Duration::from_millis(100)).send();
        let release = async {
            sleep(Duration::from_secs(1)).await;
            drop(held);
        };
        // The first request of an idle node goes alone.
        let [first, patient] = [0, 2].map(|at| put(&world, (at, &keys[at]), false).ok());
        let (_, _, hasty, ()) = tokio::join!(biased; first, patient, hasty, release);
        hasty.is_err() && world.stored(1, &keys[1]).is_none()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_is_always_slow_holds_up_only_the_writes_that_need_it() {
    let world = started(World::new(3)).await;
    let keys = keys(30);
    world.network.delay(&address(3), &address(1), 50 * HOP..=50 * HOP);
    // Node 1 learns how long node 3 usually takes.
    for _ in 0..140 {
        world.get_at(1, &keys[0], Level::All).await.unwrap();
    }
    let begun = Instant::now();
    let write = async |(number, key)| {
        put(&world, (number, key), false).ok().await;
        assert!(!is_first(&world, 2, key) || begun.elapsed() < 10 * HOP, "{:?}", begun.elapsed());
    };
    join_all(keys.iter().enumerate().map(write)).await;
}

#[tokio::test(start_paused = true)]
async fn a_forwarded_write_that_waits_for_its_turn_holds_up_no_other() {
    let world = started(World::new(3)).await;
    let mut keys = keys(60);
    keys.retain(|key| is_first(&world, 2, key));
    let blocked = &keys[keys.len() / 2];
    let lost = RequestId::from_random(1);
    assert!(world.member(2).node.replica.turns.take_free([blocked], &lost)[0]);
    let begun = Instant::now();
    let write = async |(number, key)| {
        put(&world, (number, key), true).ok().await;
        assert_eq!(begun.elapsed() > 20 * HOP, key == blocked, "{:?}", begun.elapsed());
    };
    join_all(keys.iter().enumerate().map(write)).await;
}

#[tokio::test(start_paused = true)]
async fn a_forwarded_write_behind_others_of_its_key_holds_up_no_other() {
    let world = started(World::new(3)).await;
    let mut keys = keys(60);
    keys.retain(|key| is_first(&world, 2, key));
    let blocked = &keys[keys.len() / 2];
    let lost = RequestId::from_random(1);
    assert!(world.member(2).node.replica.turns.take_free([blocked], &lost)[0]);
    let earlier = async |number: usize| {
        sleep(HOP * number as u32).await;
        put(&world, (100 + number, blocked), true).ok().await;
    };
    let write = async |(number, key)| {
        sleep(10 * HOP).await;
        let begun = Instant::now();
        put(&world, (number, key), true).ok().await;
        assert_eq!(begun.elapsed() > 20 * HOP, key == blocked, "{:?}", begun.elapsed());
    };
    tokio::join!(join_all([0, 4].map(earlier)), join_all(keys.iter().enumerate().map(write)));
}

#[tokio::test(start_paused = true)]
async fn a_bundle_has_few_values_if_they_are_long() {
    let world = started(World::new(3)).await;
    let keys = keys(60);
    let value = "x".repeat(30_000);
    let before = world.member(1).store.statistics().batches;
    join_all(keys.iter().map(|key| world.put(1, key, &value).ok())).await;
    let commits = world.member(1).store.statistics().batches - before;
    assert!((15..30).contains(&commits), "{commits}");
}

#[tokio::test(start_paused = true)]
async fn gathered_writes_that_wait_for_memory_keep_their_turns_and_reads() {
    let world = started(World::new(3).configure(|it| it.max_in_flight_bytes = 4 << 20)).await;
    let keys = keys(20);
    for key in &keys {
        world.put(1, key, &"x".repeat(200_000)).level(Level::All).ok().await;
    }
    let before = calls(&world);
    let written = join_all(keys.iter().enumerate().map(|it| put(&world, it, false).ok())).await;
    sleep(10 * HOP).await;
    assert!(written.iter().all(|it| it.siblings == 1));
    assert!(keys.iter().all(|key| world.is_everywhere(key)));
    // Each write is sent to two replicas, and a few messages have all turns and reads.
    assert!(calls(&world) - before < 48.0, "{} calls", calls(&world) - before);
}

#[tokio::test(start_paused = true)]
async fn small_writes_that_are_forwarded_together_need_no_reserved_memory() {
    let world = started(World::new(3)).await;
    let mut keys = keys(30);
    let value = Bytes::from(vec![b'x'; 10_000]);
    keys.retain(|key| is_first(&world, 2, key));
    let _all = world.member(2).node.runtime.memory.writes.take_anyway(usize::MAX);
    let write = |it| {
        let mut request = put(&world, it, true);
        request.write.mutation.content =
            Content::Value(Value { body: value.clone(), ..Value::default() });
        request.ok()
    };
    join_all(keys.iter().enumerate().map(write)).await;
}

#[tokio::test(start_paused = true)]
async fn sloppy_writes_turn_from_a_silent_replica_to_a_fallback() {
    let mut world = started(World::new(4)).await;
    let replicas = |key: &KeyPath| world.member(1).node.place_of(key).expect("it serves").1;
    let mut keys = keys(200);
    let set = replicas(&keys[0]);
    keys.retain(|key| replicas(key) == set);
    let [minter, silent, down] = [0, 1, 2].map(|at| (1..=4).find(|i| id(*i) == set[at]).unwrap());
    world.stop(down).await;
    sleep(Duration::from_secs(10)).await;
    silence(&world, silent);
    let begun = Instant::now();
    join_all(keys.iter().map(|key| world.put(minter, key, "v").sloppy().ok())).await;
    assert!(
        keys.len() > 2 && begun.elapsed() < Duration::from_millis(300),
        "{:?}",
        begun.elapsed()
    );
}

#[tokio::test(start_paused = true)]
async fn a_write_is_not_acknowledged_because_another_has_reached_its_level() {
    needs_rule(PlantedBug::BundleSharesAcknowledgement, async |world| {
        let keys = keys(3);
        silence(&world, 3);
        let write = |at: usize, level| {
            put(&world, (at, &keys[at]), false).seen_nothing().level(level).send()
        };
        let (_, one, all) =
            tokio::join!(biased; write(0, Level::One), write(1, Level::One), write(2, Level::All));
        one.is_ok() && all.is_err()
    })
    .await;
}

/// Passes requests on to a node, and notes the key and the request id of each hint and each merge.
struct Tap(Arc<Node>, Arc<Mutex<Vec<Tapped>>>);

type Tapped = (&'static str, KeyPath, Option<RequestId>);

impl Handler for Tap {
    fn call(self: Arc<Self>, caller: Caller, bytes: Bytes) -> BoxFuture<'static, Bytes> {
        let envelope: Envelope = decode(&bytes, Release::THIS.messages).expect("a request");
        match envelope.request {
            PeerRequest::Hint { path, .. } => {
                self.1.lock().push(("hint", path, envelope.request_id))
            }
            PeerRequest::Bundle(bundle) => {
                for KeyRequest { ask, request_id } in bundle.requests {
                    if let KeyAsk::Merge { path, .. } = ask {
                        let named = request_id.or_else(|| envelope.request_id.clone());
                        self.1.lock().push(("merge", path, named));
                    }
                }
            }
            _ => {}
        }
        Arc::clone(&self.0).call(caller, bytes)
    }

    fn receive(self: Arc<Self>, caller: &Caller, message: Bytes) {
        Arc::clone(&self.0).receive(caller, message);
    }
}

#[tokio::test(start_paused = true)]
async fn hints_and_read_repairs_name_their_own_request() {
    let world = started(World::new(4)).await;
    let mut keys = keys(40);
    let replicas = |key: &KeyPath| world.member(1).node.place_of(key).expect("it serves").1;
    keys.retain(|key| [1, 4].iter().all(|i| replicas(key).contains(&id(*i))));
    let seen = Arc::new(Mutex::new(Vec::new()));
    let _transports = [2, 3, 4].map(|i| {
        let tap = Tap(Arc::clone(&world.member(i).node), Arc::clone(&seen));
        world.network.attach(address(i), Arc::new(tap))
    });
    let assert_named = |kind: &str, first: u128| {
        let seen = std::mem::take(&mut *seen.lock());
        for (key, number) in keys.iter().zip(first..) {
            assert!(seen.contains(&(kind, key.clone(), Some(RequestId::from_random(number)))));
        }
    };
    world.network.refuse(&address(1), &address(4));
    join_all(keys.iter().enumerate().map(|it| put(&world, it, false).sloppy().ok())).await;
    sleep(10 * HOP).await;
    assert_named("hint", 100);
    world.network.heal(&address(1), &address(4));
    let read = |(key, number)| {
        let mut get = reading(key, Level::All);
        get.terms.request_id = RequestId::from_random(number);
        world.read(1, get)
    };
    assert!(join_all(keys.iter().zip(200..).map(read)).await.iter().all(Result::is_ok));
    sleep(10 * HOP).await;
    assert_named("merge", 200);
}
