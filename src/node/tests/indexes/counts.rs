//! Counts of lists and queries.

use futures_util::future::join_all;

use super::*;

/// Adds up the pages of a query, or without one those of the list.
async fn count(world: &World, mut list: List, equal: Option<&str>) -> usize {
    list.is_count = true;
    list.with_values = false;
    let mut count = 0;
    loop {
        list.terms = terms(None);
        let page = match equal {
            Some(equal) => page(world, 2, list.clone(), equal).await.expect("a page"),
            None => world.member(2).node.list(list.clone()).await.expect("a page"),
        };
        assert!(page.keys.is_empty() && page.counted <= list.limit);
        count += page.counted;
        list.cursor = page.next;
        if list.cursor.is_none() {
            return count;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_count_agrees_with_the_list_in_every_kind_of_bucket_and_before_an_upgrade() {
    for (kind, release) in [
        (json!({}), Release::THIS),
        (json!({"documents": true}), Release::THIS),
        (json!({"exact": true}), Release::THIS),
        (json!({"exact": true}), Release::PREVIOUS),
    ] {
        let world = started(World::new(4).running(release)).await;
        patch(&world, kind.clone()).await.expect("it is empty");
        declare(&world, false).await;
        for (key, term) in [
            ("a/1", json!([1, 2])),
            ("a/2", json!(1)),
            ("b", json!(1)),
            ("c", json!(null)),
            ("gone", json!(1)),
        ] {
            put(&world, key, term).await;
        }
        world.delete(1, &path("b", "gone")).level(Level::Quorum).ok().await;
        let mut expiring = world.put(1, &path("b", "a/3"), r#"{"t": 1}"#).level(Level::Quorum);
        expiring.write.lifespan = "1s".parse().expect("valid");
        expiring.ok().await;
        sleep(Duration::from_millis(1_001)).await;
        for limit in [1, 2, 10_000] {
            let all = first_page(limit, Order::Ascending);
            let mut some = all.clone();
            some.selection.prefix = "a/".into();
            let counts = [
                count(&world, all.clone(), Some("[1]")).await,
                count(&world, first_page(limit, Order::Descending), Some("[]")).await,
                count(&world, some.clone(), Some("[1]")).await,
                count(&world, all, None).await,
                count(&world, some, None).await,
            ];
            assert_eq!(counts, [3, 4, 2, 4, 2], "{kind}, pages of {limit}");
        }
        assert_eq!(found(&world, "[]").await, "a/1 a/2 b a/1");
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_counts_no_value_that_has_expired_this_moment() {
    // The greater number is more than one scan for expired values returns.
    for (expiring, order) in
        [(3, Order::Ascending), (4_200, Order::Ascending), (4_200, Order::Descending)]
    {
        let world = started(World::new(3).without_clock_votes()).await;
        patch(&world, json!({"exact": true})).await.expect("it is empty");
        declare(&world, false).await;
        for key in ["!", "2500 stays", "stays"] {
            put(&world, key, json!(1)).await;
        }
        let write = |number: usize| {
            let mut request =
                world.put(1, &path("b", &number.to_string()), r#"{"t": 1}"#).level(Level::Quorum);
            request.write.lifespan = "1h".parse().expect("valid");
            request.ok()
        };
        join_all((0..expiring).map(write)).await;
        let all = || first_page(10_000, order);
        assert_eq!(count(&world, all(), Some("[1]")).await, expiring + 3);
        for node in 1..=3 {
            world.clock(node).set_ahead(3_601_000);
        }
        let first = List { is_count: true, with_values: false, ..all() };
        let first = page(&world, 2, first, "[1]").await.expect("a page");
        assert_eq!(first.next.is_some(), expiring > 1_000, "a request removes only some values");
        let rest = match first.next {
            Some(_) => count(&world, List { cursor: first.next, ..all() }, Some("[1]")).await,
            None => 0,
        };
        assert_eq!(first.counted + rest, 3);
    }
}
