//! Exact buckets in backups, lists of buckets, exports and imports.

use serde_json::{Value, json};

use super::{Shell, contents, fill, with_json};
use crate::cluster::Cluster;
use crate::http::Request;

async fn make_exact(cluster: &Cluster, bucket: &str) {
    let properties = json!({"exact": true, "changes": true, "ttl": "7d"});
    cluster
        .ask(0, with_json("PUT", &format!("/v1/buckets/{bucket}"), &properties))
        .await
        .expect(200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_exact_bucket_needs_a_majority_and_is_restored_from_its_latest_log() {
    let mut cluster = Cluster::start(3).await;
    let shell = Shell::new(cluster.folder());
    let backups = cluster.folder().join("b");
    let target = backups.to_str().expect("UTF-8");
    make_exact(&cluster, "stock").await;
    // Raise the revisions, as if this cluster's clocks were far ahead of those of the cluster that restores the backup.
    let ahead: u64 = 1 << 52;
    shell.at(&cluster, 0).ends(0, &format!("bucket set stock --min-revision {ahead}")).await;
    fill(&cluster, "stock", 120, "quorum").await;
    // The third node misses the next writes. The backup is later taken from the first and the third node, so only one
    // of its two copies has them.
    cluster.kill9(2);
    cluster.wait_state(0, 2, "down").await;
    let late = Request::put("/v1/kv/stock/1?ttl=none&timeout=30s", "late")
        .header("Starling-Meta-By", "ada");
    for request in [late, Request::delete("/v1/kv/stock/0?timeout=30s")] {
        cluster.ask(0, request).await.expect(204);
    }
    let expected = contents(&shell.at(&cluster, 0), "stock").await;
    let properties = cluster.ask(0, Request::get("/v1/buckets")).await.expect(200).json();
    cluster.kill9(1);
    cluster.wait_state(0, 1, "down").await;
    let (_, why) = shell.at(&cluster, 0).ends(1, &format!("backup create {target}")).await;
    assert!(why.contains("the exact bucket stock has no majority"), "{why}");
    cluster.launch(2);
    cluster.wait_ready().await;
    let made = shell.at(&cluster, 0).json(&format!("backup create {target}")).await;
    assert_eq!(
        (&made["state"], &made["nodes"]),
        (&json!("complete"), &json!(["node-1", "node-3"]))
    );

    let new = Cluster::with(1, "default_bucket.resolve = \"lww\"\n").await;
    let shell = shell.at(&new, 0);
    assert_eq!(shell.json(&format!("backup restore {target}")).await["keys"], 119);
    assert_eq!(contents(&shell, "stock").await, expected);
    assert_eq!(new.ask(0, Request::get("/v1/buckets")).await.json(), properties);
    let wrote = new.ask(0, Request::put("/v1/kv/stock/lock", "me")).await.expect(204);
    let revision = wrote.header("starling-revision").and_then(|it| it.parse::<u64>().ok());
    assert!(revision > Some(ahead + 122), "{revision:?}");
    let restore = format!("backup restore {target} --bucket stock --as copy --without node-3");
    assert!(shell.ends(1, &restore).await.1.contains("stock has no majority"));
    assert_eq!(contents(&shell, "copy").await, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_exact_bucket_is_counted_exported_imported_and_cleared() {
    let cluster = Cluster::start(1).await;
    let shell = Shell::default().at(&cluster, 0);
    let file = cluster.folder().join("lines");
    let keys = async || -> Value {
        shell.json("bucket list --all").await["buckets"]["stock"]["keys"].take()
    };
    make_exact(&cluster, "stock").await;
    fill(&cluster, "stock", 120, "quorum").await;
    assert_eq!(keys().await, 120);
    let expected = contents(&shell, "stock").await;
    shell.ends(0, &format!("export stock {}", file.display())).await;
    assert_eq!(shell.json("bucket clear stock --yes").await["deleted"], 120);
    assert_eq!(keys().await, 0);

    let import = format!("import stock {}", file.display());
    cluster.ask(0, Request::put("/v1/kv/stock/7", "newer")).await.expect(204);
    assert!(
        shell.ends(0, &format!("{import} --keep-newer")).await.1.contains("119 entries; kept 1")
    );
    shell.ends(0, &import).await;
    assert_eq!(contents(&shell, "stock").await, expected);
    std::fs::write(&file, r#"{"key": "k", "versions": [{"text": "a"}, {"text": "b"}]}"#)
        .expect("written");
    assert!(shell.ends(1, &import).await.1.contains("it has siblings"));
    assert_eq!(keys().await, 120);
}
