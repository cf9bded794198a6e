//! Limits, isolated tokens and prefixes over HTTP.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use reqwest::Method;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::http::{Answer, Connection, Request};
use crate::secured::Secured;

/// One node that requires tokens.
struct SharedNode {
    cluster: Cluster,
    admin: String,
}

impl SharedNode {
    async fn start() -> Self {
        let mut cluster = Cluster::planned(1, "auth = \"enforce\"\n");
        cluster.launch(0);
        cluster.wait_node_ready(0).await;
        let admin = std::fs::read_to_string(cluster.nodes[0].data_dir().join("admin-token"))
            .expect("a token");
        Self { cluster, admin: admin.trim().into() }
    }

    async fn ask(&self, token: &str, request: Request) -> Answer {
        self.cluster.ask(0, request.header("Authorization", format!("Bearer {token}"))).await
    }

    async fn get(&self, token: &str, target: &str) -> Answer {
        self.ask(token, Request::get(target)).await
    }

    async fn rule(&self, method: &str, target: &str, body: Value) -> Answer {
        self.ask(&self.admin, Request::json(method, target, &body)).await
    }

    /// Makes a token for the buckets `own*`, and returns its secret and its path.
    async fn token(&self, mut options: Value) -> (String, String) {
        options["name"] = json!("t");
        options["rights"] = json!(["read", "write"]);
        options["buckets"] = json!(["own*"]);
        let made = self.rule("POST", "/v1/tokens", options).await.expect(201).json();
        (
            made["secret"].as_str().expect("a secret").into(),
            format!("/v1/tokens/{}", made["id"].as_str().expect("an id")),
        )
    }

    /// Repeats a request until the response has the given status.
    async fn until(&self, token: &str, request: Request, status: u16) -> Answer {
        for _ in 0..600 {
            match self.ask(token, request.clone()).await {
                answer if answer.status == status => return answer,
                _ => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
        panic!("no {status} within a minute");
    }
}

/// A batch of PUTs. Each value is a JSON object, padded to 1,000 bytes, whose field `t` holds the key.
fn puts(is_atomic: bool, bucket: &str, keys: &[&str]) -> Request {
    let put = |key| json!({"method": "PUT", "bucket": bucket, "key": key, "text": format!("{:1000}", json!({"t": key}).to_string())});
    Request::json(
        "POST",
        "/v1/batch",
        &json!({"atomic": is_atomic, "operations": Vec::from_iter(keys.iter().map(put))}),
    )
}

fn column(answer: Answer, list: &str, field: &str) -> Vec<Value> {
    answer.expect(200).json()[list]
        .as_array()
        .expect("a list")
        .iter()
        .map(|it| it[field].clone())
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_of_one_name_share_a_rate_and_a_refused_write_stores_nothing() {
    let node = SharedNode::start().await;
    let (first, path) = node.token(json!({"limits": {"bytes_per_second": 1}})).await;
    let (second, _) = node.token(json!({})).await;
    assert_eq!(
        column(node.ask(&first, puts(false, "own", &["a", "b"])).await, "results", "status"),
        [204, 204],
        "the token has paid for both"
    );
    let refused = node
        .ask(&second, Request::put("/v1/kv/own/c", "x"))
        .await
        .expect_problem(429, "rate-limited");
    assert!(refused.text().contains("token t has reached its limit bytes_per_second"));
    assert!(refused.header("Retry-After").is_some_and(|it| it.len() == 4), "thousands of seconds");
    node.get(&first, "/v1/buckets").await.expect(200);
    let metrics = node.get(&node.admin, "/metrics").await.text();
    assert!(
        metrics
            .contains(r#"starling_limited_total{limit="bytes_per_second",token="t",bucket=""} 1"#),
        "{metrics}"
    );
    for wrong in [json!({"stored_bytes": 1}), json!({"speed": 1}), json!({"requests_at_once": 0})] {
        node.rule("PATCH", &path, json!({"limits": wrong}))
            .await
            .expect_problem(400, "invalid-request");
    }
    node.rule("PATCH", &path, json!({"limits": null})).await.expect(200);
    assert_eq!(column(node.get(&second, "/v1/keys/own").await, "keys", "key"), ["a", "b"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_key_counts_as_a_request_and_a_stream_waits_instead_of_failing() {
    let node = SharedNode::start().await;
    let keys: Vec<String> = (0..300).map(|it| it.to_string()).collect();
    let batch = || puts(true, "own", &Vec::from_iter(keys.iter().map(String::as_str)));
    let limit = async |rate| {
        let patch = json!({"exact": true, "limits": {"requests_per_second": rate}});
        node.rule("PATCH", "/v1/buckets/own", patch).await.expect(200);
    };
    limit(1).await;
    node.ask(&node.admin, batch()).await.expect(200);
    node.ask(&node.admin, batch()).await.expect_problem(429, "rate-limited");
    node.get(&node.admin, "/v1/kv/other/k").await.expect(404);
    limit(200).await;
    let stream = Request::get("/v1/keys/own").header("Accept", "application/x-ndjson");
    assert_eq!(node.until(&node.admin, stream, 200).await.text().lines().count(), 301);
    let page = node.until(&node.admin, Request::get("/v1/keys/own?limit=300"), 200).await;
    assert_eq!(column(page, "keys", "key").len(), 200, "one second's worth");
    // Each listed key counts as a request, so a few list requests exhaust the limit of 200 per second.
    node.until(&node.admin, Request::get("/v1/keys/own?limit=300"), 429).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wait_or_a_stream_holds_a_slot_until_its_client_disconnects() {
    let node = SharedNode::start().await;
    let (token, _) = node.token(json!({"limits": {"requests_at_once": 2}})).await;
    node.rule("PATCH", "/v1/buckets/own", json!({"changes": true})).await.expect(200);
    for target in ["/v1/kv/own/k?wait=50s", "/v1/changes/own"] {
        let waiting = Request::get(target)
            .header("Accept", "text/event-stream")
            .header("Authorization", format!("Bearer {token}"));
        let mut connections = Vec::new();
        // Open waiting requests until a plain GET is rejected. This may take extra tries: a waiting request is itself
        // rejected if the GET occupies the last slot at that moment.
        while node.get(&token, "/v1/kv/own/k").await.status != 429 {
            assert!(connections.len() < 200, "{target} holds no place");
            let mut connection = Connection::open(node.cluster.http(0)).await.expect("it listens");
            connection.send(&waiting.to_bytes()).await.expect("sent");
            connections.push(connection);
        }
        drop(connections);
        node.until(&token, Request::get("/v1/kv/own/k"), 404).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_bucket_takes_only_reads_deletions_and_new_expiries() {
    let node = SharedNode::start().await;
    let (token, _) = node.token(json!({})).await;
    node.ask(&token, puts(false, "own", &["a", "b"])).await.expect(200);
    node.rule("PATCH", "/v1/buckets/own", json!({"limits": {"stored_bytes": 1_500}}))
        .await
        .expect(200);
    let create = || Request::put("/v1/kv/own/a", "x").header("If-None-Match", "*");
    node.until(&token, create(), 403).await.expect_problem(403, "quota-exceeded");
    let changed = node.rule("PUT", "/v1/buckets/own", json!({"ttl": "1d"})).await.expect(200);
    assert_eq!(changed.json()["used_bytes"], 2_002);
    assert_eq!(node.get(&token, "/v1/buckets/own").await.json()["used_bytes"], 2_002);
    assert_eq!(
        column(node.ask(&token, puts(false, "own", &["c"])).await, "results", "code"),
        ["quota-exceeded"]
    );
    node.ask(&token, Request::new("PATCH", "/v1/kv/own/b?ttl=1h")).await.expect(204);
    node.get(&token, "/v1/kv/own/a").await.expect(200);
    node.ask(&token, Request::delete("/v1/kv/own/a")).await.expect(204);
    node.until(&token, create(), 204).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_route_names_another_bucket_to_an_isolated_token() {
    let node = SharedNode::start().await;
    let (token, _) = node.token(json!({"isolated": true})).await;
    for bucket in ["own", "hidden"] {
        node.rule("PUT", &format!("/v1/buckets/{bucket}"), json!({"exact": true}))
            .await
            .expect(200);
        node.ask(&node.admin, puts(false, bucket, &["a"])).await.expect(200);
    }
    let api = node.get(&token, "/openapi.json").await.json();
    let paths = api["paths"]
        .as_object()
        .expect("paths")
        .keys()
        .filter(|it| it.starts_with("/v1") && !it.contains('{'));
    for path in paths.map(String::as_str).chain(["/metrics", "/v1/buckets?all=true"]) {
        assert!(!node.get(&token, path).await.text().contains("hidden"), "{path}");
    }
    node.get(&token, "/v1/buckets/hidden").await.expect_problem(403, "forbidden");
    assert_eq!(node.get(&token, "/v1/buckets?all=true").await.json()["buckets"]["own"]["keys"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prefix_holds_in_every_kind_of_request_also_after_a_restart() {
    let mut node = SharedNode::start().await;
    let (token, _) = node.token(json!({"prefix": "b/"})).await;
    node.cluster.kill9(0);
    node.cluster.launch(0);
    node.cluster.wait_node_ready(0).await;
    for (bucket, is_exact) in [("own", false), ("own-exact", true)] {
        let properties =
            json!({"exact": is_exact, "changes": true, "indexes": {"i": {"fields": ["/t"]}}});
        node.until(
            &node.admin,
            Request::json("PATCH", &format!("/v1/buckets/{bucket}"), &properties),
            200,
        )
        .await;
        node.ask(&node.admin, puts(false, bucket, &["a/secret", "b/1", "c/secret", "d/secret"]))
            .await
            .expect(200);
        assert_eq!(
            column(node.ask(&token, puts(false, bucket, &["b/2", "b"])).await, "results", "status"),
            [204, 403]
        );
        node.ask(&token, puts(true, bucket, &["b/3", "b"])).await.expect_problem(403, "forbidden");
        node.ask(&token, Request::delete(format!("/v1/kv/{bucket}/a/secret"))).await.expect(403);
        for target in [
            "kv/B/a/secret",
            "kv64/B/YQ",
            "explain/B/a",
            "keys/B",
            "keys/B?prefix=b",
            "changes/B?since=beginning",
        ] {
            node.get(&token, &format!("/v1/{}", target.replace('B', bucket)))
                .await
                .expect_problem(403, "forbidden");
        }
        for target in [
            "kv/B/b%2F1",
            "keys/B?prefix=b/&start=a",
            "changes/B?prefix=b/&since=beginning",
            "index/B/i",
        ] {
            let text = node
                .get(&token, &format!("/v1/{}", target.replace('B', bucket)))
                .await
                .expect(200)
                .text();
            assert!(text.contains("b/1") && !text.contains("secret"), "{target}: {text}");
        }
        let query = format!("/v1/index/{bucket}/i?limit=1");
        let first = node.get(&token, &query).await.json();
        let cursor = first["next"].as_str().expect("a cursor");
        assert!(
            !String::from_utf8_lossy(&URL_SAFE_NO_PAD.decode(cursor).expect("base64"))
                .contains("secret")
        );
        let second = node.get(&token, &format!("{query}&cursor={cursor}")).await.json();
        assert_eq!([&first["keys"][0]["key"], &second["keys"][0]["key"]], ["b/1", "b/2"]);
        assert!(second["next"].is_null(), "a further page would tell of other keys");
        assert!(
            node.get(&token, "/v1/buckets?all=true").await.json()["buckets"][bucket]["keys"]
                .is_null()
        );
    }
    for (rights, prefix) in [("admin", "a"), ("read", "")] {
        let wrong = json!({"name": "n", "rights": [rights], "buckets": ["*"], "prefix": prefix});
        node.rule("POST", "/v1/tokens", wrong).await.expect_problem(400, "invalid-request");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_returned_values_are_charged_and_a_batch_stops_at_the_rate() {
    let node = SharedNode::start().await;
    let (token, _) = node.token(json!({"limits": {"bytes_per_second": 1}})).await;
    let keys: Vec<String> = (0..50).map(|it| it.to_string()).collect();
    let keys = Vec::from_iter(keys.iter().map(String::as_str));
    node.ask(&node.admin, puts(false, "own", &keys)).await.expect(200);
    for target in ["/v1/kv/own/0", "/v1/kv/own/0?wait=50ms"] {
        node.ask(&token, Request::get(target).header("If-None-Match", "*")).await.expect(304);
    }
    let gets = keys.iter().map(|key| json!({"method": "GET", "bucket": "own", "key": key}));
    let batch = Request::json("POST", "/v1/batch", &json!({"operations": Vec::from_iter(gets)}));
    let statuses = column(node.ask(&token, batch).await, "results", "status");
    assert_eq!(statuses, [vec![200; 8], vec![429; 42]].concat());
    node.rule("PATCH", "/v1/buckets/own", json!({"limits": {"bytes_per_second": 1}}))
        .await
        .expect(200);
    for status in [200, 429] {
        node.get(&node.admin, "/v1/kv/own/0").await.expect(status);
    }
}

/// The length of the bodies whose price a test checks.
const BODY_BYTES: usize = 100_000;

/// A rate at which [`BODY_BYTES`] are paid off after 1,000 s.
fn low_rate() -> Value {
    json!({"bytes_per_second": 100})
}

/// The debt of a token or a bucket under [`low_rate`], in multiples of [`BODY_BYTES`].
async fn bodies_owed(node: &SharedNode, token: &str, bucket: &str) -> u64 {
    let answer = node.get(token, &format!("/v1/kv/{bucket}/absent")).await;
    let seconds = answer.header("Retry-After").map_or(0, |it| it.parse().expect("a number"));
    (seconds + 500) / 1_000
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_body_is_charged_once_whether_or_not_its_request_succeeds() {
    let node = SharedNode::start().await;
    let (token, path) = node.token(json!({})).await;
    let text = "x".repeat(BODY_BYTES);
    let batch = |is_atomic: bool, mut operation: Value| {
        operation["bucket"] = json!("BUCKET");
        operation["key"] = json!("k");
        json!({"atomic": is_atomic, "operations": [operation]}).to_string()
    };
    let put = json!({"method": "PUT", "text": text});
    let wrong = json!({"method": "POST", "edit": text});
    let announced = |bytes: usize| format!("Content-Length: {bytes}\r\n");
    let cases = [
        ("PUT /v1/kv/BUCKET/k", String::new(), text.clone(), 204, 1),
        ("PUT /v1/kv/BUCKET/k", "If-Match: *\r\n".into(), text.clone(), 412, 1),
        ("PUT /v1/kv/BUCKET/k", "Idempotency-Key: a b\r\n".into(), text.clone(), 400, 1),
        ("PUT /v1/kv/BUCKET/k", announced(5 * BODY_BYTES), text.clone(), 400, 1),
        ("PUT /v1/kv/BUCKET/k", announced(1 << 30), String::new(), 413, 0),
        ("POST /v1/kv/BUCKET/k", String::new(), json!({"set": {"/a": text}}).to_string(), 200, 1),
        ("POST /v1/kv/BUCKET/k", String::new(), text.clone(), 400, 1),
        ("POST /v1/batch", String::new(), batch(false, put.clone()), 200, 1),
        ("POST /v1/batch", String::new(), batch(true, put), 200, 1),
        ("POST /v1/batch", String::new(), batch(false, wrong.clone()), 200, 1),
        ("POST /v1/batch", String::new(), batch(true, wrong), 400, 1),
    ];
    for (number, (line, mut headers, body, status, owed)) in cases.into_iter().enumerate() {
        let bucket = format!("own{number}");
        let properties = json!({"exact": true, "limits": low_rate()});
        node.rule("PATCH", &format!("/v1/buckets/{bucket}"), properties).await.expect(200);
        node.rule("PATCH", &path, json!({"limits": low_rate()})).await.expect(200);
        let body = body.replace("BUCKET", &bucket);
        if !headers.starts_with("Content-Length") {
            headers += &announced(body.len());
        }
        let request = format!(
            "{} HTTP/1.1\r\nHost: test\r\nAuthorization: Bearer {token}\r\nContent-Type: application/json\r\n{headers}\r\n{body}",
            line.replace("BUCKET", &bucket)
        );
        let mut connection = Connection::open(node.cluster.http(0)).await.expect("it listens");
        connection.send(request.as_bytes()).await.expect("sent");
        connection.finish_sending().await.expect("closed");
        assert_eq!(
            connection.answer("PUT").await.expect("a response").status,
            status,
            "case {number}"
        );
        let of_token = bodies_owed(&node, &token, "own").await;
        assert_eq!(
            [of_token, bodies_owed(&node, &node.admin, &bucket).await],
            [owed; 2],
            "case {number}"
        );
        // A request under no limit on bytes ends the token's debt.
        node.rule(
            "PATCH",
            &path,
            json!({"limits": {"bytes_per_second": null, "requests_at_once": 9}}),
        )
        .await
        .expect(200);
        node.get(&token, "/v1/kv/own/absent").await.expect(404);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_pays_for_a_forbidden_or_unreadable_batch_and_the_bucket_does_not() {
    let node = SharedNode::start().await;
    node.rule("PATCH", "/v1/buckets/other", json!({"limits": low_rate()})).await.expect(200);
    let (token, path) = node.token(json!({"limits": low_rate()})).await;
    let put =
        json!({"method": "PUT", "bucket": "other", "key": "k", "text": "x".repeat(BODY_BYTES)});
    for (operation, status) in [(put.clone(), 403), (json!([put]), 400)] {
        node.rule("PATCH", &path, json!({"limits": low_rate()})).await.expect(200);
        let batch = json!({"atomic": true, "operations": [operation]});
        node.ask(&token, Request::json("POST", "/v1/batch", &batch)).await.expect(status);
        assert_eq!(bodies_owed(&node, &token, "own").await, 1);
        assert_eq!(bodies_owed(&node, &node.admin, "other").await, 0);
        node.rule(
            "PATCH",
            &path,
            json!({"limits": {"bytes_per_second": null, "requests_at_once": 9}}),
        )
        .await
        .expect(200);
        node.get(&token, "/v1/kv/own/absent").await.expect(404);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_neither_sends_nor_gets_a_value_costs_no_bytes() {
    let node = SharedNode::start().await;
    for kind in ["declared", "documents", "exact"] {
        let properties = format!("/v1/buckets/{kind}");
        let key = format!("/v1/kv/{kind}/k");
        node.rule("PATCH", &properties, json!({kind: true, "changes": true})).await.expect(200);
        node.rule("PUT", &key, json!({"text": "x".repeat(BODY_BYTES)})).await.expect(204);
        node.rule("PATCH", &properties, json!({"limits": low_rate()})).await.expect(200);
        let long_ago = "Sun, 06 Nov 1994 08:49:37 GMT";
        for (request, status) in [
            (Request::new("PATCH", format!("{key}?ttl=1h")), 204),
            (Request::new("HEAD", &key), 200),
            (Request::get(&key).header("If-None-Match", "*"), 304),
            (Request::get(&key).header("If-Match", "\"other\""), 412),
            (Request::delete(&key).header("If-Unmodified-Since", long_ago), 412),
            (Request::get(format!("/v1/keys/{kind}")), 200),
            (Request::new("HEAD", format!("/v1/keys/{kind}?values=true")), 200),
            (Request::new("HEAD", format!("/v1/changes/{kind}?since=beginning&values=true")), 200),
        ] {
            node.ask(&node.admin, request.clone()).await.expect(status);
            assert_eq!(bodies_owed(&node, &node.admin, kind).await, 0, "{request:?}");
        }
        node.ask(&node.admin, Request::get(&key).header("Range", "bytes=0-1")).await.expect(206);
        assert_eq!(bodies_owed(&node, &node.admin, kind).await, 0, "only the range is returned");
        node.ask(&node.admin, Request::get(&key).header("Range", "bytes=0-")).await.expect(206);
        assert_eq!(bodies_owed(&node, &node.admin, kind).await, 1, "the whole value is returned");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hint_is_free_and_reveals_nothing_outside_the_prefix() {
    let node = SharedNode::start().await;
    let (token, _) = node.token(json!({"prefix": "1.", "limits": {"bytes_per_second": 1}})).await;
    let indexes = json!({"t": {"fields": ["/t"]}, "case": {"fields": ["/T"]}});
    node.rule("PATCH", "/v1/buckets/own", json!({"indexes": indexes})).await;
    let hints = async |token: &str, number: f64| {
        let mut found = Vec::new();
        for query in [format!("t?equal=%5B{number}%5D"), "case".into()] {
            let page = node.get(token, &format!("/v1/index/own/{query}")).await.expect(200).json();
            found.push(page["hint"].is_string());
        }
        found
    };
    node.ask(&node.admin, puts(false, "own", &["2.5"])).await.expect(200);
    assert_eq!(hints(&node.admin, 2.5).await, [true, true]);
    assert_eq!(hints(&token, 2.5).await, [false, false]);
    node.ask(&node.admin, puts(false, "own", &["1.5"])).await.expect(200);
    assert_eq!(hints(&token, 1.5).await, [true, true]);
    assert_eq!(hints(&token, 2.5).await, [false, true]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_content_type_carries_no_data_past_a_quota() {
    let node = SharedNode::start().await;
    node.rule("PATCH", "/v1/buckets/own", json!({"limits": {"stored_bytes": 100}}))
        .await
        .expect(200);
    let long = "x".repeat(513);
    for (bucket, status) in [("own", 431), ("unlimited", 204)] {
        let put = Request::put(format!("/v1/kv/{bucket}/k"), "").header("Content-Type", &long);
        node.ask(&node.admin, put).await.expect(status);
        let put = json!({"method": "PUT", "bucket": bucket, "key": "k", "text": "", "content_encoding": long});
        let batch = node.rule("POST", "/v1/batch", json!({"operations": [put]})).await;
        assert_eq!(column(batch, "results", "status"), [status]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_prefix_has_its_own_idempotency_keys() {
    let node = SharedNode::start().await;
    node.rule("PUT", "/v1/buckets/own", json!({"exact": true})).await.expect(200);
    for prefix in ["ada/", "bob/"] {
        let (token, _) = node.token(json!({"prefix": prefix})).await;
        for is_replay in ["false", "true"] {
            let batch = puts(true, "own", &[prefix]).header("Idempotency-Key", "order-1");
            let done = node.ask(&token, batch).await.expect(200);
            assert_eq!(done.header("Starling-Replayed"), Some(is_replay));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_ends_when_its_certificate_is_narrowed_to_a_prefix() {
    let node = Secured::start(1, "auth = \"enforce\"\n").await;
    node.certificates.cert(&["client", "ada"]).await;
    node.ask(0, Method::PUT, "/v1/buckets/b", r#"{"changes": true}"#).await;
    let mut token =
        json!({"name": "ada", "rights": ["read"], "buckets": ["b"], "certificate": "ada"});
    let (_, wide) = node.ask(0, Method::POST, "/v1/tokens", &token.to_string()).await;
    let wide: Value = serde_json::from_str(&wide).expect("JSON");
    let follow = node.certificates.client(Some("ada")).get(node.url(0, "/v1/changes/b"));
    let stream = follow.header("Accept", "text/event-stream").send().await.expect("a response");
    assert_eq!(stream.status(), 200);
    token["prefix"] = json!("ada/");
    assert_eq!(node.ask(0, Method::POST, "/v1/tokens", &token.to_string()).await.0, 201);
    let path = format!("/v1/tokens/{}", wide["id"].as_str().expect("an id"));
    assert_eq!(node.ask(0, Method::DELETE, &path, "").await.0, 204);
    assert_eq!(node.ask(0, Method::PUT, "/v1/kv/b/secret", "x").await.0, 204);
    let events = tokio::time::timeout(Duration::from_secs(60), stream.text()).await;
    let events = events.expect("it ends").expect("text");
    assert!(events.contains("forbidden") && !events.contains("secret"), "{events}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_count_stays_within_a_prefix_and_pays_for_each_key() {
    let node = SharedNode::start().await;
    let (token, path) = node.token(json!({"prefix": "b/"})).await;
    for (bucket, is_exact) in [("own", false), ("own-exact", true)] {
        let properties = json!({"exact": is_exact, "indexes": {"i": {"fields": ["/t"]}}});
        node.until(
            &node.admin,
            Request::json("PATCH", &format!("/v1/buckets/{bucket}"), &properties),
            200,
        )
        .await;
        node.ask(&node.admin, puts(false, bucket, &["a", "b/1", "b/2", "b/3", "c"]))
            .await
            .expect(200);
        node.get(&token, &format!("/v1/keys/{bucket}?count=true"))
            .await
            .expect_problem(403, "forbidden");
        for target in [format!("keys/{bucket}?prefix=b/&"), format!("index/{bucket}/i?")] {
            let count = node.get(&token, &format!("/v1/{target}count=true")).await.expect(200);
            assert_eq!(count.json(), json!({"count": 3, "next": null}), "{target}");
            for wrong in
                ["count=true&values=true", "count=true&limit=10001", "count=1", "limit=1001"]
            {
                node.get(&token, &format!("/v1/{target}{wrong}"))
                    .await
                    .expect_problem(400, "invalid-parameter");
            }
        }
    }
    node.rule("PATCH", &path, json!({"limits": {"requests_per_second": 2}})).await.expect(200);
    let page = node.get(&token, "/v1/index/own-exact/i?count=true").await.expect(200).json();
    assert!(page["count"] == 2 && page["next"].is_string(), "{page}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expect_needs_the_right_to_read() {
    let node = SharedNode::start().await;
    node.rule("PATCH", "/v1/buckets/own", json!({"exact": true})).await.expect(200);
    let rights = json!({"name": "writer", "rights": ["write"], "buckets": ["own"]});
    let made = node.rule("POST", "/v1/tokens", rights).await.expect(201).json();
    let writer = made["secret"].as_str().expect("a secret");
    let (both, _) = node.token(json!({})).await;
    let guess = json!({"expect": {"/pin": null}});
    let operations = json!([{"method": "POST", "bucket": "own", "key": "k", "edit": guess}]);
    for request in [
        Request::json("POST", "/v1/kv/own/k", &guess),
        Request::json("POST", "/v1/batch", &json!({"atomic": true, "operations": operations})),
    ] {
        node.ask(writer, request.clone()).await.expect_problem(403, "forbidden");
        node.ask(&both, request).await.expect(200);
    }
    let plain = Request::json("POST", "/v1/kv/own/k", &json!({"set": {"/pin": 1}}));
    node.ask(writer, plain).await.expect(200);
}
