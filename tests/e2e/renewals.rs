//! A token never gets more rights than its creator has written out.

use serde_json::{Value, json};

use crate::http::{Answer, Request};
use crate::shell::NodeShell;

/// Creates a token that reads `carts`, unless `options` say otherwise.
async fn create(shell: &NodeShell, name: &str, options: Value) -> Answer {
    let mut body = json!({"name": name, "rights": ["read"], "buckets": ["carts"]});
    for (field, value) in options.as_object().expect("an object") {
        body[field] = value.clone();
    }
    let admin = shell.ok("cat $STARLING_TOKEN_FILE").await;
    let request = Request::json("POST", "/v1/tokens", &body);
    shell.cluster.ask(0, request.header("Authorization", format!("Bearer {}", admin.trim()))).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewal_keeps_the_prefix_and_the_isolation() {
    let shell = NodeShell::start().await;
    create(&shell, "ada", json!({"prefix": "ada/"})).await.expect(201);
    let renewed = create(&shell, "ada", json!({})).await.expect(201).json();
    assert_eq!(renewed["prefix"], "ada/");
    assert_eq!(renewed["isolated"], true);

    create(&shell, "shop", json!({"isolated": true})).await.expect(201);
    let admin = create(&shell, "shop", json!({"rights": ["admin"], "buckets": ["*"]})).await;
    admin.expect_problem(409, "token-conflict");
    let renewed = shell.ok("starling token create shop --buckets carts 2>&1").await;
    assert!(renewed.contains("read in carts, isolated"), "{renewed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_default_right_does_not_widen_a_renewal() {
    let shell = NodeShell::start().await;
    shell.ok("starling token create logger --rights write --buckets logs").await;
    let refused = shell.fails("starling token create logger --buckets logs").await;
    assert!(refused.contains("add --rights write"), "{refused}");
    shell.fails("starling token create logger --rights write").await;
    shell.ok("starling token create logger --rights write --buckets logs").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prefix_has_to_end_with_a_separator() {
    let shell = NodeShell::start().await;
    for prefix in ["ada", "users/1", "zoë", "zoe\u{308}"] {
        let refused = create(&shell, "ada", json!({"prefix": prefix})).await.expect(400);
        assert!(refused.text().contains("end the prefix with a separator"), "{}", refused.text());
    }
    for prefix in ["ada/", "user:1:", "ada#"] {
        create(&shell, prefix, json!({"prefix": prefix})).await.expect(201);
    }
}
