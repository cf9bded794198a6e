//! The races behind the rules of indexes (correctness, section 16). Each scenario passes, and fails with its planted
//! bug.

use super::*;
use crate::PlantedBug;
use crate::layout::Place;
use crate::tests::world::needs_rule;
use starling_protocol::cluster::TransitionPhase;
use starling_storage::{Batch, Store, Syncing};

pub(super) async fn fill_disks(world: &World, nodes: &[usize]) {
    let floor = world.member(1).node.runtime.settings.storage.min_free_bytes;
    nodes.iter().for_each(|node| world.member(*node).store.leave_free(Some(floor - 1)));
    sleep(Duration::from_secs(1)).await;
}

fn place(world: &World) -> Place {
    let (vnode, _) = world.member(1).node.place_of(&path("b", "k")).expect("it serves");
    Place::new(vnode, path("b", "k"))
}

/// A node's index rows, except the row that stores the build's progress.
fn rows(world: &World, node: usize) -> Vec<(Bytes, Bytes)> {
    world.member(node).store.entries(Space::Index).split_off(1)
}

async fn replace_rows(world: &World, node: usize, others: &[(Bytes, Bytes)]) {
    let mut batch = Batch::new();
    rows(world, node).into_iter().for_each(|(row, _)| batch.delete(Space::Index, row));
    others.iter().cloned().for_each(|(row, value)| batch.put(Space::Index, row, value));
    world.member(node).store.commit(batch, Syncing::Always).await.expect("the disk is sound");
}

/// Writes a key twice, with the indexed values 1 and 2. Returns the record and index rows from the first write.
async fn write_twice(world: &World) -> (Bytes, Vec<(Bytes, Bytes)>) {
    put(world, "k", json!(1)).await;
    world.settle().await;
    let (_, record) = world.member(1).store.entries(Space::Records).remove(0);
    let rows = world.member(1).store.entries(Space::Index).into_iter().skip(1).collect();
    put(world, "k", json!(2)).await;
    world.settle().await;
    (record, rows)
}

/// Lets background work read the record and wait for its lock on node 1. Then changes the record, as a write would.
async fn change_record_behind(world: &World, begin_work: impl FnOnce(), record: Bytes) {
    let guard = world.member(1).node.replica.locks.lock(place(world).key()).await;
    begin_work();
    sleep(Duration::from_secs(2)).await;
    world.member(1).store.damage(Space::Records, place(world).key().clone(), record);
    drop(guard);
    sleep(Duration::from_millis(100)).await;
}

#[tokio::test(start_paused = true)]
async fn the_quorum_read_decides_whether_and_where_a_key_appears() {
    let world = started(World::new(3)).await;
    declare(&world, false).await;
    let (_, stale) = write_twice(&world).await;
    for node in 1..=3 {
        replace_rows(&world, node, &stale).await;
    }
    assert_eq!(found(&world, "[1]").await, "", "the value was replaced");
    assert_eq!(found(&world, "[]").await, "k", "the key has moved between the scan and the read");
}

#[tokio::test(start_paused = true)]
async fn a_write_puts_the_rows_that_a_failed_batch_may_have_deleted() {
    needs_rule(PlantedBug::UnchangedRowsSkipped, async |world| {
        declare(&world, false).await;
        write_twice(&world).await;
        replace_rows(&world, 1, &[]).await;
        put(&world, "k", json!(2)).await;
        world.settle().await;
        rows(&world, 1).len() == 1
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_build_indexes_the_record_that_it_finds_under_the_lock() {
    needs_rule(PlantedBug::BuildOutsideTheLock, async |world| {
        let (record, _) = write_twice(&world).await;
        fill_disks(&world, &[1]).await;
        declare(&world, false).await;
        change_record_behind(&world, || world.member(1).store.leave_free(None), record).await;
        world.member(1).node.wrong_index_rows().await.is_empty()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_sweep_keeps_a_row_whose_term_has_come_back() {
    needs_rule(PlantedBug::SweepOutsideTheLock, async |world| {
        declare(&world, false).await;
        let (record, stale) = write_twice(&world).await;
        replace_rows(&world, 1, &stale).await;
        change_record_behind(&world, || world.member(1).node.sweep_indexes(), record).await;
        rows(&world, 1) == stale
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn damaged_rows_are_built_again() {
    needs_rule(PlantedBug::DamagedIndexKept, async |world| {
        declare(&world, false).await;
        write_twice(&world).await;
        for node in 1..=3 {
            world.member(node).store.damage(
                Space::Index,
                rows(&world, node).remove(0).0,
                "damaged".into(),
            );
        }
        assert!(find(&world, 1, "[]").await.is_err());
        world.settle().await;
        found(&world, "[]").await == "k"
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_building_does_not_count() {
    needs_rule(PlantedBug::UnbuiltCounts, async |world| {
        write_twice(&world).await;
        fill_disks(&world, &[1, 2]).await;
        declare(&world, false).await;
        matches!(find(&world, 3, "[]").await, Err(FindError::Building(_)))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_vnode_with_a_key_in_quarantine_does_not_count() {
    needs_rule(PlantedBug::QuarantineCounts, async |world| {
        write_twice(&world).await;
        for node in 1..=3 {
            world.member(node).store.damage(
                Space::Records,
                place(&world).key().clone(),
                "damaged".into(),
            );
        }
        assert_eq!(declare(&world, false).await, IndexState::Ready);
        matches!(find(&world, 1, "[]").await, Err(FindError::Unavailable(_)))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_missed_a_write_does_not_respond_alone() {
    needs_rule(PlantedBug::OneReplicaQueried, async |world| {
        declare(&world, false).await;
        world.network.isolate(&address(3));
        world.settle().await;
        put(&world, "k", json!(1)).await;
        assert_eq!(found(&world, "[]").await, "k");
        find(&world, 3, "[]").await.is_err()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_query_during_the_switch_needs_a_majority_of_the_next_replicas_too() {
    needs_rule(PlantedBug::OldSetQueried, async |mut world| {
        declare(&world, false).await;
        for (from, to) in (1..=4).flat_map(|from| (1..=4).map(move |to| (from, to))) {
            world.network.delay(
                &address(from),
                &address(to),
                Duration::from_millis(5)..=Duration::from_millis(5),
            );
        }
        join_node_4(&mut world).await;
        while world.state(1).transition.expect("it runs").phase != TransitionPhase::Switch {
            sleep(Duration::from_millis(1)).await;
        }
        [2, 4].into_iter().for_each(|node| world.network.isolate(&address(node)));
        world.settle().await;
        find(&world, 1, "[]").await.is_err()
    })
    .await;
}
