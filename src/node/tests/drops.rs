//! Dropped and declared buckets. Each rule's scenario also runs with the planted bugs that it has to detect.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::lists::{all_of, page};
use super::new_clusters::{launch_copies, named, wait_until_merged};
use super::topology::{join, three_and_a_candidate, write_all};
use super::world::{World, address, assert_finds, id, keys, path, values_of};
use crate::layout::Place;
use crate::operation::{
    BucketChange, BucketPatch, ChangeRequest, ClusterPatch, ListError, OperationError, Service,
    TopologyError,
};
use crate::view::BucketView;
use crate::{PlantedBug, StartError};
use starling_peer::messages::Carried;
use starling_protocol::causality::Intent;
use starling_protocol::cluster::drops::{begun, confirmed};
use starling_storage::Space;
use starling_types::{BackupId, Bucket, Level, PurgeNumber};

const HOLD: BackupId = BackupId::new(1);

fn bucket() -> Bucket {
    Bucket::new("b").expect("valid")
}

async fn started(world: World, bug: Option<PlantedBug>) -> World {
    let mut world = world;
    world.bug = bug;
    let world = world.started().await;
    world.settle().await;
    world
}

async fn ask_to_drop(world: &World) -> Result<BucketView, TopologyError> {
    world.member(1).node.drop_bucket(bucket()).await
}

fn is_dropping(world: &World) -> bool {
    world.state(1).features.is_dropping(&bucket())
}

async fn drop_bucket(world: &World) {
    ask_to_drop(world).await.expect("it begins");
    world.within(300, "the drop ends", |world| !is_dropping(world)).await;
}

async fn patch(world: &World, patch: BucketPatch) -> Result<BucketView, TopologyError> {
    Ok(world.member(2).node.patch_bucket(bucket(), patch).await?.0)
}

fn exact() -> BucketPatch {
    BucketPatch { exact: Some(Some(true)), ..BucketPatch::default() }
}

/// Whether these nodes still hold nothing after all repairs.
async fn stay_empty(world: &World, nodes: &[usize]) -> bool {
    sleep(Duration::from_secs(130)).await;
    let spaces = [Space::Records, Space::Hints, Space::Trees, Space::Deletes, Space::Exact];
    nodes.iter().all(|i| spaces.iter().all(|space| world.count(*i, *space) == 0))
}

#[tokio::test(start_paused = true)]
async fn a_dropped_name_can_be_reused_with_any_properties_and_other_buckets_stay() {
    let world = started(World::new(4), None).await;
    let own = BucketPatch { n: Some(Some(2)), ttl: Some("1h".parse().ok()), ..<_>::default() };
    patch(&world, BucketPatch { changes: Some(Some(true)), declared: Some(Some(true)), ..own })
        .await
        .expect("it moves");
    world.settled(60).await;
    write_all(&world, 1, &keys(40), "old").await;
    world.delete(1, &keys(1)[0]).ok().await;
    world.put(1, &path("b2", "k"), "other").ok().await;
    let refused = patch(&world, exact()).await.expect_err("it has keys").to_string();
    assert!(refused.contains("starling bucket drop b"), "{refused}");
    drop_bucket(&world).await;
    assert!(world.member(1).node.buckets().expect("it serves").is_empty());
    assert_eq!(world.values(3, &path("b2", "k")).await, ["other"]);
    assert_eq!((1..=4).map(|i| world.count(i, Space::Records)).sum::<usize>(), 3);
    world.assert_trees_are_right().await;
    let view = patch(&world, exact()).await.expect("it is empty");
    assert_eq!(
        (view.exact, view.n, view.ttl, view.changes, view.declared),
        (true, 3, None, false, false)
    );
}

#[tokio::test(start_paused = true)]
async fn a_dropped_exact_bucket_loses_its_receipts_but_reuses_no_revision() {
    let world = started(World::new(3), None).await;
    let high = 1 << 52;
    patch(&world, BucketPatch { min_revision: Some(high), ..exact() }).await.expect("it is empty");
    let put = async || {
        let mut put = world.put(1, &path("b", "k"), "v");
        put.write.intent = Some(Intent { key: 1, request: 1 });
        put.ok().await
    };
    let old = put().await;
    drop_bucket(&world).await;
    assert!(stay_empty(&world, &[1, 2, 3]).await);
    patch(&world, exact()).await.expect("it is empty");
    let new = put().await;
    assert!(!new.is_replay && new.set != old.set);
    assert!(new.revision > old.revision && old.revision > Some(high), "{old:?} {new:?}");
}

#[tokio::test(start_paused = true)]
async fn a_drop_does_not_begin_without_all_nodes_or_during_a_transition() {
    let mut world = three_and_a_candidate(&keys(5)).await;
    world.crash(3);
    let epoch = world.state(1).epoch;
    assert!(matches!(ask_to_drop(&world).await, Err(TopologyError::Silent(_))));
    assert_eq!(
        (world.state(1).epoch, world.values(1, &keys(1)[0]).await),
        (epoch, vec!["v".into()])
    );
    world.change(1, join(4)).await.expect("it begins");
    assert!(matches!(ask_to_drop(&world).await, Err(TopologyError::Running(_))));
}

/// Begins a drop that can't finish for a minute, because a backup pauses removals on node `held`.
async fn begin_with_held_node(world: &World, held: usize) {
    world.member(held).node.begin_hold(HOLD).await.expect("it holds");
    let view = ask_to_drop(world).await.expect("it begins");
    assert!(view.dropping.is_none_or(|it| it.waiting_for == [id(held)]));
}

#[tokio::test(start_paused = true)]
async fn a_bucket_refuses_requests_until_a_failed_node_is_removed() {
    let mut world = started(World::new(4), None).await;
    write_all(&world, 1, &keys(20), "old").await;
    begin_with_held_node(&world, 4).await;
    world.crash(4);
    sleep(Duration::from_secs(100)).await;
    let key = &keys(1)[0];
    let is_refused = |error| matches!(error, Some(OperationError::NotReady(why)) if why.contains("being dropped"));
    assert!(is_refused(world.put(2, key, "new").send().await.err()));
    assert!(is_refused(world.get_at(2, key, Level::One).await.err()));
    for change in [exact(), BucketPatch { sloppy: Some(Some(true)), ..<_>::default() }] {
        let refused = patch(&world, change).await;
        assert!(matches!(refused, Err(TopologyError::NotServing(_))), "{refused:?}");
    }
    let other = world.member(1).node.drop_bucket(Bucket::new("c").expect("valid")).await;
    assert!(matches!(other, Err(TopologyError::NotServing(OperationError::NotReady(_)))));
    let verdict = world.member(2).node.overview().await.expect("it serves").verdict;
    assert!(
        verdict.expect("a verdict").also.contains(&"The drop of bucket b waits for node-4.".into())
    );
    let dead = ChangeRequest { dead: [id(4)].into(), ..ChangeRequest::default() };
    world.change(1, dead).await.expect("it begins");
    world.within(120, "the drop ends", |world| !is_dropping(world)).await;
    assert!(stay_empty(&world, &[1, 2, 3]).await);
}

#[tokio::test(start_paused = true)]
async fn a_slow_node_cannot_restore_records_on_a_node_that_confirmed_the_drop() {
    assert_finds(&[PlantedBug::MergesNotRefused], async |bug| {
        let world = World::new(3).configure(|it| it.repair.interval = Duration::from_secs(10));
        let world = started(world, bug).await;
        write_all(&world, 1, &keys(5), "old").await;
        begin_with_held_node(&world, 3).await;
        world.within(100, "the drop ends", |world| !is_dropping(world)).await;
        stay_empty(&world, &[1, 2, 3]).await
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_drop_waits_for_a_node_that_is_away_and_outlives_the_node_that_began_it() {
    assert_finds(&[PlantedBug::DropReopened, PlantedBug::MajorityDrops], async |bug| {
        let mut world = started(World::new(3), bug).await;
        write_all(&world, 1, &keys(5), "old").await;
        begin_with_held_node(&world, 3).await;
        world.crash(3);
        world.crash(1);
        world.start(&[1]).await;
        sleep(Duration::from_secs(100)).await;
        if !is_dropping(&world) {
            return false;
        }
        world.start(&[3]).await;
        world.within(10, "the drop ends", |world| !is_dropping(world)).await;
        stay_empty(&world, &[1, 2, 3]).await
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_old_context_or_etag_matches_no_new_value() {
    assert_finds(&[PlantedBug::FloorNotRaised], async |bug| {
        let world = started(World::new(3), bug).await;
        let key = path("b", "k");
        let old = world.put(1, &key, "old").ok().await;
        drop_bucket(&world).await;
        let new = world.put(1, &key, "new").ok().await;
        world.put(1, &key, "unaware").context(&old.context).ok().await;
        new.set != old.set && world.values(2, &key).await == ["new", "unaware"]
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_hint_that_a_delivery_has_read_is_not_sent_after_the_drop() {
    assert_finds(&[PlantedBug::HintsDeletedAside, PlantedBug::HintsNotAwaited], async |bug| {
        let world = World::new(4).configure(|it| it.hints.max_bytes_per_second = 20);
        let mut world = started(world, bug).await;
        world.crash(4);
        world.settle().await;
        for key in keys(200) {
            world.put(1, &key, "old").sloppy().level(Level::All).ok().await;
        }
        // While clients are served, hints are delivered in pieces, with a long pause after each.
        let nodes = [1, 2, 3].map(|i| std::sync::Arc::clone(&world.member(i).node));
        let _clients = nodes.each_ref().map(|node| node.runtime.clients.serve());
        world.start(&[4]).await;
        world.settle().await;
        assert!(world.count(1, Space::Hints) > 0);
        drop_bucket(&world).await;
        stay_empty(&world, &[1, 2, 3, 4]).await
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_hint_that_has_waited_through_the_drop_is_refused() {
    assert_finds(&[PlantedBug::HintEpochUnchecked], async |bug| {
        let world = started(World::new(3), bug).await;
        let key = path("b", "k");
        world.put(1, &key, "old").level(Level::All).ok().await;
        let before = world.state(1);
        let record = world.stored(1, &key).expect("it is stored");
        drop_bucket(&world).await;
        let carried = Carried { record: record.to_stored_bytes(), purge: PurgeNumber::default() };
        let place = Place::new(before.vnode_of(&key), key);
        let deadline = Instant::now() + Duration::from_secs(1);
        drop(
            world
                .member(1)
                .node
                .hint_store
                .keep(&before.stamp(), &place, None, carried, deadline)
                .await,
        );
        stay_empty(&world, &[1, 2, 3]).await
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_write_that_the_drop_overtakes_is_not_sent_again() {
    assert_finds(&[PlantedBug::SendsNotAwaited], async |bug| {
        let world = started(World::new(3), bug).await;
        let key = path("b", "k");
        let delay = |delay: Duration| world.network.delay(&address(1), &address(3), delay..=delay);
        delay(Duration::from_secs(3));
        let put = world.put(1, &key, "old").seen_nothing().level(Level::All);
        let dropping = async {
            world.within(1, "it is minted", |world| world.stored(2, &key).is_some()).await;
            delay(Duration::ZERO);
            drop_bucket(&world).await;
        };
        drop(tokio::join!(put.within(Duration::from_secs(20)).send(), dropping));
        stay_empty(&world, &[1, 2, 3]).await
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_restored_disk_removes_the_bucket_before_it_serves() {
    assert_finds(&[PlantedBug::OldCopyKeepsBucket], async |bug| {
        let mut world = started(World::new(3), bug).await;
        let old = path("b", "old");
        let new = path("b", "new");
        world.put(1, &old, "old").level(Level::All).ok().await;
        let copy = world.member(3).store.crash();
        drop_bucket(&world).await;
        world.put(1, &new, "new").level(Level::All).ok().await;
        world.crash(3);
        world.put_disk(3, copy);
        world.start(&[3]).await;
        sleep(Duration::from_secs(130)).await;
        assert!(world.is_everywhere(&new));
        (1..=3).all(|i| world.stored(i, &old).is_none())
    })
    .await;
}

/// Marks drops as finished without carrying them out, as if the nodes had been down during the drops.
async fn finish_drops(world: &World, names: impl Iterator<Item = String> + Clone + Sync) {
    let finished = world.member(1).node.cluster.register.propose(|state| {
        let dropped = names.clone().try_fold(state.clone(), |state, name| {
            confirmed(&begun(&state, &Bucket::new(&name).expect("valid"))?, 0)
        });
        Ok(starling_protocol::cluster::ClusterState { epoch: state.epoch.next(), ..dropped? })
    });
    finished.await.expect("it is decided");
}

#[tokio::test(start_paused = true)]
async fn a_serving_node_that_missed_a_drop_restarts_and_a_very_old_one_needs_a_rebuild() {
    let mut world = started(World::new(1), None).await;
    let other = path("other", "k");
    write_all(&world, 1, &[path("b", "k"), other.clone()], "old").await;
    finish_drops(&world, ["b".to_owned()].into_iter()).await;
    assert!(!world.serves(1) && world.member(1).node.must_end().await.starts_again());
    world.crash(1);
    world.start(&[1]).await;
    assert_eq!(
        (world.count(1, Space::Records), world.values(1, &other).await),
        (1, vec!["old".into()])
    );

    finish_drops(&world, (0..1_001).map(|number| format!("name-{number}"))).await;
    world.crash(1);
    assert!(matches!(world.try_start(&[1]).await[..], [Err(StartError::ForgottenDrops)]));
}

#[tokio::test(start_paused = true)]
async fn a_new_cluster_from_folders_of_different_moments_keeps_only_the_new_keys() {
    let old = started(World::new(3), None).await;
    let before = path("b", "before");
    let after = path("b", "after");
    old.put(1, &before, "v").level(Level::All).ok().await;
    let early = old.member(1).store.crash();
    drop_bucket(&old).await;
    old.put(1, &after, "v").level(Level::All).ok().await;
    let late = [2, 3].map(|i| old.member(i).store.crash());
    let world =
        launch_copies(3, &[(1, &early), (2, &late[0]), (3, &late[1])], &named(&[], false)).await;
    wait_until_merged(&world, &[1, 2, 3]).await;
    assert!(world.is_everywhere(&after) && (1..=3).all(|i| world.stored(i, &before).is_none()));
}

#[tokio::test(start_paused = true)]
async fn only_declared_buckets_take_writes_and_replication_goes_on() {
    let mut world = started(World::new(3), None).await;
    let key = path("b", "k");
    world.crash(3);
    world.put(1, &key, "early").ok().await;
    let only = ClusterPatch { declared_only: Some(true) };
    world.member(1).node.patch_cluster(only).await.expect("it is decided");
    let is_refused = async |world: &World| {
        let put = world.put(2, &key, "v").level(Level::Any).send().await;
        let refusals = [put, world.delete(1, &key).send().await];
        refusals.iter().all(|it| matches!(it, Err(OperationError::Undeclared(_))))
    };
    assert!(is_refused(&world).await);
    world.start(&[3]).await;
    world.within(70, "the hint is delivered", |world| world.is_everywhere(&key)).await;
    assert_eq!(values_of(&world.get(3, &key).await), ["early"]);

    patch(&world, BucketPatch { declared: Some(Some(true)), ..<_>::default() })
        .await
        .expect("declared");
    let put = world.member(1).node.change_bucket(bucket(), Some(BucketChange::default())).await;
    assert!(put.expect("it is changed").0.declared);
    world.put(3, &key, "late").ok().await;
    drop_bucket(&world).await;
    assert!(is_refused(&world).await);
}

#[tokio::test(start_paused = true)]
async fn the_status_knows_the_last_backup_and_limits_that_differ() {
    let mut world = started(World::new(2), None).await;
    world.member(1).node.note_backup().await.expect("it is decided");
    world.stop(2).await;
    world = world.configure(|settings| settings.max_value_bytes = 1_000);
    world.start(&[2]).await;
    sleep(Duration::from_secs(60)).await;
    let view = world.member(2).node.overview().await.expect("it serves");
    assert!(view.last_backup.is_some_and(|last| (60..70).contains(&last.age_seconds)));
    let verdict = view.verdict.expect("a verdict");
    assert!(verdict.sentence.contains("differ in max_value_bytes"), "{verdict:?}");
}

#[tokio::test(start_paused = true)]
async fn a_drop_ends_although_a_link_of_the_first_voter_is_dead() {
    let world = started(World::new(3), None).await;
    write_all(&world, 1, &keys(5), "old").await;
    world.network.cut(&address(1), &address(3));
    world.network.cut(&address(3), &address(1));
    let view = world.member(2).node.drop_bucket(bucket()).await.expect("it begins");
    assert!(view.dropping.is_none_or(|it| it.number == 1));
    let has_ended = |world: &World, i| world.state(i).features.drops().finished() == 1;
    world.within(20, "the drop ends", |world| (1..=3).all(|i| has_ended(world, i))).await;
}

#[tokio::test(start_paused = true)]
async fn a_drop_ends_the_lists_of_its_own_bucket_only() {
    let world = started(World::new(1), None).await;
    for (kind, number) in [(BucketPatch::default(), 2), (exact(), 4)] {
        let node = &world.member(1).node;
        node.patch_bucket(bucket(), kind.clone()).await.expect("set");
        write_all(&world, 1, &keys(5), "v").await;
        let mut list = all_of("b", 1);
        list.cursor = page(&world, 1, &list).await.expect("a page").next;
        world.put(1, &path("other", "k"), "v").ok().await;
        node.drop_bucket(path("other", "k").bucket).await.expect("dropped");
        page(&world, 1, &list).await.expect("the list goes on");

        drop_bucket(&world).await;
        let (view, _) = node.patch_bucket(bucket(), kind).await.expect("set");
        assert_eq!(view.last_drop, Some(number));
        assert!(matches!(page(&world, 1, &list).await, Err(ListError::Cursor(_))));
    }
}
