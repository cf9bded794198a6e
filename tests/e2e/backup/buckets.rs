//! `bucket list --all`, `bucket clear`, `export --format` and `import --keep-newer`.

use std::fs;

use serde_json::{Value, json};

use super::{Shell, contents, fill, with_json, write_all_kinds};
use crate::cluster::Cluster;
use crate::http::Request;
use crate::sites::retried;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_buckets_are_listed_with_their_sizes_also_while_a_node_is_down_and_can_be_cleared() {
    let mut cluster = Cluster::start(4).await;
    let shell = Shell::default().at(&cluster, 0);
    cluster.ask(0, with_json("PUT", "/v1/buckets/unused", &json!({"r": "one"}))).await.expect(200);
    let named = cluster.ask(0, Request::get("/v1/buckets")).await.expect(200).json();
    fill(&cluster, "many", 1_100, "all").await;
    for number in 0..8 {
        fill(&cluster, &format!("one-{number}"), 1, "all").await;
    }
    cluster.ask(0, Request::delete("/v1/kv/one-0/0?w=3")).await.expect(204);
    let sizes = async || {
        let listed = shell.json("bucket list --all").await;
        let buckets = listed["buckets"].as_object().expect("buckets").iter();
        buckets
            .map(|(name, it)| format!("{name} {} {}", it["keys"], it["bytes"]))
            .collect::<Vec<_>>()
    };
    let mut expected = vec!["many 1100 1126400".to_owned()];
    expected.extend((1..8).map(|number| format!("one-{number} 1 1024")));
    expected.push("unused 0 0".into());
    assert_eq!(sizes().await, expected);
    assert_eq!(cluster.ask(0, Request::get("/v1/buckets")).await.json(), named);
    assert_eq!(named["buckets"]["unused"].get("keys"), None);
    cluster
        .ask(0, Request::get("/v1/buckets?all=1"))
        .await
        .expect_problem(400, "invalid-parameter");

    assert!(shell.ends(2, "bucket clear many").await.1.contains("--yes"));
    cluster.kill9(3);
    assert_eq!(sizes().await, expected);
    cluster.wait_state(0, 3, "down").await;
    assert_eq!(shell.json("bucket clear many --yes").await["deleted"], 1_100);
    assert!(contents(&shell, "many").await.is_empty());
    assert_eq!(contents(&shell, "one-1").await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_bucket_is_estimated() {
    let cluster = Cluster::start(1).await;
    // Values of 64 KiB or more need not be read, so they are all counted.
    for number in 0..800 {
        let put = Request::put(format!("/v1/kv/large/{number}?timeout=30s"), vec![0; 60 << 10]);
        cluster.ask(0, put).await.expect(204);
    }
    fill(&cluster, "small", 100, "all").await;
    let listed = retried(&cluster.http_all(), Request::get("/v1/buckets?all=true")).await;
    let listed = listed.expect(200).json();
    let large = &listed["buckets"]["large"];
    let small = &listed["buckets"]["small"];
    assert!(
        large["estimated"] == true && (680..=920).contains(&large["keys"].as_u64().expect("keys")),
        "{large}"
    );
    assert_eq!((&small["estimated"], &small["keys"]), (&json!(false), &json!(100)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exports_for_people_show_json_and_text_as_they_are() {
    let cluster = Cluster::start(1).await;
    let shell = Shell::default().at(&cluster, 0);
    let file = cluster.folder().join("kinds.json");
    write_all_kinds(&cluster).await;
    let export = format!("export kinds {} --format json", file.display());
    shell.ends(0, &export).await;
    let all: Vec<Value> = serde_json::from_slice(&fs::read(&file).expect("a file")).expect("JSON");
    let of = |key: &str| all.iter().find(|entry| entry["key"] == key).expect(key);
    assert_eq!(of("json")["json"], json!({"n": 1.5}));
    assert_eq!(
        (&of("expiring")["text"], &of("described")["value"]),
        (&json!("soon"), &json!("/wAB"))
    );
    assert!(shell.ends(2, &export).await.1.contains("--fresh"));
    shell.ends(0, &format!("import copy {}", file.display())).await;
    assert_eq!(contents(&shell, "copy").await, contents(&shell, "kinds").await);
    assert_eq!(shell.ends(0, "export none --format json").await.0, "[\n]\n");

    let table = shell.ends(0, "export kinds --format csv").await.0;
    let rows =
        csv::Reader::from_reader(table.as_bytes()).into_records().map(|it| it.expect("a row"));
    let mut rows: Vec<String> = rows.map(|row| [&row[0], &row[1], &row[5]].join("|")).collect();
    rows.sort();
    let expected = "_wA|binary key|key described|/wAB|value empty|| expiring|soon| half-deleted|left| \
                    json|{\"n\": 1.50}| siblings|one| siblings|two|";
    assert_eq!(rows.join(" "), expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_newer_replaces_only_the_keys_that_are_not_newer_than_their_lines() {
    let cluster = Cluster::start(1).await;
    let shell = Shell::default().at(&cluster, 0);
    let file = cluster.folder().join("lines");
    for key in ["newer", "older", "deleted"] {
        cluster.ask(0, Request::put(format!("/v1/kv/b/{key}"), "present")).await.expect(204);
    }
    cluster.ask(0, Request::delete("/v1/kv/b/deleted")).await.expect(204);
    let line = |key: &str, year: u16| json!({"key": key, "text": "imported", "modified": format!("{year}-01-01T00:00:00Z")});
    let lines =
        [line("newer", 2001), line("older", 2999), line("deleted", 2001), line("absent", 2001)];
    fs::write(&file, json!(lines).to_string()).expect("written");
    let import = format!("import b {} --keep-newer", file.display());
    assert!(shell.ends(0, &import).await.1.contains("imported 3 entries; kept 1 newer key"));
    for (key, value) in [
        ("newer", "present"),
        ("older", "imported"),
        ("deleted", "imported"),
        ("absent", "imported"),
    ] {
        assert_eq!(
            cluster.ask(0, Request::get(format!("/v1/kv/b/{key}"))).await.text(),
            value,
            "{key}"
        );
    }
    fs::write(&file, r#"{"key": "newer", "text": "without a date"}"#).expect("written");
    assert!(shell.ends(1, &import).await.1.contains("needs the field modified"));
}
