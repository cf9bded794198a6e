//! A value keeps the date of its original write through restores and imports.

use std::fs;

use serde_json::{Value, json};

use super::Shell;
use crate::cluster::Cluster;
use crate::http::Request;

/// A bucket of each kind, and its properties.
const BUCKETS: [(&str, &str); 3] =
    [("plain", "--resolve siblings"), ("documents", "--documents true"), ("exact", "--exact true")];

async fn put(cluster: &Cluster, bucket: &str, number: u32) {
    let target = format!("/v1/kv/{bucket}/k?timeout=30s");
    cluster.ask(0, Request::json("PUT", &target, &json!({"n": number}))).await.expect(204);
}

async fn number(cluster: &Cluster, bucket: &str) -> Value {
    let found = cluster.ask(0, Request::get(format!("/v1/kv/{bucket}/k"))).await.expect(200);
    assert_eq!(found.header("Starling-Meta-Starling-Written"), None, "{bucket}");
    found.json()["n"].take()
}

/// The export's entry for the bucket's only key.
async fn export(shell: &Shell, bucket: &str) -> Value {
    let lines = shell.ends(0, &format!("export {bucket}")).await.0;
    let mut entries = lines.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    entries.find(|entry| entry["key"] == "k").expect("the key")
}

async fn import(shell: &Shell, arguments: &str, entry: &Value) {
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&file, format!("{entry}\n{}\n", json!({"next": null}))).expect("written");
    shell.ends(0, &format!("import {arguments} {}", file.path().display())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_newer_compares_the_original_dates_of_restored_and_imported_values() {
    let (source, target) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let shell = Shell::new(source.folder());
    let at_source = shell.at(&source, 0);
    let at_target = shell.at(&target, 0);
    let backups = source.folder().join("backups");
    let mut old_entries = Vec::new();
    for (bucket, properties) in BUCKETS {
        at_source.ends(0, &format!("bucket create {bucket} {properties}")).await;
        put(&source, bucket, 1).await;
        old_entries.push(export(&at_source, bucket).await);
    }
    at_source.ends(0, &format!("backup create {}", backups.display())).await;
    for (bucket, _) in BUCKETS {
        put(&source, bucket, 2).await;
    }
    at_target.ends(0, &format!("backup restore {}", backups.display())).await;

    for ((bucket, properties), old) in BUCKETS.into_iter().zip(old_entries) {
        let imported = format!("imported-{bucket}");
        let new = export(&at_source, bucket).await;
        at_target.ends(0, &format!("bucket create {imported} {properties}")).await;
        import(&at_target, &imported, &old).await;
        for copy in [bucket, &imported] {
            let copied = export(&at_target, copy).await;
            assert_eq!(
                (&copied["modified"], &copied["meta"]),
                (&old["modified"], &Value::Null),
                "{copy}"
            );
            assert_eq!(number(&target, copy).await, 1, "{copy}");
            import(&at_source, &format!("{bucket} --keep-newer"), &copied).await;
            assert_eq!(number(&source, bucket).await, 2, "{copy}");
            import(&at_target, &format!("{copy} --keep-newer"), &new).await;
            assert_eq!(number(&target, copy).await, 2, "{copy}");
        }
    }
    // An edit is a new write, so it must not inherit the date.
    for bucket in ["documents", "exact"] {
        at_target.ends(0, &format!("edit {bucket} k --increment /n=1")).await;
        let earlier = export(&at_source, bucket).await;
        import(&at_target, &format!("{bucket} --keep-newer"), &earlier).await;
        assert_eq!(number(&target, bucket).await, 3, "{bucket}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_original_date_that_is_not_rfc_3339_is_rejected() {
    let cluster = Cluster::start(1).await;
    let write =
        Request::put("/v1/kv/b/k", "v").header("Starling-Meta-Starling-Written", "yesterday");
    cluster.ask(0, write).await.expect_problem(400, "invalid-request");
    cluster.assert_untouched("b", "k").await;
}
