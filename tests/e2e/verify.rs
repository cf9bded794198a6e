//! `starling verify` on real nodes. `tests/checks/check-chaos.sh` runs it under faults.

use std::fs;
use std::process::Output;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::http::Request;
use crate::process::{Process, eventually, run};
use crate::secured::Secured;

const PATIENCE: Duration = Duration::from_secs(120);
const BUCKETS: [&str; 5] = [
    "starling-verify",
    "starling-verify-exact",
    "starling-verify-documents",
    "starling-verify-indexed",
    "starling-verify-unique",
];

/// Once the `deletes` workload has this many keys, all workloads should have enough operations for a verdict.
const KEYS_FOR_A_VERDICT: usize = 15;

/// A running `starling verify`. The test stops it after enough operations instead of after a fixed time, so that slow
/// machines pass too.
struct Verification<'a> {
    cluster: &'a Cluster,
    process: Process,
    history: String,
}

impl<'a> Verification<'a> {
    fn start(cluster: &'a Cluster, option: &str) -> Self {
        let nodes: Vec<String> = cluster.http_all().iter().map(ToString::to_string).collect();
        let history = cluster.folder().join("history").display().to_string();
        let nodes = nodes.join(",");
        let arguments = [
            "verify",
            "--duration=10m",
            "--rate=75",
            option,
            "--node",
            &nodes,
            "--history",
            &history,
        ];
        let process = Process::start(&arguments, &cluster.folder().join("verify.log"));
        Self { cluster, process, history }
    }

    /// Waits until the `deletes` workload has `count` keys.
    async fn wait_for_keys(&self, count: usize) {
        eventually("the workloads run", PATIENCE, || async {
            let keys = keys(self.cluster, BUCKETS[0]).await;
            keys.iter().filter(|key| key.contains("/deletes/")).count() >= count
        })
        .await;
    }

    /// Stops the run. Returns its exit code, and the report from checking its saved history.
    async fn finish(&mut self) -> (Option<i32>, Value) {
        self.process.signal(Signal::INT);
        let code = self.process.wait(PATIENCE).await.code();
        let again = run(&["verify", "--check", &self.history, "--json"]).await;
        assert_eq!(again.status.code(), code, "{again:?}\n{}", self.process.log());
        (code, serde_json::from_slice(&again.stdout).expect("JSON"))
    }
}

async fn keys(cluster: &Cluster, bucket: &str) -> Vec<String> {
    let mut keys = Vec::new();
    let mut cursor = String::new();
    loop {
        let list = Request::get(format!("/v1/keys/{bucket}?limit=1000{cursor}"));
        let page = cluster.ask(0, list).await.json();
        let listed = page["keys"].as_array().into_iter().flatten();
        keys.extend(listed.filter_map(|entry| entry["key"].as_str().map(str::to_owned)));
        let Some(next) = page["next"].as_str() else { return keys };
        cursor = format!("&cursor={next}");
    }
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_healthy_cluster_is_sound_whatever_its_defaults_and_keeps_only_foreign_keys() {
    let cluster =
        Cluster::with(3, "default_bucket.resolve = \"lww\"\ndefault_bucket.w = 1\n").await;
    let mut verification = Verification::start(&cluster, "--settle=2m");
    verification.wait_for_keys(KEYS_FOR_A_VERDICT).await;
    let abandoned = "verify-1700000000-00000000000000ab/sets/k1";
    let of_a_running_one = "verify-9000000000-00000000000000ab/sets/k1";
    for key in [abandoned, of_a_running_one, "verify-email"] {
        cluster.ask(0, Request::put(format!("/v1/kv/{}/{key}", BUCKETS[0]), "v")).await.expect(204);
    }
    let (code, report) = verification.finish().await;
    assert_eq!((code, &report["verdict"]), (Some(0), &json!("sound")), "{report:#}");
    assert_eq!(report["workloads"].as_array().map(Vec::len), Some(11));
    assert_eq!(report["nodes"].as_array().map(Vec::len), Some(3));

    let mut left = keys(&cluster, BUCKETS[0]).await;
    left.sort();
    assert_eq!(left, [of_a_running_one, "verify-email"]);
    for bucket in &BUCKETS[1..] {
        assert_eq!(keys(&cluster, bucket).await, [""; 0]);
    }

    let chart = cluster.folder().join("chart.html").display().to_string();
    let drawn = run(&["verify", "--check", &verification.history, "--chart", &chart]).await;
    assert!(drawn.stdout.starts_with(b"Sound: "), "{drawn:?}");
    assert_eq!(fs::read_to_string(chart).expect("a chart").matches("<svg").count(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_that_vanish_are_found_in_all_buckets() {
    let cluster = Cluster::start(1).await;
    let mut verification = Verification::start(&cluster, "--settle=2m");
    verification.wait_for_keys(KEYS_FOR_A_VERDICT).await;
    for bucket in BUCKETS {
        for key in keys(&cluster, bucket).await {
            cluster.ask(0, Request::delete(format!("/v1/kv/{bucket}/{key}"))).await.expect(204);
        }
    }
    let (code, report) = verification.finish().await;
    assert_eq!((code, &report["verdict"]), (Some(1), &json!("anomaly")), "{report:#}");
    assert!(report["anomalies"]["lost-write"].as_u64() > Some(0), "{report:#}");
    let findings = report["findings"].as_array().expect("findings");
    for workload in
        ["register", "bank", "sets", "deletes", "one-writer", "counters", "queries", "claims"]
    {
        assert!(findings.iter().any(|it| it["workload"] == workload), "{workload}: {report:#}");
    }
    let text = run(&["verify", "--check", &verification.history]).await.stdout;
    let text = String::from_utf8_lossy(&text);
    assert!(text.starts_with("Anomaly: an acknowledged write is lost"), "{text}");
    assert!(text.contains(": acknowledged") && text.contains("the last list has"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_replica_of_three_is_not_enough_for_a_comparison() {
    let mut cluster = Cluster::start(3).await;
    let Verification { process, history, .. } = {
        let verification = Verification::start(&cluster, "--settle=1s");
        verification.wait_for_keys(3).await;
        verification
    };
    cluster.kill9(1);
    cluster.kill9(2);
    let (code, report) = Verification { cluster: &cluster, process, history }.finish().await;
    assert_eq!(code, Some(4), "{report:#}");
    assert!(report["doubts"].to_string().contains("could not be compared"), "{report:#}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn too_few_operations_prove_nothing() {
    let cluster = Cluster::start(1).await;
    let node = cluster.http(0).to_string();
    let output = run(&["verify", "--node", &node, "--duration", "1s", "--rate", "1"]).await;
    assert_eq!(output.status.code(), Some(4), "{output:?}");
    assert!(output.stdout.starts_with(b"Not proved: "), "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_in_use_and_nodes_of_two_clusters_are_refused() {
    let cluster = Cluster::start(1).await;
    let other = Cluster::start(1).await;
    let node = cluster.http(0).to_string();
    cluster.ask(0, Request::put("/v1/kv/carts/ada", "tea")).await.expect(204);
    let output = run(&["verify", "--node", &node, "--bucket", "carts"]).await;
    assert!(stderr(&output).contains("carts holds keys"), "{output:?}");
    let buckets = cluster.ask(0, Request::get("/v1/buckets")).await.expect(200).json();
    assert_eq!(buckets["buckets"], json!({}));

    let with_ttl = run(&["bucket", "set", "sessions", "--ttl", "1h", "--node", &node]).await;
    assert!(with_ttl.status.success(), "{with_ttl:?}");
    let output = run(&["verify", "--node", &node, "--bucket", "sessions"]).await;
    assert!(stderr(&output).contains("sessions lacks the properties"), "{output:?}");

    let output = run(&["verify", "--node", &format!("{node},{}", other.http(0))]).await;
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(stderr(&output).contains("another cluster"), "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn later_runs_need_only_the_rights_read_and_write() {
    let secured = Secured::start(1, "auth = \"enforce\"\n").await;
    let url = secured.url(0, "");
    let ca = secured.certificates.file("authority");
    let with_token = async |token: &str, arguments: &[&str]| {
        let file = secured.cluster.folder().join("token");
        fs::write(&file, token).expect("written");
        let ca = ca.display().to_string();
        let file = file.display().to_string();
        run(&[arguments, &["--node", &url, "--ca", &ca, "--token-file", &file]].concat()).await
    };
    let admin = secured.token(0).expect("a token");
    let create = async |name, rights| {
        let arguments =
            ["token", "create", name, "--rights", rights, "--buckets", "starling-verify*"];
        String::from_utf8(with_token(&admin, &arguments).await.stdout).expect("a token")
    };
    let reader = create("reader", "read").await;
    let writer = create("writer", "read,write").await;
    // Such a short run ends as "not proved" (exit code 4), unless the token lacks a right.
    let verify = async |token| with_token(token, &["verify", "--duration=1s", "--rate=1"]).await;

    assert!(stderr(&verify(&writer).await).contains("the right admin"));
    assert_eq!(verify(&admin).await.status.code(), Some(4));
    assert_eq!(verify(&writer).await.status.code(), Some(4));
    assert!(stderr(&verify(&reader).await).contains("403 forbidden"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sites_that_know_each_other_are_sound_and_keep_no_bucket() {
    let fra = Cluster::start(1).await;
    let nyc = Cluster::start(1).await;
    let site = format!("--site={}", nyc.http(0));
    let output = run(&["verify", "--node", &fra.http(0).to_string(), &site]).await;
    assert!(stderr(&output).contains("starling site add"), "{output:?}");
    for (here, there) in [(&fra, &nyc), (&nyc, &fra)] {
        let address = json!({"urls": [format!("http://{}", there.http(0))]});
        here.ask(0, Request::json("PUT", "/v1/sites/other", &address)).await.expect(204);
    }

    let mut verification = Verification::start(&fra, &site);
    eventually("the workloads run", PATIENCE, || async {
        let Some(bucket) = bucket_names(&fra).await.into_iter().min() else { return false };
        keys(&fra, &bucket).await.iter().filter(|key| key.contains("/deletes/")).count() >= 30
    })
    .await;
    let (code, report) = verification.finish().await;
    assert_eq!((code, &report["verdict"]), (Some(0), &json!("sound")), "{report:#}");
    eventually("the buckets are dropped", PATIENCE, || async {
        bucket_names(&fra).await.is_empty() && bucket_names(&nyc).await.is_empty()
    })
    .await;
}

async fn bucket_names(cluster: &Cluster) -> Vec<String> {
    let view = cluster.ask(0, Request::get("/v1/buckets")).await.expect(200).json();
    view["buckets"].as_object().expect("buckets").keys().cloned().collect()
}
