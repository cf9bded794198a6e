//! Indexes on whole nodes: declarations, queries, and interaction with other features. `rules.rs` tests races.

mod counts;
mod memory;
mod prefixes;
mod rules;

use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value as Json, json};
use tokio::time::sleep;

use super::world::{World, address, id, path, terms};
use crate::operation::{
    BucketChange, BucketPatch, ChangeRequest, ExactFailure, FindError, IndexQuery, JoinRequest,
    List, ListAnswer, OperationError, QueryParts, Selection, Service, TopologyError, WriteKind,
};
use crate::view::BucketView;
use starling_api::indexes::IndexState;
use starling_storage::Space;
use starling_types::{Bucket, IndexName, Level, Order, Release};

fn bucket() -> Bucket {
    path("b", "k").bucket
}

fn name() -> IndexName {
    IndexName::new("i").expect("valid")
}

async fn patch(world: &World, patch: Json) -> Result<(BucketView, bool), TopologyError> {
    let patch: BucketPatch = serde_json::from_value(patch).expect("a patch");
    world.member(1).node.patch_bucket(bucket(), patch).await
}

/// Declares the index on `/t`, and returns its state.
async fn declare(world: &World, is_unique: bool) -> IndexState {
    let declared =
        patch(world, json!({"indexes": {"i": {"fields": ["/t"], "unique": is_unique}}})).await;
    let (view, goes_on) = declared.expect("it is declared");
    assert_eq!(goes_on, view.index_states[&name()] == IndexState::Building);
    view.index_states[&name()]
}

async fn started(world: World) -> World {
    let world = world.started().await;
    world.settle().await;
    world
}

async fn put(world: &World, key: &str, term: Json) {
    world.put(1, &path("b", key), &json!({"t": term}).to_string()).level(Level::Quorum).ok().await;
}

fn first_page(limit: usize, order: Order) -> List {
    let selection =
        Selection { bucket: bucket(), prefix: Bytes::new(), start: Bytes::new(), end: None, order };
    List { selection, limit, with_values: true, is_count: false, cursor: None, terms: terms(None) }
}

async fn page(
    world: &World,
    through: usize,
    list: List,
    equal: &str,
) -> Result<ListAnswer, FindError> {
    let parts = QueryParts {
        equal: Some(Bytes::copy_from_slice(equal.as_bytes())),
        ..QueryParts::default()
    };
    world.member(through).node.find(list, IndexQuery::new(name(), &parts).expect("valid")).await
}

/// The keys of all pages, with spaces between them.
async fn pages(
    world: &World,
    through: usize,
    mut list: List,
    equal: &str,
) -> Result<String, FindError> {
    let mut keys = Vec::new();
    loop {
        let page = page(world, through, List { terms: terms(None), ..list.clone() }, equal).await?;
        assert!(page.keys.len() <= list.limit);
        keys.extend(
            page.keys.iter().map(|it| String::from_utf8_lossy(it.key.as_bytes()).into_owned()),
        );
        list.cursor = page.next;
        if list.cursor.is_none() {
            return Ok(keys.join(" "));
        }
    }
}

async fn find(world: &World, through: usize, equal: &str) -> Result<String, FindError> {
    pages(world, through, first_page(100, Order::Ascending), equal).await
}

async fn found(world: &World, equal: &str) -> String {
    find(world, 1, equal).await.expect("the query succeeds")
}

async fn assert_rows_are_right(world: &World, nodes: usize) {
    for node in 1..=nodes {
        assert_eq!(
            world.member(node).node.wrong_index_rows().await,
            Vec::<String>::new(),
            "node {node}"
        );
    }
}

async fn join_node_4(world: &mut World) {
    world.start_candidate(4, false).await;
    sleep(Duration::from_secs(2)).await;
    let join = vec![JoinRequest { id: id(4), peer: None, zone: None, weight: None }];
    world.change(1, ChangeRequest { join, ..ChangeRequest::default() }).await.expect("it joins");
}

#[tokio::test(start_paused = true)]
async fn pages_of_any_size_show_each_term_once_in_every_kind_of_bucket() {
    for kind in
        [json!({}), json!({"exact": true}), json!({"documents": true}), json!({"group_by": "/"})]
    {
        let world = started(World::new(4)).await;
        patch(&world, kind.clone()).await.expect("it is empty");
        for (key, term) in
            [("a", json!([9, 1])), ("b", json!(5)), ("gone", json!(2)), ("moved", json!(0))]
        {
            put(&world, key, term).await;
        }
        assert_eq!(declare(&world, false).await, IndexState::Ready);
        for (key, term) in [("c", json!(5)), ("moved", json!("x")), ("without", json!(null))] {
            put(&world, key, term).await;
        }
        world.delete(2, &path("b", "gone")).ok().await;
        for limit in 1..=6 {
            let all = async |order| {
                pages(&world, limit % 4 + 1, first_page(limit, order), "[]").await.expect("pages")
            };
            assert_eq!(all(Order::Ascending).await, "a b c a moved", "{kind}");
            assert_eq!(all(Order::Descending).await, "moved a c b a", "{kind}");
        }
        assert_eq!(found(&world, "[5.0]").await, "b c");
        assert_rows_are_right(&world, 4).await;
    }
}

#[tokio::test(start_paused = true)]
async fn rows_follow_a_join_and_a_change_of_n() {
    let mut world = started(World::new(3)).await;
    declare(&world, false).await;
    let keys: Vec<String> = (100..400).map(|number| number.to_string()).collect();
    for key in &keys {
        put(&world, key, json!(key)).await;
    }
    join_node_4(&mut world).await;
    for n in [3, 2, 4] {
        world.settled(120).await;
        patch(&world, json!({"n": n})).await.expect("no transition runs");
        assert_eq!(found(&world, "[]").await, keys.join(" "));
        world.settled(120).await;
        sleep(Duration::from_secs(10)).await;
        assert_rows_are_right(&world, 4).await;
        assert_eq!(found(&world, "[]").await, keys.join(" "));
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_pauses_a_build_and_a_restart_does_not_end_it() {
    let mut world = started(World::new(3)).await;
    put(&world, "a", json!(1)).await;
    rules::fill_disks(&world, &[3]).await;
    assert_eq!(declare(&world, false).await, IndexState::Building);
    assert_eq!(found(&world, "[1]").await, "a", "a majority has built it");
    let verdict =
        world.member(1).node.overview().await.expect("it serves").verdict.expect("a verdict");
    assert!(verdict.also.iter().any(|it| it.contains("Index i of bucket b (0 %)")), "{verdict:?}");
    assert!(world.metric(3, "starling_index_building") > 0.0);
    world.member(3).store.leave_free(None);
    world.crash(3);
    world.start(&[3]).await;
    world.settle().await;
    assert_eq!(declare(&world, false).await, IndexState::Ready);
    assert_rows_are_right(&world, 3).await;
}

#[tokio::test(start_paused = true)]
async fn expired_values_are_not_found_and_hide_no_later_key() {
    for kind in [json!({}), json!({"exact": true}), json!({"documents": true})] {
        let world =
            started(World::new(3).configure(|it| it.gc_grace = Duration::from_secs(9_999))).await;
        patch(&world, kind).await.expect("it is empty");
        declare(&world, false).await;
        for number in 0..40 {
            let mut request = world.put(1, &path("b", &number.to_string()), r#"{"t": 1}"#);
            request.write.lifespan = "5s".parse().expect("valid");
            request.ok().await;
        }
        put(&world, "stays", json!(2)).await;
        sleep(Duration::from_secs(6)).await;
        assert_eq!(found(&world, "[]").await, "stays");
        sleep(Duration::from_secs(61)).await;
        assert_eq!(
            page(&world, 2, first_page(1, Order::Ascending), "[]")
                .await
                .expect("a page")
                .keys
                .len(),
            1
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_sibling_matches_unless_it_loses_in_an_lww_bucket() {
    let world = started(World::new(3)).await;
    patch(&world, json!({"resolve": "lww"})).await.expect("a policy");
    declare(&world, false).await;
    for value in [r#"{"t": 1}"#, r#"{"t": 2}"#] {
        sleep(Duration::from_millis(5)).await;
        world.put(1, &path("b", "k"), value).seen_nothing().ok().await;
    }
    assert_eq!((&*found(&world, "[1]").await, &*found(&world, "[2]").await), ("", "k"));
    patch(&world, json!({"resolve": "siblings"})).await.expect("a policy");
    world.settle().await;
    assert_eq!(found(&world, "[]").await, "k k");
}

#[tokio::test(start_paused = true)]
async fn a_document_is_found_by_the_join_of_its_siblings() {
    let world = started(World::new(3)).await;
    patch(&world, json!({"documents": true})).await.expect("it is empty");
    declare(&world, false).await;
    world.network.isolate(&address(1));
    world.settle().await;
    for (through, level) in [(1, Level::One), (2, Level::Quorum)] {
        let mut edit =
            world.put(through, &path("b", "k"), r#"{"increment": {"/t": 1}}"#).level(level);
        edit.write.kind = WriteKind::Edit;
        edit.ok().await;
    }
    world.network.heal_all();
    world.within(120, "all have both", |world| world.is_everywhere(&path("b", "k"))).await;
    world.settle().await;
    assert_eq!((&*found(&world, "[1]").await, &*found(&world, "[2]").await), ("", "k"));
}

#[tokio::test(start_paused = true)]
async fn a_unique_index_fails_on_duplicates_and_then_holds_through_a_new_leader() {
    let mut world = started(World::new(3)).await;
    patch(&world, json!({"exact": true})).await.expect("it is empty");
    for number in 0..600 {
        put(&world, &format!("k{number:03}"), json!(number % 599)).await;
    }
    assert_eq!(declare(&world, true).await, IndexState::Failed);
    let failure = find(&world, 2, "[]").await.expect_err("it has failed").to_string();
    assert!(failure.contains(r#""k000" and "k599""#), "{failure}");
    put(&world, "k599", json!(599)).await;
    assert_eq!(declare(&world, true).await, IndexState::Ready);
    for node in 1..=3 {
        world.crash(node);
        world.settle().await;
        let refused = world.put(node % 3 + 1, &path("b", "new"), r#"{"t": 7}"#).send().await;
        assert!(
            matches!(refused, Err(OperationError::Exact(ExactFailure::NotUnique(_)))),
            "{refused:?}"
        );
        assert_eq!(find(&world, node % 3 + 1, "[7]").await.expect("a page"), "k007");
        world.start(&[node]).await;
        world.settle().await;
    }
    patch(&world, json!({"indexes": {"i": null}})).await.expect("it is dropped");
    put(&world, "new", json!(7)).await;
}

#[tokio::test(start_paused = true)]
async fn a_changed_or_dropped_index_leaves_no_rows_and_rejects_old_cursors() {
    let world = started(World::new(3)).await;
    put(&world, "a", json!([1, 2])).await;
    declare(&world, false).await;
    let list = first_page(1, Order::Ascending);
    let cursor = page(&world, 1, list.clone(), "[]").await.expect("a page").next;
    let second =
        async |equal| page(&world, 2, List { cursor: cursor.clone(), ..list.clone() }, equal).await;
    declare(&world, false).await;
    assert!(second("[]").await.is_ok() && matches!(second("[2]").await, Err(FindError::Cursor(_))));
    patch(&world, json!({"indexes": {"i": {"fields": ["/t", "/u"]}}}))
        .await
        .expect("it is changed");
    assert!(matches!(second("[]").await, Err(FindError::Cursor(_))));
    assert_rows_are_right(&world, 3).await;
    world.member(1).node.drop_bucket(bucket()).await.expect("all are up");
    world.settle().await;
    assert!(matches!(find(&world, 1, "[]").await, Err(FindError::NoSuchIndex(..))));
    assert!((1..=3).all(|node| world.count(node, Space::Index) == 0));
}

#[tokio::test(start_paused = true)]
async fn a_patch_changes_named_indexes_and_a_put_replaces_all_or_keeps_all() {
    let world = started(World::new(3)).await;
    let node = &world.member(1).node;
    let on_t = json!({"fields": ["/t"]});
    let names = |(view, _): (BucketView, bool)| {
        view.indexes.keys().map(IndexName::as_str).collect::<String>()
    };
    let put = async |change: Json| {
        let change: BucketChange = serde_json::from_value(change).expect("a change");
        names(node.change_bucket(bucket(), Some(change)).await.expect("it is changed"))
    };
    let patched = async |indexes: Json| patch(&world, json!({"indexes": indexes})).await.map(names);
    assert_eq!(put(json!({"indexes": {"a": on_t, "b": on_t}})).await, "ab");
    assert_eq!(put(json!({"r": "one"})).await, "ab");
    assert_eq!(
        patched(json!({"a": null, "c": on_t, "unknown": null})).await.expect("a patch"),
        "bc"
    );
    let seven: serde_json::Map<_, _> =
        (0..7).map(|number| (number.to_string(), on_t.clone())).collect();
    let unique = json!({"d": {"fields": ["/t"], "unique": true}});
    for wrong in [
        seven.into(),
        unique.clone(),
        json!([]),
        json!({"-": on_t}),
        json!({"d": {"fields": ["/t"], "x": 1}}),
    ] {
        assert!(matches!(patched(wrong).await, Err(TopologyError::Wrong(_))));
    }
    assert_eq!(put(json!({"exact": true, "indexes": unique})).await, "d");
    assert!(matches!(patch(&world, json!({"exact": false})).await, Err(TopologyError::Wrong(_))));
    assert_eq!(names(node.change_bucket(bucket(), None).await.expect("it is empty")), "");
    assert_eq!(patched(json!({"a": on_t})).await.expect("a patch"), "a");
    assert_eq!(patched(Json::Null).await.expect("a patch"), "");
}

#[tokio::test(start_paused = true)]
async fn long_integers_are_different_terms() {
    for is_exact in [false, true] {
        let world = started(World::new(3)).await;
        patch(&world, json!({"exact": is_exact})).await.expect("it is empty");
        declare(&world, is_exact).await;
        for (key, number) in [("a", "89000000000000000010"), ("b", "89000000000000000011")] {
            world.put(1, &path("b", key), &format!(r#"{{"t": {number}}}"#)).ok().await;
        }
        assert_eq!(found(&world, "[89000000000000000011]").await, "b");
    }
}
