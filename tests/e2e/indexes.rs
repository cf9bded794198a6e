//! Indexes over HTTP, on real processes.

use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::http::Request;

fn with_json(method: &str, target: &str, body: &Value) -> Request {
    Request::new(method, target).header("Content-Type", "application/json").body(body.to_string())
}

fn get(target: &str) -> Request {
    let escaped = target.replace('"', "%22").replace('[', "%5B").replace(']', "%5D");
    Request::new("GET", &format!("/v1/index/{escaped}"))
}

fn batch(is_atomic: bool, bucket: &str, values: &[(&str, Value)]) -> Request {
    let put = |(key, value): &(&str, Value)| json!({"method": "PUT", "bucket": bucket, "key": key, "value": base64_of(value)});
    with_json(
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
    let (mut keys, mut cursor) = (Vec::new(), String::new());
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
            .ask(0, with_json("PUT", &properties, &json!({"exact": is_exact})))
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
            .ask(2, with_json("PATCH", &properties, &json!({"indexes": indexes})))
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
    while cluster.ask(0, with_json("PUT", "/v1/buckets/users", &properties)).await.json()["index_states"]
        ["by-mail"]
        != "ready"
    {}
    let mail = |number: u8| json!({"mail": number});
    cluster.ask(0, with_json("PUT", "/v1/kv/users/ada", &mail(1))).await.expect(204);
    let edit = with_json("POST", "/v1/kv/users/eve", &json!({"increment": {"/mail": 1}}));
    let both = [("bob", mail(2)), ("eve", mail(1))];
    for request in
        [with_json("PUT", "/v1/kv/users/eve", &mail(1)), edit, batch(true, "users", &both)]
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
