//! Which buckets and keys are used: `starling top`, and the metrics of buckets.

use std::time::Duration;

use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::http::Request;
use crate::process::{eventually, run};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hot_keys_and_many_siblings_are_found_over_all_nodes() {
    let cluster = Cluster::start(3).await;
    for i in 0..12 {
        let sibling = Request::put("/v1/kv/carts/a%20b?w=3", format!("{i:02}")).context("none");
        cluster.ask(i % 3, sibling).await.expect(204);
    }
    let operations = json!({"operations": [
        {"method": "PUT", "bucket": "orders", "key": "17", "text": "12345"},
        {"method": "PUT", "bucket": "orders", "key": "18", "text": "123"},
        {"method": "GET", "bucket": "orders", "key": "17"},
        {"method": "DELETE", "bucket": "orders", "key": "18"},
    ]});
    let batch = Request::new("POST", "/v1/batch?w=3").header("Content-Type", "application/json");
    cluster.ask(0, batch.body(operations.to_string())).await.expect(200);
    cluster.ask(0, Request::get("/v1/keys/orders")).await.expect(200);

    let node = format!("http://{}", cluster.http(1));
    let top: Value = serde_json::from_slice(&run(&["top", "--json", "--node", &node]).await.stdout)
        .expect("JSON");
    assert_eq!(
        (&top["buckets"][0]["bucket"], &top["buckets"][1]["bucket"]),
        (&json!("carts"), &json!("orders"))
    );
    assert_eq!(top["keys"][0]["key"], "a%20b");
    assert_eq!(top["many_siblings"], json!([{"bucket": "carts", "key": "a%20b", "siblings": 12}]));
    let page = String::from_utf8(run(&["top", "--node", &node]).await.stdout).expect("UTF-8");
    assert!(page.starts_with("BUCKET") && page.contains("\norders/17 "), "{page}");

    let metrics = async || cluster.ask(0, Request::get("/metrics")).await.expect(200).text();
    eventually("the keys are counted", Duration::from_secs(60), || async {
        metrics().await.contains("starling_bucket_keys{")
    })
    .await;
    let text = metrics().await;
    for (series, value) in [
        (r#"requests_total{operation="write",bucket="carts"}"#, 4),
        (r#"requests_total{operation="write",bucket="orders"}"#, 2),
        (r#"requests_total{operation="delete",bucket="orders"}"#, 1),
        (r#"requests_total{operation="list",bucket="orders"}"#, 1),
        (r#"written_bytes_total{bucket="orders"}"#, 8),
        (r#"read_bytes_total{bucket="orders"}"#, 5),
        (r#"most_siblings{bucket="carts"}"#, 10),
        (r#"keys{bucket="orders"}"#, 1),
        (r#"stored_bytes{bucket="carts"}"#, 24),
    ] {
        let found =
            text.lines().find_map(|line| line.strip_prefix(&format!("starling_bucket_{series} ")));
        assert_eq!(found.and_then(|it| it.parse().ok()), Some(f64::from(value)), "{series}");
    }
}
