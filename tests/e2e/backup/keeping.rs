//! The nightly job: old backups, damage, foreign files, and servers that are not quite S3.

use std::collections::BTreeMap;
use std::fs;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use bytes::Bytes;
use serde_json::Value;
use tokio::net::TcpListener;

use super::{Shell, files_below, fill, flip};
use crate::cluster::Cluster;
use crate::http::Request;
use crate::process::eventually;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cluster_knows_its_last_backup_and_verify_notices_an_old_one() {
    let cluster = Cluster::start(2).await;
    let (shell, backups) =
        (Shell::new(cluster.folder()).at(&cluster, 0), cluster.folder().join("b"));
    let target = backups.display();
    let metric = async || {
        let text = cluster.ask(1, Request::get("/metrics")).await.text();
        let line =
            text.lines().find_map(|it| it.strip_prefix("starling_last_backup_timestamp_seconds "));
        line.expect("it is there").parse::<f64>().expect("a number")
    };
    assert!(shell.ends(0, "cluster status").await.0.contains("last complete backup: none"));
    assert!(metric().await < 1.0);
    shell.ends(0, &format!("backup create {target}")).await;
    assert!(shell.ends(0, "cluster status").await.0.contains(" s ago, at 20"));
    assert!(metric().await > 1e9);

    for folder in ["files", "files/node-1", "files/node-2", "backups"] {
        for litter in [".DS_Store", "Icon\r", "Thumbs.db"] {
            fs::write(backups.join(folder).join(litter), "").expect("written");
        }
    }
    shell.ends(0, &format!("backup verify {target} --max-age 1h")).await;
    fs::write(backups.join("files/notes.txt"), "").expect("written");
    shell.ends(4, &format!("backup verify {target}")).await;
    shell.ends(0, &format!("backup verify {target} --allow-foreign")).await;
    let is_old = || async {
        let mut verify =
            shell.command(&format!("backup verify {target} --allow-foreign --max-age 1ms"));
        let ended = verify.output().await.expect("it runs");
        ended.status.code() == Some(1)
            && String::from_utf8_lossy(&ended.stderr).contains("--max-age allows")
    };
    eventually("the backup is too old", Duration::from_secs(60), is_old).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_was_damaged_before_the_backup_is_not_in_it() {
    let mut cluster = Cluster::start(3).await;
    let shell = Shell::new(cluster.folder()).at(&cluster, 0);
    let target = cluster.folder().join("b").display().to_string();
    fill(&cluster, "bulk", 600, "all").await;
    // Restart the node, so that it flushes its write-ahead log into data files.
    cluster.kill9(2);
    cluster.launch(2);
    cluster.wait_ready().await;
    let mut data = files_below(&cluster.nodes[2].data_dir());
    data.retain(|file| file.extension().is_some_and(|it| it == "sst"));
    flip(data.iter().max_by_key(|file| file.metadata().map_or(0, |it| it.len())).expect("a file"));
    shell.ends(0, &format!("backup create {target}")).await;
    shell.ends(0, &format!("backup verify {target}")).await;
    assert_eq!(shell.json(&format!("backup show {target}")).await["buckets"]["bulk"]["keys"], 600);
    // The node has logged the damage as an internal error. Empty its log, because dropping the cluster fails the test
    // if a log has such an error.
    cluster.kill9(2);
    // Usually the backup finds the damage. A read that follows the node's start may be earlier.
    assert!(cluster.nodes[2].log().contains("checksum mismatch"));
    fs::write(cluster.nodes[2].log_file(), "").expect("written");
}

/// An in-memory S3 bucket that can imitate the quirks of real servers.
#[derive(Default)]
struct FakeS3 {
    objects: BTreeMap<String, Bytes>,
    needs_checksums: bool,
    refuses_checksums: bool,
    is_full: bool,
    /// The HTTP status to return for a bulk delete.
    for_bulk_deletes: u16,
    /// The number of upcoming uploads that get `503 SlowDown`.
    slow_downs: u32,
}

impl FakeS3 {
    /// Handles one request. Bulk deletes are not implemented.
    fn respond(&mut self, head: &Parts, body: Bytes) -> (u16, Bytes) {
        let key = head.uri.path().trim_start_matches("/shop/").to_owned();
        let has_checksum = head.headers.contains_key("x-amz-checksum-sha256");
        let prefix =
            head.uri.query().and_then(|it| it.split('&').find_map(|it| it.strip_prefix("prefix=")));
        match (&head.method, prefix) {
            (&Method::GET, Some(prefix)) => (200, self.list(&prefix.replace("%2F", "/")).into()),
            (&Method::GET, None) => {
                self.objects.get(&key).map_or((404, Bytes::new()), |it| (200, it.clone()))
            }
            (&Method::PUT, _) if self.slow_downs > 0 => {
                self.slow_downs -= 1;
                (503, "<Error><Code>SlowDown</Code></Error>".into())
            }
            (&Method::PUT, _) if self.is_full => (507, Bytes::new()),
            (&Method::PUT, _)
                if [self.needs_checksums, self.refuses_checksums][usize::from(has_checksum)] =>
            {
                (400, Bytes::new())
            }
            (&Method::PUT, _) => {
                (self.objects.insert(key, body).map_or(200, |_| 200), Bytes::new())
            }
            (&Method::DELETE, _) => (self.objects.remove(&key).map_or(404, |_| 204), Bytes::new()),
            _ => (self.for_bulk_deletes, Bytes::new()),
        }
    }

    fn list(&self, prefix: &str) -> String {
        let row = |(key, body): (&String, &Bytes)| {
            let (size, date) = (body.len(), "2026-01-01T00:00:00Z");
            format!(
                "<Contents><Key>{key}</Key><Size>{size}</Size><LastModified>{date}</LastModified></Contents>"
            )
        };
        let rows: String =
            self.objects.iter().filter(|(key, _)| key.starts_with(prefix)).map(row).collect();
        format!("<ListBucketResult>{rows}</ListBucketResult>")
    }
}

/// Serves the bucket on loopback, and returns a shell whose commands use it.
async fn serve(s3: &Arc<Mutex<FakeS3>>, shell: Shell) -> Shell {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let (url, s3) = (format!("http://{}", listener.local_addr().expect("bound")), Arc::clone(s3));
    let handler = move |head: Parts, body: Bytes| {
        let (status, body) = s3.lock().expect("not poisoned").respond(&head, body);
        let headers = [("etag", "\"1\""), ("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT")];
        std::future::ready((StatusCode::from_u16(status).expect("a status"), headers, body))
    };
    tokio::spawn(axum::serve(listener, Router::new().fallback(handler)).into_future());
    let shell = shell.with("AWS_ENDPOINT_URL", &url).with("AWS_METADATA_ENDPOINT", &url);
    shell.with("AWS_ACCESS_KEY_ID", "dummy").with("AWS_SECRET_ACCESS_KEY", "dummy")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_outlast_throttling_suit_each_server_and_are_deleted_from_a_full_one() {
    let cluster = Cluster::start(1).await;
    let s3 = Arc::new(Mutex::new(FakeS3 {
        needs_checksums: true,
        slow_downs: 8,
        for_bulk_deletes: 404,
        ..FakeS3::default()
    }));
    let shell = serve(&s3, Shell::new(cluster.folder()).at(&cluster, 0)).await;
    let change = |change: fn(&mut FakeS3)| change(&mut s3.lock().expect("not poisoned"));
    let create = async || {
        fill(&cluster, "bulk", 10, "all").await;
        shell.json("backup create s3://shop/db").await["name"].clone()
    };
    let first = create().await;
    change(|s3| (s3.needs_checksums, s3.refuses_checksums) = (false, true));
    let (second, third) = (create().await, create().await);
    assert_eq!(
        shell.json("backup delete s3://shop/db --keep 2").await["deleted"],
        Value::from([first.clone()])
    );

    let names = |key: &String| key.contains(first.as_str().expect("a name"));
    assert!(!s3.lock().expect("not poisoned").objects.keys().any(names));

    change(|s3| {
        (s3.is_full, s3.for_bulk_deletes) = (true, 501);
        s3.objects.extend(["db/files/", "db/files/node-1/"].map(|it| (it.into(), Bytes::new())));
    });
    let before = s3.lock().expect("not poisoned").objects.clone();
    let latest = format!("backup delete s3://shop/db {}", third.as_str().expect("a name"));
    assert!(shell.ends(1, &latest).await.1.contains("nothing was deleted"));
    assert_eq!(s3.lock().expect("not poisoned").objects, before);
    let deleted = shell.json("backup delete s3://shop/db --keep 1").await;
    assert!(
        deleted["deleted"] == Value::from([second]) && deleted["freed_bytes"].as_u64() > Some(0)
    );
    assert_eq!(shell.json("backup verify s3://shop/db").await["name"], third);
}
