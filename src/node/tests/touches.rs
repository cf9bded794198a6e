//! The minter gives the value of an ordinary key a new expiry in one step.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::rounds::{commits, hot_key, named_write, started};
use super::world::{World, address};
use crate::layout::Place;
use crate::operation::{GetAnswer, Service, Write, WriteKind};
use starling_protocol::causality::Shown;
use starling_protocol::operation::{Condition, OperationError, WriteAnswer};
use starling_types::{KeyPath, Level};

pub(super) fn touch(key: &KeyPath) -> Write {
    let lifespan = "1h".parse().unwrap();
    Write { kind: WriteKind::Touch, intent: None, lifespan, ..named_write(key, 0) }
}

fn is_refused(touched: &Result<WriteAnswer, OperationError>) -> bool {
    matches!(touched, Err(OperationError::PreconditionFailed { .. }))
}

#[tokio::test(start_paused = true)]
async fn simultaneous_touches_all_succeed_in_a_few_commits_and_undo_no_write() {
    let world = started(World::new(4), 4).await;
    let (key, replicas) = hot_key(&world);
    world.put(1, &key, "old").ok().await;
    let before = commits(&world, replicas[0]);
    let writes = (0..60).map(|i| {
        let write = if i == 30 { named_write(&key, 1) } else { touch(&key) };
        world.member(i % 4 + 1).node.write(write)
    });
    let written = join_all(writes).await;
    assert!(written.iter().all(|it| it.as_ref().is_ok_and(|it| it.siblings == 1)), "{written:?}");
    assert!(written[0].as_ref().unwrap().expires_ms.is_some());
    assert_eq!(world.values(1, &key).await, ["v1"]);
    let commits = commits(&world, replicas[0]) - before;
    assert!(commits <= 12, "{commits}");
}

#[tokio::test(start_paused = true)]
async fn a_touch_without_exactly_one_value_writes_nothing() {
    let world = started(World::new(3), 3).await;
    let (key, _) = hot_key(&world);
    let send = || world.member(1).node.write(touch(&key));
    assert!(is_refused(&send().await));
    world.put(1, &key, "one").ok().await;
    world.put(1, &key, "other").seen_nothing().ok().await;
    assert!(is_refused(&send().await));
    world.delete(1, &key).ok().await;
    assert!(is_refused(&send().await));
    assert!(world.values(1, &key).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_stale_minter_does_not_write_its_old_value_back() {
    let world = started(World::new(3), 3).await;
    let (key, replicas) = hot_key(&world);
    world.put(1, &key, "old").level(Level::All).ok().await;
    world.network.refuse(&address(replicas[2]), &address(replicas[0]));
    world.put(replicas[2], &key, "new").ok().await;
    assert!(is_refused(&world.member(replicas[0]).node.write(touch(&key)).await));
    let mut at_one = touch(&key);
    at_one.terms.level = Some(Level::One);
    let touched = world.member(replicas[0]).node.write(at_one).await;
    assert!(matches!(touched, Err(OperationError::Level(_))), "{touched:?}");
    assert_eq!(world.values(replicas[1], &key).await, ["new"]);
}

#[tokio::test(start_paused = true)]
async fn with_lww_a_touch_undoes_no_simultaneous_write_that_has_a_context() {
    let world = started(World::new(3), 3).await;
    let (key, replicas) = hot_key(&world);
    let lww = serde_json::from_str(r#"{"resolve": "lww"}"#).unwrap();
    world.member(1).node.patch_bucket(key.bucket.clone(), lww).await.unwrap();
    let far = Duration::from_millis(8);
    for to in [replicas[0], replicas[1]] {
        world.network.delay(&address(replicas[2]), &address(to), far..=far);
    }
    for after_ms in 0..30 {
        let context = world.put(1, &key, "old").level(Level::All).ok().await.context;
        let touch_later = async {
            sleep(Duration::from_millis(after_ms)).await;
            world.member(replicas[0]).node.write(touch(&key)).await.unwrap();
        };
        tokio::join!(biased; world.put(replicas[2], &key, "new").context(&context).ok(), touch_later);
        assert_eq!(world.values(1, &key).await, ["new"], "{after_ms}");
    }
}

#[tokio::test(start_paused = true)]
async fn with_lww_a_touch_undoes_no_write_across_a_dead_link() {
    for (kind, deletes) in
        [(WriteKind::Touch, false), (WriteKind::Touch, true), (WriteKind::Rewrite, false)]
    {
        let world = started(World::new(3), 3).await;
        let (key, replicas) = hot_key(&world);
        let lww = serde_json::from_str(r#"{"resolve": "lww"}"#).unwrap();
        world.member(1).node.patch_bucket(key.bucket.clone(), lww).await.unwrap();
        world.put(1, &key, "v0").level(Level::All).ok().await;
        world.network.refuse(&address(replicas[1]), &address(replicas[0]));
        world.network.refuse(&address(replicas[0]), &address(replicas[1]));
        let far = Duration::from_millis(20);
        world.network.delay(&address(replicas[1]), &address(replicas[2]), far..=far);
        let write = if deletes {
            world.delete(replicas[1], &key)
        } else {
            world.put(replicas[1], &key, "new")
        };
        let is_done = Cell::new(false);
        let touch_all_the_time = async {
            while !is_done.get() {
                let mut touch = Write { kind, ..touch(&key) };
                if kind == WriteKind::Rewrite {
                    let GetAnswer { shown: Shown::One(version), set, .. } =
                        world.get(replicas[0], &key).await
                    else {
                        break;
                    };
                    touch.mutation.content = version.into_content();
                    touch.mutation.conditions.push(Condition::SetIsOneOf(vec![set]));
                }
                drop(world.member(replicas[0]).node.write(touch).await);
                sleep(Duration::from_millis(1)).await;
            }
        };
        let write = async {
            write.ok().await;
            is_done.set(true);
        };
        tokio::join!(biased; write, touch_all_the_time);
        world.settle().await;
        let expected: &[&str] = if deletes { &[] } else { &["new"] };
        assert_eq!(world.values(replicas[2], &key).await, expected, "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_that_restarts_after_its_bucket_has_changed_to_lww_takes_a_turn() {
    let world = started(World::new(3), 3).await;
    let (key, replicas) = hot_key(&world);
    let context = world.put(1, &key, "old").level(Level::All).ok().await.context;
    let minter = &world.member(replicas[0]).node;
    let place = Place::new(minter.layout.get().unwrap().replica_set(&key).vnode, key.clone());
    let earlier_commit = minter.replica.locks.lock(place.key()).await;
    let turn_of_touch = minter.replica.turns.take_own_free([&key]);
    let lww = serde_json::from_str(r#"{"resolve": "lww"}"#).unwrap();
    let change = world.member(1).node.patch_bucket(key.bucket.clone(), lww);
    let end_touch = async {
        sleep(Duration::from_millis(300)).await;
        drop(earlier_commit);
        sleep(Duration::from_millis(300)).await;
        assert_eq!(world.values(1, &key).await, ["old"]);
        drop(turn_of_touch);
    };
    let put = world.put(replicas[0], &key, "new").context(&context).ok();
    let (_, changed, ()) = tokio::join!(biased; put, change, end_touch);
    changed.unwrap();
    assert_eq!(world.values(1, &key).await, ["new"]);
}

#[tokio::test(start_paused = true)]
async fn touches_at_two_minters_leave_one_value() {
    let world = started(World::new(3), 3).await;
    let (key, replicas) = hot_key(&world);
    world.put(1, &key, "v").level(Level::All).ok().await;
    world.network.refuse(&address(replicas[1]), &address(replicas[0]));
    world.network.refuse(&address(replicas[0]), &address(replicas[1]));
    let send = |through: usize| world.member(through).node.write(touch(&key));
    let (one, other) = tokio::join!(biased; send(replicas[0]), send(replicas[1]));
    assert!(one.is_ok() && other.is_ok());
    world.settle().await;
    assert_eq!(world.stored(replicas[2], &key).unwrap().versions().len(), 2);
    assert_eq!(world.values(replicas[2], &key).await, ["v"]);
}
