//! Indexes over HTTP, on real processes.

use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::http::Request;

fn get(target: &str) -> Request {
    let escaped = target.replace('"', "%22").replace('[', "%5B").replace(']', "%5D");
    Request::new("GET", format!("/v1/index/{escaped}"))
}

fn batch(is_atomic: bool, bucket: &str, values: &[(&str, Value)]) -> Request {
    let put = |(key, value): &(&str, Value)| json!({"method": "PUT", "bucket": bucket, "key": key, "value": base64_of(value)});
    Request::json(
        "POST",
        "/v1/batch",
        &json!({"atomic": is_atomic, "operations": Vec::from_iter(values.iter().map(put))}),
    )
}

fn base64_of(value: &Value) -> String {
    base64::Engine::encode(&base64::engine::general_purpose::STANDARD, value.to_string())
}

/// The keys of all pages, with spaces between them.
async fn keys(cluster: &Cluster, query: &str) -> String {
    let mut keys = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = cluster
            .ask(keys.len() % 3, get(&format!("{query}&cursor={cursor}")))
            .await
            .expect(200)
            .json();
        keys.extend(
            page["keys"]
                .as_array()
                .expect("a list")
                .iter()
                .map(|it| it["key"].as_str().expect("text").to_owned()),
        );
        match page["next"].as_str() {
            Some(next) => cursor = next.into(),
            None => return keys.join(" "),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_kinds_of_bucket_are_queried_alike() {
    let cluster = Cluster::start(3).await;
    for (bucket, is_exact) in [("ordinary", false), ("exact", true)] {
        let properties = format!("/v1/buckets/{bucket}");
        cluster
            .ask(0, Request::json("PUT", &properties, &json!({"exact": is_exact})))
            .await
            .expect(200);
        let order = |status: &str, date: Value| json!({"status": status, "date": date});
        let orders = [
            ("a", order("paid", json!("2026-12-02"))),
            ("b", order("paid", json!("2026-11-30"))),
            ("c", order("paid", json!(7))),
            ("d", order("open", json!(["2026-12-01", "2026 +"]))),
            ("e", json!("no object")),
        ];
        cluster.ask(1, batch(false, bucket, &orders)).await.expect(200);
        let indexes = json!({"i": {"fields": ["/status", "/date"]}});
        let declared = cluster
            .ask(2, Request::json("PATCH", &properties, &json!({"indexes": indexes})))
            .await
            .json();
        assert_eq!(declared["indexes"], indexes);
        while cluster.ask(0, Request::new("GET", &properties)).await.json()["index_states"]
            != json!({"i": "ready"})
        {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
        for (query, expected) in [
            ("limit=2", "d d c b a"),
            ("limit=1&reverse=true", "a b c d d"),
            (r#"equal=["paid"]&start="2026-12""#, "a"),
            (r#"equal=["paid"]&end="2026-12""#, "b"),
            (r#"equal=["paid"]&end=7.5"#, "c"),
            (r#"equal=["paid"]&start=8&end=1"#, ""),
            (r#"equal=["open"]&prefix=2026+%2B"#, "d"),
            (r#"equal=["paid",7.0]"#, "c"),
            ("equal=[null]", ""),
        ] {
            assert_eq!(
                keys(&cluster, &format!("{bucket}/i?{query}")).await,
                expected,
                "{bucket}: {query}"
            );
        }
        let page = cluster
            .ask(0, get(&format!(r#"{bucket}/i?equal=["paid",7]&values=true"#)))
            .await
            .json();
        assert_eq!(page["keys"][0]["value"], base64_of(&orders[2].1));
        for (query, status, code) in [
            ("other", 404, "no-such-index"),
            ("i?consistency=quorum", 400, "invalid-parameter"),
            ("i?equal=[1,2]&prefix=a", 400, "invalid-parameter"),
            ("i?start=paid", 400, "invalid-parameter"),
            ("i?cursor=AAAA", 400, "invalid-cursor"),
        ] {
            assert_eq!(
                cluster.ask(0, get(&format!("{bucket}/{query}"))).await.expect(status).json()["code"],
                code
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_names_the_unique_index() {
    let cluster = Cluster::start(1).await;
    let properties =
        json!({"exact": true, "indexes": {"by-mail": {"fields": ["/mail"], "unique": true}}});
    while cluster.ask(0, Request::json("PUT", "/v1/buckets/users", &properties)).await.json()["index_states"]
        ["by-mail"]
        != "ready"
    {}
    let mail = |number: u8| json!({"mail": number});
    cluster.ask(0, Request::json("PUT", "/v1/kv/users/ada", &mail(1))).await.expect(204);
    let edit = Request::json("POST", "/v1/kv/users/eve", &json!({"increment": {"/mail": 1}}));
    let both = [("bob", mail(2)), ("eve", mail(1))];
    for request in
        [Request::json("PUT", "/v1/kv/users/eve", &mail(1)), edit, batch(true, "users", &both)]
    {
        let problem = cluster.ask(0, request).await.expect(409).json();
        let told = json!([problem["code"], problem["index"], problem["maybe_applied"]]);
        assert_eq!(told, json!(["not-unique", "by-mail", false]));
    }
    for (is_atomic, status_of_bob) in [(true, 424), (false, 204)] {
        let results = &cluster.ask(0, batch(is_atomic, "users", &both)).await.json()["results"];
        let told = json!([results[0]["status"], results[1]["status"], results[1]["index"]]);
        assert_eq!(told, json!([status_of_bob, 409, "by-mail"]));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_values_with_megabytes_of_rows_are_indexed_except_in_one_atomic_batch() {
    let cluster = Cluster::start(3).await;
    let names: Vec<String> = (0..35).map(|number| format!("{number:01000}")).collect();
    let tags = |first: u32| json!({"tags": Vec::from_iter(first..first + 256)});
    // Each key is written twice. The index rows are so large that the two writes land in different storage batches.
    let writes = [0, 100].map(|first| names.iter().map(move |name| (name.as_str(), tags(first))));
    let writes: Vec<(&str, Value)> = writes.into_iter().flatten().collect();
    for (bucket, is_exact) in [("ordinary", false), ("exact", true)] {
        let path = format!("/v1/buckets/{bucket}");
        let declare = async |name: &str| {
            let properties = json!({"exact": is_exact, "indexes": {name: {"fields": ["/tags"]}}});
            let mut shown = cluster.ask(0, Request::json("PUT", &path, &properties)).await.json();
            while shown["index_states"][name] != "ready" {
                shown = cluster.ask(0, Request::new("GET", &*path)).await.expect(200).json();
            }
        };
        declare("before").await;
        if is_exact {
            cluster.ask(0, batch(true, bucket, &writes)).await.expect(413);
        }
        let mut all = json!({"operations": []});
        for (key, value) in &writes {
            let put = json!({"method": "PUT", "bucket": bucket, "key": key, "json": value});
            all["operations"].as_array_mut().expect("a list").push(put);
        }
        let written =
            cluster.ask(0, Request::json("POST", "/v1/batch?timeout=30s", &all)).await.json();
        assert!(
            written["results"].as_array().expect("a list").iter().all(|it| it["status"] == 204)
        );
        for name in ["before", "after"] {
            declare(name).await;
            let query = |tag: u32| format!("{bucket}/{name}?limit=4&equal=[{tag}]");
            assert_eq!(keys(&cluster, &query(355)).await, names.join(" "));
            assert_eq!(keys(&cluster, &query(0)).await, "");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn properties_can_be_sent_back_and_a_wrong_parameter_names_the_right_ones() {
    let cluster = Cluster::start(1).await;
    let properties = json!({"indexes": {"i": {"fields": ["/t"]}}});
    let shown = cluster.ask(0, Request::json("PUT", "/v1/buckets/b", &properties)).await.json();
    let again = cluster.ask(0, Request::json("PUT", "/v1/buckets/b", &shown)).await.json();
    assert_eq!(again["indexes"], shown["indexes"]);
    let problem = cluster.ask(0, get("b/i?equals=[1]")).await.expect(400).json();
    assert!(problem["detail"].as_str().expect("text").contains("queries take equal,"), "{problem}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_patch_of_an_index_keeps_what_it_omits_and_a_put_does_not() {
    let cluster = Cluster::start(1).await;
    let send = async |method, index: &Value| {
        let properties = json!({"exact": true, "indexes": {"i": index}});
        cluster.ask(0, Request::json(method, "/v1/buckets/b", &properties)).await
    };
    send("PATCH", &json!({"unique": true})).await.expect_problem(400, "invalid-parameter");
    let plain = json!({"fields": ["/b"]});
    let unique = json!({"fields": ["/b"], "unique": true});
    send("PATCH", &json!({"fields": ["/a"], "unique": true})).await;
    for (method, index, expected) in [
        ("PATCH", &plain, &unique),
        ("PATCH", &json!({}), &unique),
        ("PATCH", &json!({"unique": false}), &plain),
        ("PATCH", &json!({"unique": true}), &unique),
        ("PATCH", &json!({"unique": null}), &plain),
        ("PUT", &unique, &unique),
        ("PUT", &plain, &plain),
    ] {
        assert_eq!(&send(method, index).await.json()["indexes"]["i"], expected, "{method} {index}");
    }
    for (method, wrong) in [
        ("PUT", json!({"unique": true})),
        ("PATCH", json!({"fields": null})),
        ("PATCH", json!({"fields": ["b"]})),
        ("PATCH", json!({"uniqe": true})),
        ("PATCH", json!([["/b"], true])),
    ] {
        send(method, &wrong).await.expect_problem(400, "invalid-parameter");
    }
}

/// Declares indexes, and returns the hint of the first response in which all are ready.
async fn declare(cluster: &Cluster, bucket: &str, properties: &Value) -> Value {
    loop {
        let request = Request::json("PATCH", &format!("/v1/buckets/{bucket}"), properties);
        let response = cluster.ask(0, request).await;
        if response.status != 202 {
            return response.expect(200).json()["hint"].take();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_query_gets_a_hint_only_if_another_type_would_match() {
    let cluster = Cluster::start(3).await;
    for (bucket, is_exact) in [("ordinary", false), ("exact", true)] {
        let indexes = json!({"i": {"fields": ["/a", "/b"]}});
        let hint = declare(&cluster, bucket, &json!({"exact": is_exact, "indexes": indexes})).await;
        assert_eq!(hint, Value::Null, "the bucket is empty");
        let values = [
            ("1", json!({"a": "10115", "b": "10"})),
            ("2", json!({"a": 777, "b": true})),
            ("3", json!({"a": "x", "b": "TRUE"})),
            ("4", json!({"a": "queue", "b": ["never", "2026-12-01", "10"]})),
        ];
        cluster.ask(1, batch(false, bucket, &values)).await.expect(200);
        for (query, expected) in [
            ("equal=[null]", Some("null")),
            ("start=null", Some("null")),
            ("equal=[10115]", Some("a string in /a where the query has a number")),
            (r#"equal=["777"]"#, Some("a number in /a where the query has a string")),
            ("equal=[10115,10]", Some("a number, and a string in /b")),
            (r#"equal=["x",true]"#, Some("a string in /b where the query has a boolean")),
            (r#"equal=[777,"true"]"#, Some("a boolean in /b")),
            ("start=9000&end=20000", Some("a string in /a")),
            (r#"equal=["queue"]&start=9"#, Some("a string in /b")),
            (r#"start="700"&end="800""#, Some("a number in /a")),
            ("prefix=77", Some("a number in /a")),
            ("equal=[10116]", None),
            (r#"equal=["unused"]"#, None),
            (r#"equal=["x",null]"#, None),
            (r#"equal=["queue"]&start=11"#, None),
            (r#"equal=["queue"]&end=9"#, None),
            ("prefix=9999", None),
        ] {
            let request = get(&format!("{bucket}/i?{query}"));
            let page = cluster.ask(2, request.clone()).await.expect(200).json();
            assert_eq!((&page["keys"], &page["next"]), (&json!([]), &Value::Null), "{query}");
            let hint = page.get("hint").map(|hint| hint.as_str().expect("text"));
            assert_eq!(hint.is_some(), expected.is_some(), "{bucket}: {query}: {hint:?}");
            let Some((hint, expected)) = hint.zip(expected) else { continue };
            assert!(hint.contains(expected), "{bucket}: {query}: {hint}");
            assert!(!hint.contains(|it: char| it.is_ascii_digit()), "it has a value: {hint}");
            let lines = cluster.ask(2, request.header("Accept", "application/x-ndjson")).await;
            assert_eq!(lines.json(), json!({"next": null, "hint": hint}));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_index_without_terms_is_explained_but_an_empty_queue_is_not() {
    let cluster = Cluster::start(1).await;
    let user = json!({"phones": [{"number": "5"}], "login": {"name": "ada"}, "MAIL": "m"});
    cluster.ask(0, batch(false, "users", &[("ada", user)])).await.expect(200);
    cluster.ask(0, Request::put("/v1/kv/texts/a", "{'mail': 'm'}")).await.expect(204);
    let packed = Request::put("/v1/kv/packed/a", "{}").header("Content-Encoding", "gzip");
    cluster.ask(0, packed).await.expect(204);
    let on = |field| json!({"indexes": {"i": {"fields": [field]}}});
    let poll = async |bucket| cluster.ask(0, get(&format!("{bucket}/i"))).await.json();
    for (bucket, field, why) in [
        ("users", "/phones/number", "inside an array"),
        ("users", "/login.name", "with /login/name"),
        ("users", "/mail", "with /MAIL"),
        ("texts", "/mail", "not JSON"),
        ("packed", "/mail", "Content-Encoding"),
    ] {
        let hint = declare(&cluster, bucket, &on(field)).await;
        assert!(hint.as_str().is_some_and(|it| it.contains(why)), "{field}: {hint}");
        assert_eq!(poll(bucket).await["hint"], hint);
    }
    assert_eq!(declare(&cluster, "users", &json!({"sloppy": false})).await, Value::Null);
    assert_eq!(declare(&cluster, "users", &on("/MAIL")).await, Value::Null);

    assert!(declare(&cluster, "users", &on("/due")).await.is_string());
    assert_eq!(poll("users").await, json!({"keys": [], "sorted": true, "next": null}));
    let shown = cluster.ask(0, Request::json("PUT", "/v1/buckets/users", &on("/due"))).await.json();
    assert!(shown["hint"].is_string(), "{shown}");
    cluster.ask(0, Request::json("PUT", "/v1/buckets/users", &shown)).await.expect(200);
}
