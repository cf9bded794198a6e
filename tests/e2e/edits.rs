//! Edits on real processes, in document buckets and in exact ones.

use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::http::Request;
use crate::process::run;

const KINDS: [&str; 2] = ["documents", "exact"];

fn with_json(method: &str, target: &str, body: &Value) -> Request {
    Request::new(method, target).header("Content-Type", "application/json").body(body.to_string())
}

fn edit(target: &str, edit: &Value) -> Request {
    with_json("POST", &format!("/v1/kv/{target}"), edit)
}

fn batch(is_atomic: bool, operations: &Value) -> Request {
    with_json("POST", "/v1/batch", &json!({"atomic": is_atomic, "operations": operations}))
}

/// A cluster with the buckets `documents` and `exact`.
async fn started(nodes: usize) -> Cluster {
    let cluster = Cluster::start(nodes).await;
    for kind in KINDS {
        let set =
            with_json("PUT", &format!("/v1/buckets/{kind}"), &json!({kind: true, "changes": true}));
        assert_eq!(cluster.ask(0, set).await.expect(200).json()[kind], true);
    }
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_kinds_of_bucket_edit_alike() {
    let cluster = started(3).await;
    for kind in KINDS {
        let key = format!("{kind}/ada");
        let url = format!("/v1/kv/{kind}/ada");
        let before = r#"{"visits": 7, "tags": ["old", "x"], "draft": 1.50}"#;
        let put = cluster.ask(0, Request::put(format!("{url}?ttl=1h"), before)).await.expect(204);
        let all = json!({"increment": {"/visits": 1}, "add": {"/tags": ["new"]}, "remove": {"/tags": ["old"]},
            "set": {"/address/city": "Lima"}, "delete": ["/draft"]});
        let request =
            edit(&key, &all).header("Idempotency-Key", "a").header("Starling-Sender", "me");
        for (node, replayed) in [(0, "false"), (1, "true"), (2, "true")] {
            let done = cluster.ask(node, request.clone()).await.expect(200);
            assert_eq!(
                (done.json(), done.header("Starling-Replayed")),
                (json!({"counters": {"/visits": 8}}), Some(replayed))
            );
            assert_eq!(done.header("Starling-Expires"), put.header("Starling-Expires"));
        }
        let after = r#"{"address":{"city":"Lima"},"tags":["x","new"],"visits":8}"#;
        let got = cluster.ask(1, Request::get(&url)).await.expect(200);
        assert_eq!(
            (got.text().as_str(), got.header("Content-Type")),
            (after, Some("application/json"))
        );
        let head = cluster.ask(2, Request::new("HEAD", &url)).await.expect(200);
        assert_eq!(head.header("Content-Length"), Some(after.len().to_string().as_str()));
        for (target, list) in [
            (format!("keys/{kind}"), "keys"),
            (format!("changes/{kind}?since=beginning"), "changes"),
        ] {
            let entry =
                cluster.ask(2, Request::get(format!("/v1/{target}"))).await.expect(200).json()
                    [list][0]
                    .take();
            assert_eq!(
                (&entry["bytes"], entry["etag"].as_str()),
                (&json!(after.len()), got.header("ETag")),
                "{entry}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_kinds_of_bucket_refuse_touch_and_delete_alike() {
    let cluster = started(3).await;
    for kind in KINDS {
        let key = format!("{kind}/ada");
        let url = format!("/v1/kv/{kind}/ada");
        let before = r#"{"visits": 6, "tags": []}"#;
        let put = cluster.ask(0, Request::put(format!("{url}?ttl=1h"), before)).await.expect(204);
        let two = edit(&key, &json!({"increment": {"/visits": 2}})).header("Idempotency-Key", "a");
        cluster.ask(0, two).await.expect(200);
        let got = cluster.ask(1, Request::get(&url)).await.expect(200);

        let one = json!({"increment": {"/visits": 1}});
        cluster
            .ask(0, edit(&key, &one).header("Idempotency-Key", "a"))
            .await
            .expect_problem(422, "idempotency-key-reused");
        cluster
            .ask(0, edit(&key, &one).context(put.context()))
            .await
            .expect_problem(412, "precondition-failed");
        cluster
            .ask(0, edit(&key, &json!({"increment": {"/visits": 1, "/tags": 1}})))
            .await
            .expect_problem(409, "wrong-type");
        assert_eq!(
            cluster.ask(1, edit(&key, &one).context(got.context())).await.expect(200).json()["counters"]
                ["/visits"],
            9
        );
        let touch = Request::new("PATCH", format!("{url}?ttl=none"));
        assert_eq!(
            cluster.ask(2, touch.clone()).await.expect(204).header("Starling-Expires"),
            None
        );
        cluster.ask(0, Request::delete(&url)).await.expect(204);
        for request in [Request::get(&url), touch] {
            assert_eq!(
                cluster.ask(1, request).await.expect(404).header("Starling-Deleted"),
                Some("true")
            );
        }
        let explained =
            cluster.ask(0, Request::get(format!("/v1/explain/{key}"))).await.expect(200).text();
        assert!(explained.contains(r#""deleted":true"#), "{explained}");
        assert_eq!(
            cluster.ask(2, edit(&key, &one)).await.expect(200).json()["counters"]["/visits"],
            1
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_requests_get_the_errors_of_the_manual() {
    let cluster = started(1).await;
    let one = json!({"increment": {"/n": 1}});
    let url = "/v1/kv/documents/k";
    let many: Vec<String> = (0..101).map(|at| format!("/{at}")).collect();
    let bucket = |properties: Value| with_json("PATCH", "/v1/buckets/documents", &properties);
    for (request, status, code) in [
        (edit("plain/k", &one), 409, "documents-off"),
        (edit("plain/k", &json!({})), 400, "invalid-request"),
        (Request::put(url, "[1]"), 400, "invalid-request"),
        (Request::put(url, "{}").header("Starling-Meta-A", "b"), 400, "invalid-request"),
        (edit("exact/k", &one).header("Content-Encoding", "gzip"), 400, "invalid-request"),
        (edit("documents/k", &one).header("Starling-Sender", "a b"), 400, "invalid-request"),
        (edit("documents/k", &json!({"at_least": {"/n": 0}})), 400, "invalid-request"),
        (edit("documents/k?sloppy=true", &one), 400, "invalid-parameter"),
        (edit("documents/k?consistency=any", &one), 400, "invalid-parameter"),
        (Request::get(format!("{url}?version=1")), 400, "invalid-parameter"),
        (Request::get(format!("{url}?sloppy=true")), 400, "invalid-parameter"),
        (bucket(json!({"exact": true})), 400, "invalid-parameter"),
        (bucket(json!({"resolve": "lww"})), 400, "invalid-parameter"),
        (bucket(json!({"sloppy": true})), 400, "invalid-parameter"),
        (edit("exact/k", &json!({"delete": many})), 413, "value-too-large"),
        (Request::put(url, json!({"a": "x".repeat(1 << 20)}).to_string()), 413, "value-too-large"),
        (Request::get(url), 404, "not-found"),
    ] {
        cluster.ask(0, request).await.expect_problem(status, code);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sale_with_its_order_is_one_request_and_never_oversells() {
    let cluster = started(3).await;
    cluster.ask(0, Request::put("/v1/kv/exact/tea", r#"{"stock": 5}"#)).await.expect(204);
    let sale = |order: usize, edit: &Value| {
        batch(
            true,
            &json!([
                {"method": "PUT", "bucket": "exact", "key": format!("order-{order}"), "json": {}},
                {"method": "POST", "bucket": "exact", "key": "tea", "edit": edit},
            ]),
        )
    };
    let take_one = json!({"increment": {"/stock": -1}, "at_least": {"/stock": 0}});
    let sales = join_all((0..12).map(|order| cluster.ask(order % 3, sale(order, &take_one)))).await;
    let (sold, refused): (Vec<_>, Vec<_>) = sales.into_iter().partition(|sale| sale.status == 200);
    let mut left: Vec<_> =
        sold.iter().map(|it| it.json()["results"][1]["counters"]["/stock"].as_i64()).collect();
    left.sort();
    assert_eq!(left, [0, 1, 2, 3, 4].map(Some));
    for sale in refused {
        let results = sale.expect_problem(412, "precondition-failed").json()["results"].take();
        assert!(
            results[0]["status"] == 424 && results[1]["detail"].to_string().contains("at_least"),
            "{results}"
        );
    }
    let wrong = cluster
        .ask(0, sale(99, &json!({"add": {"/stock": [1]}})))
        .await
        .expect_problem(409, "wrong-type");
    assert!(wrong.text().contains("operations[1]"), "{}", wrong.text());
    let orders = cluster.ask(0, Request::get("/v1/keys/exact?prefix=order")).await.json();
    assert_eq!(orders["keys"].as_array().map(Vec::len), Some(5));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn edits_of_a_batch_fail_alone_and_share_their_receipts_with_single_requests() {
    let cluster = started(3).await;
    let one = json!({"increment": {"/n": 1}});
    let post = |bucket: &str, key: &str| json!({"method": "POST", "bucket": bucket, "key": key, "edit": one, "sender": "s"});
    let mut operations = [
        post("documents", "a"),
        post("documents", "b"),
        post("plain", "a"),
        post("exact", "a"),
        post("documents", "a"),
    ];
    operations[1]["idempotency_key"] = "once".into();
    let results =
        cluster.ask(0, batch(false, &json!(operations))).await.expect(200).json()["results"].take();
    let told = [0, 1, 2, 3, 4]
        .map(|at| (results[at]["status"].as_u64(), results[at]["counters"]["/n"].as_u64()));
    assert_eq!(
        told,
        [(200, Some(1)), (200, Some(1)), (409, None), (200, Some(1)), (200, Some(2))]
            .map(|(status, n)| (Some(status), n))
    );
    let again = cluster
        .ask(1, edit("documents/b", &one).header("Idempotency-Key", "once"))
        .await
        .expect(200);
    assert_eq!(again.header("Starling-Replayed"), Some("true"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_batch_counts_once_or_is_refused() {
    let cluster = started(1).await;
    let increments = |bucket: &str, count: usize| {
        let post = |at| json!({"method": "POST", "bucket": bucket, "key": "k", "edit": {"increment": {"/n": 1}}, "idempotency_key": format!("k{at}")});
        with_json(
            "POST",
            "/v1/batch?timeout=60s",
            &json!({"operations": Vec::from_iter((0..count).map(post))}),
        )
    };
    cluster.ask(0, increments("documents", 65)).await.expect_problem(400, "invalid-request");
    for (bucket, count) in [("documents", 64), ("exact", 129)] {
        for _ in 0..2 {
            assert_eq!(
                cluster.ask(0, increments(bucket, count)).await.expect(200).json()["failed"],
                0
            );
        }
        assert_eq!(
            cluster.ask(0, Request::get(format!("/v1/kv/{bucket}/k"))).await.json()["n"],
            count
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_limit_of_writes_of_one_document_holds_for_puts_and_deletes() {
    let cluster = started(1).await;
    for write in [json!({"method": "PUT", "json": {}}), json!({"method": "DELETE"})] {
        let named = |at| {
            let mut write = write.clone();
            write["bucket"] = json!("documents");
            write["key"] = json!("k");
            write["idempotency_key"] = json!(format!("k{at}"));
            write
        };
        let writes = batch(false, &(0..65).map(named).collect());
        cluster.ask(0, writes).await.expect_problem(400, "invalid-request");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_may_name_a_sender_only_once_for_each_document() {
    let cluster = started(1).await;
    for (case, (bucket, keys, senders, status)) in [
        ("documents", ["a", "a"], ["s", "s"], 400),
        ("documents", ["a", "a"], ["s", "t"], 200),
        ("documents", ["b", "c"], ["s", "s"], 200),
        ("exact", ["a", "a"], ["s", "s"], 200),
    ]
    .into_iter()
    .enumerate()
    {
        let post = |at: usize| {
            json!({"method": "POST", "bucket": bucket, "key": keys[at], "sender": senders[at],
                                      "edit": {"increment": {"/n": 1}}, "idempotency_key": format!("{case}-{at}")})
        };
        let send = || cluster.ask(0, batch(false, &json!([post(0), post(1)])));
        let first = send().await;
        let retry = send().await.json();
        let replayed = [0, 1].map(|at| retry["results"][at]["replayed"] == true);
        assert_eq!((first.status, replayed), (status, [status == 200; 2]), "{retry}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_command_edits_and_the_benchmark_counts_every_increment() {
    let cluster = started(1).await;
    let node = format!("http://{}", cluster.http(0));
    let starling = async |line: &str| {
        let output =
            run(&[&line.split(' ').collect::<Vec<_>>()[..], &["--node", &node]].concat()).await;
        (
            output.status.code(),
            String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8"),
        )
    };
    let edited =
        starling("edit documents k --increment /n=2 --add /s=new --add /s=1.10 --set /a/zip=01234")
            .await;
    assert_eq!(edited, (Some(0), "/n=2\n".into()));
    assert_eq!(
        starling(r#"edit documents k {"remove":{"/s":["new"]}}"#).await,
        (Some(0), String::new())
    );
    assert_eq!(
        starling("get documents k").await.1.trim(),
        r#"{"a":{"zip":"01234"},"n":2,"s":[1.10]}"#
    );
    for _ in 0..2 {
        let repeated = starling("edit documents k --increment /n=5 --idempotency-key once").await;
        assert_eq!(repeated, (Some(0), "/n=7\n".into()));
    }
    let (code, why) = starling("edit exact k --increment /n=-1 --at-least /n=0").await;
    assert!(code == Some(1) && why.contains("outside at_least of /n"), "{why}");
    assert_eq!(starling("edit documents k --set /a={").await.0, Some(2));
    // Use only 16 connections. A busy node may reject requests beyond 32 at once, and the benchmark does not retry
    // them.
    let bench = "bench counter --keys 1 --count 300 --warm-up 0 --connections 16";
    for (bucket, option) in [("bench-counter", ""), ("exact", " --bucket exact")] {
        let (code, printed) = starling(&format!("{bench}{option}")).await;
        assert_eq!(code, Some(0), "{printed}");
        assert_eq!(
            starling(&format!("get {bucket} key-00000000")).await.1.trim(),
            r#"{"n":300}"#,
            "{printed}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_with_a_byte_order_mark_or_half_a_surrogate_pair_is_accepted() {
    let cluster = started(1).await;
    let marked = |method: &str, target: &str, json: &str| {
        let request = Request::new(method, target).header("Content-Type", "application/json");
        cluster.ask(0, request.body(format!("\u{feff}{json}")))
    };
    for kind in KINDS {
        let url = format!("/v1/kv/{kind}/k");
        marked("PATCH", &format!("/v1/buckets/{kind}"), r#"{"ttl": "1h"}"#).await.expect(200);
        marked("PUT", &url, r#"{"a": "hi \ud83d"}"#).await.expect(204);
        marked("POST", &url, r#"{"increment": {"/n": 1}}"#).await.expect(200);
        let set = format!(
            r#"{{"method": "POST", "bucket": "{kind}", "key": "k", "edit": {{"set": {{"/b": "\ude00"}}}}}}"#
        );
        marked("POST", "/v1/batch", &format!(r#"{{"operations": [{set}]}}"#)).await.expect(200);
        let got = cluster.ask(0, Request::get(&url)).await.expect(200);
        assert_eq!(got.text(), r#"{"a":"hi \ud83d","b":"\ude00","n":1}"#);
    }
    marked("PUT", "/v1/kv/exact/k", r#"{"twice": 1, "twice": 2}"#).await.expect(204);
    let refused = marked("POST", "/v1/kv/exact/k", r#"{"increment": {"/n": 1}}"#).await;
    assert!(refused.expect_problem(409, "wrong-type").text().contains(r#"field \"twice\" twice"#));
}
