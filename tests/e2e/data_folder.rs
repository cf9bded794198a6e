//! Ordinary mistakes with a data directory: a late mount, an incomplete copy, and a clean-up of `*.log`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;
use starling_rocks::{RocksOptions, RocksStore};
use starling_storage::{OpenError, Space};

use crate::cluster::Cluster;
use crate::copies::{copy, put_back, save, start_all};
use crate::disk_faults::stop_and_find_file;
use crate::http::{Request, ask};
use crate::large_values::{value, value_files, write};
use crate::process::{command, eventually};
use crate::shell::NodeShell;

const KEYS: usize = 10;
const PATIENCE: Duration = Duration::from_secs(120);

async fn filled(nodes: usize) -> Cluster {
    let cluster = Cluster::start(nodes).await;
    write(&cluster, "b", 0..KEYS, 0).await;
    cluster
}

async fn assert_all_keys(cluster: &Cluster, i: usize, level: &str) {
    for key in 0..KEYS {
        let read =
            cluster.ask(i, Request::get(format!("/v1/kv/b/{key}?consistency={level}"))).await;
        assert!(read.expect(200).body == value(key, 0), "key {key}");
    }
}

fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let entries = fs::read_dir(dir).expect("a folder").map(|entry| entry.expect("readable"));
    entries.filter_map(|it| Some((it.file_name().into(), fs::read(it.path()).ok()?))).collect()
}

/// Removes a file, and returns a function that puts it back.
fn take_away(file: PathBuf) -> impl FnOnce() {
    let bytes = fs::read(&file).expect("it is there");
    fs::remove_file(&file).expect("removable");
    move || fs::write(file, bytes).expect("writable")
}

fn value_file(cluster: &Cluster, i: usize) -> PathBuf {
    value_files(&cluster.nodes[i].data_dir()).pop().expect("there is one")
}

fn name_of(file: &Path) -> String {
    file.file_name().expect("a name").to_string_lossy().into()
}

/// Waits until the response of node i to a GET has this text.
async fn says(cluster: &Cluster, i: usize, target: &str, text: &str) {
    eventually(text, PATIENCE, || async {
        ask(cluster.http(i), &Request::get(target)).await.is_ok_and(|it| it.text().contains(text))
    })
    .await;
}

async fn verdict(cluster: &Cluster) -> Value {
    cluster.ask(0, Request::get("/v1/cluster")).await.json()["verdict"].take()
}

/// Runs a command that has to end with this code, and returns its stderr.
async fn ends(cluster: &Cluster, code: i32, line: &str) -> String {
    let mut command = command(&Vec::from_iter(line.split(' ')));
    command
        .env("STARLING_NODE", cluster.http(0).to_string())
        .env("XDG_CACHE_HOME", cluster.folder());
    let output = tokio::process::Command::from(command).output().await.expect("it starts");
    assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
    String::from_utf8_lossy(&output.stderr).into()
}

/// Starts node i on an empty folder. Returns the folder with its data.
async fn start_without_disk(cluster: &mut Cluster, i: usize) -> PathBuf {
    assert!(cluster.sigterm(i).await.success());
    let disk = cluster.folder().join("disk");
    fs::rename(cluster.nodes[i].data_dir(), &disk).expect("movable");
    cluster.launch(i);
    disk
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_exits_and_leaves_a_disk_alone_that_is_mounted_late() {
    // A lone node forms a new cluster, and one of three waits.
    for nodes in [1, 3] {
        let mut cluster = filled(nodes).await;
        let disk = start_without_disk(&mut cluster, 0).await;
        if nodes == 1 {
            cluster.wait_ready().await;
        } else {
            says(&cluster, 0, "/readyz", "stop this node, mount the disk").await;
        }
        let before = contents(&disk);
        let path = cluster.nodes[0].data_dir();
        fs::rename(&path, cluster.folder().join("hidden")).expect("movable");
        fs::rename(disk, &path).expect("movable");
        assert_eq!(cluster.ended(0).await.code(), Some(1));
        assert!(cluster.nodes[0].log().contains("is no longer the folder"));
        assert!(contents(&path) == before);
        cluster.launch(0);
        cluster.wait_ready().await;
        assert_all_keys(&cluster, 0, "all").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_node_takes_files_that_are_copied_in_or_gets_its_place_back() {
    for is_lost in [false, true] {
        let mut cluster = filled(3).await;
        let disk = start_without_disk(&mut cluster, 2).await;
        says(&cluster, 2, "/readyz", "holds none of its data").await;
        if is_lost {
            says(&cluster, 0, "/v1/cluster", "node-lost").await;
            ends(&cluster, 0, "cluster apply --replace node-3=node-3 --yes --wait").await;
        } else {
            for (name, bytes) in contents(&disk) {
                fs::write(cluster.nodes[2].data_dir().join(name), bytes).expect("writable");
            }
            assert!(cluster.sigterm(2).await.success());
            assert!(contents(&cluster.nodes[2].data_dir()) == contents(&disk));
            cluster.launch(2);
        }
        cluster.wait_ready().await;
        assert_all_keys(&cluster, 2, "all").await;
        assert_ne!(verdict(&cluster).await["code"], "same-name");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lone_node_changes_nothing_until_its_file_is_back_or_given_up() {
    let mut cluster = filled(1).await;
    let data_file = stop_and_find_file(&mut cluster, 0, Space::Records).await;
    for file in [data_file, value_file(&cluster, 0)] {
        let put_back = take_away(file.clone());
        let before = contents(&cluster.nodes[0].data_dir());
        cluster.launch(0);
        assert_eq!(cluster.ended(0).await.code(), Some(1));
        assert!(cluster.nodes[0].log().contains(&format!("too short: {}", name_of(&file))));
        assert!(contents(&cluster.nodes[0].data_dir()) == before);
        put_back();
    }
    start_all(&mut cluster, &[]).await;
    assert_all_keys(&cluster, 0, "all").await;
    cluster.kill9(0);
    fs::remove_file(value_file(&cluster, 0)).expect("removable");
    start_all(&mut cluster, &["--accept-loss"]).await;
    says(&cluster, 0, "/v1/cluster", "10 keys have no undamaged copy").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_files_are_named_and_repaired_and_set_aside_when_they_return() {
    let mut cluster = filled(3).await;
    let set_aside = cluster.nodes[2].data_dir().join("set-aside");
    for is_running in [false, true] {
        let file = match is_running {
            true => value_file(&cluster, 2),
            false => stop_and_find_file(&mut cluster, 2, Space::Records).await,
        };
        let put_back = take_away(file.clone());
        if !is_running {
            cluster.launch(2);
        }
        says(&cluster, 0, "/v1/cluster", &format!("{} was missing", name_of(&file))).await;
        eventually("the kept store is removed", PATIENCE, || async { !set_aside.exists() }).await;
        ends(&cluster, 0, "cluster wait node-1").await;
        put_back();
        says(&cluster, 0, "/v1/cluster", &format!("{} is set aside", name_of(&file))).await;
        fs::remove_dir_all(&set_aside).expect("removable");
        ends(&cluster, 0, "cluster acknowledge").await;
        says(&cluster, 0, "/v1/cluster", "All data is safe. Nothing to do.").await;
        // The repair has left dead records. The next round needs a file with live ones.
        eventually("one value file is left", PATIENCE, || async {
            value_files(&cluster.nodes[2].data_dir()).len() == 1
        })
        .await;
    }
    cluster.kill9(0);
    cluster.kill9(1);
    assert_all_keys(&cluster, 2, "one").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_stop_is_approved_while_another_node_lacks_a_file() {
    let cluster = filled(3).await;
    // A node with the only replica of some data gives up no file by itself.
    ends(&cluster, 0, "bucket set lone --n 1").await;
    cluster.wait_settled(0).await;
    let put_back = take_away(value_file(&cluster, 2));
    says(&cluster, 0, "/v1/cluster", "is missing or too short").await;
    ends(&cluster, 0, "cluster acknowledge").await;
    let refusal = ends(&cluster, 1, "cluster wait node-1 --timeout 10s").await;
    assert!(refusal.contains("node-3 lacks a file"), "{refusal}");
    assert_eq!(verdict(&cluster).await["code"], "alarm");
    put_back();
    ends(&cluster, 0, "cluster wait node-1").await;
    assert_all_keys(&cluster, 2, "all").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clean_up_of_all_logs_loses_no_write() {
    let mut cluster = filled(3).await;
    for node in &cluster.nodes {
        let dir = node.data_dir();
        for log in contents(&dir).keys().filter(|name| name_of(name).ends_with(".log")) {
            fs::remove_file(dir.join(log)).expect("removable");
        }
        let is_saved = || async { node.log().contains("saved from memory") };
        eventually("the log is saved", PATIENCE, is_saved).await;
    }
    says(&cluster, 0, "/v1/cluster", "saved from memory").await;
    cluster.ask(0, Request::put("/v1/kv/b/later", "v")).await.expect(204);
    cluster.kill9_all();
    start_all(&mut cluster, &[]).await;
    assert_all_keys(&cluster, 0, "all").await;
    cluster.ask(0, Request::get("/v1/kv/b/later")).await.expect(200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_manifest_is_written_again_although_another_file_is_missing() {
    let mut cluster = filled(1).await;
    let dir = cluster.nodes[0].data_dir();
    let put_back = take_away(value_file(&cluster, 0));
    says(&cluster, 0, "/v1/cluster", "is missing or too short").await;
    let manifest = fs::read_to_string(dir.join("CURRENT")).expect("readable");
    fs::remove_file(dir.join(manifest.trim())).expect("removable");
    says(&cluster, 0, "/readyz", "Put the files back").await;
    put_back();
    says(&cluster, 0, "/v1/cluster", &format!("{} was removed or cut", manifest.trim())).await;
    cluster.kill9(0);
    start_all(&mut cluster, &[]).await;
    assert_all_keys(&cluster, 0, "all").await;
}

/// Waits until node i has refused to start, and checks its reason.
async fn refuses(cluster: &mut Cluster, i: usize, reason: &str) {
    eventually(reason, PATIENCE, || async { cluster.nodes[i].log().contains(reason) }).await;
    assert_eq!(cluster.ended(i).await.code(), Some(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_is_absent_or_one_level_too_deep_forms_no_empty_cluster() {
    let mut cluster = filled(1).await;
    cluster.kill9(0);
    let dir = cluster.nodes[0].data_dir();
    let away = cluster.folder().join("away");
    fs::rename(&dir, &away).expect("movable");
    cluster.launch_with(0, &["--new-cluster", "copy"]);
    refuses(&mut cluster, 0, "--new-cluster opens a copied data directory").await;
    for (name, has_started) in [("first", false), ("second", true)] {
        if has_started {
            start_all(&mut cluster, &[]).await;
            cluster.kill9(0);
        }
        fs::rename(&away, dir.join(name)).expect("movable");
        cluster.launch(0);
        refuses(&mut cluster, 0, &format!("{name} has the data of node node-1")).await;
        fs::rename(dir.join(name), &away).expect("movable");
    }
    fs::remove_dir_all(&dir).expect("removable");
    fs::rename(away, dir).expect("movable");
    start_all(&mut cluster, &["--new-cluster", "copy"]).await;
    assert_all_keys(&cluster, 0, "all").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuild_deletes_no_keys_of_another_cluster() {
    let mut cluster = filled(3).await;
    cluster.kill9(0);
    let dir = cluster.nodes[0].data_dir();
    for has_keys in [true, false] {
        let mut other = if has_keys { filled(1).await } else { Cluster::start(1).await };
        other.kill9(0);
        fs::remove_dir_all(&dir).expect("removable");
        copy(&other.nodes[0].data_dir(), &dir);
        cluster.launch_with(0, &["--rebuild"]);
        if has_keys {
            refuses(&mut cluster, 0, "has keys of cluster").await;
            assert!(contents(&dir) == contents(&other.nodes[0].data_dir()));
        }
    }
    cluster.wait_ready().await;
    assert_all_keys(&cluster, 0, "quorum").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuild_from_an_empty_peer_deletes_nothing() {
    let mut cluster = filled(2).await;
    cluster.kill9(0);
    start_without_disk(&mut cluster, 1).await;
    says(&cluster, 1, "/readyz", "node-1").await;
    let before = contents(&cluster.nodes[0].data_dir());
    cluster.launch_with(0, &["--rebuild"]);
    says(&cluster, 0, "/readyz", "responds as a member of a cluster").await;
    assert!(contents(&cluster.nodes[0].data_dir()) == before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuild_waits_until_its_sources_have_every_quorum_write() {
    let mut cluster = filled(3).await;
    cluster.kill9(1);
    cluster.kill9(2);
    let before = contents(&cluster.nodes[2].data_dir());
    cluster.launch_with(2, &["--rebuild"]);
    says(&cluster, 2, "/readyz", "may be only here and on node-2").await;
    assert!(contents(&cluster.nodes[2].data_dir()) == before);
    let second = RocksStore::open(&cluster.nodes[2].data_dir(), &RocksOptions::default());
    assert!(matches!(second, Err(OpenError::Locked { .. })));
    cluster.launch(1);
    cluster.wait_ready().await;
    assert!(cluster.nodes[2].log().contains("was emptied"));
    assert_all_keys(&cluster, 2, "quorum").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuild_deletes_the_only_replica_only_with_consent() {
    let mut cluster = filled(3).await;
    ends(&cluster, 0, "bucket set lone --n 1").await;
    for i in 0..3 {
        cluster.wait_settled(i).await;
    }
    cluster.kill9(2);
    let dir = cluster.nodes[2].data_dir();
    let before = contents(&dir);
    cluster.launch_with(2, &["--rebuild"]);
    says(&cluster, 2, "/readyz", "has the only replica").await;
    assert!(cluster.sigterm(2).await.success());
    assert!(contents(&dir) == before);
    cluster.launch_with(2, &["--rebuild", "--accept-loss"]);
    eventually("it is emptied", PATIENCE, || async { value_files(&dir).is_empty() }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_node_with_the_name_of_a_new_cluster_joins_only_that_cluster() {
    let mut cluster = filled(3).await;
    cluster.sigterm_all().await;
    start_all(&mut cluster, &["--new-cluster", "real"]).await;
    cluster.kill9(2);
    fs::remove_dir_all(cluster.nodes[2].data_dir()).expect("removable");
    cluster.launch_with(2, &["--auto-join", "--new-cluster", "drill"]);
    refuses(&mut cluster, 2, "no peer has begun the cluster drill").await;
    for flag in ["--auto-join", "--rebuild", "--auto-join"] {
        cluster.launch_with(2, &[flag, "--new-cluster", "real"]);
        cluster.wait_ready().await;
        ends(&cluster, 0, "cluster wait").await;
        assert_all_keys(&cluster, 2, "all").await;
        assert!(cluster.sigterm(2).await.success());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_rebuild_goes_on_when_it_is_repeated() {
    let mut cluster = filled(3).await;
    for flags in [&["--rebuild"][..], &["--rebuild", "--accept-loss"], &["--rebuild"]] {
        cluster.kill9(2);
        cluster.launch_with(2, flags);
        cluster.wait_ready().await;
    }
    ends(&cluster, 0, "cluster wait").await;
    assert_all_keys(&cluster, 2, "all").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_disk_that_returns_during_a_rebuild_is_kept_until_that_is_aborted() {
    // At this rate, no rebuild ends during the test.
    let mut cluster = Cluster::with(3, "streaming.max_bytes_per_second = \"1KiB\"\n").await;
    write(&cluster, "b", 0..KEYS, 0).await;
    cluster.kill9(2);
    save(&cluster, 2);
    cluster.launch_with(2, &["--rebuild"]);
    cluster.wait_node_ready(2).await;
    cluster.kill9(2);
    put_back(&cluster, 2);
    let before = contents(&cluster.nodes[2].data_dir());
    cluster.launch_with(2, &["--rebuild"]);
    says(&cluster, 2, "/readyz", "is filling another directory").await;
    assert!(contents(&cluster.nodes[2].data_dir()) == before);
    ends(&cluster, 0, "cluster abort").await;
    cluster.wait_ready().await;
    assert_all_keys(&cluster, 2, "quorum").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_that_was_never_in_a_cluster_is_no_copy() {
    let mut cluster = Cluster::planned(2, "");
    cluster.launch(0);
    says(&cluster, 0, "/readyz", "node-2").await;
    assert!(cluster.sigterm(0).await.success());
    cluster.launch_with(0, &["--new-cluster", "copy"]);
    refuses(&mut cluster, 0, "--new-cluster opens a copied data directory").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_gets_the_name_of_its_new_cluster_late_is_told_the_way_back() {
    let mut cluster = filled(3).await;
    cluster.sigterm_all().await;
    start_all(&mut cluster, &["--new-cluster", "real"]).await;
    cluster.kill9(2);
    fs::remove_dir_all(cluster.nodes[2].data_dir()).expect("removable");
    cluster.launch_with(2, &["--rebuild"]);
    cluster.wait_ready().await;
    ends(&cluster, 0, "cluster wait").await;
    cluster.kill9(2);
    cluster.launch_with(2, &["--new-cluster", "real"]);
    refuses(&mut cluster, 2, "both --rebuild and --new-cluster: that empties the folder").await;
    cluster.launch_with(2, &["--rebuild", "--new-cluster", "real"]);
    cluster.wait_ready().await;
    assert_all_keys(&cluster, 2, "quorum").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuild_deletes_nothing_without_a_majority_nor_after_a_recovery_meanwhile() {
    let mut cluster = filled(2).await;
    cluster.kill9(1);
    let before = contents(&cluster.nodes[1].data_dir());
    cluster.launch_with(1, &["--rebuild"]);
    says(&cluster, 1, "/readyz", "are no majority").await;
    cluster.wait_state(0, 1, "down").await;
    ends(&cluster, 0, "cluster recover --survivors node-1 --lost node-2 --yes").await;
    says(&cluster, 1, "/readyz", "was given up meanwhile").await;
    assert!(contents(&cluster.nodes[1].data_dir()) == before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_copy_that_waits_is_no_source_for_a_rebuild() {
    let mut cluster = filled(3).await;
    cluster.sigterm(1).await;
    save(&cluster, 1);
    cluster.launch(1);
    cluster.wait_ready().await;
    ends(&cluster, 0, "cluster wait").await;
    cluster.sigterm(1).await;
    cluster.kill9(2);
    put_back(&cluster, 1);
    cluster.launch(1);
    says(&cluster, 1, "/readyz", "older copy").await;
    cluster.launch_with(2, &["--rebuild"]);
    says(&cluster, 2, "/readyz", "may be only here and on node-2").await;
}

/// Follows "Get lost keys back" in docs/repair.md.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_come_back_although_all_nodes_have_lacked_their_files() {
    let mut cluster = filled(3).await;
    cluster.sigterm_all().await;
    let put_back = Vec::from_iter((0..3).map(|i| take_away(value_file(&cluster, i))));
    start_all(&mut cluster, &[]).await;
    says(&cluster, 0, "/v1/cluster", "10 keys have no undamaged copy").await;
    let mut rescue = Cluster::planned(3, "");
    for (i, put_back) in put_back.into_iter().enumerate() {
        put_back();
        let kept = cluster.nodes[i].data_dir().join("set-aside/1");
        eventually("it is set aside", PATIENCE, || async { !value_files(&kept).is_empty() }).await;
        copy(&kept, &rescue.nodes[i].data_dir());
        eventually("all keys are in quarantine", PATIENCE, || async {
            cluster.metric(i, "starling_quarantined_keys").await == KEYS as f64
        })
        .await;
    }
    start_all(&mut rescue, &["--new-cluster", "rescue"]).await;
    let target = cluster.folder().join("rescued").display().to_string();
    ends(&rescue, 0, "cluster wait").await;
    ends(&rescue, 0, &format!("backup create {target}")).await;
    assert!(ends(&cluster, 0, "cluster wait").await.contains("10 keys have no undamaged copy"));
    ends(&cluster, 0, "cluster repair --accept-loss").await;
    ends(&cluster, 0, &format!("backup restore {target} --only-missing")).await;
    assert_all_keys(&cluster, 0, "all").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs mount namespaces"]
async fn a_node_refuses_to_start_below_a_disk_that_is_not_mounted() {
    let mut shell = NodeShell::start().await;
    shell.cluster.sigterm(0).await;
    let node = &shell.cluster.nodes[0];
    let settings = node.settings();
    let dir = node.data_dir();
    fs::write(shell.path("fstab"), format!("/dev/absent {} ext4 nofail 0 2\n", dir.display()))
        .expect("written");
    // systemd binds each of `ReadWritePaths` onto itself.
    let start = format!(
        "unshare --map-root-user --mount sh -c 'mount --bind fstab /etc/fstab && mount --bind {dir} {dir} && \
         exec env -u STARLING_NODE -u STARLING_TOKEN_FILE timeout 60 starling server --config {}'",
        settings.display(),
        dir = dir.display()
    );
    assert!(shell.fails(&start).await.contains("is not mounted, so the data"));
    fs::remove_dir_all(&dir).expect("removed");
    fs::create_dir(&dir).expect("created");
    assert!(shell.fails(&start).await.contains("has no data, and the disk"));
}
