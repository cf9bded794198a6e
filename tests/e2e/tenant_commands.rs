//! Limits, isolated tokens and bounded staleness in the commands.

use std::fs;
use std::process::Output;
use std::time::Duration;

use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::process::{command, eventually};

const PATIENCE: Duration = Duration::from_secs(120);

/// Runs commands against one node that requires tokens, in the cluster's folder.
struct TenantShell {
    cluster: Cluster,
    admin: String,
}

impl TenantShell {
    async fn start() -> Self {
        let mut cluster = Cluster::planned(1, "auth = \"enforce\"\n");
        cluster.launch(0);
        cluster.wait_node_ready(0).await;
        let admin = fs::read_to_string(cluster.nodes[0].data_dir().join("admin-token"));
        let line = |i| format!("{}\n", json!({"key": format!("ada/{i}"), "text": "tea"}));
        let lines: String = (0..60).map(line).collect();
        fs::write(cluster.folder().join("keys.ndjson"), lines).expect("written");
        Self { cluster, admin: admin.expect("a token") }
    }

    async fn run(&self, token: &str, line: &str) -> Output {
        let mut command = command(&line.split_whitespace().collect::<Vec<_>>());
        command.current_dir(self.cluster.folder()).env("XDG_CACHE_HOME", self.cluster.folder());
        command.env("STARLING_NODE", self.cluster.http(0).to_string()).env("STARLING_TOKEN", token);
        let mut command = tokio::process::Command::from(command);
        let ended = tokio::time::timeout(PATIENCE, command.kill_on_drop(true).output());
        ended.await.expect("it ends").expect("it starts")
    }

    /// Runs a command that has to end with this code. Returns its stdout after a success, and otherwise its stderr.
    async fn ends(&self, token: &str, code: i32, line: &str) -> String {
        let output = self.run(token, line).await;
        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
        String::from_utf8(if code == 0 { output.stdout } else { output.stderr }).expect("UTF-8")
    }

    async fn ok(&self, line: &str) -> String {
        self.ends(&self.admin, 0, line).await
    }

    async fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("{line} --json")).await).expect("JSON")
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limits_are_set_shown_and_removed() {
    let shell = TenantShell::start().await;
    shell.ok("bucket create b --limit stored_bytes=1GiB --limit requests_at_once=8").await;
    assert!(shell.ok("bucket list").await.contains("requests_at_once=8,stored_bytes=1GiB"));
    let bucket = shell.json("bucket set b --limit stored_bytes=none").await;
    assert_eq!(bucket["limits"], json!({"requests_at_once": 8}));

    for _ in 0..2 {
        shell.ok("token create shop --buckets b --isolated --limit requests_at_once=8").await;
    }
    shell.ok("token set shop --limit bytes_per_second=10MiB --limit requests_at_once=none").await;
    let listed = shell.ok("token list").await;
    assert_eq!(listed.matches(" bytes_per_second=10MiB\n").count(), 2, "{listed}");
    shell.ends(&shell.admin, 1, "token set nobody --limit requests_at_once=1").await;
    shell.ends(&shell.admin, 2, "token set shop").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn get_and_list_take_a_bound_of_staleness() {
    let shell = TenantShell::start().await;
    shell.ok("bucket set b --exact true").await;
    shell.ok("put b k v").await;
    assert_eq!(shell.json("get b k --max-staleness 10s").await["staleness"], 0);
    assert_eq!(shell.ok("list b --max-staleness 10s").await, "k\n");
    shell.ends(&shell.admin, 2, "get b k --max-staleness 2h").await;
    shell.ends(&shell.admin, 2, "get b k --max-staleness 1s --consistency one").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bulk_commands_finish_under_a_rate_limit() {
    let shell = TenantShell::start().await;
    shell.ok("bucket set b --limit requests_per_second=30").await;
    let ada = shell.ok("token create ada --rights read,write --buckets b --prefix ada/").await;
    shell.ends(&ada, 1, "put b bob/1 tea").await;
    assert!(shell.ends(&ada, 1, "cluster status --check").await.contains("isolated"));
    shell.ends(&ada, 0, "import b keys.ndjson").await;
    assert_eq!(shell.ends(&ada, 0, "export b --prefix ada/").await.matches("ada/").count(), 60);
    shell.ok("backup create backups").await;
    assert_eq!(shell.json("bucket clear b --yes").await["deleted"], 60);
    shell.ends(&ada, 0, "backup restore backups --bucket b --prefix ada/ --yes").await;
    assert_eq!(shell.ok("list b").await.lines().count(), 60);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quota_stops_an_import_but_not_a_restore_of_properties() {
    let shell = TenantShell::start().await;
    shell.ok("import full keys.ndjson").await;
    shell.ok("put free k v").await;
    shell.ok("bucket set full --limit stored_bytes=10").await;
    eventually("the bucket is over its quota", PATIENCE, || async {
        shell.json("bucket get full").await["used_bytes"].as_u64() > Some(10)
    })
    .await;
    shell.ok("backup create backups").await;
    assert!(!shell.ok("backup show backups --json").await.contains("used_bytes"));
    for line in [
        "put full k v",
        "import full keys.ndjson",
        "backup restore backups --keep-properties --yes --fresh",
    ] {
        let told = shell.ends(&shell.admin, 1, line).await;
        assert!(told.contains("raises the quota") && !told.contains("token"), "{told}");
    }
    for bucket in ["full", "free"] {
        shell.ok(&format!("bucket set {bucket} --limit requests_per_second=1")).await;
    }
    assert_eq!(shell.json("backup restore backups --yes --fresh").await["keys"], 61);
    assert_eq!(shell.json("bucket get full").await["limits"], json!({"stored_bytes": 10}));
    assert_eq!(shell.json("bucket get free").await["limits"], Value::Null);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn top_shows_tokens_by_requests_or_by_bytes() {
    let shell = TenantShell::start().await;
    let often = shell.ok("token create often --rights read,write --buckets often").await;
    let large = shell.ok("token create large --rights read,write --buckets large").await;
    shell.ends(&often, 0, "import often keys.ndjson").await;
    shell.ends(&large, 0, &format!("put large k {}", "x".repeat(10_000))).await;
    for (order, first) in [("requests", "often"), ("bytes", "large")] {
        let top = shell.json(&format!("top --limit 1 --sort {order}")).await;
        assert_eq!(top["tokens"][0]["token"], first, "{top}");
        assert_eq!(top["buckets"][0]["bucket"], first, "{top}");
    }
    assert!(shell.ok("top").await.contains("\nTOKEN "));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_import_starts_again_after_a_clear_or_a_drop() {
    let shell = TenantShell::start().await;
    // The last row is a duplicate. It never fits into the first batch.
    let rows: String = (0..=1_000).map(|id| format!("k{id},m{}\n", id % 1_000)).collect();
    fs::write(shell.cluster.folder().join("users.csv"), format!("id,mail\n{rows}"))
        .expect("written");
    for (bucket, emptying) in [
        ("a", ["index drop a mail --yes", "bucket clear a --yes"]),
        ("b", ["bucket drop b --yes", "put b k1000 early"]),
    ] {
        let import = format!("import {bucket} users.csv --key id --jobs 1");
        shell.ok(&format!("bucket create {bucket} --exact true")).await;
        shell.ok(&format!("index create {bucket} mail /mail --unique")).await;
        assert!(shell.ends(&shell.admin, 1, &import).await.contains("same command again"));
        for line in emptying {
            shell.ok(line).await;
        }
        shell.ok(&import).await;
        assert_eq!(shell.ok(&format!("list {bucket}")).await.lines().count(), 1_001);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drop_of_another_bucket_does_not_repeat_a_restore() {
    let shell = TenantShell::start().await;
    for line in [
        "import b keys.ndjson",
        "put other k v",
        "backup create backups",
        "bucket set copy --limit requests_per_second=10",
    ] {
        shell.ok(line).await;
    }
    let dropping = async {
        let has_begun = || async { !shell.ok("list copy").await.is_empty() };
        eventually("the restore has begun", PATIENCE, has_begun).await;
        shell.ok("bucket drop other --yes").await;
    };
    let restoring = shell.json("backup restore backups --bucket b --as copy --only-missing --yes");
    assert_eq!(tokio::join!(restoring, dropping).0["keys"], 60);
}
