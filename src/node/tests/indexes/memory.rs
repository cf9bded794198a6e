//! Keys with more rows than a batch or a page holds.

use futures_util::future::join_all;
use starling_protocol::causality::Content;

use super::*;

fn long_key(number: usize) -> String {
    format!("{}{number}", "\0".repeat(2_000))
}

/// A value with 256 terms. With a long key, its rows have 1 MiB.
fn many_terms(number: usize) -> String {
    json!({"t": Vec::from_iter(256 * number..256 * (number + 1))}).to_string()
}

#[tokio::test(start_paused = true)]
async fn a_key_with_more_rows_than_a_batch_holds_is_built_written_found_and_deleted() {
    let world = started(World::new(2)).await;
    let key = path("b", &long_key(0));
    for sibling in 0..18 {
        world.put(1, &key, &many_terms(sibling)).seen_nothing().ok().await;
    }
    assert_eq!(declare(&world, false).await, IndexState::Ready);
    world.put(1, &key, &many_terms(18)).seen_nothing().ok().await;
    assert_rows_are_right(&world, 2).await;
    for term in [0, 19 * 256 - 1] {
        assert_eq!(found(&world, &format!("[{term}]")).await, long_key(0));
    }
    world.put(1, &key, r#"{"t": 7}"#).ok().await;
    assert_eq!(
        (found(&world, "[7]").await, found(&world, "[8]").await),
        (long_key(0), String::new())
    );
    let are_swept = |world: &World| (1..=2).all(|node| world.count(node, Space::Index) == 2);
    world.within(60, "only the new row and the build's progress are left", are_swept).await;
}

#[tokio::test(start_paused = true)]
async fn rows_wait_for_memory_and_no_write_is_lost() {
    let world = started(World::new(1).configure(|it| it.max_in_flight_bytes = 32 << 20)).await;
    declare(&world, false).await;
    let memory = world.member(1).node.memory();
    let all = memory.rows.try_take(usize::MAX).expect("it is free");
    let keys = Vec::from_iter((0..4).map(|it| path("b", &long_key(it))));
    let value = many_terms(0);
    let meanwhile = async {
        sleep(Duration::from_millis(500)).await;
        put(&world, "small", json!(-1)).await;
        assert_eq!(world.count(1, Space::Records), 1);
        drop(all);
    };
    tokio::join!(join_all(keys.iter().map(|key| world.put(1, key, &value).ok())), meanwhile);
    assert_rows_are_right(&world, 1).await;
    assert_eq!((world.count(1, Space::Records), memory.held_bytes()), (5, 0));
}

#[tokio::test(start_paused = true)]
async fn a_write_with_many_rows_enters_the_log_of_an_exact_bucket_only_with_memory() {
    let world = started(World::new(1)).await;
    patch(&world, json!({"exact": true})).await.expect("it is empty");
    declare(&world, false).await;
    let all = world.member(1).node.memory().writes.try_take(usize::MAX).expect("it is free");
    let key = path("b", &long_key(0));
    let value = many_terms(0);
    let meanwhile = async {
        sleep(Duration::from_millis(500)).await;
        put(&world, "small", json!(7)).await;
        assert_eq!(found(&world, "[7]").await, "small");
        drop(all);
    };
    tokio::join!(world.put(1, &key, &value).ok(), meanwhile);
    assert_eq!(found(&world, "[8]").await, long_key(0));
}

#[tokio::test(start_paused = true)]
async fn pages_count_keys_and_metadata_and_still_show_every_term() {
    for (is_exact, order) in
        [(false, Order::Ascending), (false, Order::Descending), (true, Order::Ascending)]
    {
        let world = started(World::new(1)).await;
        patch(&world, json!({"exact": is_exact})).await.expect("it is empty");
        declare(&world, false).await;
        for number in 0..3 {
            let mut request = world.put(1, &path("b", &long_key(number)), &many_terms(0));
            if let Content::Value(value) = &mut request.write.mutation.content {
                value.content_type = Some("x".repeat(20_000).into());
            }
            request.ok().await;
        }
        let list = List { with_values: false, ..first_page(1_000, order) };
        assert!(page(&world, 1, list.clone(), "[]").await.expect("a page").keys.len() < 100);
        let mut expected = Vec::from_iter((0..3 * 256).map(|place| long_key(place % 3)));
        if order == Order::Descending {
            expected.reverse();
        }
        assert!(pages(&world, 1, list, "[]").await.expect("pages") == expected.join(" "));
    }
}
