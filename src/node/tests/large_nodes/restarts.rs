//! Long copies go on after a restart.

use bytes::Bytes;

use super::*;
use crate::operation::BucketPatch;
use starling_peer::messages::Reply;
use starling_storage::schema::CopyKeys;

#[tokio::test(start_paused = true)]
async fn a_bulk_copy_goes_on_within_its_vnode_after_a_restart() {
    let mut world = large(with_partitions(16), None).await;
    let keys = keys(1_000);
    write_all(&world, 1, &keys, "v").await;
    join_slowly(&mut world).await;
    let cursors = |world: &World| {
        let all = world.member(4).node.transfer.incoming.all();
        all.filter_map(|(vnode, taken)| Some((vnode, taken.copied_to?.1))).collect::<Vec<_>>()
    };
    world.within(30, "it is halfway", |it| it.count(4, Space::Records) > 30).await;
    let before = cursors(&world);
    world.stop(4).await;
    world.start(&[4]).await;
    assert!(!before.is_empty());
    for _ in 0..20 {
        let taken = &world.member(4).node.transfer.incoming;
        for (vnode, key) in &before {
            let now = taken.get(*vnode, world.state(4).transition_id().unwrap());
            assert!(now.has_bulk || now.copied_to.is_some_and(|(_, now)| now >= *key));
        }
        sleep(Duration::from_millis(25)).await;
    }
    world.settled(120).await;
    assert_converged(&world, &keys, 3);
}

#[tokio::test(start_paused = true)]
async fn the_copy_of_an_exact_bucket_goes_on_after_a_restart_or_an_outage_and_shows_its_progress() {
    let mut world = World::new(3).configure(|it| it.replication_factor = 4.try_into().unwrap());
    world.acts_large = true;
    let mut world = world.started().await;
    let patch = BucketPatch { exact: Some(Some(true)), ..BucketPatch::default() };
    world.member(1).node.patch_bucket(bucket(), patch).await.unwrap();
    world.settle().await;
    write_all(&world, 1, &keys(200), "v").await;
    join_slowly(&mut world).await;
    let is_shown = |world: &World| {
        let tasks = world.member(4).node.runtime.reports.view();
        tasks.iter().filter_map(|it| it.detail.as_ref()).any(|it| it.ends_with("s to go"))
    };
    world.within(60, "it shows its progress", |it| it.count(4, Space::Exact) > 300).await;
    assert!(is_shown(&world));
    world.stop(4).await;
    world.start(&[4]).await;
    for step in 0..300 {
        match step {
            10 => world.network.isolate(&address(4)),
            170 => world.network.heal_all(),
            _ => {}
        }
        assert!(world.count(4, Space::Exact) > 300);
        sleep(Duration::from_millis(50)).await;
    }
    world.settled(120).await;
    assert_eq!(world.values(4, &keys(1)[0]).await, ["v"]);
}

#[tokio::test(start_paused = true)]
async fn a_bulk_copy_of_records_that_are_merged_stores_its_cursor_too() {
    let world = with_partitions(16).configure(|settings| {
        settings.replication_factor = 4.try_into().unwrap();
        settings.max_in_flight_bytes = 4 << 20;
    });
    let mut world = world.started().await;
    keys_of_one_leaf(&world, 0).await;
    // One small record waits for a file, and the large ones behind it are merged.
    world.put(1, &path("b", "g/"), "v").level(Level::All).ok().await;
    let large: Vec<KeyPath> = (0..100).map(|i| path("b", &format!("g/{i:02}"))).collect();
    write_all(&world, 1, &large, &"v".repeat(40_000)).await;
    join_slowly(&mut world).await;
    while world.count(4, Space::Records) < 60 {
        sleep(Duration::from_millis(10)).await;
    }
    let mut incoming = world.member(4).node.transfer.incoming.all();
    assert!(incoming.any(|(_, taken)| taken.copied_to.is_some()));
}

/// Lets node 1 lose a vnode with 100 keys, and waits until it has half of them again.
async fn halfway_mended(bug: Option<PlantedBug>) -> (World, VnodeId, Vec<KeyPath>) {
    let mut world =
        with_partitions(16).configure(|it| it.repair.interval = Duration::from_hours(1));
    world.bug = bug;
    world.acts_large = true;
    let world = world.started().await;
    let vnode = vnodes(&world, 1)[0];
    let mut keys = keys(2_000);
    keys.retain(|key| world.state(1).vnode_of(key) == vnode);
    keys.sort_by_key(KeyPath::to_bytes);
    write_all(&world, 1, &keys, "v").await;
    world.settle().await;
    let slow = Duration::from_millis(200);
    (2..=3).for_each(|i| world.network.delay(&address(1), &address(i), slow..=slow));
    lose_records(&world, vnode).await;
    world.member(1).node.replica.mark_incomplete(vnode).await.unwrap();
    world.within(60, "half is back", |it| it.count(1, Space::Records) > keys.len() / 2).await;
    (world, vnode, keys)
}

/// Deletes node 1's records of a vnode. Their digests stay, so anti-entropy does not bring them back.
async fn lose_records(world: &World, vnode: VnodeId) {
    let mut batch = Batch::default();
    batch.delete_prefix(Space::Records, vnode_range(vnode).start);
    world.member(1).store.commit(batch, Syncing::Always).await.unwrap();
}

async fn until_mended(world: &World, vnode: VnodeId) {
    let is_whole = |it: &World| !it.member(1).node.replica.vnodes.is_incomplete(vnode);
    world.within(120, "the vnode is complete", is_whole).await;
}

#[tokio::test(start_paused = true)]
async fn the_repair_of_an_incomplete_vnode_goes_on_after_a_crash() {
    let (mut world, vnode, keys) = halfway_mended(None).await;
    let shown = details(&world, "mending");
    assert!(shown[0].contains(" fetched)") && !shown[0].contains(" 0 fetched)"), "{shown:?}");
    world.member(1).store.sync().await.unwrap();
    world.crash(1);
    let change = BucketChange { r: Some(Level::One), ..BucketChange::default() };
    world.member(2).node.change_bucket(Bucket::new("other").unwrap(), Some(change)).await.unwrap();
    let sent = requests(&world);
    world.start(&[1]).await;
    until_mended(&world, vnode).await;
    let after = |(_, sent): &(Instant, Envelope)| match &sent.request {
        Request::PageOfOtherRecords { after, .. } => Some(after.clone()),
        _ => None,
    };
    let first = sent.lock().iter().find_map(after).unwrap().expect("it does not begin again");
    assert!(first.to_bytes() > keys[keys.len() / 3].to_bytes());
    assert_eq!(world.count(1, Space::Records), keys.len());
}

#[tokio::test(start_paused = true)]
async fn another_loss_begins_the_repair_of_a_vnode_again() {
    assert_finds(&[PlantedBug::OldRefillKept], async |bug| {
        let mut are_back = true;
        for restarts in [false, true] {
            let (mut world, vnode, keys) = halfway_mended(bug).await;
            // Only one replica is read, so that the second one does not make up for the first.
            world.network.isolate(&address(3));
            lose_records(&world, vnode).await;
            world.member(1).node.replica.mark_incomplete(vnode).await.unwrap();
            if restarts {
                world.crash(1);
                world.start(&[1]).await;
            }
            sleep(Duration::from_secs(60)).await;
            are_back &= world.count(1, Space::Records) == keys.len();
        }
        are_back
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_incomplete_vnode_fetches_only_the_records_that_are_missing_or_outdated() {
    assert_finds(&[PlantedBug::OnlyKeysCompared], async |bug| {
        let (world, vnode, keys) = halfway_mended(bug).await;
        until_mended(&world, vnode).await;
        let node = &world.member(1).node;
        let store = &world.member(1).store;
        let old = store.entries(Space::Records);
        let mut damage = Batch::default();
        world.put(1, &keys[40], "new").level(Level::All).ok().await;
        let whole = store.entries(Space::Records);
        // The digests stay as they are, so they vouch for these records.
        damage.put(Space::Records, old[40].0.clone(), old[40].1.clone());
        for lost in [0, 70, old.len() - 1] {
            damage.delete(Space::Records, old[lost].0.clone());
        }
        store.commit(damage, Syncing::Always).await.unwrap();
        let fetched = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&fetched);
        world.network.set_witness(Arc::new(move |_, _, happening, message| {
            if let Ok(Ok(Answer::Page(page))) = decode::<Reply>(message, Release::THIS.messages)
                && happening == Happening::Answered
            {
                counter.fetch_add(page.records.len(), Ordering::Relaxed);
            }
        }));
        node.replica.mark_incomplete(vnode).await.unwrap();
        until_mended(&world, vnode).await;
        let is_whole = store.entries(Space::Records) == whole;
        assert!(!is_whole || fetched.load(Ordering::Relaxed) == 4, "{fetched:?}");
        is_whole
    })
    .await;
}

/// The rows of a node's exact buckets, without the number of their copy.
fn exact_rows(world: &World, i: usize) -> Vec<(Bytes, Bytes)> {
    let rows = world.member(i).store.entries(Space::Exact);
    rows.into_iter().map(|(key, row)| (CopyKeys::rest_of(&key), row)).collect()
}

/// Node 3 has an outdated state of an exact bucket, and has copied about two thirds of the present one.
async fn halfway_copied(bug: Option<PlantedBug>) -> World {
    let mut world = World::new(3);
    world.bug = bug;
    world.acts_large = true;
    let mut world = world.started().await;
    let patch = BucketPatch { exact: Some(Some(true)), ..BucketPatch::default() };
    world.member(1).node.patch_bucket(bucket(), patch).await.unwrap();
    world.settle().await;
    write_all(&world, 1, &keys(1), "v").await;
    world.stop(3).await;
    world.settle().await;
    for key in keys(200) {
        world.put(1, &key, "v").ok().await;
    }
    let slow = Duration::from_millis(50);
    (1..=2).for_each(|i| world.network.delay(&address(3), &address(i), slow..=slow));
    world.start(&[3]).await;
    world.within(60, "it is halfway", |it| it.count(3, Space::Exact) > 500).await;
    world
}

/// Whether node 3 gets the rows of node 1. It must never discard those that it has.
async fn ends_with_equal_rows(world: &World) -> bool {
    for _ in 0..600 {
        assert!(world.count(3, Space::Exact) > 400);
        sleep(Duration::from_millis(100)).await;
    }
    exact_rows(world, 3) == exact_rows(world, 1)
}

#[tokio::test(start_paused = true)]
async fn a_member_with_an_outdated_state_goes_on_with_its_copy_after_a_restart() {
    let mut world = halfway_copied(None).await;
    world.stop(3).await;
    world.start(&[3]).await;
    assert!(ends_with_equal_rows(&world).await);
}

#[tokio::test(start_paused = true)]
async fn the_copy_of_an_exact_bucket_goes_on_after_its_source_has_restarted() {
    assert_finds(&[PlantedBug::StaleRowsKept], async |bug| {
        let mut world = halfway_copied(bug).await;
        world.network.isolate(&address(3));
        for i in [1, 2] {
            world.stop(i).await;
            world.start(&[i]).await;
        }
        world.settle().await;
        for (i, key) in keys(220).iter().enumerate().filter(|(i, _)| i % 7 == 0) {
            match i % 2 {
                0 => world.put(1, key, "new").ok().await,
                _ => world.delete(1, key).ok().await,
            };
        }
        world.network.rejoin(&address(3));
        ends_with_equal_rows(&world).await
    })
    .await;
}
