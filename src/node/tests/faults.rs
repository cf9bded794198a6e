//! Reads and writes while nodes are dead, cut off or slow.

use std::time::Duration;

use tokio::time::Instant;

use super::world::{World, address, id, keys, path, values_of};
use crate::layout::Place;
use crate::operation::Service;
use crate::view::{NodeState, Readiness};
use starling_peer::messages::{Carried, Refusal};
use starling_protocol::causality::Liveness;
use starling_protocol::operation::{Condition, OperationError, ReplicaOutcome};
use starling_storage::schema::record_key;
use starling_storage::{Batch, Space, Store, Syncing};
use starling_types::{KeyPath, Level};

fn state_of(world: &World, seen_by: usize, node: usize) -> NodeState {
    let view = world.member(seen_by).node.cluster.topology.cluster_view().expect("it serves");
    view.nodes.iter().find(|n| n.id == id(node)).expect("listed").state
}

#[tokio::test(start_paused = true)]
async fn quorums_go_on_without_one_of_three_before_and_after_it_is_known_to_be_down() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    world.crash(3);
    for round in 0..2 {
        for i in 0..30 {
            let key = path("b", &format!("{round}-{i}"));
            world.put(i % 2 + 1, &key, "v").ok().await;
            assert_eq!(world.values((i + 1) % 2 + 1, &key).await, ["v"]);
        }
        world.settle().await;
        assert_eq!(state_of(&world, 1, 3), NodeState::Down);
        assert_eq!(state_of(&world, 1, 2), NodeState::Up);
    }
}

#[tokio::test(start_paused = true)]
async fn a_dead_node_is_known_as_down_within_five_seconds() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    world.crash(2);
    let dead = Instant::now();
    while state_of(&world, 1, 2) != NodeState::Down || state_of(&world, 3, 2) != NodeState::Down {
        assert!(dead.elapsed() < Duration::from_secs(5), "still not known as down");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn no_suspicion_outlasts_a_short_split() {
    let world = World::new(5).started().await;
    world.settle().await;
    let pairs = || (1..=5).flat_map(|seen_by| (1..=5).map(move |node| (seen_by, node)));
    // Vary the split's length to hit this race: node 1 still suspects other nodes when it hears that it was declared
    // down itself.
    for split_ms in (2_600..=4_600).step_by(200) {
        world.network.isolate(&address(1));
        tokio::time::sleep(Duration::from_millis(split_ms)).await;
        world.network.rejoin(&address(1));
        tokio::time::sleep(Duration::from_secs(2)).await;
        world
            .within(15, &format!("all are up after a split of {split_ms} ms"), |world| {
                pairs().all(|(seen_by, node)| state_of(world, seen_by, node) == NodeState::Up)
            })
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn level_all_is_refused_at_once_when_a_replica_is_known_to_be_down() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    world.crash(2);
    world.settle().await;
    let key = path("b", "k");
    let refused = world.put(1, &key, "v").level(Level::All).send().await;
    let Err(OperationError::Unavailable(reached)) = refused else { panic!("{refused:?}") };
    assert_eq!((reached.acks.got, reached.acks.required, reached.acks.n), (0, 3, 3));
    let down = reached.replicas.iter().find(|r| r.node == id(2)).expect("listed");
    assert_eq!(down.outcome, ReplicaOutcome::Down);
    assert!(values_of(&world.get(1, &key).await).is_empty(), "nothing was sent");
}

#[tokio::test(start_paused = true)]
async fn reads_repair_a_stale_replica_and_then_send_no_more_repairs() {
    let world = World::new(3).started().await;
    world.settle().await;
    let key = path("b", "k");
    world.put(1, &key, "old").level(Level::All).ok().await;
    world.network.refuse(&address(1), &address(3));
    world.put(1, &key, "new").ok().await;
    world.network.heal_all();
    // Reads at once, before anything else repairs the replica.
    let all = world.get_at(3, &key, Level::All).await.expect("all are up");
    assert_eq!(values_of(&all), ["new"]);
    tokio::time::sleep(Duration::from_secs(1)).await;
    let repairs = |world: &World| {
        (1..=3).map(|i| world.metric(i, "starling_read_repairs_total")).sum::<f64>()
    };
    let before = repairs(&world);
    assert!(before > 0.0, "the stale replica was repaired");
    for through in 1..=3 {
        let one = world.get_at(through, &key, Level::One).await.expect("it reads its own");
        assert_eq!(values_of(&one), ["new"]);
        world.get_at(through, &key, Level::All).await.expect("all are up");
    }
    assert_eq!(repairs(&world), before, "nothing is left to repair");
}

#[tokio::test(start_paused = true)]
async fn a_head_repairs_a_stale_replica_as_a_get_does() {
    let world = World::new(3).started().await;
    world.settle().await;
    let key = path("b", "k");
    world.put(1, &key, "old").level(Level::All).ok().await;
    world.network.refuse(&address(1), &address(3));
    world.put(1, &key, "newer").ok().await;
    world.network.heal_all();
    let head = world.head_at(3, &key, Level::All).await;
    let bytes = head.left_out_bytes.or_else(|| values_of(&head).first().map(|v| v.len() as u64));
    assert_eq!((bytes, head.siblings), (Some(5), 1));
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(world.is_everywhere(&key));
}

#[tokio::test(start_paused = true)]
async fn a_timed_out_write_returns_a_context_with_which_a_retry_replaces_it() {
    let world = World::new(3).started().await;
    let key = path("b", "k");
    world.put(1, &key, "base").level(Level::All).ok().await;
    for other in [2, 3] {
        world.network.cut(&address(1), &address(other));
    }
    let seen = world.get_at(1, &key, Level::One).await.expect("it has it").context;
    let timeout = Duration::from_secs(1);
    let failed = world.put(1, &key, "try").context(&seen).within(timeout).send().await;
    let Err(error @ OperationError::Timeout { .. }) = failed else { panic!("{failed:?}") };
    assert!(error.maybe_applied());
    let OperationError::Timeout { context: Some(context), reached, .. } = error else {
        panic!("a write that was begun brings a context")
    };
    assert_eq!(reached.acks.got, 1);
    world.network.heal_all();
    world.settle().await;
    world.put(2, &key, "try").context(&context).ok().await;
    assert_eq!(values_of(&world.get_at(3, &key, Level::All).await.expect("up")), ["try"]);
}

#[tokio::test(start_paused = true)]
async fn a_blind_retry_through_another_replica_shows_one_value() {
    let world = World::new(3).started().await;
    let key = path("b", "k");
    for other in [2, 3] {
        world.network.cut(&address(1), &address(other));
    }
    let timeout = Duration::from_secs(1);
    let failed = world.put(1, &key, "try").seen_nothing().within(timeout).send().await;
    assert!(failed.expect_err("cut off").maybe_applied());
    world.network.heal_all();
    world.settle().await;
    world.put(2, &key, "try").seen_nothing().ok().await;
    let all = world.get_at(3, &key, Level::All).await.expect("all are up");
    assert_eq!(values_of(&all), ["try"], "identical siblings are shown as one");
}

#[tokio::test(start_paused = true)]
async fn a_silent_replica_delays_reads_but_fails_none() {
    let world = World::new(3).started().await;
    let key = path("b", "k");
    world.put(1, &key, "v").level(Level::All).ok().await;
    world.network.isolate(&address(3));
    for _ in 0..20 {
        let begun = Instant::now();
        assert_eq!(world.values(1, &key).await, ["v"]);
        assert!(begun.elapsed() < Duration::from_secs(1), "it waits for the silent one");
        world.put(2, &key, "v").ok().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_outside_the_set_that_is_cut_off_from_a_replica_forwards_to_another() {
    let world = World::new(5).started().await;
    for i in 0..30 {
        let key = path("b", &format!("key-{i}"));
        let view =
            world.member(1).node.explain(key.clone(), Instant::now() + Duration::from_secs(1));
        let replicas = view.await.expect("it serves").replicas;
        let outside = (1..=5).find(|n| replicas.iter().all(|r| r.node != id(*n)));
        let outside = outside.expect("three of five hold it");
        let first = replicas[0].node.clone();
        let number = (1..=5).find(|n| id(*n) == first).expect("one of five");
        world.network.refuse(&address(outside), &address(number));
        world.put(outside, &key, "v").ok().await;
        assert_eq!(world.values(outside, &key).await, ["v"]);
        world.network.heal_all();
    }
}

#[tokio::test(start_paused = true)]
async fn a_corrupt_record_is_never_served_and_is_repaired_from_other_replicas() {
    let world = World::new(3).started().await;
    world.settle().await;
    let key = path("b", "k");
    world.put(1, &key, "v").level(Level::All).ok().await;
    let member = world.member(1);
    let vnode = member.node.layout.get().expect("it serves").state.vnode_of(&key);
    let mut batch = Batch::default();
    batch.put(Space::Records, record_key(vnode, &key), &b"not a record"[..]);
    member.store.commit(batch, Syncing::Always).await.expect("the store works");
    assert_eq!(world.values(1, &key).await, ["v"], "the others have it");
    assert!(world.retired(1) >= 1.0, "the vnode's actor was retired");
    world.settle().await;
    let one = world.get_at(1, &key, Level::One).await.expect("repaired");
    assert_eq!(values_of(&one), ["v"]);
}

#[tokio::test(start_paused = true)]
async fn readiness_waits_until_the_liveness_of_peers_is_known() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    assert_eq!(world.member(1).node.readiness_view(), Readiness::Ready);
    world.crash(2);
    world.crash(3);
    world.crash(1);
    world.start(&[1]).await;
    assert!(matches!(world.member(1).node.readiness_view(), Readiness::NotReady(_)));
    world.start(&[2]).await;
    assert!(matches!(world.member(2).node.readiness_view(), Readiness::NotReady(_)));
    world.settle().await;
    assert_eq!(world.member(1).node.readiness_view(), Readiness::Ready);
}

/// Former holders can drop their data only once all replicas have confirmed that they have it.
#[tokio::test(start_paused = true)]
async fn a_full_node_confirms_existing_records_and_rejects_new_ones() {
    let world = World::new(3).started().await;
    world.settle().await;
    let key = path("b", "k");
    let other = path("b", "other");
    world.put(1, &key, "old").level(Level::All).ok().await;
    let node = &world.member(1).node;
    let carried = |key: &KeyPath| {
        let (vnode, _) = node.place_of(key).expect("it serves");
        let record = world.stored(2, key).expect("it is there").to_stored_bytes();
        (
            Place::new(vnode, key.clone()),
            Carried { record, purge: node.replica.vnodes.purge_number(vnode) },
        )
    };
    let (place, old) = carried(&key);
    world.put(1, &key, "new").level(Level::All).ok().await;
    world.network.refuse(&address(2), &address(1));
    world.network.refuse(&address(3), &address(1));
    world.put(2, &other, "v").seen_nothing().ok().await;
    let (new_place, new) = carried(&other);
    world.member(1).store.leave_free(Some(0));
    tokio::time::sleep(Duration::from_secs(1)).await;
    let layout = node.layout.get().expect("it serves");
    let merge = async |place, carried| {
        let deadline = Instant::now() + Duration::from_secs(5);
        node.replica.merge(&layout.stamp, place, carried, &id(2), deadline).await
    };
    assert_eq!(merge(&place, old).await, Ok(()), "it has a newer one");
    assert_eq!(merge(&new_place, new).await, Err(Refusal::DiskFull));
    let refused = world.put(1, &key, "v").level(Level::All).send().await;
    assert!(refused.is_err(), "{refused:?}");
}

#[tokio::test(start_paused = true)]
async fn a_full_node_forwards_its_writes_to_other_replicas() {
    let world = World::new(3).started().await;
    world.settle().await;
    world.member(1).store.leave_free(Some(0));
    tokio::time::sleep(Duration::from_secs(1)).await;
    // The full node is the first replica of some of these keys.
    for key in keys(12) {
        world.put(1, &key, "plain").ok().await;
        world.put(1, &key, "if it is there").only_if(Condition::SomethingLive).ok().await;
        assert_eq!(world.values(1, &key).await, ["if it is there"]);
        assert!(world.stored(1, &key).is_none());
    }
    world.member(2).store.leave_free(Some(0));
    tokio::time::sleep(Duration::from_secs(1)).await;
    let lone = path("b", "lone");
    let refused = world.put(3, &lone, "v").send().await;
    assert!(
        matches!(&refused, Err(OperationError::DiskFull { node }) if *node != id(3)),
        "{refused:?}"
    );
    assert!(world.stored(3, &lone).is_none());
    world.put(3, &lone, "v").level(Level::One).ok().await;
    assert!(world.values(3, &lone).await.is_empty(), "a quorum read goes on without it");
    world.member(3).store.leave_free(Some(0));
    tokio::time::sleep(Duration::from_secs(1)).await;
    let refused = world.put(1, &path("b", "k"), "v").send().await;
    assert!(matches!(refused, Err(OperationError::DiskFull { .. })), "{refused:?}");
}

/// Deletions must work on a full disk, or users could not free any space.
#[tokio::test(start_paused = true)]
async fn full_disks_take_deletions_until_their_reserve_is_used_up() {
    let world = World::new(3).started().await;
    let key = path("b", "k");
    let other = path("b", "other");
    for key in [&key, &other] {
        world.put(1, key, "v").level(Level::All).ok().await;
    }
    let leave = async |bytes| {
        (1..=3).for_each(|i| world.member(i).store.leave_free(Some(bytes)));
        tokio::time::sleep(Duration::from_secs(1)).await;
    };
    let floor = world.member(1).node.runtime.settings.storage.min_free_bytes;
    leave(floor - 1).await;
    assert!(world.put(1, &key, "new").level(Level::All).send().await.is_err());
    world.delete(1, &key).level(Level::All).ok().await;
    assert!((1..=3).all(|i| !world.stored(i, &key).expect("a tombstone").has_live_value()));
    leave(floor / 4).await;
    assert!(world.delete(1, &other).level(Level::All).send().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn an_idle_node_with_a_full_disk_counts_no_refused_writes() {
    const REFUSED: &str = "starling_writes_refused_total";
    let world = World::new(1).started().await;
    let patch = serde_json::json!({"changes": true, "indexes": {"a": {"fields": ["/a"]}}});
    let key = path("b", "k");
    let patch = serde_json::from_value(patch).unwrap();
    world.member(1).node.patch_bucket(key.bucket.clone(), patch).await.unwrap();
    world.settle().await;
    world.member(1).store.leave_free(Some(0));
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(world.metric(1, REFUSED), 0.0);
    assert!(world.put(1, &key, "v").send().await.is_err());
    assert_eq!(world.metric(1, REFUSED), 1.0);
}
