//! Buckets with key groups: keys with the same prefix share a partition.

use std::collections::BTreeSet;
use std::time::Duration;

use super::lists::{all_of, listed, page};
use super::topology::{assert_converged, join, write_all};
use super::world::{World, address, path, values_of};
use crate::operation::{BucketChange, List, ListError, Service, TopologyError};
use starling_protocol::cluster::groups::closed;
use starling_storage::Space;
use starling_types::{Bucket, KeyPath, Order, PartitionCount, Separator, Ttl};

const GRACE: Duration = Duration::from_secs(120);

async fn group_by(
    world: &World,
    through: usize,
    separator: Option<&str>,
) -> Result<Option<String>, TopologyError> {
    let separator = separator.map(|text| Separator::new(text).expect("valid"));
    group(world, through, "log", separator).await
}

async fn group(
    world: &World,
    through: usize,
    bucket: &str,
    separator: Option<Separator>,
) -> Result<Option<String>, TopologyError> {
    let change = BucketChange { group_by: Some(separator), ..BucketChange::default() };
    let bucket = Bucket::new(bucket).expect("valid");
    let node = &world.member(through).node;
    node.change_bucket(bucket, Some(change)).await.map(|(view, _)| view.group_by)
}

pub(super) async fn grouped(size: usize) -> World {
    let world = World::new(size).configure(|settings| settings.gc_grace = GRACE).started().await;
    world.settle().await;
    assert_eq!(group_by(&world, 2, Some("/")).await.expect("it is empty"), Some("/".into()));
    world
}

/// `each` keys under each of four prefixes, and as many without a prefix.
fn keys(each: usize) -> Vec<KeyPath> {
    let groups = ["ada/", "bob/", "a/", "ada/x/", ""];
    let of = |group: &str| (0..each).map(|i| path("log", &format!("{group}{i:03}"))).collect();
    groups.iter().flat_map(|group| -> Vec<KeyPath> { of(group) }).collect()
}

pub(super) fn of_group(prefix: &str, limit: usize, order: Order) -> List {
    let mut list = all_of("log", limit);
    list.selection.prefix = prefix.to_owned().into();
    list.selection.order = order;
    list
}

#[tokio::test(start_paused = true)]
async fn a_key_group_shares_a_partition_and_is_listed_in_order_both_ways() {
    let world = grouped(4).await;
    let keys = keys(30);
    write_all(&world, 1, &keys, "v").await;
    let vnodes = |prefix: &str| -> BTreeSet<_> {
        let of = keys.iter().filter(|key| key.key.as_bytes().starts_with(prefix.as_bytes()));
        of.map(|key| world.state(1).vnode_of(key)).collect()
    };
    assert_eq!((vnodes("ada/").len(), vnodes("bob/").len()), (1, 1));
    assert!(vnodes("0").len() > 3, "keys without a group are spread");
    world.delete(2, &path("log", "ada/007")).ok().await;

    let expected: Vec<String> = (10..20).map(|i| format!("ada/{i:03}")).collect();
    for (order, limit) in [(Order::Ascending, 3), (Order::Descending, 3), (Order::Descending, 100)]
    {
        let mut list = of_group("ada/", limit, order);
        list.selection.start = "ada/010".into();
        list.selection.end = Some("ada/020".into());
        let mut found = listed(&world, &[1, 2, 3, 4], list).await;
        if order == Order::Descending {
            found.reverse();
        }
        assert_eq!(found, expected, "{order:?} {limit}");
    }
    let first = page(&world, 3, &of_group("ada/00", 100, Order::Ascending)).await.expect("listed");
    assert_eq!((first.keys.len(), first.is_sorted, first.next), (9, true, None));
    assert_eq!(listed(&world, &[1], of_group("ada/", 7, Order::Ascending)).await.len(), 59);
    let unsorted = page(&world, 1, &of_group("ada", 100, Order::Descending)).await;
    assert!(matches!(unsorted, Err(ListError::Unsorted)));
    let all = listed(&world, &[2], all_of("log", 1_000)).await;
    assert_eq!((all.len(), BTreeSet::from_iter(all).len()), (149, 149));
    world.assert_trees_are_right().await;
}

#[tokio::test(start_paused = true)]
async fn a_key_group_is_listed_exactly_once_during_a_transition() {
    let mut world = grouped(3).await;
    let keys = keys(20);
    write_all(&world, 1, &keys, "v").await;
    world.start_candidate(4, false).await;
    world.settle().await;
    world.change(1, join(4)).await.expect("it fits");
    let refused = group_by(&world, 1, None).await;
    assert!(matches!(refused, Err(TopologyError::NotEmpty(_))), "{refused:?}");
    let expected: Vec<String> = (0..20).map(|i| format!("bob/{i:03}")).collect();
    while world.state(1).transition.is_some() {
        let found = listed(&world, &[1, 2, 3], of_group("bob/", 3, Order::Ascending)).await;
        assert_eq!(found, expected);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    world.settled(60).await;
    world.settle().await;
    assert_converged(&world, &keys, 3);
    world.assert_trees_are_right().await;
}

/// During the transition, nodes hold a partition in two tables. With this many keys, a replica returns only a part of
/// them at a time.
#[tokio::test(start_paused = true)]
async fn a_large_key_group_is_listed_while_its_bucket_changes_its_n() {
    let world = grouped(5).await;
    let keys: Vec<KeyPath> = (0..200).map(|i| path("log", &format!("ada/{i:03}"))).collect();
    write_all(&world, 1, &keys, "v").await;
    let change = BucketChange { n: Some(5), ..BucketChange::default() };
    let node = &world.member(1).node;
    node.change_bucket(path("log", "ada/").bucket, Some(change)).await.expect("it fits");
    let mut lists = 0;
    while world.state(1).transition.is_some() {
        let found = listed(&world, &[1, 2, 3, 4, 5], of_group("ada/", 100, Order::Ascending)).await;
        assert_eq!(found.len(), 200);
        lists += 1;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(lists > 3, "{lists}");
}

#[tokio::test(start_paused = true)]
async fn group_by_cannot_change_until_the_last_deleted_key_is_purged() {
    let world = grouped(3).await;
    let key = path("log", "ada/1");
    world.put(1, &key, "v").ok().await;
    let why = |refused: Result<_, TopologyError>| match refused {
        Err(TopologyError::NotEmpty(why)) => why,
        other => panic!("{other:?}"),
    };
    let epoch = world.state(1).epoch;
    for other in [None, Some("//")] {
        assert!(
            why(group_by(&world, 2, other).await).contains("until all of its keys are deleted")
        );
    }
    assert_eq!(world.state(1).epoch, epoch, "nothing had to be closed for that");
    assert_eq!(group_by(&world, 2, Some("/")).await.expect("as it is"), Some("/".into()));
    let bucket = Bucket::new("log").expect("valid");
    let node = &world.member(3).node;
    let rest = node.change_bucket(bucket.clone(), Some(BucketChange::default())).await;
    assert_eq!(rest.expect("it says nothing of groups").0.group_by, Some("/".into()));
    assert!(matches!(
        node.change_bucket(bucket.clone(), None).await,
        Err(TopologyError::NotEmpty(_))
    ));

    world.delete(3, &key).ok().await;
    assert!(why(group_by(&world, 1, None).await).contains("until its deleted keys are purged"));
    let is_purged = |world: &World| (1..=3).all(|i| world.count(i, Space::Records) == 0);
    world.within(20 * GRACE.as_secs(), "it is purged", is_purged).await;
    assert_eq!(node.change_bucket(bucket, None).await.expect("it is empty").0.group_by, None);
    world.put(1, &key, "again").ok().await;
    assert_eq!(world.values(2, &key).await, ["again"]);
}

#[tokio::test(start_paused = true)]
async fn writes_wait_while_group_by_changes_and_are_found_afterwards() {
    let world = World::new(3).started().await;
    world.settle().await;
    // Setting `group_by` is refused if it finds one of the concurrent writes. No write may be lost in either case.
    for round in 0..20_u64 {
        let keys: Vec<KeyPath> =
            (0..10).map(|i| path(&format!("log{round}"), &format!("ada/{i}"))).collect();
        let bucket = keys[0].bucket.clone();
        let separator = Some(Separator::new("/").expect("valid"));
        let change = BucketChange { group_by: Some(separator), ..BucketChange::default() };
        let node = &world.member(1).node;
        let writing = async {
            tokio::time::sleep(Duration::from_millis(2 * round)).await;
            futures_util::future::join_all(keys.iter().map(|key| world.put(2, key, "v").ok())).await
        };
        let (changed, _) = tokio::join!(node.change_bucket(bucket, Some(change)), writing);
        assert!(matches!(changed, Ok(_) | Err(TopologyError::NotEmpty(_))), "{changed:?}");
        for key in &keys {
            assert_eq!(values_of(&world.get(3, key).await), ["v"], "{round} {key:?}");
        }
    }
    assert!((1..=3).all(|i| world.state(i).features.closed().next().is_none()));
}

#[tokio::test(start_paused = true)]
async fn a_bucket_reopens_if_a_node_does_not_confirm_a_change_of_group_by() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    world.crash(3);
    let refused = group_by(&world, 1, Some("/")).await;
    assert!(matches!(refused, Err(TopologyError::Silent(_))), "{refused:?}");
    world.put(1, &path("log", "ada/1"), "v").ok().await;
    // A node that dies in the middle of the change leaves the bucket closed.
    world.start(&[3]).await;
    world.settle().await;
    let register = world.member(3).node.cluster.register.clone();
    let bucket = Bucket::new("other").expect("valid");
    register.propose(|state| closed(state, &bucket)).await.expect("it was open");
    let key = path("other", "k");
    let late = world.put(2, &key, "v").within(Duration::from_secs(60));
    late.ok().await;
    assert_eq!(world.values(1, &key).await, ["v"]);
}

#[tokio::test(start_paused = true)]
async fn group_by_can_be_set_on_several_buckets_at_once() {
    let world = World::new(3).started().await;
    world.settle().await;
    let slash = || Separator::new("/").ok();
    // Four instances of a program declare the same buckets when they start, through different nodes.
    let declared = (0..4).flat_map(|i| ["a", "b", "c"].map(|bucket| (1 + i % 3, bucket)));
    let declared = declared.map(|(through, bucket)| group(&world, through, bucket, slash()));
    for outcome in futures_util::future::join_all(declared).await {
        assert_eq!(outcome.expect("it only has to wait"), Some("/".into()));
    }
    // Several clients update different buckets at the same time.
    let changed = (0..24).map(|i| {
        let node = &world.member(1 + i % 3).node;
        let change = BucketChange { ttl: "1h".parse::<Ttl>().ok(), ..BucketChange::default() };
        node.change_bucket(Bucket::new(&format!("e{i}")).expect("valid"), Some(change))
    });
    for outcome in futures_util::future::join_all(changed).await {
        outcome.expect("all nodes are up");
    }
    // Update buckets in quick succession, through nodes that have not yet seen the previous update.
    for i in 0..12 {
        let outcome = group(&world, 1 + i % 3, &format!("d{i}"), slash()).await;
        assert_eq!(outcome.expect("it only has to wait"), Some("/".into()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_in_another_epoch_is_not_taken_for_silent() {
    // With the quick disk, a node adopts two states during one call. With the slow one, it lags behind for seconds.
    for (slow, commit_ms, buckets) in [(3, 30, 10), (1, 1_200, 7)] {
        let world = World::new(3).started().await;
        world.settle().await;
        for (from, to) in [(1, 2), (2, 1), (1, 3), (3, 1), (2, 3), (3, 2)] {
            let delays = Duration::ZERO..=Duration::from_millis(80);
            world.network.delay(&address(from), &address(to), delays);
        }
        world.member(slow).store.delay_commits(Duration::from_millis(commit_ms));
        for bucket in (0..buckets).map(|i| format!("b{i}")) {
            let declare = |i: usize| group(&world, 1 + i % 3, &bucket, Separator::new("/").ok());
            for outcome in futures_util::future::join_all((0..6).map(declare)).await {
                assert_eq!(outcome.expect("all nodes are up"), Some("/".into()));
            }
        }
    }
}

/// The deleted keys come first in their partition, and fill more than one page.
#[tokio::test(start_paused = true)]
async fn a_value_after_many_deleted_keys_prevents_changing_group_by() {
    let world = World::new(1)
        .configure(|settings| settings.partitions = PartitionCount::new(1).expect("a power of two"))
        .started()
        .await;
    for i in 0..5_000 {
        world.delete(1, &path("log", &format!("a{i}"))).seen_nothing().ok().await;
    }
    world.put(1, &path("log", "b"), "v").ok().await;
    let refused = group_by(&world, 1, Some("/")).await;
    let Err(TopologyError::NotEmpty(why)) = refused else { panic!("{refused:?}") };
    assert!(why.contains("until all of its keys are deleted"), "{why}");
}
