//! Document buckets on whole nodes: the write path, and its interaction with other features.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::world::{Request, World, address, id, needs_rule, path, values_of};
use crate::PlantedBug;
use crate::operation::{BucketPatch, Service, TopologyError, WriteKind};
use starling_protocol::causality::Intent;
use starling_protocol::document::DocumentError;
use starling_protocol::operation::{Condition, OperationError};
use starling_storage::Space;
use starling_types::{KeyPath, Level, Lifespan};

const HOP: Duration = Duration::from_millis(2);

const PLUS_ONE: &str = r#"{"increment": {"/n": 1}}"#;

pub(super) fn documents() -> BucketPatch {
    BucketPatch { documents: Some(Some(true)), ..BucketPatch::default() }
}

/// Starts nodes with network latency. Also returns a key of a document bucket, and its replicas in order.
async fn started(world: World, size: usize) -> (World, KeyPath, Vec<usize>) {
    let world = world.started().await;
    let key = path("docs", "k");
    world.settle().await;
    world.member(1).node.patch_bucket(key.bucket.clone(), documents()).await.expect("it is empty");
    for (from, to) in (1..=size).flat_map(|from| (1..=size).map(move |to| (from, to))) {
        world.network.delay(&address(from), &address(to), HOP..=HOP);
    }
    let (_, replicas) = world.member(1).node.place_of(&key).expect("it serves");
    let numbers = replicas.iter().filter_map(|it| (1..=size).find(|i| id(*i) == *it)).collect();
    (world, key, numbers)
}

pub(super) fn edit<'a>(world: &'a World, through: usize, key: &KeyPath, json: &str) -> Request<'a> {
    let mut request = world.put(through, key, json);
    request.write.kind = WriteKind::Edit;
    request.write.lifespan = Lifespan::Kept;
    request
}

pub(super) fn named(mut request: Request<'_>, key: u128) -> Request<'_> {
    request.write.intent = Some(Intent { key, request: 1 });
    request
}

#[tokio::test(start_paused = true)]
async fn concurrent_increments_share_few_versions_and_return_distinct_counts() {
    let (world, key, _) = started(World::new(5), 5).await;
    let written = join_all((0..60).map(|i| edit(&world, i % 5 + 1, &key, PLUS_ONE).ok())).await;
    let numbers: BTreeSet<i64> = written.iter().map(|it| it.counters["/n"]).collect();
    assert_eq!(numbers, (1..=60).collect());
    assert!(written.iter().map(|it| it.version).collect::<BTreeSet<_>>().len() <= 8);
    assert_eq!(world.values(2, &key).await, [r#"{"n":60}"#]);
}

#[tokio::test(start_paused = true)]
async fn the_tokens_of_an_edit_cover_no_later_edit_of_its_round() {
    needs_rule(PlantedBug::RoundSharesContext, async |world| {
        let (world, key, _) = started(world, 3).await;
        let mut written = join_all((0..8).map(|_| edit(&world, 1, &key, PLUS_ONE).ok())).await;
        written.sort_by_key(|it| it.counters["/n"]);
        let last = written.pop().expect("there are eight");
        for earlier in written {
            let conditions = earlier.set.map(|set| Condition::SetIsOneOf(vec![set]));
            let by_etag = conditions.map(|it| world.delete(2, &key).only_if(it));
            for delete in
                by_etag.into_iter().chain([world.delete(2, &key).context(&earlier.context)])
            {
                if delete.send().await.is_ok() {
                    return false;
                }
            }
        }
        last.set.is_some() && world.delete(2, &key).context(&last.context).send().await.is_ok()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_context_of_a_repeated_edit_holds_on_no_replica() {
    let (world, key, replicas) = started(World::new(3), 3).await;
    for name in [1, 2] {
        named(edit(&world, replicas[0], &key, PLUS_ONE), name).level(Level::All).ok().await;
    }
    world.network.isolate(&address(replicas[2]));
    world.settle().await;
    let again = named(edit(&world, replicas[0], &key, PLUS_ONE), 1).ok().await;
    let delete = world.delete(replicas[2], &key).context(&again.context).level(Level::One);
    assert!(matches!(delete.send().await, Err(OperationError::PreconditionFailed { .. })));
}

#[tokio::test(start_paused = true)]
async fn edits_that_build_many_objects_share_no_round() {
    let (world, key, _) = started(World::new(3), 3).await;
    let paths = Vec::from_iter((0..100).map(|at| format!(r#""/{at}{}": 0"#, "/a".repeat(30))));
    let deep = format!(r#"{{"set": {{{}}}}}"#, paths.join(","));
    let written = join_all((0..6).map(|_| edit(&world, 1, &key, &deep).ok())).await;
    assert_eq!(written.iter().map(|it| it.version).collect::<BTreeSet<_>>().len(), 6);
}

#[tokio::test(start_paused = true)]
async fn half_a_surrogate_pair_is_stored() {
    let (world, key, _) = started(World::new(3), 3).await;
    let document = r#"{"a":"\ud83d"}"#;
    assert!(world.put(1, &key, document).send().await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn an_edit_of_a_round_fails_alone_and_a_repeated_one_counts_once() {
    let (world, key, replicas) = started(World::new(3), 3).await;
    let wrong = r#"{"add": {"/n": [1]}}"#;
    let edits =
        [(PLUS_ONE, 0), (PLUS_ONE, 1), (wrong, 2), (PLUS_ONE, 1), (PLUS_ONE, 0), (PLUS_ONE, 3)];
    let written = join_all(
        edits.map(|(json, name)| named(edit(&world, replicas[0], &key, json), name).send()),
    )
    .await;
    assert!(matches!(written[2], Err(OperationError::Document(DocumentError::WrongType { .. }))));
    let told = written.iter().flatten().map(|it| (it.counters["/n"], it.is_replay));
    assert_eq!(Vec::from_iter(told), [(1, false), (2, false), (2, true), (1, true), (3, false)]);
    assert_eq!(world.values(2, &key).await, [r#"{"n":3}"#]);
}

#[tokio::test(start_paused = true)]
async fn a_minter_that_was_down_joins_the_states_that_it_missed() {
    for (bug, expected) in
        [(None, r#"{"n":3}"#), (Some(PlantedBug::UnjoinedVersionsReplaced), r#"{"n":2}"#)]
    {
        let mut world = World::new(3).configure(|it| it.hints.max_bytes = 0);
        world.bug = bug;
        let (world, key, replicas) = started(world, 3).await;
        edit(&world, 1, &key, PLUS_ONE).level(Level::All).ok().await;
        world.network.cut(&address(replicas[1]), &address(replicas[0]));
        world.network.cut(&address(replicas[2]), &address(replicas[0]));
        edit(&world, replicas[1], &key, PLUS_ONE).ok().await;
        world.network.heal_all();
        edit(&world, replicas[0], &key, PLUS_ONE).ok().await;
        assert_eq!(world.values(1, &key).await, [expected]);
    }
}

#[tokio::test(start_paused = true)]
async fn increments_on_both_sides_of_a_split_add_up_and_a_duplicate_counts_once() {
    let (world, key, replicas) = started(World::new(3), 3).await;
    world.network.isolate(&address(replicas[0]));
    world.settle().await;
    for (name, side) in [(1, 0), (2, 0), (2, 1), (3, 1)] {
        named(edit(&world, replicas[side], &key, PLUS_ONE), name).level(Level::One).ok().await;
    }
    world.network.heal_all();
    world.within(120, "the replicas agree", |world| world.is_everywhere(&key)).await;
    assert_eq!(world.stored(1, &key).expect("it was written").versions().len(), 2);
    let got = world.get(1, &key).await;
    let head = world.head_at(2, &key, Level::One).await;
    assert_eq!((values_of(&got), got.siblings), (vec![r#"{"n":3}"#.into()], 1));
    assert_eq!(values_of(&head), values_of(&got));
    world.put(3, &key, r#"{"n": 3, "m": 1}"#).context(&got.context).ok().await;
    assert_eq!(world.values(1, &key).await, [r#"{"m":1,"n":3}"#]);
}

#[tokio::test(start_paused = true)]
async fn a_context_is_a_precondition_and_a_replayed_context_covers_no_later_write() {
    let (world, key, _) = started(World::new(3), 3).await;
    let is_refused =
        |it: Result<_, _>| matches!(it, Err(OperationError::PreconditionFailed { .. }));
    let missing = world.get(1, &key).await.context;
    let first = || named(world.put(1, &key, r#"{"n": 1}"#).context(&missing), 1).ok();
    first().await;
    assert!(is_refused(world.put(2, &key, "{}").context(&missing).send().await));
    let unchanged = first().await;
    edit(&world, 2, &key, PLUS_ONE).context(&unchanged.context).ok().await;
    let again = first().await;
    assert!(again.is_replay && again.set.is_none());
    assert!(is_refused(world.put(2, &key, "{}").context(&again.context).send().await));
    let deleted = world.delete(3, &key).ok().await;
    world.put(2, &key, "{}").context(&deleted.context).ok().await;
}

#[tokio::test(start_paused = true)]
async fn a_deleted_document_keeps_its_receipts_beyond_gc_grace() {
    let world = World::new(3).configure(|it| it.gc_grace = Duration::from_secs(600));
    let (world, key, _) = started(world, 3).await;
    named(edit(&world, 1, &key, PLUS_ONE), 1).ok().await;
    world.delete(1, &key).level(Level::All).ok().await;
    let off = BucketPatch { documents: Some(None), ..BucketPatch::default() };
    let refused = world.member(1).node.patch_bucket(key.bucket.clone(), off).await;
    assert!(matches!(refused, Err(TopologyError::NotEmpty(_))), "{refused:?}");
    sleep(Duration::from_hours(1)).await;
    assert!(named(edit(&world, 2, &key, PLUS_ONE), 1).ok().await.is_replay);
    assert_eq!(world.values(3, &key).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_accepts_a_delete_from_its_reserve_but_rejects_edits() {
    let (world, key, _) =
        started(World::new(1).configure(|it| it.storage.min_free_bytes = 128 << 20), 1).await;
    edit(&world, 1, &key, PLUS_ONE).ok().await;
    world.member(1).store.leave_free(Some(100 << 20));
    world.settle().await;
    let refused = edit(&world, 1, &key, PLUS_ONE).send().await;
    assert!(matches!(refused, Err(OperationError::DiskFull { .. })), "{refused:?}");
    world.delete(1, &key).ok().await;
    assert_eq!(world.values(1, &key).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_dropped_bucket_is_ordinary_again_and_nothing_comes_back() {
    let (world, key, _) = started(World::new(3), 3).await;
    edit(&world, 1, &key, PLUS_ONE).ok().await;
    let node = &world.member(2).node;
    assert!(!node.drop_bucket(key.bucket.clone()).await.expect("all are up").documents);
    world.settle().await;
    let refused = edit(&world, 1, &key, PLUS_ONE).send().await;
    assert!(matches!(refused, Err(OperationError::Document(DocumentError::Off(_)))), "{refused:?}");
    assert!((1..=3).all(|i| world.count(i, Space::Records) == 0));
    node.patch_bucket(key.bucket.clone(), documents()).await.expect("it is empty");
    assert_eq!(edit(&world, 3, &key, PLUS_ONE).ok().await.counters["/n"], 1);
}
