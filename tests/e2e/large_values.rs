//! Large values, which a node keeps in value files.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::cluster::Cluster;
use crate::disk_faults::incompressible;
use crate::http::Request;
use crate::process::eventually;

pub(crate) const BYTES: usize = 200_000;
const KEYS: usize = 20;

pub(crate) fn value(key: usize, round: usize) -> Vec<u8> {
    incompressible(&format!("{key} {round}"), BYTES)
}

pub(crate) async fn write(
    cluster: &Cluster,
    bucket: &str,
    keys: std::ops::Range<usize>,
    round: usize,
) {
    for key in keys {
        let target = format!("/v1/kv/{bucket}/{key}?consistency=all&timeout=30s");
        cluster.ask(0, Request::put(target, value(key, round))).await.expect(204);
    }
}

pub(crate) fn value_files(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir).expect("a data directory").map(|it| it.expect("readable").path());
    files.filter(|file| file.extension().is_some_and(|it| it == "values")).collect()
}

async fn metric(cluster: &Cluster, i: usize, name: &str) -> usize {
    let text = cluster.ask(i, Request::get("/metrics")).await.text();
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|number| number.parse::<f64>().ok()).expect("a metric") as usize
}

/// Runs a command, and returns its output.
async fn run(cluster: &Cluster, arguments: &[&str]) -> String {
    let mut command = crate::process::command(arguments);
    command.env("STARLING_NODE", cluster.http(0).to_string());
    let output = tokio::process::Command::from(command).output().await.expect("it starts");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Waits until the value files of a node have this many values, and little else.
async fn holds(cluster: &Cluster, i: usize, values: usize) {
    eventually("the files have the size of their values", Duration::from_secs(90), || async {
        let files = value_files(&cluster.nodes[i].data_dir());
        let bytes: u64 = files.iter().map(|file| file.metadata().map_or(0, |it| it.len())).sum();
        (values * BYTES..=values * BYTES * 13 / 10).contains(&(bytes as usize))
            && metric(cluster, i, "starling_storage_value_file_bytes").await == bytes as usize
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn space_returns_after_overwrites_a_crash_deletes_and_a_drop() {
    let mut cluster = Cluster::start(1).await;
    for (bucket, round) in [("a", 0), ("b", 0), ("a", 1), ("a", 2)] {
        write(&cluster, bucket, 0..KEYS, round).await;
    }
    cluster.kill9(0);
    cluster.launch(0);
    cluster.wait_ready().await;
    holds(&cluster, 0, 2 * KEYS).await;
    assert!(metric(&cluster, 0, "starling_storage_disk_bytes").await > 2 * KEYS * BYTES);
    for key in 1..KEYS {
        cluster.ask(0, Request::delete(format!("/v1/kv/a/{key}"))).await.expect(204);
    }
    run(&cluster, &["bucket", "drop", "b", "--yes"]).await;
    holds(&cluster, 0, 1).await;
    assert!(cluster.ask(0, Request::get("/v1/kv/a/0")).await.expect(200).body == value(0, 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_and_changed_value_files_are_found_without_a_read_and_replaced_by_other_replicas() {
    let mut cluster = Cluster::start(3).await;
    write(&cluster, "b", 0..KEYS, 0).await;
    cluster.kill9(2);
    for file in value_files(&cluster.nodes[2].data_dir()) {
        fs::remove_file(file).expect("it is there");
    }
    cluster.launch(2);
    cluster.wait_ready().await;
    holds(&cluster, 2, KEYS).await;

    // Only the scrub reads a file that has its full length.
    cluster.kill9(2);
    let changed = value_files(&cluster.nodes[2].data_dir());
    for file in &changed {
        let zeros = vec![0; file.metadata().expect("it is there").len() as usize];
        fs::write(file, zeros).expect("it is writable");
    }
    let settings = cluster.nodes[2].settings();
    let text = fs::read_to_string(&settings).expect("it is there");
    fs::write(settings, format!("repair.scrub_interval = \"5s\"\n{text}")).expect("written");
    cluster.launch(2);
    cluster.wait_ready().await;
    eventually("the files are replaced", Duration::from_secs(120), || async {
        !changed.iter().any(|file| file.exists())
    })
    .await;
    holds(&cluster, 2, KEYS).await;
    eventually("no key is in quarantine", Duration::from_secs(60), || async {
        metric(&cluster, 2, "starling_quarantined_keys").await == 0
    })
    .await;
    cluster.kill9(0);
    cluster.kill9(1);
    for key in 0..KEYS {
        let read = cluster.ask(2, Request::get(format!("/v1/kv/b/{key}?consistency=one"))).await;
        assert!(read.expect(200).body == value(key, 0), "key {key}");
    }
}

/// Writes values as the clients do.
async fn cache(cluster: &Cluster) {
    for key in 0..KEYS {
        let put = Request::put(format!("/v1/kv/cache/{key}?ttl=2s&consistency=all"), value(key, 0));
        cluster.ask(0, put.header("Idempotency-Key", format!("write-{key}"))).await.expect(204);
    }
}

async fn expired_bytes(cluster: &Cluster) -> serde_json::Value {
    let buckets = cluster.ask(0, Request::get("/v1/buckets?all=true")).await.expect(200).json();
    buckets["buckets"]["cache"]["expired_bytes"].clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_values_free_their_space_by_themselves_and_a_retry_revives_none() {
    let cluster = Cluster::with(3, "gc_grace = \"2s\"\nallow_short_gc_grace = true\n").await;
    cache(&cluster).await;
    for i in 0..3 {
        holds(&cluster, i, 0).await;
    }
    cache(&cluster).await;
    let read = cluster.ask(1, Request::get(format!("/v1/kv/cache/{}", KEYS - 1))).await;
    read.expect(404);
    assert!(expired_bytes(&cluster).await.is_null());
}

/// Only both parts together are half of the records, which the store frees without a wait. It may do so while the deletes
/// go on. Later deletes then stay on disk unless they are half again. So about 400 values may remain, of which 200 are live.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_values_that_were_deleted_before_and_after_a_restart_are_freed_together() {
    const SMALL_BYTES: usize = 10_000;
    let mut cluster = Cluster::with_large_memtables(1).await;
    for key in 0..1_000 {
        let value = incompressible(&key.to_string(), SMALL_BYTES);
        cluster.ask(0, Request::put(format!("/v1/kv/b/{key}"), value)).await.expect(204);
    }
    for part in [0..400, 400..800] {
        assert!(cluster.sigterm(0).await.success());
        cluster.launch(0);
        cluster.wait_ready().await;
        for key in part {
            cluster.ask(0, Request::delete(format!("/v1/kv/b/{key}"))).await.expect(204);
        }
    }
    eventually("the space returns", Duration::from_secs(60), || async {
        let files = fs::read_dir(cluster.nodes[0].data_dir()).expect("a data directory").flatten();
        let data_files = files.filter(|file| file.path().extension().is_some_and(|it| it == "sst"));
        let bytes: u64 = data_files.map(|file| file.metadata().map_or(0, |it| it.len())).sum();
        bytes < 500 * SMALL_BYTES as u64
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_values_are_counted_and_a_clear_frees_them_before_their_grace() {
    let cluster = Cluster::start(1).await;
    cache(&cluster).await;
    eventually("all have expired", Duration::from_secs(30), || async {
        expired_bytes(&cluster).await == KEYS * BYTES
    })
    .await;
    let with_values = Request::get("/v1/keys/cache?expired=true&values=true");
    cluster.ask(0, with_values).await.expect_problem(400, "invalid-parameter");
    assert!(run(&cluster, &["bucket", "list", "--all"]).await.ends_with("0 B  3.81 MiB\n"));
    let cleared = run(&cluster, &["bucket", "clear", "cache", "--yes"]).await;
    assert_eq!(cleared, format!("deleted {KEYS} keys of cache\n"));
    holds(&cluster, 0, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_heads_and_known_values_are_served_without_reading_a_value_file() {
    let cluster = Cluster::start(3).await;
    write(&cluster, "b", 0..KEYS, 0).await;
    let head = cluster.ask(0, Request::new("HEAD", "/v1/kv/b/0")).await.expect(200);
    let etag = head.header("etag").expect("one value");
    let known = || Request::get("/v1/kv/b/0?consistency=all").header("If-None-Match", etag);
    let others = Request::get("/v1/kv/b/1").header("If-None-Match", etag);
    assert!(cluster.ask(0, others).await.expect(200).body == value(1, 0));

    // A read of a value file would now find damage.
    for file in (0..3).flat_map(|i| value_files(&cluster.nodes[i].data_dir())) {
        let file = fs::File::options().write(true).open(file).expect("it is writable");
        let zeros = vec![0; file.metadata().expect("it is there").len() as usize];
        file.write_all_at(&zeros, 0).expect("it is writable");
    }
    cluster.ask(0, known()).await.expect(304);
    let head = cluster.ask(1, Request::new("HEAD", "/v1/kv/b/2?consistency=all")).await.expect(200);
    assert_eq!(head.header("content-length"), Some(&*BYTES.to_string()));
    let list = cluster.ask(2, Request::get("/v1/keys/b?consistency=all")).await.expect(200).json();
    assert_eq!(list["keys"].as_array().map(Vec::len), Some(KEYS));
    let buckets = cluster.ask(0, Request::get("/v1/buckets?all=true")).await.expect(200).json();
    assert_eq!(buckets["buckets"]["b"]["bytes"], KEYS * BYTES);
    for i in 0..3 {
        assert_eq!(metric(&cluster, i, "starling_quarantined_keys").await, 0);
    }
}
