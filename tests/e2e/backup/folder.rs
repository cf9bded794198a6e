//! Backups in a folder.

use std::fs;

use serde_json::{Value, json};

use super::{
    Shell, Source, assert_each_flip_is_named, contents, files_below, fill, flip, with_json,
};
use crate::cluster::Cluster;
use crate::http::Request;

const ID: &str = "0123456789abcdef0123456789abcdef";

fn checkpoint_files(cluster: &Cluster) -> usize {
    cluster.nodes.iter().map(|node| files_below(&node.data_dir().join("checkpoints")).len()).sum()
}

fn name(backup: &Value) -> &str {
    backup["name"].as_str().expect("a name")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_five_busy_nodes_with_one_down_is_restored_into_three() {
    let folder = tempfile::tempdir().expect("a folder");
    let shell = Shell::new(folder.path());
    let backups = folder.path().join("backups");
    let target = backups.to_str().expect("UTF-8");
    let source = Source::start().await;
    let acknowledged = source.client.progress().await;
    let made = shell.at(&source.cluster, 0).json(&format!("backup create {target}")).await;
    assert_eq!(
        (&made["state"], &made["absent"]),
        (&json!("complete"), &json!({"node-5": "it is down"}))
    );
    assert_eq!(checkpoint_files(&source.cluster), 0);
    source.assert_restored(&shell, target, acknowledged).await;
    assert_eq!(files_below(&folder.path().join("cache")).len(), 0);
    assert_each_flip_is_named(&shell, target, &backups).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_share_their_files_and_a_deletion_keeps_those_in_use() {
    let cluster = Cluster::with_large_memtables(3).await;
    let shell = Shell::new(cluster.folder()).at(&cluster, 0);
    let backups = cluster.folder().join("b");
    let target = backups.to_str().expect("UTF-8");
    fill(&cluster, "bulk", 1_000, "all").await;
    let first = shell.json(&format!("backup create {target}")).await;
    let second = shell.json(&format!("backup create {target}")).await;
    let [all, again] = [&first, &second].map(|it| it["copied_bytes"].as_u64().expect("a number"));
    assert!(all > 3_000_000 && again < all / 50, "{first} {second}");

    let deleted = shell.json(&format!("backup delete {target} --keep 1 --yes")).await;
    assert_eq!(deleted["deleted"], json!([name(&first)]));
    let listed = shell.json(&format!("backup list {target}")).await;
    assert_eq!(
        listed["backups"].as_array().expect("a list").iter().map(name).collect::<Vec<_>>(),
        [name(&second)]
    );
    shell.ends(0, &format!("backup verify {target}")).await;

    let data = files_below(&backups.join("files/node-2"));
    let largest = data.iter().max_by_key(|file| file.metadata().expect("it exists").len());
    let largest = largest.expect("a file");
    let renamed = backups.join("files/node-2/renamed");
    fs::rename(largest, &renamed).expect("renamed");
    let (named, _) = shell.ends(1, &format!("backup verify {target}")).await;
    assert_eq!(named, format!("missing: {}\nforeign: {}\n", largest.display(), renamed.display()));
    fs::copy(&renamed, largest).expect("copied");
    shell.ends(4, &format!("backup verify {target}")).await;

    flip(largest);
    let restore = format!("backup restore {target} --bucket bulk --as copy --yes");
    let (_, why) = shell.ends(1, &restore).await;
    assert!(why.contains("--without node-2"), "{why}");
    assert!(contents(&shell, "copy").await.is_empty());
    assert_eq!(shell.json(&format!("{restore} --without node-2")).await["keys"], 1_000);
    assert_eq!(contents(&shell, "copy").await, contents(&shell, "bulk").await);
    let (_, why) = shell.ends(1, &format!("{restore} --without node-2 --without node-3")).await;
    assert!(why.contains("keys of bulk may be missing"), "{why}");
    flip(largest);
    let (_, why) = shell.ends(1, &format!("backup restore {target} --bucket none --yes")).await;
    assert!(why.contains("has no bucket none"), "{why}");

    shell.ends(0, &format!("backup delete {target} {} --yes", name(&second))).await;
    assert_eq!(files_below(&backups), [renamed], "only the foreign file stays");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn too_few_replicas_make_only_a_partial_backup_which_has_the_hints() {
    let mut cluster = Cluster::start(3).await;
    let shell = Shell::new(cluster.folder()).at(&cluster, 0);
    let backups = cluster.folder().join("b");
    let target = backups.to_str().expect("UTF-8");
    cluster.ask(0, with_json("PUT", "/v1/buckets/single", &json!({"n": 1}))).await.expect(202);
    cluster.wait_settled(0).await;
    cluster.kill9(2);
    cluster.wait_state(0, 2, "down").await;
    // A third of these keys exist only as hints.
    fill(&cluster, "single", 60, "any").await;
    let (_, why) = shell.ends(1, &format!("backup create {target}")).await;
    assert!(
        why.contains("of 64 partitions of buckets with n = 1") && why.contains("node-3"),
        "{why}"
    );
    assert_eq!((files_below(&backups).len(), checkpoint_files(&cluster)), (0, 0));
    let (result, _) = shell.ends(0, &format!("backup create {target} --partial")).await;
    assert!(result.contains(" is partial: "), "{result}");
    assert!(shell.ends(0, "cluster status").await.0.contains("last complete backup: none"));
    assert!(shell.ends(2, &format!("backup restore {target}")).await.1.contains("is partial"));
    let partial = result.split(' ').nth(1).expect("a name");
    assert_eq!(
        shell.json(&format!("backup list {target}")).await["backups"][0]["state"],
        "partial"
    );

    let new = Cluster::start(1).await;
    let (_, warning) =
        shell.at(&new, 0).ends(0, &format!("backup restore {target} {partial}")).await;
    assert!(warning.contains("acknowledged writes may be missing"), "{warning}");
    assert_eq!(contents(&shell.at(&new, 0), "single").await.len(), 60);
    assert_eq!(new.ask(0, Request::get("/v1/buckets/single")).await.json()["n"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_for_single_nodes_that_start_together_make_one_backup() {
    let cluster = Cluster::start(3).await;
    let shell = Shell::new(cluster.folder()).at(&cluster, 0);
    let backups = cluster.folder().join("b");
    let target = backups.to_str().expect("UTF-8");
    fill(&cluster, "bulk", 50, "quorum").await;
    let only =
        async |node: &str| shell.json(&format!("backup create {target} --only {node}")).await;
    let (first, second) = tokio::join!(only("node-1"), only("node-2"));
    assert_eq!((name(&first), &first["complete"]), (name(&second), &json!(false)));
    assert_eq!(shell.json(&format!("backup list {target}")).await, json!({"backups": []}));
    shell.ends(1, &format!("backup restore {target} {}", name(&first))).await;
    let last = only("node-3").await;
    assert_eq!((name(&last), &last["complete"]), (name(&first), &json!(true)));
    assert_eq!(checkpoint_files(&cluster), 0);
    assert_eq!(
        shell.json(&format!("backup restore {target} --bucket bulk --as b")).await["keys"],
        50
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_that_has_failed_continues_where_it_was() {
    let cluster = Cluster::start(1).await;
    let shell = Shell::new(cluster.folder());
    let backups = cluster.folder().join("b");
    let target = backups.to_str().expect("UTF-8");
    for bucket in ["a", "b"] {
        fill(&cluster, bucket, 150, "all").await;
    }
    cluster.ask(0, Request::put("/v1/kv/b/large", vec![b'x'; 70_000])).await.expect(204);
    shell.at(&cluster, 0).json(&format!("backup create {target}")).await;

    let mut new = Cluster::planned(1, "auth = \"enforce\"\nmax_value_bytes = \"64KiB\"\n");
    new.launch(0);
    new.wait_node_ready(0).await;
    let admin_token = new.nodes[0].data_dir().join("admin-token");
    let admin = shell.at(&new, 0).with("STARLING_TOKEN_FILE", admin_token.display());
    let token = admin.json("token create a --rights read,write --buckets a").await;
    let of_a =
        shell.at(&new, 0).with("STARLING_TOKEN", token["secret"].as_str().expect("a secret"));
    assert!(of_a.ends(1, &format!("backup create {target}")).await.1.contains("forbidden"));
    assert!(
        of_a.ends(1, &format!("backup restore {target} --yes")).await.1.contains("can't restore b")
    );
    let (result, told) = admin.ends(1, &format!("backup restore {target} --json --yes")).await;
    let result: Value = serde_json::from_str(&result).expect("JSON");
    assert_eq!(
        result["buckets"]["a"],
        json!({"keys": 0, "present": 150, "expired": 0, "refused": 0})
    );
    assert_eq!(
        result["buckets"]["b"],
        json!({"keys": 150, "present": 0, "expired": 0, "refused": 1})
    );
    assert!(told.contains("b/large is left out"), "{told}");
    assert_eq!(admin.json("bucket list --all").await["buckets"]["b"]["keys"], 150);
    let listed = of_a.json("bucket list --all").await;
    assert_eq!(
        (&listed["buckets"]["a"]["keys"], &listed["buckets"]["b"]),
        (&json!(150), &Value::Null)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_checkpoint_needs_a_hold_serves_only_its_files_and_ends_with_the_process() {
    let mut cluster = Cluster::start(1).await;
    let hold = format!("/v1/holds/{ID}");
    let checkpoint = format!("/v1/checkpoints/{ID}");
    cluster.ask(0, Request::put(&checkpoint, "")).await.expect_problem(404, "no-such-checkpoint");
    cluster
        .ask(0, Request::put("/v1/checkpoints/..", ""))
        .await
        .expect_problem(400, "invalid-request");
    cluster.ask(0, Request::put(&hold, "")).await.expect(200);
    cluster.ask(0, Request::put(&checkpoint, "")).await.expect(200);
    for file in ["..%2F..%2Fadmin-token", "..", "LOG"] {
        let refused = cluster.ask(0, Request::get(format!("{checkpoint}/{file}"))).await;
        refused.expect_problem(404, "no-such-checkpoint");
    }
    cluster.ask(0, with_json("PUT", "/v1/buckets/b", &json!({"r": "one"}))).await.expect(200);
    cluster.ask(0, Request::get(&hold)).await.expect_problem(404, "no-such-checkpoint");
    assert!(checkpoint_files(&cluster) > 0);
    cluster.kill9(0);
    cluster.launch(0);
    cluster.wait_ready().await;
    assert_eq!(checkpoint_files(&cluster), 0);
}
