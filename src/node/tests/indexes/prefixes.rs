//! Indexes that are limited to a key prefix.

use super::*;

async fn declare_for(world: &World, mut index: Json) -> IndexState {
    index["fields"] = json!(["/t"]);
    let (view, _) = patch(world, json!({"indexes": {"i": index}})).await.expect("it is declared");
    view.index_states[&name()]
}

#[tokio::test(start_paused = true)]
async fn other_keys_have_no_rows_whether_they_come_before_or_after_the_build() {
    for kind in [json!({}), json!({"exact": true}), json!({"documents": true})] {
        let world = started(World::new(3)).await;
        patch(&world, kind).await.expect("it is empty");
        for key in ["a", "u/1", "u", "z"] {
            put(&world, key, json!(1)).await;
        }
        assert_eq!(declare_for(&world, json!({"prefix": "u/"})).await, IndexState::Ready);
        for key in ["b", "u/", "u0", "z"] {
            put(&world, key, json!(1)).await;
        }
        assert_eq!(found(&world, "[1]").await, "u/ u/1");
        assert_rows_are_right(&world, 3).await;

        declare_for(&world, json!({})).await;
        assert_eq!(found(&world, "[1]").await, "u/ u/1", "a patch keeps the prefix");
        declare_for(&world, json!({"prefix": "z"})).await;
        assert_eq!(found(&world, "[1]").await, "z");
        declare_for(&world, json!({"prefix": null})).await;
        assert_eq!(found(&world, "[1]").await, "a b u u/ u/1 u0 z");
    }
}

#[tokio::test(start_paused = true)]
async fn other_keys_take_no_part_in_uniqueness() {
    let world = started(World::new(3)).await;
    patch(&world, json!({"exact": true})).await.expect("it is empty");
    for key in ["order/1", "order/2", "user/ada"] {
        put(&world, key, json!("ada@")).await;
    }
    let state = declare_for(&world, json!({"prefix": "user/", "unique": true})).await;
    assert_eq!(state, IndexState::Ready);
    put(&world, "order/3", json!("ada@")).await;
    world.delete(1, &path("b", "order/1")).level(Level::Quorum).ok().await;
    let twin =
        world.put(1, &path("b", "user/eve"), r#"{"t": "ada@"}"#).level(Level::Quorum).send().await;
    assert!(matches!(twin, Err(OperationError::Exact(ExactFailure::NotUnique(_)))), "{twin:?}");
}
