//! Damaged data files after the drop of a large bucket, and in a transition.

use std::cmp::Reverse;

use bytes::Bytes;

use super::*;
use crate::tests::handoff::key_outside_of;
use starling_storage::BatchEntry;
use starling_storage::schema::parse_record_key;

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
    let mut world = large(world, None).await;
    let mut damage = Batch::default();
    let others: Vec<KeyPath> = (0..100).map(|i| path("b2", &i.to_string())).collect();
    write_all(&world, 1, &others, "v").await;
    world.member(1).node.drop_bucket(bucket()).await.unwrap();
    let trees = &world.member(1).node.replica.trees;
    assert!(vnodes(&world, 1).into_iter().any(|vnode| trees.is_unswept(vnode)));
    damage.delete_range(Space::Records, vec![0], vec![0xff]);
    damage_during_sweep(&mut world, damage).await;
    assert_eq!(world.member(1).node.replica.quarantine.count(), others.len());
}

async fn set_clocks(world: &World, ahead_ms: i64) {
    for i in 1..=3 {
        world.clock(i).set_ahead(ahead_ms);
    }
    world.settle().await;
}

/// Drops the bucket, and writes two of its keys again. Node 1 has seen no stamp since its start, and its clock is behind
/// those of the records. Returns a batch that brings the dropped records back, and keeps the first new one.
async fn dropped_beside_a_slow_clock(world: &mut World) -> Batch {
    let mut damage = Batch::default();
    set_clocks(world, 30_000).await;
    write_all(world, 1, &keys(100), "early").await;
    set_clocks(world, 0).await;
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
        let mut world = large(with_partitions(1_024), None).await;
        let mut damage = Batch::default();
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
    let mut world = large(with_partitions(1_024), None).await;
    let mut damage = Batch::default();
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
    let mut world = large(with_partitions(16), None).await;
    let mut damage = Batch::default();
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
    let mut world = large(with_partitions(16), None).await;
    let keys = keys(1_000);
    write_all(&world, 1, &keys, "v").await;
    join_slowly(&mut world).await;
    world.within(30, "it is halfway", |it| it.count(4, Space::Records) > 100).await;
    world.stop(4).await;
    let disk = world.take_disk(4);
    let mut damage = Batch::default();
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
async fn dropped_records_that_can_not_be_checked_raise_an_alarm() {
    let mut world = large(with_partitions(1_024), None).await;
    let mut damage = dropped_beside_a_slow_clock(&mut world).await;
    let (key, record) = world.member(1).store.entries(Space::Records).remove(0);
    let unreadable = Bytes::from([&key[..], b"x"].concat());
    damage.put(Space::Records, key, record.clone());
    damage.put(Space::Records, unreadable.clone(), record);
    world.crash(1);
    let disk = world.take_disk(1);
    disk.commit(damage, Syncing::Always).await.unwrap();
    disk.make_unreadable(Some((Space::Records, starling_storage::KeyRange::only(unreadable))));
    world.put_disk(1, disk);
    world.doubts.insert(1, vec![all_of(Space::Records)]);
    world.start(&[1]).await;
    let node = &world.member(1).node;
    assert!(node.runtime.metrics.alarms("lost-deletions") > 0 && !node.has_settled_doubts());
}

#[tokio::test(start_paused = true)]
async fn a_start_fails_instead_of_rebuilding_digests_of_records_that_it_can_not_check() {
    let mut world = large(with_partitions(16), None).await;
    world.crash(1);
    let disk = world.take_disk(1);
    let (key, _) = disk.entries(Space::Records).remove(0);
    disk.make_unreadable(Some((Space::Records, starling_storage::KeyRange::only(key))));
    world.put_disk(1, disk);
    world.doubts.insert(1, vec![all_of(Space::Records), all_of(Space::Deletes)]);
    assert!(world.try_start(&[1]).await[0].is_err());
    assert!(!world.serves(1));
}

/// Leaves node 4 with a hint for node 3, which is down. Returns a batch that brings the hint back.
async fn hinted(world: &mut World, key: &KeyPath, value: &'static str) -> Batch {
    world.crash(3);
    world.settle().await;
    world.put(1, key, value).sloppy().level(Level::All).ok().await;
    let (stored_at, hint) = world.member(4).store.entries(Space::Hints).remove(0);
    let mut back = Batch::default();
    back.put(Space::Hints, stored_at, hint);
    back
}

async fn deliver_hints(world: &mut World) {
    world.start(&[3]).await;
    world.within(30, "the hint is delivered", |it| it.count(4, Space::Hints) == 0).await;
    world.settle().await;
}

async fn damage_hints(world: &mut World, damage: Batch) {
    world.stop(4).await;
    let disk = world.take_disk(4);
    disk.commit(damage, Syncing::Always).await.unwrap();
    world.put_disk(4, disk);
    world.doubts.insert(4, vec![all_of(Space::Hints)]);
    world.start(&[4]).await;
}

async fn alarms(world: &World) -> Vec<String> {
    sleep(Duration::from_secs(2)).await;
    world.member(4).node.overview.own_status().unwrap().alarms
}

#[tokio::test(start_paused = true)]
async fn a_delivered_hint_that_is_back_revives_no_dropped_or_purged_key() {
    for is_dropped in [true, false] {
        assert_finds(&[PlantedBug::ReturnedHintsKept], async |bug| {
            let mut world = World::new(4).configure(|it| it.gc_grace = Duration::from_secs(60));
            world.bug = bug;
            let mut world = world.started().await;
            let key = key_outside_of(&world, 4).await;
            let back = hinted(&mut world, &key, "old").await;
            deliver_hints(&mut world).await;
            match is_dropped {
                true => drop(world.member(1).node.drop_bucket(bucket()).await.unwrap()),
                false => drop(world.delete(1, &key).level(Level::All).ok().await),
            }
            let is_gone = |it: &World| (1..=3).all(|i| it.stored(i, &key).is_none());
            world.within(1_200, "the key is gone", is_gone).await;
            damage_hints(&mut world, back).await;
            sleep(Duration::from_secs(30)).await;
            assert_eq!(alarms(&world).await, ["lost-hints"]);
            is_gone(&world)
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_damaged_file_costs_no_hint_that_was_stored_after_a_drop_and_a_purge() {
    let world = World::new(4).configure(|it| it.gc_grace = Duration::from_secs(60));
    let mut world = world.started().await;
    let key = key_outside_of(&world, 4).await;
    world.put(1, &key, "dropped").level(Level::All).ok().await;
    world.member(1).node.drop_bucket(bucket()).await.unwrap();
    world.put(1, &key, "purged").level(Level::All).ok().await;
    world.delete(1, &key).level(Level::All).ok().await;
    world.within(1_200, "it is purged", |it| (1..=3).all(|i| it.stored(i, &key).is_none())).await;
    hinted(&mut world, &key, "new").await;
    damage_hints(&mut world, Batch::default()).await;
    assert_eq!(world.count(4, Space::Hints), 1);
    assert_eq!(alarms(&world).await, ["lost-hints"]);
}

#[tokio::test(start_paused = true)]
async fn a_hint_that_is_back_on_a_disk_that_has_missed_a_purge_raises_an_alarm() {
    let world = World::new(4).configure(|it| it.gc_grace = Duration::from_secs(60));
    let mut world = world.started().await;
    let key = key_outside_of(&world, 4).await;
    let back = hinted(&mut world, &key, "old").await;
    let copy = world.member(4).store.crash();
    deliver_hints(&mut world).await;
    world.delete(1, &key).level(Level::All).ok().await;
    world.within(1_200, "it is purged", |it| (1..=3).all(|i| it.stored(i, &key).is_none())).await;
    world.stop(4).await;
    drop(world.take_disk(4));
    world.put_disk(4, copy);
    world.start(&[4]).await;
    assert_eq!(world.count(4, Space::Hints), 0);
    assert_eq!(world.member(4).node.acknowledge_alarms(), ["lost-hints"]);
    damage_hints(&mut world, back).await;
    assert_eq!(alarms(&world).await, ["lost-deletions", "lost-hints"]);
}

#[tokio::test(start_paused = true)]
async fn a_hint_of_an_older_release_in_a_damaged_file_raises_an_alarm_until_it_is_acknowledged() {
    let mut world = World::new(4).started().await;
    let key = key_outside_of(&world, 4).await;
    hinted(&mut world, &key, "v").await;
    let (stored_at, hint) = world.member(4).store.entries(Space::Hints).remove(0);
    let mut older = Batch::default();
    older.put(Space::Hints, stored_at, crate::Hint::decode(&hint).unwrap().encode());
    damage_hints(&mut world, older).await;
    assert_eq!(world.count(4, Space::Hints), 1);
    assert_eq!(alarms(&world).await, ["lost-deletions", "lost-hints"]);
    world.crash(4);
    world.start(&[4]).await;
    assert_eq!(world.member(4).node.acknowledge_alarms(), ["lost-deletions", "lost-hints"]);
    world.stop(4).await;
    world.start(&[4]).await;
    assert!(alarms(&world).await.is_empty());
}
