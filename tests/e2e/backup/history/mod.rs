//! `starling backup follow`, and the commands that read its history.

mod beside_clients;
mod faults;
mod following;
mod model;
mod overlapping;
mod recovering;
mod retention;
mod service;
mod undoing;

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chrono::{DateTime, Utc};
use rustix::process::{Pid, Signal};
use serde_json::{Map, Value, json};
use tempfile::{NamedTempFile, TempDir};
use tokio::net::TcpListener;
use tokio::process::Child;
use tokio::sync::{Mutex, mpsc};
use tokio::task::block_in_place;

use super::{Shell, files_below};
use crate::cluster::Cluster;
use crate::http::{Request, ask};
use crate::process::{eventually, signal_child};
use starling_types::dates;

const PATIENCE: Duration = Duration::from_secs(120);

/// A running `backup follow`. It is killed when it is dropped.
pub(super) struct Follower {
    process: Child,
    log: NamedTempFile,
}

impl Follower {
    pub(super) fn start(shell: &Shell, arguments: &str) -> Self {
        let log = NamedTempFile::new().expect("a file");
        let mut command = shell.command(&format!("backup follow {arguments}"));
        Self {
            process: command.stderr(log.reopen().expect("it exists")).spawn().expect("it starts"),
            log,
        }
    }

    fn log(&self) -> String {
        fs::read_to_string(self.log.path()).expect("readable")
    }

    pub(super) async fn logs(&self, text: &str) {
        eventually(text, PATIENCE, || async { self.log().contains(text) }).await;
    }

    fn signal(&self, signal: Signal) {
        let id = self.process.id().and_then(|id| Pid::from_raw(id as i32));
        signal_child(id.expect("it runs"), signal);
    }

    pub(super) async fn stop(mut self) {
        self.signal(Signal::TERM);
        assert!(self.process.wait().await.expect("it ends").success());
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        eprintln!("{}", self.log());
    }
}

/// A cluster, and a folder for its history.
struct Site {
    cluster: Cluster,
    shell: Shell,
    target: String,
    folder: TempDir,
}

impl Site {
    /// Each bucket is a name with options for `bucket set`.
    async fn start(nodes: usize, buckets: &[&str]) -> Self {
        let cluster = Cluster::start(nodes).await;
        let folder = tempfile::tempdir().expect("a folder");
        let addresses: Vec<String> = cluster.http_all().iter().map(ToString::to_string).collect();
        let shell =
            Shell::new(folder.path()).with("STARLING_NODE", addresses.join(",")).with("TZ", "UTC");
        for bucket in buckets {
            shell.ends(0, &format!("bucket set {bucket} --changes true")).await;
        }
        let target = folder.path().join("target").display().to_string();
        fs::create_dir(&target).expect("a folder");
        Self { cluster, shell, target, folder }
    }

    fn follow(&self) -> Follower {
        Follower::start(&self.shell, &self.target)
    }

    /// Runs `backup COMMAND TARGET …`.
    async fn backup(&self, code: i32, line: &str) -> (String, String) {
        self.shell.ends(code, &self.with_target(line)).await
    }

    /// Runs a command like [`Self::backup`] through a proxy, which ends it by refusing the writes of this key.
    async fn interrupt_at(&self, key: &str, line: &str) {
        let key = key.to_owned();
        let refuse =
            move |body: &str| writes(body, &key).then_some((StatusCode::FORBIDDEN, Vec::new()));
        let shell = self.shell.clone().with("STARLING_NODE", self.proxy(refuse).await);
        assert!(shell.ends(1, &self.with_target(line)).await.1.contains("403"));
    }

    /// Runs a command like [`Self::backup`], and holds its write of this key until `meanwhile` has ended.
    async fn pause_at(
        &self,
        key: &str,
        code: i32,
        line: &str,
        meanwhile: impl Future,
    ) -> (String, String) {
        let key = key.to_owned();
        let gate = Arc::new(Mutex::new(()));
        let (arrive, mut arrived) = mpsc::unbounded_channel();
        let closed = Arc::clone(&gate).lock_owned().await;
        let hold = move |body: &str| {
            if writes(body, &key) && arrive.send(()).is_ok() {
                block_in_place(|| drop(gate.blocking_lock()));
            }
            None
        };
        let shell = self.shell.clone().with("STARLING_NODE", self.proxy(hold).await);
        let beside = async {
            arrived.recv().await;
            meanwhile.await;
            drop(closed);
        };
        let line = self.with_target(line);
        tokio::join!(shell.ends(code, &line), beside).0
    }

    /// Kills a command before its write of this key reaches the node.
    async fn kill_at(&self, key: &str, line: &str) {
        let key = key.to_owned();
        let (arrive, mut arrived) = mpsc::unbounded_channel();
        let delay = move |body: &str| {
            let busy = writes(body, &key).then_some((StatusCode::SERVICE_UNAVAILABLE, Vec::new()));
            busy.inspect(|_| arrive.send(()).unwrap_or_default())
        };
        let shell = self.shell.clone().with("STARLING_NODE", self.proxy(delay).await);
        let mut command = shell.command(&self.with_target(line)).spawn().expect("it starts");
        arrived.recv().await;
        command.kill().await.expect("it ends");
    }

    /// Starts a proxy of the first node. It passes on the requests for whose bodies `own` has no response.
    async fn proxy(
        &self,
        own: impl Fn(&str) -> Option<(StatusCode, Vec<u8>)> + Clone + Send + Sync + 'static,
    ) -> SocketAddr {
        self.editing_proxy(own, std::convert::identity).await
    }

    /// Starts a [`Self::proxy`] that also edits the bodies of the node's responses.
    async fn editing_proxy(
        &self,
        own: impl Fn(&str) -> Option<(StatusCode, Vec<u8>)> + Clone + Send + Sync + 'static,
        edit: impl Fn(Vec<u8>) -> Vec<u8> + Clone + Send + Sync + 'static,
    ) -> SocketAddr {
        let node = self.cluster.http(0);
        let relay = async move |method: Method, uri: Uri, headers: HeaderMap, body: String| {
            if let Some(response) = own(&body) {
                return response;
            }
            let mut request = Request::new(method.as_str(), uri.to_string());
            if let Some(kind) = headers.get("content-type") {
                request = request.header("Content-Type", kind.to_str().expect("ASCII")).body(body);
            }
            let response = ask(node, &request).await.expect("the node responds");
            (StatusCode::from_u16(response.status).expect("valid"), edit(response.body))
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound");
        tokio::spawn(axum::serve(listener, Router::new().fallback(relay)).into_future());
        address
    }

    fn with_target(&self, line: &str) -> String {
        let (command, rest) = line.split_once(' ').unwrap_or((line, ""));
        format!("backup {command} {} {rest}", self.target)
    }

    async fn json(&self, code: i32, line: &str) -> Value {
        serde_json::from_str(&self.backup(code, &format!("{line} --json")).await.0).expect("JSON")
    }

    async fn listed(&self, bucket: &str) -> Value {
        let listed = self.json(0, "list").await;
        listed["histories"]
            .as_array()
            .into_iter()
            .flatten()
            .find(|it| it["bucket"] == bucket)
            .cloned()
            .unwrap_or_default()
    }

    /// Waits until the history of a bucket has a moment after now, and returns its time.
    async fn next_moment(&self, bucket: &str) -> String {
        let now = Utc::now();
        let is_later = || async {
            self.listed(bucket).await["latest"].as_str().is_some_and(|it| parse(it) > now)
        };
        eventually("a later moment", PATIENCE, is_later).await;
        self.listed(bucket).await["latest"].as_str().expect("a time").into()
    }

    /// Follows a bucket until the history has all writes so far. Returns the time of that moment.
    async fn moment(&self, bucket: &str) -> String {
        let now = Utc::now();
        loop {
            let follower = self.follow();
            follower.logs(&format!("{bucket}: co")).await;
            follower.stop().await;
            if let Some(latest) =
                self.listed(bucket).await["latest"].as_str().filter(|it| parse(it) > now)
            {
                return latest.into();
            }
            assert!(Utc::now() < now + PATIENCE, "the follower does not catch up");
        }
    }

    fn files(&self, bucket: &str) -> Vec<PathBuf> {
        let mut files = files_below(Path::new(&self.target));
        files.retain(|file| {
            file.parent().is_some_and(|it| it.ends_with(format!("bucket-{bucket}")))
        });
        files
    }

    async fn put(&self, path: &str, value: Value) {
        self.cluster
            .ask(0, Request::json("PUT", &format!("/v1/kv/{path}?timeout=30s"), &value))
            .await
            .expect(204);
    }

    async fn delete(&self, path: &str) {
        self.cluster.ask(0, Request::delete(format!("/v1/kv/{path}"))).await.expect(204);
    }

    /// Edits each of the keys with these numbers.
    async fn edit(
        &self,
        bucket: &str,
        keys: std::ops::Range<usize>,
        edit: impl Fn(usize) -> Value,
    ) {
        let all: Vec<Value> = keys.map(|key| json!({"method": "POST", "bucket": bucket, "key": key.to_string(), "edit": edit(key)})).collect();
        for operations in all.chunks(100) {
            let batch =
                Request::json("POST", "/v1/batch?timeout=30s", &json!({"operations": operations}));
            assert_eq!(self.cluster.ask(0, batch).await.expect(200).json()["failed"], 0);
        }
    }

    /// An object with the JSON value of each key.
    async fn values(&self, bucket: &str) -> Value {
        let all = super::contents(&self.shell, bucket).await;
        all.into_iter().map(|(key, entry)| (key, json_in(&entry))).collect::<Map<_, _>>().into()
    }
}

fn writes(batch: &str, key: &str) -> bool {
    batch.contains(&format!("\"key\":\"{key}\"")) && !batch.contains("GET")
}

fn json_in(entry: &Value) -> Value {
    let body = STANDARD.decode(entry["value"].as_str().expect("a value")).expect("base64");
    serde_json::from_slice(&body).expect("JSON")
}

fn parse(time: &str) -> DateTime<Utc> {
    dates::parse(time).expect("a time")
}

fn format(time: DateTime<Utc>) -> String {
    dates::shortest_rfc3339(time)
}
