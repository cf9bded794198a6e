//! Restores off the straight path: after mistakes, into clusters that are in use, and in a terminal.

use std::process::Stdio;

use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;

use super::{Shell, contents, fill, filling, with_json, write_all_kinds};
use crate::cluster::Cluster;
use crate::http::Request;

/// One node, a shell for it, and a target.
async fn start() -> (Cluster, Shell, String) {
    let cluster = Cluster::start(1).await;
    let (shell, target) =
        (Shell::new(cluster.folder()).at(&cluster, 0), cluster.folder().join("b"));
    (cluster, shell, target.display().to_string())
}

async fn value(cluster: &Cluster, path: &str) -> String {
    cluster.ask(0, Request::get(format!("/v1/kv/{path}"))).await.expect(200).text()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stray_write_fails_only_its_bucket_and_the_next_run_checks_what_the_first_wrote() {
    let (old, at_old, target) = start().await;
    at_old.ends(0, "bucket set locks --exact true").await;
    for bucket in ["early", "locks", "orders"] {
        fill(&old, bucket, 120, "quorum").await;
    }
    write_all_kinds(&old).await;
    at_old.ends(0, &format!("backup create {target}")).await;

    let (new, shell, _) = start().await;
    new.ask(0, Request::put("/v1/kv/locks/job", "stray")).await.expect(204);
    let (result, told) = shell.ends(1, &format!("backup restore {target} --json")).await;
    let result: Value = serde_json::from_str(&result).expect("JSON");
    assert!(told.contains("starling bucket drop locks --yes"), "{told}");
    assert!(
        result["failed"]["locks"].is_string() && result["buckets"]["orders"]["keys"] == 120,
        "{result}"
    );

    assert!(shell.ends(2, "bucket drop locks").await.1.contains("its 1 key "));
    shell.ends(0, "bucket drop locks --yes").await;
    assert!(shell.ends(2, "bucket clear early").await.1.contains("its 120 keys"));
    shell.ends(0, "bucket clear early --yes").await;
    new.ask(0, Request::put("/v1/kv/orders/7", "changed")).await.expect(204);
    let other_type =
        Request::put("/v1/kv/orders/8", filling(8)).header("Content-Type", "text/html");
    new.ask(0, other_type).await.expect(204);
    let result = shell.json(&format!("backup restore {target}")).await;
    assert_eq!(
        result["buckets"]["orders"],
        json!({"keys": 2, "present": 118, "expired": 0, "refused": 0})
    );
    assert_eq!(
        result["buckets"]["kinds"]["present"], 5,
        "only siblings are written again: {result}"
    );
    for bucket in ["early", "kinds", "locks", "orders"] {
        assert_eq!(contents(&shell, bucket).await, contents(&at_old, bucket).await, "{bucket}");
    }
    assert_eq!(shell.json("bucket get locks").await["exact"], true);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_mistake_only_the_wanted_keys_come_back() {
    let (cluster, shell, target) = start().await;
    fill(&cluster, "orders", 30, "quorum").await;
    let good = shell.json(&format!("backup create {target}")).await;
    let good = format!("{target} {}", good["name"].as_str().expect("a name"));
    shell.ends(0, "bucket clear orders --yes").await;
    shell.ends(0, &format!("backup create {target}")).await;
    assert!(
        shell.ends(0, &format!("backup restore {target}")).await.1.contains("NO KEY WAS RESTORED")
    );
    assert_eq!(shell.json(&format!("backup show {target}")).await["buckets"], json!({}));
    let shown = shell.json(&format!("backup show {good}")).await;
    assert_eq!(
        [&shown["buckets"]["orders"]["keys"], &shown["buckets"]["orders"]["bytes"]],
        [30, 30 * 1_024]
    );
    assert_eq!(
        shell.ends(0, &format!("backup show {good} --bucket orders --prefix 9 --keys")).await.0,
        "9\n"
    );

    shell.ends(0, "bucket set orders --ttl 5m --resolve lww").await;
    cluster.ask(0, Request::put("/v1/kv/orders/5", "newer")).await.expect(204);
    assert_eq!(shell.json(&format!("backup restore {good} --prefix 1")).await["keys"], 11);
    assert_eq!(contents(&shell, "orders").await.len(), 12);
    let (result, told) = shell.ends(0, &format!("backup restore {good} --only-missing")).await;
    assert!(
        result.contains("restored 18 keys") && result.contains("12 were there already"),
        "{result}"
    );
    assert!(!told.contains("replacing"), "{told}");
    assert_eq!(value(&cluster, "orders/5").await, "newer");
    assert_eq!(shell.json("bucket get orders").await["ttl"], "5m");

    let (_, told) = shell.ends(0, &format!("backup restore {good}")).await;
    assert!(told.contains("warning: replacing values or properties of orders"), "{told}");
    assert_eq!(value(&cluster, "orders/5").await, filling(5));
    assert_eq!(shell.json("bucket list").await, json!({"buckets": {}}));
    assert_eq!(shell.ends(0, &format!("backup restore {good} --yes")).await.1, "");
}

/// Runs a command in a terminal, and types an answer. Returns whether it has succeeded, and what it has shown.
async fn in_terminal(shell: &Shell, line: &str, answer: &str) -> (bool, String) {
    let inner = shell.command(line);
    let inner = inner.as_std();
    let mut script = tokio::process::Command::new("script");
    script.args(["-qec", &format!("{} {line}", inner.get_program().display()), "/dev/null"]);
    script.envs(inner.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let spawned = script.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn();
    let mut running = spawned.expect("`script` of util-linux is installed");
    let mut keyboard = running.stdin.take().expect("it is piped");
    keyboard.write_all(answer.as_bytes()).await.expect("it is typed");
    let output = running.wait_with_output().await.expect("it ends");
    (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_a_terminal_it_asks_before_it_replaces_values() {
    let (cluster, shell, target) = start().await;
    fill(&cluster, "orders", 3, "quorum").await;
    shell.ends(0, &format!("backup create {target}")).await;
    cluster.ask(0, Request::put("/v1/kv/orders/1", "newer")).await.expect(204);
    let restore = format!("backup restore {target}");
    let (is_done, shown) = in_terminal(&shell, &restore, "\n").await;
    let parts =
        [" s old, of cluster", "(this cluster)", "has keys", "[y/N]", "nothing was restored"];
    assert!(!is_done && parts.iter().all(|part| shown.contains(part)), "{shown}");
    assert_eq!(value(&cluster, "orders/1").await, "newer");
    for harmless in ["--bucket orders --as copy", "--only-missing"] {
        let (is_done, shown) = in_terminal(&shell, &format!("{restore} {harmless}"), "").await;
        assert!(is_done && !shown.contains("[y/N]"), "{shown}");
    }
    assert!(in_terminal(&shell, &restore, "y\n").await.0);
    assert_eq!(value(&cluster, "orders/1").await, filling(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_target_of_two_clusters_needs_a_name_and_a_restore_declares_its_buckets() {
    let (old, at_old, target) = start().await;
    fill(&old, "orders", 3, "quorum").await;
    let lost = at_old.json(&format!("backup create {target}")).await;
    let lost = lost["name"].as_str().expect("a name");
    let (new, shell, _) = start().await;
    for _ in 0..2 {
        shell.ends(0, &format!("backup create {target}")).await;
        shell.ends(0, &format!("backup delete {target} --keep 1")).await;
    }
    let (_, why) = shell.ends(2, &format!("backup restore {target}")).await;
    assert!(why.contains("several clusters") && why.contains(lost), "{why}");

    new.ask(0, Request::put("/v1/kv/stray/k", "v")).await.expect(204);
    assert!(shell.ends(2, "cluster set --declared-only true").await.1.contains("writes: stray."));
    shell.ends(0, "bucket create stray").await;
    assert_eq!(shell.json("cluster set --declared-only true").await["declared_only"], true);
    new.ask(0, Request::put("/v1/kv/orders/k", "v")).await.expect_problem(409, "bucket-undeclared");
    assert_eq!(shell.json(&format!("backup restore {target} {lost}")).await["keys"], 3);
    assert_eq!(shell.json("bucket get orders").await["declared"], true);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_leaves_out_a_bucket_that_is_being_dropped() {
    let (cluster, shell, target) = start().await;
    cluster.ask(0, with_json("PUT", "/v1/buckets/gone", &json!({"r": "one"}))).await.expect(200);
    for bucket in ["gone", "kept"] {
        fill(&cluster, bucket, 3, "quorum").await;
    }
    // The node removes nothing during a hold.
    let hold = format!("/v1/holds/{}", "1".repeat(32));
    cluster.ask(0, Request::put(&hold, "")).await.expect(200);
    let begun =
        cluster.ask(0, Request::new("POST", "/v1/buckets/gone/drop")).await.expect(202).json();
    assert_eq!(begun["dropping"], json!({"waiting_for": ["node-1"]}));
    cluster.ask(0, Request::get("/v1/kv/gone/1")).await.expect_problem(503, "not-ready");
    shell.ends(0, &format!("backup create {target}")).await;
    cluster.ask(0, Request::delete(&hold)).await.expect(204);
    shell.ends(0, "bucket drop gone --yes").await;
    let restored = shell.json(&format!("backup restore {target}")).await;
    assert_eq!(
        (&restored["keys"], shell.json("bucket list").await),
        (&json!(3), json!({"buckets": {}}))
    );
}
