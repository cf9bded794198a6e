//! The key's first live replica orders plain and conditional writes, and a retried write has no second effect.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::rounds::{hot_key, started};
use super::world::{World, address, id, path, terms, values_of};
use crate::Phase;
use crate::operation::{Service, Write};
use crate::view::Readiness;
use starling_protocol::causality::{Content, Intent, Value};
use starling_protocol::operation::{
    Condition, Mutation, OperationError, ReplicaOutcome, Seen, WriteAnswer,
};
use starling_storage::CommitFault;
use starling_types::{KeyPath, Level, NodeId};

fn intent(key: u128) -> Option<Intent> {
    Some(Intent { key, request: 1 })
}

/// The consistency requirement of a write.
enum Sending {
    At(Level),
    Sloppily,
}

async fn send(
    world: &World,
    through: usize,
    key: &KeyPath,
    body: &str,
    intent: Option<Intent>,
    conditions: Vec<Condition>,
) -> Result<WriteAnswer, OperationError> {
    world.member(through).node.write(write(key, (body, intent), conditions)).await
}

async fn send_at(
    world: &World,
    through: usize,
    key: &KeyPath,
    what: (&str, Option<Intent>),
    sending: Sending,
) -> Result<WriteAnswer, OperationError> {
    let mut write = write(key, what, Vec::new());
    match sending {
        Sending::At(level) => write.terms.level = Some(level),
        Sending::Sloppily => write.terms.sloppy = Some(true),
    }
    world.member(through).node.write(write).await
}

fn write(
    key: &KeyPath,
    (body, intent): (&str, Option<Intent>),
    conditions: Vec<Condition>,
) -> Write {
    let value = Value { body: body.to_owned().into(), ..Value::default() };
    let path = key.clone();
    let content = Content::Value(value);
    let seen = Seen::OwnRead;
    let mutation = Mutation { path, content, seen, conditions };
    Write { intent, ..Write::new(mutation, terms(None)) }
}

#[tokio::test(start_paused = true)]
async fn concurrent_plain_writes_leave_one_value() {
    let world = World::new(5).started().await;
    for i in 0..40 {
        let key = path("b", &format!("key-{i}"));
        let writes = (1..=5).map(|through| world.put(through, &key, &format!("v{through}")).ok());
        join_all(writes).await;
        assert_eq!(world.values(1, &key).await.len(), 1, "{i}");
    }
}

#[tokio::test(start_paused = true)]
async fn plain_and_conditional_writes_at_the_same_moment_leave_one_value() {
    let world = World::new(5).started().await;
    for i in 0..40 {
        let key = path("b", &format!("key-{i}"));
        let plain = world.put(i % 5 + 1, &key, "plain").ok();
        let claim = world.put((i + 1) % 5 + 1, &key, "claim").only_if(Condition::NothingLive);
        let (_, claimed) = tokio::join!(plain, claim.send());
        let values = world.values(1, &key).await;
        assert_eq!(values, ["plain"], "{i}: {claimed:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn plain_writes_go_on_at_once_when_the_replica_that_gives_turns_is_lost() {
    let world = World::new(3).started().await;
    world.settle().await;
    let keys: Vec<KeyPath> = (0..12).map(|i| path("b", &format!("key-{i}"))).collect();
    world.network.isolate(&address(1));
    let begun = Instant::now();
    let writes = keys.iter().enumerate().map(|(i, key)| world.put(i % 2 + 2, key, "v").ok());
    join_all(writes).await;
    assert!(begun.elapsed() < Duration::from_secs(2), "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn the_next_replica_takes_over_conditional_writes_when_the_first_one_hangs() {
    for size in [3, 5] {
        let world = World::new(size).started().await;
        world.settle().await;
        let keys: Vec<KeyPath> = (0..60).map(|i| path("b", &format!("key-{i}"))).collect();
        world.network.isolate(&address(1));
        let begun = Instant::now();
        let claim = |key| world.put(2, key, "v").only_if(Condition::NothingLive).ok();
        join_all(keys.iter().map(claim)).await;
        assert!(begun.elapsed() < Duration::from_millis(1_500), "{:?}", begun.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn the_error_of_a_forwarded_write_blames_only_the_replica_that_was_asked() {
    let world = World::new(5).started().await;
    world.settle().await;
    let keys: Vec<KeyPath> = (0..60).map(|i| path("b", &format!("key-{i}"))).collect();
    world.network.isolate(&address(1));
    let written = join_all(keys.iter().map(|key| world.put(2, key, "v").send())).await;
    let errors: Vec<OperationError> = written.into_iter().filter_map(Result::err).collect();
    assert!(!errors.is_empty(), "node 2 forwards some of the writes to node 1");
    for error in errors {
        let OperationError::Timeout { reached, .. } = &error else { panic!("{error:?}") };
        let asked = reached.replicas.iter().filter(|it| it.outcome != ReplicaOutcome::NotSent);
        assert_eq!(asked.map(|it| &it.node).collect::<Vec<_>>(), [&id(1)]);
    }
}

#[tokio::test(start_paused = true)]
async fn conditional_writes_go_on_while_the_disk_of_one_replica_is_full() {
    let world = World::new(3).started().await;
    world.settle().await;
    world.member(3).store.leave_free(Some(0));
    tokio::time::sleep(Duration::from_secs(1)).await;
    for i in 0..30 {
        let key = path("b", &format!("key-{i}"));
        world.put(i % 2 + 1, &key, "v").only_if(Condition::NothingLive).ok().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_is_claimed_once_and_a_counter_loses_no_increment() {
    let world = World::new(5).started().await;
    for i in 0..10 {
        let key = path("jobs", &format!("job-{i}"));
        let claims = (0..50).map(|claim| {
            let put = world.put(claim % 5 + 1, &key, &format!("claim {claim}"));
            put.only_if(Condition::NothingLive).send()
        });
        let won = join_all(claims).await.into_iter().filter(Result::is_ok).count();
        assert_eq!(won, 1, "{i}");
    }
    let key = path("b", "counter");
    world.put(1, &key, "0").ok().await;
    let steps = (0..20).map(|step| {
        let world = &world;
        let key = &key;
        async move {
            loop {
                let read = world.get(step % 5 + 1, key).await;
                let count: u32 = values_of(&read)[0].parse().expect("a number");
                let unchanged = Condition::SetIsOneOf(vec![read.set]);
                let put = world.put(step % 5 + 1, key, &(count + 1).to_string());
                if put.only_if(unchanged).send().await.is_ok() {
                    return;
                }
            }
        }
    });
    join_all(steps).await;
    assert_eq!(world.values(1, &key).await, ["20"]);
}

#[tokio::test(start_paused = true)]
async fn writes_go_on_while_the_first_replica_is_silent_or_its_clock_is_ahead() {
    let world = World::new(3).without_clock_votes().started().await;
    world.settle().await;
    let keys: Vec<KeyPath> = (0..12).map(|i| path("b", &format!("key-{i}"))).collect();
    world.clock(1).set_ahead(60_000);
    for (i, key) in keys.iter().enumerate() {
        let ahead = send(&world, i % 3 + 1, key, "ahead", intent(1), Vec::new()).await;
        ahead.expect("all are up");
    }
    world.network.isolate(&address(1));
    world.settle().await;
    for key in &keys {
        let silent = send(&world, 2, key, "silent", intent(2), Vec::new()).await;
        silent.expect("two are up");
        assert_eq!(world.values(3, key).await, ["silent"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_that_is_sent_again_has_no_second_effect() {
    let world = World::new(5).started().await;
    let key = path("jobs", "one");
    let claim = |through, key: &KeyPath| {
        let key = key.clone();
        let world = &world;
        async move {
            let nothing = vec![Condition::NothingLive];
            send(world, through, &key, "mine", intent(7), nothing).await
        }
    };
    let first = claim(1, &key).await.expect("it is free");
    assert!(!first.is_replay);
    for through in 1..=5 {
        let again = claim(through, &key).await.expect("it was done");
        assert!(again.is_replay && again.version == first.version && again.set == first.set);
    }
    let other = Some(Intent { key: 7, request: 2 });
    let reused = send(&world, 2, &key, "else", other, Vec::new()).await;
    assert!(matches!(reused, Err(OperationError::KeyReused)), "{reused:?}");

    world.put(3, &key, "later").ok().await;
    let again = claim(4, &key).await.expect("it was done");
    assert!(again.is_replay && again.version == first.version && again.set.is_none());
    assert_eq!(world.values(1, &key).await, ["later"], "and stays so");
    // The replay's context does not cover the current value.
    world.put(2, &key, "beside").context(&again.context).ok().await;
    assert_eq!(world.values(1, &key).await, ["beside", "later"]);
}

/// Makes `minter`, one of `size` nodes, mint a write that no other node stores.
async fn mint_alone(world: &World, minter: usize, size: usize, key: &KeyPath, sending: Sending) {
    let others = (1..=size).filter(|i| *i != minter);
    others.for_each(|i| world.member(i).store.fail_next_commit(CommitFault::NotApplied));
    let failed = send_at(world, minter, key, ("v", intent(3)), sending).await;
    assert!(failed.is_err_and(|error| error.maybe_applied()), "one copy is no quorum");
    assert!(world.stored(minter, key).is_some());
}

#[tokio::test(start_paused = true)]
async fn a_replay_is_acknowledged_only_once_the_write_has_reached_its_level() {
    let mut world =
        World::new(3).configure(|settings| settings.hints.max_bytes = 0).started().await;
    world.settle().await;
    let key = path("b", "k");
    mint_alone(&world, 1, 3, &key, Sending::At(Level::Quorum)).await;
    let again = send(&world, 2, &key, "v", intent(3), Vec::new()).await;
    assert!(again.expect("a quorum is there").is_replay);
    world.crash(1);
    world.take_disk(1);
    world.settle().await;
    assert_eq!(world.values(2, &key).await, ["v"]);
}

#[tokio::test(start_paused = true)]
async fn a_replay_at_all_counts_no_replica_that_refused_it() {
    let world = World::new(3).configure(|settings| settings.hints.max_bytes = 0).started().await;
    world.settle().await;
    let key = path("b", "k");
    mint_alone(&world, 1, 3, &key, Sending::At(Level::All)).await;
    // Here the replica that refuses the write, node 3, is also the coordinator.
    world.member(3).store.fail_next_commit(CommitFault::NotApplied);
    let again = send_at(&world, 3, &key, ("v", intent(3)), Sending::At(Level::All)).await;
    let third = world.get_at(3, &key, Level::One).await.expect("it reads its own");
    assert!(again.is_err() || values_of(&third) == ["v"], "{again:?}");
}

#[tokio::test(start_paused = true)]
async fn a_sloppy_replay_is_answered_only_once_fallbacks_keep_the_write() {
    let mut world = World::new(5).started().await;
    world.settle().await;
    let key = path("b", "k");
    let (_, replicas) = world.member(1).node.place_of(&key).expect("it serves");
    let numbered = |node: &NodeId| (1..=5).find(|i| id(*i) == *node);
    let held: Vec<usize> = replicas.iter().filter_map(numbered).collect();
    mint_alone(&world, held[0], 5, &key, Sending::Sloppily).await;
    world.crash(held[1]);
    world.crash(held[2]);
    world.settle().await;
    let again = send_at(&world, held[0], &key, ("v", intent(3)), Sending::Sloppily).await;
    assert!(again.expect("fallbacks are up").is_replay);
    world.crash(held[0]);
    world.take_disk(held[0]);
    world.start(&[held[1], held[2]]).await;
    world.settle().await;
    assert_eq!(world.values(held[1], &key).await, ["v"]);
}

#[tokio::test(start_paused = true)]
async fn a_sloppy_replay_does_not_count_a_fallback_twice() {
    let mut world = World::new(5).started().await;
    world.settle().await;
    let key = path("b", "k");
    let numbered = |node: &NodeId| (1..=5).find(|i| id(*i) == *node).expect("it is one of them");
    let (_, replicas) = world.member(1).node.place_of(&key).expect("it serves");
    let held: Vec<usize> = replicas.iter().map(numbered).collect();
    let layout = world.member(held[0]).node.layout.get().expect("it serves");
    let fallbacks = layout.fallbacks(&layout.replica_set(&key));
    let spare: Vec<usize> = fallbacks.iter().map(|peer| numbered(&peer.id)).collect();
    let fail = |i: usize| world.member(i).store.fail_next_commit(CommitFault::NotApplied);
    let mut write = write(&key, ("v", intent(3)), Vec::new());
    write.terms.level = Some(Level::All);
    write.terms.sloppy = Some(true);
    // The first fallback takes the write in place of a replica that can't be reached.
    world.network.refuse(&address(held[0]), &address(held[1]));
    [held[2], spare[1]].into_iter().for_each(fail);
    let first = world.member(held[0]).node.write(write.clone()).await;
    assert!(first.is_err_and(|error| error.maybe_applied()), "there are two copies");
    fail(held[2]);
    let again = world.member(held[0]).node.write(write).await;
    assert!(again.expect("the second fallback is up").is_replay);
    for lost in [held[0], spare[0]] {
        world.crash(lost);
        world.take_disk(lost);
    }
    world.network.heal_all();
    world.settle().await;
    assert_eq!(world.values(held[1], &key).await, ["v"]);
}

#[tokio::test(start_paused = true)]
async fn an_idempotency_key_is_forgotten_after_a_day() {
    let world = World::new(3).without_clock_votes().started().await;
    let key = path("b", "k");
    let first = send(&world, 1, &key, "v", intent(3), Vec::new()).await.expect("all are up");
    (1..=3).for_each(|i| world.clock(i).set_ahead(25 * 3_600_000));
    let second = send(&world, 2, &key, "v", intent(3), Vec::new()).await.expect("all are up");
    assert!(!second.is_replay && second.version != first.version);
    let third = send(&world, 3, &key, "v", intent(3), Vec::new()).await.expect("all are up");
    assert!(third.is_replay && third.version == second.version, "the day counts from the second");
}

#[tokio::test(start_paused = true)]
async fn one_conditional_write_wins_once_a_cluster_that_stalled_during_its_set_up_is_ready() {
    let mut world = World::new(3);
    for i in 1..=3 {
        world.launch(i).await;
        let node = Arc::clone(&world.member(i).node);
        let clock = world.clock(i);
        tokio::spawn(async move {
            node.runtime.phase.wait_for(|phase| *phase == Phase::Serving).await;
            clock.suspend(Duration::from_secs(2));
        });
    }
    while (1..=3).any(|i| world.member(i).node.readiness_view() != Readiness::Ready) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!((1..=3).all(|i| !world.member(i).node.runtime.was_paused()));
    let key = path("b", "k");
    let claims = (1..=3).map(|i| world.put(i, &key, "v").only_if(Condition::NothingLive).send());
    assert_eq!(join_all(claims).await.iter().flatten().count(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_conditional_write_does_not_pass_a_first_replica_that_lacks_memory() {
    let world = started(World::new(3), 3).await;
    let (key, replicas) = hot_key(&world);
    let _all = world.member(replicas[0]).node.runtime.memory.writes.take_anyway(usize::MAX);
    let create = |through, value| world.put(through, &key, value).only_if(Condition::NothingLive);
    let large = "x".repeat(100_000);
    let small = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        create(replicas[2], "small").send().await
    };
    let (large, small) = tokio::join!(biased; create(replicas[1], &large).send(), small);
    assert!(
        matches!(large, Err(OperationError::Timeout { maybe_applied: false, .. })),
        "{large:?}"
    );
    assert!(small.is_ok(), "{small:?}");
}
