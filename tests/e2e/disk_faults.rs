//! Disks that fail in other ways than by being full: damaged blocks, and writes that never end.

use std::fs;
use std::io::{Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use serde_json::json;
use starling_storage::Space;
use tokio::time::{Instant, timeout};

use crate::cluster::Cluster;
use crate::http::{Answer, Request, ask};
use crate::process::eventually;

const KEYS: usize = 1_500;

pub(crate) fn incompressible(seed: &str, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().update(seed.as_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

/// A few KiB of incompressible data.
pub(crate) fn value(key: usize, round: u64) -> Vec<u8> {
    incompressible(&format!("{key} {round}"), 3_200)
}

fn damage_middle(path: &Path) -> std::io::Result<()> {
    let mut file = fs::File::options().write(true).open(path)?;
    file.seek(SeekFrom::Start(file.metadata()?.len() / 2))?;
    file.write_all(&[0x5a; 16])
}

/// Sends a request for each key through node i, eight at a time, and returns the responses in order.
async fn each(
    cluster: &Cluster,
    i: usize,
    keys: impl Iterator<Item = usize>,
    request: impl Fn(usize) -> Request,
) -> Vec<Answer> {
    stream::iter(keys).map(|key| cluster.ask(i, request(key))).buffered(8).collect().await
}

async fn write(cluster: &Cluster, keys: impl Iterator<Item = usize>, round: u64, level: &str) {
    let put = |key| Request::put(format!("/v1/kv/b/{key}?consistency={level}"), value(key, round));
    for answer in each(cluster, 0, keys, put).await {
        answer.expect(204);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_data_file_is_replaced_while_the_node_goes_on() {
    let mut cluster = Cluster::planned(3, "");
    cluster.set_memtable_bytes(2, "1MiB");
    (0..3).for_each(|i| cluster.launch(i));
    cluster.wait_ready().await;
    write(&cluster, 0..KEYS, 0, "all").await;
    // A running node may have the block in memory already. Its next compaction would then replace the file unnoticed.
    let damaged = stop_and_find_file(&mut cluster, 2, Space::Records).await;
    damage_middle(&damaged).expect("written");
    cluster.launch(2);
    // Only a compaction finds the damage, so keep writing.
    let deadline = Instant::now() + Duration::from_secs(180);
    loop {
        write(&cluster, (0..KEYS).step_by(2), 1, "quorum").await;
        if cluster.nodes[2].log().contains("salvaging its readable parts") {
            break;
        }
        assert!(Instant::now() < deadline, "the damage of {damaged:?} is not found");
    }
    cluster.wait_ready().await;
    // Wait until the peers have replaced the data lost with the block, before reading from node 3 alone.
    eventually("nothing is missing", Duration::from_secs(90), || async {
        let repair = cluster.ask(2, Request::get("/metrics")).await.text();
        repair.lines().any(|line| line == "starling_quarantined_keys 0")
            && repair.lines().any(|line| line == "starling_incomplete_vnodes 0")
    })
    .await;
    let compare = Request::new("POST", "/v1/repair").header("Content-Type", "application/json");
    cluster.ask(2, compare).await.expect(202);
    assert_latest_values(&cluster, "all").await;
    cluster.kill9(0);
    cluster.kill9(1);
    assert_latest_values(&cluster, "one").await;
}

async fn assert_latest_values(cluster: &Cluster, level: &str) {
    let get = |key| Request::get(format!("/v1/kv/b/{key}?consistency={level}"));
    for (key, answer) in each(cluster, 2, 0..KEYS, get).await.into_iter().enumerate() {
        let round = u64::from(key % 2 == 0);
        assert!(answer.expect(200).body == value(key, round), "key {key} at {level}");
    }
}

/// Stops node i, and returns its largest data file with entries of this space.
pub(crate) async fn stop_and_find_file(cluster: &mut Cluster, i: usize, space: Space) -> PathBuf {
    assert!(cluster.sigterm(i).await.success());
    // On a busy machine, the node may stop before it has written its data files. The next start writes them.
    if cluster.nodes[i].log().contains("closing the store took too long") {
        cluster.launch(i);
        cluster.wait_node_ready(i).await;
        assert!(cluster.sigterm(i).await.success());
    }
    let dir = &cluster.nodes[i].data_dir();
    let options = rocksdb::Options::default();
    let families = rocksdb::DB::list_cf(&options, dir).expect("a store");
    let store = rocksdb::DB::open_cf_for_read_only(&options, dir, families, false);
    let files = store.and_then(|store| store.live_files()).expect("readable");
    let file = files
        .iter()
        .filter(|file| file.column_family_name == space.name())
        .max_by_key(|file| file.size);
    dir.join(file.expect("it has one").name.trim_start_matches('/'))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_starts_although_an_index_is_damaged() {
    const FEW: usize = 100;
    let mut cluster = Cluster::start(1).await;
    write(&cluster, 0..FEW, 0, "quorum").await;
    let index = stop_and_find_file(&mut cluster, 0, Space::Trees).await;
    let mut damaged = fs::File::options().write(true).open(index).expect("it is there");
    damaged.seek(SeekFrom::Start(10)).expect("there");
    damaged.write_all(&[0x5a; 4]).expect("written");
    cluster.launch(0);
    cluster.wait_ready().await;
    assert!(cluster.nodes[0].log().contains("are being rebuilt"), "{}", cluster.nodes[0].log());
    assert_eq!(cluster.nodes[0].log().matches("rebuilding damaged hash trees").count(), 1);
    for key in 0..FEW {
        let found = cluster.ask(0, Request::get(format!("/v1/kv/b/{key}"))).await;
        assert!(found.expect(200).body == value(key, 0), "key {key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn a_disk_that_hangs_holds_up_no_request() {
    let mut cluster = Cluster::planned(3, "");
    let hangs = cluster.folder().join("hangs");
    let library = cluster.compile_library("hanging_disk");
    (0..2).for_each(|i| cluster.launch(i));
    cluster.launch_under(2, &[("LD_PRELOAD", &library), ("HANGS_WHILE", &hangs)]);
    cluster.wait_ready().await;
    cluster.ask(2, Request::put("/v1/kv/b/before", "v")).await.expect(204);
    fs::write(&hangs, "").expect("written");
    let mut written = 0;
    let begun = Instant::now();
    let is_noticed = async || cluster.ask(2, Request::get("/readyz")).await.status == 503;
    while !is_noticed().await {
        assert!(
            begun.elapsed() < Duration::from_secs(60),
            "a node that can't write does not say so"
        );
        let target = format!("/v1/kv/b/{written}?timeout=2s");
        cluster.ask(0, Request::put(&target, "v")).await.expect(204);
        // The key stays locked at the hanging node, which is the first replica of every third key.
        let again = Request::put(format!("/v1/kv/b/{written}?timeout=60s"), "again");
        cluster.ask(1, again.header("Idempotency-Key", written.to_string())).await.expect(204);
        let through = format!("/v1/kv/b/through-{written}?timeout=500ms");
        let answer = cluster.ask(2, Request::put(&through, "v")).await;
        assert!(matches!(answer.status, 204 | 503 | 504), "{answer:?}");
        cluster.ask(2, Request::get("/v1/kv/b/before")).await.expect(200);
        written += 1;
    }
    assert!(cluster.ask(2, Request::get("/readyz")).await.text().contains("disk"));
    eventually("it steps aside", Duration::from_secs(60), || async {
        let view = cluster.ask(0, Request::get("/v1/cluster")).await.json();
        view["nodes"][2]["status"]["sick"] == "disk-writes"
    })
    .await;
    cluster.ask(2, Request::put("/v1/kv/b/forwarded", "v")).await.expect(204);
    // Attempts that share a round find a receipt that no replica has stored yet.
    for round in 0..10 {
        let attempts = (0..8).map(|i| {
            let put = Request::put("/v1/kv/b/busy?timeout=20s", "v");
            cluster.ask(0, put.header("Idempotency-Key", format!("{round}-{}", i / 2)))
        });
        for response in join_all(attempts).await {
            response.expect(204);
        }
    }
    let change = Request::json("PATCH", "/v1/buckets/other", &json!({"ttl": "1h"}));
    cluster.ask(0, change).await.expect(200);
    let status = timeout(Duration::from_secs(60), cluster.ask(2, Request::get("/v1/cluster")));
    status.await.expect("the status does not wait for the disk");
    eventually("it sends its clients elsewhere", Duration::from_secs(60), || async {
        let read = cluster.ask(2, Request::get("/v1/kv/b/before?timeout=1s")).await;
        read.status == 503 && read.text().contains("disk hangs")
    })
    .await;
    let change = Request::json("PATCH", "/v1/buckets/other", &json!({"ttl": "2h"}));
    let drop = Request::json("POST", "/v1/buckets/other/drop", &json!({}));
    for request in [Request::get("/v1/cluster"), change, drop] {
        let response = cluster.ask(2, request).await;
        assert!(response.status == 503 && response.text().contains("disk hangs"), "{response:?}");
    }
    fs::remove_file(&hangs).expect("there");
    eventually("it goes on", Duration::from_secs(60), || async {
        let request = Request::put("/v1/kv/b/after?consistency=all", "v");
        cluster.ask(2, request).await.status == 204
    })
    .await;
    cluster.wait_ready().await;
    // A hanging fsync of a data file does not block a shutdown either, because unflushed data is in the write-ahead
    // log.
    let of_data_files = hangs.with_extension("sst");
    fs::write(&of_data_files, "").expect("written");
    assert!(cluster.sigterm(2).await.success());
    // A node that is stuck opening its data still responds. So clients fail over, and no supervisor kills it as
    // unresponsive.
    fs::rename(&of_data_files, &hangs).expect("there");
    cluster.launch_under(2, &[("LD_PRELOAD", &library), ("HANGS_WHILE", &hangs)]);
    eventually("it answers", Duration::from_secs(60), || async {
        let answer = ask(cluster.http(2), &Request::get("/healthz")).await;
        answer.is_ok_and(|answer| answer.status == 200)
    })
    .await;
    let refused = cluster.ask(2, Request::get("/v1/kv/b/before")).await;
    assert!(refused.expect_problem(503, "not-ready").text().contains("opening its data"));
    fs::remove_file(&hangs).expect("there");
    cluster.wait_ready().await;
}
