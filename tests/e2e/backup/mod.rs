//! `starling backup`, and the commands that work on all keys of a bucket.

mod buckets;
mod clocks;
mod dates;
mod documents;
mod exact;
mod folder;
mod history;
mod keeping;
mod large_values;
mod restoring;
mod s3;
mod s3_quirks;
mod siblings;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::http::{Client, Request};
use crate::process::{command, eventually};

/// Runs commands with extra environment variables, and without this machine's S3 and proxy settings.
#[derive(Clone, Debug, Default)]
struct Shell {
    variables: Vec<(&'static str, String)>,
}

impl Shell {
    /// Creates a shell whose restores keep their temporary files under `folder`.
    fn new(folder: &Path) -> Self {
        Self::default().with("XDG_CACHE_HOME", folder.join("cache").display())
    }

    fn with(mut self, name: &'static str, value: impl ToString) -> Self {
        self.variables.push((name, value.to_string()));
        self
    }

    /// Returns a shell whose commands connect to node `i`.
    fn at(&self, cluster: &Cluster, i: usize) -> Self {
        self.clone().with("STARLING_NODE", cluster.http(i))
    }

    fn command(&self, line: &str) -> tokio::process::Command {
        let mut command = command(&line.split_whitespace().collect::<Vec<_>>());
        for (name, _) in std::env::vars_os() {
            let upper = name.to_string_lossy().to_uppercase();
            if upper.starts_with("AWS_") || upper.ends_with("_PROXY") {
                command.env_remove(name);
            }
        }
        command.envs(self.variables.iter().cloned());
        let mut command = tokio::process::Command::from(command);
        command.kill_on_drop(true);
        command
    }

    /// Runs a command that has to end with this code. Returns its stdout and its stderr.
    async fn ends(&self, code: i32, line: &str) -> (String, String) {
        let ended = tokio::time::timeout(Duration::from_secs(180), self.command(line).output());
        let Output { status, stdout, stderr } = ended.await.expect("it ends").expect("it starts");
        let [stdout, stderr] = [stdout, stderr].map(|it| String::from_utf8(it).expect("UTF-8"));
        assert_eq!(status.code(), Some(code), "{line}: {stdout}{stderr}");
        (stdout, stderr)
    }

    /// Runs a command with `--json`, which has to succeed.
    async fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ends(0, &format!("{line} --json")).await.0).expect("JSON")
    }
}

fn with_json(method: &str, target: &str, body: &Value) -> Request {
    Request::new(method, target).header("Content-Type", "application/json").body(body.to_string())
}

/// A text of 1 KiB that can't be compressed much.
fn filling(number: usize) -> String {
    (0..16).map(|part| blake3::hash(format!("{number}-{part}").as_bytes()).to_string()).collect()
}

/// Writes the keys 0 to `count` − 1 of a bucket, each with its [`filling`].
async fn fill(cluster: &Cluster, bucket: &str, count: usize, level: &str) {
    let put = |number: &usize| json!({"method": "PUT", "bucket": bucket, "key": number.to_string(), "text": filling(*number)});
    for numbers in (0..count).collect::<Vec<_>>().chunks(200) {
        let body = json!({"operations": numbers.iter().map(put).collect::<Vec<_>>()});
        let target = format!("/v1/batch?timeout=30s&consistency={level}");
        let results = cluster.ask(0, with_json("POST", &target, &body)).await.expect(200).json();
        assert_eq!(results["failed"], 0, "{results}");
    }
}

/// Exports all keys of a bucket, without the fields that a restore changes.
async fn contents(shell: &Shell, bucket: &str) -> BTreeMap<String, Value> {
    fn lasting(mut entry: Value) -> Value {
        let fields = entry.as_object_mut().expect("an object");
        fields.remove("modified");
        // Compare only whether there is an expiry. A restore recomputes the date from the remaining TTL, so it may
        // shift.
        fields.entry("expires").and_modify(|date| *date = true.into());
        if let Some(Value::Array(versions)) = fields.get_mut("versions") {
            *versions = versions.drain(..).map(lasting).collect();
            versions.sort_by_key(Value::to_string);
        }
        entry
    }
    let lines = shell.ends(0, &format!("export {bucket}")).await.0;
    let entries = lines.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let name = |entry: &Value| Some(entry["key"].as_str().or(entry["key64"].as_str())?.to_owned());
    entries.filter_map(|entry| Some((name(&entry)?, lasting(entry)))).collect()
}

/// Writes keys of every kind into the bucket `kinds`.
async fn write_all_kinds(cluster: &Cluster) {
    let key = |name: &str| format!("/v1/kv/kinds/{name}");
    let described = Request::put(key("described"), [0xff, 0, 1])
        .header("Content-Type", "image/png")
        .header("Content-Encoding", "gzip")
        .header("Starling-Meta-Owner", "ada");
    for request in [
        described,
        Request::put(key("%FF%00"), "binary key"),
        Request::put(key("empty"), ""),
        Request::put(key("json"), "{\"n\": 1.50}").header("Content-Type", "application/json"),
        Request::put(key("expiring?ttl=1h"), "soon"),
        Request::put(key("siblings"), "one").context("none"),
        Request::put(key("siblings"), "two").context("none"),
        Request::put(key("half-deleted"), "left").context("none"),
        Request::delete(key("half-deleted")).context("none"),
    ] {
        cluster.ask(0, request).await.expect(204);
    }
}

fn files_below(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().map(|it| it.expect("readable").path());
    let mut files: Vec<_> = entries
        .flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] })
        .collect();
    files.sort();
    files
}

/// Flips one bit in the middle of a file. A second call undoes that.
fn flip(file: &Path) {
    let bytes = fs::read(file).expect("readable");
    let middle = bytes.len() / 2;
    // Write in place: a running node must not see the file truncated.
    let file = fs::File::options().write(true).open(file).expect("writable");
    file.write_all_at(&[bytes[middle] ^ 1], middle as u64).expect("written");
}

/// Flips a bit in each file below `folder` in turn, and checks that `verify` names exactly that file.
async fn assert_each_flip_is_named(shell: &Shell, target: &str, folder: &Path) {
    let files = files_below(folder);
    assert!(files.len() > 4, "{files:?}");
    for file in files {
        flip(&file);
        let (named, _) = shell.ends(1, &format!("backup verify {target}")).await;
        let path = file.strip_prefix(folder).expect("below it").display();
        assert_eq!(named, format!("damaged: {target}/{path}\n"));
        flip(&file);
    }
    shell.ends(0, &format!("backup verify {target}")).await;
}

/// A client that writes the keys 0, 1, 2, … of the bucket `busy` through the first four nodes.
struct BusyClient {
    acknowledged: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
    task: tokio::task::JoinHandle<()>,
}

impl BusyClient {
    fn start(cluster: &Cluster) -> Self {
        let acknowledged = Arc::new(AtomicUsize::new(0));
        let stop = Arc::new(AtomicBool::new(false));
        let count = Arc::clone(&acknowledged);
        let stopped = Arc::clone(&stop);
        let mut nodes: Vec<Client> = (0..4).map(|i| Client::new(cluster.http(i))).collect();
        let task = tokio::spawn(async move {
            while !stopped.load(Ordering::SeqCst) {
                let number = count.load(Ordering::SeqCst);
                let put = Request::put(format!("/v1/kv/busy/{number}"), number.to_string());
                if nodes[number % 4].send(&put).await.is_ok_and(|answer| answer.status == 204) {
                    count.store(number + 1, Ordering::SeqCst);
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        });
        Self { acknowledged, stop, task }
    }

    /// Waits for some more writes. Returns how many are acknowledged then.
    async fn progress(&self) -> usize {
        let count = || self.acknowledged.load(Ordering::SeqCst);
        let goal = count() + 20;
        eventually("more writes", Duration::from_secs(60), || async { count() >= goal }).await;
        count()
    }

    async fn stop(self) {
        self.stop.store(true, Ordering::SeqCst);
        self.task.await.expect("it does not panic");
    }
}

/// The cluster to back up: five nodes with data. The last node is down, and a client keeps writing.
struct Source {
    cluster: Cluster,
    client: BusyClient,
}

impl Source {
    async fn start() -> Self {
        let mut cluster = Cluster::with_large_memtables(5).await;
        let properties = json!({"resolve": "lww", "group_by": "/", "ttl": "7d", "r": "one"});
        cluster.ask(0, with_json("PUT", "/v1/buckets/latest", &properties)).await.expect(200);
        fill(&cluster, "bulk", 600, "all").await;
        write_all_kinds(&cluster).await;
        let client = BusyClient::start(&cluster);
        client.progress().await;
        cluster.kill9(4);
        for i in 0..4 {
            cluster.wait_state(i, 4, "down").await;
        }
        for request in [
            Request::delete("/v1/kv/bulk/0"),
            Request::put("/v1/kv/latest/a/1", "loser").context("none"),
            Request::put("/v1/kv/latest/a/1", "winner").context("none"),
        ] {
            cluster.ask(0, request).await.expect(204);
        }
        Self { cluster, client }
    }

    /// Restores the latest backup into three new nodes, and checks their data. `acknowledged` is the number of keys
    /// that the busy client had written before the backup began.
    async fn assert_restored(self, shell: &Shell, target: &str, acknowledged: usize) {
        let Self { cluster, client } = self;
        client.stop().await;
        let mut expected = Vec::new();
        for bucket in ["bulk", "kinds", "latest"] {
            expected.push((bucket, contents(&shell.at(&cluster, 0), bucket).await));
        }
        let properties = cluster.ask(0, Request::get("/v1/buckets")).await.expect(200).json();
        cluster.ask(0, Request::delete("/v1/kv/bulk/1")).await.expect(204);
        shell.at(&cluster, 0).json(&format!("backup restore {target} --bucket bulk --yes")).await;
        let came_back = cluster.ask(1, Request::get("/v1/kv/bulk/1")).await;
        assert_eq!(came_back.expect(200).text(), filling(1));
        cluster.ask(1, Request::get("/v1/kv/bulk/0")).await.expect(404);
        drop(cluster);

        let new = Cluster::start(3).await;
        let shell = shell.at(&new, 0);
        shell.json(&format!("backup restore {target} --yes")).await;
        assert_eq!(new.ask(0, Request::get("/v1/buckets")).await.expect(200).json(), properties);
        for (bucket, expected) in expected {
            assert_eq!(contents(&shell, bucket).await, expected, "{bucket}");
        }
        new.ask(1, Request::get("/v1/kv/bulk/0")).await.expect(404);
        let busy = contents(&shell, "busy").await;
        let lost: Vec<usize> =
            (0..acknowledged).filter(|it| !busy.contains_key(&it.to_string())).collect();
        assert_eq!(lost, [0; 0], "of {acknowledged}");
    }
}
