//! Damaged data files after the drop of a large bucket, and in a transition.

use std::cmp::Reverse;

use bytes::Bytes;

use super::*;
use crate::replica::hints::Hint;
use starling_storage::BatchEntry;
use starling_storage::schema::{hint_key, parse_record_key};

fn all_of(space: Space) -> Doubtful {
    Doubtful { space, first: vec![0].into(), last: vec![0xff].into() }
}

/// Crashes node 1 in the middle of a sweep, and starts it with a damaged file of records.
async fn damage_during_sweep(world: &mut World, damage: Batch) {
    world.crash(1);
    let disk = world.take_disk(1);
    disk.commit(damage, Syncing::Always).await.unwrap();
    world.put_disk(1, disk);
    world.doubts.entry(1).or_default().push(all_of(Space::Records));
    world.start(&[1]).await;
}

#[tokio::test(start_paused = true)]
async fn a_sole_replica_notices_lost_keys_of_other_buckets_during_a_sweep() {
    let world = World::new(1).configure(|it| it.partitions = PartitionCount::new(64).unwrap());
    let (mut world, mut damage) = (large(world, None).await, Batch::default());
    let others: Vec<KeyPath> = (0..100).map(|i| path("b2", &i.to_string())).collect();
    write_all(&world, 1, &others, "v").await;
    world.member(1).node.drop_bucket(bucket()).await.unwrap();
    let trees = &world.member(1).node.replica.trees;
    assert!(vnodes(&world, 1).into_iter().any(|vnode| trees.is_unswept(vnode)));
    damage.delete_range(Space::Records, vec![0], vec![0xff]);
    damage_during_sweep(&mut world, damage).await;
    assert_eq!(world.member(1).node.replica.quarantine.count(), others.len());
}

/// Drops the bucket, and writes two of its keys again. Node 1 has seen no stamp since its start, and its clock is behind
/// those of the records. Returns a batch that brings the dropped records back, and keeps the first new one.
async fn dropped_beside_a_slow_clock(world: &mut World) -> Batch {
    let mut damage = Batch::default();
    world.clock(1).set_ahead(30_000);
    write_all(world, 1, &keys(100), "early").await;
    world.clock(1).set_ahead(0);
    world.stop(1).await;
    world.start(&[1]).await;
    for (key, record) in world.member(1).store.entries(Space::Records) {
        damage.put(Space::Records, key, record);
    }
    world.member(1).node.drop_bucket(bucket()).await.unwrap();
    let trees = &world.member(1).node.replica.trees;
    let is_unswept = |key: &KeyPath| trees.is_unswept(world.state(1).vnode_of(key));
    let mut unswept: Vec<KeyPath> = keys(100).into_iter().filter(is_unswept).collect();
    // The sweep comes to these last.
    unswept.sort_by_key(|key| Reverse(world.state(1).vnode_of(key)));
    world.put(1, &unswept[0], "kept").level(Level::All).ok().await;
    let (key, record) = world.member(1).store.entries(Space::Records).remove(0);
    damage.put(Space::Records, key, record);
    world.put(1, &unswept[1], "lost").level(Level::All).ok().await;
    assert!(unswept[..3].iter().all(is_unswept));
    damage
}

/// The values that a node stores.
fn stored_values(world: &World, i: usize) -> Vec<Bytes> {
    let records = keys(100).into_iter().filter_map(|key| world.stored(i, &key));
    let versions = records.flat_map(|record| record.versions().to_vec());
    let mut values: Vec<Bytes> = versions.map(|it| it.value().unwrap().body.clone()).collect();
    values.sort();
    values
}

#[tokio::test(start_paused = true)]
async fn dropped_records_stay_away_if_their_deletion_is_lost_before_the_sweep() {
    assert_finds(&[PlantedBug::OldDigestsVouch], async |bug| {
        let mut world = large(with_partitions(1_024), bug).await;
        let damage = dropped_beside_a_slow_clock(&mut world).await;
        damage_during_sweep(&mut world, damage).await;
        sleep(Duration::from_secs(130)).await;
        assert!(are_trees_right(&world, 1).await);
        (1..=3).all(|i| stored_values(&world, i) == ["kept", "lost"])
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_second_damaged_file_costs_no_new_record_and_raises_an_alarm_if_it_had_digests() {
    for second in [Space::Deletes, Space::Trees] {
        let mut world = large(with_partitions(1_024), None).await;
        let mut damage = dropped_beside_a_slow_clock(&mut world).await;
        let trees = &world.member(1).node.replica.trees;
        let is_unswept = |key: &Bytes| trees.is_unswept(parse_record_key(key).unwrap().0);
        let mut changes = damage.into_changes();
        // Without intact digests, nothing tells a swept vnode that its records were dropped.
        changes.retain(|it| {
            second == Space::Deletes || matches!(it, BatchEntry::Put { key, .. } if is_unswept(key))
        });
        damage = Batch::default();
        changes.into_iter().for_each(|change| damage.push(change));
        world.doubts.insert(1, vec![all_of(second)]);
        damage_during_sweep(&mut world, damage).await;
        assert!(stored_values(&world, 1).contains(&"kept".into()));
        let alarms = world.member(1).node.runtime.metrics.alarms("lost-deletions");
        assert_eq!(alarms, u64::from(second == Space::Trees));
        sleep(Duration::from_secs(130)).await;
        assert!(are_trees_right(&world, 1).await);
        // The damage has replaced the record of `lost` by a dropped one, whose old digest is gone.
        let back = stored_values(&world, 2).into_iter().filter(|it| it == "early").count();
        assert_eq!(back as u64, alarms, "{second:?}");
        assert!(stored_values(&world, 2).contains(&"lost".into()));
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_records_that_are_back_and_unreadable_put_no_key_into_quarantine() {
    for waits_for_sweep in [false, true] {
        let (mut world, mut damage) = (large(with_partitions(1_024), None).await, Batch::default());
        for (key, _) in world.member(1).store.entries(Space::Records) {
            damage.put(Space::Records, key, "a pointer into a value file that is gone");
        }
        world.member(1).node.drop_bucket(bucket()).await.unwrap();
        assert!(!waits_for_sweep || are_trees_right(&world, 1).await);
        damage_during_sweep(&mut world, damage).await;
        assert_eq!(world.member(1).node.replica.quarantine.count(), 0);
        assert_eq!(world.count(1, Space::Records), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_sole_replica_tells_dropped_records_from_new_and_lost_ones() {
    let world = World::new(1).configure(|it| it.partitions = PartitionCount::new(1_024).unwrap());
    let mut world = large(world, None).await;
    let damage = dropped_beside_a_slow_clock(&mut world).await;
    damage_during_sweep(&mut world, damage).await;
    assert_eq!(stored_values(&world, 1), ["kept"]);
    assert_eq!(world.member(1).node.replica.quarantine.count(), 1);
    assert!(are_trees_right(&world, 1).await);
}

#[tokio::test(start_paused = true)]
async fn a_record_of_a_second_drop_stays_away_if_its_deletion_is_lost_before_the_sweep() {
    let (mut world, mut damage) = (large(with_partitions(1_024), None).await, Batch::default());
    world.member(1).node.drop_bucket(bucket()).await.unwrap();
    world.put(1, &keys(1)[0], "new").level(Level::All).ok().await;
    let (key, record) = world.member(1).store.entries(Space::Records).remove(0);
    world.member(1).node.drop_bucket(bucket()).await.unwrap();
    assert!(world.member(1).node.replica.trees.is_unswept(parse_record_key(&key).unwrap().0));
    damage.put(Space::Records, key, record);
    damage_during_sweep(&mut world, damage).await;
    sleep(Duration::from_secs(130)).await;
    assert_eq!([1, 2, 3].map(|i| world.count(i, Space::Records)), [0; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_damaged_file_costs_no_intact_key_that_was_written_since_a_drop() {
    let mut world = large(with_partitions(1_024), None).await;
    let key = &keys(1)[0];
    world.member(1).node.drop_bucket(bucket()).await.unwrap();
    world.network.isolate(&address(1));
    world.put(1, key, "new").level(Level::One).ok().await;
    let trees = &world.member(1).node.replica.trees;
    let is_unswept = |vnode| trees.is_unswept(vnode);
    let stored = world.member(1).store.entries(Space::Records);
    assert!(is_unswept(parse_record_key(&stored[0].0).unwrap().0));
    world.network.heal_all();
    damage_during_sweep(&mut world, Batch::default()).await;
    world.within(130, "the key is everywhere", |it| it.is_everywhere(key)).await;
    assert_eq!(world.values(2, key).await, ["new"]);
}

#[tokio::test(start_paused = true)]
async fn a_former_holder_hands_over_no_dropped_record_that_is_back() {
    let (mut world, mut damage) = (large(with_partitions(16), None).await, Batch::default());
    for (key, record) in world.member(1).store.entries(Space::Records) {
        damage.put(Space::Records, key, record);
    }
    world.member(1).node.drop_bucket(bucket()).await.unwrap();
    write_all(&world, 1, &Vec::from_iter((0..100).map(|i| path("b2", &i.to_string()))), "v").await;
    join_slowly(&mut world).await;
    while world.state(1).former.iter().all(|former| former.node != id(1)) {
        sleep(Duration::from_millis(1)).await;
    }
    world.doubts.insert(1, vec![all_of(Space::Deletes)]);
    damage_during_sweep(&mut world, damage).await;
    world.settled(120).await;
    sleep(Duration::from_secs(130)).await;
    (1..=4).for_each(|i| assert!(stored_values(&world, i).is_empty(), "node-{i}"));
}

#[tokio::test(start_paused = true)]
async fn records_that_a_joining_node_loses_leave_no_wrong_tree() {
    let (mut world, keys) = (large(with_partitions(16), None).await, keys(1_000));
    write_all(&world, 1, &keys, "v").await;
    join_slowly(&mut world).await;
    world.within(30, "it is halfway", |it| it.count(4, Space::Records) > 100).await;
    world.stop(4).await;
    let (disk, mut damage) = (world.take_disk(4), Batch::default());
    damage.delete_range(Space::Records, vec![0], vec![0xff]);
    disk.commit(damage, Syncing::Always).await.unwrap();
    world.put_disk(4, disk);
    world.doubts.insert(4, vec![all_of(Space::Records)]);
    world.start(&[4]).await;
    world.settled(300).await;
    sleep(Duration::from_secs(60)).await;
    assert!(are_trees_right(&world, 4).await);
    assert_converged(&world, &keys, 3);
}

#[tokio::test(start_paused = true)]
async fn a_damaged_file_raises_an_alarm_if_hints_with_records_may_be_back() {
    for record in [None, Some(Bytes::from("a record"))] {
        let (mut world, key) = (World::new(3).started().await, &keys(1)[0]);
        let (stored_at, mut damage) =
            (hint_key(None, world.state(1).vnode_of(key), key), Batch::default());
        let alarms = u64::from(record.is_some());
        damage.put(
            Space::Hints,
            stored_at,
            Hint { record, is_counted: true, since_ms: 0 }.encode(),
        );
        world.doubts.insert(1, vec![all_of(Space::Hints)]);
        damage_during_sweep(&mut world, damage).await;
        assert_eq!(world.member(1).node.runtime.metrics.alarms("lost-deletions"), alarms);
    }
}
