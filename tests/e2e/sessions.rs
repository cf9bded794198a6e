//! Sessions and `max_staleness` over HTTP.

use std::time::Duration;

use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::http::{Answer, Request};
use crate::process::eventually;

const SESSION: &str = "Starling-Session";

fn token(answer: &Answer) -> String {
    answer.header(SESSION).expect("a session token").to_owned()
}

async fn with_all_kinds(nodes: usize) -> Cluster {
    let cluster = Cluster::start(nodes).await;
    for kind in ["exact", "documents"] {
        cluster
            .ask(0, Request::json("PUT", &format!("/v1/buckets/{kind}"), &json!({kind: true})))
            .await
            .expect(200);
    }
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_response_of_a_key_has_the_next_token_through_any_node() {
    let cluster = with_all_kinds(4).await;
    for bucket in ["plain", "exact", "documents"] {
        let key = format!("/v1/kv/{bucket}/k");
        let mut session = "new".to_owned();
        let at_one = format!("{key}?r=1");
        let touch = format!("{key}?ttl=1h");
        let steps = [
            (Request::get(&at_one), 404),
            (Request::new("PATCH", &touch), 404),
            (Request::put(&key, "{}"), 204),
            (Request::new("HEAD", &at_one), 200),
            (Request::get(&at_one).header("If-None-Match", "*"), 304),
            (Request::new("PATCH", &touch), 204),
            (Request::get(format!("{key}?max_staleness=1h")), 200),
            (Request::delete(&key), 204),
            (Request::get(format!("{key}?max_staleness=1h")), 404),
        ];
        for (number, (request, status)) in steps.iter().cycle().take(4 * steps.len()).enumerate() {
            session = token(
                &cluster
                    .ask(number % 4, request.clone().header(SESSION, session))
                    .await
                    .expect(*status),
            );
        }
        assert_eq!(cluster.ask(0, Request::get(key)).await.header(SESSION), None);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_tokens_and_bounds_are_refused() {
    let cluster = Cluster::start(1).await;
    let wrote = cluster.ask(0, Request::put("/v1/kv/b/other", "x").header(SESSION, "new")).await;
    for wrong in ["", "NEW", "x", &token(&wrote), wrote.context()] {
        cluster
            .ask(0, Request::put("/v1/kv/b/k", "x").header(SESSION, wrong))
            .await
            .expect_problem(400, "invalid-session");
    }
    let bounds =
        ["0s", "61m", "10", "1s&r=1", "1s&consistency=one", "1s&sloppy=false", "1s&wait=1s"];
    let reads = bounds.map(|bound| Request::get(format!("/v1/kv/b/k?max_staleness={bound}")));
    let others = ["/v1/keys/b", "/v1/changes/b", "/v1/index/b/i"].into_iter().flat_map(|path| {
        [
            Request::get(path).header(SESSION, "new"),
            Request::get(format!("{path}?max_staleness=1s")),
        ]
    });
    for request in
        reads.into_iter().chain(others).chain([Request::put("/v1/kv/b/k?max_staleness=1s", "x")])
    {
        cluster.ask(0, request).await.expect_problem(400, "invalid-parameter");
    }
    cluster.ask(0, Request::get("/v1/kv/b/k")).await.expect(404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batches_have_tokens_and_staleness() {
    let cluster = with_all_kinds(3).await;
    for bucket in ["plain", "exact"] {
        let get = json!({"method": "GET", "bucket": bucket, "key": "k", "session": "new"});
        let put =
            json!({"method": "PUT", "bucket": bucket, "key": "k", "session": "new", "text": "x"});
        let batch = Request::json(
            "POST",
            "/v1/batch?max_staleness=1h",
            &json!({"operations": [get, put, get]}),
        );
        let results = cluster.ask(0, batch).await.expect(200).json()["results"].take();
        assert_eq!(
            [&results[0]["status"], &results[0]["staleness"], &results[2]["status"]],
            [404, 0, 200],
            "{results}"
        );
        assert!(
            results[2]["staleness"].is_u64() && (0..3).all(|at| results[at]["session"].is_string()),
            "{results}"
        );
    }
    let mut session = json!("new");
    for is_replay in ["false", "true"] {
        let put = json!({"method": "PUT", "bucket": "exact", "key": "a", "session": session, "text": "x"});
        let atomic =
            Request::json("POST", "/v1/batch", &json!({"atomic": true, "operations": [put]}));
        let done = cluster.ask(1, atomic.header("Idempotency-Key", "once")).await.expect(200);
        assert_eq!(done.header("Starling-Replayed"), Some(is_replay));
        session = done.json()["results"][0]["session"].take();
    }
    let list = Request::get("/v1/keys/exact?r=1&limit=1")
        .header(SESSION, session.as_str().expect("a token"));
    let lines =
        cluster.ask(2, list.header("Accept", "application/x-ndjson")).await.expect(200).text();
    let lines: Vec<Value> =
        lines.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    assert_eq!([&lines[0]["key"], &lines[1]["key"]], ["a", "k"]);
    assert!(lines[2]["session"].as_str() >= session.as_str());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_ignores_the_token_of_a_dropped_exact_bucket() {
    let cluster = with_all_kinds(1).await;
    let list = |token| Request::get("/v1/keys/exact").header(SESSION, token);
    let first = cluster.ask(0, list("new")).await.expect(200);
    cluster.ask(0, Request::new("POST", "/v1/buckets/exact/drop")).await;
    let again = list(first.header(SESSION).expect("a token"));
    eventually("the drop has ended", Duration::from_secs(60), || async {
        cluster.ask(0, again.clone()).await.status == 200
    })
    .await;
    cluster.ask(0, list("new")).await.expect(400);
}
