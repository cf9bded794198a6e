//! Checks the values of a fixture, which are the same in its directories and after a restore.

use std::iter::successors;

use serde_json::json;

use crate::cluster::Cluster;
use crate::http::{Answer, Request};

pub(super) async fn get(cluster: &Cluster, path: &str) -> Answer {
    cluster.ask(0, Request::get(format!("/v1/{path}"))).await
}

/// Checks what `write_values` of the fixture's script has written.
pub(super) async fn assert_values(cluster: &Cluster, bucket: &str) {
    for number in 2..=10 {
        let answer = get(cluster, &format!("kv/{bucket}/{number}")).await.expect(200);
        assert_eq!(answer.text(), format!("value {number}"));
        assert_eq!(answer.header("Content-Type"), Some("text/plain"));
        assert_eq!(answer.header("Starling-Meta-Number"), Some(&*number.to_string()));
    }
    get(cluster, &format!("kv/{bucket}/1")).await.expect(404);
    let expiring = get(cluster, &format!("kv/{bucket}/expiring")).await.expect(200);
    assert_eq!(expiring.text(), "soon");
    assert!(expiring.header("Starling-Expires").is_some(), "{expiring:?}");
}

pub(super) async fn assert_siblings_and_properties(cluster: &Cluster) {
    assert_eq!(get(cluster, "kv/pairs/a/siblings").await.expect(300).values(), [b"one", b"two"]);
    assert_eq!(get(cluster, "kv/latest/a/siblings").await.expect(200).text(), "two");
    let latest = get(cluster, "buckets/latest").await.expect(200).json();
    assert_eq!((&latest["resolve"], &latest["group_by"]), (&json!("lww"), &json!("/")));
}

pub(super) async fn found(cluster: &Cluster, query: &str) -> Vec<String> {
    let page = get(cluster, &format!("index/{query}")).await.expect(200).json();
    let keys = page["keys"].as_array().expect("keys").iter();
    keys.map(|entry| entry["key"].as_str().expect("a key").to_owned()).collect()
}

/// Checks what `write_level_3` of the fixture's script has written.
pub(super) async fn assert_documents_and_indexes(cluster: &Cluster) {
    for bucket in ["documents", "indexed", "unique"] {
        assert_eq!(
            found(cluster, &format!("{bucket}/by-number")).await,
            ["small", "large", "long"]
        );
        for (key, number) in [("large", "9223372036854775809"), ("long", "100000000000000000001")] {
            assert_eq!(
                found(cluster, &format!("{bucket}/by-number?equal=[{number}]")).await,
                [key]
            );
        }
    }
    for bucket in ["documents", "unique"] {
        let edited = get(cluster, &format!("kv/{bucket}/edited")).await.expect(200);
        assert_eq!(edited.text(), r#"{"a":{"c":1},"b":2,"tags":["x"]}"#);
    }
    let duplicate = Request::put("/v1/kv/unique/other", r#"{"number": 100000000000000000001}"#);
    cluster.ask(0, duplicate).await.expect_problem(409, "not-unique");
    let documents = get(cluster, "buckets/documents").await.expect(200).json();
    assert_eq!(documents["limits"]["stored_bytes"], 1 << 30);
}

/// Checks that a key of the bucket `large` has `LARGE_TEXT` of the fixture's script.
pub(super) async fn assert_large_text(cluster: &Cluster, key: &str) {
    let large = get(cluster, &format!("kv/large/{key}?consistency=all")).await.expect(200);
    assert!(large.text() == "large ".repeat(11_000), "{key} differs");
}

/// Checks that a key has `ORIGINAL_DATE` of the fixture's script.
pub(super) async fn assert_original_date(cluster: &Cluster, bucket: &str, key: &str) {
    let page = get(cluster, &format!("keys/{bucket}?prefix={key}&values=true")).await;
    let page = page.expect(200).json();
    assert_eq!(page["keys"][0]["written"], "2020-02-03T04:05:06.789Z", "{bucket}: {page}");
}

/// Checks what `write_purge` and `write_level_4` of the fixture's script have written.
pub(super) async fn assert_level_4(cluster: &Cluster) {
    assert_large_text(cluster, "text").await;
    let powers = successors(Some(1_u64), |power| Some(power * 48_271 % 0x7fff_ffff));
    let noise: Vec<u8> = powers.take(65_536).map(|power| power as u8).collect();
    assert!(get(cluster, "kv/single/noise").await.expect(200).body == noise, "the noise differs");

    for bucket in ["pairs", "documents", "exact"] {
        assert_original_date(cluster, bucket, "dated").await;
    }
    for bucket in ["documents", "exact"] {
        let surrogate = get(cluster, &format!("kv/{bucket}/surrogate")).await.expect(200);
        assert_eq!(surrogate.text(), r#"{"half":"\ud83d"}"#);
    }
    for bucket in ["documents", "indexed", "unique"] {
        let neighbour = format!("{bucket}/by-number?equal=[100000000000000000002]");
        assert!(found(cluster, &neighbour).await.is_empty(), "{bucket} rounds long integers");
    }
    assert_eq!(get(cluster, "kv/exact/ada/once").await.expect(200).text(), "first");

    assert_eq!(get(cluster, "kv/dropped/0").await.expect(200).text(), "after");
    for number in 1..20 {
        get(cluster, &format!("kv/dropped/{number}")).await.expect(404);
    }
    cluster.assert_untouched("purged", "key").await;
}

/// Checks what `write_freed_value` and `write_level_5` of the fixture's script have written.
pub(super) async fn assert_level_5(cluster: &Cluster) {
    get(cluster, "kv/cache/freed").await.expect(404);
    // The yielding write has the later date.
    assert_eq!(get(cluster, "kv/ranked/yielded").await.expect(200).text(), "client");
    let touched = get(cluster, "kv/ranked/touched").await.expect(200);
    assert_eq!(touched.text(), "touched");
    assert!(touched.header("Starling-Expires").is_some(), "{touched:?}");
    assert_eq!(get(cluster, "kv/ranked/counted").await.expect(200).json(), json!({"n": 3}));
    let undone = get(cluster, "kv/documents/undone").await.expect(200);
    assert_eq!(undone.json(), json!({"kept": 1, "undone": 1}));

    let head = cluster.ask(0, Request::new("HEAD", "/v1/kv/large/text")).await.expect(200);
    assert_eq!(head.header("Content-Length"), Some("66000"));

    for bucket in ["prefixed", "prefixed-unique"] {
        assert_eq!(found(cluster, &format!("{bucket}/by-mail")).await, ["user/ada"]);
    }
    let with_mail =
        |key: &str| Request::put(format!("/v1/kv/prefixed-unique/{key}"), r#"{"mail":"ada"}"#);
    cluster.ask(0, with_mail("user/bob")).await.expect_problem(409, "not-unique");
    cluster.ask(0, with_mail("order/2")).await.expect(204);
    let parcel = get(cluster, "kv/prefixed-unique/parcel").await.expect(200);
    assert_eq!(parcel.json(), json!({"status": "shipped"}));
}
