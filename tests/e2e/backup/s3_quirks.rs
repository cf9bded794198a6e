//! Servers that throttle, lock objects, or are not quite S3.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode};
use bytes::Bytes;
use serde_json::Value;
use tokio::net::TcpListener;

use super::{Shell, fill};
use crate::cluster::Cluster;

/// An in-memory S3 bucket that can imitate the quirks of real servers.
#[derive(Default)]
struct FakeS3 {
    objects: BTreeMap<String, Bytes>,
    needs_checksums: bool,
    refuses_checksums: bool,
    is_full: bool,
    /// The numbers of upcoming uploads and deletions that get `SlowDown`.
    slow_downs: u32,
    slow_deletes: u32,
    /// The date until which a new object is locked.
    default_lock: Option<String>,
    locks: BTreeMap<String, String>,
    /// The credentials may not change locks, or not read them.
    refuses_locks: bool,
    hides_locks: bool,
}

const SLOW_DOWN: &str = "<Error><Key>k</Key><Code>SlowDown</Code><Message>-</Message></Error>";

fn key_of(head: &Parts) -> String {
    head.uri.path().trim_start_matches("/shop/").to_owned()
}

impl FakeS3 {
    /// Handles one request.
    fn respond(&mut self, head: &Parts, body: Bytes) -> (u16, Bytes) {
        let key = key_of(head);
        if head.uri.query().is_some_and(|query| query.contains("retention")) {
            return (self.retain(head, &body), Bytes::new());
        }
        let has_checksum = head.headers.contains_key("x-amz-checksum-sha256");
        let prefix =
            head.uri.query().and_then(|it| it.split('&').find_map(|it| it.strip_prefix("prefix=")));
        match (&head.method, prefix) {
            (&Method::GET, Some(prefix)) => (200, self.list(&prefix.replace("%2F", "/")).into()),
            (&Method::GET | &Method::HEAD, None) => {
                self.objects.get(&key).map_or((404, Bytes::new()), |it| (200, it.clone()))
            }
            (&Method::PUT, _) if self.slow_downs > 0 => {
                self.slow_downs -= 1;
                (503, SLOW_DOWN.into())
            }
            (&Method::PUT, _) if self.is_full => (507, Bytes::new()),
            (&Method::PUT, _)
                if [self.needs_checksums, self.refuses_checksums][usize::from(has_checksum)] =>
            {
                (400, Bytes::new())
            }
            (&Method::PUT, _) => {
                self.locks.extend(self.default_lock.clone().map(|until| (key.clone(), until)));
                self.objects.insert(key, body);
                (200, Bytes::new())
            }
            (&Method::DELETE, _) if self.slow_deletes > 0 => {
                self.slow_deletes -= 1;
                (503, SLOW_DOWN.into())
            }
            (&Method::DELETE, _) => {
                self.locks.remove(&key);
                (self.objects.remove(&key).map_or(404, |_| 204), Bytes::new())
            }
            // S3 reports the throttling of a bulk delete as a success.
            _ if self.slow_deletes > 0 => {
                (200, format!("<DeleteResult>{SLOW_DOWN}</DeleteResult>").into())
            }
            _ => (501, Bytes::new()),
        }
    }

    /// Handles a request for the lock of an object, and returns the status.
    fn retain(&mut self, head: &Parts, body: &[u8]) -> u16 {
        if self.refuses_locks || self.hides_locks {
            return 403;
        }
        let body = String::from_utf8_lossy(body);
        let until = body.split_once("<RetainUntilDate>").and_then(|(_, rest)| rest.split_once('<'));
        match (until, self.locks.get_mut(&key_of(head))) {
            _ if !head.headers.contains_key("content-md5") => 400,
            (Some((until, _)), Some(lock)) if lock.as_str() <= until => {
                *lock = until.to_owned();
                200
            }
            _ => 403,
        }
    }

    fn headers(&self, head: &Parts) -> HeaderMap {
        let mut headers =
            vec![("etag", "\"1\""), ("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT")];
        if let Some(until) = self.locks.get(&key_of(head)) {
            headers.push(("x-amz-version-id", "1"));
            if !self.hides_locks {
                headers.push(("x-amz-object-lock-mode", "GOVERNANCE"));
                headers.push(("x-amz-object-lock-retain-until-date", until));
            }
        }
        headers
            .into_iter()
            .map(|(name, text)| (name.parse().unwrap(), text.parse().unwrap()))
            .collect()
    }

    fn list(&self, prefix: &str) -> String {
        let row = |(key, body): (&String, &Bytes)| {
            let size = body.len();
            let date = "2026-01-01T00:00:00Z";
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
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    let s3 = Arc::clone(s3);
    let handler = move |head: Parts, body: Bytes| {
        let mut s3 = s3.lock().expect("not poisoned");
        let (status, body) = s3.respond(&head, body);
        let headers = s3.headers(&head);
        std::future::ready((StatusCode::from_u16(status).expect("a status"), headers, body))
    };
    tokio::spawn(axum::serve(listener, Router::new().fallback(handler)).into_future());
    let shell = shell.with("AWS_ENDPOINT_URL", &url).with("AWS_METADATA_ENDPOINT", &url);
    shell.with("AWS_ACCESS_KEY_ID", "dummy").with("AWS_SECRET_ACCESS_KEY", "dummy")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_outlast_throttling_suit_each_server_and_are_deleted_from_a_full_one() {
    let cluster = Cluster::start(1).await;
    let s3 =
        Arc::new(Mutex::new(FakeS3 { needs_checksums: true, slow_downs: 8, ..FakeS3::default() }));
    let shell = serve(&s3, Shell::new(cluster.folder()).at(&cluster, 0)).await;
    let change = |change: fn(&mut FakeS3)| change(&mut s3.lock().expect("not poisoned"));
    let create = async || {
        fill(&cluster, "bulk", 10, "all").await;
        shell.json("backup create s3://shop/db").await["name"].clone()
    };
    let first = create().await;
    change(|s3| (s3.needs_checksums, s3.refuses_checksums) = (false, true));
    let second = create().await;
    let third = create().await;
    assert_eq!(
        shell.json("backup delete s3://shop/db --keep 2 --yes").await["deleted"],
        Value::from([first.clone()])
    );

    let names = |key: &String| key.contains(first.as_str().expect("a name"));
    assert!(!s3.lock().expect("not poisoned").objects.keys().any(names));

    change(|s3| {
        s3.is_full = true;
        s3.objects.extend(["db/files/", "db/files/node-1/"].map(|it| (it.into(), Bytes::new())));
    });
    let before = s3.lock().expect("not poisoned").objects.clone();
    let latest = format!("backup delete s3://shop/db {} --yes", third.as_str().expect("a name"));
    assert!(shell.ends(1, &latest).await.1.contains("nothing was deleted"));
    assert_eq!(s3.lock().expect("not poisoned").objects, before);
    let deleted = shell.json("backup delete s3://shop/db --keep 1 --yes").await;
    assert!(
        deleted["deleted"] == Value::from([second]) && deleted["freed_bytes"].as_u64() > Some(0)
    );
    assert_eq!(shell.json("backup verify s3://shop/db").await["name"], third);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn throttled_deletions_are_repeated() {
    let cluster = Cluster::start(1).await;
    let s3 = Arc::new(Mutex::new(FakeS3::default()));
    let shell = serve(&s3, Shell::new(cluster.folder()).at(&cluster, 0)).await;
    let made = shell.json("backup create s3://shop/db").await;
    s3.lock().expect("not poisoned").slow_deletes = 6;
    let name = made["name"].as_str().expect("a name");
    shell.ends(0, &format!("backup delete s3://shop/db {name} --yes")).await;
    assert_eq!(s3.lock().expect("not poisoned").objects, BTreeMap::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_extends_the_locks_of_the_files_that_it_shares() {
    let cluster = Cluster::start(1).await;
    let s3 = Arc::new(Mutex::new(FakeS3::default()));
    let shell = serve(&s3, Shell::new(cluster.folder()).at(&cluster, 0)).await;
    let server = || s3.lock().expect("not poisoned");
    let create = async |year: u32, code| {
        server().default_lock = Some(format!("{year}-01-01T00:00:00Z"));
        shell.ends(code, "backup create s3://shop/db").await.1
    };
    let shortest_lock = async || {
        shell.ends(0, "backup delete s3://shop/db --keep 1 --yes").await;
        server().locks.values().min().expect("a lock")[..4].to_owned()
    };
    fill(&cluster, "bulk", 10, "all").await;
    create(2040, 0).await;
    create(2042, 0).await;
    assert_eq!(shortest_lock().await, "2042");
    // The default has become shorter, and a lock can't.
    create(2041, 0).await;

    server().refuses_locks = true;
    assert!(create(2043, 1).await.contains("s3:PutObjectRetention"));
    shell.ends(0, "backup verify s3://shop/db").await;
    server().hides_locks = true;
    assert!(create(2043, 0).await.contains("warning: if s3://shop/db uses Object Lock"));
}
