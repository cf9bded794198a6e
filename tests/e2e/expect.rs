//! Conditions on fields over HTTP, on real processes.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
use crate::http::{Answer, Client, Request};

fn edit(target: &str, edit: &Value) -> Request {
    Request::json("POST", &format!("/v1/kv/{target}"), edit)
}

/// A batch of edits in the bucket `shop`.
fn batch(is_atomic: bool, edits: &[(&str, Value)]) -> Request {
    let post = |(key, edit): &(&str, Value)| json!({"method": "POST", "bucket": "shop", "key": key, "edit": edit});
    let operations = Vec::from_iter(edits.iter().map(post));
    Request::json("POST", "/v1/batch", &json!({"atomic": is_atomic, "operations": operations}))
}

fn ship(by: usize) -> Value {
    json!({"expect": {"/status": "open"}, "set": {"/status": "shipped", "/by": by}})
}

/// A cluster with the exact bucket `shop`, which has an open order and a user.
async fn started(nodes: usize) -> Cluster {
    let cluster = Cluster::start(nodes).await;
    let exact =
        json!({"exact": true, "indexes": {"by-mail": {"fields": ["/mail"], "unique": true}}});
    cluster.ask(0, Request::json("PUT", "/v1/buckets/shop", &exact)).await.expect(200);
    cluster
        .ask(0, Request::put("/v1/kv/shop/order?timeout=30s", r#"{"status": "open"}"#))
        .await
        .expect(204);
    cluster.ask(0, Request::put("/v1/kv/shop/user", r#"{ "mail": "a" }"#)).await.expect(204);
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_expect_names_its_field_and_writes_nothing() {
    let cluster = started(3).await;
    let shipped = cluster.ask(0, edit("shop/order", &ship(1))).await.expect(200);
    let again = edit("shop/order", &ship(2)).header("Idempotency-Key", "again");
    for node in 0..3 {
        let refused =
            cluster.ask(node, again.clone()).await.expect_problem(412, "precondition-failed");
        assert_eq!(refused.json()["field"], "/status");
        assert_eq!(refused.header("ETag"), shipped.header("ETag"));
    }
    let absent = cluster.ask(0, edit("shop/nothing", &ship(2))).await.expect(412).text();
    assert!(absent.contains("the key has no value"), "{absent}");
    let edits = [
        ("new", json!({"set": {"/n": 1}})),
        ("order", ship(3)),
        ("user", json!({"expect": {"/mail": "a"}})),
        ("user", json!({"at_least": {"/credits": 1}})),
    ];
    let refused =
        cluster.ask(1, batch(true, &edits)).await.expect_problem(412, "precondition-failed").json();
    let outcomes = |response: &Value| {
        let results = response["results"].as_array().expect("a list");
        Value::from_iter(results.iter().map(|it| json!([it["status"], it["field"]])))
    };
    assert_eq!(refused["field"], "/status");
    assert_eq!(
        outcomes(&refused),
        json!([[424, null], [412, "/status"], [424, null], [412, "/credits"]])
    );
    cluster.ask(2, Request::get("/v1/kv/shop/new")).await.expect(404);
    let each = cluster.ask(1, batch(false, &edits)).await.expect(200).json();
    assert_eq!(
        outcomes(&each),
        json!([[200, null], [412, "/status"], [200, null], [412, "/credits"]])
    );
    let order = cluster.ask(2, Request::get("/v1/kv/shop/order")).await.json();
    assert_eq!(order, json!({"status": "shipped", "by": 1}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_check_changes_nothing_and_takes_no_ttl() {
    let cluster = started(1).await;
    let read = async |key: &str| cluster.ask(0, Request::get(format!("/v1/kv/shop/{key}"))).await;
    let before = read("user").await;
    let check = json!({"expect": {"/mail": "a", "/banned": null}});
    let checked = cluster.ask(0, edit("shop/user", &check)).await.expect(200);
    let absent = json!({"expect": {"/mail": null}});
    let nobody = cluster.ask(0, edit("shop/nobody", &absent)).await.expect(200);
    assert_eq!(nobody.header("ETag"), None);
    let shipped = json!({"expect": {"/status": "shipped"}});
    let edits =
        [("user", check.clone()), ("nobody", absent), ("order", ship(1)), ("order", shipped)];
    cluster.ask(0, batch(true, &edits)).await.expect(200);
    assert_eq!(checked.header("ETag"), before.header("ETag"));
    assert_eq!(read("user").await.header("ETag"), before.header("ETag"));
    read("nobody").await.expect(404);

    let twin = [("twin", json!({"set": {"/mail": "a"}})), ("user", check.clone())];
    let refused = cluster.ask(0, batch(true, &twin)).await.expect_problem(409, "not-unique");
    assert_eq!(refused.json()["results"][0]["status"], 409, "the check is not to blame");

    cluster.ask(0, edit("shop/user?ttl=1h", &check)).await.expect_problem(400, "invalid-parameter");
    let stale = json!({"atomic": true, "operations": [
        {"method": "PUT", "bucket": "shop", "key": "user", "json": {"mail": "b"}, "if_none_match": "*"},
        {"method": "POST", "bucket": "shop", "key": "user", "edit": {"expect": {"/mail": "b"}}},
    ]});
    let refused =
        cluster.ask(0, Request::json("POST", "/v1/batch", &stale)).await.expect(412).json();
    assert!(refused["field"].is_null(), "the first failure has no field: {refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bound_without_a_field_fails_and_other_buckets_refuse_expect() {
    let cluster = started(1).await;
    let mistyped = json!({"increment": {"/stock": -9}, "at_least": {"/stok": 0}});
    let request = edit("shop/item", &mistyped).header("Idempotency-Key", "a");
    for _ in 0..2 {
        let refused =
            cluster.ask(0, request.clone()).await.expect_problem(412, "precondition-failed");
        assert_eq!(refused.json()["field"], "/stok");
        assert!(refused.text().contains("Check the spelling"), "{}", refused.text());
    }
    let edits =
        [("other", json!({"increment": {"/n": 0}, "at_least": {"/n": 0}})), ("item", mistyped)];
    for (is_atomic, status, first) in [(true, 412, 424), (false, 200, 200)] {
        let results =
            &cluster.ask(0, batch(is_atomic, &edits)).await.expect(status).json()["results"];
        assert_eq!([&results[0]["status"], &results[1]["status"]], [first, 412]);
    }
    for name in ["if_match", "if_none_match"] {
        let unset = json!({"operations": [{"method": "PUT", "bucket": "shop", "key": "item", "json": 1, name: null}]});
        cluster
            .ask(0, Request::json("POST", "/v1/batch", &unset))
            .await
            .expect_problem(400, "invalid-request");
    }
    cluster.ask(0, Request::get("/v1/kv/shop/item")).await.expect(404);

    let check = json!({"at_most": {"/n": 5}});
    let before = cluster.ask(0, Request::get("/v1/kv/shop/other")).await;
    assert_eq!(
        cluster.ask(0, edit("shop/other", &check)).await.expect(200).header("ETag"),
        before.header("ETag")
    );
    cluster
        .ask(0, edit("shop/other?ttl=1h", &check))
        .await
        .expect_problem(400, "invalid-parameter");
    for (bucket, properties) in
        [("documents", json!({"documents": true})), ("cache", json!({"resolve": "lww"}))]
    {
        cluster
            .ask(0, Request::json("PUT", &format!("/v1/buckets/{bucket}"), &properties))
            .await
            .expect(200);
    }
    let counting = json!({"expect": {"/n": null}, "increment": {"/n": 1}});
    for target in ["documents/k", "plain/k", "cache/k", "cache/k?rewrite=true"] {
        let refused = cluster.ask(0, edit(target, &counting)).await;
        let names_the_kind = refused.text().contains("exact");
        assert!(
            [400, 409].contains(&refused.status) && names_the_kind,
            "{target}: {}",
            refused.text()
        );
    }
}

/// Sends a request to the nodes in turn, until one gives a definite response.
async fn insist(nodes: Vec<SocketAddr>, first: usize, request: Request) -> Answer {
    for node in nodes.iter().cycle().skip(first) {
        match Client::new(*node).patience(Duration::from_secs(2)).send(&request).await {
            Ok(response) if ![429, 503, 504].contains(&response.status) => return response,
            _ => sleep(Duration::from_millis(10)).await,
        }
    }
    unreachable!("there are nodes")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_twelve_clients_that_ship_one_order_while_nodes_are_killed_exactly_one_succeeds() {
    let mut cluster = started(3).await;
    for round in 0..6 {
        let url = format!("/v1/kv/shop/order-{round}");
        let nodes = cluster.http_all();
        insist(nodes.clone(), 0, Request::put(&url, r#"{"status": "open"}"#)).await.expect(204);
        let shipping = |client: usize| {
            let request = Request::json("POST", &url, &ship(client))
                .header("Idempotency-Key", client.to_string());
            let response = insist(nodes.clone(), client, request);
            async move { (response.await.status, client) }
        };
        let clients: JoinSet<(u16, usize)> = (0..12).map(shipping).collect();
        sleep(Duration::from_millis(round as u64)).await;
        // Two of three nodes die in every other round, so that requests are left in doubt.
        let killed = &[round % 3, (round + 1) % 3][..=round % 2];
        for node in killed {
            cluster.kill9(*node);
        }
        for node in killed {
            cluster.launch(*node);
        }
        let mut outcomes =
            timeout(Duration::from_secs(90), clients.join_all()).await.expect("all get a response");
        outcomes.sort_unstable();
        let statuses = Vec::from_iter(outcomes.iter().map(|(status, _)| *status));
        assert_eq!(statuses, [&[200][..], &[412; 11]].concat(), "round {round}");
        cluster.wait_ready().await;
        let order = insist(nodes, 0, Request::get(&url)).await.expect(200).json();
        assert_eq!(order, json!({"status": "shipped", "by": outcomes[0].1}));
    }
}
