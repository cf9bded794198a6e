//! Copies of data directories: started beside their node, put back in its place, or opened as a new cluster.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::cluster::Cluster;
use crate::http::Request;
use crate::ports::Port;
use crate::process::{self, eventually};

/// Copies a folder, as a snapshot of the disk would.
pub(crate) fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).expect("a new folder");
    for entry in fs::read_dir(from).expect("a folder") {
        let entry = entry.expect("an entry");
        let target = to.join(entry.file_name());
        match entry.file_type().expect("a type").is_dir() {
            true => copy(&entry.path(), &target),
            false => drop(fs::copy(entry.path(), target).expect("it is copied")),
        }
    }
}

/// Settings under which a copy of node i's directory runs on ports of its own.
fn settings_of_copy(cluster: &Cluster, i: usize, ports: &[Port; 2]) -> PathBuf {
    let data_dir = cluster.folder().join("copy");
    cluster.pause(i);
    copy(&cluster.nodes[i].data_dir(), &data_dir);
    cluster.resume(i);
    let join = cluster.nodes[0].peer.address();
    let settings = cluster.folder().join("copy.toml");
    let text = format!(
        "id = {:?}\nhttp = \"{}\"\npeer = \"{}\"\ndata_dir = {data_dir:?}\njoin = [\"{join}\"]\n",
        cluster.nodes[i].id,
        ports[0].address(),
        ports[1].address(),
    );
    fs::write(&settings, text).expect("settings are written");
    settings
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_running_node_exits_and_names_the_original() {
    let mut cluster = Cluster::start(3).await;
    cluster.ask(2, Request::put("/v1/kv/b/k?consistency=all", "before")).await.expect(204);
    let settings = settings_of_copy(&cluster, 2, &[Port::any(), Port::any()]);
    let output = process::run(&["server", "--config", settings.to_str().expect("UTF-8")]).await;
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    let said = stderr.lines().last().expect("it says why");
    let place = format!("node-3 runs already, at {}", cluster.nodes[2].peer.address());
    for part in [place, cluster.http(2).to_string(), "--join".into()] {
        assert!(said.contains(&part), "{part}: {stderr}");
    }
    cluster.ask(2, Request::put("/v1/kv/b/k?consistency=all", "after")).await.expect(204);
    let read = cluster.ask(2, Request::get("/v1/kv/b/k")).await;
    assert_eq!(read.expect(200).text(), "after");
    // Check that the peers did not register the copy's start as this node's latest. If they had, they would not confirm
    // the original's clean stop, and the original would retire its actors.
    assert!(cluster.sigterm(2).await.success());
    cluster.launch(2);
    cluster.wait_ready().await;
    assert_eq!(cluster.metric(2, "starling_actors_retired_total").await, 0.0);
}

fn saved(cluster: &Cluster, i: usize) -> PathBuf {
    cluster.nodes[i].folder.join("saved")
}

pub(crate) fn save(cluster: &Cluster, i: usize) {
    copy(&cluster.nodes[i].data_dir(), &saved(cluster, i));
}

pub(crate) fn put_back(cluster: &Cluster, i: usize) {
    fs::remove_dir_all(cluster.nodes[i].data_dir()).expect("it is removed");
    copy(&saved(cluster, i), &cluster.nodes[i].data_dir());
}

pub(crate) async fn start_all(cluster: &mut Cluster, flags: &[&str]) {
    (0..cluster.nodes.len()).for_each(|i| cluster.launch_with(i, flags));
    cluster.wait_ready().await;
}

async fn put(cluster: &Cluster, key: &str, value: &str) -> String {
    let request = Request::put(format!("/v1/kv/b/{key}?consistency=all"), value);
    cluster.ask(0, request).await.expect(204).context().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_restore_of_all_folders_an_older_context_replaces_no_new_write() {
    let mut cluster = Cluster::start(3).await;
    put(&cluster, "k", "first").await;
    cluster.sigterm_all().await;
    (0..3).for_each(|i| save(&cluster, i));
    start_all(&mut cluster, &[]).await;
    let undone = put(&cluster, "k", "undone by the restore").await;
    cluster.sigterm_all().await;
    (0..3).for_each(|i| put_back(&cluster, i));
    start_all(&mut cluster, &[]).await;
    put(&cluster, "k", "paid").await;
    let unaware = cluster.ask(0, Request::put("/v1/kv/b/k", "unaware").context(&undone)).await;
    assert!(unaware.status < 400, "{}", unaware.text());
    let mut values = cluster.ask(1, Request::get("/v1/kv/b/k")).await.expect(300).values();
    values.sort();
    assert_eq!(values, [&b"paid"[..], b"unaware"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_folder_that_is_put_back_receives_what_it_lacks_without_a_command() {
    let mut cluster = Cluster::start(3).await;
    assert!(cluster.sigterm(2).await.success());
    save(&cluster, 2);
    cluster.launch(2);
    cluster.wait_ready().await;
    put(&cluster, "k", "after the copy").await;
    cluster.kill9(2);
    put_back(&cluster, 2);
    cluster.launch(2);
    cluster.wait_ready().await;
    assert!(cluster.nodes[2].log().contains("is an older copy"), "{}", cluster.nodes[2].log());
    eventually("it counts in reads", Duration::from_secs(60), || async {
        let read = cluster.ask(2, Request::get("/v1/kv/b/k?consistency=all")).await;
        read.status == 200 && read.text() == "after the copy"
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn folders_that_were_saved_one_after_the_other_start_as_a_new_cluster() {
    let mut cluster = Cluster::start(3).await;
    for i in 0..3 {
        put(&cluster, &format!("k{i}"), "v").await;
        assert!(cluster.sigterm(i).await.success());
        save(&cluster, i);
        cluster.launch(i);
        cluster.wait_ready().await;
    }
    cluster.kill9_all();
    (0..3).for_each(|i| put_back(&cluster, i));
    // Start the last node first, because only its folder shows that the second node's folder is outdated. If the second
    // node learned that only after starting, it would assume that another process had replaced it.
    cluster.launch(2);
    eventually("the last folder answers greetings", Duration::from_secs(60), || async {
        cluster.nodes[2].log().contains("actors were retired")
    })
    .await;
    (0..2).for_each(|i| cluster.launch(i));
    eventually("every log names the command", Duration::from_secs(60), || async {
        cluster.nodes.iter().all(|node| node.log().contains("start every node with `--new-cluster"))
    })
    .await;
    let mut ids = Vec::new();
    for _ in 0..2 {
        cluster.sigterm_all().await;
        start_all(&mut cluster, &["--new-cluster", "restored"]).await;
        for i in 0..3 {
            let read = cluster.ask(0, Request::get(format!("/v1/kv/b/k{i}"))).await;
            assert_eq!(read.expect(200).text(), "v");
        }
        ids.push(cluster.ask(0, Request::get("/v1/cluster")).await.json()["cluster_id"].clone());
    }
    assert_eq!(ids[0], ids[1], "a later start with the same name changes nothing");
}
