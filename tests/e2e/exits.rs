//! The exit code and the last message of a process that ends while other threads still use the store.

use std::fs;
use std::time::Duration;

use crate::cluster::Cluster;
use crate::process::{self, eventually};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_stopped_while_it_opens_its_store_exits_with_0() {
    let mut cluster = Cluster::start(1).await;
    cluster.sigterm_all().await;
    let libraries = ["hanging_disk", "slow_exit"].map(|name| cluster.compile_library(name));
    let libraries = std::env::join_paths(libraries).expect("no colon in the paths");
    let hangs = cluster.folder().join("hangs");
    fs::write(&hangs, "").expect("written");
    cluster.launch_under(0, &[("LD_PRELOAD", libraries.as_ref()), ("HANGS_WHILE", &hangs)]);
    eventually("it opens its store again", Duration::from_secs(60), || async {
        cluster.nodes[0].log().matches("opening the store").count() == 2
    })
    .await;
    assert_eq!(cluster.sigterm(0).await.code(), Some(0));
    cluster.launch(0);
    cluster.wait_ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_exit_changes_neither_the_code_nor_the_last_line() {
    let mut cluster = Cluster::start(2).await;
    cluster.sigterm_all().await;
    let library = cluster.compile_library("slow_exit");
    let others = cluster.nodes[1].data_dir();
    for (flag, value, code, reason) in [
        ("--data-dir", others.to_str().expect("UTF-8"), 1, "belongs to node node-2"),
        ("--http", "nowhere", 2, "must be a text"),
    ] {
        let mut command = process::command(&["server", flag, value, "--config"]);
        command.arg(cluster.nodes[0].settings()).env("LD_PRELOAD", &library);
        let output = command.output().expect("it starts");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{stderr}");
        assert!(stderr.lines().last().is_some_and(|line| line.contains(reason)), "{stderr}");
    }
}
