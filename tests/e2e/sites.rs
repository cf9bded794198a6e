//! Clusters that share buckets, while links and nodes fail.

mod advice;
mod ending;
mod link;
mod refusals;
mod rollback;
mod site;
mod status;
mod trouble;

use std::fs;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use self::link::Link;
use crate::cluster::Cluster;
use crate::http::{Answer, Request, ask};
use crate::process::eventually;

const PATIENCE: Duration = Duration::from_secs(90);

/// The API path of the remote site. Each of the two sites calls the remote one "other".
const OTHER: &str = "/v1/sites/other";

fn put_site(target: &str, nodes: &[SocketAddr]) -> Request {
    let urls: Vec<String> = nodes.iter().map(|node| format!("http://{node}")).collect();
    Request::json("PUT", target, &json!({"urls": urls}))
}

fn patch_bucket(bucket: &str, properties: &Value) -> Request {
    Request::json("PATCH", &format!("/v1/buckets/{bucket}"), properties)
}

/// Tries one node after the other while failures are temporary.
pub(crate) async fn retried(nodes: &[SocketAddr], request: Request) -> Answer {
    let deadline = Instant::now() + PATIENCE;
    let mut turn = 0;
    loop {
        // The future is large, and tests join many of them.
        match Box::pin(ask(nodes[turn % nodes.len()], &request)).await {
            Ok(answer) if ![429, 503, 504].contains(&answer.status) => return answer,
            failed => assert!(Instant::now() < deadline, "{request:?}: {failed:?}"),
        }
        turn += 1;
        sleep(Duration::from_millis(20)).await;
    }
}

async fn ask_site(site: &Cluster, request: Request) -> Answer {
    retried(&site.http_all(), request).await
}

/// Shares a bucket between two sites. If a site already has keys, it must come first.
async fn share(sites: [&Cluster; 2], bucket: &str) {
    for site in sites {
        ask_site(site, patch_bucket(bucket, &json!({"sites": ["other"]}))).await.expect(200);
    }
}

async fn connect(one: &Cluster, other: &Cluster) {
    ask_site(one, put_site(OTHER, &other.http_all())).await.expect(204);
    ask_site(other, put_site(OTHER, &one.http_all())).await.expect(204);
}

async fn pull(site: &Cluster, bucket: &str) -> Value {
    let status = ask_site(site, Request::get("/v1/sites")).await.expect(200).json();
    status["sites"]["other"]["buckets"][bucket].clone()
}

async fn wait_state(site: &Cluster, bucket: &str, state: &str) {
    eventually(state, PATIENCE, || async { pull(site, bucket).await["state"] == state }).await;
}

/// Waits until this site reports that it has pulled every write that the other site acknowledged before this call.
async fn wait_caught_up(site: &Cluster, bucket: &str) {
    let begun = Instant::now();
    loop {
        let waited = begun.elapsed();
        let pull = pull(site, bucket).await;
        if pull["behind_seconds"].as_f64().is_some_and(|behind| behind < waited.as_secs_f64()) {
            return;
        }
        assert!(waited < PATIENCE, "{bucket} does not catch up: {pull}");
        sleep(Duration::from_millis(100)).await;
    }
}

async fn kill_puller(site: &mut Cluster, bucket: &str) -> usize {
    let pull = pull(site, bucket).await;
    let puller = site.nodes.iter().position(|node| pull["node"] == node.id).expect("a node");
    site.kill9(puller);
    puller
}

async fn put(site: &Cluster, key: &str, value: &str) {
    let request = Request::put(format!("/v1/kv/carts/{key}"), value);
    ask_site(site, request.header("Idempotency-Key", value)).await.expect(204);
}

async fn delete(site: &Cluster, key: &str) {
    ask_site(site, Request::delete(format!("/v1/kv/carts/{key}"))).await.expect(204);
}

async fn get(site: &Cluster, key: &str) -> Answer {
    ask_site(site, Request::get(format!("/v1/kv/carts/{key}"))).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_puller_is_replaced_and_a_killed_site_catches_up() {
    let (mut fra, mut nyc) = tokio::join!(Cluster::start(1), Cluster::start(3));
    put(&fra, "old", "tea").await;
    connect(&fra, &nyc).await;
    share([&fra, &nyc], "carts").await;
    wait_caught_up(&nyc, "carts").await;
    assert_eq!(get(&nyc, "old").await.expect(200).text(), "tea");

    kill_puller(&mut nyc, "carts").await;
    put(&fra, "new", "milk").await;
    wait_caught_up(&nyc, "carts").await;
    assert_eq!(get(&nyc, "new").await.expect(200).text(), "milk");

    fra.kill9_all();
    wait_state(&nyc, "carts", "failing").await;
    put(&nyc, "new", "rice").await;
    delete(&nyc, "old").await;
    fra.launch(0);
    tokio::join!(wait_caught_up(&fra, "carts"), wait_state(&nyc, "carts", "following"));
    assert_eq!(get(&fra, "new").await.expect(200).text(), "rice");
    get(&fra, "old").await.expect(404);
    let fetched = r#"starling_site_fetched_records_total{site="other",bucket="carts"}"#;
    assert!(fra.metric(0, fetched).await >= 2.0);
}

/// A client that writes a new key each time, so that no later write hides a lost one.
#[derive(Default)]
struct MovingClient {
    acknowledged: AtomicUsize,
    has_moved: AtomicBool,
    is_stopped: AtomicBool,
}

impl MovingClient {
    async fn run(&self, old: &Cluster, new: &Cluster) {
        while !self.is_stopped.load(Ordering::SeqCst) {
            let site = if self.has_moved.load(Ordering::SeqCst) { new } else { old };
            let number = self.acknowledged().to_string();
            put(site, &number, &number).await;
            self.acknowledged.fetch_add(1, Ordering::SeqCst);
            sleep(Duration::from_millis(5)).await;
        }
    }

    fn acknowledged(&self) -> usize {
        self.acknowledged.load(Ordering::SeqCst)
    }

    async fn progress(&self, writes: usize) {
        let goal = self.acknowledged() + writes;
        eventually("more writes", PATIENCE, || async { self.acknowledged() >= goal }).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_migration_under_load_to_five_nodes_with_another_n_loses_no_write() {
    let (old, new) = tokio::join!(Cluster::start(3), Cluster::with(5, "replication_factor = 4\n"));
    let client = MovingClient::default();
    let migration = async {
        client.progress(50).await;
        connect(&old, &new).await;
        share([&old, &new], "carts").await;
        wait_caught_up(&new, "carts").await;
        client.progress(20).await;
        client.has_moved.store(true, Ordering::SeqCst);
        // The last write at the old cluster may still be running.
        client.progress(1).await;
        wait_caught_up(&new, "carts").await;
        ask_site(&new, Request::delete(OTHER)).await.expect(204);
        client.progress(10).await;
        client.is_stopped.store(true, Ordering::SeqCst);
    };
    tokio::join!(client.run(&old, &new), migration);
    drop(old);
    let bucket = ask_site(&new, Request::get("/v1/buckets/carts")).await.expect(200).json();
    assert_eq!((&bucket["n"], &bucket["sites"]), (&json!(4), &Value::Null));
    for number in (0..client.acknowledged()).map(|number| number.to_string()) {
        assert_eq!(get(&new, &number).await.expect(200).text(), number);
    }
}

const COUNTER: &str = "/v1/kv/counters/visits";

/// The keys that change while the link is cut, and their values after the merge.
const MERGED: [(&str, &[&str]); 5] = [
    ("written-at-both", &["fra", "nyc"]),
    ("written-at-one", &["fra"]),
    ("written-and-deleted", &["nyc"]),
    ("deleted-at-one", &[]),
    ("deleted-at-both", &[]),
];

async fn increment(nodes: &[SocketAddr], ids: Range<u32>) {
    for id in ids {
        let edit = Request::json("POST", COUNTER, &json!({"increment": {"/n": 1}}));
        retried(nodes, edit.header("Idempotency-Key", id.to_string())).await.expect(200);
    }
}

/// Sends increments, and meanwhile kills the node that pulls `counters`. Returns the index of that node.
async fn increment_while_a_node_dies(site: &mut Cluster, ids: Range<u32>) -> usize {
    let nodes = site.http_all();
    tokio::join!(increment(&nodes, ids), kill_puller(site, "counters")).1
}

async fn assert_merged(fra: &Cluster, nyc: &Cluster, count: u32) {
    let caught_up =
        async |site| tokio::join!(wait_caught_up(site, "carts"), wait_caught_up(site, "counters"));
    tokio::join!(caught_up(fra), caught_up(nyc));
    for site in [fra, nyc] {
        assert_eq!(ask_site(site, Request::get(COUNTER)).await.expect(200).json()["n"], count);
        for (key, expected) in MERGED {
            let mut values = get(site, key).await.values();
            values.sort();
            assert_eq!(values, Vec::from_iter(expected.iter().map(|it| it.as_bytes())), "{key}");
        }
    }
    for (key, _) in MERGED {
        assert_eq!(get(fra, key).await.header("ETag"), get(nyc, key).await.header("ETag"), "{key}");
    }
}

/// Waits until no replica has a tombstone or a husk of the deleted keys.
async fn wait_purged(site: &Cluster) {
    eventually("the deletions are purged", PATIENCE, || async {
        sleep(Duration::from_millis(200)).await;
        let mut purged = 0.0;
        let mut left = 0.0;
        for i in 0..site.nodes.len() {
            purged += site.metric(i, "starling_purged_keys_total").await;
            left += site.metric(i, "starling_tombstones").await;
            left += site.metric(i, "starling_husks").await;
        }
        purged > 0.0 && left == 0.0
    })
    .await;
    for (key, _) in MERGED.iter().filter(|(_, values)| values.is_empty()) {
        site.assert_untouched("carts", key).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_cut_with_dying_nodes_sites_are_equal_counters_exact_and_deletions_purged() {
    let shift = tempfile::NamedTempFile::new().expect("a file");
    let settings = format!(
        "gc_grace = \"2s\"\nallow_short_gc_grace = true\nrepair.interval = \"5s\"\nclock_shift_file = {:?}\n",
        shift.path()
    );
    let (mut fra, mut nyc) = tokio::join!(Cluster::with(3, &settings), Cluster::with(3, &settings));
    let mut link = Link::default();
    for (site, other) in [(&fra, &nyc), (&nyc, &fra)] {
        ask_site(site, put_site(OTHER, &link.to(other).await)).await.expect(204);
        ask_site(site, patch_bucket("counters", &json!({"documents": true}))).await.expect(200);
    }
    for (key, _) in MERGED {
        put(&fra, key, "old").await;
    }
    increment(&fra.http_all(), 0..5).await;
    share([&fra, &nyc], "counters").await;
    share([&fra, &nyc], "carts").await;
    wait_caught_up(&nyc, "carts").await;

    link.cut();
    tokio::join!(wait_state(&fra, "carts", "failing"), wait_state(&nyc, "carts", "failing"));
    put(&fra, "written-at-both", "fra").await;
    delete(&fra, "written-and-deleted").await;
    delete(&nyc, "deleted-at-both").await;
    let dead = tokio::join!(
        increment_while_a_node_dies(&mut fra, 5..20),
        increment_while_a_node_dies(&mut nyc, 20..35)
    );
    put(&fra, "written-at-one", "fra").await;
    put(&nyc, "written-at-both", "nyc").await;
    put(&nyc, "written-and-deleted", "nyc").await;
    delete(&fra, "deleted-at-both").await;
    delete(&nyc, "deleted-at-one").await;

    link.restore();
    fra.launch(dead.0);
    nyc.launch(dead.1);
    increment(&nyc.http_all(), 35..40).await;
    assert_merged(&fra, &nyc, 40).await;

    // Let all replicas receive the deletions before the clocks are moved forward. A deletion that arrived afterwards
    // would be kept for another day.
    tokio::join!(wait_replicas_equal(&fra), wait_replicas_equal(&nyc));
    // Shared buckets keep deletions for a day, so move the clocks three days forward. Stop the nodes first, because a
    // running node does not count a clock jump as elapsed time.
    tokio::join!(fra.sigterm_all(), nyc.sigterm_all());
    fs::write(shift.path(), (3 * 24 * 3_600_000).to_string()).expect("it is written");
    for i in 0..3 {
        fra.launch(i);
        nyc.launch(i);
    }
    for site in [&mut fra, &mut nyc] {
        site.wait_ready().await;
        wait_purged(site).await;
    }
    assert_merged(&fra, &nyc, 40).await;
}

async fn wait_replicas_equal(site: &Cluster) {
    for (key, _) in MERGED {
        eventually("the replicas are equal", PATIENCE, || async {
            let explain = Request::get(format!("/v1/explain/carts/{key}"));
            let explained = ask_site(site, explain).await.expect(200).json();
            let replicas = explained["replicas"].as_array().expect("replicas");
            replicas
                .iter()
                .all(|it| it["reachable"] == true && it["leaf_hash"] == replicas[0]["leaf_hash"])
        })
        .await;
    }
}
