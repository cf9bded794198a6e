//! Lists of a bucket's keys.

use std::collections::{BTreeMap, BTreeSet};

use super::topology::{join, three_and_a_candidate, write_all};
use super::world::{World, keys, path, terms};
use crate::operation::{List, ListAnswer, ListError, Selection, Service};
use starling_protocol::causality::{Shown, Version};
use starling_types::{Bucket, KeyPath, Level, Order};

/// A request for all keys of a bucket, in pages of `limit`.
pub(super) fn all_of(bucket: &str, limit: usize) -> List {
    List {
        selection: Selection {
            bucket: Bucket::new(bucket).expect("valid"),
            prefix: <_>::default(),
            start: <_>::default(),
            end: None,
            order: Order::Ascending,
        },
        limit,
        with_values: false,
        is_count: false,
        cursor: None,
        terms: terms(None),
    }
}

pub(super) async fn page(
    world: &World,
    through: usize,
    list: &List,
) -> Result<ListAnswer, ListError> {
    let list = List { terms: terms(list.terms.level), ..list.clone() };
    world.member(through).node.list(list).await
}

/// Collects all pages of a list, sending each request through the next of `nodes`.
pub(super) async fn listed(world: &World, nodes: &[usize], mut list: List) -> Vec<String> {
    let mut found = Vec::new();
    for through in nodes.iter().cycle() {
        let answer = page(world, *through, &list).await.expect("it can be listed");
        assert!(answer.keys.len() <= list.limit);
        found.extend(answer.keys.iter().map(|listed| text(listed.key.as_bytes())));
        list.cursor = answer.next;
        if list.cursor.is_none() {
            break;
        }
    }
    found
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("tests write text")
}

fn names(keys: &[KeyPath]) -> BTreeSet<String> {
    keys.iter().map(|path| text(path.key.as_bytes())).collect()
}

#[tokio::test(start_paused = true)]
async fn each_live_key_is_listed_once_with_any_page_size() {
    let world = World::new(3).started().await;
    let keys = keys(120);
    write_all(&world, 1, &keys, "v").await;
    write_all(&world, 2, &[path("b2", "key-1"), path("a", "key-1")], "v").await;
    for key in &keys[..40] {
        world.delete(3, key).ok().await;
    }
    for limit in [1, 7, 1_000] {
        let found = listed(&world, &[1, 2, 3], all_of("b", limit)).await;
        assert_eq!(found.len(), 80, "{limit}");
        assert_eq!(BTreeSet::from_iter(found), names(&keys[40..]), "{limit}");
    }
    assert_eq!(listed(&world, &[1], all_of("none", 10)).await, Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn prefix_start_and_end_select_keys_and_are_bound_to_the_cursor() {
    let world = World::new(3).started().await;
    write_all(&world, 1, &keys(30), "v").await;
    let choose = |prefix: &'static str, start: &'static str, end: Option<&'static str>| {
        let mut list = all_of("b", 3);
        list.selection.prefix = prefix.into();
        list.selection.start = start.into();
        list.selection.end = end.map(Into::into);
        list
    };
    for (prefix, start, end, expected) in [
        ("key-2", "", None, 11),
        ("key-2", "key-21", Some("key-24"), 3),
        ("", "key-8", None, 2),
        ("", "", Some("key-1"), 1),
        ("key-2", "key-3", None, 0),
        ("nothing", "", None, 0),
    ] {
        let found = listed(&world, &[1, 2], choose(prefix, start, end)).await;
        assert_eq!(found.len(), expected, "{prefix} {start} {end:?}: {found:?}");
        let is_right = |key: &String| {
            key.starts_with(prefix) && key.as_str() >= start && end.is_none_or(|end| &key[..] < end)
        };
        assert!(found.iter().all(is_right), "{found:?}");
    }
    let first = page(&world, 1, &choose("key-2", "", None)).await.expect("listed");
    let other = List { cursor: first.next, ..choose("key-1", "", None) };
    assert!(matches!(page(&world, 1, &other).await, Err(ListError::Cursor(_))));
}

#[tokio::test(start_paused = true)]
async fn a_list_shows_what_a_get_shows_though_a_replica_was_away() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    let keys = keys(60);
    write_all(&world, 1, &keys, "old").await;
    world.crash(3);
    world.settle().await;
    write_all(&world, 1, &keys[..20], "new").await;
    for key in &keys[20..40] {
        world.delete(2, key).ok().await;
    }
    world.start(&[3]).await;
    let list = List { with_values: true, ..all_of("b", 1_000) };
    let mut found = BTreeMap::new();
    let answer = page(&world, 3, &list).await.expect("listed");
    assert_eq!(answer.next, None);
    for listed in &answer.keys {
        let Shown::One(version) = &listed.shown else { panic!("{listed:?}") };
        let body = version.value().map(|value| text(&value.body));
        found.insert(text(listed.key.as_bytes()), body.expect("it has a value"));
        let get = world.get(1, &path("b", &text(listed.key.as_bytes()))).await;
        assert_eq!((listed.set, &listed.shown), (get.set, &get.shown));
    }
    assert_eq!(found.len(), 40);
    for (at, key) in keys.iter().enumerate().filter(|(at, _)| !(20..40).contains(at)) {
        let value = if at < 20 { "new" } else { "old" };
        assert_eq!(found[&text(key.key.as_bytes())], value, "{key:?}");
        // The listed value is on a majority, so no later quorum read returns an older one.
        let holders = (1..=3).filter(|i| {
            let stored = world.stored(*i, key).unwrap_or_default();
            let has = |v: &Version| v.value().is_some_and(|stored| text(&stored.body) == value);
            stored.versions().iter().any(has)
        });
        assert!(holders.count() >= 2, "{key:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_list_needs_its_level_and_says_when_it_can_not_be_reached() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    write_all(&world, 1, &keys(20), "v").await;
    world.crash(3);
    world.settle().await;
    let at = |level| List { terms: terms(Some(level)), ..all_of("b", 1_000) };
    for level in [Level::One, Level::Quorum] {
        assert_eq!(listed(&world, &[1, 2], at(level)).await.len(), 20);
    }
    for level in [Level::All, Level::parse_count("4").expect("a number")] {
        assert!(matches!(page(&world, 1, &at(level)).await, Err(ListError::Operation(_))));
    }
}

#[tokio::test(start_paused = true)]
async fn keys_that_stay_are_listed_while_the_ring_changes() {
    let keys = keys(80);
    let world = three_and_a_candidate(&keys).await;
    let expected = names(&keys);
    let began = world.state(1).epoch;
    let mut epochs = BTreeSet::new();
    world.change(1, join(4)).await.expect("it fits");
    for _ in 0..100 {
        epochs.insert(world.state(1).epoch);
        // An unrelated key is written and deleted meanwhile.
        let passing = path("b", "passing");
        world.put(2, &passing, "v").ok().await;
        let mut found = BTreeSet::from_iter(listed(&world, &[1, 2, 3], all_of("b", 9)).await);
        world.delete(3, &passing).ok().await;
        found.remove("passing");
        assert_eq!(found, expected);
        if world.state(1).transition.is_none() && world.state(1).former.is_empty() {
            break;
        }
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    }
    assert!(epochs.len() > 2 && epochs.first() > Some(&began), "{epochs:?}");
    world.settled(60).await;
    assert_eq!(BTreeSet::from_iter(listed(&world, &[4], all_of("b", 9)).await), expected);
}
